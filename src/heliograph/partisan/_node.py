# SPDX-License-Identifier: Apache-2.0
"""`Node`, the public API of a cluster node, and `BlockingNode`, its synchronous wrapper."""

from __future__ import annotations

import asyncio
import random
import threading
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial, wraps
from pathlib import Path
from types import TracebackType
from typing import Any, Concatenate, Self, overload

import anyio
lazy from anyio.abc import TaskGroup

from heliograph._util.background import outside_trace
from heliograph._util.flags import parse_flag_argument
from heliograph._util.public_classes import set_module
from heliograph.partisan._addresses import check_node_name, parse_address
from heliograph.partisan._channels import Channel, check_channels
from heliograph.partisan._cluster_secret import load_keyring
from heliograph.partisan._limits import Admission, Limits, as_tuple, check_seconds
from heliograph.partisan._local.event_reporter import EventReporter, addresses
from heliograph.partisan._local.inbox import Inbox, Overflow
from heliograph.partisan._local.membership_changes import (
    Change,
    ChangeKind,
    Changes,
    NodeMonitor,
    Subscription,
    Watchers,
)
from heliograph.partisan._managers import FullMesh, Manager, Static
from heliograph.partisan._protocol import ProtocolConfig
from heliograph.partisan._protocol.base_core import BaseCore
from heliograph.partisan._protocol.broadcast_handlers import BroadcastHandler
from heliograph.partisan._protocol.effects import (
    CallRequested,
    ChannelUp,
    Connected,
    Effect,
    LeftCluster,
    Mismatched,
    NeighborDown,
    NeighborUp,
    PeerDown,
    PeerJoined,
    PeerLeft,
    PeerUp,
)
from heliograph.partisan._services import exit_flush, lifecycle, shutdown
from heliograph.partisan._services.blocking import BlockingInbox, LoopThread
from heliograph.partisan._services.broadcasts import Broadcasts
from heliograph.partisan._services.call_thread import CallThread
from heliograph.partisan._services.calls import Calls
from heliograph.partisan._services.gauges import Gauges, GaugeSources, MemberGauges
from heliograph.partisan._services.lifecycle import JOIN_TIMEOUT_S
from heliograph.partisan._services.members import Connection, Member, connections_of
from heliograph.partisan._services.messaging import Messaging
from heliograph.partisan._services.processes import REPLY_TIMEOUT_S, Monitor
from heliograph.partisan._services.runtime import Runtime
from heliograph.partisan._services.sending import Sender
from heliograph.partisan._services.threaded_sending import ThreadedSender
from heliograph.partisan._transport.driver import Driver
from heliograph.partisan._transport.node_setup import Services, Setup
from heliograph.partisan._transport.statefile import StateFile
from heliograph.partisan._transport.tls import Tls
from heliograph.partisan.discovery import Source
from heliograph.partisan.discovery._backoff import DiscoveryConfig
from heliograph.partisan.discovery._discoverer import Discoverer
from heliograph.partisan.discovery._worker_directory import WorkerDirectory
from heliograph.partisan.errors import NameTakenError, NodeClosedError
from heliograph.partisan.wire import Atom
lazy from heliograph.partisan.faults import Faults
lazy from heliograph.poller import Poller

_DEFAULT_LISTEN = "127.0.0.1:0"
_WORKER_REDIAL_INTERVAL_S = 86_400.0  # rare, because discovery reconnects to the live workers
_MEMBER_CHANGES = frozenset({PeerJoined, PeerLeft, PeerUp, PeerDown, NeighborUp, NeighborDown})
_REACHABILITY_CHANGES = _MEMBER_CHANGES | {ChannelUp, LeftCluster}


