# SPDX-License-Identifier: Apache-2.0
"""An undecodable value is omitted with its reason, and the other values are still returned."""

from __future__ import annotations

import asyncio
import copy
import pickle
import struct
from typing import Any

import pytest

from heliograph.modboss import (
    AsyncDevice,
    BadValueError,
    CodecError,
    DecodeError,
    Device,
    DeviceError,
    OptionError,
    Reading,
    RefusedError,
    Schema,
    UndecodedError,
    aread,
    holding_register,
    input_register,
    read,
)
from heliograph.modboss.snapshot import Snapshot
from heliograph.modboss.virtual import VirtualDevice, VirtualServer
from heliograph.testing import capture
from tests.modboss.support import GatedClient, advance, aligned_polling, collect_updates
from tests.support.virtual_time import real_time, virtual_time

pytestmark = pytest.mark.usefixtures("quiet_pymodbus")


class Inverter(Schema):
    """An enum that can fail to decode, next to a valid number."""

    state = holding_register(0, enum={0: "off", 1: "standby"})
    voltage = holding_register(1, "uint16", scale="0.1", unit="V")


def serve_registers(*registers: int) -> Any:
    return lambda _type, start, count: list(registers[start : start + count])


class Faulty:
    """A custom codec with a bug."""

    def decode(self, value: int) -> float:
        return 1 / value


class Picky:
    """A custom codec that raises `CodecError`."""

    def decode(self, value: int) -> int:
        raise CodecError(f"{value} is unlucky")


# Every codec that can fail to decode, with registers that it rejects.
REFUSING: dict[str, tuple[dict[str, Any], list[int]]] = {
    "enum": ({"enum": {0: "off"}}, [7]),
    "bcd": ({"codec": "bcd"}, [0xFFFF]),
    "scaled bcd": ({"codec": "bcd", "scale": "0.1", "count": 2}, [0xFFFF, 0xFFFF]),
    "date": ({"codec": "date"}, [0, 0, 0]),
    "datetime": ({"codec": "datetime"}, [0xFFFF] * 6),
    "timestamp": ({"codec": "timestamp", "count": 4}, [0xFFFF] * 4),
    "utf8": ({"codec": "utf8", "count": 2}, [0xFFFF, 0xFFFF]),
    "boolean": ({"codec": "boolean"}, [5]),
    "array": ({"codec": "date[2]"}, [2026, 12, 20, 0, 0, 0]),
    "foreign": ({"codec": Faulty()}, [0]),
    "picky": ({"codec": Picky()}, [13]),
}


@pytest.mark.parametrize("kind", REFUSING)
@pytest.mark.parametrize("first", [True, False])
def test_decode_error_does_not_affect_other_values(kind: str, first: bool) -> None:
    options, registers = REFUSING[kind]
    options = {"count": len(registers), **options}
    start = 0 if first else 2
    schema = Schema.from_mappings(
        "S",
        [
            {"name": "odd", "type": "input_register", "address": start, **options},
            {
                "name": "heat",
                "type": "input_register",
                "address": len(registers) if first else 0,
                "codec": "float32",
            },
        ],
    )
    heat = list(struct.unpack(">2H", struct.pack(">f", 90.5)))
    there = serve_registers(*registers, *heat) if first else serve_registers(*heat, *registers)

    reading = read(schema, "all", there, on_decode_error="omit")

    assert reading == {"heat": 90.5}
    assert list(reading.undecoded) == list(reading.missing) == ["odd"]
    assert "odd" in str(reading.missing["odd"])
    with pytest.raises(type(reading.undecoded["odd"])):
        read(schema, "all", there)


def test_missing_value_lookup_raises_with_the_reason() -> None:
    reading = read(Inverter, ["voltage", "state"], serve_registers(7, 2301), on_decode_error="omit")

    assert reading == {"voltage": 230.1}
    assert "state" not in reading
    with pytest.raises(UndecodedError, match=r"state .holding_register 0. cannot decode 7") as why:
        reading["state"]
    assert why.value.name == "state"
    assert isinstance(why.value.reason, DecodeError)
    assert "undecoded={'state': " in repr(reading)
    for same in (copy.copy(reading), pickle.loads(pickle.dumps(reading))):
        assert (same, str(same.missing["state"])) == (reading, str(reading.missing["state"]))
    with pytest.raises(AttributeError, match=r"has no state: .* cannot decode 7"):
        _ = Inverter.record(reading).state
    assert Inverter.record(reading).voltage == 230.1


