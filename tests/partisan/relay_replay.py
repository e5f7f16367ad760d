# SPDX-License-Identifier: Apache-2.0
"""Replays recorded relay messages, with a heliograph node in place of one of the Erlang nodes.

Our node relays a message once, to all eager neighbors except its sender. Erlang's Partisan relays
every copy, including back to the sender. Those extra frames are accepted if each corresponds to a
copy that the recorded node received or originated. Erlang's full-mesh manager drops relay messages.
The padding, which holds the number that heliograph uses to detect duplicates, is not compared.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any

from heliograph.partisan._protocol.relay import Passed, Relays, Step
from heliograph.partisan.wire import Atom, Term, exact
from heliograph.partisan.wire._messages import UNDEFINED, Forward, Message, RawRelay, Relay
from tests.partisan.recording import Record, ReplayError
from tests.partisan.tree_replay import TreePlayer

__all__ = ["RelayPlayer"]


class RelayPlayer(TreePlayer):
    """A tree player that also checks relay messages."""

    def play_scene(self, records: Sequence[Record]) -> int:
        neighbors = {item.client for item in records} | {item.server for item in records}
        tree = self.current.machine
        for item in (*tree.neighbors,):
            if item not in neighbors:
                tree.neighbor_down(item)
        for item in sorted(neighbors):
            tree.neighbor_up(item, 0)
        relayed = [item for item in records if not item.ended and _is_relay(item)]
        others = [item for item in records if item.ended or not _is_relay(item)]
        origins: dict[bytes, Atom] = {}
        for item in self.records:
            if not item.ended and item.scenario == records[0].scenario and _is_relay(item):
                message: Any = item.message()
                origins.setdefault(_contents(message.node, message.message), item.sender)
        return _RelayScene(self.name, relayed, origins).play() + super().play_scene(others)

    def trigger(self, record: Record, message: Message) -> None:
        if isinstance(message, Forward):
            self.send(self.current, record.server, UNDEFINED, message)
        else:
            super().trigger(record, message)


class _RelayScene:
    """Checks the relay messages of one scene."""

    def __init__(
        self, name: Atom, records: Sequence[Record], origins: Mapping[bytes, Atom]
    ) -> None:
        self.name = name
        self.records = records
        self.origins = origins  # the first sender of each message
        self.relays = Relays(name, random=random.Random(1))
        self.seen: set[bytes] = set()  # messages that our node received or originated
        self.expected: Counter[tuple[Atom, bytes, int]] = Counter()  # our unmatched frames
        self.received_copies: Counter[tuple[bytes, int]] = Counter()  # by the recorded node
        self.sent_copies: Counter[tuple[Atom, bytes, int]] = Counter()

    def play(self) -> int:
        compared = 0
        for record in self.records:
            message: Any = record.message()
            contents = _contents(message.node, message.message)
            if record.sender != self.name:
                self._receive(record, message, contents)
                continue
            if contents not in self.seen:
                if self.origins[contents] != self.name:
                    raise ReplayError(f"line {record.line}: relayed without being received")
                self._originate(message, contents)
            sent = (_receiver(record), contents, message.ttl)
            if self.expected[sent]:
                self.expected[sent] -= 1
                compared += 1
            elif self.sent_copies[sent] >= self.received_copies[contents, message.ttl + 1]:
                raise ReplayError(f"line {record.line}: relayed without being received")
            self.sent_copies[sent] += 1
        unmatched = [sent for sent, count in self.expected.items() if count]
        if unmatched:
            raise ReplayError(
                f"after line {self.records[-1].line}: our node also relays to {unmatched[0]!r:.200}"
            )
        return compared

    def _originate(self, message: Any, contents: bytes) -> None:
        """Send the message as the application would."""
        match message.message:
            case ("forward_message", to, inner):
                ttl = self.relays.config.ttl
                step = self.relays.send(message.node, to, inner, self._receivers(contents), 0)
                self.received_copies[contents, ttl + 1] += 1
                self._expect(contents, step)
            case _:
                pass

    def _receive(self, record: Record, message: Any, contents: bytes) -> None:
        self.received_copies[contents, message.ttl] += 1
        if isinstance(message, Relay):
            return  # dropped
        links = self._receivers(contents)
        step = self.relays.received(
            record.sender, message.node, message.message, message.ttl, (), links, 0
        )
        self._expect(contents, step)

    def _expect(self, contents: bytes, step: Step | None) -> None:
        self.seen.add(contents)
        if isinstance(step, Passed):
            for peer in step.to:
                assert _contents(step.relay.node, step.relay.message) == contents
                self.expected[peer, contents, step.relay.ttl] += 1

    def _receivers(self, contents: bytes) -> list[Atom]:
        """Return the nodes to which the recorded node relayed a message."""
        receivers: dict[Atom, None] = {}
        for record in self.records:
            if record.sender == self.name:
                message: Any = record.message()
                if _contents(message.node, message.message) == contents:
                    receivers[_receiver(record)] = None
        return [*receivers]


def _is_relay(record: Record) -> bool:
    return isinstance(record.message(), Relay | RawRelay)


def _receiver(record: Record) -> Atom:
    return record.server if record.from_client else record.client


def _contents(node: Atom, message: Term) -> bytes:
    """Return a key for a relay message's content, ignoring its padding."""
    match message:
        case ("forward_message", to, ("$partisan_padded", _, inner)):
            return exact((node, to, inner))
        case ("forward_message", to, inner):
            return exact((node, to, inner))
        case _:
            return exact((node, message))
