# SPDX-License-Identifier: Apache-2.0
"""The discovery loop, which polls sources and joins the nodes that they list.

Each source is polled by its own task. If a poll fails, finds no other node, or finds one that can't
be joined yet, it is retried with exponential backoff. Otherwise, the next poll follows after the
regular interval. Polling continues until the node stops, because a cluster may start later, or
split and restart elsewhere.

Addresses of this node and of reachable members are skipped. The others are queried concurrently
for their node names. A node is then joined unless it is this node, is a member that is reachable or
already being dialed at that address, or has a different name than the source specified. Joins are
sequential, because the first one may already introduce the remaining nodes.

A node with a partial view only joins while it has no neighbors. After that, it passes one unknown
node per poll to its overlay, as long as its views have capacity. This reconnects a part of the
cluster that has restarted at addresses that no other node knows. When the node loses its last
neighbor, it polls without waiting for the interval.

`Static` nodes and `ClientServer` servers join every listed node, because they don't learn of nodes
from their neighbors. A client only needs one server, and can't tell which listed nodes are servers.

The same rules select the workers to join from a `WorkerDirectory`. It is local and its names are
reliable, so it is polled often, without backoff, name queries or events. Workers are joined
concurrently, so that one that hangs doesn't delay the others.
"""

from __future__ import annotations

import inspect
import logging
import math
import ssl
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from enum import Enum, auto
from itertools import count
from typing import Final, Protocol
lazy from random import Random

import anyio
import anyio.lowlevel
from anyio.streams.tls import TLSStream
lazy from anyio.abc import ByteStream, TaskGroup

from heliograph import Error, Ok
from heliograph.erlang.errors import reason_of
from heliograph.partisan._addresses import resolve
from heliograph.partisan._managers import ClientServer, Static
from heliograph.partisan._services.callbacks import call_guarded, describe_error
from heliograph.partisan._transport.dial_failures import DialFailure, Stage
from heliograph.partisan._transport.sockets import CONNECTION_ERRORS, close, connected_stream
from heliograph.partisan.discovery._backoff import DiscoveryConfig, PollSchedule
from heliograph.partisan.discovery._sources import Found, Source
from heliograph.partisan.discovery._worker_directory import WorkerDirectory
from heliograph.partisan.errors import AuthenticationError, DecodeError, FrameError, PartisanError
from heliograph.partisan.events import DISCOVERY_ATTEMPT, DISCOVERY_CONTACT, DISCOVERY_ISOLATED
from heliograph.partisan.overlay import Overlay
from heliograph.partisan.wire import Atom, FrameReader, ListenAddr, NodeSpec, decode
from heliograph.partisan.wire._authentication import MAGIC, challenger_name
from heliograph.partisan.wire._messages import Hello, parse
lazy from heliograph.partisan._services.members import Member
lazy from heliograph.partisan._services.runtime import Runtime
lazy from heliograph.partisan._transport.dialer import Dialer

_log: Final = logging.getLogger("heliograph.partisan")
_MAX_HELLO_BYTES: Final = 4_096  # a node name has at most 255 characters
_CLOSE_GRACE_S: Final = 0.5
"""How long a canceled query still waits for the peer's first data before it closes."""
_MIN_POLL_DELAY_S: Final = 0.01
"""Keeps a source that constantly reports changes from blocking the event loop."""
_ISOLATION_WARNING_S: Final = 30.0
"""How long a node may be alone, as the first of its cluster, before a failure is a warning."""
_WORKER_POLL_INTERVAL_S: Final = 0.5
_WORKER_JOIN_TIMEOUT_S: Final = 2.0
"""Bounds how long a hung worker delays the start of a new one."""
_WORKER_REPLACEMENT_GRACE_S: Final = 20.0
"""How long an exited worker remains a member. Nodes on other hosts can't tell it from a failed
peer, so this must stay well below the minute after which an unreachable peer triggers an alert."""


class _State(Enum):
    ACTIVE = auto()
    PAUSED = auto()  # the node has left its cluster on purpose
    STOPPED = auto()


class DiscoveringNode(Protocol):
    """The part of `Node` that discovery depends on."""

    name: str

    @property
    def listen_addrs(self) -> tuple[str, ...]:
        """The advertised addresses."""

    def members(self) -> Sequence[Member]:
        """Return the known members."""

    async def join(self, name: str, address: str, *, timeout: float) -> None:  # noqa: ASYNC109 - as in `Node`
        """Join a node."""

    async def sync_join(self, name: str, address: str, *, timeout: float) -> None:  # noqa: ASYNC109 - as in `Node`
        """Join a node, and wait for the connections in both directions."""

    async def leave(self, name: str) -> int:
        """Remove a node."""


