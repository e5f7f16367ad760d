# SPDX-License-Identifier: Apache-2.0
"""Players for recorded Plumtree broadcasts and causal messages."""

from __future__ import annotations

import random
from collections.abc import Iterable
from typing import Any, cast

from heliograph.partisan._protocol.broadcast_handlers import BroadcastHandler
from heliograph.partisan._protocol.causal import CausalOrder
from heliograph.partisan._protocol.plumtree import Plumtree, PlumtreeConfig, Push
from heliograph.partisan.wire import Atom, Term, exact
from heliograph.partisan.wire._messages import (
    UNDEFINED,
    Ack,
    AckedForward,
    Broadcast,
    Causal,
    Forward,
    Graft,
    IgnoredIHave,
    IHave,
    Message,
    Prune,
    parse_payload,
)
from tests.partisan.player import Player, PlayerState
from tests.partisan.recording import Record, ReplayError

__all__ = ["TREE_MESSAGES", "CausalPlayer", "TreePlayer"]

TREE_MESSAGES = (Broadcast, Prune, IHave, IgnoredIHave, Graft)
_SECOND_NS = 1_000_000_000


class _MessageStore(BroadcastHandler):
    """A handler that stores every message, and the latest heartbeat of each node."""

    def __init__(self, channel: Atom) -> None:
        self.channel = channel
        self._values: dict[bytes, Term] = {}
        self._heartbeats: dict[bytes, tuple[int, int]] = {}

    def broadcast_data(self, broadcast: Any) -> tuple[Term, Term]:
        self.merge(*broadcast)
        return cast("tuple[Term, Term]", broadcast)

    def merge(self, message_id: Term, payload: Term) -> bool:
        new = not self.is_stale(message_id)
        if new:
            self._values[exact(message_id)] = payload
            match message_id:
                case (node, int(epoch), int(count)):
                    self._heartbeats[exact(node)] = (epoch, count)
                case _:
                    pass
        return new

    def is_stale(self, message_id: Term) -> bool:
        match message_id:
            case (node, int(epoch), int(count)):
                return (epoch, count) <= self._heartbeats.get(exact(node), (0, 0))
            case _:
                return exact(message_id) in self._values

    def graft(self, message_id: Term) -> Term:
        return self._values[exact(message_id)]


class TreePlayer(Player):
    channels = (UNDEFINED, Atom("partisan_membership"))

    def make_machine(self) -> Plumtree:
        channels: dict[Atom, Atom] = {}
        for record in self.records:
            message = None if record.ended else record.message()
            if isinstance(message, Broadcast | IHave):
                channels.setdefault(message.module, record.channel or UNDEFINED)
        handlers: dict[Atom, BroadcastHandler] = {
            module: _MessageStore(channel) for module, channel in channels.items()
        }
        # The recording doesn't show the tree's peers, so every node starts as a neighbor.
        config = PlumtreeConfig(threshold=None, skip_redundant_ihave=False)
        tree = Plumtree(self.name, handlers, random=random.Random(1), config=config)
        for name in self.names:
            tree.neighbor_up(name, 0)
        return tree

    def receive(self, current: PlayerState, record: Record, message: Message) -> None:
        if isinstance(message, TREE_MESSAGES):
            self._apply(current, current.machine.received(record.sender, message, current.now))

    def trigger(self, record: Record, message: Message) -> None:
        current = self.current
        match message:
            case Broadcast(message_id, payload, module, 0, root) if root == self.name:
                data = (message_id, payload)
                self._apply(current, current.machine.broadcast(module, data, current.now))
            case IHave():
                current.now += 2 * _SECOND_NS
                self._apply(current, current.machine.lazy_tick(current.now))
            case _:
                super().trigger(record, message)

    def _apply(self, current: PlayerState, effects: Iterable[Any]) -> None:
        for effect in effects:
            if isinstance(effect, Push):
                for to in effect.to:
                    self.send(current, to, effect.channel, effect.message)


class CausalPlayer(Player):
    def make_machine(self) -> dict[Atom, CausalOrder]:
        return {}

    def receive(self, current: PlayerState, record: Record, message: Message) -> None:
        match message:
            case Forward(_, content):
                causal = parse_payload(content)
            case AckedForward(_, clock, _, content):
                causal = parse_payload(content)
                self.send(current, record.sender, UNDEFINED, Ack(clock))
            case _:
                return
        if isinstance(causal, Causal):
            order = self._order(current, causal.label)
            if order.received(causal, current.now) != [causal]:
                raise ReplayError(
                    f"line {record.line}: our node buffers a message that Erlang delivered"
                )

    def trigger(self, record: Record, message: Message) -> None:
        match message:
            case Forward(to, content):
                causal = self._emit(record, content)
                self.send(self.current, record.server, UNDEFINED, Forward(to, causal.term()))
            case AckedForward(_, clock, to, content):
                causal = self._emit(record, content)
                label = clock._replace(label=causal.label, counts=causal.clock)
                sent = AckedForward(self.name, label, to, causal.term())
                self.send(self.current, record.server, UNDEFINED, sent)
            case _:
                super().trigger(record, message)

    def _emit(self, record: Record, content: Term) -> Causal:
        causal = parse_payload(content)
        if not isinstance(causal, Causal):
            raise ReplayError(f"line {record.line}: not a causal message")
        order = self._order(self.current, causal.label)
        return order.emit(record.server, causal.to, causal.message)

    def _order(self, current: PlayerState, label: Atom) -> CausalOrder:
        return cast("CausalOrder", current.machine.setdefault(label, CausalOrder(self.name, label)))
