# SPDX-License-Identifier: Apache-2.0
"""Devices that don't respond, either at all or for some of their registers."""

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
    holding_register,
    read,
)
from heliograph.modboss.virtual import (
    Close,
    InjectedFault,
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


class FakeDevice:
    """Times out on requests that include certain addresses.

    Attributes:
        lost: The number of upcoming responses to drop, regardless of the request.
        failed: The number of requests without a response.
        goes_down_at: The number of the request at which the device goes down.
    """

    def __init__(self, silent: Collection[int] = ()) -> None:
        self.silent = set(silent)
        self.refused: set[int] = set()
        self.lost = self.failed = self.requests = 0
        self.goes_down_at: int | None = None
        self.reason = "timeout"

    def read(self, _: ObjectType, start: int, count: int) -> list[int]:
        self.requests += 1
        addresses = range(start, start + count)
        if self.requests == self.goes_down_at:
            self.silent = {*range(COUNT)}
        if self.lost or self.silent.intersection(addresses):
            self.lost = max(0, self.lost - 1)
            self.failed += 1
            raise DeviceError(self.reason)
        if self.refused.intersection(addresses):
            raise Refused("illegal")
        return [*addresses]


def build_schema(count: int) -> type[Schema]:
    mappings = [
        {"name": f"n{address}", "type": "holding_register", "address": address}
        for address in range(count)
    ]
    return Schema.from_mappings("S", mappings)


BLOCK = build_schema(COUNT)


def read_split(device: FakeDevice, refusals: Refusals, names: Any = "all") -> Any:
    device.failed = 0
    return read(BLOCK, names, device.read, on_refusal="split", refusals=refusals)


def refusals_after_success(device: FakeDevice) -> Refusals:
    """Return the `Refusals` of a device after one read without timeouts."""
    refusals, silent = Refusals(), device.silent
    device.silent = set()
    read_split(device, refusals)
    device.silent, device.requests = silent, 0
    return refusals


@pytest.mark.medium
@given(
    st.integers(0, COUNT - 1),
    st.integers(1, COUNT),
    st.sampled_from(["timeout", "gateway_target", "lost"]),
)
def test_unresponsive_range_is_isolated_and_remembered(
    first: int, length: int, reason: str
) -> None:
    silent = range(first, min(first + length, COUNT - (first == 0)))
    device = FakeDevice(silent)
    device.reason = reason
    refusals = refusals_after_success(device)
    if 0 in silent:
        read_split(device, refusals, ["n39"])  # another group has been read since

    values = read_split(device, refusals)

    assert values == {f"n{address}": address for address in range(COUNT) if address not in silent}
    assert values.refused == {f"n{address}": reason for address in silent}
    # A closed connection costs no timeout, so each such read is repeated on a new one.
    assert device.failed <= (36 if reason == "lost" else 18)
    again = read_split(device, refusals)
    assert (again, again.refused) == (values, values.refused)
    assert device.failed == 0


def test_registers_between_two_unresponsive_ones_are_read() -> None:
    device = FakeDevice([7, 30])

    assert [*read_split(device, refusals_after_success(device)).refused] == ["n7", "n30"]


def test_down_device_costs_one_request_per_read_and_recovers() -> None:
    device = FakeDevice(range(COUNT))
    refusals = Refusals()

    for _ in range(5):
        with pytest.raises(DeviceError, match="timeout"):
            read_split(device, refusals)
        assert device.failed == 1
    device.silent = set()
    assert len(read_split(device, refusals)) == COUNT

    device.silent = {*range(COUNT)}
    with pytest.raises(DeviceError, match="timeout"):
        read_split(device, refusals)
    assert device.failed == 2, "one more request detects the outage"
    with pytest.raises(DeviceError, match="timeout"):
        read_split(device, refusals)
    assert device.failed == 1
    assert not refusals


def test_probes_of_a_down_device_are_not_retried() -> None:
    device, refusals = FakeDevice(range(COUNT)), Refusals()
    for failed in (3, 1, 1):
        device.failed = 0
        with pytest.raises(DeviceError, match="timeout"):
            read(BLOCK, "all", device.read, on_refusal="split", refusals=refusals, max_attempts=3)
        assert device.failed == failed


@pytest.mark.parametrize("address", range(0, COUNT, 3))
def test_unresponsive_register_is_isolated_without_an_earlier_success(address: int) -> None:
    device, refusals = FakeDevice([address]), Refusals()
    with pytest.raises(DeviceError, match="timeout"):
        read_split(device, refusals)
    try:
        values = read_split(device, refusals)
    except DeviceError:  # the probe happened to choose the unresponsive register
        values = read_split(device, refusals)

    assert [*values.refused] == [f"n{address}"]


def test_lost_response_is_not_recorded_as_a_refusal() -> None:
    device = FakeDevice()
    refusals = refusals_after_success(device)
    device.lost = 1

    assert len(read_split(device, refusals)) == COUNT
    assert not refusals


@pytest.mark.medium
@pytest.mark.parametrize("loss", [0.1, 0.35])
def test_lossy_link_still_returns_most_values(loss: float) -> None:
    rng, refusals = random.Random(1), Refusals()

    def read_lossy(_: ObjectType, start: int, count: int) -> list[int]:
        if rng.random() < loss:
            raise DeviceError("timeout")
        return [*range(start, start + count)]

    parts = Schema.from_mappings(
        "Parts",
        [
            {
                "name": f"n{part}_{address}",
                "type": "holding_register",
                "address": 20 * part + address,
            }
            for part in range(5)
            for address in range(10)
        ],
    )
    value_count = 0
    for _ in range(200):
        with suppress(DeviceError):
            value_count += len(
                read(
                    parts, "all", read_lossy, on_refusal="split", refusals=refusals, max_attempts=3
                )
            )
    assert value_count >= 0.95 * 200 * 50
    assert not refusals, "no register is silent"


def test_down_device_on_a_lossy_link_soon_costs_one_request_per_read() -> None:
    device = FakeDevice()
    refusals = refusals_after_success(device)
    device.lost = 1
    assert len(read_split(device, refusals)) == COUNT

    device.silent = {*range(COUNT)}
    failed = []
    for _ in range(6):
        device.failed = 0
        with pytest.raises(DeviceError, match="timeout"):
            read(BLOCK, "all", device.read, on_refusal="split", refusals=refusals, max_attempts=3)
        failed.append(device.failed)
    assert failed == [6, 3, 3, 1, 1, 1]


def test_outage_during_the_search_records_no_refusals() -> None:
    device = FakeDevice([20])
    refusals = refusals_after_success(device)
    device.goes_down_at = 5

    with pytest.raises(DeviceError, match="timeout"):
        read_split(device, refusals)
    assert not refusals


@pytest.mark.parametrize("names", [["n20"], "all"])
def test_brief_outage_during_the_search_records_no_refusals(names: Any) -> None:
    def read_with_outage(kind: ObjectType, start: int, count: int) -> list[int]:
        if device.requests == 2:  # after the batch and the witness
            device.lost = outage_length
        return device.read(kind, start, count)

    for outage_length in range(1, 20):
        device = FakeDevice()
        refusals = refusals_after_success(device)
        device.lost = 1

        with suppress(DeviceError):
            read(BLOCK, names, read_with_outage, on_refusal="split", refusals=refusals)

        assert not refusals, f"after {outage_length} lost requests"


def test_other_error_aborts_the_search() -> None:
    device = FakeDevice([20])
    refusals = refusals_after_success(device)

    def fail(kind: ObjectType, start: int, count: int) -> list[int]:
        if count == COUNT // 2:
            raise DeviceError("device_busy")
        return device.read(kind, start, count)

    with pytest.raises(DeviceError, match="device_busy"):
        read(BLOCK, "all", fail, on_refusal="split", refusals=refusals)


def test_rejected_probe_counts_as_a_response() -> None:
    device = FakeDevice([20])
    refusals = refusals_after_success(device)
    device.refused = {0}

    assert {*read_split(device, refusals).refused} >= {"n20"}


def test_read_of_only_unresponsive_registers_fails_after_one_request() -> None:
    device = FakeDevice([20, 21])
    refusals = refusals_after_success(device)
    for failed in (10, 1, 1):
        with pytest.raises(DeviceError, match="timeout"):
            read_split(device, refusals, ["n20", "n21"])
        assert device.failed <= failed
    assert len(read_split(device, refusals)) == COUNT - 2
    assert device.failed == 0, "refusals are shared between reads"


def test_forget_can_keep_unresponsive_registers() -> None:
    device = FakeDevice()
    device.refused = {3}
    refusals = refusals_after_success(device)
    device.silent = {20}
    read_split(device, refusals)
    assert {refusal.reason for refusal in refusals} == {"timeout", "illegal"}

    refusals.forget(silent=False)
    assert [refusal.starting_address for refusal in refusals] == [20]
    refusals.forget()
    assert not refusals


@pytest.mark.medium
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
async def test_polling_skips_an_unresponsive_range_and_reports_it_once(
    fault: InjectedFault, reason: str
) -> None:
    small = build_schema(6)
    virtual = VirtualDevice(small, {f"n{address}": address for address in range(6)})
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

    assert group.values == {f"n{address}": address for address in range(6) if address != 3}
    [missing] = events.named("modboss.poll.value_missing")
    assert missing.metadata["mapping"] == "n3"
    assert f"n3: {reason}" in str(missing.metadata["failure"])


class PulseCounter(Schema):
    pulses = holding_register(0, gap_safe=False)  # cleared by every read
    status = holding_register(1)
    optional = holding_register(20)


def test_liveness_probes_never_read_a_register_with_side_effects() -> None:
    device = FakeDevice([20])
    refusals = Refusals()
    pulse_reads: list[int] = []

    def read_func(object_type: ObjectType, start: int, count: int) -> list[int]:
        values = device.read(object_type, start, count)
        if start == 0:
            pulse_reads.append(count)
        return values

    def read_split(names: Any) -> Any:
        return read(PulseCounter, names, read_func, on_refusal="split", refusals=refusals)

    assert read_split("all").refused == {"optional": "timeout"}
    assert len(pulse_reads) == 1

    device.lost = 2  # the request and the probe that follows it
    with pytest.raises(DeviceError, match="timeout"):
        read_split(["status"])
    assert read_split(["pulses"]) == {"pulses": 0}
    assert len(pulse_reads) == 2


def test_empty_read_succeeds_while_the_device_is_down() -> None:
    device = FakeDevice(range(COUNT))
    refusals = Refusals()
    with pytest.raises(DeviceError, match="timeout"):
        read_split(device, refusals)

    assert read_split(device, refusals, []) == {}


def test_unresponsive_register_is_isolated_on_a_lossy_link() -> None:
    device = FakeDevice()
    refusals = refusals_after_success(device)
    device.lost = 1
    read_split(device, refusals)
    device.silent = {20}

    assert read_split(device, refusals).refused == {"n20": "timeout"}
