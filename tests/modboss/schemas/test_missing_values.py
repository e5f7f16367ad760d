# SPDX-License-Identifier: Apache-2.0
"""A value without meaning costs only itself: the others arrive, and it says why it is missing."""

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
    """A state beside what it must not hide."""

    state = holding_register(0, enum={0: "off", 1: "standby"})
    voltage = holding_register(1, "uint16", scale="0.1", unit="V")


def held(*registers: int) -> Any:
    return lambda _type, start, count: list(registers[start : start + count])


class Faulty:
    """A codec of somebody's own, with a fault."""

    def decode(self, value: int) -> float:
        return 1 / value


class Picky:
    """A codec of somebody's own that says what is wrong."""

    def decode(self, value: int) -> int:
        raise CodecError(f"{value} is unlucky")


# All codecs that can refuse what a register holds, and a content that each refuses.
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
    there = held(*registers, *heat) if first else held(*heat, *registers)

    found = read(schema, "all", there, on_decode_error="omit")

    assert found == {"heat": 90.5}
    assert list(found.undecoded) == list(found.missing) == ["odd"]
    assert "odd" in str(found.missing["odd"])
    with pytest.raises(type(found.undecoded["odd"])):
        read(schema, "all", there)


def test_a_missing_value_says_why_when_it_is_looked_up() -> None:
    found = read(Inverter, ["voltage", "state"], held(7, 2301), on_decode_error="omit")

    assert found == {"voltage": 230.1}
    assert "state" not in found
    with pytest.raises(UndecodedError, match=r"state .holding_register 0. cannot decode 7") as why:
        found["state"]
    assert why.value.name == "state"
    assert isinstance(why.value.reason, DecodeError)
    assert "undecoded={'state': " in repr(found)
    for same in (copy.copy(found), pickle.loads(pickle.dumps(found))):
        assert (same, str(same.missing["state"])) == (found, str(found.missing["state"]))
    with pytest.raises(AttributeError, match=r"has no state: .* cannot decode 7"):
        _ = Inverter.record(found).state
    assert Inverter.record(found).voltage == 230.1


def test_a_codec_that_fails_is_named() -> None:
    schema = Schema.from_mappings(
        "S",
        [
            {"name": "ratio", "type": "input_register", "address": 0, "codec": Faulty()},
            {"name": "level", "type": "input_register", "address": 1},
        ],
    )
    found = read(schema, "all", held(0, 3), on_decode_error="omit")

    assert str(found.missing["ratio"]) == (
        "the codec of ratio raised ZeroDivisionError: division by zero"
    )


def test_a_single_name_is_read_or_raises() -> None:
    assert read(Inverter, "state", held(1), on_decode_error="omit") == "standby"
    with pytest.raises(DecodeError):
        read(Inverter, "state", held(7), on_decode_error="omit")


def test_reading_may_have_only_undecodable_values() -> None:
    found = read(Inverter, ["state"], held(7), on_decode_error="omit")

    assert (found, list(found.missing)) == ({}, ["state"])


def test_registers_are_described_as_far_as_they_are_decoded() -> None:
    found = read(Inverter, "all", held(7, 2301), on_decode_error="omit", debug=True)

    assert list(found) == ["voltage"]
    assert found["voltage"]["value"] == 230.1
    raw = read(Inverter, "all", held(7, 2301), on_decode_error="omit", decode=False)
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

    found = read(Wider, "all", there, on_refusal="split", on_decode_error="omit")

    assert found == {"voltage": 230.1}
    assert {name: type(why) for name, why in found.missing.items()} == {
        "current": RefusedError,
        "state": UndecodedError,
    }
    with pytest.raises(KeyError, match="other"):
        found["other"]


def test_an_option_that_is_none_is_refused() -> None:
    with pytest.raises(OptionError, match="on_decode_error is 'skip'; it must be 'raise' or"):
        read(Inverter, "all", held(0, 0), on_decode_error="skip")  # type: ignore[call-overload]


def test_missing_value_emits_an_event() -> None:
    with capture("modboss.value.undecoded") as captured:
        read(Inverter, "all", held(7, 2301), on_decode_error="omit")
        read(Inverter, "all", held(1, 2301), on_decode_error="omit")

    (event,) = captured
    failure = event.metadata.pop("failure")
    assert isinstance(failure, DecodeError)
    assert event.metadata == {
        "schema": "Inverter",
        "mapping": "state",
        "object_type": "holding_register",
        "starting_address": 0,
    }


def test_a_snapshot_gives_what_has_a_meaning() -> None:
    taken = Snapshot({"holding_register": {0: 7, 1: 2301}})

    with pytest.raises(DecodeError):
        taken.values(Inverter)
    found = taken.reading(Inverter)
    assert (found, list(found.missing)) == ({"voltage": 230.1}, ["state"])


def test_devices_leave_out_what_has_no_meaning_if_they_are_told_to() -> None:
    with VirtualServer(VirtualDevice(raw={"holding_register": {0: [7, 2301]}})) as server:
        with Device(Inverter, server.transport, on_decode_error="omit") as device:
            found = device.read()
            with pytest.raises(DecodeError):
                device.read(on_decode_error="raise")
            with pytest.raises(DecodeError):
                device.read("state")

        async def usual() -> Any:
            async with AsyncDevice(Inverter, server.transport, on_decode_error="omit") as device:
                with capture("modboss.value.undecoded") as captured:
                    return await device.read(), captured[0].metadata

        again, metadata = asyncio.run(usual())
    assert isinstance(found, Reading)
    assert found == again == {"voltage": 230.1}
    assert (metadata["unit_id"], metadata["server_address"]) == (1, "127.0.0.1")


@real_time
async def test_coroutines_do_the_same() -> None:
    async def there(_type: str, start: int, count: int) -> list[int]:
        return [5, 2301][start : start + count]

    class Pump(Schema):
        running = input_register(0, "boolean")
        speed = input_register(1, "uint16")

    found = await aread(Pump, "all", there, on_decode_error="omit")

    assert (found, type(found.undecoded["running"])) == ({"speed": 2301}, BadValueError)


# -- Polling ---------------------------------------------------------------------------------------


def polled(client: GatedClient) -> AsyncDevice[Inverter]:
    client.registers = {0: 1, 1: 2301}
    return AsyncDevice(Inverter, client, name="roof")  # type: ignore[arg-type]


@virtual_time
async def test_a_polled_value_goes_missing_and_returns() -> None:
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
            # It stays away without another word, and does not keep the others from changing.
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
async def test_a_slow_reader_is_not_told_values_that_went_missing_since() -> None:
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
async def test_a_group_may_still_fail_as_a_whole() -> None:
    client = GatedClient()
    polling = await aligned_polling()
    group = polling.add(polled(client), every=1.0, on_decode_error="raise")
    client.registers[0] = 7

    async with polling:
        await advance(0.5)

    assert isinstance(group.failure, DecodeError)
