# SPDX-License-Identifier: Apache-2.0
"""HyParView's active and passive views, and random peer selection from them.

| collection      | holds                                           | limit in the config |
| --------------- | ----------------------------------------------- | ------------------- |
| `neighbors`     | the active view: nodes that stay connected      | `active`            |
| `passive`       | the passive view: replacements for neighbors    | `passive`           |
| `acquaintances` | nodes evicted from the passive view             | `max_evicted_peers` |
| `_requested`    | nodes with a pending neighbor request           |                     |

A node is never added to the passive view if it is this node, a neighbor, or marked as failed or
departed in the `history`. `HyParView` changes the active view, and removes each new neighbor from
the passive view, so the two views stay disjoint.
"""

from __future__ import annotations

from abc import abstractmethod
from collections import deque
from collections.abc import Collection, Iterable
from typing import Final, NamedTuple
lazy from random import Random

from heliograph.erlang._terms import term_map
from heliograph.partisan._protocol.overlay.history import NodeHistory
from heliograph.partisan._protocol.overlay.sampling import draw
from heliograph.partisan._protocol.overlay.settings import HyParViewConfig, HyParViewStatistics
from heliograph.partisan.overlay import Effect, Overlay
from heliograph.partisan.wire import Atom, NodeSpec, Term

_STATE: Final = Atom("state")


class Request(NamedTuple):
    """A pending neighbor request."""

    until: int
    """The deadline for the response."""
    high: bool
    """Whether the request has high priority, so that both sides evict a neighbor if necessary."""


