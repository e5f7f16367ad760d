# SPDX-License-Identifier: Apache-2.0
"""Writing a bit or bit range by name preserves the rest of its register."""

from __future__ import annotations

import enum
from collections.abc import Iterator
from typing import Any

import pytest

import heliograph
from heliograph import Ok
from heliograph.modboss import (
    Device,
    EncodeError,
    IllegalDataAddressError,
    OptionError,
    Schema,
    SchemaError,
    VerifyError,
    coil,
    encode,
    holding_register,
    write,
)
from heliograph.modboss.virtual import Refuse, VirtualDevice, VirtualServer
from heliograph.testing import capture

pytestmark = pytest.mark.usefixtures("quiet_pymodbus")


class Pump(Schema):
    running = holding_register(16, bit=3, mode="rw")
    stage = holding_register(16, bit=(4, 6), enum={0: "low", 2: "high"}, mode="rw")
    limit = holding_register(17, "uint16", mode="rw")
    control = holding_register(18, "uint16", mode="rw")
    remote = holding_register(18, bit=0, mode="rw")
    far = holding_register(20, "uint32", bit=31, word_order="little", mode="rw")
    power = holding_register(22, "uint32", bit=(0, 30), scale="0.1", mode="rw")


@pytest.fixture
def virtual() -> VirtualDevice:
    return VirtualDevice(
        Pump, raw={"holding_register": {16: [0xFF07, 5, 0xFF00], 20: [1, 1, 0, 0]}}
    )


@pytest.fixture
def pump(virtual: VirtualDevice) -> Iterator[Device[Pump]]:
    with VirtualServer(virtual) as server, Device(Pump, server.transport) as device:
        yield device


def test_bit_write_preserves_other_bits(pump: Device[Pump], virtual: VirtualDevice) -> None:
    with capture("modboss.write.stop") as events:
        pump.write({"running": True, "limit": 9, "stage": "high", "far": True}, verify=True)

    assert virtual.raw("holding_register", 16, 2) == [0xFF2F, 9]
    assert virtual.raw("holding_register", 20, 2) == [1, 0x8001]
    writes = [each for each in virtual.requests if each.function not in {3, 4}]
    assert [each.function for each in writes] == [22, 6, 22]  # one for both parts of a register
    assert events[0].metadata["result"] == Ok(None)


def test_bit_write_falls_back_to_read_modify_write(
    pump: Device[Pump], virtual: VirtualDevice
) -> None:
    virtual.inject(Refuse(1), only="write", times=1)

    pump.write({Pump.running: True})

    assert virtual.raw("holding_register", 16) == [0xFF0F]


def test_bit_write_applies_after_a_whole_register_write(
    pump: Device[Pump], virtual: VirtualDevice
) -> None:
    pump.write({"control": 0x1234, "remote": True})

    assert virtual.raw("holding_register", 18) == [0x1235]


def test_bit_range_may_be_scaled(pump: Device[Pump], virtual: VirtualDevice) -> None:
    virtual.store("holding_register", 22, [0x8000, 0])

    pump.write({"power": 6575.1})

    assert virtual.raw("holding_register", 22, 2) == [0x8001, 215]
    assert pump.read("power") == 6575.1
    with pytest.raises(EncodeError, match="not an integer from 0 to 2147483647"):
        pump.write({"power": 1e9})


def test_rejected_bit_is_listed_as_not_written(pump: Device[Pump], virtual: VirtualDevice) -> None:
    virtual.inject(Refuse(2), addresses=[16])

    with pytest.raises(IllegalDataAddressError) as raised:
        pump.write({"running": True, "limit": 1}, on_refusal="split")

    assert (raised.value.written, raised.value.not_written) == (("limit",), ("running",))


def test_verify_detects_a_bit_that_reverts(pump: Device[Pump], virtual: VirtualDevice) -> None:
    def fall(*_: object) -> None:
        virtual["running"] = False

    heliograph.attach("fall", "modboss.write.stop", fall)
    try:
        with pytest.raises(VerifyError, match="running holds"):
            pump.write({"running": True}, verify=True)
    finally:
        heliograph.detach("fall")


def test_custom_write_function_cannot_write_a_bit() -> None:
    def never(*_: Any) -> None:
        raise AssertionError("the other bits would be lost")

    with pytest.raises(OptionError, match="write single bits with a Device"):
        write(Pump, {"running": True}, never)
    assert encode(Pump, {"running": True}) == {("holding_register", 16): 8}


@pytest.mark.parametrize("options", [{"bit": 3}, {"bit": (0, 3), "enum": {0: "x"}}])
def test_scale_is_rejected_for_a_single_bit_or_enum(options: dict[str, Any]) -> None:
    with pytest.raises(SchemaError, match="for a number of several bits"):
        Schema.from_mappings(
            "S", [{"name": "x", "type": "holding_register", "address": 1, "scale": 2, **options}]
        )


class Alarm(enum.Flag):
    HOT = 1
    COLD = 0x8000


@pytest.mark.parametrize(
    ("options", "part", "definition"),
    [
        ({"codec": Alarm}, "COLD", {"codec": "uint16", "bit": 15}),
        ({"flags": {3: "hot"}, "word_order": "little", "count": 2}, "bit31", {"bit": 31}),
        ({"bits": {"stage": (1, 3)}}, "stage", {"bit": (1, 3)}),
        ({"bits": {"stage": (1, 3)}}, "state", None),
        ({"enum": {0: "off"}}, "off", None),
        ({"codec": enum.IntEnum("Stage", ["LOW"])}, "LOW", None),
    ],
)
def test_part_returns_the_options_of_a_bit_mapping(
    options: dict[str, Any], part: str, definition: dict[str, Any] | None
) -> None:
    place = {"name": "x", "type": "holding_register", "address": 1}
    found = Schema.from_mappings("S", [{**place, **options}]).mappings["x"].codec.part(part)

    if definition is None:
        assert found is None
        return
    assert definition.items() <= found.items()
    own = Schema.from_mappings("S", [{**place, **found, "mode": "rw"}]).mappings["x"]
    assert (own.address_count, own.shares) == (options.get("count", 1), True)


def test_boolean_with_a_bit_reads_and_writes_only_that_bit() -> None:
    class Valve(Schema):
        is_open = holding_register(5, "boolean", bit=0, mode="rw")
        alarm = holding_register(5, "boolean", bit=3)

    virtual = VirtualDevice(Valve, raw={"holding_register": {5: [0b1010]}})
    with VirtualServer(virtual) as server, Device(Valve, server.transport) as valve:
        assert valve.read("is_open") is False
        assert valve.read("alarm") is True
        valve.write({"is_open": True})

        assert valve.read("is_open") is True
        assert valve.read("alarm") is True


@pytest.mark.parametrize(
    ("field", "codec", "options"),
    [
        (holding_register, "boolean", {"bit": (1, 3)}),
        (holding_register, "boolean", {"bit": 1, "enum": {0: "off", 1: "on"}}),
        (holding_register, "boolean", {"bit": 16}),
        (holding_register, "float32", {"bit": 1}),
        (coil, "boolean", {"bit": 0}),
    ],
)
def test_bit_that_is_not_a_boolean_of_a_register_is_rejected(
    field: Any, codec: str, options: dict[str, Any]
) -> None:
    with pytest.raises(SchemaError, match="bit"):

        class Valve(Schema):
            state = field(5, codec, **options)
