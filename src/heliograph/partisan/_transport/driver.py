# SPDX-License-Identifier: Apache-2.0
"""The I/O driver of the sans-I/O protocol core: feeds it inputs and executes its effects.

Everything here runs in the event loop's thread. Inputs and effects are handled synchronously; only
connecting to peers and writing the state file need separate tasks.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from functools import partial
from typing import Final

import anyio
from anyio.abc import TaskGroup

from heliograph._util.background import background_context
from heliograph._util.forks.sockets import close_in_children, transport_descriptors
from heliograph.partisan._local.event_reporter import EventReporter
from heliograph.partisan._protocol import effects, inputs
from heliograph.partisan._protocol.base_core import BaseCore
from heliograph.partisan._protocol.effects import Effect
from heliograph.partisan._protocol.inputs import Input, TimerKey
from heliograph.partisan._transport.connection_manager import (
    PEER_CLOSE_TIMEOUT_S,
    ConnectionManager,
)
from heliograph.partisan._transport.connection_table import ConnectionTable
from heliograph.partisan._transport.dialer import Dialer
from heliograph.partisan._transport.framing import build_frame
from heliograph.partisan._transport.link_context import LinkContext
from heliograph.partisan._transport.listening import Listeners
from heliograph.partisan._transport.loops import Loop
from heliograph.partisan._transport.node_setup import Services, Setup
from heliograph.partisan._transport.peer_admission import AdmissionControl
from heliograph.partisan._transport.receiving import Receiver
from heliograph.partisan._transport.refusal_warnings import RefusalWarnings
from heliograph.partisan._transport.routes import Routes
from heliograph.partisan._transport.scheduler import Scheduler
from heliograph.partisan._transport.statefile import StateFile
from heliograph.partisan._transport.timers import Timers
from heliograph.partisan._transport.tls import Certificates
from heliograph.partisan.errors import JoinError, MismatchError
from heliograph.partisan.wire import Atom, Term, encode
from heliograph.partisan.wire._messages import Gossip, Message, State

_MIN_CLOCK_STEP_NS: Final = 50_000_000
"""The smallest change of the wall clock that is followed. Windows's clocks tick every 16 ms."""


def measure_system_offset(loop: Loop) -> int:
    """Return the Unix time in nanoseconds at which the loop's monotonic clock was 0."""
    # A preemption between the two readings makes the difference too small.
    return max(time.time_ns() - loop.now() for _ in range(3))


class _FrameEncoder:
    """Encodes control messages, and caches membership frames because they go to many peers."""

    def __init__(self) -> None:
        self._latest_by_type: dict[type[Message], tuple[Term, bytes]] = {}

    def encode(self, message: Message) -> bytes:
        """Return the frame for a message."""
        if not isinstance(message, Gossip | State):
            return build_frame(encode(message.term()))
        cached_state, frame = self._latest_by_type.get(type(message), (None, b""))
        if cached_state is not message.state:
            frame = build_frame(encode(message.term()))
            self._latest_by_type[type(message)] = (message.state, frame)
        return frame


