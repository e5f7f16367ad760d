# SPDX-License-Identifier: Apache-2.0
"""Runs the shared-key exchange on new connections, and limits the pending ones.

While a link is authenticating, everything that it reads is passed here instead of to the receiver,
so none of it is decoded as a term. The protocol core only learns of an incoming connection after
the exchange has succeeded.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Final

from heliograph.partisan._transport.dial_failures import Stage
from heliograph.partisan._transport.framing import build_frame
from heliograph.partisan._transport.node_setup import Setup
from heliograph.partisan._transport.peer_admission import peer_host
from heliograph.partisan._transport.timers import Timers
from heliograph.partisan.errors import AuthenticationError
from heliograph.partisan.wire._authentication import (
    MAX_FRAME_BYTES,
    REJECTED,
    AcceptorExchange,
    DialerExchange,
)
lazy from heliograph.partisan._transport.link import Link
lazy from heliograph.partisan._transport.loops import Loop

_MAX_PENDING: Final = 1_024
"""Maximum number of incoming connections that have not authenticated yet."""
_LENGTH_PREFIX_BYTES: Final = 4
_WARNING_INTERVAL_S: Final = 60.0
_MAX_WARNINGS_PER_INTERVAL: Final = 100
_log: Final = logging.getLogger("heliograph.partisan")


@dataclass(slots=True)
class _Pending:
    exchange: AcceptorExchange | DialerExchange
    buffer: bytes = b""


class Authenticator:
    """Authenticates a node and its peers. Without a keyring, it only responds to challenges.

    Args:
        on_success: Continues with the handshake.
        on_failure: Reports the failure and closes the link.
        on_canceled: Closes a link whose peer has canceled its dial.
    """

    def __init__(
        self,
        setup: Setup,
        loop: Loop,
        *,
        on_success: Callable[[Link], None],
        on_failure: Callable[[Link, AuthenticationError], None],
        on_canceled: Callable[[Link], None],
    ) -> None:
        self._name = setup.name
        self._keyring = setup.keyring
        self._timeout_s = setup.limits.handshake
        self._loop = loop
        self._on_success = on_success
        self._on_failure = on_failure
        self._on_canceled = on_canceled
        # The timeouts of pending incoming links, oldest first. Outgoing links are covered by the
        # protocol's handshake timeout.
        self._timeouts: Timers[Link] = Timers(loop)

    def begin(self, link: Link) -> None:
        """Start the exchange on a link that has just opened. This requires a keyring."""
        assert self._keyring is not None
        if link.side == "client":
            self._intercept(link, DialerExchange(self._keyring, self._name, link.peer or ""))
            return
        if len(self._timeouts) >= _MAX_PENDING:
            # Evict the oldest, so that idle connections can't lock out a peer that responds.
            reason = f"more than {_MAX_PENDING} connections are waiting to authenticate"
            self._on_failure(next(iter(self._timeouts)), AuthenticationError(reason))
        timed_out = AuthenticationError(f"it did not authenticate within {self._timeout_s:g} s")
        # Neither case sends `REJECTED`, which a slow peer would take for a different secret.
        deadline = self._loop.now() + int(self._timeout_s * 1e9)
        self._timeouts.set(link, deadline, partial(self._on_failure, link, timed_out))
        exchange = AcceptorExchange(self._keyring, self._name)
        self._intercept(link, exchange)
        link.write(build_frame(exchange.challenge))

    def respond_anonymously(self, link: Link, challenge: bytes) -> None:
        """Respond to a challenge without a secret, which fails unless the peer allows that."""
        self._intercept(link, DialerExchange(None, self._name, link.peer or ""))
        assert link.intercept is not None
        link.intercept(build_frame(challenge))

    def end(self, link: Link) -> None:
        """Stop tracking a link that has authenticated or is closing."""
        link.intercept = None
        self._timeouts.cancel(link)

    def _intercept(self, link: Link, exchange: AcceptorExchange | DialerExchange) -> None:
        link.intercept = partial(self._receive, link, _Pending(exchange))

    def _receive(self, link: Link, pending: _Pending, data: bytes | memoryview) -> None:
        link.stage = Stage.AUTHENTICATION
        try:
            frame = _take_frame(pending, data)
            if frame == b"" and link.side == "server":
                self._on_canceled(link)
                return
            reply = None if frame is None else pending.exchange.receive(frame)
        except AuthenticationError as error:
            self._fail(link, error)
            return
        if reply is not None:
            link.write(build_frame(reply))
        if pending.exchange.peer is not None:
            link.authenticated_name = pending.exchange.peer
            self.end(link)
            self._on_success(link)

    def _fail(self, link: Link, error: AuthenticationError) -> None:
        if link.side == "server":
            link.write(build_frame(REJECTED))
        self._on_failure(link, error)


class FailureLog:
    """Logs rejected connections, once a minute per peer and reason, because peers retry."""

    def __init__(self, node: str) -> None:
        self._node = node
        self._logged: set[tuple[str, str]] = set()
        self._reset_at = 0.0

    def warn(self, link: Link, reason: str) -> None:
        """Log a failure, unless it is a duplicate or too many were logged recently."""
        now = time.monotonic()
        if now >= self._reset_at:
            self._logged.clear()
            self._reset_at = now + _WARNING_INTERVAL_S
        if link.side == "client":
            subject = f"cannot connect to {link.peer} at {link.peer_addr}"
        else:
            subject = f"rejected a connection from {peer_host(link)}"
        key = subject, reason
        if key not in self._logged and len(self._logged) < _MAX_WARNINGS_PER_INTERVAL:
            self._logged.add(key)
            _log.warning("%s %s: %s", self._node, subject, reason)


def _take_frame(pending: _Pending, data: bytes | memoryview) -> bytes | None:
    """Add data to the buffer, and return its frame once that is complete.

    Raises:
        AuthenticationError: The frame is too large, or is followed by more data. Each side must
            wait for the other's reply.
    """
    buffer = pending.buffer + data[: _LENGTH_PREFIX_BYTES + MAX_FRAME_BYTES + 1]
    size = int.from_bytes(buffer[:_LENGTH_PREFIX_BYTES])
    end = _LENGTH_PREFIX_BYTES + size
    if size > MAX_FRAME_BYTES or len(buffer) > end:
        raise AuthenticationError(
            "it sent other data instead of authenticating; check that it is a node with the same"
            " secret and TLS settings"
        )
    if len(buffer) < end:
        pending.buffer = buffer
        return None
    pending.buffer = b""
    return buffer[_LENGTH_PREFIX_BYTES:]
