# SPDX-License-Identifier: Apache-2.0
"""The protocol between gateways, and invalid messages from other cluster members."""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from heliograph.apps.gateway._alarms import Alarm
from heliograph.apps.gateway._cluster.device_assignment import DeviceIdentity
from heliograph.apps.gateway._cluster.message_delays import MessageDelays
from heliograph.apps.gateway._cluster.peers import INBOX, Peers
from heliograph.apps.gateway._config.gateway_config import WriteRule
from heliograph.apps.gateway._writes.set_points import SetPoints
from heliograph.apps.gateway._writes.write_state import SetPoint
from heliograph.partisan import Atom, Limits, Node
from tests.apps.gateway.clock_steps import wall_clock_step
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.virtual_time import virtual_time

ALARM = Alarm("boiler", "flow_temp", "above", True, 80.0, 75.0, "b@127.0.0.1")


class RecordingPeers:
    """A gateway's view of the others, which records its callbacks."""

    def __init__(
        self, node: Node, device: str = "boiler", set_points: SetPoints | None = None
    ) -> None:
        self.received_alarms: asyncio.Queue[Alarm] = asyncio.Queue()
        self.differing: list[str] = []
        self.changed = asyncio.Event()
        self.raised_alarms: list[Alarm] = []
        self.polls_reported = asyncio.Event()
        self.peers = Peers(
            node,
            {},
            file=lambda: {device: DeviceIdentity("place", "content")},
            changed=self.changed.set,
            on_polls_reported=self.polls_reported.set,
            on_difference=self.differing.append,
            on_alarm=self.received_alarms.put_nowait,
            initial_alarms=lambda: self.raised_alarms,
            set_points=set_points,
        )

    async def wait_for_peers(self, *names: str) -> None:
        async with asyncio.timeout(WAIT_TIMEOUT_S):
            while self.peers.living != {*names}:
                self.changed.clear()
                await self.changed.wait()


@asynccontextmanager
async def running(*views: RecordingPeers) -> AsyncIterator[None]:
    tasks = [asyncio.create_task(view.peers.run()) for view in views]
    try:
        yield
        assert not any(task.done() for task in tasks), "a gateway stopped"
    finally:
        for task in tasks:
            task.cancel()
        for task in tasks:
            with suppress(asyncio.CancelledError):
                await task


@virtual_time
async def test_gateways_discover_each_other_and_exchange_alarms() -> None:
    one, two = Node("a@127.0.0.1"), Node("b@127.0.0.1")
    a, b = RecordingPeers(one), RecordingPeers(two)
    b.raised_alarms = [ALARM]
    async with one, running(a):
        async with two, running(b):
            await one.join(two.name, two.listen_addrs[0])
            await a.wait_for_peers(two.name)
            await b.wait_for_peers(one.name)
            async with asyncio.timeout(WAIT_TIMEOUT_S):
                assert await a.received_alarms.get() == ALARM  # raised before it joined
                a.peers.broadcast(ALARM)
                assert await b.received_alarms.get() == ALARM
            assert a.differing == b.differing == []
        await a.wait_for_peers()


@virtual_time
async def test_gateway_resynchronizes_after_it_missed_membership_changes() -> None:
    # Several changes arrive at once when a node connects or leaves, so each of those overflows.
    one, two = Node("a@127.0.0.1", limits=Limits(events=1)), Node("b@127.0.0.1")
    a, b = RecordingPeers(one), RecordingPeers(two)
    async with one, running(a), two, running(b):
        await one.join(two.name, two.listen_addrs[0])
        await a.wait_for_peers(two.name)
        await b.wait_for_peers(one.name)

        a.raised_alarms = [ALARM]
        async with Node("tool@127.0.0.1") as tool:
            await tool.sync_join(one.name, one.listen_addrs)
            await tool.leave()
        async with asyncio.timeout(WAIT_TIMEOUT_S):
            assert await b.received_alarms.get() == ALARM  # in case it restarted in the meantime
        assert a.peers.living == {two.name}

        await one.leave(two.name)
        await a.wait_for_peers()


@pytest.mark.medium
@virtual_time
async def test_joining_gateway_receives_the_complete_list_of_polled_devices() -> None:
    many = {f"meter-{number:03}" for number in range(450)}  # which takes three messages

    one, two = Node("a@127.0.0.1"), Node("b@127.0.0.1")
    a, b = RecordingPeers(one), RecordingPeers(two)
    a.peers.polls(many)
    async with one, two, running(a, b):
        await one.join(two.name, two.listen_addrs[0])
        await b.wait_for_peers(one.name)
        assert b.peers.polled == {one.name: many}
        b.polls_reported.clear()
        a.peers.polls(many - {"meter-000"})
        async with asyncio.timeout(WAIT_TIMEOUT_S):
            await b.polls_reported.wait()
        # A partial list is never taken for the complete one.
        assert b.peers.polled == {one.name: many - {"meter-000"}}


