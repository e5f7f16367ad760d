# SPDX-License-Identifier: Apache-2.0
"""Outgoing connections: connecting to peers, recording failures and canceling attempts safely.

If a connection closes before it has carried any data, an Erlang node's listener crashes, along with
all connections that it has accepted. This node therefore waits for the peer's first data before it
closes an outgoing connection. If none arrives, it sends its own hello and then closes.
"""

from __future__ import annotations

import ssl
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Protocol

import anyio

from heliograph.partisan.protocol import inputs
from heliograph.partisan.transport.framing import build_frame
from heliograph.partisan.transport.link import Link, LinkOwner
from heliograph.partisan.wire import Atom, encode
from heliograph.partisan.wire.messages import ClientHello

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

    from heliograph.partisan.faults import Faults
    from heliograph.partisan.limits import Limits
    from heliograph.partisan.local.event_reporter import EventReporter
    from heliograph.partisan.protocol import effects
    from heliograph.partisan.protocol.base_core import BaseCore
    from heliograph.partisan.transport.loops import Loop, Timer
    from heliograph.partisan.transport.peer_admission import AdmissionControl
    from heliograph.partisan.transport.tls import Certificates

_CANCEL_GRACE_NS: Final = 500_000_000
"""How long a canceled attempt may take to connect, and then again to receive the peer's first data.
A healthy peer needs a fraction of this."""
_MAX_RECORDED_FAILURES: Final = 1_024


class DialerOwner(LinkOwner, Protocol):
    """The part of the driver that the dialer depends on."""

    name: Atom
    limits: Limits
    loop: Loop
    core: BaseCore
    live: set[int]
    """IDs of the connections that the protocol core tracks."""
    links: dict[int, Link]
    """The open connections, by ID."""
    now: Callable[[], int]

    def spawn(self, function: Callable[..., Coroutine[Any, Any, None]], *arguments: object) -> None:
        """Start a task."""

    def dispatch(self, event: inputs.Input) -> None:
        """Pass an input to the protocol."""

    def notify_progress(self) -> None:
        """Wake the tasks that wait for progress."""

    async def wait_for_progress(self) -> None:
        """Wait until the state of a connection or a dial may have changed."""


