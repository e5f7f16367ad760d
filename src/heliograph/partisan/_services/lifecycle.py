# SPDX-License-Identifier: Apache-2.0
"""Starting a node and joining a cluster. `shutdown` has the reverse steps."""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import replace
from operator import itemgetter
from typing import Final

import anyio
import anyio.lowlevel
lazy from anyio.abc import TaskGroup

from heliograph.erlang.errors import reason_of
from heliograph.partisan._addresses import check_node_name, parse_address, resolve
from heliograph.partisan._limits import as_tuple
from heliograph.partisan._listen_policy import check_listen_address
from heliograph.partisan._managers import CustomOverlay
from heliograph.partisan._own_addresses import advertised_addresses
from heliograph.partisan._protocol import inputs
from heliograph.partisan._protocol.base_core import BaseCore
from heliograph.partisan._protocol.core import NodeCore
from heliograph.partisan._protocol.overlay_core import OverlayCore
from heliograph.partisan._services.members import MembershipView
from heliograph.partisan._services.runtime import Runtime
from heliograph.partisan._transport.dial_failures import DialFailure
from heliograph.partisan._transport.dialer import describe_unreachable_address
from heliograph.partisan._transport.driver import Driver, measure_system_offset
from heliograph.partisan._transport.link import Link
from heliograph.partisan._transport.listening import Listeners
from heliograph.partisan._transport.loops import AsyncioLoop, Loop
from heliograph.partisan._transport.node_setup import Services, Setup
from heliograph.partisan._transport.tls import Certificates
from heliograph.partisan.errors import JoinError, MismatchError
from heliograph.partisan.wire import Atom, ChannelSpec, ListenAddr, NodeSpec, Term
lazy from heliograph.partisan._local.event_reporter import EventReporter
lazy from heliograph.partisan._local.membership_changes import ChangeKind
lazy from heliograph.partisan._transport.anyio_loop import StreamLoop
lazy from heliograph.partisan._transport.statefile import StateFile

_log: Final = logging.getLogger("heliograph.partisan")

JOIN_TIMEOUT_S: Final = 10.0
"""The default join timeout in seconds, which allows for a peer that starts late."""

_CONNECT_BACK_TIMEOUT_S: Final = 1.0
"""How long to wait for an Erlang node to connect back, which it must do before it can reply. It
connects as soon as it learns of this node, unless this node is unreachable."""

# -- Startup ---------------------------------------------------------------------------------------


async def listening_driver(
    setup: Setup,
    tasks: TaskGroup,
    state_file: StateFile,
    reporter: EventReporter,
    services: Services,
) -> Driver:
    """Bind the listen addresses and create the driver, without accepting connections yet."""
    loop = _running_loop(tasks)
    limits = setup.limits
    certificates = None if setup.tls is None else Certificates(setup.tls, setup.name)
    server = None if certificates is None else certificates.server
    state = state_file.load(entries=setup.protocol.max_members, tokens=setup.protocol.max_tokens)
    listeners = Listeners(setup.name, reporter)

    def new_link() -> Link:
        # Connections are only accepted after `driver` is assigned.
        return driver.link_context.incoming_link()

    try:
        bound: list[ListenAddr] = []
        for host, port in setup.listen:
            bound += await listeners.open(loop, host, port, new_link, server, limits.handshake)
        for address in bound:  # only now is it known what a host name resolves to
            check_listen_address(
                str(address),
                has_secret=setup.keyring is not None,
                has_tls=setup.tls is not None,
                has_networks=setup.admission.networks is not None,
            )
        await setup.manager.prepare()
        advertised = await advertised_addresses(setup.name, setup.advertise, bound)
        core = _make_core(setup, advertised, state, loop)
        driver = Driver(
            setup, tasks, loop, core, listeners, certificates, state_file, reporter, services
        )
    except BaseException:
        await listeners.close()
        raise
    return driver


def runtime_of(driver: Driver) -> Runtime:
    """Select the parts of a driver that the other services may use."""
    return Runtime(
        setup=driver.setup,
        loop=driver.scheduler.loop,
        scheduler=driver.scheduler,
        connections=driver.connections,
        routes=driver.routes,
        membership=MembershipView(driver.core),
        dispatch=driver.dispatch,
    )


