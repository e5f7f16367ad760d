# SPDX-License-Identifier: Apache-2.0
"""Point-to-point messaging: inboxes, replies to requests, and monitors. `sending` builds on it."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from math import inf
from random import Random
from typing import Final

import anyio

from heliograph.partisan._channels import MEMBERSHIP_CHANNEL
from heliograph.partisan._limits import Limits
from heliograph.partisan._local.inbox import Arrival, Event, Inbox, Overflow, Traced, unwrap
from heliograph.partisan._local.recently_closed import RecentlyClosed
from heliograph.partisan._protocol import effects, inputs
from heliograph.partisan._protocol.base_core import NAMES, REFUSED
from heliograph.partisan._protocol.causal import CausalConfig
from heliograph.partisan._protocol.heliograph_marks import request_number
from heliograph.partisan._services.cancellations import Cancellations
from heliograph.partisan._services.causal_ordering import Ordering, parse_causal
from heliograph.partisan._services.draining_peers import (
    DRAINING_REQUEST_ID,
    SERVING_REQUEST_ID,
    DrainingPeers,
)
from heliograph.partisan._services.outbox import Outbox
from heliograph.partisan._services.processes import (
    REPLY_TIMEOUT_S,
    Monitor,
    PendingReply,
    Processes,
    Request,
)
from heliograph.partisan._services.trace_context import carrier_of
from heliograph.partisan._transport.framing import build_frame, copy_checked
from heliograph.partisan.errors import (
    NameTakenError,
    NodeClosedError,
    NoReplyError,
    NotConnectedError,
    UnknownNodeError,
)
from heliograph.partisan.wire import Atom, Term, encode
from heliograph.partisan.wire._messages import Forward
from heliograph.partisan.wire._names import name_to_atom
from heliograph.partisan.wire._refs import RemoteRef, target
lazy from heliograph.partisan._local.event_reporter import EventReporter
lazy from heliograph.partisan._protocol.monitors_and_calls import Remote
lazy from heliograph.partisan._services.runtime import Runtime
lazy from heliograph.partisan._transport.link import Link
lazy from heliograph.partisan._transport.routes import Route

_MAX_NAME_LENGTH: Final = 255
"""The length of the longest atom, to which a name in an event is truncated."""


class Messaging:
    """Delivers the application messages of one node, and finds the routes to its peers."""

    def __init__(
        self,
        name: Atom,
        limits: Limits,
        reporter: EventReporter,
        causal: CausalConfig,
        labels: Iterable[str],
        rng: Random,
    ) -> None:
        self.name = name
        self.inboxes: dict[str, Inbox] = {}
        self.processes: Processes = Processes(name, rng)
        self.cancellations: Cancellations = Cancellations(reporter)
        self.outbox: Outbox = Outbox()
        self.limits = limits
        # A causal message may have been acknowledged before its inbox closed, so its loss counts.
        deliver_causal = partial(self.deliver, closed_reason="unknown_name")
        self.ordering: Ordering = Ordering(name, labels, causal, reporter, deliver_causal)
        self._runtime: Runtime | None = None
        self.remote: Remote
        self.leaving = False  # whether new messages are rejected, because the node is leaving
        self.reporter = reporter
        self.shutdowns = 0  # `leave` may overlap with another one, or with the exit
        self.stopping_thread: threading.Thread | None = None  # it last shut a blocking node down
        self.draining_peers: DrainingPeers = DrainingPeers()
        self._closing = False
        self._closed_inboxes: RecentlyClosed[Inbox] = RecentlyClosed()

    def begin(self, runtime: Runtime, remote: Remote) -> None:
        """Attach the runtime and the protocol's monitors and calls when the node starts."""
        self._runtime = runtime
        self.ordering.loop = self.processes.loop = runtime.loop
        self.remote = remote
        remote.processes.update(self.inboxes)

    @property
    def has_started(self) -> bool:
        """Whether the node has started, even if it has stopped since."""
        return self._runtime is not None

    @property
    def runtime(self) -> Runtime:
        """The node's runtime. Raises `NodeClosedError` if the node was never started."""
        if self._runtime is None:
            raise NodeClosedError(f"{self.name} is not running: use it inside `async with`")
        return self._runtime

    def running(self) -> Runtime:
        """Return the runtime, or raise `NodeClosedError` unless the node is running."""
        runtime = self.runtime
        if runtime.scheduler.stopped:
            raise NodeClosedError(f"{self.name} has stopped: create a new Node")
        return runtime

    def on_effect(self, effect: effects.Effect) -> None:
        """Update monitors, requests and causal order after a notification from the protocol."""
        match effect:
            case effects.PeerDrained():
                self.processes.node_down(effect.peer)
            case effects.NewIncarnation():
                self.draining_peers.discard(effect.peer)
                self.ordering.prepare_baselines(effect.peer, self.runtime)
            case effects.Connected(dialled=True):
                self.ordering.send_baselines(effect.peer, effect.connection, self.runtime)
            case effects.Connected():  # in an overlay, this may be the only sign of a rejoin
                self.draining_peers.discard(effect.peer)
            case effects.PeerDown():
                self.draining_peers.discard(effect.spec.name)
                self.ordering.peer_down(effect.spec.name)
            case effects.PeerLeft():
                self.draining_peers.discard(effect.spec.name)
                # If this node has left, its messages after a rejoin still have their predecessors.
                if not effect.remains:
                    self.ordering.peer_left(effect.spec.name)
            case effects.RequestCanceled(number, Atom() as peer) if number in {
                DRAINING_REQUEST_ID,
                SERVING_REQUEST_ID,
            }:
                if number == DRAINING_REQUEST_ID and self.runtime.membership.is_connected(peer):
                    self.draining_peers.add(peer)
                else:
                    self.draining_peers.discard(peer)
            case effects.RequestCanceled():
                self.cancellations.cancel(effect.request)
            case effects.Monitored():
                self.monitored(effect)
            case _:
                pass

    # -- Inboxes ----------------------------------------------------------------------------------

    def register(self, name: str, capacity: int | None, overflow: Overflow) -> Inbox:
        """Create an inbox; see `Node.register`."""
        name_to_atom(name)  # validates it
        if name in self.inboxes:
            raise NameTakenError(
                f"{self.name} has already registered {name!r}; close that inbox first"
            )
        has_byte_limit = capacity is None and overflow == "wait"
        inbox = Inbox(
            name,
            node=self.name,
            capacity=self.limits.inbox if capacity is None else capacity,
            max_bytes=self.limits.inbox_bytes if has_byte_limit else inf,
            overflow=overflow,
            on_drop=self.reporter.inbox_full,
            on_close=self._unregister,
            make_event=self._make_event,
        )
        self.inboxes[name] = inbox
        if self._closing:
            inbox.close()
        elif self._runtime is not None:
            self.remote.processes.add(name)
        return inbox

    def _make_event(self) -> Event:
        if self._runtime is None:
            return anyio.Event()
        self._runtime.scheduler.check_thread()
        return self._runtime.loop.event()

    def _unregister(self, inbox: Inbox) -> None:
        del self.inboxes[inbox.name]
        self._closed_inboxes.add(inbox.name, inbox)
        # At shutdown, remote monitors fire through the disconnect instead.
        if self._runtime is not None and not self._closing:
            self._runtime.dispatch(inputs.EndProcess(inbox.name))

    def recent_inboxes(self) -> list[Inbox]:
        """Return the open inboxes, and the closed ones that the application may still read."""
        return [*self.inboxes.values(), *self._closed_inboxes.values()]

    def deliver(
        self, peer: str | None, to: Term, message: Term, *, closed_reason: str = "closed"
    ) -> Arrival | None:
        """Deliver a message to its inbox, or to the request or monitor that awaits it.

        Return its arrival if its destination is an inbox. If that inbox was closed recently, the
        message is dropped with `closed_reason`.
        """
        receiver = target(to)
        inbox = self.inboxes.get(receiver.id) if receiver and receiver.kind == "name" else None
        carrier = None
        match message:
            case tuple(("$partisan_padded", ("heliograph_context", dict(pairs)), inner)):
                carrier = carrier_of(pairs)
                message = inner
            case tuple(("$partisan_padded", _, inner)):
                message = inner
            case _:
                pass
        if (causal := parse_causal(message)) is not None:
            arrival = None if inbox is None else Arrival.hold(inbox)
            self.ordering.receive(peer, to, causal, arrival)
            return arrival
        if inbox is not None:
            match message:
                case ("$gen_call", (process, tag), payload):
                    if (request := self._build_request(peer, process, tag, payload)) is not None:
                        return self._deliver_request(peer, inbox, request, carrier)
                case _:
                    pass
            if carrier is not None:
                message = Traced(message, carrier, peer)
            return Arrival.enqueue(inbox, message)
        if receiver is not None and self.processes.take(receiver.id, message):
            return None
        if receiver is not None and receiver.kind == "pid" and _is_reply(message):
            self.reporter.late_reply(peer)
        elif receiver is not None and receiver.id in self._closed_inboxes:
            match message:
                case ("$gen_call", (process, tag), payload):
                    if self._reject(self._build_request(peer, process, tag, payload)):
                        return None
                case _:
                    pass
            self.reporter.dropped(closed_reason, peer=peer, target=receiver.id)
        else:
            name = "no process" if receiver is None else receiver.id
            self.reporter.dropped("unknown_name", peer=peer, target=name[:_MAX_NAME_LENGTH])
            # Erlang nodes address services of their own, which this node doesn't need.
            if receiver and receiver.kind == "name" and not name.startswith("partisan_"):
                self.reporter.unknown_inbox(peer, name[:_MAX_NAME_LENGTH])
        return None

    # -- Requests ---------------------------------------------------------------------------------

    def _build_request(
        self, peer: str | None, process: Term, tag: Term, payload: Term
    ) -> Request | None:
        try:
            to = RemoteRef.parse(process)
        except ValueError:
            return None
        requester = self.cancellations.requester(peer if peer == to.node else None)
        return Request(payload, to, tag, requester, self._reply)

    def _deliver_request(
        self, peer: str | None, inbox: Inbox, request: Request, carrier: dict[str, str] | None
    ) -> Arrival | None:
        if self.cancellations.is_canceled(request):  # the cancellation uses another connection
            self.cancellations.count_skipped(request, inbox)
            return None
        if self.shutdowns and peer != self.name and self._reject(request):
            return None
        item = request if carrier is None else Traced(request, carrier, peer)
        arrival = Arrival.enqueue(inbox, item)
        self.cancellations.track(request, arrival)
        return arrival

    def _reject(self, request: Request | None) -> bool:
        """Reject a request, and return True, unless its sender wouldn't understand that."""
        if request is None or not self._can_reject(request):
            return False
        request._reject()
        return True

    def _can_reject(self, request: Request) -> bool:
        peer = Atom(request.peer)
        return peer == self.name or self.runtime.membership.is_heliograph(peer)

    def reject_unread_requests(self) -> None:
        """Reject the requests that the application has not received, so that they can be retried.

        Positions in an inbox identify its messages, so only those at its front can be removed.
        """
        for inbox in self.recent_inboxes():
            with inbox._lock:
                while inbox._items and isinstance(request := unwrap(inbox._items[0]), Request):
                    is_answerable_later = request.peer == self.name and not self._closing
                    if is_answerable_later or not self._reject(request):
                        break
                    inbox._take()

    def peer_disconnected(self, peer: str) -> None:
        """Handle a peer whose last incoming connection has closed."""
        is_heliograph = self.runtime.membership.is_heliograph(Atom(peer))
        self.cancellations.peer_disconnected(peer, is_heliograph=is_heliograph)

    def cancel(self, pending: PendingReply) -> None:
        """Notify a heliograph node that this node has stopped waiting for its reply."""
        runtime = self.runtime
        if pending.peer == self.name:
            self.cancellations.cancel(request_number(pending.tag))
        elif runtime.membership.is_heliograph(Atom(pending.peer)):
            link = runtime.routes.link_to(pending.peer, pending.channel)
            if link is not None:
                link.write(_cancellation_frame(pending))

    def hanging_up(self, link: Link) -> None:
        """Write the last frames of a link, before it is closed.

        If this node is giving up on the peer, they cancel the pending work. A suspended peer would
        otherwise start that work before it reads the end of the connection.
        """
        peer = Atom(link.peer or "")
        self.runtime.routes.changed(peer)  # so that other threads no longer select the link
        self.outbox.drain()
        # Ask the link, because an overlay has already forgotten a peer that it gives up on.
        if link.has_heliograph_peer and not self.runtime.membership.is_connected(peer):
            for pending in self.processes.pending_at(peer):
                link.write(_cancellation_frame(pending))

    def _reply(self, request: Request, tag: Term, value: Term) -> bool:
        """Send a reply; see `Request.reply`."""
        if not request._requester.is_waiting or self.runtime.scheduler.stopped:
            return False
        if self.cancellations.is_canceled(request):
            return False
        to = request._reply_to
        message = tag, value
        if to.node == self.name:
            copy, _ = copy_checked(message, self.limits.frame)
            self.deliver(self.name, to.target.term(), copy)
            return True
        routes = self.runtime.routes
        route = routes.find(to.node, None)
        if route is None:
            return False
        if route.links:
            channel = routes.reply_channel(to.node, route.channel)
            link = routes.link_to(to.node, channel) if channel == MEMBERSHIP_CHANNEL else None
            # `Sender.write_frame` would let replies replace each other on a monotonic channel.
            frame = route.compress(routes.framing.plain(to.target, message))
            (link or route.pick(None)).write(frame)
            return True
        # The connection to the requester isn't up yet, so queue the reply as an acknowledged
        # message.
        require_ack_support(route)
        return bool(routes.send_acked(route, None, to.target.term(), message))

    # -- Routes -----------------------------------------------------------------------------------

    def route(self, node: str, channel: str | None) -> Route:
        """Return the route for messages to a node.

        Raises:
            NodeClosedError: This node is not running.
            UnknownNodeError: No member has this name.
        """
        runtime = self.running()
        if self.leaving:
            if self._closing:
                raise NodeClosedError(f"{self.name} is stopping and cannot send messages")
            raise UnknownNodeError(f"{self.name} is leaving the cluster and cannot send messages")
        route = runtime.routes.find(node, channel)
        if node == self.name:
            raise UnknownNodeError(
                f"{node} is this node itself; only send, try_send and request can address the local"
                " node"
            )
        if route is None:
            raise UnknownNodeError(
                f"{node} is not a member of the cluster of {self.name}; members() lists them"
                if runtime.setup.manager.mesh
                else f"{node} is not a neighbor of {self.name}: use transitive=True to relay"
            )
        return route

    async def wait_for_first_connection(self, node: str, deadline: float = inf) -> None:
        """Wait while the first connection to a new or restarted member is being established.

        Raises `NoReplyError` at `deadline`, a `time.monotonic` timestamp.
        """
        runtime = self.runtime
        while not runtime.scheduler.stopping and runtime.membership.is_expected(Atom(node)):
            with anyio.move_on_after(deadline - time.monotonic()) as scope:
                await runtime.scheduler.wait_for_progress()
            if scope.cancelled_caught:
                raise NoReplyError(f"the first connection to {node} was not established in time")

    # -- Monitors ---------------------------------------------------------------------------------

    def monitor(self, node: str, to: str) -> Monitor:
        """Monitor a process on another node; see `Node.monitor`."""
        self.route(node, None)
        destination = RemoteRef(Atom(node), "name", name_to_atom(to))
        ref = self.processes.new()
        monitor = Monitor(node, to, anyio.Event, partial(self._demonitor, ref))
        self.runtime.dispatch(inputs.Monitor(Atom(node), ref.term(), destination.term()))
        self.processes.monitors[ref.id] = monitor
        return monitor

    def monitored(self, effect: effects.Monitored) -> None:
        """Handle the outcome of a monitor request."""
        ref = RemoteRef.parse(effect.caller)
        monitor = self.processes.monitors.get(ref.id)
        if monitor is None:  # closed while the request was in flight
            self._cancel_remote_monitor(effect.peer, ref, effect.reference)
        elif effect.reference is not None:
            monitor.reference = effect.reference
        else:
            self.processes.end(ref)
            has_link = self.runtime.routes.link_to(effect.peer, None) is not None
            is_connected = has_link and not self.runtime.membership.is_lost_by(effect.peer)
            monitor._fire(Atom("noproc" if is_connected else "noconnection"))

    def _demonitor(self, ref: RemoteRef, monitor: Monitor) -> None:
        if not monitor.ended:
            self.processes.end(ref)
            monitor._fire(Atom("demonitored"))
            self._cancel_remote_monitor(monitor.peer, ref, monitor.reference)

    def _cancel_remote_monitor(self, peer: str, ref: RemoteRef, reference: Term) -> None:
        """Ask a peer to remove a monitor, if it has confirmed that monitor with a reference."""
        if reference is None:
            return
        with suppress(UnknownNodeError, NotConnectedError):  # the peer has already removed it
            self.runtime.dispatch(inputs.Demonitor(Atom(peer), ref.term(), reference))
        # The peer's response must not count as a dropped message.
        self.processes.discard_messages(ref)
        timeout_ns = int(REPLY_TIMEOUT_S * 1e9)
        self.runtime.scheduler.call_later(timeout_ns, partial(self.processes.end, ref))

    # -- Shutdown ---------------------------------------------------------------------------------

    def start_leaving(self) -> None:
        """Reject new messages, and queue those that other threads have sent so far."""
        self.leaving = True
        self.outbox.drain()

    def close_inboxes(self) -> None:
        """Close all current and future inboxes, so that no more messages are acknowledged."""
        self._closing = True
        self._closed_inboxes.stop_expiring()
        for inbox in list(self.inboxes.values()):
            inbox.close()

    def close(self) -> None:
        """Fail all pending requests and fire all monitors."""
        failure = NodeClosedError(f"{self.name} has stopped: its `async with` block has exited")
        self.ordering.close()
        self.processes.close(failure)


def _cancellation_frame(pending: PendingReply) -> bytes:
    return build_frame(encode(Forward(NAMES, (REFUSED, request_number(pending.tag))).term()))


def _is_reply(message: Term) -> bool:
    """Return whether a message is a tag and a value, like the replies to requests and calls."""
    return isinstance(message, tuple) and len(message) == 2


def require_ack_support(route: Route) -> None:
    """Raise `NotConnectedError` if a route's peer cannot acknowledge messages."""
    if not route.acknowledges:
        raise NotConnectedError(
            f"{route.peer} is an Erlang node with a partial view, and cannot acknowledge messages. "
            "Send with ack=False"
        )
