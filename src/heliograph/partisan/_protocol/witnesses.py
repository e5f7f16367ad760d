# SPDX-License-Identifier: Apache-2.0
"""Selects witnesses: the nodes that the failure detector queries about a suspect in an overlay.

With partial views, a node doesn't know its neighbors' connections, and in a large overlay two
neighbors of a node are rarely connected to each other. Heliograph nodes therefore advertise some
of their other neighbors to each neighbor whenever those change. A node that suspects a neighbor
queries the following nodes, up to a limit:

1.  nodes that have already reported the same suspect;
2.  neighbors that it shares with the suspect;
3.  the suspect's other neighbors, if the overlay allows temporary connections;
4.  its own other neighbors, which may happen to know the suspect.

The number of messages per suspicion is thus independent of the cluster size. A broadcast would
reach every node although only four can respond in HyParView, and it would pass through Erlang
nodes, whose broadcast server crashes on a message with an unknown handler. Flooding with a small
TTL would miss the suspect's neighbors, which without the suspect are as far apart as any two
nodes: five hops in a cluster of a thousand.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Container, Iterable, Mapping
from typing import Final
lazy from random import Random

from heliograph.partisan.wire import Atom, NodeSpec, Term

NEIGHBORS: Final = Atom("neighbors")
"""Tag of a neighbor advertisement: `{neighbors, [Node]}`."""

_SECOND: Final = 1_000_000_000
_MAX_ADVERTISED_NODES: Final = 32
"""Maximum number of nodes read from one advertisement."""
_MAX_REQUESTERS: Final = 256
"""Maximum number of querying nodes whose spec is retained. The oldest is evicted."""
_MAX_QUEUES: Final = 64
"""Maximum number of nodes with queued messages. The oldest is evicted."""
_MAX_QUEUE_SIZE: Final = 4
"""Maximum number of queued messages per node. The oldest is dropped."""
_MAX_MESSAGE_AGE_NS: Final = 10 * _SECOND
"""Age at which a queued message is dropped, because the suspicion may have been resolved."""


class Witnesses:
    """Selects witnesses, and tracks the neighbor advertisements sent and received.

    Args:
        most: Maximum number of witnesses, and of nodes per advertisement.
        random: Chooses among the node's other neighbors.
    """

    def __init__(self, most: int, random: Random) -> None:
        self._limit = most
        self._random = random
        self._neighbors_of: dict[Atom, dict[Atom, NodeSpec]] = {}  # the neighbors of each neighbor
        self._sent: dict[Atom, frozenset[NodeSpec]] = {}
        self._requesters: dict[Atom, NodeSpec] = {}
        self._queues: dict[Atom, deque[tuple[int, Term]]] = {}

    # --- neighbor advertisements ---

    def store_advertisement(self, by: Atom, terms: list[Term]) -> bool:
        """Store a neighbor's other neighbors; return False if the message is malformed."""
        try:
            specs = [NodeSpec.parse(term) for term in terms[:_MAX_ADVERTISED_NODES]]
        except ValueError:
            return False
        self._neighbors_of[by] = {spec.name: spec for spec in specs if spec.name != by}
        return True

    def met(self, name: Atom) -> None:
        """Advertise to a reconnected neighbor again, since it may have lost the last list."""
        self._sent.pop(name, None)

    def changed_advertisements(
        self, neighbors: Mapping[Atom, NodeSpec], peers: Container[Atom] = ()
    ) -> list[tuple[Atom, Term]]:
        """Return the advertisements that have changed, and discard state for former neighbors.

        Args:
            neighbors: The connected heliograph neighbors.
            peers: Nodes that may still be connecting. Their advertisements are retained, because
                they are only sent once and may arrive before this node's outbound connection is
                up.
        """
        for name in self._sent.keys() - neighbors.keys():
            del self._sent[name]
        for name in self._neighbors_of.keys() - neighbors.keys():
            if name not in peers:
                del self._neighbors_of[name]
        messages: list[tuple[Atom, Term]] = []
        for name in neighbors:
            before = self._sent.get(name)
            chosen = self._choose(name, neighbors, before or frozenset())
            if chosen != before and (chosen or before):
                self._sent[name] = chosen
                terms: list[Term] = [
                    spec.term() for spec in sorted(chosen, key=lambda spec: spec.name)
                ]
                messages.append((name, (NEIGHBORS, terms)))
        return messages

    def _choose(
        self, name: Atom, neighbors: Mapping[Atom, NodeSpec], before: frozenset[NodeSpec]
    ) -> frozenset[NodeSpec]:
        """Choose the nodes to advertise to a neighbor, preferring those it is connected to."""
        advertised = self._neighbors_of.get(name, {})
        others = [spec for other, spec in neighbors.items() if other != name]
        others.sort(key=lambda spec: (spec.name not in advertised, spec not in before))
        return frozenset(others[: self._limit])

    # --- witness selection ---

    def select(
        self,
        suspect: Atom,
        asking: Iterable[Atom],
        neighbors: Mapping[Atom, NodeSpec],
        *,
        dialling: bool,
    ) -> list[Atom]:
        """Return the witnesses for a suspect, the most promising first.

        Args:
            suspect: The suspect.
            asking: Nodes that also suspect it.
            neighbors: The connected heliograph neighbors.
            dialling: Whether non-neighbors may be dialed.
        """
        suspect_neighbors = self._neighbors_of.get(suspect, {})
        connected = [name for name in suspect_neighbors if name in neighbors]
        connected += [
            name
            for name, advertised in self._neighbors_of.items()
            if suspect in advertised and name in neighbors
        ]
        unconnected = (
            [name for name in suspect_neighbors if name not in neighbors] if dialling else []
        )
        rest = [*neighbors]
        self._random.shuffle(rest)
        candidates = dict.fromkeys([*asking, *connected, *unconnected, *rest])
        candidates.pop(suspect, None)
        return [*candidates][: self._limit]

    def store_requester(self, by: Atom, introduction: Term) -> bool:
        """Store a querying node's reply address. Return False if it is invalid or forged."""
        try:
            spec = NodeSpec.parse(introduction)
        except ValueError:
            return False
        if spec.name != by:
            return False
        self._requesters.pop(by, None)
        self._requesters[by] = spec
        if len(self._requesters) > _MAX_REQUESTERS:
            del self._requesters[next(iter(self._requesters))]
        return True

    def find(self, name: Atom) -> NodeSpec | None:
        """Return the spec of a node that has sent a query or that a neighbor has advertised."""
        for specs in (self._requesters, *self._neighbors_of.values()):
            if name in specs:
                return specs[name]
        return None

    # --- queued messages ---

    def enqueue(self, name: Atom, message: Term, now: int) -> None:
        """Queue a message for a node that is being dialed."""
        queue = self._queues.pop(name, None) or deque(maxlen=_MAX_QUEUE_SIZE)
        queue.append((now, message))
        self._queues[name] = queue
        if len(self._queues) > _MAX_QUEUES:
            del self._queues[next(iter(self._queues))]

    def dequeue(self, name: Atom, now: int) -> list[Term]:
        """Remove and return the unexpired messages queued for a node that has connected."""
        queue = self._queues.pop(name, ())
        return [message for queued_at, message in queue if now - queued_at < _MAX_MESSAGE_AGE_NS]
