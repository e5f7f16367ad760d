# SPDX-License-Identifier: Apache-2.0
"""Polling: change detection, scheduling, backoff and isolation between devices."""

from __future__ import annotations

import asyncio
import math
import time
from collections import Counter
from contextlib import AsyncExitStack
from contextvars import ContextVar
from itertools import pairwise
from typing import Any

import anyio
import pytest

from heliograph import Error, Ok
from heliograph.modboss import (
    AsyncDevice,
    Device,
    DeviceError,
    DuplicateNamesError,
    Link,
    NotReadableError,
    OptionError,
    Polling,
    Schema,
    Tcp,
    UnknownNamesError,
    Update,
    holding_register,
)
from heliograph.modboss.virtual import Delay, Refuse, Silence, VirtualDevice, VirtualServer
from heliograph.poller import MonotonicClock
from heliograph.testing import capture
from tests.modboss.support import GatedClient, advance, aligned_polling, collect_updates
from tests.support.virtual_time import virtual_time

pytestmark = pytest.mark.usefixtures("quiet_pymodbus")

SECOND = 1_000_000_000


class Boiler(Schema):
    flow = holding_register(0, "unsigned_int", mode="rw")
    back = holding_register(1, "unsigned_int", mode="rw")
    serial = holding_register(10, "unsigned_int", mode="rw")