def _running_loop(tasks: TaskGroup) -> Loop:
    """Return an adapter for the running event loop. On Trio, its tasks run in `tasks`."""
    try:
        return AsyncioLoop(asyncio.get_running_loop())
    except RuntimeError:
        return StreamLoop(tasks)


def _make_core(setup: Setup, addresses: list[ListenAddr], state: Term, loop: Loop) -> BaseCore:
    channels = [
        ChannelSpec(Atom(channel.name), channel.parallelism, channel.monotonic, channel.compression)
        for channel in setup.channels
    ]
    spec = NodeSpec(setup.name, tuple(addresses), tuple(channels))
    offset = measure_system_offset(loop)
    core: BaseCore
    if setup.manager.mesh:
        core = NodeCore(
            spec, config=setup.protocol, random=setup.random, state=state, system_offset=offset
        )
    else:
        core = OverlayCore(
            spec,
            setup.manager.overlay,
            config=setup.protocol,
            random=setup.random,
            system_offset=offset,
            now=loop.now(),
        )
    if setup.emulate_erlang:
        # Use an actor ID in Erlang's format, so that peers treat this node as an Erlang node.
        core.identity = replace(core.identity, actor=setup.random.randbytes(20))
    core.delivery.name_of = itemgetter(0)
    return core


# -- Joining ---------------------------------------------------------------------------------------


class PendingJoins:
    """Tracks the joins in progress, so that concurrent joins of the same peer share its state."""

    def __init__(self) -> None:
        self._joins: Counter[str] = Counter()
        self._has_warned = False

    async def join(
        self,
        driver: Driver,
        name: str,
        address: str | Sequence[str],
        seconds: float,
        until: ChangeKind,
    ) -> None:
        """Join through a peer, and wait for membership (`"join"`) or all connections (`"up"`)."""
        atom = Atom(check_node_name(name))
        if name == driver.setup.name:
            return
        driver.scheduler.check_thread()
        deadline = anyio.current_time() + seconds
        contact = as_tuple(address)
        addresses = await _resolve_contact(name, contact, seconds)
        driver.dialer.forget(name)
        joined = False
        self._joins[name] += 1
        try:
            with anyio.CancelScope(deadline=deadline):
                await anyio.lowlevel.checkpoint()  # don't connect if the deadline has passed
                driver.dispatch(inputs.Join(atom, addresses))
                joined = await _wait_until_joined(driver, atom, until)
                if joined:
                    with anyio.move_on_after(_CONNECT_BACK_TIMEOUT_S):
                        await _wait_for_connect_back(driver, atom)
                    # Persist the membership, so that this node finds the cluster after a restart.
                    await driver.state_file.saved()
            if joined:
                return
            failure = driver.dialer.failure_of(name)
            reason = _describe_failed_join(driver, atom, addresses)
            if _is_membership_full(driver, atom) and not self._has_warned:
                # Discovery retries a failed join quietly, but this needs an operator's action.
                self._has_warned = True
                _log.warning("%s cannot join %s: %s", driver.setup.name, name, reason)
        finally:
            self._joins[name] -= 1
            if not self._joins[name]:
                del self._joins[name]
                if not joined and not driver.scheduler.stopped:
                    driver.dispatch(inputs.AbandonJoin(atom))
        cause = failure.cause if isinstance(failure, DialFailure) else failure
        raise JoinError(
            f"{driver.setup.name} could not join {name} at {', '.join(contact)} in {seconds:g} s:"
            f" {reason}"
        ) from (cause if isinstance(cause, BaseException) else None)


async def _resolve_contact(
    name: str, contact: Sequence[str], seconds: float
) -> tuple[ListenAddr, ...]:
    """Resolve the addresses of the node to join, or raise `JoinError` if none can be resolved."""
    if not contact:
        raise ValueError(f"no address for {name}: specify at least one host:port address")
    for address in contact:
        parse_address(address, min_port=1)
    resolved: list[ListenAddr] = []
    failure: OSError | None = None
    for address in contact:
        # A lookup that hangs must leave time for the other addresses.
        with anyio.move_on_after(seconds / len(contact)):
            try:
                resolved += await resolve(address)
            except OSError as error:
                failure = error
    if resolved:
        return tuple(dict.fromkeys(resolved))
    reason = reason_of(failure) if failure else f"the host name was not resolved in {seconds:g} s"
    raise JoinError(f"cannot join {name} at {', '.join(contact)}: {reason}") from failure


