# SPDX-License-Identifier: Apache-2.0
"""The inputs of `NodeCore.handle`: network events, timers and application requests."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from heliograph.partisan._protocol.broadcast_handlers import BroadcastHandler
from heliograph.partisan._protocol.read_positions import ReadPositions
from heliograph.partisan.wire import Atom, ListenAddr, Term
from heliograph.partisan.wire._messages import UNDEFINED, Message

_NORMAL: Final = Atom("normal")


class TimerKey(NamedTuple):
    """Identifies a timer by its kind and the connection or peer that it belongs to."""

    kind: str
    """`handshake`, `keep_alive`, `connect`, `gossip`, `retransmit`, `lazy`, `exchange`, `topics`
    or `repair`; with failure detection `suspect`, `health` or `acquaint`; with a partial view
    `overlay`, `join`, `lost`, `linger`, `forget`, `evicted` or `parted`."""
    of: int | str = 0
    """The connection ID or peer name, or 0 for a node-wide timer."""


@dataclass(frozen=True, slots=True)
class Start:
    """The node has started listening. This is always the first input."""


@dataclass(frozen=True, slots=True)
class Stop:
    """Shut down without leaving the cluster. Peers only see the connections close."""


@dataclass(frozen=True, slots=True)
class ClockStepped:
    """The wall clock was corrected, or the machine has resumed from suspension."""

    system_offset: int
    """The new Unix time in nanoseconds at which `now` is 0."""


@dataclass(frozen=True, slots=True)
class Join:
    """Join a cluster through a contact node. Joining the node itself has no effect.

    Until the contact has sent its channel configuration, this node's own channels determine how
    many connections are opened.
    """

    name: Atom
    listen_addrs: tuple[ListenAddr, ...]
    """One or more addresses of the contact, which are tried in turn."""


@dataclass(frozen=True, slots=True)
class AbandonJoin:
    """Stop a join that has failed. The contact is discarded, unless it is a member."""

    name: Atom


@dataclass(frozen=True, slots=True)
class Leave:
    """Remove a node from the cluster. If `name` is None, this node leaves."""

    name: Atom | None = None


@dataclass(frozen=True, slots=True)
class Accepted:
    """An inbound connection was accepted. Its ID comes from `NodeCore.new_connection`."""

    connection: int


@dataclass(frozen=True, slots=True)
class Dialled:
    """A `Dial` has succeeded, including the TLS handshake if TLS is enabled."""

    connection: int


@dataclass(frozen=True, slots=True)
class DialFailed:
    """A `Dial` has failed."""

    connection: int


@dataclass(frozen=True, slots=True)
class Received:
    """The frames from one socket read that the core must handle, in order.

    A driver that delivers application messages itself must call `NodeCore.touch` for the
    connection.
    """

    connection: int
    messages: tuple[Message, ...]


@dataclass(frozen=True, slots=True)
class Disconnected:
    """A connection has closed. The driver may omit this input after `Hangup`."""

    connection: int
    reason: str = "closed"
    """`closed` if the peer closed it, `failure` if it broke, `protocol_error` for malformed
    data."""


@dataclass(frozen=True, slots=True)
class Fired:
    """A timer has fired."""

    key: TimerKey


@dataclass(frozen=True, slots=True)
class Send:
    """Send a message. The socket driver bypasses this input and writes messages itself."""

    peer: Atom
    target: Term
    """A registered name, or a remote reference without its node, in wire format."""
    message: Term
    channel: Atom = UNDEFINED
    partition_key: int | None = None
    ack: bool = False
    size: int = 0
    """Size in bytes to charge against the send window until the message is acknowledged."""


@dataclass(frozen=True, slots=True)
class Call:
    """Call a remote function, like `partisan_rpc:call`. The response is sent to `caller`."""

    peer: Atom
    caller: Term
    """Remote reference of a local process. It must be unique, because responses have no ID."""
    module: Atom
    function: Atom
    arguments: list[Term]
    timeout_ms: int = 5_000
    channel: Atom = UNDEFINED


@dataclass(frozen=True, slots=True)
class AnswerCall:
    """Respond to a `CallRequested`."""

    peer: Atom
    caller: Term
    result: Term
    """The value, or `(Atom("badrpc"), reason)`."""
    channel: Atom = UNDEFINED


@dataclass(frozen=True, slots=True)
class Monitor:
    """Monitor a remote process. The `Monitored` effect carries the monitor's reference."""

    peer: Atom
    caller: Term
    target: Term
    """Remote reference of a process, or of a name, on the peer."""
    channel: Atom | None = None
    """The channel for the notice; None for the default one."""


@dataclass(frozen=True, slots=True)
class Demonitor:
    """Remove a monitor from a remote process."""

    peer: Atom
    caller: Term
    reference: Term


@dataclass(frozen=True, slots=True)
class EndProcess:
    """A local process has exited. It is identified by registered name or by pid."""

    process: str
    reason: Term = _NORMAL


@dataclass(frozen=True, slots=True)
class PingAll:
    """Ping all peers as a barrier. `Mesh.unread` reports whether any has data left to read."""


@dataclass(frozen=True, slots=True)
class SharePositions:
    """Tell the neighbors which broadcasts this node has read, because it is about to stop."""

    positions: ReadPositions


@dataclass(frozen=True, slots=True)
class AddHandler:
    """Register a broadcast handler."""

    module: Atom
    """The handler's name on the wire, which is a module name in Erlang Partisan."""
    handler: BroadcastHandler


@dataclass(frozen=True, slots=True)
class Broadcast:
    """Broadcast a value on a topic, or through the handler registered under that name."""

    module: Atom
    broadcast: Any
    """The message, or the argument of the handler's `broadcast_data`."""
    context: bytes = b""
    """Encoded trace context of at most `MAX_CONTEXT_BYTES`. Custom handlers don't carry it."""


@dataclass(frozen=True, slots=True)
class Relay:
    """Relay a message through other nodes."""

    peer: Atom
    target: Term
    message: Term
    ttl: int | None = None
    """Maximum number of hops after the first. Defaults to `RelayConfig.ttl`."""


type Request = Call | AnswerCall | Monitor | Demonitor
"""Application requests that address a process on another node."""

type Input = (
    Start
    | Stop
    | ClockStepped
    | Join
    | AbandonJoin
    | Leave
    | Accepted
    | Dialled
    | DialFailed
    | Received
    | Disconnected
    | Fired
    | Send
    | EndProcess
    | PingAll
    | AddHandler
    | SharePositions
    | Broadcast
    | Relay
    | Request
)
