# SPDX-License-Identifier: Apache-2.0
"""Recovery from isolation, mass failures and network partitions in HyParView.

These mechanisms are not in the paper. Erlang nodes only see ordinary joins, neighbor requests and
shuffles.

*   A node with no neighbors and no passive peers rejoins through a seed.
*   A node with free active slots and no usable passive peers tries its acquaintances, which are
    nodes that were evicted from the passive view. It tries them in random order, one per free
    slot. This is needed because a mass failure can wipe out both views of a few nodes before they
    learn of a live peer. A larger passive view would instead spread more dead entries.
*   Lost neighbors are retried periodically, so that the sides of a healed partition reconnect.
*   A node whose active view is less than half full periodically sends a high-priority request to
    a passive peer. Nodes with a full view rarely do the same, which merges components in which
    all views are full.
*   A node whose passive view is not full periodically shuffles with a seed or an acquaintance. If
    the reply only contains unknown nodes, the sender is in another component and is sent a
    neighbor request.
*   A node that loses most of its neighbors within seconds announces itself to each passive peer
    in turn. This purges failed peers before they are gossiped further, and gives isolated nodes a
    live contact. This is called a *sweep*.

| mechanism          | entry point            | waits for a response from |
| ------------------ | ---------------------- | ------------------------- |
| rejoin             | `rejoin_if_isolated`   |                           |
| acquaintances      | `choose_acquaintances` | `_pending_acquaintances`  |
| periodic requests  | `on_probe_timer`       |                           |
| shuffle with seed  | `on_probe_timer`       | `_pending_seed`           |
| sweep              | `on_neighbor_lost`     | `_sweep_peer`             |

A sweep waits for one peer at a time, and advances when that peer replies or is unreachable, or
when `resume_sweep` is called. Probes never change the active or passive view directly: they only
send messages, and `HyParView` handles the responses.
"""

from __future__ import annotations

from collections.abc import Iterable

