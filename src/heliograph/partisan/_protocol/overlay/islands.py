# SPDX-License-Identifier: Apache-2.0
"""Detects islands: groups of nodes whose active views are full but only contain each other.

Each view in an island is valid on its own. With an active view size of two, six nodes can form
two rings of three. With size `a`, `a` + 1 nodes can form a clique. They have other nodes in their
passive views but no reason to promote them, so in the paper and in Erlang Partisan the island
persists until a member fails.

Each node periodically runs a breadth-first survey of the overlay, using the active view that
every node, including an Erlang node, sends in its handshake. If the survey finds many nodes,
there is no island. If two surveys within seconds end at the same small set, and a node outside it
is known, one member sends that node a high-priority neighbor request. That member is chosen at
random, because the island would fall apart if all members did so.
"""

from __future__ import annotations

from collections import deque

from heliograph.partisan._protocol.node_states import run_of
from heliograph.partisan._protocol.overlay.sampling import draw
from heliograph.partisan.overlay import Effect, Peek, SetTimer
from heliograph.partisan.wire import Atom, NodeSpec, Term, TermMap
lazy from heliograph.partisan._protocol.overlay.views import Neighborhood


class Islands:
    """The state of one node's island survey. Each method takes the node's views."""

    __slots__ = (
        "_frontier",
        "_heliograph_count",
        "_initial_neighbors",
        "_last_island",
        "_seen",
        "_visiting",
    )

    def __init__(self) -> None:
        self._initial_neighbors: frozenset[Atom] = frozenset()  # at the start of the survey
        self._seen: dict[Atom, NodeSpec] = {}
        self._frontier: deque[NodeSpec] = deque()  # nodes left to visit
        self._visiting: Atom | None = None  # the node being visited
        self._heliograph_count = 0  # how many other heliograph nodes were found
        self._last_island: frozenset[Atom] = frozenset()  # the result of the previous survey

    def fired(self, views: Neighborhood) -> list[Effect]:
        """Start a survey if any node outside the active view is known."""
        self._initial_neighbors = frozenset(views.neighbors)
        self._seen = dict(views.neighbors)
        self._frontier = deque(views.neighbors.values())
        self._visiting = None
        self._heliograph_count = 0
        return self._visit_next() if self._frontier and self._outside_nodes(views) else []

    def peeked(self, views: Neighborhood, peer: Atom, state: Term, now: int) -> list[Effect]:
        """Continue the survey with the active view in a visited node's state."""
        if peer != self._visiting:
            return []
        self._visiting = None
        peer_view = _parse_active_view(state, views.config.max_exchange_size)
        if peer_view is None or self._initial_neighbors != views.neighbors.keys():
            return self._abort()  # the views are changing
        if run_of(state) is not None:
            self._heliograph_count += 1
        for spec in peer_view:
            if spec.name != views.name and spec.name not in self._seen:
                self._seen[spec.name] = spec
                self._frontier.append(spec)
        if len(self._seen) >= views.config.partition_check_size:
            return self._abort()
        return self._visit_next() if self._frontier else self._finish(views, now)

    def _abort(self) -> list[Effect]:
        self._last_island = frozenset()
        return []

    def _visit_next(self) -> list[Effect]:
        spec = self._frontier.popleft()
        self._visiting = spec.name
        return [Peek(spec)]

    def _finish(self, views: Neighborhood, now: int) -> list[Effect]:
        """Handle a survey that has found a closed set of nodes."""
        previous_island = self._last_island
        self._last_island = frozenset(self._seen)
        outside = self._outside_nodes(views)
        if not outside:
            return self._abort()
        if previous_island != self._last_island:
            return [SetTimer("survey", now + views.config.promotion_interval)]
        views.statistics.islands += 1
        # Each of the n heliograph members acts with a probability of 1/n.
        if views.random.random() * (self._heliograph_count + 1) >= 1:
            return []
        return [views.request(draw(views.random, outside, 1)[0], now, high=True)]

    def _outside_nodes(self, views: Neighborhood) -> list[NodeSpec]:
        """Return known nodes that the survey didn't reach, preferring the passive view."""
        for candidates in (views.passive.values(), views.fallback_nodes()):
            unreached = {spec.name: spec for spec in candidates if spec.name not in self._seen}
            outside = [spec for spec in unreached.values() if views.can_request(spec.name)]
            if outside:
                return outside
        return []


def _parse_active_view(state: Term, limit: int) -> list[NodeSpec] | None:
    """Return the active view in a HyParView state, or None if the state is invalid."""
    match state:
        case ("state", dict() | TermMap() as active, int()) if len(active) <= limit:
            try:
                return [NodeSpec.parse(term) for term in active]
            except ValueError:
                return None
        case _:
            return None
