# SPDX-License-Identifier: Apache-2.0
"""Sends messages from other threads through the outbox, while there is capacity.

The caller selects the route and encodes the message, so it gets every error immediately. It only
reads the node's state. Whatever has to wait, and every unusual case, is left to the node's thread.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Final

from heliograph.partisan._protocol import inputs
from heliograph.partisan._services.broadcasts import BROADCASTS_PER_CHECKPOINT, Broadcasts
from heliograph.partisan._services.messaging import Messaging
from heliograph.partisan._services.sending import Sender, wire_target
from heliograph.partisan._transport.framing import encode_checked, registered_name, reject_envelope
from heliograph.partisan._transport.routes import Retained, Route
from heliograph.partisan.wire import Atom, Term, decode, encode
from heliograph.partisan.wire._names import name_to_atom
lazy from heliograph.partisan._transport.link import Link

_MAX_HEADER_BYTES: Final = 2_048
"""More than the part of an acknowledged message's frame that precedes its destination."""
_BROADCAST_ENVELOPE_BYTES: Final = 1_024
"""What a broadcast's frame adds to its payload. Without it, the outbox could overfill a send
buffer, and the last broadcasts would only be announced."""

type _Write = tuple[Callable[[], object], int]
"""A function for the node's thread, and the size of the message that it writes."""


class ThreadedSender:
    """Sends the messages and broadcasts of a blocking node, without waiting for its thread."""

    def __init__(
        self,
        messaging: Messaging,
        sender: Sender,
        broadcasts: Broadcasts,
        call_soon_threadsafe: Callable[[Callable[[], None]], object],
    ) -> None:
        self._messaging = messaging
        self._sender = sender
        self._broadcasts = broadcasts
        self._outbox = messaging.outbox
        self._routes = messaging.runtime.routes
        self._call_soon_threadsafe = call_soon_threadsafe
        self._lost_counts: Counter[Link] = Counter()

    def try_send(
        self, node: str, to: Term, message: Term, channel: str | None, key: int | None, *, ack: bool
    ) -> bool:
        """Queue a message, or return False if the node's thread has to decide."""
        routes = self._routes.table.get(node)
        if routes is None or self._sender.traces_messages:
            return False
        if isinstance(message, tuple):
            reject_envelope(message)
        prepare = self._prepare_retained if ack else self._prepare_plain
        prepared = prepare(routes.get(channel) or routes[None], wire_target(to), message, key)
        if prepared is None:
            return False
        write, size = prepared
        return self._put(write, size, node, routes)

    def try_broadcast(self, name: str, message: Term) -> bool:
        """Queue a broadcast, or return False if the node's thread has to decide."""
        topic = name_to_atom(name)
        outbox = self._outbox
        # A broadcast costs the node's thread far more than its caller, and a drain never yields.
        if len(outbox) >= BROADCASTS_PER_CHECKPOINT:
            return False
        links = self._messaging.runtime.connections.links.copy().values()
        unsent = outbox.size + max((link.unsent for link in links), default=0)
        if unsent >= self._messaging.limits.send_buffer or not self._broadcasts.is_plain(topic):
            return False
        encode(topic)  # an invalid name must not get into the cache
        encoded = encode_checked(message, self._messaging.limits.frame)
        size = len(encoded) + _BROADCAST_ENVELOPE_BYTES
        return self._put(partial(self._broadcast, topic, encoded), size)

    def _broadcast(self, topic: Atom, encoded: bytes) -> None:
        self._messaging.runtime.dispatch(inputs.Broadcast(topic, decode(encoded)))

    def _put(
        self, write: Callable[[], object], size: int, node: str = "", routes: object = None
    ) -> bool:
        """Queue a write, unless this node is leaving or `node` no longer has these `routes`."""
        outbox = self._outbox
        while True:
            batch = outbox.batch  # before the checks; see `outbox`
            has_route_changed = self._routes.table.get(node) is not routes
            if has_route_changed or self._messaging.leaving or outbox.is_closed:
                return False
            if outbox.put(batch, write, size, self._call_soon_threadsafe):
                return True

    def _prepare_plain(
        self, route: Route, to: Term, message: Term, key: int | None
    ) -> _Write | None:
        if not route.links or route.is_partial or not (key is None or isinstance(key, int)):
            return None
        link = route.pick(key)
        if self._outbox.size + link.unsent >= link.limit:
            return None
        frame = route.compress(self._routes.framing.plain(to, message))
        return partial(self._write_plain, route, link, to, frame), len(frame)

    def _write_plain(self, route: Route, link: Link, to: Term, frame: bytes) -> None:
        if link.close_reason is None:
            self._sender.write_frame(route, link, to, frame)
            return
        if not self._lost_counts:
            self._messaging.runtime.loop.call_soon(self._report_lost)
        self._lost_counts[link] += 1

    def _report_lost(self) -> None:
        """Report the messages whose link failed, like those that were in its send buffer."""
        while self._lost_counts:
            link, count = self._lost_counts.popitem()
            link.owner.link_lost(link, count)

    def _prepare_retained(
        self, route: Route, to: Term, message: Term, key: int | None
    ) -> _Write | None:
        lane = route.lane_of(key)
        name = registered_name(to)
        stream = self._routes.find_stream(route, lane, name)
        if stream is None or not route.acknowledges:
            return None
        if len(self._outbox) >= stream.free_slots:
            return None
        if self._outbox.size + stream.bytes >= stream.config.window_bytes:
            return None
        retained = self._routes.framing.retained(to, message)
        if len(retained) + _MAX_HEADER_BYTES > self._messaging.limits.frame:
            return None  # only its whole frame shows whether it is too large
        return partial(self._retain, route, lane, (name, retained)), len(retained)

    def _retain(self, route: Route, lane: int, message: Retained) -> None:
        if not self._routes.retain_late(route, lane, message):
            self._messaging.reporter.dropped("departed", peer=route.peer, channel=route.channel)
