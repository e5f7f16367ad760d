# SPDX-License-Identifier: Apache-2.0
"""The interface of an overlay, which decides which nodes a node connects to.

All overlays, including custom ones, implement `Overlay`. An overlay takes inputs (`Start`,
`Join`, `Received`, `Lost`, ...) and returns ordered effects (`Send`, `Hangup`, `NeighborUp`,
...). Its driver, on sockets or in the simulator, connects to the nodes that it sends to, and
maintains the connections to its neighbors until it returns `NeighborDown` or `Hangup`.

Times are monotonic nanoseconds and randomness is injected, so an overlay is deterministic. A
peer's message must never cause an exception: an overlay counts and drops invalid messages.
"""

from __future__ import annotations

import re
from abc import ABC, abstractmethod
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import ClassVar, Final, TypeAlias, dataclass_transform

from heliograph.partisan.wire import Atom, NodeSpec, Term
from heliograph.partisan.wire._messages import MANAGER, UNDEFINED, Message, Unknown

__all__ = [
    "CancelTimer",
    "Check",
    "Connect",
    "Custom",
    "Dropped",
    "Effect",
    "Fired",
    "Hangup",
    "Input",
    "Join",
    "Leave",
    "Left",
    "Lost",
    "Met",
    "NeighborDown",
    "NeighborUp",
    "Overlay",
    "Peek",
    "Peeked",
    "Received",
    "Send",
    "SetTimer",
    "Start",
    "kind_of",
]

_FORWARD: Final = Atom("forward_message")
_STRATEGY: Final = Atom("membership_strategy")
_CAPITAL: Final = re.compile(r"(?<!^)(?=[A-Z])")


# --- inputs ---


@dataclass(frozen=True, slots=True)
class Start:
    """The node has started listening. This is always the first input."""


@dataclass(frozen=True, slots=True)
class Join:
    """Join a cluster through a contact node."""

    contact: NodeSpec
    state: Term = None
    """The contact's handshake state, or None if it is not connected yet."""


@dataclass(frozen=True, slots=True)
class Leave:
    """Remove a node from the cluster. If `node` is None, this node leaves."""

    node: NodeSpec | None = None


@dataclass(frozen=True, slots=True)
class Met:
    """A handshake with a node has completed in either direction, so the node is alive."""

    peer: Atom
    tag: Atom = UNDEFINED
    """The peer's Partisan tag, which is only known on an outbound connection."""


@dataclass(frozen=True, slots=True)
class Received:
    """A message has arrived from another node."""

    peer: Atom | None
    """The sender according to the connection's handshake, or None if it is unknown."""
    message: Message


@dataclass(frozen=True, slots=True)
class Lost:
    """The connection to a node was lost or could not be established."""

    peer: Atom
    reason: str = "failure"
    """`failure`, `timeout`, `closed`, `refused` or `shutdown`."""


@dataclass(frozen=True, slots=True)
class Peeked:
    """The result of a `Peek`."""

    peer: Atom
    state: Term = None
    """The node's handshake state, or None if it was unreachable."""


@dataclass(frozen=True, slots=True)
class Fired:
    """A timer has fired."""

    timer: str


Input: TypeAlias = Start | Join | Leave | Met | Received | Lost | Peeked | Fired
"""Anything that an overlay reacts to."""


# --- effects ---


@dataclass_transform(frozen_default=True)
def _fast_dataclass[Kind](kind: type[Kind]) -> type[Kind]:
    """Create a dataclass that is only frozen for type checkers, since freezing is slow."""
    return dataclass(slots=True, unsafe_hash=True)(kind)


@_fast_dataclass
class Send:
    """Send a message, connecting first if necessary.

    If a node is unreachable, the overlay receives `Lost`.
    """

    to: tuple[NodeSpec, ...]
    message: Message


@dataclass(frozen=True, slots=True)
class Connect:
    """Connect to nodes without sending anything. Each attempt results in `Met` or `Lost`."""

    to: tuple[NodeSpec, ...]
    keep: int = 0
    """Minimum time in nanoseconds for which the connection stays open, even if it is idle."""


@dataclass(frozen=True, slots=True)
class Peek:
    """Fetch a node's current state over a dedicated connection.

    This always results in `Peeked`.
    """

    spec: NodeSpec


@dataclass(frozen=True, slots=True)
class Hangup:
    """Flush and close the connections to a node."""

    peer: Atom
    reason: str
    """`evicted`, `leave`, `refused`, `failure` or `shutdown`."""