def test_codec_exception_is_reported_with_the_mapping() -> None:
    schema = Schema.from_mappings(
        "S",
        [
            {"name": "ratio", "type": "input_register", "address": 0, "codec": Faulty()},
            {"name": "level", "type": "input_register", "address": 1},
        ],
    )
    reading = read(schema, "all", serve_registers(0, 3), on_decode_error="omit")

    assert str(reading.missing["ratio"]) == (
        "the codec of ratio raised ZeroDivisionError: division by zero"
    )


def test_single_name_read_raises_even_with_omit() -> None:
    assert read(Inverter, "state", serve_registers(1), on_decode_error="omit") == "standby"
    with pytest.raises(DecodeError):
        read(Inverter, "state", serve_registers(7), on_decode_error="omit")


def test_reading_may_have_only_undecodable_values() -> None:
    reading = read(Inverter, ["state"], serve_registers(7), on_decode_error="omit")

    assert (reading, list(reading.missing)) == ({}, ["state"])


def test_omit_combines_with_debug_and_raw_reads() -> None:
    reading = read(Inverter, "all", serve_registers(7, 2301), on_decode_error="omit", debug=True)

    assert list(reading) == ["voltage"]
    assert reading["voltage"]["value"] == 230.1
    raw = read(Inverter, "all", serve_registers(7, 2301), on_decode_error="omit", decode=False)
    assert raw == {"state": 7, "voltage": 2301}


def test_refused_and_undecodable_values_are_both_missing() -> None:
    class Refusal(DeviceError):
        refusal = True

    def there(_type: str, start: int, count: int) -> list[int]:
        if start + count > 2:
            raise Refusal("illegal")
        return [7, 2301][start : start + count]

    class Wider(Inverter):
        current = holding_register(2, "uint16")

    reading = read(Wider, "all", there, on_refusal="split", on_decode_error="omit")

    assert reading == {"voltage": 230.1}
    assert {name: type(why) for name, why in reading.missing.items()} == {
        "current": RefusedError,
        "state": UndecodedError,
    }
    with pytest.raises(KeyError, match="other"):
        reading["other"]


def test_unknown_on_decode_error_is_rejected() -> None:
    with pytest.raises(OptionError, match="on_decode_error is 'skip'; it must be 'raise' or"):
        read(Inverter, "all", serve_registers(0, 0), on_decode_error="skip")  # type: ignore[call-overload]


def test_missing_value_emits_an_event() -> None:
    with capture("modboss.value.undecoded") as captured:
        read(Inverter, "all", serve_registers(7, 2301), on_decode_error="omit")
        read(Inverter, "all", serve_registers(1, 2301), on_decode_error="omit")

    (event,) = captured
    failure = event.metadata.pop("failure")
    assert isinstance(failure, DecodeError)
    assert event.metadata == {
        "schema": "Inverter",
        "mapping": "state",
        "object_type": "holding_register",
        "starting_address": 0,
    }


def test_snapshot_reading_omits_undecodable_values() -> None:
    taken = Snapshot({"holding_register": {0: 7, 1: 2301}})

    with pytest.raises(DecodeError):
        taken.values(Inverter)
    found = taken.reading(Inverter)
    assert (found, list(found.missing)) == ({"voltage": 230.1}, ["state"])


def test_device_omits_undecodable_values_on_request() -> None:
    with VirtualServer(VirtualDevice(raw={"holding_register": {0: [7, 2301]}})) as server:
        with Device(Inverter, server.transport, on_decode_error="omit") as device:
            reading = device.read()
            with pytest.raises(DecodeError):
                device.read(on_decode_error="raise")
            with pytest.raises(DecodeError):
                device.read("state")

        async def usual() -> Any:
            async with AsyncDevice(Inverter, server.transport, on_decode_error="omit") as device:
                with capture("modboss.value.undecoded") as captured:
                    return await device.read(), captured[0].metadata

        again, metadata = asyncio.run(usual())
    assert isinstance(reading, Reading)
    assert reading == again == {"voltage": 230.1}
    assert (metadata["unit_id"], metadata["server_address"]) == (1, "127.0.0.1")


