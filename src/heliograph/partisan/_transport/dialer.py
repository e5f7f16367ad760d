# SPDX-License-Identifier: Apache-2.0
"""Outgoing connections: connecting to peers, recording failures and canceling attempts safely.

If a connection closes before it has carried any data, an Erlang node's listener crashes, along with
all connections that it has accepted. This node therefore waits for the peer's first data before it
closes an outgoing connection. If none arrives, it sends its own hello and then closes. A node with
a secret sends an empty frame instead, because a hello would look like a node without one.
"""

from __future__ import annotations

import logging
import ssl
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Final

import anyio

from heliograph.partisan._protocol import effects, inputs
from heliograph.partisan._protocol.base_core import BaseCore
from heliograph.partisan._protocol.connection import Phase
from heliograph.partisan._transport.connection_table import ConnectionTable
from heliograph.partisan._transport.dial_failures import DialFailure, Stage
from heliograph.partisan._transport.framing import build_frame
from heliograph.partisan._transport.link import Link
from heliograph.partisan._transport.node_setup import Setup
from heliograph.partisan._transport.scheduler import Scheduler
from heliograph.partisan._transport.sockets import EMPTY_FRAME
from heliograph.partisan._transport.timers import Timers
from heliograph.partisan.errors import RemoteError
from heliograph.partisan.wire import Atom, encode
from heliograph.partisan.wire._messages import UNDEFINED, ClientHello
lazy from heliograph.partisan._local.event_reporter import EventReporter
lazy from heliograph.partisan._transport.peer_admission import AdmissionControl
lazy from heliograph.partisan._transport.tls import Certificates

_CANCEL_GRACE_NS: Final = 500_000_000
"""How long a canceled attempt may take to connect, and then again to receive the peer's first data.
A healthy peer needs a fraction of this."""
_MAX_RECORDED_FAILURES: Final = 1_024
_CANCEL_REASONS: Final = ("cancelled", "evicted", "failure", "leave", "shutdown")
"""Reasons for which this node itself abandons a dial, which say nothing about the peer."""
_ONE_WAY_WARNING_NS: Final = 3_000_000_000
"""How long dials to a connected peer may fail without a warning, as they do while it restarts."""
_CONNECT_BACK_WARNING_NS: Final = 10_000_000_000
"""How long a member of a full mesh may take to connect back without a warning."""
_log: Final = logging.getLogger("heliograph.partisan")


def describe_unreachable_address(peer: str, failure: DialFailure) -> str:
    """Explain that a peer is running, but can't be reached at the address that it advertises."""
    return (
        f"{peer} is connected, but can't be reached at the address that it advertises ({failure});"
        f" check that address, or set advertise= on {peer}"
    )


@dataclass(slots=True)
class _FailureStreak:
    """Consecutive failed dials to a peer with which another connection is open."""

    started_at: int
    alive_at: int | None = None
    """A time after the first failure at which the peer sent data."""
    is_logged: bool = False