@pytest.mark.medium
@virtual_time
async def test_different_files_are_reported_on_both_sides() -> None:
    one, two = Node("a@127.0.0.1"), Node("b@127.0.0.1")
    a, b = RecordingPeers(one, "mine"), RecordingPeers(two, "other")
    async with one, two, running(a, b):
        await one.join(two.name, two.listen_addrs[0])
        await a.wait_for_peers(two.name)
        await b.wait_for_peers(one.name)
        assert a.differing == [two.name]
        assert b.differing == [one.name]


@pytest.mark.medium
@virtual_time
async def test_messages_that_outlive_their_sender_do_not_make_it_live() -> None:
    one = Node("a@127.0.0.1")
    two = Node("b@127.0.0.1")
    a = RecordingPeers(one)
    messages = [
        {"kind": "polls", "devices": ["boiler"], "more": False, "last": True},
        {"kind": "hello", "answer": False, "stopping": False},
        {"kind": "alarm", **ALARM.message()},
    ]
    async with one, running(a), asyncio.timeout(WAIT_TIMEOUT_S):
        async with two, running(RecordingPeers(two)):
            await one.join(two.name, two.listen_addrs[0])
            await a.wait_for_peers(two.name)
        await a.wait_for_peers()
        for message in messages:  # as if they had still been queued
            await one.send(one.name, INBOX, json.dumps({**message, "from": two.name}).encode())
        assert await a.received_alarms.get() == ALARM
        assert a.peers.living == set()
        assert a.peers.polled == {}


@pytest.mark.medium
@pytest.mark.parametrize(
    "sent",
    [
        b"",
        b"\xff",
        b"[" * 60_000,
        b"x" * 70_000,
        (Atom("a"), [1, 2]),
        5,
        b"5",
        b"{}",
        b'{"from": "b@127.0.0.1"}',
        b'{"from": "b@127.0.0.1", "kind": "hello"}',
        b'{"from": "b@127.0.0.1", "kind": "alarm", "device": 1}',
        b'{"from": "b@127.0.0.1", "kind": "of a later version"}',
        b'{"from": "b@127.0.0.1", "kind": "file", "devices": [], "more": false}',
        b'{"from": "c@127.0.0.1", "kind": "hello", "answer": false, "stopping": false}',
    ],
    ids=range(14),
)
@virtual_time
async def test_invalid_messages_are_dropped(sent: Any) -> None:
    one, stranger = Node("a@127.0.0.1"), Node("b@127.0.0.1")
    a = RecordingPeers(one)
    async with one, stranger, running(a):
        await stranger.sync_join(one.name, one.listen_addrs[0])
        await stranger.send(one.name, INBOX, sent, ack=True)
        assert a.peers.living == set()
        hello = {"kind": "hello", "answer": False, "stopping": False, "from": stranger.name}
        await stranger.send(one.name, INBOX, json.dumps(hello).encode(), ack=True)
        await a.wait_for_peers(stranger.name)
        assert a.received_alarms.empty()


def create_set_points(path: Path) -> SetPoints:
    config: Any = SimpleNamespace(
        devices={"charger": SimpleNamespace(writes={"limit": WriteRule()})}
    )
    return SetPoints("gateway", lambda: config, lambda _: None, path, lambda _: None)


def lease_message(value: int, *, age_s: float) -> dict[str, Any]:
    """Return the message for a ten-minute lease that was written and sent `age_s` ago."""
    at = time.time() - age_s
    point = SetPoint("charger", "limit", value, 0, 6, at + 600, False, "client", "b", 0, 1, at)
    return {**point.to_message(), "kind": "set_point", "from": "b@127.0.0.1", "now": at}


