# SPDX-License-Identifier: Apache-2.0
"""Impossible values are dropped on every read path, but only if the schema has rules for them."""

from __future__ import annotations

import asyncio
from datetime import timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest

from heliograph.modboss import (
    AsyncDevice,
    Device,
    Ignore,
    ImpossibleValueError,
    Schema,
    SchemaError,
    holding_register,
    input_register,
    read,
)
from heliograph.modboss._schemas.impossible_values import ImpossibleValueFilter
from heliograph.modboss.snapshot import Snapshot
from heliograph.modboss.sunspec import SunSpec
from heliograph.modboss.virtual import VirtualDevice, VirtualServer, steps
from heliograph.testing import capture
from tests.modboss.support import GatedClient, advance, aligned_polling
from tests.support.sunspec import COMMON_MODEL, model_block
from tests.support.sunspec import sunspec_device as sunspec
from tests.support.virtual_time import real_time, virtual_time

pytestmark = pytest.mark.usefixtures("quiet_pymodbus")


class Pump(Schema):
    """A temperature that spikes, and a counter that jumps."""

    temp = holding_register(0, "int16", scale="0.1", ignore_below=-40, ignore_above=120)
    energy = holding_register(1, "uint32", unit="W.h", counter=12_000)


def serve_registers(*registers: int) -> Any:
    return lambda _type, start, count: list(registers[start : start + count])


# -- Counters --------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("counter", "readings", "accepted"),
    [
        (True, [5000, 4000], [5000]),
        (True, [5000, 5_000_000], [5000, 5_000_000]),
        (12_000, [5000, 5_000_000, 5001], [5000, 5001]),
        # A device may count in large steps, up to one hour's increase.
        (12_000, [5000, 16_900], [5000, 16_900]),
        # The device was unreachable for ten hours.
        (12_000, [5000, timedelta(hours=10), 125_000], [5000, 125_000]),
        (12_000, [5000, timedelta(hours=9), 125_000], [5000]),
        # A device that sleeps, before the first value and for long after it.
        (True, [0, 0, 5000, *[0] * 20, 5001], [5000, 5001]),
        # Another meter, with a lower and with a higher total.
        (True, [5000, 7, 8, 8, 9, 9, 10], [5000, 9, 10]),
        (12_000, [5000, *[800_000] * 6], [5000, 800_000, 800_000]),
        # Alternating readings are not a new level.
        (12_000, [5000, 9, 70_000, 9, 70_000, 9, 70_000, 9, 5001], [5000, 5001]),
        # Neither are glitches between zeros, dips or missing values.
        (12_000, [5000, *[0, 800_000] * 6, 5001], [5000, 5001]),
        (12_000, [5000, *[4990, 800_000] * 6, 5001], [5000, 5001]),
        (12_000, [5000, *[None, 800_000] * 6, 5001], [5000, *[None] * 6, 5001]),
        # A small dip is not a new level, because the whole total would be counted again.
        (True, [5000, *[4990] * 20, 5001], [5000, 5001]),
        (True, [Decimal("5.1"), Decimal("5.0"), Decimal("5.2")], [Decimal("5.1"), Decimal("5.2")]),
    ],
)
def test_counter_drops_jumps_until_a_new_level_persists(
    counter: float | bool, readings: list[Any], accepted: list[Any]
) -> None:
    now = 0.0
    judge = ImpossibleValueFilter("S", {"energy": Ignore(counter=counter)}, clock=lambda: now)
    found = []
    for each in readings:
        if isinstance(each, timedelta):
            now += each.total_seconds()
            continue
        now += 1
        if judge.refuse("energy", "holding_register", 1, each) is None:
            found.append(each)

    assert found == accepted


# -- Reads -----------------------------------------------------------------------------------------


def test_impossible_value_is_omitted_with_a_reason() -> None:
    with capture("modboss.value.*") as events:
        reading = read(Pump, "all", serve_registers(0x7FFF, 0, 5000), on_decode_error="omit")

    assert reading == {"energy": 5000}
    assert str(reading.missing["temp"]) == (
        "temp (holding_register 0) has an impossible value: 3276.7 is above 120"
    )
    (event,) = events
    assert event.event == "modboss.value.ignored"
    assert isinstance(event.metadata.pop("failure"), ImpossibleValueError)
    assert event.metadata == {"schema": "Pump", "mapping": "temp"}


def test_impossible_value_raises_by_default() -> None:
    for names in ("temp", "all"):
        with pytest.raises(ImpossibleValueError, match=r"-50.0 is below -40"):
            read(Pump, names, serve_registers(0x10000 - 500, 0, 5000))
    described = read(
        Pump, "all", serve_registers(0x7FFF, 0, 5000), on_decode_error="omit", debug=True
    )
    assert list(described) == ["energy"]
    assert read(Pump, "temp", serve_registers(0x7FFF, 0, 0), decode=False) == 0x7FFF


