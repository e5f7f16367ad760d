# SPDX-License-Identifier: Apache-2.0
"""Detection of device quirks from the way a device closes its connections.

Some devices close the connection after every response. Others close it if the first request
arrives too soon after connecting. `ConnectionQuirks` detects both, without I/O or a clock.
"""

from __future__ import annotations

from typing import Final

from heliograph.modboss._timing import CONNECT_DELAYS_S

# A device that closes the connection after every response does so within this time.
_CLOSE_AFTER_RESPONSE_S: Final = 2.0
_MAX_UNANSWERED_CONNECTIONS: Final = 8
"""Consecutive unanswered connections after which a device that has responded before may now need a
connect delay. This is more than it takes to bisect for a register that makes it disconnect."""


class ConnectionQuirks:
    """The connection quirks observed on one device.

    Attributes:
        closes_after_response: Whether the device closes every connection after one response.
    """

    def __init__(self) -> None:
        self.closes_after_response: bool = False
        # The first two count consecutive connections that the device closed.
        self._single_response_connections = 0
        self._unanswered_connections = 0
        self._delay_index = 0  # selects an entry of CONNECT_DELAYS_S
        self._has_responded = False
        self._skipping_delay = False  # whether this connection tests if the delay is really needed
        self._needs_connect_delay = False
        self._was_unused = False  # whether the previous connection carried no request

    def next_connect_delay(self, *, reads: bool) -> float:
        """Return the seconds to wait between connecting and the first request.

        `reads` is true if that request is a read, which is safe to retry.
        """
        # The earlier connections may have been closed for another reason: some devices disconnect
        # when asked for registers that they don't have. So try once without the delay.
        responsive = self._has_responded and not self._unanswered_connections
        # Callers that always give up during the delay would otherwise never reach the device.
        is_worth_testing = self._was_unused or (responsive and not self._needs_connect_delay)
        self._skipping_delay = reads and self._delay_index > 0 and is_worth_testing
        if self._skipping_delay:
            return 0.0
        return CONNECT_DELAYS_S[self._delay_index % len(CONNECT_DELAYS_S)]

    def closed_by_device(self, requests: int, responses: int, idle: float) -> None:
        """Record that the device closed the connection. The caller must also call `ended`.

        Args:
            requests: The number of requests sent on the connection.
            responses: The number of responses received.
            idle: Seconds since the last request was sent.
        """
        if requests and not responses:
            self._unanswered_connections += 1
            is_persistent = self._unanswered_connections >= _MAX_UNANSWERED_CONNECTIONS
            if is_persistent or not self._has_responded:
                self._delay_index += 1
            self._needs_connect_delay = self._needs_connect_delay or self._skipping_delay
        if responses == 1 and idle < _CLOSE_AFTER_RESPONSE_S:
            self._single_response_connections += 1
        else:
            self._single_response_connections = 0
        self.closes_after_response = self._single_response_connections > 1

    def ended(self, responses: int, *, unused: bool = False) -> None:
        """Record that a connection was closed, by either side. `unused` means without a request."""
        self._was_unused = unused
        if responses:
            self._has_responded = True
            self._unanswered_connections = 0
            if self._skipping_delay:
                self._delay_index = 0

    @property
    def explains_disconnect(self) -> bool:
        """Whether a known quirk caused the last disconnect, so that a retry should succeed."""
        return self.closes_after_response or (self._skipping_delay and self._needs_connect_delay)

    @property
    def may_close_after_response(self) -> bool:
        """Whether the last connection that the device closed had exactly one response."""
        return self._single_response_connections > 0