async def _wait_until_joined(driver: Driver, name: Atom, until: ChangeKind) -> bool:
    """Wait for a join to complete, and return False as soon as it is known that it never can."""
    while not _is_membership_full(driver, name):
        if _is_joined(driver, name, until):
            return True
        if isinstance(driver.dialer.failures.get(name), MismatchError):
            break
        await driver.scheduler.wait_for_progress()
    return False


def _is_membership_full(driver: Driver, name: Atom) -> bool:
    """Return whether the members would ignore this node, because its state exceeds their limit.

    The handshake detects that, except in a node that has reconnected with a state file.
    """
    core = driver.core
    if isinstance(core, NodeCore) and len(core.members) > core.config.max_members:
        return True
    return isinstance(driver.dialer.failures.get(name), JoinError)


def _describe_failed_join(driver: Driver, name: Atom, addresses: Iterable[ListenAddr]) -> str:
    """Name the stage at which a join has failed or is stuck."""
    if _is_membership_full(driver, name):
        config = driver.core.config
        return (
            f"the membership is full. It keeps up to {config.max_members} combinations of name and"
            f" address, including former ones (ProtocolConfig.max_members), and"
            f" {config.max_tokens} joins of each (ProtocolConfig.max_tokens). Raise the limit on"
            " all nodes, or restart them together without their state files"
        )
    dialer = driver.dialer
    failure = dialer.failure_of(name)
    peer = driver.core.peers.get(name)
    responded = peer is not None and peer.connected
    contacted = {str(address) for address in addresses}
    if responded and isinstance(failure, DialFailure) and failure.address not in contacted:
        return describe_unreachable_address(name, failure)
    if failure is not None:
        return str(failure)
    if not responded:
        return "no connection to it is open"
    if not driver.connections.is_connected_by(name):
        return dialer.describe_missing_connect_back(name)
    if not driver.core.joined(name):
        return "it is connected, but has not accepted this node as a member"
    return "it is connected, but some connections are still missing"


async def wait_joined(runtime: Runtime, peers: int, seconds: float) -> None:
    """Wait until enough members are connected; see `Node.wait_joined`."""
    membership = runtime.membership

    def connected() -> int:
        return sum(map(membership.is_member, membership.neighbors()))

    with anyio.move_on_after(seconds):
        while connected() < peers:
            await runtime.scheduler.wait_for_progress()
    if connected() < peers:
        raise JoinError(
            f"{runtime.setup.name} is connected to {connected()} of {peers} peers after"
            f" {seconds:g} s: check that they are running and that its discovery sources list them"
        )


async def _wait_for_connect_back(driver: Driver, name: Atom) -> None:
    """Wait until an Erlang peer has connected back. Other peers queue their replies."""
    while (
        driver.setup.manager.mesh
        and not driver.core.is_heliograph(name)
        and not driver.connections.is_connected_by(name)
    ):
        await driver.scheduler.wait_for_progress()


def _is_joined(driver: Driver, name: Atom, until: ChangeKind) -> bool:
    core = driver.core
    if not core.joined(name):
        return False
    if until == "join":
        return True
    incoming_counts = Counter(
        link.peer for link in driver.connections.links.values() if link.side == "server"
    )
    parallelism = sum(channel.parallelism for channel in driver.setup.channels)
    is_custom_overlay = isinstance(driver.setup.manager, CustomOverlay)
    for spec in core.specs():
        peer = core.peers.get(spec.name)
        # In a full mesh, only the contact node matters.
        if peer is None or (driver.setup.manager.mesh and spec.name != name):
            continue
        # Replies travel over the peer's outgoing connections, so wait for those too. An Erlang node
        # needs a second for each connection of a channel, and one is enough for it to reply.
        # In a custom overlay, a neighbor may only have a temporary connection to this node.
        opens_all_channels = core.is_heliograph(spec.name) and not is_custom_overlay
        expected_links = parallelism if opens_all_channels else 1
        if not peer.up or incoming_counts[spec.name] < expected_links:
            return False
    return True
