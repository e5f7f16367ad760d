# SPDX-License-Identifier: Apache-2.0
"""Delayed, rounded and reverted writes, and devices that only accept whole blocks."""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

import pytest

from heliograph.modboss import (
    AsyncDevice,
    DeviceBusyError,
    IllegalDataAddressError,
    ReplyTimeoutError,
    Schema,
    coil,
    holding_register,
)
from heliograph.modboss.virtual import (
    ApplyAfter,
    Refuse,
    RevertAfter,
    Round,
    Silence,
    VirtualDevice,
    VirtualServer,
    steps,
)
from tests.support.virtual_time import virtual_time


class Inverter(Schema):
    limit = holding_register(0, "uint16", mode="rw")
    command = holding_register(1, "uint16", mode="rw")
    setpoint = holding_register(2, "int16", scale="0.1", mode="rw")
    energy = holding_register(3, "uint32", mode="rw")
    ratio = holding_register(5, "float32", mode="rw")
    state = holding_register(7, enum={0: "off", 1: "on"}, mode="rw")
    charge = holding_register(8, bit=0, mode="rw")
    discharge = holding_register(8, bit=1, mode="rw")
    relay = coil(0, "boolean", mode="rw")


@asynccontextmanager
async def serve_inverter() -> AsyncIterator[tuple[VirtualDevice, AsyncDevice[Inverter]]]:
    virtual = VirtualDevice(Inverter, {"limit": 5000}, raw={"holding_register": {20: 0}})
    async with (
        VirtualServer(virtual) as server,
        AsyncDevice(Inverter, server.transport, retry=None) as device,
    ):
        yield virtual, device


@pytest.mark.parametrize(
    ("name", "value"), [("limit", 1000), ("energy", 70_000), ("charge", True), ("relay", True)]
)
@virtual_time
async def test_delayed_write_is_confirmed_before_it_takes_effect(name: str, value: Any) -> None:
    async with serve_inverter() as (virtual, device):
        virtual.inject(ApplyAfter(3))
        previous = virtual[name]
        await device.write({name: value})
        assert (name, value) in virtual.written
        await asyncio.sleep(2.9)
        assert await device.read(name) == previous
        await asyncio.sleep(0.2)
        assert await device.read(name) == value


@pytest.mark.parametrize(
    "inspect",
    [
        lambda virtual: virtual["limit"],
        lambda virtual: virtual.raw("holding_register", 0)[0],
        lambda virtual: virtual.fetch("holding_register", 0, 1)[0],
        lambda virtual: virtual.objects()["holding_register"][0],
    ],
    ids=["getitem", "raw", "fetch", "objects"],
)
@virtual_time
async def test_delayed_write_takes_effect_without_a_request(
    inspect: Callable[[VirtualDevice], int],
) -> None:
    async with serve_inverter() as (virtual, device):
        virtual.inject(ApplyAfter(3))
        await device.write({"limit": 1000})
        await asyncio.sleep(4)
        assert inspect(virtual) == 1000


@virtual_time
async def test_delayed_writes_take_effect_in_order() -> None:
    async with serve_inverter() as (virtual, device):
        virtual.inject(ApplyAfter(3))
        await device.write({"limit": 1000})
        await asyncio.sleep(1)
        await device.write({"limit": 2000})
        await asyncio.sleep(2.5)
        assert virtual["limit"] == 1000
        await asyncio.sleep(1)
        assert virtual["limit"] == 2000


@pytest.mark.parametrize("has_second_rule", [False, True])
@virtual_time
async def test_delayed_write_does_not_overwrite_a_later_one(has_second_rule: bool) -> None:
    async with serve_inverter() as (virtual, device):
        virtual.inject(ApplyAfter(3), times=1)
        if has_second_rule:
            virtual.inject(ApplyAfter(1))
        await device.write({"limit": 1000})
        await device.write({"limit": 2000})
        await asyncio.sleep(4)
        assert virtual["limit"] == 2000


@virtual_time
async def test_delayed_mask_writes_accumulate() -> None:
    async with serve_inverter() as (virtual, device):
        virtual.inject(ApplyAfter(3))
        await device.write({"charge": True})
        await device.write({"discharge": True})
        await asyncio.sleep(4)
        assert virtual.raw("holding_register", 8) == [0b11]


@virtual_time
async def test_script_runs_until_a_delayed_write_takes_effect() -> None:
    async with serve_inverter() as (virtual, device):
        virtual["limit"] = steps(1, 2, 3)
        virtual.inject(ApplyAfter(3))
        await device.write({"limit": 1000})
        assert [await device.read("limit") for _ in range(2)] == [1, 2]
        await asyncio.sleep(4)
        assert await device.read("limit") == 1000


