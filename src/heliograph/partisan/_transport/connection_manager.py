# SPDX-License-Identifier: Apache-2.0
"""The life of a connection once it has a socket: admission, authentication and closing."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final

import anyio

from heliograph.partisan._local.event_reporter import EventReporter
from heliograph.partisan._protocol import effects, inputs
from heliograph.partisan._protocol.base_core import BaseCore
from heliograph.partisan._protocol.effects import Effect
from heliograph.partisan._protocol.inputs import Input
from heliograph.partisan._transport.authenticator import Authenticator, FailureLog
from heliograph.partisan._transport.connection_table import ConnectionTable
from heliograph.partisan._transport.dial_failures import Stage
from heliograph.partisan._transport.dialer import Dialer
from heliograph.partisan._transport.link import Link
from heliograph.partisan._transport.node_setup import Services, Setup
from heliograph.partisan._transport.peer_admission import AdmissionControl
from heliograph.partisan._transport.routes import Routes
from heliograph.partisan._transport.scheduler import Scheduler
from heliograph.partisan.errors import AuthenticationError, DecodeError, WrongNodeError
from heliograph.partisan.wire import Atom
from heliograph.partisan.wire._authentication import MAGIC
from heliograph.partisan.wire._messages import Hello, Message

PEER_CLOSE_TIMEOUT_S: Final = 1.0
"""How long peers get to close their side after all data has been written to them."""
_ABORT_TIMEOUT_S: Final = 1.0
"""How long the event loop gets to report that aborted connections have closed."""
_TLS_HANDSHAKE_PREFIX: Final = 0x1603
"""The first two bytes of every TLS connection."""
_log: Final = logging.getLogger("heliograph.partisan")


class ConnectionManager:
    """Admits and closes a node's connections, and keeps the protocol core informed of them.

    Args:
        dispatch: Passes an input to the protocol core, and executes its effects.
        execute: Executes one effect.
        on_disconnect: Called with a peer's name when it has no incoming connection left.
    """

    def __init__(
        self,
        setup: Setup,
        core: BaseCore,
        scheduler: Scheduler,
        table: ConnectionTable,
        routes: Routes,
        dialer: Dialer,
        admission: AdmissionControl,
        reporter: EventReporter,
        services: Services,
        *,
        dispatch: Callable[[Input], None],
        execute: Callable[[Effect], None],
        on_disconnect: Callable[[str], None],
    ) -> None:
        self._name = setup.name
        self._max_frame = setup.limits.frame
        self._has_secret = setup.keyring is not None
        self._core = core
        self._scheduler = scheduler
        self._table = table
        self._routes = routes
        self._dialer = dialer
        self._admission = admission
        self._reporter = reporter
        self._services = services
        self._dispatch = dispatch
        self._execute = execute
        self._on_disconnect = on_disconnect
        self._rejection_log = FailureLog(setup.name)
        self._authenticator = Authenticator(
            setup,
            scheduler.loop,
            on_success=self._on_authenticated,
            on_failure=self._on_authentication_failed,
            on_canceled=self._close_with_protocol_error,
        )

    # -- Opening -----------------------------------------------------------------------------------

    def link_opened(self, link: Link) -> None:
        """Register a new connection, or close it if it was canceled or is not admitted."""
        number = link.number
        if link.side == "client" and number not in self._table.live:
            self._dialer.ended(link, "cancelled")
            self._dialer.close(link, "shutdown")  # canceled while connecting
            return
        if not link.peer_addr:
            link.abort("failure")  # it was reset before it was accepted, as health checks do
            return
        self._table.add(link)
        if link.side == "client":
            self._start_outgoing_handshake(link)
        else:
            self._start_incoming_handshake(link)

    def _start_outgoing_handshake(self, link: Link) -> None:
        if not self._admission.allows_name(link, link.peer or ""):
            self._refuse(link)
            return
        if self._has_secret:
            self._authenticator.begin(link)
        self._dispatch(inputs.Dialled(link.number))

    def _start_incoming_handshake(self, link: Link) -> None:
        try:
            self._admission.opened(link)
        except PermissionError as error:
            self._rejection_log.warn(link, str(error))
            link.abort("refused")
            return
        if self._scheduler.stopping:
            link.abort("shutdown")
            return
        if self._admission.strict:
            link.early = []  # `control` delivers these messages once the peer is admitted
        if self._has_secret:
            self._authenticator.begin(link)  # continues in `_on_authenticated`
        else:
            self._table.track(link.number)
            self._dispatch(inputs.Accepted(link.number))

    def _on_authenticated(self, link: Link) -> None:
        """Continue with the handshake, in which the challenge has replaced the acceptor's hello."""
        if link.side == "client":
            self.control(link, (Hello(Atom(link.peer or "")),))
        elif not self._scheduler.stopping:
            self._table.track(link.number)
            redundant_hello = effects.Write(link.number, Hello(self._name))
            for effect in self._core.handle(inputs.Accepted(link.number), self._scheduler.now()):
                if effect != redundant_hello:
                    self._execute(effect)

    def _on_authentication_failed(self, link: Link, error: AuthenticationError) -> None:
        """Report a peer that failed to authenticate, and close its link."""
        if isinstance(error, WrongNodeError):
            link.stage = Stage.HELLO  # addresses get reused, and the secret was never compared
        else:
            self._rejection_log.warn(link, f"authentication failed: {error}")
        if link.side == "client":
            self._dialer.ended(link, error)
            self._refuse(link)
        else:
            self.disconnect(link.number, "refused")

    # -- Frames other than application messages ----------------------------------------------------

    def control(self, link: Link, messages: tuple[Message, ...]) -> None:
        """Pass control messages to the protocol, after checking admission for a new peer."""
        if link.peer is None:
            try:
                messages = self._admission.filter_admitted(link, messages)
            except PermissionError as error:
                self._rejection_log.warn(link, str(error))
                self._refuse(link)
                return
            if not messages:
                return
        if link.stage is not Stage.MEMBERSHIP and link.side == "client":
            for message in messages:
                if isinstance(message, Hello):
                    self._dialer.greeted(link, message.node)
        self._dispatch(inputs.Received(link.number, messages))
        self._services.on_control(link)
        if link.early is not None and link.peer is not None:  # the peer has just been admitted
            early_messages = link.early
            link.early = None
            for target, content in early_messages:
                self._services.deliver(link.peer, target, content)

    def on_undecodable(self, link: Link, payload: bytes, error: DecodeError) -> None:
        """Handle a frame that is not a term, which is valid in two cases during a handshake."""
        if payload.startswith(MAGIC) and self._dialer.waits_for(link):
            self._authenticator.respond_anonymously(link, payload)
        elif link.peer is not None:
            self._reporter.dropped("undecodable", peer=link.peer, channel=link.channel)
        elif payload:
            self._warn_and_close(link, str(error))
        else:
            self._close_with_protocol_error(link)  # the peer has canceled its dial

    def on_untracked_data(self, link: Link) -> None:
        """Close a canceled connection, which is safe now that the peer has sent data."""
        if self._dialer.is_closing(link):
            link.abort("shutdown")

    def link_oversized(self, link: Link, size: int) -> None:
        """Close a connection whose peer announced an oversized frame."""
        first_two_bytes = size >> 16  # of the four bytes that were read as the frame's length
        if first_two_bytes == _TLS_HANDSHAKE_PREFIX:
            problem = "it expects TLS, and this node has no certificates; see `tls=`"
        else:
            problem = f"a frame of {size} bytes exceeds the limit of {self._max_frame} bytes"
        self._warn_and_close(link, problem)

    # -- Closing -----------------------------------------------------------------------------------

    def _refuse(self, link: Link) -> None:
        """Close a link whose peer is not admitted, which the core treats as a failure."""
        self.disconnect(link.number, "refused")
        self._dispatch(inputs.Disconnected(link.number, "failure"))

    def _warn_and_close(self, link: Link, problem: str) -> None:
        """Log how a peer has violated the protocol, and close its link."""
        peer = link.peer or link.peer_addr
        _log.warning(
            "%s: closing connection %d with %s: %s", self._name, link.number, peer, problem
        )
        self._close_with_protocol_error(link)

    def _close_with_protocol_error(self, link: Link) -> None:
        self.disconnect(link.number, "protocol_error")
        self._dispatch(inputs.Disconnected(link.number, "protocol_error"))

    def disconnect(self, number: int, reason: str) -> None:
        """Cancel a dial or close a link, and abort it if that exceeds `Limits.shutdown_timeout`.

        This doesn't notify the protocol core.
        """
        self._table.untrack(number)
        self._dialer.give_up(number)
        link = self._table.links.get(number)
        if link is None:
            return
        if link.close_reason is None:
            needs_timeout = self._close_or_defer(link, reason)
            if needs_timeout:
                self._table.set_abort_timer(link, reason)
        if link.peer is not None:
            self._routes.changed(Atom(link.peer))

    def _close_or_defer(self, link: Link, reason: str) -> bool:
        """Start to close an open link gracefully, or leave that to the dialer or the shutdown.

        Returns:
            Whether the link was closed here, in which case the caller must enforce a timeout.
        """
        is_authenticating = link.intercept is not None
        if is_authenticating:
            self._authenticator.end(link)
            self._table.untrack(link.number)  # so that any further data is discarded, not decoded
        # A protocol error implies that the peer has sent data, so closing is safe.
        if self._dialer.waits_for(link) and reason != "protocol_error":
            self._dialer.close(link, reason)
            return False
        if self._scheduler.stopping and link.side == "server" and link.close_reason is None:
            self._table.defer_close(link, reason)
            return False
        link.close(reason)
        return True

    def link_closed(self, link: Link, failure: BaseException | None) -> None:
        """Clean up after a closed connection."""
        number = link.number
        self._dialer.closed(number)
        self._authenticator.end(link)
        if number not in self._table.links:
            return  # `link_opened` didn't register it
        self._table.remove(link)
        if link.side == "server":
            self._admission.closed(link)
        reason = link.close_reason or "closed"
        # If this side closed the link, its reason takes precedence over the transport's error.
        cause = failure if failure and reason == "failure" else reason
        self._dialer.ended(link, cause)
        self._reporter.closed(link, self._scheduler.now() - link.opened)
        if number in self._table.live:
            self._table.untrack(number)
            self._dispatch(inputs.Disconnected(number, reason))
        if link.peer is not None:
            self._on_peer_link_closed(link, link.peer)
        self._scheduler.notify_progress()

    def _on_peer_link_closed(self, link: Link, peer: str) -> None:
        """Update the routes to a peer, and report if no further data can arrive from it."""
        if link.side == "client":
            # The protocol reports no change while the link's channel has other connections.
            self._routes.changed(Atom(peer))
        if not self._table.is_connected_by(peer):
            self._on_disconnect(peer)

    async def all_closed(self) -> None:
        """Wait until every connection that this node is closing has closed."""
        while not self._dialer.idle or self._table.has_closing_links():
            await self._scheduler.wait_for_progress()

    async def close_within(self, seconds: float) -> None:
        """Wait for the connections that this node is closing, and abort them after `seconds`."""
        with anyio.move_on_after(seconds):
            await self.all_closed()
        for link in list(self._table.links.values()):
            if link.close_reason is not None and not self._dialer.is_closing(link):
                link.abort(link.close_reason)

    # -- Shutdown ----------------------------------------------------------------------------------

    def start_closing(self) -> None:
        """Cancel all dials, and start to close the outgoing connections."""
        self._dialer.give_up_all()
        for link in list(self._table.links.values()):
            if link.close_reason is None:
                self._close_or_defer(link, "shutdown")

    async def finish_closing(self) -> None:
        """Wait for the outgoing connections to flush and close, then close the incoming ones."""
        await self._dialer.wait_until_closed()
        while any(link.ending for link in self._table.links.values()):
            await self._scheduler.wait_for_progress()
        with anyio.move_on_after(PEER_CLOSE_TIMEOUT_S):
            await self.all_closed()
        # Close incoming connections last, so that peers read all replies before they see this node
        # as down.
        self._table.close_deferred()
        with anyio.move_on_after(PEER_CLOSE_TIMEOUT_S):
            await self.all_closed()

    async def abort_remaining(self) -> None:
        """Abort the connections that are still open, and wait briefly for their sockets."""
        self._dialer.close_now()
        for link in list(self._table.links.values()):
            if not self._dialer.is_closing(link):
                link.abort("shutdown")
        with anyio.move_on_after(_ABORT_TIMEOUT_S, shield=True):
            await self.all_closed()