class Discoverer:
    """Polls the discovery sources of a node, and joins the nodes that they list."""

    def __init__(
        self,
        node: DiscoveringNode,
        sources: Iterable[Source],
        workers: WorkerDirectory | None,
        config: DiscoveryConfig,
        random: Random,
    ) -> None:
        self._node = node
        self._sources = [*sources]
        untyped_sources: list[object] = [*self._sources]  # untyped callers can pass anything
        for source in untyped_sources:
            if isinstance(source, str):
                raise TypeError(
                    f"invalid discovery source {source!r}: use ListSource([{source!r}])"
                )
            if not isinstance(source, Source):
                raise TypeError(f"invalid discovery source {source!r}: expected a Source")
            if not hasattr(source, "text"):
                raise TypeError(f"invalid discovery source {type(source).__name__}: set its `text`")
        self._config = config
        self._random = random
        self._workers = workers
        self._joining_workers: set[Found] = set()
        self._scope: anyio.CancelScope | None = None  # set by `_run`
        self._state = _State.ACTIVE
        self._runtime: Runtime
        self._dialer: Dialer
        self._unpolled = len(self._sources)  # sources whose first poll is not yet complete

    async def start(self, runtime: Runtime, dialer: Dialer, tasks: TaskGroup) -> None:
        """Poll in `tasks` until `stop` is called. Return once the running workers are joined."""
        self._runtime = runtime
        self._dialer = dialer
        tasks.start_soon(self._run)
        if self._workers is not None:
            self._set_state(_State.ACTIVE)
            # Join all of them even with a partial view. Otherwise, workers that start concurrently
            # could form separate clusters.
            async with anyio.create_task_group() as joins:
                self._join_workers(self._select(await self._workers.find(), None), None, joins)
            name = f"partisan workers {self._node.name}"
            tasks.start_soon(self._poll_workers, self._workers, tasks, name=name)

    async def _run(self) -> None:
        if self._state is _State.STOPPED:
            return
        self._join_lock = anyio.Lock()
        self._warn_at = anyio.current_time() + _ISOLATION_WARNING_S
        with anyio.CancelScope() as self._scope:
            async with anyio.create_task_group() as tasks:
                for source in self._sources:
                    tasks.start_soon(
                        self._poll_forever, source, name=f"partisan discovery {source.text}"
                    )

    def pause(self) -> None:
        """Join no nodes until `resume` is called, and keep other workers from joining this one."""
        self._set_state(_State.PAUSED)

    def resume(self) -> None:
        """Undo `pause`."""
        if self._state is _State.PAUSED:
            self._set_state(_State.ACTIVE)

    def stop(self) -> None:
        """Stop polling permanently."""
        self._set_state(_State.STOPPED)
        self._unpolled = 0
        if self._scope is not None:
            self._scope.cancel()

    def _set_state(self, state: _State) -> None:
        if self._state is _State.STOPPED:
            return
        self._state = state
        if self._workers is None:
            return
        if state is _State.ACTIVE:
            self._workers.publish(self._node.listen_addrs[0])
        else:
            self._workers.withdraw()

    @property
    def has_polled(self) -> bool:
        """Whether `wait_for_first_poll` would return immediately."""
        return self._unpolled <= 0

    async def wait_for_first_poll(self, runtime: Runtime) -> None:
        """Wait until the node has a neighbor, or has tried all nodes that its sources list.

        The wait is limited to `DiscoveryConfig.timeout`, and only happens during startup.
        """
        if self.has_polled:
            return
        with anyio.move_on_after(self._config.timeout):
            while self._unpolled > 0 and not runtime.membership.neighbors():
                await runtime.scheduler.wait_for_progress()
        self._unpolled = 0

    async def _poll_forever(self, source: Source) -> None:
        schedule = PollSchedule(self._config, self._random)
        for polls in count():
            candidates = None if self._state is _State.PAUSED else await self._poll(source)
            joined = candidates is not None and await self._join_all(source, candidates)
            if joined and len(self._node.members()) == 1:
                self._log_failure("%s lists no other node", source.text)
            if not polls:
                self._unpolled -= 1
                self._runtime.scheduler.notify_progress()
            delay = schedule.next_delay(succeeded=joined and len(self._node.members()) > 1)
            await self._wait_for_next_poll(source, delay)

    async def _wait_for_next_poll(self, source: Source, delay: float) -> None:
        """Wait for `delay` seconds, a change in the source, or the loss of the last neighbor."""
        async with anyio.create_task_group() as waits:
            waits.cancel_scope.deadline = anyio.current_time() + delay
            if self._has_overlay_neighbors:
                waits.start_soon(self._cancel_when_isolated, waits.cancel_scope)
            changed = await call_guarded(source.changed, (), delay)
            if isinstance(changed, Error):
                reason = describe_error(changed.reason)
                _log.info("%s: %s: %s", self._node.name, source.text, reason)
                await anyio.sleep_forever()
            await anyio.sleep(_MIN_POLL_DELAY_S)
            waits.cancel_scope.cancel()

    async def _cancel_when_isolated(self, scope: anyio.CancelScope) -> None:
        while self._has_overlay_neighbors:  # noqa: ASYNC110 - limits the polls if a neighbor flaps
            await anyio.sleep(self._config.backoff)
        scope.cancel()

    async def _poll(self, source: Source) -> list[Found] | None:
        """Poll a source once and return its nodes, or None if it failed."""
        with DISCOVERY_ATTEMPT(node=self._node.name, source=source.text) as span:
            seconds = self._config.timeout
            result = await call_guarded(self._find, [source], seconds)
            if result is None:
                result = Error(TimeoutError(f"timed out after {seconds:g} s"))
            if isinstance(result, Error):
                span.measurements["found"] = 0
                span.metadata["result"] = result
                self._log_failure(
                    "discovery by %s failed: %s", source.text, describe_error(result.reason)
                )
                return None
            span.measurements["found"] = len(result.value)
            span.metadata["result"] = Ok(None)
        nodes: list[Found] = result.value
        return nodes

    async def _find(self, source: Source) -> list[Found]:
        """Return the valid nodes that a source lists. A custom source may return anything."""
        result: object = source.find()
        if inspect.isawaitable(result):
            result = await result
        if isinstance(result, str) or not isinstance(result, Iterable):
            raise TypeError(f"find() returned {type(result).__name__}: expected a list of Found")
        nodes = []
        for item in result:
            address = getattr(item, "address", None)
            name = getattr(item, "name", None)
            if isinstance(address, str) and isinstance(name, str | None):
                nodes.append(Found(address, name))
            else:
                text = "%s listed the invalid item %r: expected Found('host:port')"
                self._log_failure(text, source.text, item)
        return nodes

    async def _join_all(self, source: Source, candidates: list[Found]) -> bool:
        """Contact the unknown nodes of a poll result, and return whether all contacts succeeded."""
        failed: list[Found] = []
        sample = self._random.sample(candidates, min(len(candidates), self._config.max_addresses))
        limiter = anyio.CapacityLimiter(self._config.concurrency)

        async def contact(candidate: Found) -> None:
            async with limiter:
                if not await self._contact(source, candidate):
                    failed.append(candidate)

        async with anyio.create_task_group() as tasks:
            for candidate in self._select(sample, self._overlay):
                tasks.start_soon(contact, candidate)
        return not failed

    async def _contact(self, source: Source, candidate: Found) -> bool:
        """Join a discovered node unless it is already known. Return False on failure."""
        address = candidate.address
        with DISCOVERY_CONTACT(node=self._node.name, source=source.text, peer_addr=address) as span:
            span.metadata["joined"] = False
            try:
                deadline = anyio.current_time() + self._config.timeout
                resolved = await _resolve_until(address, deadline)
                if not self._should_skip(candidate.name, map(str, resolved), self._overlay):
                    name = await self._query_name(resolved, deadline)
                    span.metadata["peer"] = name
                    if candidate.name not in {None, name}:
                        raise ConnectionError(
                            f"the node at {address} is {name}, not {candidate.name}"
                        )
                    span.metadata["joined"] = await self._join(name, address, resolved)
            except (OSError, ValueError) as error:  # a JoinError is an OSError
                span.metadata["result"] = Error(error)
                self._log_failed_contact(source, address, error)
                if len(self._node.members()) == 1:
                    DISCOVERY_ISOLATED.execute({}, {"node": self._node.name, "source": source.text})
                return False
            span.metadata["result"] = Ok(None)
            return True

    async def _join(self, name: str, address: str, resolved: tuple[ListenAddr, ...]) -> bool:
        """Join a node, or pass it to an overlay that has neighbors. Return whether it joined."""
        async with self._join_lock:
            overlay = self._overlay
            if self._should_skip(name, map(str, resolved), overlay):
                return False  # an earlier join may have added it
            if overlay is not None:
                self._offer(overlay, name, resolved)
                return False
            await self._node.join(name, address, timeout=self._config.timeout)
            return True

    def _offer(self, overlay: Overlay, name: str, resolved: tuple[ListenAddr, ...]) -> None:
        spec = NodeSpec(Atom(name), resolved, self._runtime.membership.own_spec.channels)
        overlay.found(spec, self._runtime.scheduler.now())

    async def _poll_workers(self, workers: WorkerDirectory, tasks: TaskGroup) -> None:
        manager = self._runtime.setup.manager
        # A fixed topology only connects to the nodes that it is told to join.
        has_partial_view = not (manager.mesh or isinstance(manager, Static | ClientServer))
        while self._state is not _State.STOPPED:
            candidates = await workers.find()
            self._random.shuffle(candidates)
            overlay = self._overlay if has_partial_view else None
            chosen = self._select(candidates, overlay)
            if has_partial_view:
                del chosen[1:]  # each join may evict a neighbor of the contact
            self._join_workers(chosen, overlay, tasks)
            await self._remove_exited(workers)
            with anyio.move_on_after(_WORKER_POLL_INTERVAL_S):
                await workers.changed()

    def _join_workers(self, chosen: list[Found], overlay: Overlay | None, tasks: TaskGroup) -> None:
        for worker in chosen:
            if worker not in self._joining_workers:
                self._joining_workers.add(worker)
                tasks.start_soon(self._join_worker, worker, overlay)

    async def _join_worker(self, worker: Found, overlay: Overlay | None) -> None:
        name = worker.name
        assert name is not None
        try:
            if overlay is not None:
                self._offer(overlay, name, await resolve(worker.address))
            elif self._state is _State.ACTIVE:  # the node may have left since the poll
                await self._node.sync_join(name, worker.address, timeout=_WORKER_JOIN_TIMEOUT_S)
        except (PartisanError, OSError, ValueError) as error:
            _log.info("%s cannot join the worker %s yet: %s", self._node.name, name, error)
        finally:
            self._joining_workers.discard(worker)

    async def _remove_exited(self, workers: WorkerDirectory) -> None:
        """Remove the workers that were not replaced in time, which drops their messages."""
        grace_s = min(self._runtime.setup.protocol.retain / 1e9, _WORKER_REPLACEMENT_GRACE_S)
        for member in self._node.members():
            if member.state == "down" and workers.is_vacant(member.name, grace_s):
                with suppress(PartisanError):  # already removed, or this node is stopping
                    await self._node.leave(member.name)

    def _log_failed_contact(self, source: Source, address: str, error: Exception) -> None:
        reason = reason_of(error) if isinstance(error, OSError) else str(error)
        # Other errors may be transient, but bad credentials need an operator's action.
        has_bad_credentials = isinstance(error, ssl.SSLError | AuthenticationError)
        self._log_failure(
            "cannot join %s, found by %s: %s",
            address,
            source.text,
            reason or "no response",
            warn=has_bad_credentials,
        )

    def _log_failure(self, text: str, *args: object, warn: bool = False) -> None:
        """Log a failure at INFO level, or once as a warning if the node has long been alone.

        Applications that don't configure logging only show warnings and errors.
        """
        if anyio.current_time() > self._warn_at and len(self._node.members()) == 1:
            self._warn_at = math.inf
            warn = True
            text = f"still alone: {text}"
        _log.log(logging.WARNING if warn else logging.INFO, f"%s: {text}", self._node.name, *args)

    async def _query_name(self, resolved: Sequence[ListenAddr], deadline: float) -> str:
        """Return the name of the node at the first of these addresses that responds."""
        for address in resolved[:-1]:
            try:
                return await self._query_address(address, deadline)
            except OSError:
                if anyio.current_time() >= deadline:
                    raise
        return await self._query_address(resolved[-1], deadline)

    async def _query_address(self, address: ListenAddr, deadline: float) -> str:
        """Return the name of the node at an address. A timeout names the unfinished stage."""
        dialer = self._dialer
        stages = [Stage.TCP]
        with anyio.CancelScope(deadline=deadline):
            return await query_node_name(
                address,
                dialer.context(),
                dialer.refusal,
                has_secret=dialer.has_secret,
                on_stage=stages.append,
            )
        raise TimeoutError(str(DialFailure(str(address), stages[-1], "timeout", dialer.refusal)))

    @property
    def _has_overlay_neighbors(self) -> bool:
        overlay = self._runtime.membership.overlay
        return overlay is not None and bool(overlay.neighbors)

    @property
    def _overlay(self) -> Overlay | None:
        """The overlay to offer discovered nodes to, or None if they must be joined instead."""
        manager = self._runtime.setup.manager
        is_server = isinstance(manager, ClientServer) and manager.role == "server"
        if is_server or isinstance(manager, Static) or not self._has_overlay_neighbors:
            return None
        return self._runtime.membership.overlay

    def _select(self, candidates: list[Found], overlay: Overlay | None) -> list[Found]:
        """Return the nodes to join, or the one to offer to `overlay`."""
        # Rule out most nodes with one snapshot, because `_should_skip` takes one for each.
        connected = {member.name for member in self._node.members() if member.state != "down"}
        chosen = [
            candidate
            for candidate in candidates
            if candidate.name not in connected
            and not self._should_skip(candidate.name, [candidate.address], overlay)
        ]
        if overlay is not None:
            del chosen[1:]  # limit the load, since thousands of nodes may be doing the same
        return chosen

    def _should_skip(
        self, name: str | None, addresses: Iterable[str], overlay: Overlay | None
    ) -> bool:
        """Return whether to skip a node because it is known, or because the views are full."""
        if self._state is not _State.ACTIVE:
            return True
        node = self._node
        known_addresses = {*node.listen_addrs}
        if overlay is not None:
            replacements = overlay.replacements()
            if replacements is None:
                return True
            known_addresses.update(
                str(address) for spec in replacements for address in spec.listen_addrs
            )
        for member in node.members():
            if member.state == "down" and not self._runtime.membership.is_expected(
                Atom(member.name)
            ):
                # The member may have moved, and another node may have taken over its address.
                if member.name == name:
                    known_addresses.update(member.listen_addrs)
            elif member.name == name:
                return True
            else:
                known_addresses.update(member.listen_addrs)
        return not known_addresses.isdisjoint(addresses)


