# SPDX-License-Identifier: Apache-2.0
"""The record of rejected ranges, including its use by concurrent operations."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest

from heliograph.modboss import DeviceError, ObjectType, Refusals, Schema, aread, holding_register


class Pump(Schema):
    a = holding_register(0)
    b = holding_register(1)
    c = holding_register(2)
    d = holding_register(3)


class IllegalAddress(DeviceError):
    refusal = True


@pytest.mark.parametrize(
    "refused", [lambda address: address == 1, lambda _: False], ids=["bad", "border"]
)
def test_concurrent_reads_can_record_the_same_refusal(refused: Callable[[int], bool]) -> None:
    refusals = Refusals()

    async def read_func(_type: ObjectType, start: int, count: int) -> list[int]:
        await asyncio.sleep(0)
        addresses = range(start, start + count)
        if 2 in addresses[1:] or any(map(refused, addresses)):
            raise IllegalAddress("illegal")
        return list(addresses)

    async def read_concurrently() -> None:
        reads = (aread(Pump, "all", read_func, on_refusal="split", refusals=refusals) for _ in "ab")
        first, second = await asyncio.gather(*reads)
        assert first == second
        assert first.refused == second.refused

    asyncio.run(read_concurrently())
    version = refusals.version
    asyncio.run(read_concurrently())
    assert refusals.version == version


def test_fences_include_both_ends_of_rejected_ranges() -> None:
    refusals = Refusals()
    assert not refusals.heeds("read")
    refusals.fence("read", "holding_register", 7)
    refusals.fence("read", "holding_register", 3)
    refusals.fence("read", "holding_register", 7)
    refusals.refuse("read", Pump.mappings["b"], "illegal")
    refusals.refuse("read", Pump.mappings["b"], "illegal value")
    refusals.refuse("write", Pump.mappings["d"], "illegal")

    assert refusals.heeds("read")
    assert refusals.fences("read") == {"holding_register": [1, 2, 3, 7]}
    assert refusals.fences("write") == {"holding_register": [3, 4]}
    assert refusals.version == 4
    assert [refusal.reason for refusal in refusals] == ["illegal value", "illegal"]
    refusals.accept("read", Pump.mappings["c"])
    assert refusals.version == 4
    refusals.accept("read", Pump.mappings["b"])
    assert refusals.fences("read") == {"holding_register": [3, 7]}
