# SPDX-License-Identifier: Apache-2.0
"""Effects returned by `NodeCore.handle`: commands for the driver, and notifications."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Literal

from heliograph.partisan._protocol.failure_detection import Outcome
from heliograph.partisan._protocol.inputs import TimerKey
from heliograph.partisan.wire import Atom, ListenAddr, NodeSpec, Term
from heliograph.partisan.wire._messages import Message

type Answer = Literal["requested", "accepted", "rejected"]


class Effect:
    """Base class of the effects."""

    __slots__ = ()


# --- commands ---


@dataclass(frozen=True, slots=True)
class Dial(Effect):
    """Connect to a peer. The driver responds with the input `Dialled` or `DialFailed`."""

    connection: int
    """The ID of the new connection."""
    peer: Atom
    channel: Atom
    address: ListenAddr


@dataclass(frozen=True, slots=True)
class Write(Effect):
    """Write a protocol frame to a connection, after all earlier writes."""

    connection: int
    message: Message


@dataclass(frozen=True, slots=True)
class WriteAll(Effect):
    """Write the same protocol frame to several connections."""

    connections: tuple[int, ...]
    message: Message


@dataclass(frozen=True, slots=True)
class Transmit(Effect):
    """Send or resend messages from a stream's window, in order.

    Each message is a pair of number and payload. Messages stay in the window until they are
    acknowledged, so the driver can ignore this effect if the connection has closed.
    """

    peer: Atom
    channel: Atom
    lane: int
    messages: list[tuple[int, Any]]
    connection: int
    """The connection to use. Any other might lead to a different incarnation of the peer."""
    whole: bool = True
    """Whether all messages must be sent now. Otherwise, any that don't fit are retried later."""


@dataclass(frozen=True, slots=True)
class Hangup(Effect):
    """Flush and close a connection, or cancel its dial."""

    connection: int
    reason: str
    """`leave`, `evicted`, `closed`, `failure`, `timeout`, `protocol_error`, `refused` or
    `shutdown`."""


@dataclass(frozen=True, slots=True)
class SetTimer(Effect):
    """Schedule a `Fired` input, replacing any timer with the same key."""

    key: TimerKey
    at: int
    """The deadline in nanoseconds, on the same clock as `now`."""


@dataclass(frozen=True, slots=True)
class CancelTimer(Effect):
    """Cancel a timer, if it is set."""

    key: TimerKey


@dataclass(frozen=True, slots=True)
class Persist(Effect):
    """Persist the membership state for the next start: `{full_v1, Actor, ORSet}`."""

    state: Term


# --- notifications ---


@dataclass(frozen=True, slots=True)
class Connected(Effect):
    """A handshake has completed. An outbound connection can now carry data."""

    connection: int
    peer: Atom
    channel: Atom
    dialled: bool


@dataclass(frozen=True, slots=True)
class NewIncarnation(Effect):
    """A peer has connected for the first time since it started or was forgotten.

    The peer may know nothing of earlier messages. Those that are unacknowledged or unread are about
    to be resent. Erlang nodes have no incarnation, so each of their reconnects is announced.
    """

    peer: Atom


@dataclass(frozen=True, slots=True)
class Deliver(Effect):
    """A message for a process of this node."""

    target: Term
    """A registered name (an atom), or any other destination term that the sender used."""
    message: Term
    source: Atom | None
    """The peer's name; None if it was not known yet."""


@dataclass(frozen=True, slots=True)
class CallRequested(Effect):
    """A remote process has requested an RPC. Respond with `AnswerCall`."""

    peer: Atom
    caller: Term
    module: Atom
    function: Atom
    arguments: list[Term]
    timeout_ms: Term
    channel: Atom
    """The channel on which the request arrived and the response is sent."""


@dataclass(frozen=True, slots=True)
class Monitored(Effect):
    """The result of a `Monitor` request. `reference` is None if the request failed."""

    peer: Atom
    caller: Term
    target: Term
    reference: Term | None


@dataclass(frozen=True, slots=True)
class PeerJoined(Effect):
    """A node has joined the cluster."""

    spec: NodeSpec


@dataclass(frozen=True, slots=True)
class PeerLeft(Effect):
    """A node is no longer a member."""

    spec: NodeSpec
    remains: bool = False
    """True if the local node has left, so that the peer itself remains in the cluster."""


@dataclass(frozen=True, slots=True)
class PeerUp(Effect):
    """All channels to a peer are fully connected."""

    spec: NodeSpec


@dataclass(frozen=True, slots=True)
class PeerDown(Effect):
    """The last connection to a peer has closed."""

    spec: NodeSpec
    reason: str
    downs: int = field(default=0, compare=False)
    """Number of unexpected disconnections within `flap_window`, including this one."""