@pytest.mark.parametrize("behind_s", [0, 900])
@virtual_time
async def test_redelivered_set_point_does_not_replace_a_later_one(
    tmp_path: Path, behind_s: int
) -> None:
    one, two = Node("a@127.0.0.1"), Node("b@127.0.0.1")
    restarted = create_set_points(tmp_path / "a")
    survivor = create_set_points(tmp_path / "b")
    survivor.receive({**lease_message(10, age_s=20), "now": time.time()})
    a = RecordingPeers(one, set_points=restarted)
    b = RecordingPeers(two, set_points=survivor)
    async with one, two, asyncio.timeout(WAIT_TIMEOUT_S):
        await one.sync_join(two.name, two.listen_addrs[0])
        queued = lease_message(32, age_s=30 - behind_s)  # as a recipient with a slow clock sees it
        await two.send(one.name, INBOX, json.dumps(queued).encode(), ack=True)
        async with running(a, b):
            await a.wait_for_peers(two.name)
            await b.wait_for_peers(one.name)
            for sender, receiver in [(a, b), (b, a)]:
                sender.peers.broadcast(ALARM)  # arrives after the set points
                await receiver.received_alarms.get()
    assert [point.value for point in (*restarted, *survivor)] == [10, 10]


@pytest.mark.parametrize("skew_s", [-3600, 3600])
@virtual_time
async def test_delayed_set_point_is_corrected_by_the_last_known_skew(
    tmp_path: Path, skew_s: int
) -> None:
    set_points = create_set_points(tmp_path / "a")
    set_points.receive({**lease_message(32, age_s=skew_s + 60), "now": time.time() - skew_s})
    set_points.receive(lease_message(10, age_s=skew_s + 30), delayed=True)
    [point] = set_points
    assert point.value == 10
    assert round(point.until - time.time()) == 570


@pytest.mark.parametrize("stall_s", [2.5, 4, 5, 60])
@virtual_time
async def test_set_point_that_was_queued_during_a_stall_keeps_its_age(
    tmp_path: Path, stall_s: float
) -> None:
    set_points = create_set_points(tmp_path / "a")
    set_points.tick()
    await asyncio.sleep(stall_s)
    set_points.receive(lease_message(32, age_s=stall_s))
    set_points.receive({**lease_message(10, age_s=1), "now": time.time(), "from": "c@127.0.0.1"})
    assert [point.value for point in set_points] == [10]


@virtual_time
async def test_set_points_that_the_network_delayed_keep_their_order(tmp_path: Path) -> None:
    set_points = create_set_points(tmp_path / "a")
    set_points.receive(lease_message(32, age_s=3))
    set_points.receive(lease_message(10, age_s=1))
    assert [point.value for point in set_points] == [10]


@pytest.mark.parametrize(("delay_s", "skew_s", "expected"), [(3, 0, 10), (0, 3, 32), (3, 900, 10)])
@virtual_time
async def test_network_delay_is_not_taken_for_clock_skew(
    tmp_path: Path, delay_s: int, skew_s: int, expected: int
) -> None:
    one, two = Node("a@127.0.0.1"), Node("b@127.0.0.1")
    set_points = create_set_points(tmp_path / "a")
    a, b = RecordingPeers(one, set_points=set_points), RecordingPeers(two)
    async with one, two, running(a, b), asyncio.timeout(WAIT_TIMEOUT_S):
        await one.sync_join(two.name, two.listen_addrs[0])
        await a.wait_for_peers(two.name)
        await b.wait_for_peers(one.name)
        set_points.receive({**lease_message(10, age_s=1), "now": time.time(), "from": "c"})

        sent_at = time.monotonic() - delay_s
        message = {**lease_message(32, age_s=delay_s + skew_s), "monotonic": sent_at}
        await two.send(one.name, INBOX, json.dumps(message).encode(), ack=True)
        b.peers.broadcast(ALARM)  # arrives after the set point
        await a.received_alarms.get()

    assert [point.value for point in set_points] == [expected]


@virtual_time
async def test_lasting_change_of_the_clock_offset_is_not_taken_for_a_delay() -> None:
    delays = MessageDelays()
    assert delays.measure(time.monotonic() - 500) == 0
    delays.add_sample(time.monotonic() - 500)
    assert delays.measure(time.monotonic() - 503) == pytest.approx(3)

    for _ in range(12):
        delays.add_sample(time.monotonic() - 503)

    assert delays.measure(time.monotonic() - 503) == pytest.approx(0, abs=0.01)


@pytest.mark.parametrize("slow_clock", ["local", "sender"])
@virtual_time
async def test_delayed_set_point_is_not_corrected_for_a_skew_that_has_ended(
    tmp_path: Path, slow_clock: str
) -> None:
    with wall_clock_step(-3600 if slow_clock == "sender" else 0):
        first = {**lease_message(32, age_s=60), "now": time.time()}
    with wall_clock_step(-3600 if slow_clock == "local" else 0):
        set_points = create_set_points(tmp_path / "a")
        set_points.receive(first)
    set_points.receive(lease_message(10, age_s=30), delayed=True)
    [point] = set_points
    assert point.value == 10
    assert round(point.until - time.time()) == 570
