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
    "ChangesDroppedError",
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
    "RequestRejectedError",
    "StateError",
    "TermSyntaxError",
    "UnknownHandlerError",
    "UnknownNodeError",
]

PartisanError = ErlangError
"""Base class of all errors of `heliograph.partisan`."""

_MAX_TERM_REPR_CHARS = 200


class ChangesDroppedError(LocalError, RuntimeError):
    """A `Node.changes` stream overflowed. Resynchronize from `Node.members`, then read on."""


class InboxClosedError(LocalError, LookupError):
    """The inbox is closed and empty."""


class InboxEmpty(LocalError, LookupError):
    """The inbox is empty, but still open."""


class ListenError(LocalError, OSError):
    """The node cannot listen on or advertise an address, or anyone could join through it."""


class NameTakenError(LocalError, ValueError):
    """The name is already registered on this node."""


class NodeClosedError(LocalError, RuntimeError):
    """The node is not running: its `async with` block has not been entered, or has exited.

    Attributes:
        may_have_started: Always True, because a call or request may have been in flight.
    """

    may_have_started: bool = True


class QueueFullError(LocalError, BlockingIOError):
    """Too many messages are awaiting acknowledgment."""


class UnknownHandlerError(LocalError, LookupError):
    """No longer raised, because a node may broadcast to topics that it doesn't subscribe to."""


class UnknownNodeError(LocalError, LookupError):
    """The cluster has no member with this name.

    Attributes:
        may_have_started: Always False, because nothing was sent.
    """

    may_have_started: bool = False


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
    """The peer to join is unreachable, has a different name or protocol, or a full membership."""


class NotConnectedError(RemoteError, ConnectionError):
    """The node is a member, but is currently disconnected.

    Attributes:
        may_have_started: False if a call or request was never sent, so that a retry is safe.
    """

    may_have_started: bool = True


class CallError(RemoteError, RuntimeError):
    """A remotely called function failed, does not exist, or was not started.

    Attributes:
        reason: The failure reason as a term, such as `Atom("undef")` for a missing function, or
            `Atom("shutdown")` if the node rejected the call because it is shutting down.
        may_have_started: False if a heliograph node did not start the function, because it is
            shutting down or doesn't serve it. Only then is a retry certain to be safe.
    """

    may_have_started: bool = True

    def __init__(self, text: str, reason: object) -> None:
        super().__init__(text)
        self.text: str = text
        self.reason: object = reason

    def __reduce__(self) -> tuple[type[CallError], tuple[str, object], dict[str, object]]:
        return type(self), (self.text, self.reason), self.__dict__


class NoReplyError(RemoteError, TimeoutError):
    """A request or call timed out, or a message could not be queued within its timeout.

    Attributes:
        may_have_started: False if a call or request was never sent, so that a retry is safe.
    """

    may_have_started: bool = True


class RequestRejectedError(CallError, NoReplyError, NotConnectedError):
    """A node rejected a request, because it is shutting down or has just closed the inbox.

    The `reason` is `Atom("shutdown")`, and `may_have_started` is False.
    """

    may_have_started: bool = False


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


class AuthenticationError(RemoteError, ConnectionError):
    """A peer failed to authenticate. The message never contains a key or a proof."""


class WrongNodeError(AuthenticationError):
    """The challenge came from a node with another name than the one that was dialed."""
