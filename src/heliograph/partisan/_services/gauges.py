# SPDX-License-Identifier: Apache-2.0
"""Gauges for a node's members, connections, inboxes, queues, views and broadcast trees."""

from __future__ import annotations

import itertools
from collections import Counter
from collections.abc import Callable, Container, Hashable, Iterator
from typing import Any, Final, NamedTuple

from heliograph import Event, list_handlers
from heliograph._core.handlers import is_metrics_handler
from heliograph.partisan import events
from heliograph.partisan._local.inbox import IdleTimer, Inbox
from heliograph.partisan._local.peer_expiry import RETENTION_NS, PeerExpiry
from heliograph.partisan._managers import ClientServer
from heliograph.partisan._protocol.overlay_core import OverlayCore
from heliograph.partisan.errors import NodeClosedError
from heliograph.partisan.wire._names import name_to_atom
lazy from heliograph.partisan._local.membership_changes import Watchers
lazy from heliograph.partisan._protocol.base_core import BaseCore
lazy from heliograph.partisan._services.runtime import Runtime
lazy from heliograph.partisan._transport.dialer import Dialer
lazy from heliograph.partisan._transport.loops import Timer
lazy from heliograph.partisan.wire import Atom
lazy from heliograph.poller import Poller


class _Series(NamedTuple):
    """An event, the key of its measurement, and its metadata."""

    event: Event[Any, Any]
    measurement: str
    metadata: tuple[tuple[str, str], ...]


_numbers: Final = itertools.count(1)
# The node's thread may modify a dictionary during a snapshot, which then has to be retried.
_MAX_SNAPSHOT_ATTEMPTS: Final = 10
_REPORT_INTERVAL_NS: Final = 10_000_000_000
_TOTALS: Final = (
    events.QUEUE_RETRANSMITTED_COUNT,
    events.QUEUE_RETRANSMITTED_BYTES,
    events.QUEUE_DELIVERED_COUNT,
    events.QUEUE_DELIVERED_BYTES,
)
"""Cumulative totals, which must not be reset to 0 when a peer leaves."""
_ZERO_WHEN_STOPPED: Final = (
    events.CONNECTION_CONNECTIONS,
    events.CONNECTION_MONITORS,
    events.CONNECTION_OUTSTANDING,
    events.CONNECTION_OWNERS,
    events.CONNECTION_PAUSED,
    events.DETECTION_HEALTH,
    events.INBOX_DEPTH,
    events.INBOX_IDLE,
    events.MEMBERSHIP_PEER_RECENT_DOWNS,
    events.MEMBERSHIP_VIEW,
    events.PLUMTREE_BROADCAST_ALL_MEMBERS,
    events.PLUMTREE_BROADCAST_LAZY_SETS,
    events.PLUMTREE_BROADCAST_NEWEAGERS,
    events.PLUMTREE_BROADCAST_OUTSTANDING,
    events.QUEUE_UNACKNOWLEDGED_COUNT,
    events.QUEUE_UNACKNOWLEDGED_BYTES,
    events.QUEUE_UNDELIVERED_COUNT,
    events.QUEUE_UNDELIVERED_BYTES,
)
"""Gauges whose last value would otherwise outlive the node, and could keep an alert firing, or
hide that the node has lost its neighbors."""
_REPORTED_ON_CHANGE: Final = {events.MEMBERSHIP_MEMBERS, events.MEMBERSHIP_PEER_REACHABILITY}
"""Gauges that the node's timer doesn't repeat, because handlers may take each one for a change."""


def _count_members(runtime: Runtime) -> dict[str, int]:
    """Count the members by state, with this node as up. All counts are 0 once it is stopping."""
    counts = {"up": 0, "partial": 0, "down": 0}
    if not runtime.scheduler.stopping:
        for member in runtime.membership.members():
            counts["up" if member.state == "self" else member.state] += 1
    return counts