class Driver:
    """Assembles a node's transport, and runs the protocol on it. Created by `_services.lifecycle`.

    No component refers to the driver. Those that feed the protocol get `dispatch` as a callback.
    """

    def __init__(
        self,
        setup: Setup,
        tasks: TaskGroup,
        loop: Loop,
        core: BaseCore,
        listeners: Listeners,
        certificates: Certificates | None,
        state_file: StateFile,
        reporter: EventReporter,
        services: Services,
    ) -> None:
        scheduler = Scheduler(setup.name, loop, tasks)
        table = ConnectionTable(loop, setup.limits)
        routes = Routes(core, setup.channels, table.links, setup.limits.frame)
        admission = AdmissionControl(setup.admission, setup.limits, setup.tls)
        dialer = Dialer(
            setup, core, scheduler, table, admission, reporter, certificates, self.dispatch
        )
        manager = ConnectionManager(
            setup,
            core,
            scheduler,
            table,
            routes,
            dialer,
            admission,
            reporter,
            services,
            dispatch=self.dispatch,
            execute=self._execute,
            on_disconnect=self._on_disconnect,
        )
        receiver = Receiver(
            setup, core, scheduler, table, routes, manager, reporter, services, self._execute
        )

        self.setup: Setup = setup
        self.core: BaseCore = core
        self.listeners: Listeners = listeners
        self.state_file: StateFile = state_file
        self.scheduler: Scheduler = scheduler
        self.connections: ConnectionTable = table
        self.routes: Routes = routes
        self.dialer: Dialer = dialer
        self.connection_manager: ConnectionManager = manager
        self.receiver: Receiver = receiver
        self.link_context: LinkContext = LinkContext(
            setup, core, scheduler, table, manager, receiver, reporter
        )
        self._reporter = reporter
        self._services = services
        self._refusal_warnings = RefusalWarnings(
            core, scheduler, reporter, setup.limits.shutdown_timeout
        )
        self._encoder = _FrameEncoder()
        self._timers: Timers[TimerKey] = Timers(loop)
        # Timers restart each other, so they would stay in the span of the call that set the first.
        self._timer_context = background_context()
        # Peers that are down, but whose incoming connections may still have unread data.
        self._draining_peers: set[str] = set()

        core.trees.congested = table.is_congested
        close_in_children(self, Driver.file_numbers)

    # -- Lifecycle ---------------------------------------------------------------------------------

    async def begin(self) -> None:
        """Connect to the known members and start accepting connections."""
        if self.setup.faults is not None:
            self.setup.faults.begin(self.scheduler.now())
        self.scheduler.start()
        self._reporter.configured(self.setup.channels)
        self.dispatch(inputs.Start())
        # Accept last, because peers reconnect immediately after a restart and need a running node.
        await self.listeners.serve()

    async def stop(self, end: float) -> None:
        """Close all connections gracefully, after flushing their pending data.

        Connections still open shortly after `end`, an `anyio.current_time` timestamp, are aborted.
        `Task.cancel` and `asyncio.timeout` ignore shields, so they can cut any wait short, but the
        node still stops.
        """
        self.scheduler.mark_stopping()
        try:
            try:
                await self.listeners.close()
            finally:
                self.dispatch(inputs.Stop())
                self._timers.cancel_all()
                self.connection_manager.start_closing()
            timeout_s = max(end - anyio.current_time(), PEER_CLOSE_TIMEOUT_S)
            with anyio.move_on_after(timeout_s, shield=True):
                await self.connection_manager.finish_closing()
                await self.state_file.saved()
        finally:
            try:
                await self.connection_manager.abort_remaining()
            finally:
                self._mark_stopped()

    def _mark_stopped(self) -> None:
        self.dialer.abort()
        self.connections.cancel_abort_timers()
        self.scheduler.mark_stopped()
        self.routes.close()
        for effect in self.core.drop_all_undelivered():
            self._reporter.emit(effect)

    def file_numbers(self) -> Iterator[int]:
        """Yield the file descriptors of all sockets, which a forked child must close."""
        for listener, _ in self.listeners.opened.values():
            yield from listener.file_numbers
        for link in self.connections.links.values():
            yield from transport_descriptors(link.transport)

    # -- Inputs and effects ------------------------------------------------------------------------

    def dispatch(self, event: Input) -> None:
        """Pass an input to the protocol core and execute the resulting effects."""
        now = self.scheduler.now()
        system_offset = time.time_ns() - now
        if abs(system_offset - self.core.system_offset) > _MIN_CLOCK_STEP_NS:
            self._follow_clock_step(now)
        for effect in self.core.handle(event, now):
            self._execute(effect)

    def _follow_clock_step(self, now: int) -> None:
        """Report a step of the wall clock, unless a second measurement shows none."""
        offset = measure_system_offset(self.scheduler.loop)
        if abs(offset - self.core.system_offset) > _MIN_CLOCK_STEP_NS:
            self.core.handle(inputs.ClockStepped(offset), now)

    def _execute(self, effect: Effect) -> None:
        """Perform an I/O command, or pass a notification on to those who depend on it."""
        match effect:
            case effects.Write(number, message):
                self.connections.write(self._encoder.encode(message), number)
            case effects.WriteAll(numbers, message):
                self.connections.write(build_frame(encode(message.term())), *numbers)
            case effects.SetTimer() | effects.Dial() if self.scheduler.stopping:
                pass  # no new timers or connections during shutdown
            case effects.SetTimer(key, deadline):
                fire = partial(self._on_timer, key)
                self._timer_context.run(self._timers.set, key, deadline, fire)
            case effects.CancelTimer(key):
                self._timers.cancel(key)
            case effects.Dial():
                self.dialer.begin(effect, self.link_context.outgoing_link(effect))
            case effects.Hangup(number, reason):
                link = self.connections.links.get(number)
                if link is not None and link.side == "client" and not self.dialer.waits_for(link):
                    self._services.on_hangup(link)
                self.connection_manager.disconnect(number, reason)
            case effects.Transmit(peer, channel, _, messages, number, whole):
                link = self.connections.links.get(number)
                self.routes.transmit(peer, channel, messages, link, whole=whole)
            case effects.Persist(state):
                if self.state_file.keep(state):
                    self.scheduler.spawn(self.state_file.write)
            case effects.Deliver(target, message, source):
                self._services.deliver(source, target, message)
            case _:
                self._update_connections(effect)
                self._reporter.emit(effect)
                self._services.on_effect(effect)
                self.scheduler.notify_progress()

    def _on_timer(self, key: TimerKey) -> None:
        if key.kind == "keep_alive":
            self.link_context.count_transfer_as_activity(int(key.of))
        self.dispatch(inputs.Fired(key))

    # -- Notifications -----------------------------------------------------------------------------

    def _update_connections(self, effect: Effect) -> None:
        """Update connections and routes after a notification from the protocol."""
        match effect:
            case effects.Connected(number, peer, channel, dialled):
                self._on_connected(number, peer, channel, dialled=dialled)
            case effects.PeerLeft(spec):
                self.dialer.forget(spec.name)
                self.receiver.receipts.peer_left(spec.name)
                self.routes.left(spec.name)
            case effects.PeerUp(spec) if self.setup.manager.mesh:
                self.dialer.expect_connect_back(spec.name)
            case effects.PeerDown(spec, reason):
                self._on_peer_down(spec.name, reason)
            case effects.NeighborDown(spec):
                self.routes.changed(spec.name)
            case effects.ChannelDown(peer):
                self.routes.changed(peer)
            case effects.Forgotten(peer):
                self.routes.left(peer)
            case effects.Refused(peer):
                self._refusal_warnings.watch(effect)
                self.routes.wake_peer_senders(peer)
            case effects.NewIncarnation(peer):
                self.routes.wake_peer_senders(peer)
            case effects.Heartbeat(number, latency):
                link = self.connections.links.get(number)
                if link is not None:
                    self._reporter.heartbeat(link, latency)
            case effects.Mismatched(peer, "manager", local, remote):
                self.dialer.fail(peer, MismatchError("manager", local, remote))
            case effects.MembershipFull(peer):
                self.dialer.fail(peer, JoinError("the membership is full"))
            case _:
                pass

    def _on_connected(self, number: int, peer: Atom, channel: Atom, *, dialled: bool) -> None:
        """Record the peer and channel of a connection that has completed its handshake."""
        link = self.connections.links.get(number)
        if link is None:
            return
        link.peer = str(peer)
        link.channel = str(channel)
        if dialled:
            self.dialer.ended(link, None)
            self.routes.changed(peer)
            self.receiver.connected(peer)
            self._report_drained(peer)

    def _on_peer_down(self, peer: Atom, reason: str) -> None:
        self.routes.changed(peer)
        self._draining_peers.add(peer)
        may_have_unread_data = reason == "closed" and self.connections.is_connected_by(peer)
        if not may_have_unread_data:
            self._report_drained(peer)

    def _on_disconnect(self, peer: str) -> None:
        """Report that no further data can arrive from a peer."""
        self.receiver.ended(peer)
        self._services.on_disconnect(peer)
        self._report_drained(peer)

    def _report_drained(self, peer: str) -> None:
        """Report that all data from a peer that went down has been read."""
        if peer in self._draining_peers:
            self._draining_peers.discard(peer)
            self._services.on_effect(effects.PeerDrained(Atom(peer)))