@real_time
async def test_aread_omits_undecodable_values() -> None:
    async def there(_type: str, start: int, count: int) -> list[int]:
        return [5, 2301][start : start + count]

    class Pump(Schema):
        running = input_register(0, "boolean")
        speed = input_register(1, "uint16")

    reading = await aread(Pump, "all", there, on_decode_error="omit")

    assert (reading, type(reading.undecoded["running"])) == ({"speed": 2301}, BadValueError)


# -- Polling ---------------------------------------------------------------------------------------


def polled(client: GatedClient) -> AsyncDevice[Inverter]:
    client.registers = {0: 1, 1: 2301}
    return AsyncDevice(Inverter, client, name="roof")  # type: ignore[arg-type]


@virtual_time
async def test_polled_value_goes_missing_and_returns() -> None:
    client = GatedClient()
    polling = await aligned_polling()
    group = polling.add(polled(client), every=1.0, dead_bands={"voltage": 5.0})

    with capture("modboss.poll.*") as captured:
        async with polling, collect_updates(polling) as updates:
            await advance(0.5)
            client.registers = {0: 7, 1: 2310}
            await advance(1)
            assert (group.values, str(group.missing["state"])[:5]) == ({"voltage": 230.1}, "state")
            assert group.failure is None
            # It stays missing without further events, while the other values still change.
            client.registers = {0: 8, 1: 2400}
            await advance(1)
            client.registers = {0: 9, 1: 2400}
            await advance(1)
            client.registers = {0: 0, 1: 2400}
            await advance(1)

    assert [(update.changed, list(update.missing)) for update in updates] == [
        ({"state": "standby", "voltage": 230.1}, []),
        ({}, ["state"]),
        ({"voltage": 240.0}, ["state"]),
        ({"state": "off"}, []),
    ]
    assert updates[-1].values == {"state": "off", "voltage": 240.0}
    events = [event for event in captured if event.event != "modboss.poll.cycle"]
    assert [event.event for event in events] == [
        "modboss.poll.value_missing",
        "modboss.poll.value_returned",
    ]
    assert isinstance(events[0].metadata.pop("failure"), UndecodedError)
    about = {"device": "roof", "group": "default", "mapping": "state"}
    assert [event.metadata for event in events] == [about, about]


@virtual_time
async def test_slow_reader_skips_values_that_have_gone_missing() -> None:
    client = GatedClient()
    polling = await aligned_polling()
    polling.add(polled(client), every=1.0)

    async with polling:
        updates = polling.updates()
        await advance(0.5)
        await anext(updates)
        client.registers = {0: 0, 1: 2302}
        await advance(1)
        client.registers = {0: 7, 1: 2302}
        await advance(1)
        update = await anext(updates)
        await updates.aclose()

        assert (update.merged, update.changed, list(update.missing)) == (
            2,
            {"voltage": 230.2},
            ["state"],
        )
        late = polling.updates()
        assert list((await anext(late)).missing) == ["state"]
        await late.aclose()


@virtual_time
async def test_read_once_value_is_retried_until_it_decodes() -> None:
    client = GatedClient()
    polling = await aligned_polling()
    group = polling.add(polled(client), every=None)
    client.registers[0] = 7

    async with polling:
        await advance(0.5)
        assert (group.values, client.reads) == ({"voltage": 230.1}, 1)
        client.registers[0] = 0
        await advance(10)

    assert (group.values, client.reads) == ({"state": "off", "voltage": 230.1}, 2)


@virtual_time
async def test_poll_group_fails_with_on_decode_error_raise() -> None:
    client = GatedClient()
    polling = await aligned_polling()
    group = polling.add(polled(client), every=1.0, on_decode_error="raise")
    client.registers[0] = 7

    async with polling:
        await advance(0.5)

    assert isinstance(group.failure, DecodeError)