def test_values_are_not_dropped_without_ignore_options() -> None:
    class Plain(Schema):
        temp = holding_register(0, "int16", scale="0.1", minimum=5, maximum=30, mode="rw")
        energy = holding_register(1, "uint32")

    virtual = VirtualDevice(raw={"holding_register": {0: [0x7FFF, 0, 9]}})
    with VirtualServer(virtual) as server, Device(Plain, server.transport) as device:
        assert device.read() == {"temp": 3276.7, "energy": 9}
        virtual.set_raw("holding_register", 0, [0, 0, 0])
        assert device.read() == {"temp": 0.0, "energy": 0}


@pytest.mark.parametrize(
    ("history", "older", "is_accepted"),
    [
        ([], 1000, True),
        ([999], 1000, True),
        ([999], 7, False),
        ([999], 800_000, False),
        ([], 800_000, False),
    ],
)
@virtual_time
async def test_overtaken_counter_reading_is_compared_with_both_neighbors(
    history: list[int], older: int, is_accepted: bool
) -> None:
    class Meter(Schema):
        energy = input_register(0, "uint32", counter=12_000)
        voltage = input_register(100, "uint16")

    virtual = VirtualDevice(Meter, {"energy": steps(*history, older, 1001, 1000)})
    async with (
        VirtualServer(virtual) as server,
        AsyncDevice(Meter, server.transport, on_decode_error="omit") as meter,
    ):
        for _ in history:
            await meter.read("energy")
        slow, fast = await asyncio.gather(meter.read(), meter.read("energy"))

        assert fast == 1001
        assert slow.get("energy") == (older if is_accepted else None)
        with pytest.raises(ImpossibleValueError, match="from 1001"):
            await meter.read("energy")


def test_device_keeps_counter_history_between_reads() -> None:
    virtual = VirtualDevice(raw={"holding_register": {0: [200, 0, 5000]}})
    with VirtualServer(virtual) as server, Device(Pump, server.transport) as device:
        assert device.read("energy") == 5000
        virtual.set_raw("holding_register", 1, [9, 0])
        with capture("modboss.value.ignored") as events:
            with pytest.raises(ImpossibleValueError, match="it jumped from 5000 to 589824"):
                device.read("energy")
            assert device.read(on_decode_error="omit") == {"temp": 20.0}

    assert [event.metadata["unit_id"] for event in events] == [1, 1]


def test_device_ignore_rules_override_the_schema() -> None:
    ignore = {"temp": Ignore(above=250), "energy": Ignore()}
    virtual = VirtualDevice(raw={"holding_register": {0: [2000, 0, 0]}})
    with (
        VirtualServer(virtual) as server,
        Device(Pump, server.transport, ignore=ignore) as device,
    ):
        assert device.read() == {"temp": 200.0, "energy": 0}


@real_time
async def test_sunspec_device_applies_ignore_rules() -> None:
    virtual = sunspec(
        model_block(1, **COMMON_MODEL), model_block(103, W=9000, W_SF=0, Hz=50, Hz_SF=0)
    )
    async with (
        VirtualServer(virtual) as server,
        AsyncDevice(
            SunSpec, server.transport, ignore={"active_power": Ignore(above=5000)}
        ) as inverter,
    ):
        reading = await inverter.read(["active_power", "frequency"])

    assert dict(reading) == {"frequency": 50}
    assert "9000 is above 5000" in str(reading.missing["active_power"])


def test_value_derived_from_an_impossible_one_is_missing() -> None:
    class Inverter(Schema):
        first = input_register(0, "uint16", ignore_above=9000)
        second = input_register(1, "uint16")
        total = input_register(add=[first, second], ignore_above=12_000)
        # The limit applies to the scaled value, not to the raw register.
        voltage = input_register(2, "uint16", scale_factor=3, ignore_above=260)

    reading = read(
        Inverter, "all", serve_registers(0xFFFF, 5000, 2301, 0xFFFF), on_decode_error="omit"
    )
    assert reading == {"second": 5000, "total": None, "voltage": 230.1}
    reading = read(Inverter, "all", serve_registers(8000, 5000, 2301, 0), on_decode_error="omit")
    assert reading == {"first": 8000, "second": 5000}


def test_list_with_an_impossible_element_is_impossible() -> None:
    class Cells(Schema):
        cells = holding_register(0, "int16[3]", ignore_above=100)

    assert read(Cells, "cells", serve_registers(20, 30, 40)) == [20, 30, 40]
    with pytest.raises(ImpossibleValueError, match="30000 is above 100"):
        read(Cells, "cells", serve_registers(20, 30_000, 40))


