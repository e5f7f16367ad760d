# SPDX-License-Identifier: Apache-2.0
"""Devices that are silent: about everything, or only about some of their registers."""

from __future__ import annotations

import random
from collections.abc import Collection
from contextlib import suppress
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from heliograph.modboss import (
    AsyncDevice,
    DeviceError,
    ObjectType,
    Polling,
    Refusals,
    Schema,
    read,
)
from heliograph.modboss.virtual import (
    Close,
    Fault,
    Refuse,
    Reset,
    Silence,
    VirtualDevice,
    VirtualServer,
)
from heliograph.testing import capture
from tests.support.virtual_time import virtual_time

COUNT = 40


class Refused(DeviceError):
    refusal = True


class Device:
    """Does not answer requests that touch some addresses.

    Attributes:
        lost: How many answers are lost on the way from now on, whatever is asked.
        failed: How many requests had no answer.
        dies: After how many requests it goes down.
    """

    def __init__(self, silent: Collection[int] = ()) -> None:
        self.silent = set(silent)
        self.refused: set[int] = set()
        self.lost = self.failed = self.requests = 0
        self.dies: int | None = None
        self.reason = "timeout"

    def read(self, _: ObjectType, start: int, count: int) -> list[int]:
        self.requests += 1
        addresses = range(start, start + count)
        if self.requests == self.dies:
            self.silent = {*range(COUNT)}
        if self.lost or self.silent.intersection(addresses):
            self.lost = max(0, self.lost - 1)
            self.failed += 1
            raise DeviceError(self.reason)
        if self.refused.intersection(addresses):
            raise Refused("illegal")
        return [*addresses]


def schema(count: int) -> type[Schema]:
    mappings = [
        {"name": f"n{at}", "type": "holding_register", "address": at} for at in range(count)
    ]
    return Schema.from_mappings("S", mappings)


BLOCK = schema(COUNT)


def split(device: Device, memory: Refusals, names: Any = "all") -> Any:
    device.failed = 0
    return read(BLOCK, names, device.read, on_refusal="split", refusals=memory)


def known(device: Device) -> Refusals:
    """What is remembered of a device that has answered before."""
    memory, silent = Refusals(), device.silent
    device.silent = set()
    split(device, memory)
    device.silent, device.requests = silent, 0
    return memory


@given(
    st.integers(0, COUNT - 1),
    st.integers(1, COUNT),
    st.sampled_from(["timeout", "gateway_target", "lost"]),
)
def test_a_silent_range_costs_only_itself(first: int, length: int, reason: str) -> None:
    silent = range(first, min(first + length, COUNT - (first == 0)))
    device = Device(silent)
    device.reason = reason
    memory = known(device)
    if 0 in silent:
        split(device, memory, ["n39"])  # another group has been read since

    values = split(device, memory)

    assert values == {f"n{at}": at for at in range(COUNT) if at not in silent}
    assert values.refused == {f"n{at}": reason for at in silent}
    assert device.failed <= 18
    again = split(device, memory)
    assert (again, again.refused) == (values, values.refused)
    assert device.failed == 0


def test_between_two_silent_registers_the_others_are_read() -> None:
    device = Device([7, 30])

    assert [*split(device, known(device)).refused] == ["n7", "n30"]


def test_a_device_that_is_down_costs_one_request_each_time_and_comes_back() -> None:
    device = Device(range(COUNT))
    memory = Refusals()

    for _ in range(5):
        with pytest.raises(DeviceError, match="timeout"):
            split(device, memory)
        assert device.failed == 1
    device.silent = set()
    assert len(split(device, memory)) == COUNT

    device.silent = {*range(COUNT)}
    with pytest.raises(DeviceError, match="timeout"):
        split(device, memory)
    assert device.failed == 2, "that it is down has to be found out"
    with pytest.raises(DeviceError, match="timeout"):
        split(device, memory)
    assert device.failed == 1
    assert not memory


def test_a_device_that_is_down_is_not_asked_again_and_again_in_each_read() -> None:
    device, memory = Device(range(COUNT)), Refusals()
    for failed in (3, 1, 1):
        device.failed = 0
        with pytest.raises(DeviceError, match="timeout"):
            read(BLOCK, "all", device.read, on_refusal="split", refusals=memory, max_attempts=3)
        assert device.failed == failed


@pytest.mark.parametrize("at", range(0, COUNT, 3))
def test_a_device_that_never_answered_the_whole_block_is_read_all_the_same(at: int) -> None:
    device, memory = Device([at]), Refusals()
    with pytest.raises(DeviceError, match="timeout"):
        split(device, memory)
    try:
        values = split(device, memory)
    except DeviceError:  # it was asked for the one register that it is silent about
        values = split(device, memory)

    assert [*values.refused] == [f"n{at}"]


