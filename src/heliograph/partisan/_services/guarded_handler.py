# SPDX-License-Identifier: Apache-2.0
"""Applies the size checks and the copying of topics to an application's broadcast handler."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from heliograph.partisan._protocol.broadcast_handlers import BroadcastHandler
from heliograph.partisan._transport.framing import encode_checked
from heliograph.partisan.wire import Atom, Term, decode, encode


class GuardedHandler(BroadcastHandler):
    """Validates every term that a handler returns, and passes it copies of received payloads.

    A peer closes the connection on an oversized frame, and anti-entropy would send that frame again
    after every reconnect. An `EncodeError` from here reaches the caller of `Node.broadcast`, or is
    counted like any other exception of a handler.
    """

    def __init__(self, handler: BroadcastHandler, max_frame: int) -> None:
        self._handler = handler
        self._max_frame = max_frame

    @property
    def channel(self) -> Atom:
        """The channel of the application's handler."""
        return self._handler.channel

    @channel.setter
    def channel(self, channel: Atom) -> None:
        self._handler.channel = channel

    def broadcast_data(self, broadcast: Any) -> tuple[Term, Term]:
        message_id, payload = self._handler.broadcast_data(broadcast)
        encode_checked((message_id, payload), self._max_frame)
        return message_id, payload

    def merge(self, message_id: Term, payload: Term) -> bool:
        # The original is forwarded next, so the handler's changes must not affect it.
        copy = payload if type(payload) is bytes else decode(encode(payload))
        return self._handler.merge(message_id, copy)

    def is_stale(self, message_id: Term) -> bool:
        return self._handler.is_stale(message_id)

    def graft(self, message_id: Term) -> Term:
        payload = self._handler.graft(message_id)
        encode_checked((message_id, payload), self._max_frame)
        return payload

    def exchange(self, peer: Atom) -> Iterable[Term]:
        message_ids = list(self._handler.exchange(peer))
        for message_id in message_ids:
            encode_checked(message_id, self._max_frame)
        return message_ids