def _current_roots(core: BaseCore, now: int) -> Iterator[Atom]:
    """Yield the roots that still exist, because their broadcast trees outlive them."""
    trees = core.trees.plumtree
    for root in trees.roots:
        # An overlay only knows of distant nodes from their broadcasts.
        is_active = isinstance(core, OverlayCore) and now - trees.last_delivery(root) < RETENTION_NS
        if is_active or core.is_member(root) or trees.config.shared:
            yield root


def _find_metrics_handlers() -> dict[Hashable, str]:
    """Return the events that metrics record, by handler ID."""
    return {
        handler.handler_id: handler.event
        for handler in list_handlers("partisan")
        if is_metrics_handler(handler.handler_id)
    }


def _label_of(inbox: Inbox) -> str:
    return str(name_to_atom(inbox.name))


def _max_by_name(values: dict[Inbox, int]) -> dict[str, int]:
    """Return the highest value among the inboxes of each name."""
    maxima: dict[str, int] = {}
    for inbox, value in values.items():
        name = _label_of(inbox)
        maxima[name] = max(value, maxima.get(name, 0))
    return maxima


class MemberGauges:
    """The gauges that are also emitted on changes, so that their alerts work without a poller."""

    def __init__(self, *, has_workers: bool) -> None:
        self._has_workers = has_workers
        self._reported: dict[str, int] = {}

    def unreachable_by_peer(self, runtime: Runtime) -> dict[str, int]:
        """Return 1 or 0 for each peer that the node should be connected to."""
        membership = runtime.membership
        if runtime.scheduler.stopping:
            return {}
        if self._has_workers and membership.overlay is not None:
            return {}  # the overlay still lists the workers that the server has recycled
        return {
            str(name): int(not membership.is_connected(name))
            for name in membership.permanent_peers()
        }

    def report_counts(self, runtime: Runtime) -> None:
        """Emit the number of members in each state."""
        if events.MEMBERSHIP_MEMBERS.handlers:
            for state, count in _count_members(runtime).items():
                metadata: Any = {"node": str(runtime.setup.name), "state": state}
                events.MEMBERSHIP_MEMBERS.execute({"count": count}, metadata)

    def report_reachability(self, runtime: Runtime) -> None:
        """Emit the values that have changed. A peer that was removed changes to 0."""
        event = events.MEMBERSHIP_PEER_REACHABILITY
        if not event.handlers:
            return
        previous = self._reported
        self._reported = self.unreachable_by_peer(runtime)
        for name, value in (dict.fromkeys(previous, 0) | self._reported).items():
            if value != previous.get(name):
                event.execute(
                    {"unreachable": value}, {"node": str(runtime.setup.name), "name": name}
                )


class GaugeSources(NamedTuple):
    """The parts of a started node that the polled gauges read."""

    runtime: Runtime
    core: BaseCore
    dialer: Dialer