@pytest.mark.parametrize(
    ("readings", "accepted"),
    [
        ([[900, 900], [0, 0], [901, 900]], [[900, 900], [901, 900]]),
        ([[900, 900], [901, 5]], [[900, 900]]),
        ([[900, 900], [900, 5000]], [[900, 900]]),
        ([[900, 0], [901, 0]], [[900, 0], [901, 0]]),
        ([[900, 900], [None, 901]], [[900, 900], [None, 901]]),
        ([[900, 900], *5 * [[900, 5]]], [[900, 900], [900, 5]]),
        ([[900, 900], *9 * [[900, 890]]], [[900, 900]]),
    ],
    ids=["asleep", "fall", "jump", "unused", "missing", "replaced", "dip"],
)
def test_counter_checks_every_element_of_an_array(readings: list[Any], accepted: list[Any]) -> None:
    value_filter = ImpossibleValueFilter("S", {"totals": Ignore(counter=100)})

    errors = [value_filter.refuse("totals", "input_register", 0, totals) for totals in readings]

    assert [totals for totals, error in zip(readings, errors, strict=True) if not error] == accepted


def test_decimal_at_a_float_limit_is_kept() -> None:
    rules = Ignore(below=0.1, above=2.3, counter=0.3)

    assert not rules.reason(Decimal("0.1"))
    assert not rules.reason(Decimal("2.3"))
    assert not rules.jump(Decimal("1.0"), Decimal("1.3"), 1)
    assert "above" in rules.reason(Decimal("2.31"))


def test_snapshot_applies_ignore_rules() -> None:
    taken = Snapshot({"holding_register": {0: 0x7FFF, 1: 0, 2: 5000}})

    assert taken.reading(Pump) == {"energy": 5000}
    with pytest.raises(ImpossibleValueError):
        taken.values(Pump)


@virtual_time
async def test_logs_name_an_impossible_value_once() -> None:
    client = GatedClient()
    client.registers = {0: 200, 1: 0, 2: 5000}
    polling = await aligned_polling()
    device: Any = AsyncDevice(Pump, client, name="pump")  # type: ignore[arg-type]
    group = polling.add(device, every=1.0)

    with capture("modboss.*.value*", "modboss.value.ignored") as events:
        async with polling:
            for temp in (200, 0x7FFF, 201, 0x7FFF, 202):
                client.registers[0] = temp
                await advance(1)
                assert (group.values.get("temp") is None) == (temp == 0x7FFF)

    assert [event.event for event in events] == [
        "modboss.value.ignored",
        "modboss.poll.value_missing",
        "modboss.poll.value_returned",
        "modboss.value.ignored",
    ]


# -- Definitions -----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"ignore_below": "cold"}, "ignore_below is 'cold'; it must be a finite number"),
        ({"ignore_below": 5, "ignore_above": 5}, "ignore_below is 5, which is not below ignore_"),
        ({"counter": 0}, "counter is 0; expected true or the maximum increase per hour"),
        ({"counter": "yes"}, "counter is 'yes'; expected true"),
        (
            {"enum": {0: "off"}, "ignore_above": 5},
            "ignore_above requires a numeric codec, not enum",
        ),
        ({"codec": "ascii", "counter": True}, "counter requires a numeric codec, not ascii"),
    ],
)
def test_invalid_ignore_option_is_reported(options: dict[str, Any], text: str) -> None:
    mapping = {"name": "x", "type": "input_register", "address": 0, **options}
    with pytest.raises(SchemaError) as caught:
        Schema.from_mappings("S", [mapping])

    assert [text in str(fault) for fault in caught.value.faults] == [True]


def test_device_files_support_ignore_options(tmp_path: Path) -> None:
    table = tmp_path / "pump.csv"
    table.write_text(
        "name;type;address;codec;scale;ignore below;ignore above;counter\n"
        "temp;holding_register;0;int16;0,1;-40,5;120;\n"
        "energy;holding_register;1;uint32;;;;12000\n"
        "hours;holding_register;3;uint32;;;;yes\n",
        encoding="utf-8",
    )
    tree = tmp_path / "pump.yaml"
    tree.write_text(
        "holding_registers:\n"
        "  temp: {address: 0, codec: int16, scale: 0.1, ignore_below: -40.5, ignore_above: 120}\n"
        "  energy: {address: 1, codec: uint32, counter: 12000}\n"
        "  hours: {address: 3, codec: uint32, counter: true}\n",
        encoding="utf-8",
    )
    wanted = [Ignore(-40.5, 120), Ignore(counter=12_000), Ignore(counter=True)]

    for file in (table, tree):
        assert [mapping.ignore for mapping in Schema.from_file(file).mappings.values()] == wanted


def test_record_attribute_reports_why_a_value_was_dropped() -> None:
    async def main() -> Any:
        with VirtualServer(VirtualDevice(raw={"holding_register": {0: [1300, 0, 1]}})) as server:
            async with AsyncDevice(Pump, server.transport, on_decode_error="omit") as device:
                return await device.read(), await device.record()

    found, record = asyncio.run(main())
    assert found == {"energy": 1}
    with pytest.raises(AttributeError, match=r"130.0 is above 120"):
        _ = record.temp
