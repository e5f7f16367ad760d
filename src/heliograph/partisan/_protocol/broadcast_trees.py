# SPDX-License-Identifier: Apache-2.0
"""Connects Plumtree broadcast and message relaying to the node's connections.

Both use existing connections. A Plumtree neighbor is any peer to which this node has an
established outbound connection, so this module works for both a full mesh and partial views.

A congested neighbor gets announcements (lazy push) instead of payloads (eager push), and requests
the payloads when it has caught up.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from typing import Final, Literal
lazy from random import Random

from heliograph.partisan._channels import MEMBERSHIP_CHANNEL
from heliograph.partisan._protocol.broadcast_handlers import BroadcastHandler
from heliograph.partisan._protocol.broadcast_ids import (
    RETURNED,
    parse_position,
    parse_request,
    parse_returned_position,
)
from heliograph.partisan._protocol.config import ProtocolConfig
from heliograph.partisan._protocol.counter_changes import Tally
from heliograph.partisan._protocol.effects import (
    Deliver,
    Dropped,
    Effect,
    Grafted,
    Pruned,
    SetTimer,
    Write,
    WriteAll,
)
from heliograph.partisan._protocol.inputs import TimerKey
from heliograph.partisan._protocol.plumtree import Plumtree, Push, TreeEffect, Wake
from heliograph.partisan._protocol.read_positions import PeerPositions, ReadPositions
from heliograph.partisan._protocol.relay import Delivered, Relays, Sent, Step
from heliograph.partisan._protocol.topics import Topic, Topics
from heliograph.partisan.errors import NotConnectedError
from heliograph.partisan.wire import Atom, Message, Term
from heliograph.partisan.wire._messages import (
    UNDEFINED,
    Broadcast,
    Forward,
    Graft,
    IgnoredIHave,
    IHave,
    Prune,
    RawRelay,
    Relay,
    parse,
)

TREE: Final = (Broadcast, Prune, IHave, IgnoredIHave, Graft)
"""The Plumtree message types."""
_LAZY_TIMER: Final = TimerKey("lazy")
_EXCHANGE_TIMER: Final = TimerKey("exchange")
_TOPICS_TIMER: Final = TimerKey("topics")
_REPAIR_TIMER: Final = TimerKey("repair")
_REPAIR_FANOUT: Final = 3
"""How many neighbors are asked for missing messages at a time."""
_EARLIEST_TIME_NS: Final = -(2**63)
"""A time before any other."""


class Trees:
    """Translates Plumtree and relay decisions into connection effects.

    Args:
        name: The node's name.
        random: Selects peers for anti-entropy exchanges.
        config: Timing and limits.
        route: Returns the connections for a peer and channel.
        passes_on: Returns whether a peer relays messages for other nodes.
        is_ours: Returns whether a peer is known to run heliograph.
        incarnation: Identifies this run of the node in message IDs.

    Attributes:
        raw: Whether relayed messages are sent unwrapped, as Erlang Partisan's HyParView expects.
        plumtree: The Plumtree state machine.
        topics: The topics, which handle all broadcasts that have no custom handler.
        relays: The relay state machine.
        congested: Returns whether a connection's write buffer is too full. Set by the driver.
        can_push_to_all: Returns whether a broadcast can go directly to every member. Set by a full
            mesh, because no other topology knows all members.
    """

    def __init__(
        self,
        name: Atom,
        *,
        random: Random,
        config: ProtocolConfig,
        route: Callable[[Atom, Atom], tuple[int, ...]],
        passes_on: Callable[[Atom], bool],
        is_ours: Callable[[Atom], bool],
        incarnation: int = 0,
    ) -> None:
        self.name = name
        self.plumtree: Plumtree = Plumtree(name, {}, random=random, config=config.broadcast)
        self.topics: Topics = Topics(self.plumtree.handlers, config.broadcast, incarnation)
        self.relays: Relays = Relays(name, random=random, config=config.relay)
        self.congested: Callable[[int], bool] = _never_congested
        self.can_push_to_all: Callable[[], bool] = lambda: False
        self._route = route
        self.raw: bool = False
        self._is_relay = passes_on
        self._is_heliograph = is_ours
        self._exchange_timer_set = False
        self._random = random
        self._topics_timer_set = False
        self._repair_timer_set = False
        self._offered_at: dict[Atom, int] = {}  # when each neighbor was last offered the topics
        self._absent_since: dict[Atom, int] = {}  # when each lost neighbor began to miss messages
        self._peer_positions = PeerPositions(
            config.broadcast.max_trees, config.broadcast.gap_timeout
        )
        self._had_neighbor = False
        self._evicted_announcements = 0
        self._tallies: tuple[tuple[Literal["broadcast", "relay"], Tally], ...] = (
            ("broadcast", Tally(self.plumtree.statistics, _BROADCAST_DROP_COUNTERS)),
            ("relay", Tally(self.relays.statistics, _RELAY_DROP_COUNTERS)),
        )

    # --- neighbors ---

    def reached(self, peer: Atom, now: int, incarnation: int | None = None) -> list[Effect]:
        """Add a neighbor that has become reachable, and offer it what it may have missed."""
        self.topics.now = now
        # The first neighbor has missed everything that this node broadcast while it was joining.
        since = self._absent_since.pop(peer, None) if self._had_neighbor else _EARLIEST_TIME_NS
        self._had_neighbor = True
        self._offered_at[peer] = now
        requested = self.plumtree.neighbor_up(peer, now)
        ids = self.topics.offer(_EARLIEST_TIME_NS, since)
        positions = self._peer_positions.resume(peer, now, incarnation) or ReadPositions()
        self.topics.pin_positions(positions)
        unread_ids = self.topics.offer_unread(positions)
        # The positions use their topic's channel, so that they arrive before its announcements.
        for topic, stamp in positions:
            returned = IgnoredIHave(RETURNED + stamp.pack(), topic, 0, self.name, self.name)
            requested.append(Push((peer,), returned, self.topics.channel(topic, UNDEFINED)))
        requested += self.plumtree.offer(peer, unread_ids + ids, now)
        if unread_ids:
            # If the neighbor exited before the next tick, its positions would skip these messages.
            requested += self.plumtree.lazy_tick(now)
        return [*self._tree_effects(requested, now), *self._schedule_exchange(now)]

    def lost(self, peer: Atom, since: int | None = None) -> None:
        """Remove a neighbor that has become unreachable.

        Args:
            peer: The neighbor.
            since: For a neighbor that may return, the time in nanoseconds since which it has
                missed messages.
        """
        if self._offered_at.pop(peer, None) is not None and since is not None:
            self._absent_since[peer] = since
            if len(self._absent_since) > self.plumtree.config.max_trees:
                del self._absent_since[next(iter(self._absent_since))]
        self.plumtree.neighbor_down(peer)

    def share_positions(self, positions: ReadPositions) -> list[Effect]:
        """Send this node's read positions to its neighbors, which keep them for its replacement."""
        # A neighbor's full inbox can block the default channel until the connection has closed.
        routes = [
            self._route(peer, Atom(MEMBERSHIP_CHANNEL))
            for peer in self.plumtree.neighbors
            if self._is_heliograph(peer)
        ]
        connections = tuple(route[0] for route in routes if route)
        return [
            WriteAll(connections, IgnoredIHave(stamp.pack(), topic, 0, self.name, self.name))
            for topic, stamp in positions
        ]

    def is_peer_catching_up(self, now: int) -> bool:
        """Return whether a neighbor that has just restarted is still fetching messages."""
        return any(map(self.plumtree.is_announcing, self._peer_positions.resuming_peers(now)))

    # --- broadcasts ---

    def add(self, module: Atom, handler: BroadcastHandler, now: int) -> list[Effect]:
        """Register a broadcast handler under the name `module`, in place of any topic."""
        self.topics.remove(module)
        self.plumtree.handlers[module] = handler
        return self._schedule_exchange(now)

    def broadcast(
        self, module: Atom, broadcast: object, now: int, context: bytes = b""
    ) -> list[Effect]:
        """Broadcast a value through the handler registered as `module`, or else on that topic."""
        self.topics.now = now
        self.topics.touch(module, self.topics.channel(module, UNDEFINED))
        if isinstance(self.plumtree.handlers[module], Topic):
            broadcast = broadcast, context
        pushes = self.plumtree.broadcast(module, broadcast, now, is_direct=self.can_push_to_all())
        return [*self._tree_effects(pushes, now), *self._schedule_topics(now)]

    def received(
        self, peer: Atom | None, message: Message, channel: Atom, now: int
    ) -> list[Effect]:
        """Handle a Plumtree message that arrived on `channel`."""
        self.topics.now = now
        if isinstance(message, Broadcast):
            self.topics.touch(message.module, channel)
        elif isinstance(message, IHave):
            self.topics.touch(message.module, channel, message.id)
        elif isinstance(message, IgnoredIHave) and (stamp := parse_position(message.id)):
            if peer is not None and (peer in self._offered_at or peer in self._absent_since):
                self._peer_positions.add(peer, message.module, stamp, now)
            return []
        elif isinstance(message, IgnoredIHave) and (stamp := parse_returned_position(message.id)):
            self.topics.add_returned(message.module, stamp)
            return []
        elif isinstance(message, Graft) and (request := parse_request(message.id)) is not None:
            if peer not in self._offered_at:
                return []
            cached_ids = self.topics.find(message.module, request)
            return self._tree_effects(self.plumtree.offer(peer, cached_ids, now), now)
        effects = self._tree_effects(self.plumtree.received(peer, message, now), now)
        return [*effects, *self._schedule_topics(now), *self._report_drops(peer)]

    def fired(self, key: TimerKey, now: int) -> list[Effect]:
        """Handle one of the broadcast timers."""
        self.topics.now = now
        if key == _LAZY_TIMER:
            return self._tree_effects(self.plumtree.lazy_tick(now), now)
        if key == _REPAIR_TIMER:
            self._repair_timer_set = False
            return [*self._request_missing(), *self._schedule_topics(now)]
        if key == _TOPICS_TIMER:
            self._topics_timer_set = False
            self.topics.expire()
            return [*self._exchange_topics(now), *self._schedule_topics(now)]
        self._exchange_timer_set = False
        effects = self._tree_effects(self.plumtree.exchange_tick(now), now)
        return [*effects, *self._schedule_exchange(now), *self._report_drops(None)]

    def _exchange_topics(self, now: int) -> list[Effect]:
        """Offer the topics' changes to the neighbor that has waited longest."""
        plumtree = self.plumtree
        offered_at = self._offered_at
        if plumtree.statistics.dropped != self._evicted_announcements:
            # Earlier offers may have been among the evicted announcements.
            self._evicted_announcements = plumtree.statistics.dropped
            offered_at.update(dict.fromkeys(offered_at, _EARLIEST_TIME_NS))
        peer = next(
            (neighbor for neighbor in offered_at if not plumtree.is_exchanging(neighbor)), None
        )
        if peer is None:
            return []
        ids = self.topics.offer(offered_at.pop(peer), None)
        offered_at[peer] = now
        return self._tree_effects(plumtree.offer(peer, ids, now), now)

    def _request_missing(self) -> list[Effect]:
        """Ask random neighbors for missing messages. Erlang nodes can't answer such requests."""
        peers = [peer for peer in self.plumtree.neighbors if self._is_heliograph(peer)]
        effects: list[Effect] = []
        for topic, request in self.topics.repair():
            graft = Graft(request.pack(), topic, 0, self.name, self.name)
            channel = self.topics.channel(topic, UNDEFINED)
            for peer in self._random.sample(peers, min(len(peers), _REPAIR_FANOUT)):
                effects += [
                    Write(connection, graft) for connection in self._route(peer, channel)[:1]
                ]
        return effects

    def _schedule_topics(self, now: int) -> list[Effect]:
        """Set the timers for expiry and anti-entropy, and for repair, if they are needed."""
        effects: list[Effect] = []
        config = self.plumtree.config
        if not self._topics_timer_set and len(self.topics):
            self._topics_timer_set = True
            effects.append(SetTimer(_TOPICS_TIMER, now + config.exchange_tick))
        if not self._repair_timer_set and self.topics.is_repairing:
            self._repair_timer_set = True
            effects.append(SetTimer(_REPAIR_TIMER, now + config.lazy_tick))
        return effects

    def _schedule_exchange(self, now: int) -> list[Effect]:
        """Schedule the next anti-entropy exchange if there is a handler and a neighbor."""
        plumtree = self.plumtree
        if self._exchange_timer_set or not plumtree.handlers or not plumtree.neighbors:
            return []
        self._exchange_timer_set = True
        return [SetTimer(_EXCHANGE_TIMER, now + plumtree.config.exchange_tick)]

    def _tree_effects(self, requested: Iterable[TreeEffect], now: int) -> list[Effect]:
        effects: list[Effect] = []
        for effect in requested:
            if isinstance(effect, Push):
                effects += self._push(effect, now)
            elif isinstance(effect, Wake):
                effects.append(SetTimer(_LAZY_TIMER, effect.at))
            else:
                effects.append(Dropped("broadcast", effect.reason, 1, effect.peer, effect.message))
        return effects

    def _push(self, push: Push, now: int) -> list[Effect]:
        """Write a message to its recipients, except for what congested ones can get later."""
        message = push.message
        effects: list[Effect] = []
        connections = []
        for peer in push.to:
            route = self._route(peer, push.channel)
            if not route:
                continue
            if not self.congested(route[0]):
                connections.append(route[0])
            elif isinstance(message, Broadcast):
                wakes = self.plumtree.postpone(peer, message, push.channel, now)
                effects += [SetTimer(_LAZY_TIMER, wake.at) for wake in wakes]
            elif isinstance(message, IHave):  # announcements are repeated anyway
                self.plumtree.record_unsent_announcement(peer, push.channel)
            else:
                connections.append(route[0])
        if connections:
            effects.append(WriteAll(tuple(connections), message))
        if isinstance(message, Graft):
            effects.append(Grafted(push.to[0], message.root))
        elif isinstance(message, Prune):
            effects.append(Pruned(push.to[0], message.root))
        return effects

    # --- relays ---

    def relay(self, node: Atom, to: Term, message: Term, ttl: int | None, now: int) -> list[Effect]:
        """Relay a message through other nodes.

        Raises:
            NotConnectedError: No neighbor can relay the message.
        """
        peers = self._relay_peers()
        step = self.relays.send(node, to, message, peers, now, ttl=ttl, by_reference=self.raw)
        if step is None:
            raise NotConnectedError(
                f"not connected to {node} now, nor to a node that could forward the message"
            )
        return self._relay_effects(step, None)

    def relayed(
        self,
        peer: Atom | None,
        relay: Relay | RawRelay,
        connected: Collection[Atom],
        now: int,
    ) -> list[Effect]:
        """Handle an incoming relayed message."""
        step = self.relays.received(
            peer, relay.node, relay.message, relay.ttl, connected, self._relay_peers(), now
        )
        effects = [] if step is None else self._relay_effects(step, peer)
        return [*effects, *self._report_drops(peer)]

    def _relay_peers(self) -> tuple[Atom, ...]:
        # Lazy neighbors are included, because the eager links of different roots form no tree.
        return tuple(filter(self._is_relay, self.plumtree.neighbors))

    def _relay_effects(self, step: Step, source: Atom | None) -> list[Effect]:
        if isinstance(step, Delivered):
            inner = parse(step.message)
            if not isinstance(inner, Forward):
                return [Dropped("relay", "malformed", 1, source)]
            return [Deliver(inner.to, inner.message, None)]
        kind = RawRelay if self.raw else Relay
        if isinstance(step, Sent):
            route = self._route(step.to, UNDEFINED)
            if not route:
                return []
            if self._is_heliograph(step.to):
                # Several nodes may deliver a copy, and the wrapper lets the receiver deduplicate.
                return [Write(route[0], kind(step.to, step.message, 0))]
            return [Write(route[0], _strip_padding(step.message))]
        relay = kind(step.relay.node, step.relay.message, step.relay.ttl)
        routes = [self._route(peer, UNDEFINED) for peer in step.to]
        connections = tuple(route[0] for route in routes if route)
        return [WriteAll(connections, relay)] if connections else []

    # --- drop counters ---

    def _report_drops(self, peer: Atom | None) -> list[Effect]:
        return [
            Dropped(protocol, reason, count, peer)
            for protocol, tally in self._tallies
            for reason, count in tally.changes()
        ]


_BROADCAST_DROP_COUNTERS: Final = ("failed", "dropped")
_RELAY_DROP_COUNTERS: Final = ("expired", "malformed")


def _strip_padding(message: Term) -> Message:
    """Parse a message and strip its padding, which some Erlang managers would leave in place."""
    match parse(message):
        case Forward(to, tuple(("$partisan_padded", _, content))):
            return Forward(to, content)
        case other:
            return other


def _never_congested(connection: int) -> bool:  # noqa: ARG001 - callback signature
    return False
