# SPDX-License-Identifier: Apache-2.0
"""Plumtree broadcast handlers, which assign message IDs and track which messages were seen."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterable
from typing import Any, Final

from heliograph._util.public_classes import set_module
from heliograph.erlang._terms import Atom, exact
from heliograph.partisan.wire import Term
from heliograph.partisan.wire._messages import UNDEFINED

PLAIN: Final = frozenset({int, bytes, Atom})
"""Message ID types that can be used directly as dictionary keys."""


@set_module("heliograph.partisan")
class BroadcastHandler(ABC):
    """Application callbacks for a broadcast, equivalent to Erlang Partisan's handler behavior.

    Methods are never called concurrently and must not block. If a method raises while a peer's
    message is handled, the exception is counted and the message is not forwarded.

    Attributes:
        channel: The channel that carries this handler's messages.
    """

    channel: Atom = UNDEFINED

    @abstractmethod
    def broadcast_data(self, broadcast: Any) -> tuple[Term, Term]:
        """Return a unique message ID and the payload for a value that is being broadcast."""

    @abstractmethod
    def merge(self, message_id: Term, payload: Term) -> bool:
        """Store a message; return whether it is new."""

    @abstractmethod
    def is_stale(self, message_id: Term) -> bool:
        """Return whether the message, or a later one that supersedes it, has been received."""

    @abstractmethod
    def graft(self, message_id: Term) -> Term:
        """Return a message's payload.

        Raises:
            LookupError: The message was superseded or evicted.
        """

    def exchange(self, peer: Atom) -> Iterable[Term]:  # noqa: ARG002 - for subclasses
        """Return the IDs of messages that `peer` may have missed, for anti-entropy."""
        return ()


class Heartbeats(BroadcastHandler):
    """Forwards the broadcast heartbeats that Erlang nodes can be configured to send.

    Both the ID and the payload are `{Node, Epoch, Count}`. This node doesn't use these messages,
    but other nodes may only be able to receive them through it.

    Args:
        nodes: Maximum number of nodes whose latest heartbeat is retained. The oldest is evicted.
    """

    channel: Atom = Atom("partisan_membership")

    def __init__(self, nodes: int = 10_000) -> None:
        self._nodes = nodes
        self._latest_heartbeats: dict[Atom, tuple[int, int]] = {}

    def broadcast_data(self, broadcast: Any) -> tuple[Term, Term]:
        return broadcast, broadcast

    def merge(self, message_id: Term, payload: Term) -> bool:  # noqa: ARG002 - they are the same
        if self.is_stale(message_id):
            return False
        node, epoch, count = _parse_heartbeat(message_id)
        self._latest_heartbeats.pop(node, None)
        self._latest_heartbeats[node] = (epoch, count)
        if len(self._latest_heartbeats) > self._nodes:
            del self._latest_heartbeats[next(iter(self._latest_heartbeats))]
        return True

    def is_stale(self, message_id: Term) -> bool:
        node, epoch, count = _parse_heartbeat(message_id)
        last = self._latest_heartbeats.get(node)
        return last is not None and (epoch, count) <= last

    def graft(self, message_id: Term) -> Term:
        node, epoch, count = _parse_heartbeat(message_id)
        if self._latest_heartbeats.get(node) != (epoch, count):
            raise LookupError(f"a later heartbeat of {node} is known")
        return message_id


def _parse_heartbeat(message_id: Any) -> tuple[Atom, int, int]:
    match message_id:
        case (Atom() as node, int() as epoch, int() as count):
            return node, epoch, count
        case _:
            raise ValueError("invalid heartbeat: expected {Node, Epoch, Count}")


def key_of(message_id: Term) -> Any:
    """Return a hashable key for a message ID, which may be an unhashable term."""
    if type(message_id) in PLAIN:
        return message_id
    return (exact(message_id),)