class Dialer:
    """Establishes the outgoing connections of one node."""

    def __init__(
        self,
        setup: Setup,
        core: BaseCore,
        scheduler: Scheduler,
        table: ConnectionTable,
        admission: AdmissionControl,
        reporter: EventReporter,
        certificates: Certificates | None,
        dispatch: Callable[[inputs.Input], None],
    ) -> None:
        self.has_secret: bool = setup.keyring is not None
        self._setup = setup
        self._core = core
        self._scheduler = scheduler
        self._table = table
        self._dispatch = dispatch
        self._admission = admission
        self._reporter = reporter
        self._certificates = certificates
        # Why the last dial to each peer failed.
        self.failures: dict[str, DialFailure | RemoteError] = {}
        self._failure_streaks: dict[str, _FailureStreak] = {}
        self._dials: dict[int, anyio.CancelScope] = {}
        self._handshakes: dict[int, Link] = {}  # dials that await the peer's state
        self._canceled: dict[int, Link] = {}  # canceled, but the peer has not sent data yet
        self._timers: Timers[int] = Timers(scheduler.loop)
        self._skip_grace_period = False

    def context(self) -> ssl.SSLContext | None:
        """Return the TLS context for the next connection, or None without TLS."""
        return None if self._certificates is None else self._certificates.client

    @property
    def refusal(self) -> str:
        """A hint at why a peer may have closed a TLS connection. Empty without TLS."""
        return "" if self._certificates is None else self._certificates.refusal

    @property
    def in_progress(self) -> int:
        """The number of dials whose handshake has not finished."""
        return len(self._handshakes)

    @property
    def idle(self) -> bool:
        """Whether no dial is in progress, and no canceled connection is waiting to close."""
        return not self._dials and not self._canceled

    # -- Dialing ----------------------------------------------------------------------------------

    def begin(self, dial: effects.Dial, link: Link) -> None:
        """Start connecting to a peer."""
        number = dial.connection
        self._table.track(number)
        self._handshakes[number] = link
        self._scheduler.spawn(self._dial, dial, link)

    async def _dial(self, dial: effects.Dial, link: Link) -> None:
        number = dial.connection
        failure: BaseException | None = None
        # Shielded, so that canceling the node also goes through the safe cancellation below.
        self._dials[number] = scope = anyio.CancelScope(shield=True)
        with scope:
            try:
                if number in self._table.live:  # not canceled before this task started
                    self._admission.check_listed(dial.peer)
                    self._check_partition(dial.peer)
                    with anyio.fail_after(self._setup.limits.handshake):
                        await self._scheduler.loop.connect(
                            dial.address.host, dial.address.port, link, self.context()
                        )
            except (OSError, ssl.SSLError) as error:  # a TimeoutError is an OSError
                failure = error
        del self._dials[number]
        if number not in self._canceled:
            self._timers.cancel(number)
        if scope.cancelled_caught and number in self._table.links:
            # When a dial is canceled, uvloop closes the socket without calling `connection_lost`.
            link.abort("shutdown")
            self._scheduler.loop.call_soon(partial(self._ensure_closed, link))
        if not link.connected:
            self.ended(link, failure or "cancelled")
            if number in self._table.live:
                self._table.untrack(number)
                self._dispatch(inputs.DialFailed(number))
        self._scheduler.notify_progress()

    def _check_partition(self, peer: Atom) -> None:
        faults = self._setup.faults
        if faults is not None and faults.apart(self._setup.name, peer, self._scheduler.now()):
            raise TimeoutError("the nodes are separated by an injected network partition")

    def _ensure_closed(self, link: Link) -> None:
        if link.number in self._table.links:
            link.connection_lost(None)

    def greeted(self, link: Link, name: str) -> None:
        """Record the hello on an outgoing link. The protocol closes it if the name is wrong."""
        if name == link.peer:
            link.stage = Stage.MEMBERSHIP
        else:
            self.ended(link, "protocol_error", f"the node there is {name}, not {link.peer}")

    def ended(self, link: Link, failure: BaseException | str | None, detail: str = "") -> None:
        """Report the result of a dial. It succeeds when the peer's membership state arrives.

        Args:
            link: The outgoing link.
            failure: An exception or a close reason, or None for success.
            detail: Describes the failure in errors and warnings, in place of a close reason.
        """
        if self._handshakes.pop(link.number, None) is None:
            return
        peer = link.peer or ""
        if failure is None:
            self.forget(peer)
        elif Atom(peer) in self._core.peers and failure not in _CANCEL_REASONS:
            dial_failure = DialFailure(link.peer_addr, link.stage, detail or failure, self.refusal)
            self.fail(peer, dial_failure)
            self._warn_if_one_way(peer, dial_failure, link.opened)
        self._reporter.connected(
            link,
            link.peer_addr,
            self._scheduler.now() - link.opened,
            failure,
            tls=self._certificates is not None,
        )

    # -- Diagnosis --------------------------------------------------------------------------------

    def fail(self, peer: str, failure: DialFailure | RemoteError) -> None:
        """Record why a peer is unreachable."""
        self.failures[peer] = failure
        if len(self.failures) > _MAX_RECORDED_FAILURES:
            self.forget(next(iter(self.failures)))

    def forget(self, peer: str) -> None:
        """Discard the recorded failure of a peer."""
        self.failures.pop(peer, None)
        self._failure_streaks.pop(peer, None)

    def failure_of(self, peer: str) -> DialFailure | RemoteError | None:
        """Return the last failure of a dial to a peer, or else a timeout for an unfinished one."""
        if peer in self.failures:
            return self.failures[peer]
        for link in self._handshakes.values():
            if link.peer == peer:
                return DialFailure(link.peer_addr, link.stage, "timeout", self.refusal)
        return None

    def describe_missing_connect_back(self, peer: str) -> str:
        """Explain that a peer was reached, but has not connected to this node."""
        advertised = ", ".join(map(str, self._core.spec.listen_addrs))
        return (
            f"{peer} responded, but has not connected back to this node's advertised address"
            f" {advertised}; check that it can reach that address, or set advertise= on this node"
        )

    def expect_connect_back(self, peer: Atom) -> None:
        """Log a warning later, unless a peer that is now up has connected back by then."""
        links = self._core.route(peer, UNDEFINED)

        def check() -> None:
            stayed_connected = any(number in self._table.live for number in links)
            if stayed_connected and not self._table.is_connected_by(peer):
                _log.warning("%s: %s", self._setup.name, self.describe_missing_connect_back(peer))

        self._scheduler.call_later(_CONNECT_BACK_WARNING_NS, check)

    def _warn_if_one_way(self, peer: str, failure: DialFailure, dialed_at: int) -> None:
        """Warn once if dials fail both before and after the peer has sent data.

        An open connection proves nothing, because those of a dead host time out one by one.
        """
        received_at = [
            connection.touched
            for connection in self._core.connections.values()
            if connection.peer == peer and connection.phase is Phase.READY
        ]
        if not received_at:
            self._failure_streaks.pop(peer, None)
            return
        now = self._scheduler.now()
        streak = self._failure_streaks.setdefault(peer, _FailureStreak(now))
        if streak.alive_at is None and max(received_at) > streak.started_at:
            streak.alive_at = max(received_at)
        is_one_way = streak.alive_at is not None and dialed_at >= streak.alive_at
        if is_one_way and not streak.is_logged and now - streak.started_at >= _ONE_WAY_WARNING_NS:
            streak.is_logged = True
            _log.warning("%s: %s", self._setup.name, describe_unreachable_address(peer, failure))

    # -- Cancellation -----------------------------------------------------------------------------

    def give_up(self, number: int) -> None:
        """Cancel a dial in progress, after a grace period."""
        scope = self._dials.get(number)
        if scope is not None and number not in self._timers:
            self._after_grace_period(number, scope.cancel)

    def give_up_all(self) -> None:
        """Cancel all dials in progress."""
        for number in self._dials:
            self.give_up(number)

    async def wait_until_closed(self) -> None:
        """Wait for canceled dials to finish, and close them after the grace period."""
        # Don't rely on the timers, because on Trio they run in a task that may be canceled.
        with anyio.move_on_after(_CANCEL_GRACE_NS / 1e9):
            while not self.idle:
                await self._scheduler.wait_for_progress()
        self.close_now()

    def close_now(self) -> None:
        """Close canceled connections now, sending a hello first so that they have carried data."""
        self._skip_grace_period = True
        for scope in self._dials.values():
            scope.cancel()
        for link in [*self._canceled.values()]:
            self._send_hello_and_close(link)

    def abort(self) -> None:
        """Abort the remaining canceled connections."""
        for link in [*self._canceled.values()]:
            link.abort("shutdown")

    def waits_for(self, link: Link) -> bool:
        """Return whether a link is outgoing and its handshake has not finished."""
        return link.number in self._handshakes

    def close(self, link: Link, reason: str) -> None:
        """Close an outgoing connection as soon as the peer has sent data."""
        number = link.number
        self.ended(link, reason)
        link.give_up(reason)
        self._canceled[number] = link
        self._timers.cancel(number)
        if self._skip_grace_period:
            self._send_hello_and_close(link)
            return
        self._after_grace_period(number, partial(self._send_hello_and_close, link))

    def is_closing(self, link: Link) -> bool:
        """Return whether the dialer is about to close a link."""
        return link.number in self._canceled

    def closed(self, number: int) -> None:
        """Clean up after a closed connection."""
        self._timers.cancel(number)
        if self._canceled.pop(number, None) is not None:
            self._scheduler.notify_progress()

    def _send_hello_and_close(self, link: Link) -> None:
        if link.transport.is_closing():
            return
        if not self.has_secret:
            hello = ClientHello(self._setup.name, Atom(link.channel or ""))
            link.transport.write(build_frame(encode(hello.term())))
        elif not link.has_written:
            link.transport.write(EMPTY_FRAME)
        link.transport.close()

    def _after_grace_period(self, number: int, call: Callable[[], object]) -> None:
        self._timers.set(number, self._scheduler.now() + _CANCEL_GRACE_NS, call)
