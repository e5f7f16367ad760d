# SPDX-License-Identifier: Apache-2.0
"""Mappings that share registers, and derived values."""

from __future__ import annotations

from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest

from heliograph.modboss import (
    DecodeError,
    Device,
    EncodeError,
    Schema,
    SchemaError,
    encode,
    input_register,
    read,
)
from heliograph.modboss.codecs._enums_and_flags import Choice
from heliograph.modboss.snapshot import Snapshot, dump
from heliograph.modboss.virtual import VirtualDevice, VirtualServer
from tests.modboss.support import write_file

pytestmark = pytest.mark.usefixtures("quiet_pymodbus")

YAML = """\
input_registers:
  status: {address: 0, codec: uint16}
  running: {address: 0, bit: 0}
  mode: {address: 0, bit: 1-3, enum: {0: idle, 1: heating}, unlisted: number}
  level: {address: 0, bit: 4..7}
  whole: {address: 0..1, codec: uint32, shared: true}
  power: {address: 10, codec: int16, scale_factor: 20, unit: W}
  current: {address: 11, codec: uint16, scale: 0.1, multiply_by: [ratio, 21]}
  ratio: 12
  battery: {address: 13, codec: uint16, negative_if: charging}
  charging: {address: 14, bit: 1}
  far: {address: [40, 30], codec: int32}
  total: {add: [power_in, battery], subtract: power_out}
  power_in: 15
  power_out: {address: 16, codec: uint16, missing: 0xFFFF}
  more: {address: 17, codec: uint16, add: ratio}
"""

CSV = """\
name,type,address,codec,bit,enum,unlisted,shared,scale,scale_factor,multiply_by,negative_if,add,subtract,missing
status,input_register,0,uint16,,,,,,,,,,,
running,input_register,0,,0,,,,,,,,,,
mode,input_register,0,,1-3,0=idle;1=heating,number,,,,,,,,
level,input_register,0,,4..7,,,,,,,,,,
whole,input_register,0..1,uint32,,,,yes,,,,,,,
power,input_register,10,int16,,,,,,20,,,,,
current,input_register,11,uint16,,,,,0.1,,ratio;21,,,,
ratio,input_register,12,,,,,,,,,,,,
battery,input_register,13,uint16,,,,,,,,charging,,,
charging,input_register,14,,1,,,,,,,,,,
far,input_register,40;30,int32,,,,,,,,,,,
total,input_register,,,,,,,,,,,power_in;battery,power_out,
power_in,input_register,15,,,,,,,,,,,,
power_out,input_register,16,uint16,,,,,,,,,,,0xFFFF
more,input_register,17,uint16,,,,,,,,,ratio,,
"""


class Inverter(Schema):
    status = input_register(0, "uint16")
    running = input_register(0, bit=0)
    mode = input_register(0, bit=(1, 3), enum={0: "idle", 1: "heating"}, unlisted="number")
    level = input_register(0, bit=(4, 7))
    whole = input_register(range(2), "uint32", shared=True)
    power = input_register(10, "int16", scale_factor=20, unit="W")
    current = input_register(11, "uint16", scale="0.1", multiply_by=["ratio", 21])
    ratio = input_register(12)
    charging = input_register(14, bit=1)
    battery = input_register(13, "uint16", negative_if=charging)
    far = input_register([40, 30], "int32")
    power_in = input_register(15)
    power_out = input_register(16, "uint16", missing=0xFFFF)
    total = input_register(add=[power_in, battery], subtract=power_out)
    more = input_register(17, "uint16", add=ratio)


@pytest.fixture(params=["class", "yaml", "csv"])
def inverter(request: pytest.FixtureRequest, tmp_path: Path) -> type[Schema]:
    if request.param == "class":
        return Inverter
    text = {"yaml": YAML, "csv": CSV}[request.param]
    return Schema.from_file(write_file(tmp_path, f"x.{request.param}", text))


HELD = {
    0: 0b0101_0011,
    1: 7,
    10: 2301,
    11: 55,
    12: 2,
    13: 400,
    14: 0b10,
    15: 1000,
    16: 100,
    17: 5,
    20: 0xFFFF,  # -1
    21: 10,
    30: 0xFFFE,
    40: 0xFFFF,
}
VALUES = {
    "status": 0b0101_0011,
    "running": True,
    "mode": "heating",
    "level": 5,
    "whole": 0b0101_0011 << 16 | 7,
    "power": 230.1,
    "current": 110.0,
    "ratio": 2,
    "charging": True,
    "battery": -400,
    "far": -2,
    "power_in": 1000,
    "power_out": 100,
    "total": 500,
    "more": 7,
}