@virtual_time
async def test_value_set_after_a_write_was_due_is_kept() -> None:
    async with serve_inverter() as (virtual, device):
        virtual.inject(ApplyAfter(3))
        await device.write({"limit": 1000})
        await asyncio.sleep(4)
        virtual["limit"] = 7
        assert await device.read("limit") == 7


@pytest.mark.parametrize(
    ("name", "step", "written", "stored"),
    [
        ("limit", 100, 1234, 1200),
        ("limit", 100, 1250, 1300),
        ("limit", 10, 65535, 65530),
        ("setpoint", 0.5, -21.3, -21.5),
        ("energy", 1000, 70_499, 70_000),
        ("ratio", 0.25, 0.3, 0.25),
        ("state", 10, "on", "on"),
        ("charge", 10, True, True),
        ("relay", 10, True, True),
    ],
)
@virtual_time
async def test_round_stores_the_nearest_multiple(
    name: str, step: float, written: Any, stored: Any
) -> None:
    async with serve_inverter() as (virtual, device):
        virtual.inject(Round(step))
        await device.write({name: written})
        assert await device.read(name) == stored


@pytest.mark.parametrize(("written", "stored"), [(1236, 1240), (65535, 65530)])
@virtual_time
async def test_round_uses_raw_counts_without_a_mapping(written: int, stored: int) -> None:
    async with serve_inverter() as (virtual, device):
        virtual.inject(Round(10), addresses=20)
        await device.unit.write("holding_register", 20, written)
        assert virtual.raw("holding_register", 20) == [stored]


@virtual_time
async def test_repeated_write_postpones_the_revert_to_the_original_value() -> None:
    async with serve_inverter() as (virtual, device):
        virtual.inject(RevertAfter(10))
        for limit in (1000, 2000):
            await device.write({"limit": limit})
            await asyncio.sleep(9)
            assert virtual["limit"] == limit
        await asyncio.sleep(2)
        assert virtual["limit"] == 5000


@virtual_time
async def test_write_faults_only_affect_their_mappings_within_a_block() -> None:
    async with serve_inverter() as (virtual, device):
        virtual.inject(Round(100), names="limit")
        virtual.inject(RevertAfter(0), names="command")
        values = {"limit": 1234, "command": 1, "setpoint": 21.3}
        await device.write(values)
        assert len(virtual.requests) == 1
        assert await device.read(list(values)) == {"limit": 1200, "command": 0, "setpoint": 21.3}
        assert virtual.written == list(values.items())


@virtual_time
async def test_write_fault_combines_with_other_rules() -> None:
    async with serve_inverter() as (virtual, device):
        virtual.inject(Refuse(6), times=1)
        virtual.inject(ApplyAfter(60))
        virtual.inject(Silence(), only="write")
        with pytest.raises(DeviceBusyError):
            await device.write({"command": 1})
        with pytest.raises(ReplyTimeoutError):
            await device.write({"limit": 1000})
        assert virtual["limit"] == 5000
        await asyncio.sleep(60)
        assert (virtual["limit"], virtual["command"]) == (1000, 0)


@virtual_time
async def test_server_rule_with_a_write_fault_ignores_reads() -> None:
    virtual = VirtualDevice(Inverter)
    async with VirtualServer(virtual) as server, AsyncDevice(Inverter, server.transport) as device:
        server.inject(Round(100), times=1)
        await device.read("limit")
        await device.write({"limit": 1234})
    assert [request.faults for request in virtual.requests] == [(), (Round(100),)]
    assert virtual["limit"] == 1200


@pytest.mark.parametrize(
    ("addresses", "is_accepted"),
    [
        (range(1, 3), True),
        (range(5), True),
        (range(1), True),
        (range(2), False),
        (range(2, 3), False),
        (range(2, 5), False),
    ],
)
@virtual_time
async def test_partial_rule_matches_incomplete_blocks(addresses: range, is_accepted: bool) -> None:
    async with serve_inverter() as (virtual, device):
        virtual.inject(Refuse(2), names=["command", "setpoint"], partial=True)
        write = device.unit.write("holding_register", addresses.start, [1] * len(addresses))
        if is_accepted:
            await write
        else:
            with pytest.raises(IllegalDataAddressError):
                await write


@pytest.mark.parametrize(
    ("configure", "term"),
    [
        (lambda: ApplyAfter(-1), "negative"),
        (lambda: RevertAfter(math.inf), "finite"),
        (lambda: Round(0), "step"),
        (lambda: VirtualDevice().inject(Round(1), only="read"), "reads"),
        (lambda: VirtualDevice().inject(Refuse(2), partial=True), "names or addresses"),
    ],
)
def test_invalid_write_fault_is_rejected(configure: Callable[[], object], term: str) -> None:
    with pytest.raises(ValueError, match=term):
        configure()
