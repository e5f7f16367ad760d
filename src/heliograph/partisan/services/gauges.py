# SPDX-License-Identifier: Apache-2.0
"""Polled gauges for a node's members, connections, inboxes, queues, views and broadcast trees."""

from __future__ import annotations

import itertools
from collections import Counter
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from heliograph import Event
from heliograph.partisan import events
from heliograph.partisan.errors import NodeClosedError
from heliograph.partisan.protocol.overlay_core import OverlayCore
from heliograph.partisan.services.members import members_of

if TYPE_CHECKING:
    from heliograph.partisan.local.inbox import Inbox
    from heliograph.partisan.transport.driver import Driver
    from heliograph.poller import Poller


class _Series(NamedTuple):
    """An event, the key of its measurement, and its metadata."""

    event: Event[Any, Any]
    measurement: str
    metadata: tuple[tuple[str, str], ...]


_numbers: Final = itertools.count(1)
# The node's thread may modify a dictionary during a snapshot, which then has to be retried.
_MAX_SNAPSHOT_ATTEMPTS: Final = 10
_TOTALS: Final = (
    events.QUEUE_RETRANSMITTED_COUNT,
    events.QUEUE_RETRANSMITTED_BYTES,
    events.QUEUE_DELIVERED_COUNT,
    events.QUEUE_DELIVERED_BYTES,
)
"""Cumulative totals, which must not be reset to 0 when a peer leaves."""


def _count_members(driver: Driver) -> dict[str, int]:
    """Count the members by state, with this node as up. All counts are 0 once it is stopping."""
    counts = {"up": 0, "partial": 0, "down": 0}
    if not driver.stopping:
        for member in members_of(driver.core):
            counts["up" if member.state == "self" else member.state] += 1
    return counts


def _inbox_depths(inboxes: Iterable[Inbox]) -> dict[str, int]:
    """Return the depth of each name's fullest inbox.

    Empty inboxes are omitted, because an application may have a topic for each of its users.
    """
    depths: dict[str, int] = {}
    for inbox in inboxes:
        name = str(inbox.name)
        depth = len(inbox)
        if depth > depths.get(name, 0):
            depths[name] = depth
    return depths


def report_members(driver: Driver) -> None:
    """Emit the member counts after a change, so that their alert works without a poller."""
    if events.MEMBERSHIP_MEMBERS.handlers:
        for state, count in _count_members(driver).items():
            metadata: Any = {"node": str(driver.name), "state": state}
            events.MEMBERSHIP_MEMBERS.execute({"count": count}, metadata)


class Gauges:
    """The gauges of one node. A series that disappears is reported one last time, as 0."""

    def __init__(self, driver: Callable[[], Driver], inboxes: Callable[[], list[Inbox]]) -> None:
        self._driver = driver
        self._inboxes = inboxes
        self._reported_series: set[_Series] = set()
        self._last_opened_count = 0

    def poll_with(self, poller: Poller, period: float | None) -> str:
        """Add the gauges to a poller, and return the name of the measurement."""
        name = f"partisan.gauges.n{next(_numbers)}"
        poller.add(name, self.measure, period=period)
        return name

    async def measure(self) -> None:
        """Emit all gauge events. The poller may call this from another thread than the node's."""
        try:
            driver = self._driver()
        except NodeClosedError:  # the poller has started before the node
            return
        for attempt in range(_MAX_SNAPSHOT_ATTEMPTS):
            opened = driver.opened
            try:
                values = self._snapshot(opened - self._last_opened_count)
                break
            except RuntimeError:  # a dictionary changed during iteration
                if attempt == _MAX_SNAPSHOT_ATTEMPTS - 1:
                    raise
        self._last_opened_count = opened
        removed_series = dict.fromkeys(self._reported_series - values.keys(), 0)
        self._reported_series = {series for series in values if series.event not in _TOTALS}
        for (event, measurement, metadata), value in {**values, **removed_series}.items():
            event.execute({measurement: value}, dict(metadata))

    def _snapshot(self, opened: int) -> Counter[_Series]:
        driver = self._driver()
        core = driver.core
        node = str(driver.name)
        values: Counter[_Series] = Counter()

        def add(
            event: Event[Any, Any], value: int, measurement: str = "count", **tags: str
        ) -> None:
            values[_Series(event, measurement, (("node", node), *tags.items()))] += value

        for state, count in _count_members(driver).items():
            add(events.MEMBERSHIP_MEMBERS, count, state=state)
        for member in members_of(core):
            if member.state != "self":
                add(events.MEMBERSHIP_PEER_RECENT_DOWNS, member.downs, "downs", name=member.name)
        links = list(driver.links.values())
        for link in links:
            if link.peer is not None and link.channel is not None:
                tags = {"peer": link.peer, "channel": link.channel, "side": link.side}
                add(events.CONNECTION_CONNECTIONS, 1, **tags)
                add(events.CONNECTION_PAUSED, int(link.held), peer=link.peer, channel=link.channel)
        for name, depth in _inbox_depths(self._inboxes()).items():
            add(events.INBOX_DEPTH, depth, inbox=name)
        add(events.CONNECTION_MONITORS, len(core.remote))
        add(events.CONNECTION_NEW, opened)
        add(events.CONNECTION_OUTSTANDING, driver.dialer.in_progress)
        add(events.CONNECTION_OWNERS, len(links))
        if isinstance(core, OverlayCore):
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
        for root in trees.roots:
            add(events.PLUMTREE_BROADCAST_NEWEAGERS, len(trees.eager(root)), root=str(root))
            add(events.PLUMTREE_BROADCAST_LAZY_SETS, len(trees.lazy(root)), root=str(root))
        for stream in list(core.delivery.streams()):
            unsent = stream.unsent
            unsent_bytes = stream.unsent_bytes
            tags = {"peer": str(stream.peer), "channel": str(stream.channel)}
            add(events.QUEUE_UNACKNOWLEDGED_COUNT, len(stream) - unsent, **tags)
            add(events.QUEUE_UNACKNOWLEDGED_BYTES, stream.bytes - unsent_bytes, "bytes", **tags)
            add(events.QUEUE_UNDELIVERED_COUNT, unsent, **tags)
            add(events.QUEUE_UNDELIVERED_BYTES, unsent_bytes, "bytes", **tags)
            add(events.QUEUE_RETRANSMITTED_COUNT, stream.retransmitted, **tags)
            add(events.QUEUE_RETRANSMITTED_BYTES, stream.retransmitted_bytes, "bytes", **tags)
            add(events.QUEUE_DELIVERED_COUNT, stream.delivered, **tags)
            add(events.QUEUE_DELIVERED_BYTES, stream.delivered_bytes, "bytes", **tags)
        return values