def device(held: dict[int, int]) -> tuple[Any, list[tuple[int, int]]]:
    """Return a read function and the list in which it records its requests."""
    asked: list[tuple[int, int]] = []

    def answer(_type: str, start: int, count: int) -> list[int]:
        asked.append((start, count))
        return [held.get(each, 0) for each in range(start, start + count)]

    return answer, asked


def test_schema_formats_yield_the_same_values(inverter: type[Schema]) -> None:
    answer, asked = device(HELD)

    assert read(inverter, "all", answer) == VALUES
    assert asked == [(0, 2), (10, 12), (30, 11)]


@pytest.mark.parametrize("name", VALUES)
def test_single_value_is_read_in_one_request(name: str) -> None:
    answer, asked = device(HELD)

    assert read(Inverter, name, answer) == VALUES[name]
    assert len(asked) == 1


def test_derived_value_type_follows_its_inputs() -> None:
    assert type(VALUES["power"]) is type(read(Inverter, "power", device(HELD)[0]))
    assert type(read(Inverter, "total", device(HELD)[0])) is int
    assert type(read(Inverter, "current", device(HELD)[0])) is float


def test_derived_value_is_none_if_an_input_is_missing() -> None:
    assert read(Inverter, "total", device({**HELD, 16: 0xFFFF})[0]) is None
    assert read(Inverter, "power", device({**HELD, 20: 0x8000})[0]) is None


def test_scale_factor_out_of_range_fails_to_decode() -> None:
    with pytest.raises(DecodeError, match="its scale factor is 300, which is not a power of ten"):
        read(Inverter, "power", device({**HELD, 20: 300})[0])


def test_sums_are_exact() -> None:
    class Meter(Schema):
        a = input_register(0, "uint16", scale="0.1")
        b = input_register(1, "uint16", scale="0.1")
        c = input_register(2, "uint16", scale=Decimal("0.01"))
        sum = input_register(add=[a, b])
        exact = input_register(add=[a, c])

    assert read(Meter, ["sum", "exact"], device({0: 1, 1: 2, 2: 5})[0]) == {
        "sum": 0.3,
        "exact": Decimal("0.15"),
    }


def test_virtual_device_accepts_derived_and_bit_values() -> None:
    held = VirtualDevice(Inverter, raw={"input_register": {20: 0xFFFF, 12: 2, 21: 10, 14: 2}})
    for name in ("running", "mode", "level", "power", "current", "battery", "far", "power_in"):
        held[name] = VALUES[name]

    for name in ("running", "mode", "level", "power", "current", "battery", "far", "power_in"):
        assert held[name] == VALUES[name], name
    held["mode"] = 5
    assert (held["running"], held["mode"], held["level"]) == (True, 5, 5)
    with pytest.raises(EncodeError, match="set the individual parts"):
        held["total"] = 5
    with pytest.raises(EncodeError, match="'x' is not an integer"):
        held["far"] = "x"
    with pytest.raises(EncodeError, match="cannot be split"):
        encode(Inverter, {"total": 5})
    with pytest.raises(EncodeError, match="it is 16, which is not an integer from 0 to 15"):
        held["level"] = 16


def test_virtual_register_is_writable_if_any_mapping_is() -> None:
    schema = Schema.from_mappings(
        "x",
        [
            {"name": "control", "type": "holding_register", "address": 0, "mode": "rw"},
            {"name": "on", "type": "holding_register", "address": 0, "bit": 0},
        ],
    )
    held = VirtualDevice(schema)
    with VirtualServer(held) as server, Device(schema, server.transport) as connected:
        connected.write({"control": 1})

        assert connected.read("on") is True
    assert held.written == [("control", 1)]


def test_dump_includes_the_inputs_of_derived_values() -> None:
    taken = dump(Inverter, device(HELD)[0])

    assert taken.values(Inverter) == VALUES


def test_snapshot_rejects_an_unknown_object_type() -> None:
    with pytest.raises(ValueError, match="'holding_registers' is not an object type; did you mean"):
        Snapshot({"holding_registers": {0: 1}})  # type: ignore[dict-item]


def row(name: str, address: Any, **options: Any) -> dict[str, Any]:
    return {"name": name, "type": "holding_register", "address": address, **options}


