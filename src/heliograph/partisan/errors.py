# SPDX-License-Identifier: Apache-2.0
"""Exceptions of a cluster node: `LocalError` for invalid use, `RemoteError` for peer failures."""

from __future__ import annotations

from heliograph.erlang.errors import (
    DecodeError,
    EncodeError,
    ErlangError,
    FrameError,
    LocalError,
    RemoteError,
    TermSyntaxError,
)

__all__ = [
    "CallError",
    "DecodeError",
    "EncodeError",
    "FrameError",
    "InboxClosedError",
    "InboxEmpty",
    "JoinError",
    "ListenError",
    "LocalError",
    "MismatchError",
    "NameTakenError",
    "NoReplyError",
    "NodeClosedError",
    "NotConnectedError",
    "PartisanError",
    "QueueFullError",
    "RemoteError",
    "StateError",
    "TermSyntaxError",
    "UnknownHandlerError",
    "UnknownNodeError",
]

PartisanError = ErlangError
"""Base class of all errors of `heliograph.partisan`."""

_MAX_TERM_REPR_CHARS = 200


class InboxClosedError(LocalError, LookupError):
    """The inbox is closed and empty."""


class InboxEmpty(LocalError, LookupError):
    """The inbox is empty, but still open."""


class ListenError(LocalError, OSError):
    """The node cannot listen on or advertise the given address."""


class NameTakenError(LocalError, ValueError):
    """The name is already registered on this node."""


class NodeClosedError(LocalError, RuntimeError):
    """The node is not running: its `async with` block has not been entered, or has exited."""


class QueueFullError(LocalError, BlockingIOError):
    """Too many messages are awaiting acknowledgment."""


class UnknownHandlerError(LocalError, LookupError):
    """No longer raised, because a node may broadcast to topics that it doesn't subscribe to."""


class UnknownNodeError(LocalError, LookupError):
    """The cluster has no member with this name."""


class MismatchError(RemoteError, ValueError):
    """A peer's configuration is incompatible with this node's, so they cannot form a cluster.

    Args:
        setting: The name of the setting that differs.
        own: Its value on this node.
        theirs: Its value on the peer.
    """

    def __init__(self, setting: str, own: str, theirs: str) -> None:
        super().__init__(f"its {setting} is {theirs}, but this node's is {own}; they must match")
        self.setting = setting
        self.own = own
        self.theirs = theirs

    def __reduce__(self) -> tuple[type[MismatchError], tuple[str, str, str]]:
        return type(self), (self.setting, self.own, self.theirs)


class JoinError(RemoteError, ConnectionError):
    """The join failed: the peer is unreachable, or has a different name or protocol."""


class NotConnectedError(RemoteError, ConnectionError):
    """The node is a member, but is currently disconnected."""


class CallError(RemoteError, RuntimeError):
    """A remotely called function failed, does not exist, or was not started.

    Attributes:
        reason: The failure reason as a term, such as `Atom("undef")` for a missing function, or
            `Atom("shutdown")` if the node rejected the call because it is shutting down.
    """

    def __init__(self, text: str, reason: object) -> None:
        super().__init__(text)
        self.text: str = text
        self.reason: object = reason

    def __reduce__(self) -> tuple[type[CallError], tuple[str, object]]:
        return type(self), (self.text, self.reason)


class NoReplyError(RemoteError, TimeoutError):
    """A request or call timed out, or a message could not be queued within its timeout."""


class StateError(RemoteError, ValueError):
    """A membership state is malformed or too large.

    Attributes:
        reason: A description of the problem.
        term: The invalid part of the state.
    """

    def __init__(self, reason: str, term: object) -> None:
        term_repr = repr(term)
        if len(term_repr) > _MAX_TERM_REPR_CHARS:
            term_repr = term_repr[:_MAX_TERM_REPR_CHARS] + "..."
        super().__init__(f"{reason}: {term_repr}")
        self.reason = reason
        self.term = term

    def __reduce__(self) -> tuple[type[StateError], tuple[str, object]]:
        return type(self), (self.reason, self.term)
