# SPDX-License-Identifier: Apache-2.0
"""Exceptions for terms and frames. `heliograph.partisan.errors` shows the full hierarchy."""

from __future__ import annotations

from os import strerror
from socket import gaierror
from ssl import SSLError

from heliograph._util.hosts import explain_tls_error

__all__ = [
    "DecodeError",
    "EncodeError",
    "ErlangError",
    "FrameError",
    "LocalError",
    "RemoteError",
    "TermSyntaxError",
]


class ErlangError(Exception):
    """Base class for errors in communication with Erlang nodes."""


class LocalError(ErlangError):
    """The caller made an invalid request."""


class RemoteError(ErlangError):
    """A peer sent invalid data or is unreachable."""


class EncodeError(LocalError, ValueError):
    """A value can't be encoded as an Erlang term, or exceeds a limit of the format."""


class TermSyntaxError(LocalError, ValueError):
    """A string is not a valid Erlang term literal.

    Attributes:
        reason: A description of the error.
        position: The zero-based index of the character at which the error was detected.
    """

    def __init__(self, reason: str, position: int) -> None:
        super().__init__(f"{reason} (at character {position})")
        self.reason = reason
        self.position = position

    def __reduce__(self) -> tuple[type[TermSyntaxError], tuple[str, int]]:
        return type(self), (self.reason, self.position)


class DecodeError(RemoteError, ValueError):
    """The data is not valid External Term Format, or the term exceeds a limit.

    Attributes:
        reason: A description of the error.
        offset: The byte offset in the input at which the error was detected.
    """

    def __init__(self, reason: str, offset: int) -> None:
        super().__init__(f"{reason} (at byte {offset})")
        self.reason = reason
        self.offset = offset

    def __reduce__(self) -> tuple[type[DecodeError], tuple[str, int]]:
        return type(self), (self.reason, self.offset)


class FrameError(RemoteError, ValueError):
    """A frame's length prefix exceeds the limit.

    Attributes:
        length: The declared length, in bytes.
        limit: The maximum length, in bytes.
    """

    def __init__(self, length: int, limit: int) -> None:
        super().__init__(
            f"a frame announces {length} bytes, but the limit is {limit}: the peer uses a different"
            " protocol, or the limit is too low"
        )
        self.length = length
        self.limit = limit

    def __reduce__(self) -> tuple[type[FrameError], tuple[int, int]]:
        return type(self), (self.length, self.limit)


def reason_of(error: OSError) -> str:
    """Describe a socket error without its errno."""
    if isinstance(error, gaierror):
        return "unknown host"
    if isinstance(error, SSLError):  # its errno is an OpenSSL code, which `strerror` doesn't know
        return explain_tls_error(error)
    if not error.errno:
        return str(error)
    return strerror(error.errno).lower()