def test_answers_that_are_lost_on_the_way_make_nothing_silent() -> None:
    device = Device()
    memory = known(device)
    device.lost = 1

    assert len(split(device, memory)) == COUNT
    assert not memory


@pytest.mark.parametrize("loss", [0.1, 0.35])
def test_a_weak_link_still_gives_the_values(loss: float) -> None:
    chance, memory = random.Random(1), Refusals()

    def weak(_: ObjectType, start: int, count: int) -> list[int]:
        if chance.random() < loss:
            raise DeviceError("timeout")
        return [*range(start, start + count)]

    parts = Schema.from_mappings(
        "Parts",
        [
            {"name": f"n{part}_{at}", "type": "holding_register", "address": 20 * part + at}
            for part in range(5)
            for at in range(10)
        ],
    )
    got = 0
    for _ in range(200):
        with suppress(DeviceError):
            got += len(
                read(parts, "all", weak, on_refusal="split", refusals=memory, max_attempts=3)
            )
    assert got >= 0.95 * 200 * 50
    assert not memory, "no register is silent"


def test_a_device_with_a_weak_link_that_dies_costs_one_request_each_time() -> None:
    device = Device()
    memory = known(device)
    device.lost = 1
    assert len(split(device, memory)) == COUNT

    device.silent = {*range(COUNT)}
    failed = []
    for _ in range(6):
        device.failed = 0
        with pytest.raises(DeviceError, match="timeout"):
            read(BLOCK, "all", device.read, on_refusal="split", refusals=memory, max_attempts=3)
        failed.append(device.failed)
    assert failed == [6, 3, 3, 1, 1, 1]


def test_a_device_that_goes_down_during_the_search_is_not_taken_for_silent_registers() -> None:
    device = Device([20])
    memory = known(device)
    device.dies = 5

    with pytest.raises(DeviceError, match="timeout"):
        split(device, memory)
    assert not memory


def test_another_failure_ends_the_search() -> None:
    device = Device([20])
    memory = known(device)

    def fail(kind: ObjectType, start: int, count: int) -> list[int]:
        if count == COUNT // 2:
            raise DeviceError("device_busy")
        return device.read(kind, start, count)

    with pytest.raises(DeviceError, match="device_busy"):
        read(BLOCK, "all", fail, on_refusal="split", refusals=memory)


def test_a_refusal_is_an_answer() -> None:
    device = Device([20])
    memory = known(device)
    device.refused = {0}

    assert {*split(device, memory).refused} >= {"n20"}


def test_a_group_that_has_only_silent_registers_fails_with_one_request() -> None:
    device = Device([20, 21])
    memory = known(device)
    for failed in (10, 1, 1):
        with pytest.raises(DeviceError, match="timeout"):
            split(device, memory, ["n20", "n21"])
        assert device.failed <= failed
    assert len(split(device, memory)) == COUNT - 2
    assert device.failed == 0, "what one group has found out holds for all"


def test_silent_registers_may_be_remembered_for_longer_than_refused_ones() -> None:
    device = Device()
    device.refused = {3}
    memory = known(device)
    device.silent = {20}
    split(device, memory)
    assert {each.reason for each in memory} == {"timeout", "illegal"}

    memory.forget(silent=False)
    assert [each.starting_address for each in memory] == [20]
    memory.forget()
    assert not memory


@pytest.mark.parametrize(
    ("fault", "reason"),
    [
        (Silence(), "timeout"),
        (Refuse(11), "gateway_target"),
        (Close(), "it closes the connection"),
        (Reset(), "it closes the connection"),
    ],
)
@virtual_time
async def test_polling_goes_on_without_a_silent_range_and_names_it_once(
    fault: Fault, reason: str
) -> None:
    small = schema(6)
    virtual = VirtualDevice(small, {f"n{at}": at for at in range(6)})
    virtual.inject(fault, addresses=[3])
    async with (
        VirtualServer(virtual) as server,
        AsyncDevice(small, server.transport, on_refusal="split") as device,
    ):
        polling = Polling(max_backoff=0)
        group = polling.add(device, every=1)
        with capture("modboss.poll.**") as events:
            async with polling:
                await events.until("modboss.poll.value_missing", timeout=300)
                count = len(events.named("modboss.poll.cycle"))
                await events.until("modboss.poll.cycle", count=count + 10, timeout=300)

    assert group.values == {f"n{at}": at for at in range(6) if at != 3}
    [missing] = events.named("modboss.poll.value_missing")
    assert missing.metadata["mapping"] == "n3"
    assert f"n3: {reason}" in str(missing.metadata["failure"])