@dataclass(frozen=True, slots=True)
class Check:
    """Ping the connections of neighbors. `Lost` follows for those that do not answer."""

    peers: tuple[Atom, ...]


@dataclass(frozen=True, slots=True)
class NeighborUp:
    """A node has become a neighbor. The driver stays connected and sends it broadcasts."""

    spec: NodeSpec


@dataclass(frozen=True, slots=True)
class NeighborDown:
    """A node is no longer a neighbor."""

    spec: NodeSpec
    reason: str
    """`evicted` if either view was full, `leave` if either node left, or the reason from `Lost`."""


@dataclass(frozen=True, slots=True)
class SetTimer:
    """Schedule a `Fired` input, replacing any timer with the same name."""

    timer: str
    at: int


@dataclass(frozen=True, slots=True)
class CancelTimer:
    """Cancel a timer, if it is set."""

    timer: str


@dataclass(frozen=True, slots=True)
class Left:
    """This node has left its cluster."""

    removed: bool = False
    """True if another node removed it, False if it left voluntarily."""


@dataclass(frozen=True, slots=True)
class Dropped:
    """A message of another node was dropped. This is only for telemetry."""

    peer: Atom | None
    """The sender according to the connection's handshake."""
    message: str
    """The message type, such as `forward_join`."""
    reason: str
    """`forged` if the sender field doesn't match the peer, `malformed` if the content is invalid,
    or `unknown` if the overlay doesn't handle this type."""


Effect: TypeAlias = (
    Send
    | Connect
    | Peek
    | Hangup
    | Check
    | NeighborUp
    | NeighborDown
    | SetTimer
    | CancelTimer
    | Left
    | Dropped
)
"""Anything that an overlay can ask its node to do."""


# --- the interface ---


class Overlay(ABC):
    """Decides which nodes a node is connected to.

    An overlay is a state machine without I/O: `handle` takes an input and returns effects, which
    the node carries out in order. The node connects to the peers that the overlay sends to, and
    stays connected to its neighbors until it returns `NeighborDown` or `Hangup`. A peer's message
    must never cause an exception; return `Dropped` for an invalid one.

    Attributes:
        spec: The node's own spec.
        neighbors: The current neighbors by name, excluding this node. `NeighborUp` and
            `NeighborDown` report changes.
        reaches_all: Whether a node may open a temporary connection to any other, as the failure
            detector does to query witnesses. False for topologies that the user defines.
    """

    reaches_all: ClassVar[bool] = False

    spec: NodeSpec
    neighbors: Mapping[Atom, NodeSpec]

    @abstractmethod
    def handle(self, happened: Input, now: int) -> list[Effect]:
        """Process one input and return the resulting effects, in order.

        Args:
            happened: The input.
            now: Monotonic time in nanoseconds.
        """

    def received(self, peer: Atom | None, message: Message, now: int) -> list[Effect]:
        """Handle a `Received` input. Subclasses can override this as a fast path."""
        return self.handle(Received(peer, message), now)

    def replacements(self) -> Iterable[NodeSpec] | None:
        """Return the candidate neighbors (the passive view), or None if no more are needed."""
        return None

    def reconnects_to(self, peer: Atom) -> bool:  # noqa: ARG002 - optional hook
        """Return whether a lost neighbor is dialed until it returns, instead of being replaced.

        The node then keeps accepting acknowledged messages for it.
        """
        return False

    def found(self, node: NodeSpec, now: int) -> None:  # noqa: B027 - optional hook
        """Record a live node, such as one reported by discovery, without connecting to it."""

    @abstractmethod
    def state(self) -> Term:
        """Return the state that the node sends in handshakes: any term except None."""


def kind_of(message: Message) -> str:
    """Return the name of a message's class in telemetry: `forward_join` for `ForwardJoin`."""
    return _CAPITAL.sub("_", type(message).__name__).lower()


@dataclass(frozen=True, slots=True)
class Custom(Message):
    """A message of a custom overlay: any term, wrapped so that other overlays ignore it."""

    content: Term

    def term(self) -> Term:
        return _FORWARD, MANAGER, (_STRATEGY, self.content)

    @classmethod
    def of(cls, message: Message) -> Custom | None:
        """Return `message` as a `Custom`, or None if it was not sent as one."""
        if isinstance(message, cls):
            return message
        match message:
            case Unknown(
                ("forward_message", "partisan_pluggable_peer_service_manager", (tag, content))
            ) if tag == _STRATEGY:
                return cls(content)
            case _:
                return None
