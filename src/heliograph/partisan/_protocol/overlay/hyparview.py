# SPDX-License-Identifier: Apache-2.0
"""HyParView membership: a small active view of neighbors and a larger passive view of backups.

This implements Leitão, Pereira and Rodrigues, "HyParView: a membership protocol for reliable
gossip-based broadcast" (DSN 2007). Messages travel over the active view, which is symmetric. When
a neighbor fails, a node from the passive view is promoted to replace it.

| message            | receiver's action                                                        |
| ------------------ | ------------------------------------------------------------------------ |
| `join`             | add the sender to the active view; send `forward_join` to the others     |
| `forward_join`     | continue the random walk; at its end, add the joiner to the active view; |
|                    | at TTL `passive_walk`, add it to the passive view                        |
| `neighbor`         | add the sender, which has added this node, to the active view            |
| `neighbor_request` | accept if there is a free slot or the priority is high                   |
| `disconnect`       | move the sender to the passive view                                      |
| `shuffle`          | continue the random walk; at its end, exchange passive view entries      |

The wire format is that of Erlang Partisan, which differs from the paper in two ways. The reply to
a shuffle goes to the node in its sender field, which is the previous hop. And each disconnect has
an ID that later requests echo, so that the receiver can recognize requests sent before the
disconnect.

Heliograph adds the following. A node that wrongly claims to be a neighbor is sent a disconnect. A
failed node is not readmitted through its own stale messages or through gossip until it reconnects
or a timeout expires (see `history`). A leaving node uses a special disconnect ID, and is only
readmitted when it rejoins explicitly. Isolated nodes and the sides of a healed partition find
each other again (see `probes`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from operator import attrgetter
from typing import Any, Final
lazy from random import Random

from heliograph.partisan import overlay as on
from heliograph.partisan._protocol.overlay.history import LEAVING
from heliograph.partisan._protocol.overlay.islands import Islands
from heliograph.partisan._protocol.overlay.probes import Probes
from heliograph.partisan._protocol.overlay.settings import HyParViewConfig
from heliograph.partisan._protocol.overlay.views import Neighborhood, Request
from heliograph.partisan._protocol.overlay.xbot import SPEAKERS, XBot
from heliograph.partisan.overlay import (
    CancelTimer,
    Check,
    Dropped,
    Effect,
    Hangup,
    Input,
    Left,
    NeighborDown,
    NeighborUp,
    Send,
    SetTimer,
    kind_of,
)
from heliograph.partisan.wire import Atom, NodeSpec
from heliograph.partisan.wire._messages import (
    UNDEFINED,
    Disconnect,
    Disconnection,
    ForwardJoin,
    Join,
    Message,
    Neighbor,
    NeighborAccepted,
    NeighborRejected,
    NeighborRejectedPlainly,
    NeighborRequest,
    Shuffle,
    ShuffleReply,
)

HIGH: Final = Atom("high")
"""Priority of a neighbor request that must be accepted, such as one from an isolated node."""
LOW: Final = Atom("low")
"""Priority of a neighbor request that is rejected if the active view is full."""
# A connection that is lost for one of these reasons also removes a node from the passive view.
_FAILURE_REASONS: Final = frozenset({"failure", "timeout", "refused"})


class HyParView(Neighborhood):
    """The HyParView state machine of one node.

    Args:
        spec: The node's own spec.
        random: Selects peers for requests, random walks and evictions.
        config: View sizes and timing.
        epoch: A number that increases with each restart, so that peers can tell the node's
            incarnations apart.
        tag: The node's Partisan tag.
        neighbors: The initial active view. No `NeighborUp` is emitted for these nodes.
        passive: The initial passive view, typically from the previous run.
        acquaintances: Nodes that were evicted from the passive view, most recent last.
        seeds: Nodes to rejoin through when the node is isolated.
        distance: Returns the link cost to a node in any unit, or None if unknown. Used by X-BOT.

    Attributes:
        neighbors: The active view.
        passive: The passive view, by name.
        epoch: The current epoch. It also increases when the node rejoins after leaving.
        left: Whether the node has left and has not restarted or rejoined.
        statistics: Counters.
    """

    reaches_all = True

    def __init__(
        self,
        spec: NodeSpec,
        *,
        random: Random,
        config: HyParViewConfig | None = None,
        epoch: int = 1,
        tag: Atom = UNDEFINED,
        neighbors: Iterable[NodeSpec] = (),
        passive: Iterable[NodeSpec] = (),
        acquaintances: Iterable[NodeSpec] = (),
        seeds: Iterable[NodeSpec] = (),
        distance: Callable[[NodeSpec], float | None] | None = None,
    ) -> None:
        super().__init__(
            spec,
            random,
            config if config is not None else HyParViewConfig(),
            neighbors,
            passive,
            acquaintances,
        )
        self.epoch: int = epoch
        self.tag: Atom = tag
        self.left: bool = False
        self._tried_nodes: set[Atom] = set()  # nodes requested since the last neighbor was lost
        self._attempts = self.config.max_rejections  # rejections remaining in this round
        self._last_check_at: int | None = None  # time of the last liveness check
        self._probes = Probes(spec.name, seeds)
        self._islands = Islands()
        # The limits on incoming messages must admit what a node with the same settings sends.
        shuffle_size = 1 + self.config.shuffle_active + self.config.shuffle_passive
        self._max_exchange_size = max(self.config.max_exchange_size, shuffle_size)
        self._max_ttl = max(self.config.max_ttl, self.config.active_walk)
        self._shuffled_out: tuple[NodeSpec, ...] = ()  # the nodes sent in the last shuffle
        xbot = self.config.xbot
        self._xbot = None if xbot is None or distance is None else XBot(self, xbot, distance)

    def handle(self, happened: Input, now: int) -> list[Effect]:
        match happened:
            case on.Received(peer, message):
                return self.received(peer, message, now)
            case on.Fired(timer):
                return [] if self.left else self._on_timer(timer, now)
            case on.Lost(peer, reason):
                return self._on_lost(peer, reason, now)
            case on.Peeked(peer, state):
                return [] if self.left else self._islands.peeked(self, peer, state, now)
            case on.Met(peer):
                self._history.record_alive(peer)
                return []
            case on.Join(contact):
                return self._join(contact, now)
            case on.Leave(node):
                if node is None or node.name == self.name:
                    return self._leave()
                return self._expel(node, now)
            case _:
                return self._start(now)

    def received(self, peer: Atom | None, message: Message, now: int) -> list[Effect]:
        """Handle a message; equivalent to `handle` with a `Received` input."""
        entry = _HANDLERS.get(type(message))
        if entry is None:
            return self._on_xbot_message(peer, message, now)
        handle, claimed_sender = entry
        if peer is not None and claimed_sender(message) != peer:
            return self._drop_forged(peer, message)
        return self._decline(message) if self.left else handle(self, message, now)

    def _on_xbot_message(self, peer: Atom | None, message: Message, now: int) -> list[Effect]:
        """Handle an X-BOT message, or drop a message of an unknown type."""
        if self._xbot is None or type(message) not in SPEAKERS:
            self.statistics.malformed += 1
            return [Dropped(peer, kind_of(message), "unknown")]
        claimed_sender = getattr(message, SPEAKERS[type(message)])
        if peer is not None and (claimed_sender is None or claimed_sender.name != peer):
            return self._drop_forged(peer, message)
        return [] if self.left else self._xbot.handlers[type(message)](message, now)

    def _drop_forged(self, peer: Atom | None, message: Message) -> list[Effect]:
        self.statistics.forged += 1
        return [Dropped(peer, kind_of(message), "forged")]

    # --- starting, joining, leaving ---

    def _start(self, now: int) -> list[Effect]:
        if self.left:
            self.epoch += 1
        self.left = False
        config = self.config
        # Jitter the timers so that nodes that start together don't shuffle in lockstep.
        effects: list[Effect] = [
            SetTimer(timer, now + int(interval * (0.5 + self.random.random())))
            for timer, interval in (
                ("shuffle", config.shuffle_interval),
                ("promotion", config.promotion_interval),
                ("probe", config.probe_interval),
            )
        ]
        if config.partition_check_size and not config.emulate_erlang:
            effects.append(SetTimer("survey", now + config.partition_check_interval))
        if self._xbot is not None:
            effects.append(SetTimer("xbot", now + self._xbot.config.interval))
        return [*effects, *self._fill_active_view(now)]

    def _join(self, contact: NodeSpec, now: int) -> list[Effect]:
        if contact.name == self.name:
            return []
        start_effects = self._start(now) if self.left else []
        self._probes.seeds[contact.name] = contact
        self._history.record_join(contact.name)
        return [*start_effects, Send((contact,), Join(self.spec, self.tag, self.epoch))]

    def _leave(self) -> list[Effect]:
        if self.left:
            return []
        effects: list[Effect] = []
        for spec in self.neighbors.values():
            effects += [*self._send_leave_notice(spec), NeighborDown(spec, "leave")]
        self.neighbors.clear()
        self.passive.clear()
        self.acquaintances.clear()
        self._requested.clear()
        self._probes.clear()
        self._reset_attempts()
        self.left = True
        timers = ("shuffle", "promotion", "probe", "survey", "xbot")
        return [*effects, *[CancelTimer(timer) for timer in timers], Left()]

    def _send_leave_notice(self, spec: NodeSpec) -> list[Effect]:
        disconnect_id = Disconnection(self.epoch, LEAVING)
        return [Send((spec,), Disconnect(self.spec, disconnect_id)), Hangup(spec.name, "leave")]

    def _decline(self, message: Message) -> list[Effect]:
        """Send a leave notice to a node that doesn't know yet that this node has left."""
        match message:
            case Join(spec) | NeighborRequest(spec) | Neighbor(spec) | NeighborAccepted(spec):
                return self._send_leave_notice(spec)
            case Shuffle(sender=spec) | ForwardJoin(sender=spec):
                return self._send_leave_notice(spec)
            case _:
                return []

    def _expel(self, spec: NodeSpec, now: int) -> list[Effect]:
        """Disconnect a node and ignore gossip about it. It may still ask to be a neighbor."""
        name = spec.name
        self._requested.pop(name, None)
        neighbor = self.neighbors.pop(name, None)
        effects: list[Effect] = [Hangup(name, "leave")]
        if neighbor is not None:
            disconnect_id = self._history.allocate_disconnect_id(name, self.epoch)
            effects = [Send((neighbor,), Disconnect(self.spec, disconnect_id)), *effects]
            effects.append(NeighborDown(neighbor, "leave"))
        self._mark_departed(name, 0, now)
        return [*effects, *self._fill_active_view(now)]

    # --- incoming joins ---

    def _on_join(self, join: Join, now: int) -> list[Effect]:
        joiner = join.spec
        if joiner.name == self.name:
            return []
        self._history.record_join(joiner.name)
        others = tuple([spec for spec in self.neighbors.values() if spec.name != joiner.name])
        effects = self._add_active(joiner, now)
        effects.append(Send((joiner,), self._neighbor_message(joiner)))
        walk = self.config.active_walk
        others = tuple([spec for spec in others if spec.name in self.neighbors])
        if others:
            forward = ForwardJoin(joiner, join.tag, join.epoch, walk, self.spec)
            effects.append(Send(others, forward))
        return effects

    def _on_forward_join(self, join: ForwardJoin, now: int) -> list[Effect]:
        joiner = join.joiner
        ttl = join.ttl
        name = joiner.name
        if not 0 <= ttl <= self._max_ttl:
            return self._drop_malformed(join, join.sender)
        if name == self.name or self._should_ignore(name, now, join.epoch):
            return []
        if ttl > 0:
            if ttl == self.config.passive_walk:
                self._add_passive(joiner, now)
            next_hop = self._random_neighbor(join.sender.name, name)
            if next_hop is not None:
                forward = ForwardJoin(joiner, join.tag, join.epoch, ttl - 1, self.spec)
                return [Send((next_hop,), forward)]
        if name in self.neighbors:
            return []
        self._history.record_join(name)
        return [*self._add_active(joiner, now), Send((joiner,), self._neighbor_message(joiner))]

    def _neighbor_message(self, peer: NodeSpec) -> Neighbor:
        return Neighbor(self.spec, self.tag, self._history.last_received_id(peer.name), peer)

    def _on_neighbor(self, message: Neighbor, now: int) -> list[Effect]:
        spec = message.spec
        if not self._history.is_current_id(spec.name, message.disconnection):
            return self._reject_stale(spec)
        self._history.record_reconnect(spec.name)
        return self._add_active(spec, now)

    def _reject_stale(self, spec: NodeSpec) -> list[Effect]:
        """Repeat the disconnect to a node whose claim to be a neighbor predates it."""
        if spec.name in self.neighbors:
            return []
        self.statistics.stale += 1
        return [
            Send(
                (spec,),
                Disconnect(self.spec, self._history.repeat_disconnect_id(spec.name, self.epoch)),
            )
        ]

    # --- requests ---

    def _fill_active_view(self, now: int) -> list[Effect]:
        """Send a neighbor request for each free active slot that has none pending."""
        missing = self.config.active - len(self.neighbors) - len(self._requested)
        if missing <= 0 or self._attempts <= 0:
            return []
        emulate_erlang = self.config.emulate_erlang
        if emulate_erlang:
            missing = 1 - len(self._requested)
        requested = self._requested.keys() | self._tried_nodes
        candidates = [spec for name, spec in self.passive.items() if name not in requested]
        high = emulate_erlang or not self.neighbors
        chosen = self._choose_promotions(candidates, max(0, missing))
        if not candidates and self.acquaintances:
            chosen = self._probes.choose_acquaintances(self, missing, now)
            high = 2 * len(self.neighbors) < self.config.active
        return [self.request(spec, now, high=high) for spec in chosen]

    def _reset_attempts(self) -> None:
        """Start a new promotion round, in which every node may be requested again."""
        self._tried_nodes.clear()
        self._attempts = self.config.max_rejections

    def _request_liveness_check(self, now: int) -> list[Effect]:
        """Request a liveness check of all neighbors, at most once per `check_interval`."""
        interval = self.config.check_interval
        if interval is None or (
            self._last_check_at is not None and now < self._last_check_at + interval
        ):
            return []
        self._last_check_at = now
        self.statistics.checks += 1
        return [Check(tuple(self.neighbors))]

    def request(self, spec: NodeSpec, now: int, *, high: bool = False) -> Effect:
        """Send a neighbor request."""
        self.statistics.promotions += 1
        self._requested[spec.name] = Request(now + self.config.request_timeout, high)
        self._tried_nodes.add(spec.name)
        last_disconnect_id = self._history.last_received_id(spec.name)
        priority = HIGH if high else LOW
        request = NeighborRequest(
            self.spec, priority, self.tag, last_disconnect_id, self.exchange()
        )
        return Send((spec,), request)

    def _on_neighbor_request(self, request: NeighborRequest, now: int) -> list[Effect]:
        spec = request.spec
        if not self._is_valid_exchange(request.exchange):
            return self._drop_malformed(request, spec)
        if spec.name == self.name:
            return []
        if not self._history.is_current_id(spec.name, request.disconnection):
            self.statistics.stale += 1
            disconnect_id = self._history.repeat_disconnect_id(spec.name, self.epoch)
            self._fill_passive_view(request.exchange, now)
            return [
                Send((spec,), Disconnect(self.spec, disconnect_id)),
                *self._request_liveness_check(now),
            ]
        self._history.record_reconnect(spec.name)
        exchange = self.exchange()
        if not self.is_full or spec.name in self.neighbors or request.priority == HIGH:
            last_disconnect_id = self._history.last_received_id(spec.name)
            reply = NeighborAccepted(self.spec, self.tag, last_disconnect_id, exchange)
            effects = [Send((spec,), reply), *self._add_active(spec, now)]
        else:
            effects = [
                Send((spec,), NeighborRejected(self.spec, exchange)),
                *self._request_liveness_check(now),
            ]
            self._add_passive(spec, now)  # the sender is alive and has a free slot
        self._fill_passive_view(request.exchange, now)
        return effects

    def _on_neighbor_accepted(self, reply: NeighborAccepted, now: int) -> list[Effect]:
        spec = reply.spec
        name = spec.name
        if not self._is_valid_exchange(reply.exchange):
            return self._drop_malformed(reply, spec)
        request = self._requested.pop(name, None)
        if not self._history.is_current_id(name, reply.disconnection):
            return self._reject_stale(spec)
        self._history.record_reconnect(name)
        self._fill_passive_view(reply.exchange, now)
        high_priority = request is not None and request.high
        if high_priority or not self.is_full or name in self.neighbors:
            if request is not None:
                self.statistics.accepted += 1
            return self._add_active(spec, now)
        # The slot has been filled since the request, and no neighbor should be evicted for it.
        self._add_passive(spec, now)
        return self._disconnect(spec)

    def _on_neighbor_rejected(
        self, reply: NeighborRejected | NeighborRejectedPlainly, now: int
    ) -> list[Effect]:
        spec = reply.spec
        exchange = reply.exchange if isinstance(reply, NeighborRejected) else ()
        if not self._is_valid_exchange(exchange):
            return self._drop_malformed(reply, spec)
        if self._requested.pop(spec.name, None) is None:
            return []
        self.statistics.rejected += 1
        self._probes.on_response(spec.name)
        self._attempts -= 1
        self._fill_passive_view(exchange, now)
        effects: list[Effect] = (
            [] if spec.name in self.neighbors else [Hangup(spec.name, "refused")]
        )
        return [*effects, *self._fill_active_view(now)]

    # --- neighbors ---

    def _add_active(self, spec: NodeSpec, now: int) -> list[Effect]:
        """Add a node to the active view, evicting a random neighbor if the view is full."""
        name = spec.name
        if name == self.name:
            return []
        self.passive.pop(name, None)
        self._requested.pop(name, None)
        self._probes.lost.pop(name, None)
        self._probes.on_response(name)
        if name in self.neighbors:
            self.neighbors[name] = spec  # its address may have changed
            return []
        effects: list[Effect] = []
        if self.is_full:
            effects = self._evict(self._choose_eviction(), now)
        self.neighbors[name] = spec
        effects.append(NeighborUp(spec))
        if self.is_full:
            self._reset_attempts()
        return effects

    def _evict(self, spec: NodeSpec, now: int) -> list[Effect]:
        """Disconnect a neighbor and move it to the passive view."""
        self.statistics.evictions += 1
        del self.neighbors[spec.name]
        self._add_passive(spec, now)
        return [*self._disconnect(spec), NeighborDown(spec, "evicted")]

    def _disconnect(self, spec: NodeSpec) -> list[Effect]:
        disconnect_id = self._history.allocate_disconnect_id(spec.name, self.epoch)
        return [Send((spec,), Disconnect(self.spec, disconnect_id)), Hangup(spec.name, "evicted")]

    def _on_disconnect(self, message: Disconnect, now: int) -> list[Effect]:
        spec = message.spec
        disconnect_id = message.disconnection
        name = spec.name
        if not self._history.record_received_id(name, disconnect_id):
            return []
        is_leaving = disconnect_id.number >= LEAVING
        request = self._requested.pop(name, None)
        neighbor = self.neighbors.pop(name, None)
        if is_leaving:
            self._mark_departed(name, disconnect_id.epoch, now)
        else:
            self._add_passive(spec, now)
        if neighbor is not None:
            reason = "leave" if is_leaving else "evicted"
            self._tried_nodes.add(name)  # its active view is known to be full
            effects: list[Effect] = [NeighborDown(neighbor, reason), Hangup(name, reason)]
            if self.neighbors and self.config.emulate_erlang:
                return effects
            return [*effects, *self._fill_active_view(now)]
        if request is None:
            return []
        if is_leaving:
            return self._fill_active_view(now)
        # The request predates the disconnect, so retry it with the new ID.
        return [self.request(spec, now, high=request.high)]

    def _mark_departed(self, name: Atom, epoch: int, now: int) -> None:
        """Mark a node as departed, so that it is only readmitted on its own initiative."""
        self.passive.pop(name, None)
        self.forget_acquaintances((name,))
        self._probes.forget(name)
        self._history.record_departure(name, epoch, self.epoch, now)

    def _on_lost(self, name: Atom, reason: str, now: int) -> list[Effect]:
        request = self._requested.pop(name, None)
        spec = self.neighbors.pop(name, None)
        if self.left:
            return []
        failed = reason in _FAILURE_REASONS
        if failed or spec is not None:
            self.passive.pop(name, None)
            self._history.deny(name, now)
        if spec is not None or request is not None:
            self._history.record_failure(name, self.epoch, now)
        effects: list[Effect] = []
        if spec is not None:
            self._reset_attempts()
            effects = [NeighborDown(spec, reason), *self._probes.on_neighbor_lost(self, spec, now)]
        return [*effects, *self._fill_active_view(now), *self._probes.on_unreachable(self, name)]

    def fallback_nodes(self) -> list[NodeSpec]:
        """Return the known nodes outside both views: seeds, lost neighbors and acquaintances."""
        probes = self._probes
        return [*probes.seeds.values(), *probes.lost.values(), *self.acquaintances]

    # --- for X-BOT ---

    def confirm_random_neighbor(self) -> list[Effect]:
        """Send `neighbor` to a random neighbor, to repair the link if it has become asymmetric."""
        neighbor = self._random_neighbor()
        return [] if neighbor is None else [Send((neighbor,), self._neighbor_message(neighbor))]

    def adopt(self, spec: NodeSpec, now: int) -> list[Effect]:
        """Add a node that has agreed to be a neighbor to the active view."""
        return [] if self._should_ignore(spec.name, now) else self._add_active(spec, now)

    def release(self, spec: NodeSpec, now: int) -> list[Effect]:
        """Move a neighbor to the passive view without notice, because it is doing the same."""
        neighbor = self.neighbors.pop(spec.name, None)
        if neighbor is None:
            return []
        self._add_passive(neighbor, now)
        return [NeighborDown(neighbor, "evicted"), Hangup(neighbor.name, "evicted")]

    def drop(self, spec: NodeSpec, now: int) -> list[Effect]:
        """Move a neighbor to the passive view and send it a disconnect."""
        neighbor = self.neighbors.get(spec.name)
        return [] if neighbor is None else self._evict(neighbor, now)

    # --- shuffles ---

    def _shuffle(self) -> list[Effect]:
        next_hop = self._random_neighbor()
        if next_hop is None:
            return []
        self.statistics.shuffles += 1
        self._shuffled_out = self.exchange()
        return [Send((next_hop,), Shuffle(self._shuffled_out, self.config.active_walk, self.spec))]

    def _on_shuffle(self, message: Shuffle, now: int) -> list[Effect]:
        exchange = message.exchange
        ttl = message.ttl
        sender = message.sender
        if len(exchange) > self._max_exchange_size or not 0 <= ttl <= self._max_ttl:
            return self._drop_malformed(message, sender)
        if ttl > 0:
            next_hop = self._random_neighbor(sender.name)
            if next_hop is not None:
                return [Send((next_hop,), Shuffle(exchange, ttl - 1, self.spec))]
        reply = tuple(self.some_passive(len(exchange)))
        self._merge(exchange, reply, now)
        effects: list[Effect] = [Send((sender,), ShuffleReply(reply, self.spec))]
        if not self.neighbors and not self._requested:
            # This node is isolated, but the shuffle shows that live peers exist, so try again.
            self._reset_attempts()
            effects += self._fill_active_view(now)
        return effects

    def _on_shuffle_reply(self, message: ShuffleReply, now: int) -> list[Effect]:
        if not self._is_valid_exchange(message.exchange):
            return self._drop_malformed(message, message.sender)
        effects = self._probes.on_shuffle_reply(self, message.sender, message.exchange, now)
        self._merge(message.exchange, self._shuffled_out, now)
        self._shuffled_out = ()
        return effects

    # --- timers ---

    def _on_timer(self, timer: str, now: int) -> list[Effect]:
        config = self.config
        match timer:
            case "shuffle":
                return [SetTimer(timer, now + config.shuffle_interval), *self._shuffle()]
            case "promotion":
                next_timer = SetTimer(timer, now + config.promotion_interval)
                self._reset_attempts()
                self._expire_requests(now)
                return [
                    next_timer,
                    *self._fill_active_view(now),
                    *self._probes.rejoin_if_isolated(self),
                    *self._probes.resume_sweep(self),
                ]
            case "probe":
                return [
                    SetTimer(timer, now + config.probe_interval),
                    *self._probes.on_probe_timer(self, now),
                ]
            case "survey":
                next_timer = SetTimer(timer, now + config.partition_check_interval)
                return [next_timer, *self._islands.fired(self)]
            case "xbot" if self._xbot is not None:
                return self._xbot.fired(now)
            case _:
                return []

    def _expire_requests(self, now: int) -> None:
        for name, request in list(self._requested.items()):
            if request.until <= now:
                del self._requested[name]

    def _is_valid_exchange(self, exchange: tuple[NodeSpec, ...]) -> bool:
        return len(exchange) <= self._max_exchange_size

    def _drop_malformed(self, message: Message, sender: NodeSpec) -> list[Effect]:
        self.statistics.malformed += 1
        return [Dropped(sender.name, kind_of(message), "malformed")]


_BY_SPEC: Final = attrgetter("spec.name")
_BY_SENDER: Final = attrgetter("sender.name")
_HANDLERS: Final[
    dict[type, tuple[Callable[[HyParView, Any, int], list[Effect]], Callable[[Any], Atom]]]
] = {
    Join: (HyParView._on_join, _BY_SPEC),
    ForwardJoin: (HyParView._on_forward_join, _BY_SENDER),
    Neighbor: (HyParView._on_neighbor, _BY_SPEC),
    NeighborRequest: (HyParView._on_neighbor_request, _BY_SPEC),
    NeighborAccepted: (HyParView._on_neighbor_accepted, _BY_SPEC),
    NeighborRejected: (HyParView._on_neighbor_rejected, _BY_SPEC),
    NeighborRejectedPlainly: (HyParView._on_neighbor_rejected, _BY_SPEC),
    Disconnect: (HyParView._on_disconnect, _BY_SPEC),
    Shuffle: (HyParView._on_shuffle, _BY_SENDER),
    ShuffleReply: (HyParView._on_shuffle_reply, _BY_SENDER),
}
"""Maps each message class to its handler and to a getter for its sender's name."""
