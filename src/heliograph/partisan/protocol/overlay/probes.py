# SPDX-License-Identifier: Apache-2.0
"""Recovery from isolation, mass failures and network partitions in HyParView.

These mechanisms are not in the paper. Erlang nodes only see ordinary joins, neighbor requests and
shuffles.

*   A node with no neighbors and no passive peers rejoins through a seed.
*   A node with free active slots and no usable passive peers tries its acquaintances, which are
    nodes that were evicted from the passive view. It tries them in random order, one per free
    slot. This is needed because a mass failure can wipe out both views of a few nodes before they
    learn of a live peer.
*   Lost neighbors are retried periodically, so that the sides of a healed partition reconnect.
*   A node whose active view is less than half full periodically sends a high-priority request to
    a passive peer. Nodes with a full view rarely do the same, which merges components in which
    all views are full.
*   A node whose passive view is not full periodically shuffles with a seed or an acquaintance. If
    the reply only contains unknown nodes, the sender is in another component and is sent a
    neighbor request.
*   A node that loses most of its neighbors within seconds announces itself to each passive peer
    in turn. This purges failed peers before they are gossiped further, and gives isolated nodes a
    live contact.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from heliograph.partisan.protocol.overlay.history import keep
from heliograph.partisan.protocol.overlay.interface import Send
from heliograph.partisan.protocol.overlay.sampling import draw
from heliograph.partisan.wire.messages import Join, Shuffle

if TYPE_CHECKING:
    from collections.abc import Iterable

    from heliograph.partisan.protocol.overlay.interface import Effect
    from heliograph.partisan.protocol.overlay.views import Neighborhood
    from heliograph.partisan.wire import Atom, NodeSpec

_MIN_MASS_FAILURE_LOSSES = 2  # minimum number of lost neighbors that counts as a mass failure


class Probes:
    """The recovery state of one node. Each method takes the node's views.

    Args:
        name: The node's name.
        seeds: Nodes to rejoin through when the node is isolated.

    Attributes:
        seeds: The configured seeds and all previous contact nodes.
        lost: Failed neighbors to retry.
    """

    __slots__ = (
        "_loss_count",
        "_losses_since",
        "_pending_acquaintances",
        "_pending_seed",
        "_retry_acquaintances_at",
        "_sweep_peer",
        "_to_announce",
        "_untried_acquaintances",
        "lost",
        "seeds",
    )

    def __init__(self, name: Atom, seeds: Iterable[NodeSpec]) -> None:
        self.seeds: dict[Atom, NodeSpec] = {spec.name: spec for spec in seeds if spec.name != name}
        self.lost: dict[Atom, NodeSpec] = {}
        self._loss_count = 0  # neighbors lost since `_losses_since`
        self._losses_since: int | None = None
        self._to_announce: list[NodeSpec] = []  # passive peers left in the current sweep
        self._sweep_peer: Atom | None = None  # the passive peer whose reply is pending
        self._pending_seed: Atom | None = None  # the seed whose shuffle reply is pending
        self._untried_acquaintances: list[NodeSpec] = []  # acquaintances left to try
        self._pending_acquaintances: set[Atom] = set()  # acquaintances whose response is pending
        self._retry_acquaintances_at: int | None = None  # when all acquaintances may be retried

    def clear(self) -> None:
        """Forget all nodes."""
        self.seeds.clear()
        self.lost.clear()
        self._to_announce.clear()
        self._untried_acquaintances.clear()
        self._pending_acquaintances.clear()
        self._sweep_peer = self._pending_seed = None

    def forget(self, name: Atom) -> None:
        """Stop probing a node."""
        self.seeds.pop(name, None)
        self.lost.pop(name, None)
        self._untried_acquaintances = [
            spec for spec in self._untried_acquaintances if spec.name != name
        ]

    # --- events ---

    def heard(self, name: Atom) -> None:
        """Record that a node has responded."""
        self._pending_acquaintances.discard(name)

    def neighbor_lost(self, views: Neighborhood, spec: NodeSpec, now: int) -> list[Effect]:
        """Record a failed neighbor, and sweep the passive view if this is a mass failure."""
        config = views.config
        keep(self.lost, spec.name, spec, config.remembered)
        if self._losses_since is None or now >= self._losses_since + config.deny_for:
            self._losses_since = now
            self._loss_count = 0
        self._loss_count += 1
        threshold = max(_MIN_MASS_FAILURE_LOSSES, (config.active + 1) // 2)
        if not config.look_over or self._loss_count != threshold or self._to_announce:
            return []
        views.statistics.looked_over += 1
        passive = list(views.passive.values())
        self._to_announce = draw(views.random, passive, len(passive))
        return self._announce_next(views)

    def unreachable(self, views: Neighborhood, name: Atom) -> list[Effect]:
        """Continue the sweep if the unreachable node is the one whose reply was pending."""
        return self._announce_next(views) if name == self._sweep_peer else []

    def answered(
        self, views: Neighborhood, sender: NodeSpec, exchange: tuple[NodeSpec, ...], now: int
    ) -> list[Effect]:
        """Inspect a shuffle reply before it is merged into the passive view."""
        name = sender.name
        if name == self._sweep_peer:
            return self._announce_next(views)
        if name != self._pending_seed:
            return []
        self._pending_seed = None
        all_unknown = exchange and not any(map(views.knows, exchange))
        return [views.request(sender, now, high=True)] if all_unknown else []

    def fired(self, views: Neighborhood, now: int) -> list[Effect]:
        """Run the periodic probes."""
        effects = [*self.alone(views), *self._request_one(views, list(self.lost.values()), now)]
        config = views.config
        probe_anyway = config.restless and views.random.random() * config.restless < 1
        if probe_anyway or 2 * len(views.neighbors) < config.active:
            effects += self._request_one(views, list(views.passive.values()), now)
        return [*effects, *self._shuffle_with_seed(views)]

    def alone(self, views: Neighborhood) -> list[Effect]:
        """Rejoin through a random seed if the node is isolated."""
        if views.neighbors or views.is_asking or not self.seeds:
            return []
        views.statistics.probes += 1
        seed = draw(views.random, list(self.seeds.values()), 1)
        return [Send(tuple(seed), Join(views.spec, views.tag, views.epoch))]

    def recalled(self, views: Neighborhood, count: int, now: int) -> list[NodeSpec]:
        """Return up to `count` acquaintances to try, each at most once per probe interval."""
        if not views.is_at_a_loss:
            return []
        if self._retry_acquaintances_at is None or now >= self._retry_acquaintances_at:
            self._retry_acquaintances_at = now + views.config.probe_interval
            if views.neighbors:
                # Other nodes have responded, so the problem was not this node's connectivity.
                views.lose_sight(self._pending_acquaintances)
            self._pending_acquaintances.clear()
            distinct = list({node.name: node for node in views.acquaintances}.values())
            self._untried_acquaintances = draw(views.random, distinct, len(distinct))
        chosen: list[NodeSpec] = []
        while self._untried_acquaintances and len(chosen) < count:
            spec = self._untried_acquaintances.pop()
            if views.may_recall(spec.name, now):
                chosen.append(spec)
        self._pending_acquaintances.update([node.name for node in chosen])
        views.statistics.recalled += len(chosen)
        return chosen

    def resumed(self, views: Neighborhood) -> list[Effect]:
        """Continue a sweep whose current peer has not replied in time."""
        return self._announce_next(views) if self._sweep_peer is not None else []

    # --- actions ---

    def _request_one(self, views: Neighborhood, nodes: list[NodeSpec], now: int) -> list[Effect]:
        """Send a high-priority neighbor request to a random one of `nodes`."""
        candidates = [spec for spec in nodes if views.may_ask(spec.name)]
        if not candidates:
            return []
        views.statistics.probes += 1
        return [views.request(draw(views.random, candidates, 1)[0], now, high=True)]

    def _shuffle_with_seed(self, views: Neighborhood) -> list[Effect]:
        """Shuffle with a seed or an acquaintance if the passive view is not full."""
        if not views.neighbors or len(views.passive) >= views.config.passive:
            return []
        candidates = [spec for name, spec in self.seeds.items() if name not in views.neighbors]
        acquaintances = [spec for spec in views.acquaintances if not views.knows(spec)]
        candidates += draw(views.random, acquaintances, 1)
        if not candidates:
            return []
        views.statistics.probes += 1
        (seed,) = draw(views.random, candidates, 1)
        self._pending_seed = seed.name
        return [_announce(views, seed)]

    def _announce_next(self, views: Neighborhood) -> list[Effect]:
        self._sweep_peer = None
        while self._to_announce:
            spec = self._to_announce.pop()
            if views.may_ask(spec.name):
                self._sweep_peer = spec.name
                return [_announce(views, spec)]
        return []


def _announce(views: Neighborhood, spec: NodeSpec) -> Effect:
    return Send((spec,), Shuffle(views.exchange(), 0, views.spec))