from heliograph.partisan._protocol.overlay.history import insert_bounded
from heliograph.partisan._protocol.overlay.sampling import draw
from heliograph.partisan.overlay import Effect, Send
from heliograph.partisan.wire import Atom, NodeSpec
from heliograph.partisan.wire._messages import Join, Shuffle
lazy from heliograph.partisan._protocol.overlay.views import Neighborhood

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
        "_sweep_queue",
        "_untried_acquaintances",
        "lost",
        "seeds",
    )

    def __init__(self, name: Atom, seeds: Iterable[NodeSpec]) -> None:
        self.seeds: dict[Atom, NodeSpec] = {spec.name: spec for spec in seeds if spec.name != name}
        self.lost: dict[Atom, NodeSpec] = {}
        self._loss_count = 0  # neighbors lost since `_losses_since`
        self._losses_since: int | None = None
        self._sweep_queue: list[NodeSpec] = []  # passive peers left in the current sweep
        self._sweep_peer: Atom | None = None  # the passive peer whose reply is pending
        self._pending_seed: Atom | None = None  # the seed whose shuffle reply is pending
        self._untried_acquaintances: list[NodeSpec] = []  # acquaintances left to try
        self._pending_acquaintances: set[Atom] = set()  # acquaintances whose response is pending
        self._retry_acquaintances_at: int | None = None  # when all acquaintances may be retried

    def clear(self) -> None:
        """Forget all nodes."""
        self.seeds.clear()
        self.lost.clear()
        self._sweep_queue.clear()
        self._untried_acquaintances.clear()
        self._pending_acquaintances.clear()
        self._sweep_peer = None
        self._pending_seed = None

    def forget(self, name: Atom) -> None:
        """Stop probing a node."""
        self.seeds.pop(name, None)
        self.lost.pop(name, None)
        self._untried_acquaintances = [
            spec for spec in self._untried_acquaintances if spec.name != name
        ]

    # --- events ---

    def on_response(self, name: Atom) -> None:
        """Record that a node has responded."""
        self._pending_acquaintances.discard(name)

    def on_neighbor_lost(self, views: Neighborhood, spec: NodeSpec, now: int) -> list[Effect]:
        """Record a failed neighbor, and sweep the passive view if this is a mass failure."""
        config = views.config
        insert_bounded(self.lost, spec.name, spec, config.max_lost_neighbors)
        if self._losses_since is None or now >= self._losses_since + config.failed_quarantine:
            self._losses_since = now
            self._loss_count = 0
        self._loss_count += 1
        threshold = max(_MIN_MASS_FAILURE_LOSSES, (config.active + 1) // 2)
        if not config.sweep_passive_view or self._loss_count != threshold or self._sweep_queue:
            return []
        views.statistics.looked_over += 1
        passive = list(views.passive.values())
        self._sweep_queue = draw(views.random, passive, len(passive))
        return self._advance_sweep(views)

    def on_unreachable(self, views: Neighborhood, name: Atom) -> list[Effect]:
        """Continue the sweep if the unreachable node is the one whose reply was pending."""
        return self._advance_sweep(views) if name == self._sweep_peer else []

    def on_shuffle_reply(
        self, views: Neighborhood, sender: NodeSpec, exchange: tuple[NodeSpec, ...], now: int
    ) -> list[Effect]:
        """Inspect a shuffle reply before it is merged into the passive view."""
        name = sender.name
        if name == self._sweep_peer:
            return self._advance_sweep(views)
        if name != self._pending_seed:
            return []
        self._pending_seed = None
        all_unknown = exchange and not any(map(views.is_in_views, exchange))
        return [views.request(sender, now, high=True)] if all_unknown else []

    def on_probe_timer(self, views: Neighborhood, now: int) -> list[Effect]:
        """Run the periodic probes."""
        effects = [
            *self.rejoin_if_isolated(views),
            *self._request_one(views, list(self.lost.values()), now),
        ]
        config = views.config
        # Whatever the size of the active view, an occasional round sends a request.
        rounds = config.probes_per_promotion
        probe_anyway = rounds and views.random.random() * rounds < 1
        if probe_anyway or 2 * len(views.neighbors) < config.active:
            effects += self._request_one(views, list(views.passive.values()), now)
        return [*effects, *self._shuffle_with_seed(views)]

    def rejoin_if_isolated(self, views: Neighborhood) -> list[Effect]:
        """Rejoin through a random seed if the node is isolated."""
        if views.neighbors or views.has_pending_promotion or not self.seeds:
            return []
        views.statistics.probes += 1
        seed = draw(views.random, list(self.seeds.values()), 1)
        return [Send(tuple(seed), Join(views.spec, views.tag, views.epoch))]

    def choose_acquaintances(self, views: Neighborhood, count: int, now: int) -> list[NodeSpec]:
        """Return up to `count` acquaintances to try, each at most once per probe interval."""
        if not views.is_passive_view_exhausted:
            return []
        if self._retry_acquaintances_at is None or now >= self._retry_acquaintances_at:
            self._retry_acquaintances_at = now + views.config.probe_interval
            if views.neighbors:
                # Other nodes have responded, so the problem was not this node's connectivity.
                views.forget_acquaintances(self._pending_acquaintances)
            self._pending_acquaintances.clear()
            distinct = list({node.name: node for node in views.acquaintances}.values())
            self._untried_acquaintances = draw(views.random, distinct, len(distinct))
        chosen: list[NodeSpec] = []
        while self._untried_acquaintances and len(chosen) < count:
            spec = self._untried_acquaintances.pop()
            if views.can_request_acquaintance(spec.name, now):
                chosen.append(spec)
        self._pending_acquaintances.update([node.name for node in chosen])
        views.statistics.recalled += len(chosen)
        return chosen

    def resume_sweep(self, views: Neighborhood) -> list[Effect]:
        """Continue a sweep whose current peer has not replied in time."""
        return self._advance_sweep(views) if self._sweep_peer is not None else []

    # --- actions ---

    def _request_one(self, views: Neighborhood, nodes: list[NodeSpec], now: int) -> list[Effect]:
        """Send a high-priority neighbor request to a random one of `nodes`."""
        candidates = [spec for spec in nodes if views.can_request(spec.name)]
        if not candidates:
            return []
        views.statistics.probes += 1
        return [views.request(draw(views.random, candidates, 1)[0], now, high=True)]

    def _shuffle_with_seed(self, views: Neighborhood) -> list[Effect]:
        """Shuffle with a seed or an acquaintance if the passive view is not full."""
        if not views.neighbors or len(views.passive) >= views.config.passive:
            return []
        candidates = [spec for name, spec in self.seeds.items() if name not in views.neighbors]
        acquaintances = [spec for spec in views.acquaintances if not views.is_in_views(spec)]
        candidates += draw(views.random, acquaintances, 1)
        if not candidates:
            return []
        views.statistics.probes += 1
        (seed,) = draw(views.random, candidates, 1)
        self._pending_seed = seed.name
        return [_announce(views, seed)]

    def _advance_sweep(self, views: Neighborhood) -> list[Effect]:
        """Announce this node to the next peer of the sweep that can be sent a request."""
        self._sweep_peer = None
        while self._sweep_queue:
            spec = self._sweep_queue.pop()
            if views.can_request(spec.name):
                self._sweep_peer = spec.name
                return [_announce(views, spec)]
        return []


def _announce(views: Neighborhood, spec: NodeSpec) -> Effect:
    """Send a shuffle with a TTL of 0, which the receiver answers instead of forwarding."""
    return Send((spec,), Shuffle(views.exchange(), 0, views.spec))