class EarlyClock(MonotonicClock):
    """Wakes up a millisecond early, as timers with that resolution may."""

    async def wait(self, until: int | None, future: asyncio.Future[Any] | None = None) -> None:
        assert until is not None
        await super().wait(until - SECOND // 1000, future)


def boiler(client: Any, name: str = "boiler") -> AsyncDevice[Boiler]:
    return AsyncDevice(Boiler, client, name=name)


# -- Changes ---------------------------------------------------------------------------------------


@virtual_time
async def test_first_update_has_all_values_and_later_ones_only_changes() -> None:
    client = GatedClient()
    polling = await aligned_polling()
    group = polling.add(boiler(client), ["flow", "back"], every=1.0)

    async with polling, collect_updates(polling) as updates:
        await advance(1.5)
        client.registers[0] = 51
        await advance(2)

        assert [update.changed for update in updates] == [{"flow": 50, "back": 40}, {"flow": 51}]
        assert updates[-1].values == group.values == {"flow": 51, "back": 40}
        assert updates[-1].device is group.device
        assert updates[-1].failure is None
        assert client.reads == 4


@virtual_time
async def test_deadband_is_measured_from_the_last_reported_value() -> None:
    client = GatedClient()
    polling = await aligned_polling()
    polling.add(boiler(client), ["flow", "back"], every=1.0, dead_bands={"flow": 2})

    async with polling, collect_updates(polling) as updates:
        for flow in (50, 51, 52, 53, 52, 50):
            client.registers[0] = flow
            await advance(1)

    # Comparing with the last reported value means that a slow drift is still reported.
    assert [update.changed.get("flow") for update in updates] == [50, 53, 50]


@pytest.mark.parametrize(
    ("before", "after", "changed"),
    [
        (1.0, math.nan, True),
        (math.nan, math.nan, False),
        (math.nan, 1.0, True),
        (1.0, 1.4, False),
        (1.0, 1.6, True),
        ("off", "on", True),
        (None, 1.0, True),
        ([1, 2], [1, 2], False),
    ],
)
def test_change_detection_handles_nan_none_and_non_numbers(
    before: Any, after: Any, changed: bool
) -> None:
    async def compare() -> dict[str, Any]:
        group = Polling().add(
            boiler(GatedClient()), ["flow", "back"], every=1, dead_bands={"flow": 0.5}
        )
        group.take({"flow": before, "back": 0})
        return group.take({"flow": after, "back": 1})

    assert asyncio.run(compare()) == ({"flow": after, "back": 1} if changed else {"back": 1})


@virtual_time
async def test_one_shot_group_is_retried_until_it_succeeds() -> None:
    client = GatedClient()
    client.failure = DeviceError("asleep")
    polling = await aligned_polling(max_backoff=4)
    polling.add(boiler(client), "serial", every=None, group="static")

    async with polling, collect_updates(polling) as updates:
        await advance(0.5)
        assert client.reads == 1
        await advance(3.5)
        client.failure = None
        await advance(100)

        assert client.reads == 4  # after 0, 1, 3 and 7 seconds
        assert [update.changed for update in updates] == [{}, {"serial": 4711}]


@virtual_time
async def test_slow_consumer_receives_coalesced_updates() -> None:
    client = GatedClient()
    polling = await aligned_polling()
    polling.add(boiler(client), ["flow"], every=1.0, group="flow")
    polling.add(boiler(client), ["back"], every=1.0, group="back")

    async with polling:
        updates = polling.updates()
        await advance(1.7)
        assert (await anext(updates)).changed == {"flow": 50}
        for flow in (51, 52, 53):
            client.registers[0] = flow
            await advance(1)
        back, flow_update = await anext(updates), await anext(updates)

        assert (back.changed, back.merged) == ({"back": 40}, 1)
        assert (flow_update.changed, flow_update.merged) == ({"flow": 53}, 3)
        await updates.aclose()
        assert polling._readers == []


@virtual_time
async def test_on_cycle_is_called_for_every_cycle() -> None:
    client = GatedClient()
    seen = list[Any]()
    polling = await aligned_polling(
        on_cycle=lambda update: seen.append((update.changed, update.values, update.failure))
    )
    polling.add(boiler(client), ["flow"], every=1.0)

    async with polling:
        for flow, passed in ((51, 0.5), (51, 1), (52, 1)):
            client.registers[0] = flow
            await advance(passed)
        client.failure = OSError()
        await advance(1)

    failure = seen[-1][2]
    assert isinstance(failure, OSError)
    assert seen == [
        ({"flow": 51}, {"flow": 51}, None),
        ({}, {"flow": 51}, None),
        ({"flow": 52}, {"flow": 52}, None),
        ({}, {"flow": 52}, failure),
    ]


@virtual_time
async def test_values_are_timestamped_per_request() -> None:
    client = GatedClient()
    seen = list[Update]()
    polling = await aligned_polling(on_cycle=seen.append)
    group = polling.add(boiler(client), every=1.0)

    async with polling, collect_updates(polling) as updates:
        await advance(0.5)

    assert updates[0].times == seen[0].times == group.times
    assert seen[0].read_at("flow") == seen[0].read_at("back")
    assert seen[0].read_at("flow") < seen[0].read_at("serial") <= seen[0].at


@virtual_time
async def test_late_consumer_first_receives_current_values() -> None:
    client = GatedClient()
    polling = await aligned_polling()
    polling.add(boiler(client), every=1.0)

    async with polling:
        await advance(1)
        async with collect_updates(polling) as updates:
            await advance(0)
            assert [update.changed for update in updates] == [
                {"flow": 50, "back": 40, "serial": 4711}
            ]


@virtual_time
async def test_updates_end_when_polling_stops() -> None:
    client = GatedClient()
    polling = Polling()
    polling.add(boiler(client), every=0.01)

    async with polling:
        updates = polling.updates()
        await anext(updates)
        rest = asyncio.create_task(anext(updates, None))
        await advance(0)

    assert await rest is None
    with pytest.raises(RuntimeError, match="is not running"):
        await anext(polling.updates())


# -- Scheduling ------------------------------------------------------------------------------------


@virtual_time
async def test_groups_have_separate_intervals_and_staggered_starts() -> None:
    polling = await aligned_polling()
    fast, slow = GatedClient(), GatedClient()
    polling.add(boiler(fast), "flow", every=0.5)
    polling.add(boiler(slow), "flow", every=60)

    async with polling:
        await advance(0)
        assert (fast.reads, slow.reads) == (1, 0)
        await advance(1)
        # A slow group's first cycle doesn't wait for its interval.
        assert (fast.reads, slow.reads) == (3, 1)
        await advance(59)
        assert (fast.reads, slow.reads) == (121, 1)
        await advance(1)
        assert slow.reads == 2


@virtual_time
async def test_cycle_event_reports_lag_and_duration() -> None:
    class LateClock(MonotonicClock):
        """Oversleeps by a quarter of a second, as a blocked event loop would."""

        async def wait(self, until: int | None, future: asyncio.Future[Any] | None = None) -> None:
            await super().wait(until, future)
            if client.reads:
                await asyncio.sleep(0.25)

    client = GatedClient()
    polling = await aligned_polling(clock=LateClock())
    polling.add(boiler(client, "b1"), ["flow", "back"], every=1.0, group="fast")

    with capture("modboss.poll.**") as events:
        async with polling:
            await advance(0.5)
            client.gate.clear()
            await advance(0.75 + 0.125)
            client.gate.set()
            await advance(0)

    assert [event.event for event in events] == ["modboss.poll.cycle"] * 2
    assert events[0].metadata == {"device": "b1", "group": "fast", "outcome": Ok(None)}
    assert [event.measurements["changes"] for event in events] == [2, 0]
    assert [event.measurements for event in events] == [
        pytest.approx({"lag": 0, "cycle_time": 0, "changes": 2}, abs=SECOND // 2000),
        pytest.approx(
            {"lag": SECOND // 4, "cycle_time": SECOND // 8, "changes": 0}, abs=SECOND // 2000
        ),
    ]


@virtual_time
async def test_early_cycle_has_zero_lag() -> None:
    polling = await aligned_polling(clock=EarlyClock())
    polling.add(boiler(GatedClient()), "flow", every=1.0)

    with capture("modboss.poll.cycle") as events:
        async with polling:
            await advance(0.5)

    assert [event.measurements["lag"] for event in events] == [0]


@virtual_time
async def test_early_timers_cause_no_lag_or_missed_cycles() -> None:
    client = GatedClient()
    polling = await aligned_polling(clock=EarlyClock())
    group = polling.add(boiler(client), "flow", every=1.0)

    with capture("modboss.poll.**") as events:
        async with polling:
            await advance(3.5)

    assert {event.event for event in events} == {"modboss.poll.cycle"}
    assert [event.measurements["lag"] for event in events] == [0, 0, 0, 0]
    assert (client.reads, group.missed) == (4, 0)


@virtual_time
async def test_overrun_cycles_are_skipped_and_counted() -> None:
    client = GatedClient()
    other = GatedClient()
    polling = await aligned_polling()
    group = polling.add(boiler(client, "b1"), "flow", every=1.0, group="fast")
    polling.add(boiler(other, "b2"), "flow", every=1.0)

    with capture("modboss.poll.missed") as events:
        async with polling:
            client.gate.clear()
            await advance(3.5)
            assert (client.reads, other.reads) == (1, 4)  # the other group isn't delayed
            client.gate.set()
            await advance(0)
            assert client.reads == 1  # missed cycles aren't made up
            await advance(1)
            assert client.reads == 2

    assert events.one("modboss.poll.missed").measurements == {"misses": 3}
    assert events.one("modboss.poll.missed").metadata == {"device": "b1", "group": "fast"}
    assert group.missed == 3


@virtual_time
async def test_cycle_right_after_a_late_reading_is_skipped() -> None:
    client = GatedClient()
    polling = await aligned_polling()
    group = polling.add(boiler(client), "flow", every=1.0)

    async with polling:
        client.gate.clear()
        await advance(0.9985)
        client.gate.set()
        await advance(0.5)
        assert (client.reads, group.missed) == (1, 1)
        await advance(0.502)
        assert client.reads == 2
        client.gate.clear()
        await advance(0.99)
        client.gate.set()
        await advance(0.5)
        assert (client.reads, group.missed) == (3, 1)  # this cycle ended early enough


@virtual_time
async def test_failing_group_backs_off_and_recovers() -> None:
    client = GatedClient()
    polling = await aligned_polling(max_backoff=4)
    group = polling.add(boiler(client), ["flow"], every=1.0)
    client.failure = DeviceError("no answer")

    with capture("modboss.poll.**") as events:
        async with polling, collect_updates(polling) as updates:
            await advance(15.5)
            assert client.reads == 6  # after 0, 1, 3, 7, 11 and 15 seconds
            assert str(group.failure) == "no answer"
            client.failure = None
            await advance(5)
            assert client.reads == 8  # after 19 and 20

    assert group.failure is None
    assert [(update.changed, update.failure is None) for update in updates] == [
        ({}, False),
        ({"flow": 50}, True),
    ]
    assert {event.event for event in events} == {"modboss.poll.cycle"}  # a backoff isn't a miss
    assert [event.metadata["outcome"] for event in events[:2]] == [Error("no answer")] * 2


@virtual_time(timeout=4000)
async def test_failed_slow_group_is_retried_before_its_next_interval() -> None:
    client = GatedClient()
    polling = await aligned_polling()
    group = polling.add(boiler(client), ["flow"], every=3600)
    client.failure = DeviceError("no response")

    async with polling:
        await advance(45)
        assert client.reads == 2  # after 0 and 30 seconds
        client.failure = None
        await advance(20)
        assert (client.reads, group.failure) == (3, None)
        await advance(3530)
        assert client.reads == 3
        await advance(10)
        assert client.reads == 4  # back on the original schedule


@virtual_time
async def test_backoff_is_deferred_for_a_device_that_has_responded() -> None:
    client = GatedClient()
    polling = await aligned_polling()
    polling.add(boiler(client), ["flow"], every=1.0)

    async with polling:
        await advance(0.5)
        client.failure = DeviceError("no answer")
        await advance(4)
        assert client.reads == 5  # each second
        await advance(20)
        assert client.reads == 10  # and then after 5, 7, 11, 16 and 21 seconds


@pytest.mark.medium
@virtual_time
async def test_fast_failures_have_a_short_backoff() -> None:
    client = GatedClient()
    polling = await aligned_polling()
    group = polling.add(boiler(client), ["flow"], every=1.0)
    client.failure = DeviceError("connection refused")

    async with polling:
        await advance(600)
        client.failure = None
        await advance(6)
        assert group.failure is None


@virtual_time
async def test_first_timeouts_on_a_shared_link_skip_no_poll() -> None:
    start_times = list[int]()

    class Line(GatedClient):
        async def read_holding_registers(
            self, address: int, count: int, device_id: int
        ) -> list[int]:
            if device_id == 2:
                start_times.append(int(time.monotonic() - started_at))
                if len(start_times) > 1:
                    await asyncio.sleep(3)
                    raise DeviceError("timeout")
            return await super().read_holding_registers(address, count, device_id)

    polling = await aligned_polling()
    started_at = time.monotonic()
    link = Link(Line())
    for unit in (1, 2):
        polling.add(AsyncDevice(Boiler, link, unit), "flow", every=10)
    async with polling:
        await advance(85)

    assert start_times == [0, 10, 20, 30, 40, 50, 70]


@virtual_time
async def test_codec_exception_fails_the_cycle() -> None:
    client = GatedClient()
    polling = await aligned_polling(max_backoff=0)
    group = polling.add(boiler(client), ["flow"], every=1.0)
    client.failure = ZeroDivisionError("codec")

    async with polling, collect_updates(polling) as updates:
        await advance(2.5)
        assert client.reads == 3  # no backoff
        assert isinstance(group.failure, ZeroDivisionError)
        assert len(updates) == 1


# -- Groups ----------------------------------------------------------------------------------------


@virtual_time
async def test_groups_can_be_added_and_removed_while_running() -> None:
    one = GatedClient()
    two = GatedClient()
    polling = await aligned_polling()
    first = polling.add(boiler(one), every=1.0)

    async with polling:
        await advance(0.5)
        second = polling.add(boiler(two), every=1.0)
        assert polling.groups == [first, second]
        await advance(1)
        polling.remove(first)
        await advance(2)
        with pytest.raises(LookupError, match="not polled here"):
            polling.remove(first)
        with pytest.raises(RuntimeError, match="already"):
            await polling.__aenter__()

    assert (one.reads > 0, two.reads > one.reads) == (True, True)
    assert polling.groups == [second]


@virtual_time
async def test_run_polls_until_it_is_cancelled() -> None:
    client = GatedClient()
    polling = Polling()
    polling.add(boiler(client), every=0.01)
    task = asyncio.create_task(polling.run())
    with capture("modboss.poll.cycle") as events:
        await events.until("modboss.poll.cycle", count=2)
    others = asyncio.all_tasks() - {task}
    task.cancel()

    with pytest.raises(asyncio.CancelledError):
        await task
    assert asyncio.all_tasks() <= others, "a polling task is still running"


@pytest.mark.parametrize(
    ("options", "error", "message"),
    [
        ({"every": 0}, OptionError, "every is 0"),
        ({"every": math.inf}, OptionError, "every is inf"),
        ({"every": 1, "names": ["flow", "nothing"]}, UnknownNamesError, "nothing"),
        ({"every": 1, "names": "flow", "dead_bands": {"back": 1}}, OptionError, "not in the group"),
        ({"every": 1, "dead_bands": {"back": -1}}, OptionError, "non-negative"),
        ({"every": 1, "max_gap": -1}, OptionError, "max_gap is -1"),
    ],
)
def test_invalid_group_is_rejected(
    options: dict[str, Any], error: type[Exception], message: str
) -> None:
    device = AsyncDevice(Boiler, Tcp("127.0.0.1"))

    with pytest.raises(error, match=message):
        Polling().add(device, **options)


@pytest.mark.parametrize("max_backoff", [-1, math.inf, math.nan])
def test_invalid_max_backoff_is_rejected(max_backoff: float) -> None:
    with pytest.raises(ValueError, match="max_backoff"):
        Polling(max_backoff=max_backoff)


# -- Over connections ------------------------------------------------------------------------------


@pytest.mark.medium
@virtual_time
async def test_dead_and_slow_devices_do_not_delay_others() -> None:
    virtuals = [VirtualDevice(Boiler, {"flow": n, "back": 0, "serial": n}) for n in range(5)]
    virtuals[0].inject(Silence())
    virtuals[1].inject(Delay(60))
    async with AsyncExitStack() as stack:
        servers = [await stack.enter_async_context(VirtualServer(unit)) for unit in virtuals]
        polling = Polling()
        groups = []
        for number, server in enumerate(servers):
            # With this timeout, the faulty devices' first cycles outlast the test.
            device = AsyncDevice(Boiler, server.transport, name=str(number), timeout=600)
            stack.push_async_callback(device.close)
            groups.append(polling.add(device, every=0.02))
        with capture("modboss.poll.cycle") as events:
            async with polling:
                for name in ("2", "3", "4"):
                    healthy = {"device": name, "outcome": Ok(None)}
                    await events.until("modboss.poll.cycle", metadata=healthy, count=10)
        cycles = Counter(event.metadata["device"] for event in events)

    assert (cycles["0"], cycles["1"]) == (0, 0)
    assert groups[2].values == {"flow": 2, "back": 0, "serial": 2}


@pytest.mark.medium
@virtual_time
async def test_dead_unit_on_a_shared_link_backs_off() -> None:
    alive = VirtualDevice(Boiler, {"flow": 1, "back": 0, "serial": 2}, unit=1)
    dead = VirtualDevice(Boiler, {"flow": 1, "back": 0, "serial": 2}, unit=2)
    dead.inject(Refuse(11))
    async with VirtualServer(alive, dead) as server, Link(server.transport) as link:
        polling = Polling()
        polling.add(AsyncDevice(Boiler, link, 1, name="alive"), "flow", every=0.01)
        polling.add(AsyncDevice(Boiler, link, 2, name="dead"), "flow", every=0.01)
        with capture("modboss.poll.cycle") as events:
            async with polling:
                await events.until("modboss.poll.cycle", metadata={"device": "alive"}, count=60)

    assert (len(alive.requests), len(dead.requests)) == (60, 6)


@virtual_time
async def test_group_runs_in_the_context_that_started_polling() -> None:
    scope: ContextVar[str] = ContextVar("scope")
    scopes: list[str] = []
    polling = Polling(on_cycle=lambda _update: scopes.append(scope.get()))

    scope.set("application")
    async with polling:
        scope.set("request")
        polling.add(boiler(GatedClient()), "flow", every=1.0)
        await advance(2)

    assert set(scopes) == {"application"}


@virtual_time
async def test_value_returned_follows_value_missing_after_several_impossible_cycles() -> None:
    class LimitedBoiler(Schema):
        flow = holding_register(0, "uint16", ignore_above=100)
        back = holding_register(1, "uint16")

    client = GatedClient()
    polling = await aligned_polling()
    polling.add(AsyncDevice(LimitedBoiler, client), every=1.0)

    with capture("modboss.poll.value_missing", "modboss.poll.value_returned") as events:
        async with polling:
            for flow in (50, 500, 50, 500, 50):
                client.registers[0] = flow
                await advance(3)

    assert [event.event for event in events] == [
        "modboss.poll.value_missing",
        "modboss.poll.value_returned",
    ]


@virtual_time
async def test_updates_end_when_an_anyio_scope_cancels_polling() -> None:
    polling = Polling()
    polling.add(boiler(GatedClient()), "flow", every=1.0)

    async def consume() -> list[Update]:
        return [update async for update in polling.updates()]

    with anyio.move_on_after(2):
        async with polling:
            consumer = asyncio.create_task(consume())
            await anyio.sleep_forever()

    assert len(await asyncio.wait_for(consumer, 10)) == 1


@virtual_time
async def test_group_accepts_fields_as_names() -> None:
    polling = Polling()
    single = polling.add(boiler(GatedClient()), Boiler.flow, every=1.0)
    several = polling.add(boiler(GatedClient()), [Boiler.back], every=1.0, dead_bands={"back": 1})

    async with polling:
        await advance(1)

    assert (single.values, several.values) == ({"flow": 50}, {"back": 40})


def test_group_that_could_never_be_read_is_rejected() -> None:
    class Valve(Schema):
        position = holding_register(0)
        command = holding_register(1, mode="w")

    device = AsyncDevice(Valve, GatedClient())

    with pytest.raises(NotReadableError):
        Polling().add(device, ["command"], every=1)
    with pytest.raises(DuplicateNamesError):
        Polling().add(device, ["position", "position"], every=1)


def test_synchronous_device_is_rejected() -> None:
    device: Any = Device(Boiler, Tcp("127.0.0.1"))

    with pytest.raises(TypeError, match="AsyncDevice"):
        Polling().add(device, every=1)


@virtual_time
async def test_on_cycle_exception_is_logged_once_and_polling_continues(
    caplog: pytest.LogCaptureFixture,
) -> None:
    client = GatedClient()
    polling = await aligned_polling(on_cycle=lambda update: update.values["misspelled"])
    polling.add(boiler(client), "flow", every=1.0)

    async with polling:
        await advance(2.5)

    assert client.reads == 3
    assert len(caplog.records) == 1
    assert "misspelled" in caplog.text


@virtual_time
async def test_backoff_stays_within_max_backoff_if_the_interval_does_not_divide_it() -> None:
    request_times: list[float] = []

    class UnresponsiveClient:
        async def read_holding_registers(self, *_request: int) -> list[int]:
            request_times.append(time.monotonic())
            await asyncio.sleep(3)
            raise DeviceError("timeout")

    polling = await aligned_polling(max_backoff=30)
    polling.add(boiler(UnresponsiveClient()), "flow", every=20)

    async with polling:
        await advance(200)

    assert max(later - earlier for earlier, later in pairwise(request_times)) <= 3 + 30


@pytest.mark.parametrize("key", ["flow", Boiler.flow], ids=["name", "field"])
def test_change_equal_to_the_deadband_is_always_suppressed(key: Any) -> None:
    device = AsyncDevice(Boiler, Tcp("127.0.0.1"))
    for tenths in range(200, 210):
        group = Polling().add(device, "flow", every=1, dead_bands={key: 0.1})
        group.take({"flow": tenths / 10})

        assert not group.take({"flow": (tenths + 1) / 10})
        assert group.take({"flow": (tenths + 2) / 10})


@virtual_time
async def test_restart_polls_a_waiting_group_without_interrupting_a_read() -> None:
    device = VirtualDevice(Boiler)
    updates: list[Update] = []
    polling = Polling(on_cycle=updates.append)
    async with VirtualServer(device) as server, Link(server.transport) as link:
        group = polling.add(AsyncDevice(Boiler, link), "flow", every=3600)
        polling.restart(group)  # polling has not started
        async with polling:
            await asyncio.sleep(10)
            assert len(updates) == 1

            with device.inject(Delay(0.5)):
                polling.restart(group)
                await asyncio.sleep(0.4)
                polling.restart(group)
                await asyncio.sleep(0.3)
                assert len(updates) == 2

            await asyncio.sleep(10)
            assert len(updates) == 2


@virtual_time
async def test_value_rejected_repeats_only_while_a_former_value_is_rejected() -> None:
    class Meter(Schema):
        kept = holding_register(0)
        removed = holding_register(1)
        unsupported = holding_register(2)

    virtual = VirtualDevice(Meter)
    virtual.remove("holding_register", [2])
    async with (
        VirtualServer(virtual) as server,
        AsyncDevice(Meter, server.transport) as device,
        Polling() as polling,
    ):
        with capture("modboss.poll.value_rejected") as events:
            polling.add(device, every=10, on_refusal="split")
            await asyncio.sleep(15)
            virtual.remove("holding_register", [1])
            await asyncio.sleep(30)
            virtual["removed"] = 1
            device.refusals.forget()
            await asyncio.sleep(30)

    assert [event.metadata["mapping"] for event in events] == ["removed"] * 3
