# SPDX-License-Identifier: Apache-2.0
"""Sending of messages and requests, with backpressure.

A message to a peer is sent in one of three modes:

*   Plain (`ack=False`): it is written to a link, and the sender waits while that link is full.
*   Retained (`ack=True`): it is kept in the stream of a lane until the peer acknowledges it, and
    the sender waits while that stream is full.
*   Unretained (`ack=True, retransmission=False`): it requests an acknowledgment, but is otherwise
    sent like a plain message.

Each send selects its link or lane only once. Without a partition key, every selection advances the
round robin, so a second one would make the sender wait for a link or lane that isn't full.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager, nullcontext
from functools import lru_cache, partial
from math import inf
from typing import Any, Final

import anyio

from heliograph.partisan._local.inbox import Inbox
from heliograph.partisan._protocol import inputs
from heliograph.partisan._protocol.acknowledged_messages import OutgoingStream
from heliograph.partisan._services.messaging import Messaging, require_ack_support
from heliograph.partisan._services.processes import PendingReply, request_rejected_error
from heliograph.partisan._services.trace_context import can_propagate, context_pairs
from heliograph.partisan._transport.framing import (
    build_frame,
    copy_checked,
    encode_checked,
    registered_name,
    reject_envelope,
)
from heliograph.partisan._transport.routes import Retained, Route, partition_key_error
from heliograph.partisan.errors import (
    LocalError,
    NoReplyError,
    NotConnectedError,
    RequestRejectedError,
)
from heliograph.partisan.events import MESSAGE_DROPPED, MESSAGE_SEND, REQUEST
from heliograph.partisan.wire import Atom, Term, encode, exact
from heliograph.partisan.wire._messages import UNDEFINED, AckedForward, Clock
from heliograph.partisan.wire._names import name_to_atom
from heliograph.partisan.wire._refs import RemoteRef, target
lazy from heliograph.partisan._transport.link import Link
lazy from heliograph.partisan._transport.loops import Timer

_CALL: Final = Atom("$gen_call")
_PADDED: Final = Atom("$partisan_padded")
_CONTEXT: Final = Atom("heliograph_context")
"""Marks trace context, which travels in the field that Erlang's Partisan uses for padding."""
_STALL_WARNING_NS: Final = 5_000_000_000
"""How long a sender may be blocked before a warning names the peer."""
_SUPERSEDED_PER_CHECKPOINT: Final = 256
"""How often a sender on a monotonic channel yields. Its link never fills up, so a loop of sends
would otherwise block the event loop, and nothing would be written."""
_UNRETAINED_SEQUENCE_LIMIT: Final = 2**31
"""The numbers of unretained messages wrap around at this value."""