@set_module("heliograph.partisan")
class Node:
    """A cluster node that listens for peers, joins a cluster and exchanges messages.

        async with Node("py1@127.0.0.1", channels=[Channel("data", 4)]) as node:
            orders = node.register("orders")
            await node.join("n1@127.0.0.1", "127.0.0.1:10200")
            await node.send("n1@127.0.0.1", "sink", b"hello")
            async for message in orders:
                ...

    In synchronous code, use `with` instead of `async with`. It returns a thread-safe
    `BlockingNode`, whose methods are called without `await`.

    The node runs on asyncio or Trio, in a task group of the task that enters it. Exiting the block
    closes its inboxes, rejects new calls, and waits up to `Limits.shutdown_timeout` for running
    calls and for acknowledgments. It then cancels its tasks, closes its sockets and subscriptions,
    and releases all blocked callers. The node remains a cluster member: peers see it as down, and
    reconnect when it restarts with the same name and address. Call `leave` to end the membership.

    Args:
        name: The node name, in the form `name@host`.
        listen: One or more `host:port` addresses to listen on. Port 0 selects a free port.
            Beyond loopback, entering the node raises `ListenError` unless it has a `secret`, `tls`
            or `Admission.networks`.
        advertise: The `host:port` addresses that peers should connect to, if they differ from
            `listen`. Host names are resolved once, at startup. By default, a node that listens on
            `0.0.0.0` or `[::]` advertises an address of this machine.
        channels: Additional channels. The default and membership channels always exist.
        secret: A shared key of at least 16 bytes that peers must prove they have. Defaults to the
            environment variable `HELIOGRAPH_CLUSTER_SECRET`. To rotate keys, pass a list: the node
            signs with the first key and accepts all of them.
        tls: Mutual TLS settings, or None for plaintext connections.
        admission: An allowlist of peers and networks. By default, any peer may connect.
        limits: Resource limits and shutdown timeouts.
        protocol: Protocol timing, such as the heartbeat interval and the reconnect backoff.
        state: Path of a file that persists the membership across restarts.
        discovery: Sources to poll for nodes to join, for as long as the node runs. See
            `heliograph.partisan.discovery`.
        discovery_config: Polling interval, backoff and limits for discovery.
        workers: A local directory through which the worker processes of one server find each
            other. Each node's name gets a unique number, so `web@host` becomes `web-1@host`.
            Entering the node waits until it is connected to the running workers. Without
            `discovery`, the manager defaults to `Static`. Unless you set discovery, a manager,
            addresses or access control, the workers use a secret from the directory. It must not
            be deleted while workers run. Not available on Windows.
        trace: What carries the trace context and baggage to other heliograph nodes. By default,
            calls and requests do. True also traces messages and broadcasts, with a span for each,
            and False sends no context.
        manager: The peer service manager, which determines the topology. Defaults to `FullMesh`.
            All nodes of a cluster must use the same kind.
        emulate_erlang: Whether to treat heliograph peers like Erlang nodes, so that messages are
            acknowledged individually and may be duplicated. Intended for comparisons and tests.
        causal_labels: Labels for causal delivery, which must be the same on all nodes. See `send`.
        faults: A fault injection script for tests. Pass the same object to every node; see
            `heliograph.partisan.faults`.
        rng: A seeded random number generator, for repeatable tests. Use a different seed for each
            node and each restart, because peers recognize a restart by a new random ID.

    Attributes:
        name: The node name.
        channels: All channels, sorted by name.
        limits: Resource limits and shutdown timeouts.
        manager: The peer service manager.

    Raises:
        ValueError: A name, address, channel or secret is invalid, or `state` is combined with a
            manager other than `FullMesh`.
        TypeError: An argument has the wrong type.
        ListenError: The `workers` directory can't be used.
    """

    def __init__(
        self,
        name: str,
        *,
        listen: str | Sequence[str] = _DEFAULT_LISTEN,
        advertise: str | Sequence[str] = (),
        channels: Iterable[Channel] = (),
        secret: str | bytes | Sequence[str | bytes] | None = None,
        tls: Tls | None = None,
        admission: Admission | None = None,
        limits: Limits | None = None,
        protocol: ProtocolConfig | None = None,
        state: Path | str | None = None,
        discovery: Iterable[Source] = (),
        discovery_config: DiscoveryConfig | None = None,
        workers: Path | str | None = None,
        trace: bool | None = None,
        emulate_erlang: bool = False,
        manager: Manager | None = None,
        faults: Faults | None = None,
        causal_labels: Iterable[str] = (),
        rng: random.Random | None = None,
    ) -> None:
        for parameter, value, expected in (
            ("tls", tls, Tls),
            ("admission", admission, Admission),
            ("limits", limits, Limits),
            ("protocol", protocol, ProtocolConfig),
            ("discovery_config", discovery_config, DiscoveryConfig),
            ("manager", manager, Manager),
        ):
            if not isinstance(value, expected | None):
                raise TypeError(f"invalid {parameter} {value!r}: expected {expected.__name__}")
        trace = parse_flag_argument(trace)
        sources = as_tuple(discovery)
        self._workers = None if workers is None else WorkerDirectory(check_node_name(name), workers)
        if self._workers is not None:
            name = self._workers.name
        only_joins_workers = workers is not None and manager is None and not sources
        if only_joins_workers:
            # A full mesh would keep a tombstone for every worker that the server has recycled.
            manager = Static([], interval=_WORKER_REDIAL_INTERVAL_S)
        self.name: str = check_node_name(name)
        self.channels: tuple[Channel, ...] = check_channels(as_tuple(channels))
        self.limits: Limits = limits or Limits()
        self.manager: Manager = manager or FullMesh()
        if state is not None and not self.manager.mesh:
            raise ValueError("state requires a full mesh: omit it with other managers")
        listen_addresses = [parse_address(address) for address in as_tuple(listen)]
        if not listen_addresses:
            raise ValueError("listen is empty: specify at least one host:port address")
        for address in as_tuple(advertise):
            parse_address(address, min_port=1)
        keyring = load_keyring(secret)
        # With any of these settings, other processes may be meant to connect.
        has_defaults = listen == _DEFAULT_LISTEN and not (keyring or tls or admission or advertise)
        if self._workers is not None and only_joins_workers and has_defaults:
            keyring = load_keyring(self._workers.secret, f"the secret in {workers}")
        config = protocol or ProtocolConfig()
        rng = rng or random.SystemRandom()
        self._setup = Setup(
            name=Atom(name),
            channels=self.channels,
            listen=listen_addresses,
            advertise=as_tuple(advertise),
            limits=self.limits,
            admission=admission or Admission(),
            tls=tls,
            protocol=replace(config, handshake_timeout=_handshake_timeout(config, self.limits)),
            emulate_erlang=emulate_erlang,
            faults=faults,
            manager=self.manager,
            random=rng,
            keyring=keyring,
        )
        self._watchers = Watchers()
        self._reporter = EventReporter(name, self._watchers)
        self._state_file = StateFile(
            None if state is None else Path(state), self._reporter.save_failed
        )
        self._broadcasts = Broadcasts(Atom(name), self.limits, self._reporter, traced=bool(trace))
        self._messaging = Messaging(
            Atom(name),
            self.limits,
            self._reporter,
            config.causal,
            as_tuple(causal_labels),
            rng,
        )
        self._sender = Sender(self._messaging, traced=trace)
        self._calls = Calls(self._messaging, traced=trace is None or trace)
        self._member_gauges = MemberGauges(has_workers=workers is not None)
        self._gauges = Gauges(
            self._gauge_sources,
            self._open_inboxes,
            self._member_gauges,
            self._watchers,
            self._reporter.peer_expiry,
            only_joins_workers=only_joins_workers,
        )
        self._pending_joins = lifecycle.PendingJoins()
        self._discoverer = Discoverer(
            self, sources, self._workers, discovery_config or DiscoveryConfig(), rng
        )
        self._entered = False
        self._is_displaced = False
        self._tasks: TaskGroup
        self._driver: Driver

    # -- Lifecycle --------------------------------------------------------------------------------

    async def __aenter__(self) -> Self:
        if self._entered:
            raise NodeClosedError(f"{self.name} was already used: create a new Node")
        if self._workers is not None:
            self._workers.check_process()
        self._entered = True
        self._tasks = anyio.create_task_group()
        await self._tasks.__aenter__()
        try:
            with outside_trace():
                await self._listen_and_discover()
        except BaseException as failure:
            await self._shut_down(failure)
            raise
        return self

    async def __aexit__(self, kind: object, failure: BaseException | None, trace: object) -> None:
        await self._shut_down(failure)

    def __enter__(self) -> BlockingNode:
        if asyncio._get_running_loop() is not None:
            raise RuntimeError("`with` would block the running event loop: use `async with`")
        self._blocking = BlockingNode(self).__enter__()
        return self._blocking

    def __exit__(
        self,
        kind: type[BaseException] | None,
        failure: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._blocking.__exit__(kind, failure, trace)

    async def _listen_and_discover(self) -> None:
        messaging = self._messaging
        services = Services(
            messaging.inboxes,
            messaging.recent_inboxes,
            messaging.deliver,
            self._broadcasts.hold,
            self._on_effect,
            messaging.peer_disconnected,
            messaging.hanging_up,
        )
        driver = await lifecycle.listening_driver(
            self._setup, self._tasks, self._state_file, self._reporter, services
        )
        self._driver = driver
        runtime = lifecycle.runtime_of(driver)
        messaging.begin(runtime, driver.core.remote)
        self._broadcasts.begin(runtime, driver.core.trees)
        await driver.begin()
        self._gauges.start_timer()
        await self._discoverer.start(runtime, driver.dialer, self._tasks)

    async def _shut_down(self, failure: BaseException | None) -> None:
        is_canceled = isinstance(failure, anyio.get_cancelled_exc_class())
        try:
            self._discoverer.stop()
            if self._messaging.has_started:
                await shutdown.stop(
                    self._driver,
                    self._messaging,
                    self._broadcasts,
                    self._calls,
                    is_canceled=is_canceled,
                )
            else:
                self._messaging.close_inboxes()
                self._broadcasts.close_inboxes()
        finally:
            if self._messaging.has_started:
                self._member_gauges.report_counts(self._runtime)
                self._member_gauges.report_reachability(self._runtime)
            self._gauges.stop()
            self._watchers.close()
            self._messaging.close()
            if self._workers is not None:
                self._workers.release()
            self._tasks.cancel_scope.cancel()
            # Hide the block's own exception from the task group, which would wrap it in an
            # ExceptionGroup. Pass on a cancellation, because a failed node task may have caused it.
            if failure is not None and is_canceled:
                await self._tasks.__aexit__(type(failure), failure, failure.__traceback__)
            else:
                await self._tasks.__aexit__(None, None, None)

    @property
    def _runtime(self) -> Runtime:
        return self._messaging.runtime

    @property
    def _core(self) -> BaseCore:
        return self._driver.core

    def _running_driver(self) -> Driver:
        self._messaging.running()  # raises unless the node is running
        return self._driver

    @property
    def running(self) -> bool:
        """Whether the node has started and not yet stopped."""
        return self._messaging.has_started and not self._driver.scheduler.stopped

    @property
    def has_full_view(self) -> bool:
        """Whether `members` returns the whole cluster (full mesh) rather than only neighbors."""
        return self._runtime.membership.overlay is None

    @property
    def listen_addrs(self) -> tuple[str, ...]:
        """The advertised addresses, with the ports that were actually bound."""
        return tuple(addresses(self._runtime.membership.own_spec))

    @property
    def save_error(self) -> OSError | None:
        """The error that prevents saving the state file, or None if there is none."""
        return self._state_file.failure

    def _on_effect(self, effect: Effect) -> None:
        if type(effect) in _MEMBER_CHANGES:
            self._member_gauges.report_counts(self._runtime)
        if type(effect) in _REACHABILITY_CHANGES:
            self._member_gauges.report_reachability(self._runtime)
        if type(effect) is PeerJoined:
            self._calls.renew_grace_period()
            self._is_displaced = False
        if type(effect) is LeftCluster:
            self._reporter.left(self._runtime.membership.own_spec)
        elif type(effect) is Connected:
            if self._workers is not None:
                self._workers.peer_connected()
            self._messaging.on_effect(effect)
        elif type(effect) is Mismatched and effect.setting == "name":
            if len(self._core.specs()) == 1:  # a node with the same name has displaced this one
                self._discoverer.stop()  # rejoining would make the two displace each other forever
                self._is_displaced = True
        elif type(effect) is CallRequested:
            self._calls.accept(effect)
        else:
            self._messaging.on_effect(effect)

    # -- Membership -------------------------------------------------------------------------------

    async def join(
        self,
        name: str,
        address: str | Sequence[str],
        *,
        timeout: float | None = None,
    ) -> None:
        """Join a cluster through one of its members, and wait until this node is a member.

            await a.join(b.name, b.listen_addrs)

        An unreachable node is retried until the timeout. In the meantime, messages sent to it
        with `ack=True` are queued. If it never responds, they are dropped and reported by
        `partisan.message.dropped` with the reason `departed`. Joining this node itself or an
        existing member does nothing.

        Args:
            name: The name of the node to contact.
            address: Its address as `host:port`, or several addresses, which are tried in turn.
            timeout: Seconds to wait, or `math.inf` for no limit. Defaults to 10.

        Raises:
            JoinError: The node is unreachable, has a different name, uses another protocol, or its
                membership is full.
            NodeClosedError: This node is not running, or stopped while joining.
            ValueError: The name or an address is invalid, or there is no address.
        """
        seconds = _timeout_or(JOIN_TIMEOUT_S, timeout)
        self._discoverer.resume()
        await self._pending_joins.join(self._running_driver(), name, address, seconds, "join")

    async def sync_join(
        self,
        name: str,
        address: str | Sequence[str],
        *,
        timeout: float | None = None,
    ) -> None:
        """Join like `join`, and also wait until all connections are up in both directions.

        From an Erlang node, one incoming connection is sufficient.

        Raises:
            JoinError: The join failed, or some connections were not established in time.
        """
        seconds = _timeout_or(JOIN_TIMEOUT_S, timeout)
        self._discoverer.resume()
        await self._pending_joins.join(self._running_driver(), name, address, seconds, "up")

    async def wait_joined(self, peers: int = 1, *, timeout: float | None = JOIN_TIMEOUT_S) -> None:
        """Wait until this node is connected to other members, such as those that discovery finds.

        Args:
            peers: The number of members to wait for. In an overlay, only neighbors count.
            timeout: Timeout in seconds, or None to wait indefinitely.

        Raises:
            JoinError: Too few members were connected in time.
            NodeClosedError: This node is not running, or stopped while waiting.
        """
        seconds = check_seconds("timeout", timeout)
        await lifecycle.wait_joined(self._messaging.running(), peers, seconds)

    async def flush(
        self,
        *,
        timeout: float | None = None,
    ) -> int:
        """Wait until all messages sent with `ack=True` so far are acknowledged.

        It also waits until other queued messages have been passed to their sockets, unless their
        receivers have stopped reading.

        Args:
            timeout: Timeout in seconds. Defaults to `Limits.flush_timeout`.

        Returns:
            The number of these messages that are still unacknowledged, which stay queued for
            retransmission, or that were dropped since the previous flush, as when their receiver
            leaves.

        Raises:
            NodeClosedError: The node is not running.
        """
        seconds = _timeout_or(self.limits.flush_timeout, timeout)
        return await shutdown.flush(self._running_driver(), seconds)

    async def leave(
        self,
        name: str | None = None,
        *,
        timeout: float | None = None,
    ) -> int:
        """Leave the cluster, or remove another node from it.

        While leaving, the node rejects new calls and requests. For up to `Limits.shutdown_timeout`,
        it lets running ones finish, and lets the application read its inboxes and subscriptions. It
        waits until peers have acknowledged its `ack=True` messages and have read all others. It
        then keeps running as a cluster of one, and its discovery pauses until the next `join`. A
        replacement with the same name receives the broadcasts that it had not read, or a `Gap`.

        Before removing another node, it waits for that node's acknowledgments, as long as the node
        is connected.

        Args:
            name: The node to remove. Defaults to this node.
            timeout: Seconds to wait in total. It doesn't extend `Limits.shutdown_timeout` for calls
                and inboxes. By default, the limit is `Limits.flush_timeout`, and a node that is
                leaving also gives up after `Limits.shutdown_timeout` without progress.

        Returns:
            The number of messages that were not acknowledged in time, or that a node which is down
            had not read. They are dropped and reported by `partisan.message.dropped` with the
            reason `departed`.

        Raises:
            UnknownNodeError: No member has this name.
            NodeClosedError: The node is not running.
        """
        driver = self._running_driver()
        seconds = _timeout_or(self.limits.flush_timeout, timeout)
        if name is None or name == self.name:
            self._discoverer.pause()
            explicit_seconds = None if timeout is None else seconds
            return await shutdown.leave(
                driver, self._messaging, self._broadcasts, self._calls, explicit_seconds
            )
        return await shutdown.remove_peer(driver, Atom(name), seconds)

    def members(self) -> list[Member]:
        """Return the cluster members, including this node, sorted by name."""
        return self._runtime.membership.members()

    def connections(self) -> list[Connection]:
        """Return all open connections, oldest first."""
        return connections_of(self._runtime.connections.links)

    def on_up(
        self, node: str | None, callback: Callable[[Change], object], *, channel: str | None = None
    ) -> Subscription:
        """Register a callback for when a peer, or one of its channels, comes up.

        Args:
            node: The peer's name, or None for all peers.
            callback: Called with the `Change`. It runs in the event loop and must not block.
            channel: A channel name, or None to watch the peer as a whole.

        Raises:
            TypeError: The callback is a coroutine function. Iterate over `changes` instead.
        """
        return self._watchers.on("up" if channel is None else "channel_up", node, channel, callback)

    def on_down(
        self, node: str | None, callback: Callable[[Change], object], *, channel: str | None = None
    ) -> Subscription:
        """Register a callback for when a peer, or one of its channels, goes down; see `on_up`."""
        kind: ChangeKind = "down" if channel is None else "channel_down"
        return self._watchers.on(kind, node, channel, callback)

    def changes(self) -> Changes:
        """Return a stream of all future membership and connectivity changes."""
        return self._watchers.stream(self.limits.events)

    def poll_with(self, poller: Poller, *, period: float | None = None) -> str:
        """Register gauges for the node's connections, inboxes and message queues with a poller.

        By default, the node reports the gauges that metrics record, every 10 seconds. A poller
        replaces that timer, and emits all gauges, even without metrics. Several nodes can share a
        poller. Remove the measurement after the node has stopped.

        Args:
            poller: The poller, which may run in the node's event loop or in its own thread.
            period: Polling interval in seconds. Defaults to the poller's.

        Returns:
            The name under which the measurement was added to the poller.
        """
        return self._gauges.poll_with(poller, period)

    def _gauge_sources(self) -> GaugeSources:
        return GaugeSources(self._runtime, self._core, self._driver.dialer)

    def _open_inboxes(self) -> list[Inbox]:
        return [*self._messaging.inboxes.values(), *self._broadcasts.inboxes()]

    # -- Broadcasts -------------------------------------------------------------------------------

    def subscribe(
        self,
        name: str,
        *,
        channel: str | None = None,
        capacity: int | None = None,
        overflow: Overflow = "wait",
        gaps: bool = False,
        replay: bool | None = None,
    ) -> Inbox:
        """Subscribe to a broadcast topic and return an inbox for messages from other nodes.

            news = node.subscribe("news")
            await node.broadcast("news", b"hello")

        Messages are deduplicated, whichever path they take. A topic can have several inboxes, each
        of which gets its own copy of every message. You can subscribe before entering the node.

        After a graceful restart, as many subscriptions resume as the predecessor had, including
        those that it closed in its last minute. They all resume at the earliest unread message. One
        that opens over five minutes after the node's start gets a `Gap` instead of that backlog.

        Args:
            name: The topic. On an Erlang node, this is the handler's module name.
            channel: The channel on which this node forwards the topic, or None for the default.
            capacity: Maximum number of buffered messages. Defaults to `Limits.inbox`.
            overflow: The policy for a full inbox; see `Overflow`.
            gaps: Whether the inbox yields a `Gap` when messages were missed or dropped. Missed
                messages are always counted in `Inbox.dropped` and by `partisan.broadcast.gap`.
            replay: Which earlier messages the inbox gets. By default, it resumes where a gracefully
                stopped predecessor did, or yields a `Gap`. Without one, it gets the recent messages
                that the node fetches after this call. True also yields the node's cache, and recent
                messages that the predecessor has read or sent. False accepts nothing that was sent
                before this call. It relies on synchronized clocks, and counts the ignored messages
                in `Inbox.skipped`.

        Raises:
            NameTakenError: The topic has a custom handler on this node.
            ValueError: The topic, the capacity, the overflow policy or `replay` is invalid.
        """
        return self._broadcasts.subscribe(
            name, channel, capacity, overflow, gaps=gaps, replay=replay
        )

    def handle_broadcasts(self, name: str, handler: BroadcastHandler) -> None:
        """Register a custom broadcast handler, as in `partisan_plumtree_broadcast`.

        Args:
            name: The topic. On an Erlang node, this is the handler's module name.
            handler: Decides which messages are new, and supplies those that peers have missed.

        Raises:
            NameTakenError: The topic already has a handler or an open inbox on this node.
        """
        self._broadcasts.add(name, handler)

    async def broadcast(self, name: str, message: Any) -> None:
        """Publish a message to all other nodes that subscribe to a topic.

        The message goes directly to every member of a fully connected mesh, and otherwise along the
        Plumtree tree. A node that misses it requests it from a neighbor. This method returns once
        the message is queued for the next hops. Slow neighbors apply backpressure for up to one
        second, and then fetch the message later; a shutdown waits `Limits.shutdown_timeout` for
        that. Right after startup, the method first waits for discovery to find a peer or to finish
        its first poll.

        Args:
            name: The topic. This node doesn't have to subscribe to it.
            message: Any term or, with a custom handler, the argument of its `broadcast_data`.

        Raises:
            EncodeError: The message is not a valid term, or exceeds the frame size limit.
            NameTakenError: Another process has joined with this node's name, which has removed
                this node from the cluster. This holds until it joins again.
            NodeClosedError: The node is not running.
        """
        await self._discoverer.wait_for_first_poll(self._messaging.running())
        if self._is_displaced:
            raise NameTakenError(
                f"another process has joined as {self.name}, so this node's broadcasts would reach"
                " nobody: give each process a unique node name"
            )
        await self._broadcasts.broadcast(self._messaging.running(), name, message)

    # -- Messages ---------------------------------------------------------------------------------

    def register(
        self, name: str, *, capacity: int | None = None, overflow: Overflow = "wait"
    ) -> Inbox:
        """Register a name on this node and return an inbox for the messages sent to it.

        Register before entering the node, so that no message arrives for an unknown name.

        Args:
            name: The name to register.
            capacity: Maximum number of buffered messages. Defaults to `Limits.inbox`, and then
                `Limits.inbox_bytes` applies too.
            overflow: The policy for a full inbox; see `Overflow`.

        Raises:
            NameTakenError: The name is already registered.
            ValueError: The name, the capacity or the overflow policy is invalid.
        """
        return self._messaging.register(name, capacity, overflow)

    async def send(
        self,
        node: str,
        name: Any,
        message: Any,
        *,
        channel: str | None = None,
        partition_key: int | None = None,
        ack: bool = False,
        retransmission: bool = True,
        ttl: int | None = None,
        transitive: bool = False,
        causal: str | None = None,
        timeout: float | None = None,
    ) -> None:
        """Send a message to a registered name on a node, and return once it is queued.

        This method applies backpressure: it waits while the connection's send buffer is full or
        too many messages are unacknowledged, so a sender can't outpace its receiver for long.

        Args:
            node: The destination node, which may be this node.
            name: A name registered on that node, or a remote reference.
            message: Any term; see `heliograph.partisan.wire`.
            channel: The channel name. None or an unknown name selects the default channel.
            partition_key: Messages with the same key use the same connection and stay in order.
                Without `ack`, that only holds until one of the channel's connections fails.
                With None, connections are used round-robin.
            ack: Whether to retain and retransmit the message until the receiver acknowledges it.
                A message to this node itself is not retained, so its name must be registered.
            retransmission: With `ack=True`, pass False to request an acknowledgment without
                retaining or retransmitting the message.
            ttl: Maximum number of hops after the first, for a transitive message. Defaults to
                `RelayConfig.ttl`.
            transitive: Whether heliograph members relay the message if there is no direct
                connection. Ignored with `ack=True`, because such messages wait for a connection.
            causal: One of the node's causal labels. The message is delivered after every message
                with this label that causally precedes it. Combine it with `ack=True`, because a
                lost message delays later ones by up to `CausalConfig.max_wait`.
            timeout: Seconds to wait until the message is queued, or None to wait indefinitely.
                After 5 seconds, a warning that names the peer is logged.

        Raises:
            NoReplyError: The message could not be queued within the timeout.
            UnknownNodeError: No member has this name.
            NotConnectedError: There is no connection, and the message would not be retransmitted.
            EncodeError: The message is not a valid term, would not arrive unchanged, or exceeds the
                frame size limit.
            NodeClosedError: The node is not running.
            LocalError: With `ack=True`, the destination is an unknown name on this node.
            ValueError: `ttl` is less than 1, the causal label is unknown, or the name is `true` or
                `false`.
        """
        if ttl is not None and ttl < 1:
            raise ValueError(f"ttl is {ttl}; it must be at least 1")
        await self._sender.send(
            node,
            name,
            message,
            channel,
            partition_key,
            ack=ack,
            retransmission=retransmission,
            transitive=transitive,
            ttl=ttl,
            causal=causal,
            seconds=None if timeout is None else check_seconds("timeout", timeout),
        )

    def try_send(
        self,
        node: str,
        name: Any,
        message: Any,
        *,
        channel: str | None = None,
        partition_key: int | None = None,
        ack: bool = False,
    ) -> bool:
        """Send a message without waiting; see `send` for the arguments.

        Returns:
            True if the message was queued. False if the connection's send buffer is full, too many
            messages are unacknowledged, or its order depends on a connection that is opening.

        Raises:
            UnknownNodeError: No member has this name.
            NotConnectedError: There is no connection, and `ack` is False.
            EncodeError: See `send`.
            NodeClosedError: The node is not running.
        """
        return self._sender.try_send(node, name, message, channel, partition_key, ack=ack)

    async def request(
        self,
        node: str,
        name: Any,
        message: Any,
        *,
        channel: str | None = None,
        timeout: float | None = None,
    ) -> Any:
        """Send a request and return the reply.

        On an Erlang node, a `partisan_gen_server` receives the request as a call. On a heliograph
        node, the inbox yields a `Request` to reply to, unless it has timed out or was canceled
        before it is received.

        Args:
            node: The destination node.
            name: A name registered on that node.
            message: Any term.
            channel: The channel name, or None for the default channel.
            timeout: Seconds to wait for the reply, or `math.inf` for no limit. Defaults to 5.

        Raises:
            RequestRejectedError: The node is shutting down, or has just closed the inbox. If this
                or one of the next three errors has `may_have_started` False, a retry is safe.
            NoReplyError: The request timed out.
            NotConnectedError: The node is not connected, or disconnected before it replied.
            UnknownNodeError: No member has this name.
            EncodeError: The message is not a valid term, or exceeds the frame size limit.
        """
        return await self._sender.request(
            node, name, message, channel, _timeout_or(REPLY_TIMEOUT_S, timeout)
        )

    async def call(
        self,
        node: str,
        module: str,
        function: str,
        arguments: Iterable[Any] = (),
        *,
        channel: str | None = None,
        timeout: float | None = None,
    ) -> Any:
        """Call a function on another node (RPC) and return its result.

        As with `partisan_rpc:call`, any function of an Erlang node can be called. A heliograph node
        only exposes the functions passed to `serve`, and doesn't start one for a call that it knows
        to have timed out or been canceled.

        Args:
            node: The destination node.
            module: The module name.
            function: The function name.
            arguments: A list of positional arguments, each of which may be any term.
            channel: The channel name, or None for the default channel.
            timeout: Seconds to wait for the result, or `math.inf` for no limit. Defaults to 5. The
                other node stops waiting for the function after an hour at most.

        Raises:
            CallError: The function failed or does not exist, or the node is shutting down. If this
                or one of the next three errors has `may_have_started` False, a retry is safe.
            NoReplyError: The call timed out.
            NotConnectedError: The node is not connected, or disconnected before it replied.
            UnknownNodeError: No member has this name.
            EncodeError: An argument is not a valid term, or the call exceeds the frame size limit.
            TypeError: `arguments` is a string, bytes, a mapping or a set instead of a list.
        """
        if isinstance(arguments, str | bytes | bytearray | Mapping | set | frozenset):
            raise TypeError(
                f"arguments must be a list, got {type(arguments).__name__}: pass [value] for a"
                " single argument"
            )
        return await self._calls.call(
            node, module, function, arguments, channel, _timeout_or(REPLY_TIMEOUT_S, timeout)
        )

    def serve(self, module: str, function: str, call: Callable[..., Any]) -> Subscription:
        """Expose a function to remote calls until the returned subscription is closed.

        Args:
            module: The module name that callers use.
            function: The function name that callers use.
            call: The function. It receives terms and returns a term. A coroutine function is
                canceled at the caller's timeout. A regular function runs in the event loop and must
                not block, except on a blocking node, which runs such functions one at a time on a
                dedicated thread. Exceptions reach the caller as `CallError`.

        Raises:
            NameTakenError: A function is already served under this name.
        """
        return self._calls.serve(module, function, call)

    def monitor(self, node: str, name: str) -> Monitor:
        """Monitor a registered name on another node.

        The monitor fires when the inbox is closed, the Erlang process exits, or the node goes down.
        To monitor a whole node, use `monitor_node`.

        Raises:
            NotConnectedError: There is no connection to the node.
            UnknownNodeError: No member has this name.
        """
        return self._messaging.monitor(node, name)

    def monitor_node(self, node: str) -> NodeMonitor:
        """Create a one-shot monitor that reports when and why a node goes down.

        A node is down if this node has no connection to it. If it is already down, the monitor
        fires immediately, as in Erlang's Partisan. To be notified every time, use `on_down` or
        `changes`.

        Args:
            node: The node name. A monitor of this node itself fires at shutdown.

        Raises:
            NodeClosedError: This node is not running.
        """
        membership = self._messaging.running().membership
        is_connected = membership.is_connected(Atom(node)) and membership.is_member(Atom(node))
        return self._watchers.monitor(node, connected=is_connected or node == self.name)


@overload
def _blocking_version_of[**P, T](
    method: Callable[Concatenate[Node, P], Awaitable[T]],
) -> Callable[[Callable[[BlockingNode], None]], Callable[Concatenate[BlockingNode, P], T]]: ...
@overload
def _blocking_version_of[**P, T](
    method: Callable[Concatenate[Node, P], T],
) -> Callable[[Callable[[BlockingNode], None]], Callable[Concatenate[BlockingNode, P], T]]: ...
def _blocking_version_of(method: Callable[..., Any]) -> Callable[[Any], Callable[..., Any]]:
    """Return a decorator that replaces a placeholder with a blocking version of a `Node` method."""

    @wraps(method)
    def wrapper(self: BlockingNode, *args: Any, **kwargs: Any) -> Any:
        return self.run(method, self.node, *args, **kwargs)

    return lambda _: wrapper


@set_module("heliograph.partisan")
class BlockingNode(LoopThread):
    """A synchronous, thread-safe node, as returned by `with Node(...) as node`.

    The node runs in a background event loop thread. Each method blocks, and takes the same
    arguments and raises the same exceptions as its counterpart in `Node`. When the `with` block
    exits, calls that are still blocked raise `NodeClosedError`, and iteration over inboxes stops.

    `send`, `try_send` and `broadcast` may return before the node's thread has the message, so call
    `flush` before `os._exit`. At a normal exit, a node that is still open flushes for up to
    `Limits.shutdown_timeout`.

    Attributes:
        node: The underlying `Node`. Use `run` to call its other methods.
    """

    def __init__(self, node: Node) -> None:
        super().__init__(node)
        self.node: Node = node
        self._call_thread = CallThread(f"partisan calls {node.name}")
        self._callback_thread = CallThread(f"partisan callbacks {node.name}")
        if not node._entered:
            node._calls.thread = self._call_thread
        self._threaded_sender: ThreadedSender

    def __enter__(self) -> Self:
        super().__enter__()
        self._threaded_sender = ThreadedSender(
            self.node._messaging,
            self.node._sender,
            self.node._broadcasts,
            self._loop.call_soon_threadsafe,
        )
        exit_flush.register(self.node._driver, self.node._reporter, self._loop)
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        failure: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.node._messaging.stopping_thread = threading.current_thread()
        try:
            super().__exit__(kind, failure, trace)
        finally:
            exit_flush.unregister(self.node._driver)
            self._call_thread.stop(self.node._calls.remaining_grace_period())
            self._callback_thread.stop(self.node._calls.remaining_grace_period())

    @property
    def name(self) -> str:
        """The node name."""
        return self.node.name

    @property
    def listen_addrs(self) -> tuple[str, ...]:
        """The advertised addresses, with the ports that were actually bound."""
        return self.node.listen_addrs

    @_blocking_version_of(Node.join)
    def join(self) -> None:
        """Blocking version of `Node.join`."""

    @_blocking_version_of(Node.sync_join)
    def sync_join(self) -> None:
        """Blocking version of `Node.sync_join`."""

    @_blocking_version_of(Node.wait_joined)
    def wait_joined(self) -> None:
        """Blocking version of `Node.wait_joined`."""

    @_blocking_version_of(Node.members)
    def members(self) -> None:
        """Blocking version of `Node.members`."""

    @_blocking_version_of(Node.connections)
    def connections(self) -> None:
        """Blocking version of `Node.connections`."""

    def send(
        self,
        node: str,
        name: Any,
        message: Any,
        *,
        channel: str | None = None,
        partition_key: int | None = None,
        ack: bool = False,
        retransmission: bool = True,
        ttl: int | None = None,
        transitive: bool = False,
        causal: str | None = None,
        timeout: float | None = None,
    ) -> None:
        """Send a message, and return once it is queued; see `Node.send`.

        While there is capacity, this doesn't wait for the node's thread, unless the message is
        local, causal, transitive, traced or sent with `retransmission=False`.
        """
        self.check_running()
        if timeout is not None:
            check_seconds("timeout", timeout)
        if (
            retransmission
            and not transitive
            and ttl is None
            and causal is None
            and self._threaded_sender.try_send(node, name, message, channel, partition_key, ack=ack)
        ):
            return
        self.run(
            self.node.send,
            node,
            name,
            message,
            channel=channel,
            partition_key=partition_key,
            ack=ack,
            retransmission=retransmission,
            ttl=ttl,
            transitive=transitive,
            causal=causal,
            timeout=timeout,
        )

    def try_send(
        self,
        node: str,
        name: Any,
        message: Any,
        *,
        channel: str | None = None,
        partition_key: int | None = None,
        ack: bool = False,
    ) -> bool:
        """Send a message unless that would have to wait; see `Node.try_send`."""
        self.check_running()
        if self._threaded_sender.try_send(node, name, message, channel, partition_key, ack=ack):
            return True
        try_send = partial(
            self.node.try_send, channel=channel, partition_key=partition_key, ack=ack
        )
        return self.run(try_send, node, name, message)

    @_blocking_version_of(Node.request)
    def request(self) -> None:
        """Blocking version of `Node.request`."""

    @_blocking_version_of(Node.call)
    def call(self) -> None:
        """Blocking version of `Node.call`."""

    @_blocking_version_of(Node.serve)
    def serve(self) -> None:
        """Blocking version of `Node.serve`."""

    def broadcast(self, name: str, message: Any) -> None:
        """Publish a message to a topic, and return once it is queued; see `Node.broadcast`."""
        self.check_running()
        is_ready = self.node._discoverer.has_polled and not self.node._is_displaced
        if not (is_ready and self._threaded_sender.try_broadcast(name, message)):
            self.run(self.node.broadcast, name, message)

    @_blocking_version_of(Node.flush)
    def flush(self) -> None:
        """Blocking version of `Node.flush`."""

    def leave(self, name: str | None = None, *, timeout: float | None = None) -> int:
        """Leave the cluster, or remove another node from it; see `Node.leave`."""
        self.node._messaging.stopping_thread = threading.current_thread()
        return self.run(self.node.leave, name, timeout=timeout)

    def on_up(
        self, node: str | None, callback: Callable[[Change], object], *, channel: str | None = None
    ) -> Subscription:
        """Register a callback for when a peer, or one of its channels, comes up; see `Node.on_up`.

        Callbacks run one at a time on a dedicated thread, so they may block and use the node. A
        call that is already queued still runs after its subscription is closed.
        """
        deferred = self._callback_thread.deferring(callback, self.node.limits.events)
        return self.run(self.node.on_up, node, deferred, channel=channel)

    def on_down(
        self, node: str | None, callback: Callable[[Change], object], *, channel: str | None = None
    ) -> Subscription:
        """Register a callback for when a peer, or one of its channels, goes down; see `on_up`."""
        deferred = self._callback_thread.deferring(callback, self.node.limits.events)
        return self.run(self.node.on_down, node, deferred, channel=channel)

    def register(
        self, name: str, *, capacity: int | None = None, overflow: Overflow = "wait"
    ) -> BlockingInbox:
        """Register a name and return its inbox; see `Node.register`."""
        inbox = self.run(self.node.register, name, capacity=capacity, overflow=overflow)
        return BlockingInbox(self, inbox)

    def subscribe(
        self,
        name: str,
        *,
        channel: str | None = None,
        capacity: int | None = None,
        overflow: Overflow = "wait",
        gaps: bool = False,
        replay: bool | None = None,
    ) -> BlockingInbox:
        """Subscribe to a broadcast topic and return its inbox; see `Node.subscribe`."""
        inbox = self.run(
            self.node.subscribe,
            name,
            channel=channel,
            capacity=capacity,
            overflow=overflow,
            gaps=gaps,
            replay=replay,
        )
        return BlockingInbox(self, inbox)


def _handshake_timeout(config: ProtocolConfig, limits: Limits) -> int:
    """Return the handshake timeout that was set, or the shorter one if both were, in ns."""
    limit_ns = int(limits.handshake * 1e9)
    if config.handshake_timeout == ProtocolConfig().handshake_timeout:
        return limit_ns
    if limits.handshake == Limits().handshake:
        return config.handshake_timeout
    return min(config.handshake_timeout, limit_ns)


def _timeout_or(default: float, timeout: float | None) -> float:
    return default if timeout is None else check_seconds("timeout", timeout)