async def _resolve_until(address: str, deadline: float) -> tuple[ListenAddr, ...]:
    with anyio.CancelScope(deadline=deadline):
        return await resolve(address)
    raise TimeoutError("the DNS lookup timed out")


async def query_node_name(
    address: ListenAddr,
    context: ssl.SSLContext | None,
    refusal: str = "",
    *,
    has_secret: bool = False,
    on_stage: Callable[[Stage], object] = lambda _: None,
) -> str:
    """Connect to an address and return the name of the node there. The caller sets the timeout.

    Closing a connection that has carried no data would crash an Erlang node's listener (see
    `heliograph.partisan._transport.sockets`), so cancellation can take up to half a second. If the
    peer closes without a hello, the error message suggests `refusal` as a possible cause. With
    `has_secret`, only an authentication challenge is accepted, so that no term is decoded.
    `on_stage` is called at the start of each stage after the TCP connection.

    Raises:
        OSError: The connection failed, or the server is not a Partisan node.
    """
    await anyio.lowlevel.checkpoint()  # don't connect if the caller's deadline has passed
    stream: ByteStream = await connected_stream(address.host, address.port)
    peer_responded = False
    try:
        if context is not None:
            on_stage(Stage.TLS)
            stream = await TLSStream.wrap(
                stream, hostname=address.host, ssl_context=context, standard_compatible=False
            )
        on_stage(Stage.HELLO)
        reader = FrameReader(_MAX_HELLO_BYTES)
        while True:
            data = await stream.receive()
            peer_responded = True
            name = _parse_hello(reader, data, address, has_secret=has_secret)
            if name is not None:
                return name
    except (anyio.BrokenResourceError, anyio.EndOfStream) as error:
        peer_responded = True
        text = f"{address} closed the connection before it sent its name"
        raise ConnectionError(f"{text}; perhaps {refusal}" if refusal else text) from error
    finally:
        if not peer_responded:
            with (
                anyio.move_on_after(_CLOSE_GRACE_S, shield=True),
                suppress(anyio.EndOfStream, *CONNECTION_ERRORS),
            ):
                await stream.receive()
                peer_responded = True
        await close(stream, carried=peer_responded)


def _parse_hello(
    reader: FrameReader, data: bytes, address: ListenAddr, *, has_secret: bool
) -> str | None:
    try:
        for payload in reader.feed(data):
            if has_secret or payload.startswith(MAGIC):
                return challenger_name(payload)
            message = parse(decode(payload))
            if isinstance(message, Hello):
                return str(message.node)
            raise ConnectionError(f"{address} did not send a node name; is it a node?")
    except (DecodeError, FrameError) as error:
        raise ConnectionError(f"{address} is not a node: {error}") from error
    return None
