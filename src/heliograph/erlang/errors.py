# SPDX-License-Identifier: Apache-2.0
"""Errors of terms and frames; `heliograph.partisan.errors` has the whole tree."""

from __future__ import annotations

from os import strerror
from socket import gaierror
from ssl import SSLError

from heliograph._util.hosts import why_no_tls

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
    """Base class of all errors of the parts that talk to Erlang nodes."""


class LocalError(ErlangError):
    """The caller asked for what cannot be done."""


class RemoteError(ErlangError):
    """A peer sent something wrong, or cannot be reached."""


class EncodeError(LocalError, ValueError):
    """A value cannot be written as an Erlang term, or exceeds a limit of the format."""


class TermSyntaxError(LocalError, ValueError):
    """A text is not a literal Erlang term.

    Attributes:
        reason: What is wrong.
        position: At which character, the first being 0.
    """

    def __init__(self, reason: str, position: int) -> None:
        super().__init__(f"{reason} (at character {position})")
        self.reason = reason
        self.position = position

    def __reduce__(self) -> tuple[type[TermSyntaxError], tuple[str, int]]:
        return type(self), (self.reason, self.position)


class DecodeError(RemoteError, ValueError):
    """Bytes are not a term in the External Term Format, or the term exceeds a limit.

    Attributes:
        reason: What is wrong.
        offset: At which byte of what was given the trouble was noticed.
    """

    def __init__(self, reason: str, offset: int) -> None:
        super().__init__(f"{reason} (at byte {offset})")
        self.reason = reason
        self.offset = offset

    def __reduce__(self) -> tuple[type[DecodeError], tuple[str, int]]:
        return type(self), (self.reason, self.offset)


class FrameError(RemoteError, ValueError):
    """A frame announces more bytes than allowed.

    Attributes:
        length: What it announces, in bytes.
        limit: What is allowed.
    """

    def __init__(self, length: int, limit: int) -> None:
        super().__init__(
            f"a frame announces {length} bytes, allowed are {limit}: the peer speaks another"
            " protocol, or the limit is too low"
        )
        self.length = length
        self.limit = limit

    def __reduce__(self) -> tuple[type[FrameError], tuple[int, int]]:
        return type(self), (self.length, self.limit)


def reason_of(error: OSError) -> str:
    """Return why the system refused a connection or an address, without its number."""
    if isinstance(error, gaierror):
        return "this machine knows no such host"
    if isinstance(error, SSLError):  # its number is none of the system's
        return why_no_tls(error)
    if not error.errno:
        return str(error)
    return strerror(error.errno).lower()