@pytest.mark.parametrize(
    ("mappings", "text"),
    [
        ([row("a", 0), row("b", 0)], "addresses mapped more than once: holding_register 0 (a, b)"),
        ([row("a", [0, 5]), row("b", 5)], "mapped more than once: holding_register 5 (a, b)"),
        ([row("a", 0, shared=5)], "shared is 5; set it to True or omit it"),
        ([row("a", 0, shared=True, mode="rw")], "mode is 'rw', but a mapping with shared is read-"),
        ([row("a", 0, bit=0, mode="w")], "mode is 'w', but a mapping with bit is read-only"),
        ([row("a", [0, 5], mode="rw")], "but a mapping with a list of addresses is read-only"),
        ([row("a", [0, 0])], "address is [0, 0]; one of them appears twice"),
        ([row("a", [0, "x"])], "address is [0, 'x']; expected addresses from 0 to 65535"),
        ([row("a", 0, bit=16)], "bit has 65536, which uint16 cannot hold"),
        ([row("a", 0, bit="x")], "bits of 'bit' are 'x'; expected a bit number or (first, last)"),
        ([row("a", None, add="b")], "add names 'b', which is not a mapping of this schema"),
        ([row("a", None, add="a")], "add names 'a', which creates a circular reference"),
        (
            [row("a", None, add="b"), row("b", None, add="a")],
            "add names 'a', which creates a circular reference",
        ),
        ([row("a", 0, add=5)], "add names 5, which is not a mapping"),
        ([row("a", 0, scale_factor="b"), row("b", 125)], "span 126 addresses, but one request"),
        (
            [row("a", 0, add="c"), row("b", 1, gap_safe=False), row("c", 2)],
            "it would read 1, which lies between its parts and is not gap_safe",
        ),
        ([row("a", 0, add="b"), row("b", 1, mode="w")], "'b', which is write-only"),
        (
            [row("a", 0, add="b"), {"name": "b", "type": "coil", "address": 1}],
            "add names 'b', which is a coil",
        ),
        ([row("a", 0, add=33 * ["b"]), row("b", 1)], "it has more than 32 parts"),
        (
            [row("a0", 0), *[row(f"a{n}", None, add=f"a{n - 1}") for n in range(1, 9)]],
            "which is nested too deeply; use its parts",
        ),
        (
            [*[row(f"a{n}", None, add=f"a{n + 1}") for n in range(8)], row("a8", 0)],
            "which is nested too deeply; use its parts",
        ),
    ],
    ids=repr,
)
def test_invalid_computed_value_is_rejected(mappings: list[dict[str, Any]], text: str) -> None:
    with pytest.raises(SchemaError) as caught:
        Schema.from_mappings("x", mappings)

    assert text in str(caught.value)


def test_sum_with_a_string_fails_to_decode() -> None:
    schema = Schema.from_mappings("x", [row("a", 0, codec="ascii"), row("b", 1, add="a")])

    with pytest.raises(DecodeError, match="'A' is not a number, so it cannot be summed"):
        read(schema, "b", device({0: 0x4100})[0])


def test_gap_safe_false_applies_to_overlapping_mappings() -> None:
    schema = Schema.from_mappings("x", [row("a", 0, gap_safe=False), row("b", 0, bit=1)])

    assert [mapping.gap_safe for mapping in schema.mappings.values()] == [False, False]


def test_first_address_applies_to_factor_addresses() -> None:
    schema = Schema.from_mappings(
        "x", [row("a", 40011, codec="int16", scale_factor=40012)], first_address=40001
    )

    assert schema.mappings["a"].addresses == range(10, 12)


@pytest.mark.parametrize(
    "sign",
    [
        {"address": 1, "count": 2},
        {"address": 1, "codec": "direction"},
        {"address": [1], "enum": {0: "forward", 1: "reverse"}},
    ],
    ids=["raw list", "registered enum", "enum with an address list"],
)
def test_negative_if_only_negates_for_a_nonzero_sign(sign: dict[str, Any]) -> None:
    rows = [{"name": "flow", "address": 0, "negative_if": "sign"}, {"name": "sign", **sign}]
    schema = Schema.from_mappings(
        "Meter",
        [{"type": "input_register", **row} for row in rows],
        codecs={"direction": Choice({0: "forward", 1: "reverse"})},
    )
    flow = schema.mappings["flow"]

    assert flow.decode([5, 0, 0][: flow.address_count]) == 5
    assert flow.decode([5, 1, 0][: flow.address_count]) == -5