class Dialer:
    """Establishes the outgoing connections of one node."""

    def __init__(
        self,
        driver: DialerOwner,
        admission: AdmissionControl,
        faults: Faults | None,
        reporter: EventReporter,
        certificates: Certificates | None,
    ) -> None:
        self._driver = driver
        self._admission = admission
        self._faults = faults
        self._reporter = reporter
        self._certificates = certificates
        self.failures: dict[str, object] = {}  # why the last dial to each peer failed
        self._dials: dict[int, anyio.CancelScope] = {}
        self._handshakes: dict[int, int] = {}  # start times of dials that await the peer's state
        self._canceled: dict[int, Link] = {}  # canceled, but the peer has not sent data yet
        self._timers: dict[int, Timer] = {}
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

    def begin(self, dial: effects.Dial) -> None:
        """Start connecting to a peer."""
        driver = self._driver
        number = dial.connection
        link = Link(
            driver, number, "client", driver.now(), peer=str(dial.peer), channel=str(dial.channel)
        )
        link.peer_addr = str(dial.address)
        driver.live.add(number)
        self._handshakes[number] = link.opened
        driver.spawn(self._dial, dial, link)

    async def _dial(self, dial: effects.Dial, link: Link) -> None:
        driver = self._driver
        number = dial.connection
        failure: BaseException | None = None
        # Shielded, so that canceling the node also goes through the safe cancellation below.
        self._dials[number] = scope = anyio.CancelScope(shield=True)
        with scope:
            try:
                if number in driver.live:  # not canceled before this task started
                    self._admission.check_outgoing(dial.peer)
                    self._check_partition(dial.peer)
                    with anyio.fail_after(driver.limits.handshake):
                        await driver.loop.connect(
                            dial.address.host, dial.address.port, link, self.context()
                        )
            except (OSError, ssl.SSLError) as error:  # a TimeoutError is an OSError
                failure = error
        del self._dials[number]
        if number not in self._canceled:
            self._cancel_timer(number)
        if scope.cancelled_caught and number in driver.links:
            # When a dial is canceled, uvloop closes the socket without calling `connection_lost`.
            link.abort("shutdown")
            driver.call_soon(partial(self._ensure_closed, link))
        if not link.connected:
            self.ended(link, failure or "cancelled")
            if number in driver.live:
                driver.live.discard(number)
                driver.dispatch(inputs.DialFailed(number))
        driver.notify_progress()

    def _check_partition(self, peer: Atom) -> None:
        driver = self._driver
        if self._faults is not None and self._faults.apart(driver.name, peer, driver.now()):
            raise TimeoutError("the nodes are separated by an injected network partition")

    def _ensure_closed(self, link: Link) -> None:
        if link.number in self._driver.links:
            link.connection_lost(None)

    def ended(self, link: Link, failure: object) -> None:
        """Report the result of a dial. It succeeds when the peer's membership state arrives."""
        started_at = self._handshakes.pop(link.number, None)
        if started_at is None:
            return
        driver = self._driver
        if failure is None:
            self.failures.pop(link.peer or "", None)
        elif Atom(link.peer or "") in driver.core.peers:
            self.fail(link.peer or "", failure)
        self._reporter.connected(
            link,
            link.peer_addr,
            driver.now() - started_at,
            failure,
            tls=self._certificates is not None,
        )

    def fail(self, peer: str, failure: object) -> None:
        """Record why a peer is unreachable."""
        if len(self.failures) < _MAX_RECORDED_FAILURES:
            self.failures[peer] = failure

    # -- Cancellation -----------------------------------------------------------------------------

    def give_up(self, number: int) -> None:
        """Cancel a dial in progress, after a grace period."""
        scope = self._dials.get(number)
        if scope is not None and number not in self._timers:
            self._timers[number] = self._after_grace_period(scope.cancel)

    def give_up_all(self) -> None:
        """Cancel all dials in progress."""
        for number in self._dials:
            self.give_up(number)

    async def wait_until_closed(self) -> None:
        """Wait for canceled dials to finish, and close them after the grace period."""
        # Don't rely on the timers, because on Trio they run in a task that may be canceled.
        with anyio.move_on_after(_CANCEL_GRACE_NS / 1e9):
            while not self.idle:
                await self._driver.wait_for_progress()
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
        self._cancel_timer(number)
        if self._skip_grace_period:
            self._send_hello_and_close(link)
            return
        self._timers[number] = self._after_grace_period(partial(self._send_hello_and_close, link))

    def received(self, link: Link) -> None:
        """Close a canceled connection, which is safe now that the peer has sent data."""
        if link.number in self._canceled:
            link.abort("shutdown")

    def is_closing(self, link: Link) -> bool:
        """Return whether the dialer is about to close a link."""
        return link.number in self._canceled

    def closed(self, number: int) -> None:
        """Clean up after a closed connection."""
        self._cancel_timer(number)
        if self._canceled.pop(number, None) is not None:
            self._driver.notify_progress()

    def _send_hello_and_close(self, link: Link) -> None:
        if link.transport.is_closing():
            return
        hello = ClientHello(self._driver.name, Atom(link.channel or ""))
        link.transport.write(build_frame(encode(hello.term())))
        link.transport.close()

    def _after_grace_period(self, call: Callable[[], object]) -> Timer:
        driver = self._driver
        return driver.loop.call_at(driver.now() + _CANCEL_GRACE_NS, call)

    def _cancel_timer(self, number: int) -> None:
        timer = self._timers.pop(number, None)
        if timer is not None:
            timer.cancel()
