# SPDX-License-Identifier: Apache-2.0
"""Writes round-trip, use few requests, and change no other registers."""

from __future__ import annotations

from itertools import pairwise
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from heliograph.modboss import (
    DeviceError,
    ObjectType,
    Schema,
    encode,
    holding_register,
    read,
    write,
)

KINDS: list[tuple[str, int, st.SearchStrategy[Any]]] = [
    ("unsigned_int", 1, st.integers(0, 0xFFFF)),
    ("int16", 1, st.integers(-0x8000, 0x7FFF)),
    ("uint32", 2, st.integers(0, 0xFFFF_FFFF)),
    ("float64", 4, st.floats(allow_nan=False, allow_infinity=False)),
    ("ascii", 2, st.text("abc ", max_size=4)),
    ("raw", 2, st.lists(st.integers(0, 0xFFFF), min_size=2, max_size=2)),
]


class FakeDevice:
    """Stores written registers, and fails after `fail_at` writes."""

    def __init__(self, fail_at: int | None = None) -> None:
        self.registers: dict[tuple[str, int], int] = {}
        self.writes: list[tuple[str, int, int]] = []
        self.fail_at = fail_at

    def write(self, object_type: ObjectType, start: int, values: Any) -> None:
        values = values if isinstance(values, list) else [values]
        if len(self.writes) == self.fail_at:
            raise DeviceError("down")
        self.writes.append((object_type, start, len(values)))
        for address, value in enumerate(values, start):
            self.registers[object_type, address] = value

    def read(self, object_type: ObjectType, start: int, count: int) -> list[int]:
        return [self.registers[object_type, address] for address in range(start, start + count)]


@st.composite
def schemas_with_values(draw: st.DrawFn) -> tuple[type[Schema], dict[str, Any]]:
    mappings: list[dict[str, Any]] = []
    values: dict[str, Any] = {}
    address = 0
    for index in range(draw(st.integers(1, 12))):
        codec, count, kind = draw(st.sampled_from(KINDS))
        address += draw(st.sampled_from([0, 0, 1]))
        addresses = range(address, address + count) if count > 1 else address
        address += count
        mapping = {
            "name": f"n{index}",
            "type": "holding_register",
            "address": addresses,
            "mode": "rw",
        }
        mappings.append({**mapping, "codec": codec})
        values[f"n{index}"] = draw(kind)
    limit = {"holding_registers": draw(st.integers(4, 10))}
    names = draw(st.permutations(list(values)))
    schema = Schema.from_mappings("S", mappings, max_batch_writes=limit)
    return schema, {name: values[name] for name in names}


@pytest.mark.thorough
@given(schemas_with_values())
def test_written_values_round_trip(case: tuple[type[Schema], dict[str, Any]]) -> None:
    schema, values = case
    device = FakeDevice()

    write(schema, values, device.write)

    assert device.registers == encode(schema, values)
    assert read(schema, list(values), device.read) == values
    # No two adjacent requests would have fit into one.
    limit = schema.write_limits["holding_register"]
    requests = sorted(device.writes)
    for (_, start, count), (_, after, _) in pairwise(requests):
        following = next(m for m in schema.mappings.values() if m.starting_address == after)
        assert start + count < after or count + following.address_count > limit


@pytest.mark.thorough
@given(schemas_with_values(), st.integers(0, 3))
def test_failed_write_lists_exactly_the_stored_values(
    case: tuple[type[Schema], dict[str, Any]], fail_at: int
) -> None:
    schema, values = case
    device = FakeDevice(fail_at)
    failed: DeviceError | None = None
    try:
        write(schema, values, device.write)
    except DeviceError as error:
        failed = error

    if failed is None:
        assert len(device.writes) <= fail_at
    else:
        stored = {name: values[name] for name in failed.written}
        assert device.registers == encode(schema, stored)
        assert sorted([*failed.written, *failed.not_written]) == sorted(values)
        assert failed.not_written


def test_encode_combines_the_bits_of_one_register() -> None:
    class Pump(Schema):
        control = holding_register(0, "uint16", mode="rw")
        running = holding_register(0, bit=0, mode="rw")
        reverse = holding_register(0, bit=1, mode="rw")

    register = ("holding_register", 0)
    assert encode(Pump, {"running": True, "reverse": True}) == {register: 0b11}
    assert encode(Pump, {"control": 0b111, "reverse": False}) == {register: 0b101}
