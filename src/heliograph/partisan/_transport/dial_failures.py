# SPDX-License-Identifier: Apache-2.0
"""The stages of an outgoing connection, and failures that name the stage they occurred in."""

from __future__ import annotations

import ssl
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from heliograph.erlang.errors import reason_of


class Stage(StrEnum):
    """The stages of an outgoing connection, in order. TLS and authentication are optional."""

    TCP = "TCP connection"
    TLS = "TLS handshake"
    HELLO = "hello exchange"
    AUTHENTICATION = "authentication"
    MEMBERSHIP = "membership exchange"


_CLOSED_BY_PEER: Final = (ConnectionResetError, ssl.SSLEOFError, ssl.SSLZeroReturnError)
_DETAIL_BY_CLOSE_REASON: Final = {
    "closed": "it closed the connection",
    "protocol_error": "it sent data that is not a valid Partisan handshake",
    "refused": "its certificate is not for that node name",
}


@dataclass(frozen=True, slots=True)
class DialFailure:
    """Why an outgoing connection was not established.

    Attributes:
        address: The address that was dialed.
        stage: The stage that did not complete.
        cause: An exception, a close reason such as `timeout`, or a description.
        tls_refusal: `Certificates.refusal`, or an empty string if this node doesn't use TLS.
    """

    address: str
    stage: Stage
    cause: BaseException | str
    tls_refusal: str = ""

    def __str__(self) -> str:
        if self._timed_out:
            return f"the {self.stage} with {self.address} timed out{self._tls_hint}"
        return f"the {self.stage} with {self.address} failed: {self._detail}{self._tls_hint}"

    @property
    def _timed_out(self) -> bool:
        # A TimeoutError with a message, such as that of an injected partition, explains itself.
        is_plain_timeout = isinstance(self.cause, TimeoutError) and not self.cause.args
        return self.cause == "timeout" or is_plain_timeout

    @property
    def _detail(self) -> str:
        if isinstance(self.cause, str):
            return _DETAIL_BY_CLOSE_REASON.get(self.cause, self.cause)
        detail = reason_of(self.cause) if isinstance(self.cause, OSError) else str(self.cause)
        return detail or _DETAIL_BY_CLOSE_REASON["closed"]

    @property
    def _tls_hint(self) -> str:
        """A hint for the two TLS problems that the peer doesn't report."""
        closed = self.cause == "closed" or isinstance(self.cause, _CLOSED_BY_PEER)
        # TLS 1.2 verifies the client's certificate during the handshake, and TLS 1.3 after the
        # client's part of it has finished.
        if self.tls_refusal and closed and self.stage in {Stage.TLS, Stage.HELLO}:
            return f"; check whether {self.tls_refusal}"
        if not self.tls_refusal and self.stage is Stage.HELLO and (closed or self._timed_out):
            return "; check that it is a responsive node, and whether it expects TLS"
        return ""
