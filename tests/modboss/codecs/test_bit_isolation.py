# SPDX-License-Identifier: Apache-2.0
"""A write changes no bit outside its mapping, in any combination of options."""

from __future__ import annotations

import random
from dataclasses import dataclass
from typing import Any

import pytest

from heliograph.modboss import AsyncDevice, Schema, holding_register
from heliograph.modboss.virtual import VirtualDevice, VirtualServer
from tests.support.virtual_time import virtual_time

REGISTER_COUNT = 8
REGISTERS_BY_WIDTH = {8: 1, 16: 1, 24: 2, 32: 2, 48: 3, 64: 4}
ORDERS = ("big", "little")


@dataclass
class RandomWrite:
    """A mapping, a value for it, and the (address, bit, state) triples that the write must set."""

    row: dict[str, Any]
    value: Any
    bits: list[tuple[int, int, int]]


def random_write(rng: random.Random, name: str) -> RandomWrite:
    """Generate a write, and locate its bits without using the codecs."""
    width, count = rng.choice(list(REGISTERS_BY_WIDTH.items()))
    address = rng.randrange(REGISTER_COUNT - count + 1)
    word_order = rng.choice(ORDERS)
    byte_order = rng.choice(ORDERS)
    first = rng.choice([0, width - 1, rng.randrange(width)])
    last = rng.choice([first, width - 1, rng.randrange(first, width)])
    number = rng.getrandbits(last - first + 1)
    row: dict[str, Any] = {
        "name": name,
        "type": "holding_register",
        "address": address,
        "codec": rng.choice([f"uint{width}", f"int{width}"]),
        "bit": (first, last),
        "mode": "rw",
        "word_order": word_order,
        "byte_order": byte_order,
    }
    value: Any = number
    interpretation = rng.choice(["number", "enum", "scaled"])
    if interpretation == "enum":
        row["enum"] = {number: "chosen"}
        value = "chosen"
    elif interpretation == "scaled" and last > first:
        row |= {"scale": 10, "offset": -40}
        value = 10 * number - 40
    if rng.random() < 0.3:
        row["missing"] = (1 << width) - 1

    bits = []
    for position in range(first, last + 1):
        word, bit = divmod(position, 16)
        offset = word if word_order == "little" else count - 1 - word
        wire_bit = bit ^ 8 if byte_order == "little" else bit
        bits.append((address + offset, wire_bit, (number >> (position - first)) & 1))
    return RandomWrite(row, value, bits)


def disjoint_writes(rng: random.Random) -> list[RandomWrite]:
    """Generate up to three writes that may share registers, but no bits."""
    writes = []
    used: set[tuple[int, int]] = set()
    for name in ("a", "b", "c"):
        write = random_write(rng, name)
        positions = {(address, bit) for address, bit, _ in write.bits}
        if used.isdisjoint(positions):
            used |= positions
            writes.append(write)
    return writes


@pytest.mark.medium
@pytest.mark.parametrize(
    ("seed", "rounds"), [(0, 10), pytest.param(1, 500, marks=pytest.mark.thorough)]
)
@virtual_time
async def test_write_changes_only_the_bits_of_its_mappings(seed: int, rounds: int) -> None:
    rng = random.Random(seed)
    for _ in range(rounds):
        writes = disjoint_writes(rng)
        schema = Schema.from_mappings("Random", [write.row for write in writes])
        before = [rng.getrandbits(16) for _ in range(REGISTER_COUNT)]
        expected = list(before)
        for write in writes:
            for address, bit, state in write.bits:
                expected[address] = (expected[address] & ~(1 << bit)) | (state << bit)
        virtual = VirtualDevice(raw={"holding_register": {0: before}})

        async with (
            VirtualServer(virtual) as server,
            AsyncDevice(schema, server.transport) as device,
        ):
            await device.write({write.row["name"]: write.value for write in writes})

        assert virtual.raw("holding_register", 0, REGISTER_COUNT) == expected, writes


def test_simulated_magnitude_preserves_its_sign_bit() -> None:
    class Battery(Schema):
        power = holding_register(0, bit=(0, 14), negative_if="charging")
        charging = holding_register(0, bit=15)

    assert Battery.mappings["power"].put(-7, [0x8001]) == [0x8007]


@pytest.mark.parametrize(
    ("options", "value"),
    [
        ({"bit": 15}, True),
        ({"bits": {"top": (14, 15)}}, {"top": 2}),
        ({"flags": {0: "alarm"}}, {"bit15"}),
    ],
    ids=["bit", "bits", "flags"],
)
def test_sign_bit_is_an_ordinary_bit(options: dict[str, Any], value: Any) -> None:
    class Status(Schema):
        status = holding_register(0, "int16", missing=-1, **options)

    mapping = Status.mappings["status"]

    assert mapping.decode([0x8000]) == value
    assert mapping.encode(value) == [0x8000]
    assert mapping.decode([0xFFFF]) is None
