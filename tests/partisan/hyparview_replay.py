# SPDX-License-Identifier: Apache-2.0
"""Replays recorded HyParView sessions, with a heliograph node in place of an Erlang node.

Random choices follow the recording, provided that our node could have made them: the next hop of a
walk, the evicted neighbor, the promoted peer and the content of an exchange list. These differences
from Erlang's Partisan are allowed:

*   Erlang forgets the neighbors that it evicts, so our passive view may be larger.
*   Erlang drops a shuffle that has no next hop before its TTL expires. Our node replies to it.
*   Erlang's handshake contains the view at that instant, so any view that our node had during the
    scene is accepted.
*   After a recorded node is killed, our node's frames are not compared.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import Any

from heliograph.partisan import overlay as on
from heliograph.partisan._protocol.overlay.hyparview import HyParView
from heliograph.partisan._protocol.overlay.settings import HyParViewConfig
from heliograph.partisan.wire import Atom, NodeSpec, Term
from heliograph.partisan.wire._messages import (
    UNDEFINED,
    Disconnect,
    Forward,
    ForwardJoin,
    Join,
    Message,
    NeighborAccepted,
    NeighborRejected,
    NeighborRequest,
    Shuffle,
    ShuffleReply,
    State,
)
from tests.partisan.player import OverlayPlayer, PlayerState
from tests.partisan.recording import ANONYMOUS_NODE, Record, ReplayError

__all__ = ["HyParViewPlayer"]


class _Script:
    """The recorded node's upcoming messages and their receivers. Copies of a state share it."""

    def __init__(self) -> None:
        self.upcoming: Sequence[tuple[Atom, Message]] = ()

    def __deepcopy__(self, memo: dict[int, Any]) -> _Script:
        return self

    def next(self, kind: type[Any] | tuple[type[Any], ...], **fields: Any) -> Any:
        """Return the receiver and the next message with this type and these field values."""
        for to, message in self.upcoming:
            if isinstance(message, kind) and all(
                getattr(message, name) == value for name, value in fields.items()
            ):
                return to, message
        return None, None


class _ScriptedHyParView(HyParView):
    """A HyParView that makes the recorded choices, if they are valid."""

    script: _Script
    next_hop: Atom | None = None
    """The next hop of the current walk."""
    exchange_type: type[Any] | tuple[type[Any], ...] = ()
    """The type of message for which the next exchange list is built."""

    def received(self, peer: Atom | None, message: Message, now: int) -> list[on.Effect]:
        self.next_hop = None
        self.exchange_type = ()
        match message:
            case Shuffle(exchange, ttl):
                self.next_hop, _ = self.script.next(Shuffle, exchange=exchange, ttl=ttl - 1)
                self.exchange_type = ShuffleReply
            case ForwardJoin(joiner, _, _, ttl):
                self.next_hop, _ = self.script.next(ForwardJoin, joiner=joiner, ttl=ttl - 1)
            case NeighborRequest():
                self.exchange_type = (NeighborAccepted, NeighborRejected)
            case _:
                pass
        effects = super().received(peer, message, now)
        if isinstance(message, Shuffle) and message.ttl > 0:
            # Erlang doesn't reply if the walk has no next hop.
            effects = [effect for effect in effects if not _sends(effect, ShuffleReply)]
        return effects

    def _random_neighbor(self, but: Atom | None = None, nor: Atom | None = None) -> NodeSpec | None:
        if self.next_hop is not None and self.next_hop not in (but, nor):
            return self.neighbors.get(self.next_hop)
        return None

    def _choose_eviction(self) -> NodeSpec:
        to, _ = self.script.next(Disconnect)
        if to not in self.neighbors:
            raise ReplayError(f"our node evicts a neighbor, but the recorded node evicts {to}")
        return self.neighbors[to]

    def _choose_promotions(self, replacements: list[NodeSpec], count: int) -> list[NodeSpec]:
        to, _ = self.script.next(NeighborRequest)
        return [spec for spec in replacements if spec.name == to][:count]

    def some_passive(self, count: int) -> list[NodeSpec]:
        _, reply = self.script.next(ShuffleReply)
        sample = () if reply is None else reply.exchange
        if len(sample) > count or any(spec.name not in self.passive for spec in sample):
            sample = ()
        return list(sample)

    def request(self, spec: NodeSpec, now: int, *, high: bool = False) -> on.Effect:
        self.exchange_type = NeighborRequest
        return super().request(spec, now, high=high)

    def exchange(self) -> tuple[NodeSpec, ...]:
        _, message = self.script.next(self.exchange_type)
        if message is None:
            return (self.spec,)
        exchanged: tuple[NodeSpec, ...] = message.exchange
        specs = {spec.name: spec for spec in (self.spec, *self.neighbors.values())}
        specs.update(self.passive)
        config = self.config
        if (
            self.spec not in exchanged
            or any(specs.get(spec.name) != spec for spec in exchanged)
            or len(exchanged) > 1 + config.shuffle_active + config.shuffle_passive
        ):
            return (self.spec,)
        return exchanged