class Gauges:
    """The gauges of one node. A series that disappears is reported one last time, as 0.

    The node's timer reports the gauges that metrics record, until a poller takes over. Both use
    the same state, so that no connection is counted twice. Other handlers don't enable a gauge,
    because they haven't asked for periodic events.

    A server without clients isn't isolated, nor is a node that `only_joins_workers` and is the only
    worker. The timer never reports their views, because the alert also fires if that series ends.
    """

    def __init__(
        self,
        sources: Callable[[], GaugeSources],
        inboxes: Callable[[], list[Inbox]],
        members: MemberGauges,
        watchers: Watchers,
        expiry: PeerExpiry,
        *,
        only_joins_workers: bool,
    ) -> None:
        self._sources = sources
        self._inboxes = inboxes
        self._members = members
        self._watchers = watchers
        self._expiry = expiry
        self._only_joins_workers = only_joins_workers
        self._reported_series: set[_Series] = set()
        self._reported_inboxes: set[str] = set()
        self._last_opened_count = 0
        self._idle_timer = IdleTimer()
        self._timer: Timer | None = None
        self._has_poller = False
        self._metrics_handlers: dict[Hashable, str] = {}

    def start_timer(self) -> None:
        """Schedule the node's next report, and note which events metrics record now."""
        self._metrics_handlers = _find_metrics_handlers()
        loop = self._sources().runtime.loop
        self._timer = loop.call_at(loop.now() + _REPORT_INTERVAL_NS, self._report_to_metrics)

    def _report_to_metrics(self) -> None:
        runtime = self._sources().runtime
        if runtime.scheduler.stopping:
            return
        previous = self._metrics_handlers
        self.start_timer()
        members = [member.name for member in runtime.membership.members()]
        peers = [*members, *self._members.unreachable_by_peer(runtime)]
        self._expiry.expire(peers, runtime.scheduler.now())
        if self._has_poller:
            return
        # Metrics that started after the last report have missed the changes, and need the values.
        wanted = {
            event
            for handler_id, event in self._metrics_handlers.items()
            if event not in _REPORTED_ON_CHANGE or handler_id not in previous
        }
        manager = runtime.setup.manager
        is_server = isinstance(manager, ClientServer) and manager.role == "server"
        if is_server or self._only_joins_workers:
            wanted.discard(events.MEMBERSHIP_VIEW)
        if wanted:
            self._report(runtime, only=wanted)

    def poll_with(self, poller: Poller, period: float | None) -> str:
        """Add the gauges to a poller, and return the name of the measurement."""
        name = f"partisan.gauges.n{next(_numbers)}"
        poller.add(name, self.measure, period=period)
        self._has_poller = True
        return name

    async def measure(self) -> None:
        """Emit all gauge events. The poller may call this from another thread than the node's."""
        try:
            runtime = self._sources().runtime
        except NodeClosedError:  # the poller has started before the node
            return
        self._report(runtime)

    def _report(self, runtime: Runtime, only: Container[str] | None = None) -> None:
        for attempt in range(_MAX_SNAPSHOT_ATTEMPTS):
            opened = runtime.connections.opened
            try:
                snapshot = self._snapshot(opened - self._last_opened_count)
                break
            except RuntimeError:  # a dictionary changed during iteration
                if attempt == _MAX_SNAPSHOT_ATTEMPTS - 1:
                    raise
        self._last_opened_count = opened
        values = {
            series: value
            for series, value in snapshot.items()
            if only is None or series.event in only
        }
        removed_series = dict.fromkeys(self._reported_series - snapshot.keys(), 0)
        self._reported_series = {series for series in values if series.event not in _TOTALS}
        for (event, measurement, metadata), value in (values | removed_series).items():
            is_cleared = runtime.scheduler.stopped and event in _ZERO_WHEN_STOPPED
            tags = dict(metadata)
            self._expiry.note(tags.get("peer") or tags.get("name") or tags.get("root"))
            event.execute({measurement: 0 if is_cleared else value}, tags)
        self._end_closed_inboxes(str(runtime.setup.name))

    def _end_closed_inboxes(self, node: str) -> None:
        """End the series of closed inboxes, which would otherwise use up the cardinality limit."""
        reported = self._reported_inboxes | {
            dict(series.metadata)["inbox"]
            for series in self._reported_series
            if series.event in {events.INBOX_DEPTH, events.INBOX_IDLE}
        }
        if reported:
            self._reported_inboxes = reported.intersection(map(_label_of, self._inboxes()))
            for name in reported - self._reported_inboxes:
                events.INBOX_ENDED.execute({"count": 1}, {"node": node, "inbox": name})

    def stop(self) -> None:
        """Cancel the timer and clear the gauges, because the node may never be polled again."""
        if self._timer is not None:
            self._timer.cancel()
        for event, measurement, metadata in self._reported_series:
            if event in _ZERO_WHEN_STOPPED:
                event.execute({measurement: 0}, dict(metadata))

    def _snapshot(self, opened: int) -> Counter[_Series]:
        runtime, core, dialer = self._sources()
        node = str(runtime.setup.name)
        values: Counter[_Series] = Counter()

        def add(
            event: Event[Any, Any], value: int, measurement: str = "count", **tags: str
        ) -> None:
            values[_Series(event, measurement, (("node", node), *tags.items()))] += value

        for state, count in _count_members(runtime).items():
            add(events.MEMBERSHIP_MEMBERS, count, state=state)
        for member in runtime.membership.members():
            if member.state != "self":
                add(events.MEMBERSHIP_PEER_RECENT_DOWNS, member.downs, "downs", name=member.name)
        for name, unreachable in self._members.unreachable_by_peer(runtime).items():
            add(events.MEMBERSHIP_PEER_REACHABILITY, unreachable, "unreachable", name=name)
        links = list(runtime.connections.links.values())
        for link in links:
            if link.peer is not None and link.channel is not None:
                tags = {"peer": link.peer, "channel": link.channel, "side": link.side}
                add(events.CONNECTION_CONNECTIONS, 1, **tags)
                add(events.CONNECTION_PAUSED, int(link.held), peer=link.peer, channel=link.channel)
        # Empty inboxes are omitted, because an application may have a topic for each of its users.
        idle_times = self._idle_timer.poll(self._inboxes(), runtime.scheduler.now())
        for name, depth in _max_by_name({inbox: len(inbox) for inbox in idle_times}).items():
            add(events.INBOX_DEPTH, depth, inbox=name)
        for name, idle_time in _max_by_name(idle_times).items():
            add(events.INBOX_IDLE, idle_time, "idle_time", inbox=name)
        add(events.CONNECTION_MONITORS, len(core.remote) + self._watchers.monitor_count)
        add(events.CONNECTION_NEW, opened)
        add(events.CONNECTION_OUTSTANDING, dialer.in_progress)
        add(events.CONNECTION_OWNERS, len(links))
        is_lone_worker = self._only_joins_workers and not runtime.membership.permanent_peers()
        if isinstance(core, OverlayCore) and not is_lone_worker:
            passive = getattr(core.overlay, "passive", ())
            add(events.MEMBERSHIP_VIEW, len(core.overlay.neighbors), view="active")
            add(events.MEMBERSHIP_VIEW, len(passive), view="passive")
        if core.detecting is not None:
            add(events.DETECTION_HEALTH, core.detecting.detector.health.score, "score")
        trees = core.trees.plumtree
        add(events.PLUMTREE_BROADCAST_OUTSTANDING, trees.outstanding)
        add(events.PLUMTREE_BROADCAST_ALL_MEMBERS, len(core.specs()))
        # In a new tree, every neighbor is eager.
        add(events.PLUMTREE_BROADCAST_NEWEAGERS, len(trees.neighbors))
        add(events.PLUMTREE_BROADCAST_LAZY_SETS, 0)
        for root in _current_roots(core, runtime.scheduler.now()):
            add(events.PLUMTREE_BROADCAST_NEWEAGERS, len(trees.eager(root)), root=str(root))
            add(events.PLUMTREE_BROADCAST_LAZY_SETS, len(trees.lazy(root)), root=str(root))
        for ledger in core.delivery.ledgers():
            tags = {"peer": str(ledger.peer), "channel": str(ledger.channel)}
            add(events.QUEUE_UNACKNOWLEDGED_COUNT, ledger.in_flight.messages, **tags)
            add(events.QUEUE_UNACKNOWLEDGED_BYTES, ledger.in_flight.bytes, "bytes", **tags)
            add(events.QUEUE_UNDELIVERED_COUNT, ledger.unsent.messages, **tags)
            add(events.QUEUE_UNDELIVERED_BYTES, ledger.unsent.bytes, "bytes", **tags)
            totals = ledger.totals
            add(events.QUEUE_RETRANSMITTED_COUNT, totals.retransmitted, **tags)
            add(events.QUEUE_RETRANSMITTED_BYTES, totals.retransmitted_bytes, "bytes", **tags)
            add(events.QUEUE_DELIVERED_COUNT, totals.delivered, **tags)
            add(events.QUEUE_DELIVERED_BYTES, totals.delivered_bytes, "bytes", **tags)
        return values