@dataclass(frozen=True, slots=True)
class PeerDrained(Effect):
    """All data that a peer sent before it went down has been read. Emitted by the driver."""

    peer: Atom


@dataclass(frozen=True, slots=True)
class ChannelUp(Effect):
    """A channel to a peer is fully connected."""

    peer: Atom
    channel: Atom
    parallelism: int


@dataclass(frozen=True, slots=True)
class ChannelDown(Effect):
    """The last connection of a channel to a peer has closed."""

    peer: Atom
    channel: Atom
    parallelism: int
    reason: str


@dataclass(frozen=True, slots=True)
class Heartbeat(Effect):
    """A ping was answered."""

    connection: int
    latency: int
    """The round-trip time in nanoseconds."""


@dataclass(frozen=True, slots=True)
class Suspected(Effect):
    """A peer has missed a ping and is suspected, but not yet declared down."""

    peer: Atom
    timeout: int
    """Nanoseconds until a healthy node declares it down. Confirmations shorten this, poor local
    health extends it, and any data cancels it."""


@dataclass(frozen=True, slots=True)
class Judged(Effect):
    """A suspicion has been resolved."""

    peer: Atom
    outcome: Outcome
    """`alive`, `down`, or `gone` if its connections closed for another reason."""
    duration: int
    """Nanoseconds."""
    confirmations: int


@dataclass(frozen=True, slots=True)
class LeftCluster(Effect):
    """This node has left its cluster and is now standalone."""

    removed: bool
    """True if another node removed it, False if it left voluntarily."""


@dataclass(frozen=True, slots=True)
class RequestCanceled(Effect):
    """A peer has canceled a request and no longer expects a response."""

    request: int
    """The `request_number` of the request, or a notice; see `_services.draining_peers`."""
    peer: Atom | None = None


@dataclass(frozen=True, slots=True)
class Refused(Effect):
    """A peer has refused messages for a name, which were moved to a per-name stream."""

    peer: Atom
    channel: Atom
    names: list[Any]
    """All names that currently have a per-name stream on this lane."""
    lost: int
    """Number of messages dropped because the limit on per-name streams was reached."""


@dataclass(frozen=True, slots=True)
class Undelivered(Effect):
    """Messages were dropped from a ledger. Every such message appears in exactly one of these."""

    peer: Atom
    channel: Atom
    payloads: list[Any]
    reason: str = "departed"
    """`departed`, `shutdown` or `unknown_name`, as in `partisan.message.dropped`."""


# --- notifications from overlays and broadcast trees ---


@dataclass(frozen=True, slots=True)
class NeighborUp(Effect):
    """A node was added to this node's view."""

    spec: NodeSpec


@dataclass(frozen=True, slots=True)
class NeighborDown(Effect):
    """A node was removed from this node's view."""

    spec: NodeSpec
    reason: str
    """`evicted`, `leave`, `failure`, `timeout`, `closed`, `refused` or `shutdown`."""


@dataclass(frozen=True, slots=True)
class Forgotten(Effect):
    """All state for a peer has been discarded."""

    peer: Atom


@dataclass(frozen=True, slots=True)
class Shuffled(Effect):
    """This node has started a shuffle of its passive view."""


@dataclass(frozen=True, slots=True)
class Promoted(Effect):
    """This node has sent neighbor requests to passive peers, or has received responses."""

    outcome: Answer
    count: int


@dataclass(frozen=True, slots=True)
class Optimized(Effect):
    """This node has sent X-BOT optimization requests, or has received responses."""

    outcome: Answer
    count: int


@dataclass(frozen=True, slots=True)
class Grafted(Effect):
    """This node has asked a neighbor for a missing message and for eager push from `root`."""

    peer: Atom
    root: Atom


@dataclass(frozen=True, slots=True)
class Pruned(Effect):
    """This node has asked a neighbor to stop eagerly pushing messages from `root`."""

    peer: Atom
    root: Atom


@dataclass(frozen=True, slots=True)
class Dropped(Effect):
    """Internal protocol messages were dropped."""

    protocol: Literal["membership", "broadcast", "relay"]
    reason: str
    """The drop reason, such as `forged`, `malformed` or `unknown`."""
    count: int
    peer: Atom | None = None
    """The sender, if it is known."""
    message: str = ""
    """The message type, if known, such as `forward_join`."""


@dataclass(frozen=True, slots=True)
class MembershipFull(Effect):
    """A join through a peer was aborted, because the merged membership would exceed a limit."""

    peer: Atom


@dataclass(frozen=True, slots=True)
class Mismatched(Effect):
    """A peer and this node are configured differently."""

    peer: Atom
    setting: Literal["manager", "channels", "name"]
    own: str
    theirs: str