class Sender:
    """Sends the messages and requests of one node.

    All deadlines are `time.monotonic` timestamps, at which a waiting send raises `NoReplyError`.
    """

    def __init__(self, messaging: Messaging, *, traced: bool | None) -> None:
        self._messaging = messaging
        self._name = messaging.name
        self._max_frame = messaging.limits.frame
        self._traced = traced  # if None, only requests carry the trace context
        self.traces_messages: bool = bool(traced)
        self._unretained_sequence = 0
        self._superseded_count = 0

    async def send(
        self,
        node: str,
        to: Term,
        message: Term,
        channel: str | None,
        key: int | None,
        *,
        ack: bool,
        retransmission: bool = True,
        transitive: bool = False,
        ttl: int | None = None,
        causal: str | None = None,
        seconds: float | None = None,
        is_request: bool = False,
    ) -> None:
        """Send a message, waiting for capacity if necessary; see `Node.send`."""
        messaging = self._messaging
        deadline = inf if seconds is None else time.monotonic() + seconds
        to = wire_target(to)
        if isinstance(message, tuple) and not is_request:
            reject_envelope(message)
        if causal is not None:
            encode_checked((to, message), self._max_frame)  # see `_send_causal`
        if node == self._name:
            await self._wait_for_local_inbox(to, deadline)
            if ack:
                self._require_local_inbox(to)
            if causal is not None:
                message = messaging.ordering.wrap(causal, node, to, message)
            self._send_local(to, message, ack=ack)
            return
        if transitive and not ack and causal is None and not self._is_connected(node, channel):
            encode_checked(message, self._max_frame)
            messaging.runtime.dispatch(inputs.Relay(Atom(node), to, message, ttl))
            return

        route = messaging.route(node, channel)
        retained = ack and retransmission
        if not retained and not route.links:
            await messaging.wait_for_first_connection(node, deadline)
            route = messaging.route(node, channel)
        while route.is_partial and not retained and self._would_reorder(route, key):
            wait = messaging.runtime.scheduler.wait_for_progress
            await self._wait_for_capacity(node, to, deadline, wait)
            route = messaging.route(node, channel)
        if ack:
            require_ack_support(route)

        if causal is not None:
            await self._send_causal(
                causal, route, to, message, key, deadline, ack=ack, retained=retained
            )
            return
        if ack:
            send = self._send_retained if retained else self._send_unretained
        else:
            send = self._send_plain
        if not self._traced:  # the hot path, which saves entering a null context
            if is_request and self._traced is None and can_propagate():
                message = self._with_context(route, message)
            await send(route, to, message, key, deadline)
            return
        with self._span(route, to, ack=ack):
            await send(route, to, self._with_context(route, message), key, deadline)

    def try_send(
        self, node: str, to: Term, message: Term, channel: str | None, key: int | None, *, ack: bool
    ) -> bool:
        """Send a message if there is capacity, and return whether it was queued."""
        to = wire_target(to)
        if isinstance(message, tuple):
            reject_envelope(message)
        if node == self._name:
            inbox = self._local_inbox(to)
            if inbox is not None and inbox._is_full:
                return False
            if ack:
                self._require_local_inbox(to)
            self._send_local(to, message, ack=ack)
            return True
        route = self._messaging.route(node, channel)
        if not self._traced:
            return self._try_write(route, to, message, key, ack=ack)
        with self._span(route, to, ack=ack):
            return self._try_write(route, to, self._with_context(route, message), key, ack=ack)

    def request(
        self, node: str, to: Term, message: Term, channel: str | None, seconds: float
    ) -> Awaitable[Term]:
        """Send a request and wait for the reply; see `Node.request`."""
        # Without handlers, this hot path needs neither a span nor a second coroutine.
        if REQUEST.start.handlers or REQUEST.stop.handlers or REQUEST.exception.handlers:
            return self._request_in_span(node, to, message, channel, seconds)
        return self._request(node, to, message, channel, seconds)

    async def _request_in_span(
        self, node: str, to: Term, message: Term, channel: str | None, seconds: float
    ) -> Term:
        with REQUEST(node=str(self._name), peer=str(node), target=_target_name(wire_target(to))):
            try:
                return await self._request(node, to, message, channel, seconds)
            finally:
                self._messaging.reporter.peer_expiry.note(node)

    async def _request(
        self, node: str, to: Term, message: Term, channel: str | None, seconds: float
    ) -> Term:
        runtime = self._messaging.running()
        runtime.scheduler.check_thread()
        if node in self._messaging.draining_peers:
            await runtime.loop.checkpoint()  # a retry loop must not block the event loop
            raise request_rejected_error(node)
        processes = self._messaging.processes
        ref, caller = processes.borrow()
        tag = self._messaging.remote.new_reference(runtime.setup.random, alias=True)
        pending = PendingReply(node, tag, runtime.loop, seconds)
        processes.await_reply(ref, pending)
        is_sent = False
        try:
            call = (_CALL, (caller, tag), message)
            await self.send(
                node, to, call, channel, None, ack=False, seconds=seconds, is_request=True
            )
            is_sent = True
            return await pending.wait()
        except RequestRejectedError:
            raise
        except NotConnectedError as error:
            error.may_have_started = is_sent
            raise
        except TimeoutError:
            timeout = NoReplyError(
                f"{node} sent no reply to {_target_name(wire_target(to))!r} within {seconds:g} s"
            )
            timeout.may_have_started = is_sent
            raise timeout from None
        finally:
            processes.end(ref)
            if pending.answered:
                processes.idle.append((ref, caller))
            else:
                self._messaging.cancel(pending)

    # -- Messages to this node --------------------------------------------------------------------

    def _local_inbox(self, to: Term) -> Inbox | None:
        receiver = target(to)
        if receiver is None or receiver.kind != "name":
            return None
        return self._messaging.inboxes.get(receiver.id)

    def _require_local_inbox(self, to: Term) -> None:
        self._messaging.running()
        name = registered_name(to)
        if name is not None and name not in self._messaging.inboxes:
            raise LocalError(
                f"{self._name} has no inbox {str(name)!r}, and ack=True only retains messages to"
                " other nodes: register the name first"
            )

    async def _wait_for_local_inbox(self, to: Term, deadline: float) -> None:
        inbox = self._local_inbox(to)
        while inbox is not None and inbox._is_full:
            capacity_available = anyio.Event()
            inbox._capacity_callbacks.append(capacity_available.set)
            try:
                await self._wait_for_capacity(self._name, to, deadline, capacity_available.wait)
            finally:
                if not capacity_available.is_set():
                    inbox._capacity_callbacks.remove(capacity_available.set)

    def _send_local(self, to: Term, message: Term, *, ack: bool) -> None:
        """Deliver a message locally. It is encoded and decoded, as if a peer had sent it."""
        messaging = self._messaging
        messaging.running()
        (to, message), size = copy_checked((to, message), self._max_frame)  # type: ignore[misc] # a pair
        arrival = messaging.deliver(self._name, to, message)
        if ack and arrival is not None:
            arrival.mark_unretained()
            arrival.count_bytes(size)

    # -- Messages to peers ------------------------------------------------------------------------

    def _is_connected(self, node: str, channel: str | None) -> bool:
        route = self._messaging.running().routes.find(node, channel)
        return route is not None and bool(route.links)

    def _would_reorder(self, route: Route, key: int | None) -> bool:
        """Return whether an opening connection would let later messages overtake this one."""
        is_ordered = key is not None or route.lane_count == 1
        return is_ordered and self._messaging.runtime.membership.is_opening(route.peer)

    async def _send_plain(
        self, route: Route, to: Term, message: Term, key: int | None, deadline: float
    ) -> None:
        link = _select_link(route, key)
        if link.full and not route.can_supersede(link):
            route, link = await self._wait_for_link(route, link, to, deadline)
        if self._write_plain(route, link, to, message):
            await self._messaging.runtime.loop.checkpoint()

    async def _send_retained(
        self, route: Route, to: Term, message: Term, key: int | None, deadline: float
    ) -> None:
        runtime = self._messaging.runtime
        lane = route.lane_of(key)
        while not (queued := runtime.routes.send_acked(route, lane, to, message)):
            route = await self._wait_for_lane(route, lane, to, deadline)
        if queued is not True:  # it is the link, which has so much queued that senders must yield
            await runtime.loop.checkpoint()

    async def _send_unretained(
        self, route: Route, to: Term, message: Term, key: int | None, deadline: float
    ) -> None:
        encode_checked(message, self._max_frame)
        link = _select_link(route, key)
        if link.full:
            route, link = await self._wait_for_link(route, link, to, deadline)
        if self._write_unretained(route, link, to, message):
            await self._messaging.runtime.loop.checkpoint()

    async def _send_causal(
        self,
        label: str,
        route: Route,
        to: Term,
        message: Term,
        key: int | None,
        deadline: float,
        *,
        ack: bool,
        retained: bool,
    ) -> None:
        """Send a causal message.

        Later messages depend on a message as soon as it is wrapped. Therefore, everything that can
        fail, time out or be canceled comes first, and nothing is awaited until it is queued.
        """
        runtime = self._messaging.runtime
        if key is None:
            key = 0  # over parallel connections, a burst would overflow the receiver's buffer
        if retained:
            lane = route.lane_of(key)
            while not self._stream_for(route, lane, to).free_slots:
                route = await self._wait_for_lane(route, lane, to, deadline)
        else:
            link = _select_link(route, key)
            if link.full and (ack or not route.can_supersede(link)):
                route, link = await self._wait_for_link(route, link, to, deadline)

        with self._span(route, to, ack=ack):
            if self._traced:
                message = self._with_context(route, message)
            message = self._messaging.ordering.wrap(label, route.peer, to, message)
            if retained:
                should_yield = runtime.routes.send_acked(route, lane, to, message) is not True
            elif ack:
                should_yield = self._write_unretained(route, link, to, message)
            else:
                should_yield = self._write_plain(route, link, to, message)
        if should_yield:
            await runtime.loop.checkpoint()

    # -- Writing ----------------------------------------------------------------------------------

    def _try_write(
        self, route: Route, to: Term, message: Term, key: int | None, *, ack: bool
    ) -> bool:
        """Queue a plain or retained message if there is capacity, and return whether there was."""
        if ack:
            require_ack_support(route)
            return bool(self._messaging.runtime.routes.send_acked(route, key, to, message))
        link = _select_link(route, key)
        if link.full and not route.can_supersede(link):
            return False
        if route.is_partial and self._would_reorder(route, key):
            return False
        self._write_plain(route, link, to, message)
        return True

    def _write_plain(self, route: Route, link: Link, to: Term, message: Term) -> bool:
        """Queue a plain message, and return whether the caller should yield to the event loop."""
        frame = route.compress(self._messaging.runtime.routes.framing.plain(to, message))
        return self.write_frame(route, link, to, frame)

    def write_frame(self, route: Route, link: Link, to: Term, frame: bytes) -> bool:
        """Queue an encoded plain message, and return whether the caller should yield."""
        if not route.monotonic:
            return link.write(frame)
        if not link.write_newest(frame, registered_name(to) or exact(to)):
            return False
        if MESSAGE_DROPPED.handlers:
            self._messaging.reporter.dropped("superseded", peer=route.peer, channel=route.channel)
        self._superseded_count += 1
        return self._superseded_count % _SUPERSEDED_PER_CHECKPOINT == 0

    def _write_unretained(self, route: Route, link: Link, to: Term, message: Term) -> bool:
        """Queue a message that requests an acknowledgment in Erlang's format.

        Return whether the caller should yield to the event loop.
        """
        self._unretained_sequence = (self._unretained_sequence + 1) % _UNRETAINED_SEQUENCE_LIMIT
        clock = Clock(UNDEFINED, ((self._name, self._unretained_sequence),))
        frame = build_frame(encode(AckedForward(self._name, clock, to, message).term()))
        return link.write(route.compress(frame))

    # -- Backpressure -----------------------------------------------------------------------------

    def _stream_for(self, route: Route, lane: int, to: Term) -> OutgoingStream[Retained]:
        """Return the stream that would retain a message."""
        shared = self._messaging.runtime.routes.stream(route, lane)
        return shared.per_name_streams.get(registered_name(to), shared)

    async def _wait_for_lane(self, route: Route, lane: int, to: Term, deadline: float) -> Route:
        """Wait until a full lane may have capacity, and return the current route."""
        wait = partial(self._messaging.runtime.routes.wait, self._stream_for(route, lane, to))
        await self._wait_for_capacity(route.peer, to, deadline, wait)
        route = self._messaging.route(route.peer, route.channel)
        require_ack_support(route)
        return route

    async def _wait_for_link(
        self, route: Route, link: Link, to: Term, deadline: float
    ) -> tuple[Route, Link]:
        """Wait for a turn to write to a full link.

        Return the current route and link, because connections may have closed in the meantime.
        """
        index = route.links.index(link)
        await self._wait_for_capacity(route.peer, to, deadline, link.wait_writable)
        route = self._messaging.route(route.peer, route.channel)
        return route, _select_link(route, index)

    async def _wait_for_capacity(
        self,
        node: str,
        to: Term,
        deadline: float,
        capacity_available: Callable[[], Awaitable[object]],
    ) -> None:
        """Wait for send capacity, and log a warning if the wait is long.

        The warning comes from a timer, because a sender that interrupted its wait would lose its
        turn, and could miss the only notification.
        """
        runtime = self._messaging.runtime
        runtime.scheduler.check_thread()
        started_at = time.monotonic()
        timer: Timer

        def warn() -> None:
            nonlocal timer
            timer = runtime.loop.call_at(runtime.scheduler.now() + _STALL_WARNING_NS, warn)
            waited = time.monotonic() - started_at
            self._messaging.reporter.sender_stalled(node, _target_name(to), waited)

        timer = runtime.loop.call_at(runtime.scheduler.now() + _STALL_WARNING_NS, warn)
        try:
            with anyio.move_on_after(deadline - started_at):
                await capacity_available()
                return
        finally:
            timer.cancel()
        raise NoReplyError(
            f"timed out sending to {_target_name(to)!r}: {node} is not consuming messages"
            " fast enough"
        )

    # -- Tracing ----------------------------------------------------------------------------------

    def _span(self, route: Route, to: Term, *, ack: bool) -> AbstractContextManager[object]:
        """Return the span of a send, or a null context if tracing is disabled."""
        if not self._traced:
            return nullcontext()
        metadata: dict[str, Any] = {
            "node": self._name,
            "peer": str(route.peer),
            "channel": str(route.channel),
            "target": _target_name(to),
            "acknowledged": ack,
        }
        return MESSAGE_SEND(**metadata)

    def _with_context(self, route: Route, message: Term) -> Term:
        """Attach the current trace context, if there is one and the peer runs heliograph."""
        if not self._messaging.runtime.membership.is_heliograph(route.peer):
            return message
        pairs = context_pairs()
        return (_PADDED, (_CONTEXT, pairs), message) if pairs else message


def _select_link(route: Route, key: int | None) -> Link:
    """Select a link by partition key, or round-robin."""
    if not route.links:
        raise NotConnectedError(
            f"not connected to {route.peer}; this node is reconnecting. "
            "Use ack=True to queue the message until the connection is up"
        )
    if key is not None and not isinstance(key, int):
        raise partition_key_error(key)
    return route.pick(key)


def wire_target(to: Term) -> Term:
    """Convert a destination name or reference to its wire form."""
    if isinstance(to, RemoteRef):
        return to.target.term()
    if isinstance(to, str):
        return _checked_name(to)
    return to


_checked_name: Final = lru_cache(maxsize=4096, typed=True)(name_to_atom)


def _target_name(to: Term) -> str:
    receiver = target(to)
    return "" if receiver is None else str(receiver.id)