class Views(Overlay):
    """The state that HyParView and its helpers share.

    Args:
        spec: The node's own specification.
        random: The random number generator.
        config: View sizes and timing.
        neighbors: The initial active view.
        passive: The initial passive view.
        acquaintances: The initial acquaintances.

    Attributes:
        neighbors: The active view.
        passive: The passive view, by name.
        acquaintances: Nodes evicted from the passive view, most recent last. The list is only
            filtered on use, so it may contain duplicates and current passive peers.
        epoch: A number that increases with each restart.
        statistics: Counters.
    """

    epoch: int

    def __init__(
        self,
        spec: NodeSpec,
        random: Random,
        config: HyParViewConfig,
        neighbors: Iterable[NodeSpec],
        passive: Iterable[NodeSpec],
        acquaintances: Iterable[NodeSpec],
    ) -> None:
        self.spec = spec
        self.name: Atom = spec.name
        self.config: HyParViewConfig = config
        self.neighbors: dict[Atom, NodeSpec] = {peer.name: peer for peer in neighbors}
        self.passive: dict[Atom, NodeSpec] = {peer.name: peer for peer in passive}
        limit = 0 if config.emulate_erlang else config.max_evicted_peers
        self.acquaintances: deque[NodeSpec] = deque(acquaintances, limit)
        self.statistics: HyParViewStatistics = HyParViewStatistics()
        self.random: Random = random
        self._requested: dict[Atom, Request] = {}
        self._history = NodeHistory(config)

    def state(self) -> Term:
        """Return the state that a connecting node gets: `{state, Active, Epoch}`."""
        members = (self.spec, *self.neighbors.values())
        return _STATE, term_map([(spec.term(), []) for spec in members]), self.epoch

    @property
    def is_full(self) -> bool:
        """Whether the active view is full."""
        return len(self.neighbors) >= self.config.active

    @property
    def has_pending_promotion(self) -> bool:
        """Whether a neighbor request to a passive peer is pending."""
        return any(name in self.passive for name in self._requested)

    @property
    def is_passive_view_exhausted(self) -> bool:
        """Whether the passive view is empty or all its peers have a pending request."""
        return self.passive.keys() <= self._requested.keys()

    def can_request(self, name: Atom) -> bool:
        """Return whether a node is not a neighbor and has no pending request."""
        return name not in self.neighbors and name not in self._requested

    def can_request_acquaintance(self, name: Atom, now: int) -> bool:
        """Return whether an acquaintance may be sent a neighbor request."""
        return self.can_request(name) and not self._history.should_ignore(name, now)

    def is_in_views(self, spec: NodeSpec) -> bool:
        """Return whether a node is this node or is in one of its views."""
        return spec.name == self.name or spec.name in self.neighbors or spec.name in self.passive

    def replacements(self) -> Iterable[NodeSpec] | None:
        full = self.is_full and len(self.passive) >= self.config.passive
        return None if full else self.passive.values()

    def found(self, node: NodeSpec, now: int) -> None:
        self._history.record_alive(node.name)
        self._add_passive(node, now)

    # --- peer selection ---

    def exchange(self) -> tuple[NodeSpec, ...]:
        """Return an exchange list: this node and random samples of both views."""
        config = self.config
        return (
            self.spec,
            *draw(self.random, [*self.neighbors.values()], config.shuffle_active),
            *draw(self.random, [*self.passive.values()], config.shuffle_passive),
        )

    def some_passive(self, count: int) -> list[NodeSpec]:
        """Return a random sample of the passive view."""
        return draw(self.random, list(self.passive.values()), count)

    def _random_neighbor(
        self, exclude: Atom | None = None, also_exclude: Atom | None = None
    ) -> NodeSpec | None:
        others = [
            spec for name, spec in self.neighbors.items() if name not in (exclude, also_exclude)
        ]
        return others[int(self.random.random() * len(others))] if others else None

    def _choose_eviction(self) -> NodeSpec:
        return draw(self.random, [*self.neighbors.values()], 1)[0]

    def _choose_promotions(self, replacements: list[NodeSpec], count: int) -> list[NodeSpec]:
        return draw(self.random, replacements, count)

    # --- passive view ---

    def _merge(self, exchange: tuple[NodeSpec, ...], sent: tuple[NodeSpec, ...], now: int) -> None:
        """Merge a shuffle into the passive view, first evicting the nodes sent, as in the paper."""
        new_nodes = self._new_nodes(exchange, now)
        if not new_nodes:
            return
        passive = self.passive
        limit = self.config.passive
        surplus = len(passive) + len(new_nodes) - limit
        if surplus > 0:
            for spec in sent:
                if passive.pop(spec.name, None) is not None:
                    self.acquaintances.append(spec)
                    surplus -= 1
                    if not surplus:
                        break
            else:  # evicting the nodes that were sent didn't free enough slots
                for name in draw(self.random, [*passive], surplus):
                    self.acquaintances.append(passive.pop(name))
        passive.update(new_nodes)
        while len(passive) > limit:
            passive.popitem()

    def _fill_passive_view(self, exchange: tuple[NodeSpec, ...], now: int) -> None:
        """Add nodes to the passive view without evicting any.

        Unlike in the paper, neighbor requests also carry an exchange list. After a mass failure,
        most of those nodes are dead, and the many requests would otherwise displace live entries.
        """
        free_slots = self.config.passive - len(self.passive)
        if free_slots > 0:
            for name, spec in self._new_nodes(exchange, now).items():
                self.passive[name] = spec
                free_slots -= 1
                if not free_slots:
                    break

    def _new_nodes(self, exchange: tuple[NodeSpec, ...], now: int) -> dict[Atom, NodeSpec]:
        """Return the nodes that are neither in a view nor marked as failed or departed."""
        new_nodes = {
            name: spec
            for spec in exchange
            if (name := spec.name) not in self.passive
            and name not in self.neighbors
            and name != self.name
        }
        if new_nodes and (self._history.denied or self._history.departed):
            return {
                name: spec for name, spec in new_nodes.items() if not self._should_ignore(name, now)
            }
        return new_nodes

    def _add_passive(self, spec: NodeSpec, now: int) -> None:
        """Add a node to the passive view, evicting a random entry if the view is full."""
        name = spec.name
        passive = self.passive
        if name == self.name or name in self.neighbors or self._should_ignore(name, now):
            return
        if name not in passive and len(passive) >= self.config.passive:
            self.acquaintances.append(passive.pop(draw(self.random, [*passive], 1)[0]))
        passive[name] = spec

    def forget_acquaintances(self, names: Collection[Atom]) -> None:
        """Remove the named nodes from the acquaintances."""
        remaining = [spec for spec in self.acquaintances if spec.name not in names]
        self.acquaintances.clear()
        self.acquaintances.extend(remaining)

    def _should_ignore(self, name: Atom, now: int, epoch: int = 0) -> bool:
        """Return whether to ignore gossip about a node, and count it if so."""
        ignored = self._history.should_ignore(name, now, epoch)
        if ignored:
            self.statistics.denied += 1
        return ignored


class Neighborhood(Views):
    """The views, plus the operations that HyParView provides to its helpers.

    Attributes:
        tag: The node's Partisan tag.
    """

    tag: Atom

    @abstractmethod
    def request(self, spec: NodeSpec, now: int, *, high: bool = False) -> Effect:
        """Send a neighbor request."""

    @abstractmethod
    def fallback_nodes(self) -> list[NodeSpec]:
        """Return the known nodes outside both views: seeds, lost neighbors and acquaintances."""

    @abstractmethod
    def confirm_random_neighbor(self) -> list[Effect]:
        """Send `neighbor` to a random neighbor, to repair the link if it has become asymmetric."""

    @abstractmethod
    def adopt(self, spec: NodeSpec, now: int) -> list[Effect]:
        """Add a node that has agreed to be a neighbor to the active view."""

    @abstractmethod
    def release(self, spec: NodeSpec, now: int) -> list[Effect]:
        """Move a neighbor to the passive view without notice, because it is doing the same."""

    @abstractmethod
    def drop(self, spec: NodeSpec, now: int) -> list[Effect]:
        """Move a neighbor to the passive view and send it a disconnect."""