class HyParViewPlayer(OverlayPlayer):
    """A player for the HyParView overlay."""

    channels = (UNDEFINED,)

    def make_machine(self) -> HyParView:
        self.script = _Script()
        self.views: list[frozenset[Atom]] = [frozenset({self.name})]
        self.handshake_views: list[tuple[Record, frozenset[Atom]]] = []
        messages = [
            message
            for record in self.records
            if not record.ended
            for message in (record.message(),)
            if record.sender != ANONYMOUS_NODE
        ]
        # A recording omits the settings, so infer the view size and walk length from messages.
        states = [len(_view(message.state)) for message in messages if isinstance(message, State)]
        walks = [message.ttl for message in messages if isinstance(message, Shuffle)]
        config = HyParViewConfig(
            active=max(states, default=6) - 1,
            active_walk=max(walks, default=6),
            passive_walk=1,
            check_interval=None,
            sweep_passive_view=False,
            probes_per_promotion=0,
            failed_quarantine=0,
            emulate_erlang=True,
        )
        node = _ScriptedHyParView(self.specs[self.name], random=random.Random(1), config=config)
        node.script = self.script
        return node

    # --- a scene ---

    def play_scene(self, records: Sequence[Record]) -> int:
        self.sent_records = [
            record for record in records if not record.ended and record.sender == self.name
        ]
        self.views = [self._members()]
        self.handshake_views = []
        last = max((record.line for record in self.sent_records), default=0)
        self.last_live_line = records[-1].line if self._survives(records[-1].line) else last
        self.lost: set[int] = set()
        for record in records:
            if record.sender == ANONYMOUS_NODE and not record.ended:
                raise ReplayError(f"line {record.line}: unknown sender")
        compared = super().play_scene(records)
        for record, view in self.handshake_views:
            if view not in self.views:
                raise ReplayError(f"line {record.line}: our node never had the view {sorted(view)}")
        return compared

    def _survives(self, line: int) -> bool:
        """Return whether the recorded node is still running after a line."""
        closings = [record for record in self.records if record.ended and record.line <= line]
        if any(record.line > line and record.sender == self.name for record in self.records):
            return True
        connections = {
            record.connection
            for record in self.records
            if self.name in {record.client, record.server}
        }
        return not closings or not connections <= {
            record.connection for record in self.records if record.ended
        }

    def on_disconnect(self, record: Record) -> None:
        """Report a closed connection only if our node dialed it, as Erlang does."""
        if record.client != self.name or record.connection in self.lost:
            return
        if record.line > self.last_live_line:
            return
        self.lost.add(record.connection)
        self.current.inbox.setdefault(record.connection, []).append(record)

    def receive(self, current: PlayerState, record: Record, message: Message | None) -> None:
        self._look_ahead(record.line)
        if message is None:
            self.handle(on.Lost(record.server, "closed"), current)
        elif not isinstance(message, Forward):
            self.handle(on.Received(record.sender, message), current)

    def _look_ahead(self, line: int) -> None:
        self.script.upcoming = [
            (record.server if record.from_client else record.client, record.message())
            for record in self.sent_records
            if record.line >= line
        ]

    def trigger(self, record: Record, message: Message) -> None:
        self._look_ahead(record.line)
        overlay: _ScriptedHyParView = self.current.machine
        match message:
            case Join():
                self.handle(on.Join(self.specs[record.server]))
            case Shuffle(_, ttl, sender) if (
                sender == overlay.spec and ttl == overlay.config.active_walk
            ):
                overlay.next_hop = record.server
                overlay.exchange_type = Shuffle
                self.handle(on.Fired("shuffle"))
            case NeighborRequest():
                self.handle(on.Fired("promotion"))
            case Forward() if record.server in overlay.neighbors:
                self.send(self.current, record.server, UNDEFINED, message)
            case _:
                super().trigger(record, message)

    def handle(self, event: on.Input, current: PlayerState | None = None) -> None:
        super().handle(event, current)
        machine = (current or self.current).machine
        self.views.append(frozenset({self.name, *machine.neighbors}))

    def _members(self) -> frozenset[Atom]:
        return frozenset({self.name, *self.current.machine.neighbors})

    def handshake_matches(self, record: Record, recorded: Term, ours: Term) -> bool:
        match recorded, ours:
            case ("state", tag, ("state", _, epoch)), ("state", our_tag, ("state", _, our_epoch)):
                state = recorded[2]
                self.handshake_views.append((record, frozenset(_view(state))))
                return tag == our_tag and epoch == our_epoch
            case _:
                return super().handshake_matches(record, recorded, ours)


def _sends(effect: on.Effect, kind: type) -> bool:
    return isinstance(effect, on.Send) and isinstance(effect.message, kind)


def _view(state: Any) -> list[Atom]:
    match state:
        case ("state", view, int()):
            return [NodeSpec.parse(key).name for key in [*view]]
        case _:
            raise ReplayError(f"invalid HyParView state: {state!r:.80}")
