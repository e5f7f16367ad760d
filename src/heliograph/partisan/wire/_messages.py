# SPDX-License-Identifier: Apache-2.0
"""The message types of Partisan 5 and their wire format.

`parse` converts a term to a message, and `message.term()` does the reverse. Each class's
decorator specifies its tag and envelope, and its field annotations select the codecs.

| sent                        | format, where X is the message's tuple                           |
| --------------------------- | ---------------------------------------------------------------- |
| on a connection             | `X`                                                              |
| to the manager              | `{forward_message, partisan_pluggable_peer_service_manager, X}`  |
| by a membership strategy    | the same with `{membership_strategy, X}`                         |
| along a broadcast tree      | `{forward_message, partisan_plumtree_broadcast, {'$gen_cast', X}}` |
| to the remote call server   | `{forward_message, partisan_rpc_backend, X}`                     |
| to a monitor, by a call     | `{forward_message, partisan_monitor, {'$gen_call', From, X}}`    |
| to a monitor, by a cast     | `{forward_message, partisan_monitor, {'$gen_cast', X}}`          |
| inside another message      | `X`; see `parse_payload`                                         |
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, fields
from enum import Enum, auto
from typing import (
    Any,
    ClassVar,
    Final,
    NamedTuple,
    cast,
    dataclass_transform,
)

from heliograph._util.public_classes import annotation_of, set_module
from heliograph.erlang._terms import Atom, Term
from heliograph.partisan.wire._specs import NodeSpec

MANAGER: Final = Atom("partisan_pluggable_peer_service_manager")
"""The server that receives full-mesh membership messages."""
PLUMTREE: Final = Atom("partisan_plumtree_broadcast")
"""The server that receives Plumtree messages."""
_GROUP_PREFIX: Final = "partisan_bcast_"
"""Partisan 6 sends a handler's Plumtree messages to this prefix plus the handler's module name. It
still accepts them at `PLUMTREE`."""
RPC_BACKEND: Final = Atom("partisan_rpc_backend")
"""The server that receives remote procedure calls."""
MONITOR: Final = Atom("partisan_monitor")
"""The server that receives monitor requests."""

FORWARD: Final = Atom("forward_message")
STRATEGY: Final = Atom("membership_strategy")
_CAST: Final = Atom("$gen_cast")
_CALL: Final = Atom("$gen_call")
UNDEFINED: Final = Atom("undefined")
"""Erlang's value for a missing tag or label, and the name of the default channel."""


class _FieldTypeError(Exception):
    """A field has the wrong type."""


@set_module("heliograph.partisan.wire")
class Message:
    """Base class of the messages."""

    __slots__ = ()
    _shape: ClassVar[_Shape]

    def term(self) -> Term:
        """Return the message in wire format, including its envelope."""
        return _WRAPPERS[self._shape.where](self, self._shape.write(self))


@dataclass(frozen=True, slots=True)
class Unknown(Message):
    """A term that is not a known message."""

    received: Term
    reason: str

    def term(self) -> Term:
        return self.received


type Counts = tuple[tuple[Atom, int], ...]
"""A vector clock, as pairs of node and counter."""


class Clock(NamedTuple):
    """The message ID that an acknowledgment echoes: `{Label, [{Node, Number}]}`."""

    label: Atom
    counts: Counts


class Disconnection(NamedTuple):
    """A HyParView disconnect ID: `{Epoch, Number}`."""

    epoch: int
    number: int


# -- Field codecs ----------------------------------------------------------------------------------


class _Codec(NamedTuple):
    read: Callable[[Any], Any]
    """Converts a term to a value, or raises `_FieldTypeError`, `ValueError` or `TypeError`."""
    write: Callable[[Any], Term]


def _exact_type(kind: type) -> _Codec:
    def read(term: Term) -> Term:
        if type(term) is not kind:
            raise _FieldTypeError(f"{kind.__name__} expected")
        return term

    return _Codec(read, _identity)


def _identity(term: Term) -> Term:
    return term


def _read_specs(term: Term) -> tuple[NodeSpec, ...]:
    return tuple([NodeSpec.parse(spec) for spec in _LIST.read(term)])


def _write_specs(specs: tuple[NodeSpec, ...]) -> Term:
    return [spec.term() for spec in specs]


def _read_optional_spec(term: Term) -> NodeSpec | None:
    return None if term == UNDEFINED else NodeSpec.parse(term)


def _write_optional_spec(spec: NodeSpec | None) -> Term:
    return UNDEFINED if spec is None else spec.term()


def _read_counts(term: Term) -> Counts:
    return tuple([(_ATOM.read(node), _INT.read(number)) for node, number in _LIST.read(term)])


def _read_clock(term: Any) -> Clock:
    label, counts = term
    return Clock(_ATOM.read(label), _read_counts(counts))


def _write_clock(clock: Clock) -> Term:
    return clock.label, [*clock.counts]


def _read_disconnection(term: Any) -> Disconnection:
    epoch, count = term
    return Disconnection(_INT.read(epoch), _INT.read(count))


_ATOM: Final = _exact_type(Atom)
_INT: Final = _exact_type(int)
_LIST: Final = _exact_type(list)
_CODECS: Final[dict[str, _Codec]] = {
    "Term": _Codec(_identity, _identity),
    "Atom": _ATOM,
    "int": _INT,
    "bool": _exact_type(bool),
    "list[Term]": _LIST,
    "NodeSpec": _Codec(NodeSpec.parse, NodeSpec.term),
    "NodeSpec | None": _Codec(_read_optional_spec, _write_optional_spec),
    "tuple[NodeSpec, ...]": _Codec(_read_specs, _write_specs),
    "Counts": _Codec(_read_counts, list),
    "Clock": _Codec(_read_clock, _write_clock),
    "Disconnection": _Codec(_read_disconnection, tuple),
}


class Where(Enum):
    """The envelope in which a message is sent."""

    CONNECTION = auto()
    MANAGER = auto()
    STRATEGY = auto()
    BROADCAST = auto()
    RPC = auto()
    MONITOR_CALL = auto()
    MONITOR_CAST = auto()
    PAYLOAD = auto()


class _Shape(NamedTuple):
    """The layout of a message: its envelope, tag, and the name and codec of each field."""

    where: Where
    tag: Atom
    fields: tuple[tuple[str, _Codec], ...]

    def write(self, source: Message) -> tuple[Term, ...]:
        return (self.tag, *[codec.write(getattr(source, name)) for name, codec in self.fields])


_SHAPES: Final[dict[tuple[Where, str, int], type[Message]]] = {}
"""All message classes, by envelope, tag and tuple size."""


@dataclass_transform(frozen_default=True)
def shared[MessageT: Message](cls: type[MessageT]) -> type[MessageT]:
    """Declare the fields that several messages have in common."""
    # Frozen for type checkers only: at runtime that would make a message three times as expensive.
    return dataclass(slots=True, unsafe_hash=True)(cls)


@dataclass_transform(frozen_default=True)
def message[M: Message](where: Where, tag: str) -> Callable[[type[M]], type[M]]:
    """Register the decorated class as a message with the given envelope and tag."""

    def declare(cls: type[M]) -> type[M]:
        message_class = shared(cls)
        declared = fields(cast("Any", message_class))  # `shared` has made it a dataclass
        codecs = [(field.name, _CODECS[annotation_of(field)]) for field in declared]
        if where is Where.MONITOR_CALL:
            codecs.pop(0)  # the caller is part of the envelope
        shape = _Shape(where, Atom(tag), tuple(codecs))
        message_class._shape = shape
        _SHAPES[where, tag, 1 + len(shape.fields)] = message_class
        return message_class

    return declare


def parsed(where: Where, term: Term, whole: Term, *envelope_fields: Term) -> Message:
    """Parse an unwrapped term as a message, or return `Unknown`.

    Args:
        where: The envelope in which the term was found.
        term: The message's own tuple.
        whole: The complete term, including the envelope.
        envelope_fields: Leading fields that were taken from the envelope.
    """
    if not isinstance(term, tuple) or not term or not isinstance(term[0], Atom):
        return Unknown(whole, "expected a tuple that begins with an atom")
    message_class = _SHAPES.get((where, term[0], len(term)))
    if message_class is None:
        return Unknown(whole, f"unknown message {term[0]} with {len(term)} elements")
    values = [*envelope_fields]
    for (name, codec), value in zip(message_class._shape.fields, term[1:], strict=True):
        try:
            values.append(codec.read(value))
        except (_FieldTypeError, TypeError, ValueError) as error:
            return Unknown(whole, f"{message_class.__name__}: {name}: {error}")
    return message_class(*values)


_WRAPPERS: Final[dict[Where, Callable[[Any, Term], Term]]] = {
    Where.CONNECTION: lambda _, term: term,
    Where.PAYLOAD: lambda _, term: term,
    Where.MANAGER: lambda _, term: (FORWARD, MANAGER, term),
    Where.STRATEGY: lambda _, term: (FORWARD, MANAGER, (STRATEGY, term)),
    Where.BROADCAST: lambda _, term: (FORWARD, PLUMTREE, (_CAST, term)),
    Where.RPC: lambda _, term: (FORWARD, RPC_BACKEND, term),
    Where.MONITOR_CAST: lambda _, term: (FORWARD, MONITOR, (_CAST, term)),
    Where.MONITOR_CALL: lambda call, term: (FORWARD, MONITOR, (_CALL, call.caller, term)),
}
"""Functions that wrap a message's tuple in each kind of envelope."""


_HELLO: Final = Atom("hello")
_ERROR: Final = Atom("error")


# -- On a connection -------------------------------------------------------------------------------


@message(Where.CONNECTION, "hello")
class Hello(Message):
    """The acceptor's first frame: its name."""

    node: Atom


@message(Where.CONNECTION, "hello")
class ClientHello(Message):
    """The dialer's response: its name and the connection's channel."""

    node: Atom
    channel: Atom


@dataclass(frozen=True, slots=True)
class HelloRefused(Message):
    """The acceptor rejects the connection, with `pang` as the reason if it can't connect back."""

    reason: Term

    def term(self) -> Term:
        return _HELLO, (_ERROR, self.reason)


@message(Where.CONNECTION, "state")
class State(Message):
    """The acceptor's view of the cluster; its form depends on the strategy."""

    tag: Atom
    state: Term


@message(Where.CONNECTION, "ping")
class Ping(Message):
    """A keep-alive ping."""

    node: Atom
    id: Term
    timestamp: int
    """The sender's wall-clock time in milliseconds."""


@message(Where.CONNECTION, "pong")
class Pong(Message):
    """The response to a `Ping`, which echoes its ID and timestamp."""

    node: Atom
    id: Term
    timestamp: int


# -- Between applications --------------------------------------------------------------------------


@message(Where.CONNECTION, "forward_message")
class Forward(Message):
    """A message for a process, addressed by registered name or another destination term."""

    to: Term
    message: Term


@message(Where.CONNECTION, "forward_message")
class AckedForward(Message):
    """A message that is retransmitted until it is acknowledged."""

    source: Atom
    clock: Clock
    to: Term
    message: Term


@message(Where.MANAGER, "ack")
class Ack(Message):
    """Acknowledges the message with this clock."""

    clock: Clock


@message(Where.MANAGER, "relay_message")
class Relay(Message):
    """A message relayed through other nodes because there is no direct connection."""

    node: Atom
    message: Term
    ttl: int


@message(Where.CONNECTION, "relay_message")
class RawRelay(Message):
    """A `Relay` without an envelope, as used by the HyParView manager."""

    node: Atom
    message: Term
    ttl: int


# -- Inside other messages -------------------------------------------------------------------------


@message(Where.PAYLOAD, "causal")
class Causal(Message):
    """A message to be delivered after those it depends on."""

    label: Atom
    node: Atom
    to: Term
    order: list[Term]
    """The order buffer: a possibly empty list of `{Node, Counts}`."""
    clock: Counts
    message: Term


@message(Where.PAYLOAD, "$partisan_padded")
class Padded(Message):
    """A message with padding that the receiver discards."""

    padding: Term
    message: Term


@message(Where.PAYLOAD, "$gen_cast")
class Cast(Message):
    """A `gen_server` cast: a request that gets no reply."""

    request: Term


@message(Where.PAYLOAD, "$gen_call")
class Call(Message):
    """A `gen_server` call: a request that gets a `Reply`."""

    caller: Term
    """`{Process, Tag}`: the process to reply to, and the tag that the reply must carry."""
    request: Term


@dataclass(frozen=True, slots=True)
class Reply(Message):
    """The reply to a `Call`, `{Tag, Reply}`, sent to the calling process."""

    tag: Term
    reply: Term

    def term(self) -> Term:
        return self.tag, self.reply


@message(Where.PAYLOAD, "rpc_response")
class RpcResponse(Message):
    """The result of an RPC, or `{badrpc, Reason}`, sent to the calling process."""

    result: Term


# -- Full mesh -------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Gossip(Message):
    """The sender's full membership state: `{Spec, State}`."""

    sender: NodeSpec
    state: Term

    def term(self) -> Term:
        return FORWARD, MANAGER, (STRATEGY, (self.sender.term(), self.state))


@message(Where.MANAGER, "ping")
class DistancePing(Message):
    """A ping that measures the round-trip time to a node."""

    source: NodeSpec
    destination: Term
    timestamp: Term


@message(Where.MANAGER, "pong")
class DistancePong(Message):
    """The response to a `DistancePing`."""

    source: NodeSpec
    destination: Term
    timestamp: Term


# -- Remote calls and monitors ---------------------------------------------------------------------


@message(Where.RPC, "call")
class RpcCall(Message):
    """A remote procedure call."""

    module: Atom
    function: Atom
    arguments: list[Term]
    timeout: Term
    origin: Term
    """`{origin, Process}`: the receiver of the `RpcResponse`."""


@shared
class _CorrelatedCall(Message):
    """A Partisan 6 call, whose response echoes `reference` and is sent to `caller`."""

    reference: Term
    caller: Term
    module: Atom
    function: Atom
    arguments: list[Term]


@message(Where.RPC, "$partisan_erpc_req")
class ErpcCall(_CorrelatedCall):
    """A call from Partisan 6's `partisan_erpc` or `partisan_rpc:call`."""


@message(Where.RPC, "$partisan_rpc_block_call")
class BlockCall(_CorrelatedCall):
    """A call from Partisan 6's `partisan_rpc:block_call`."""


@message(Where.RPC, "$partisan_erpc_cast")
class ErpcCast(Message):
    """A Partisan 6 call that gets no response."""

    module: Atom
    function: Atom
    arguments: list[Term]


@message(Where.MONITOR_CALL, "monitor")
class Monitor(Message):
    """Monitor a process. The reply is `{ok, Reference}` or `{error, Reason}`."""

    caller: Term
    target: Term
    options: list[Term]


@message(Where.MONITOR_CALL, "demonitor")
class Demonitor(Message):
    """Remove a monitor. The reply is `{ok, true}`."""

    caller: Term
    reference: Term
    options: list[Term]


@message(Where.MONITOR_CAST, "DOWN")
class Down(Message):
    """A monitored process has exited."""

    reference: Term
    kind: Atom
    """`process`."""
    target: Term
    reason: Term


@message(Where.MONITOR_CAST, "gc_proc_mon_out")
class MonitorEnded(Message):
    """Partisan 6 has sent `'DOWN'` directly to a monitor's holder, so the monitor has ended."""

    reference: Term


# -- Broadcast trees (Plumtree) --------------------------------------------------------------------


@message(Where.BROADCAST, "broadcast")
class Broadcast(Message):
    """A message pushed along the tree."""

    id: Term
    payload: Term
    module: Atom
    round: int
    root: Atom
    sender: Atom


@message(Where.BROADCAST, "prune")
class Prune(Message):
    """The sender received a duplicate and requests lazy push for this root."""

    root: Atom
    sender: Atom


@shared
class _BroadcastHeader(Message):
    """The fields that identify a broadcast message without its payload."""

    id: Term
    module: Atom
    round: int
    root: Atom
    sender: Atom


@message(Where.BROADCAST, "i_have")
class IHave(_BroadcastHeader):
    """Announces that the sender has a message (lazy push)."""


@message(Where.BROADCAST, "ignored_i_have")
class IgnoredIHave(_BroadcastHeader):
    """The response to an `IHave` for a message that the receiver doesn't need."""


@message(Where.BROADCAST, "graft")
class Graft(_BroadcastHeader):
    """Requests a missing message, and eager push for this root from now on."""


# -- Partial views: SCAMP --------------------------------------------------------------------------


@message(Where.STRATEGY, "forward_subscription")
class ForwardSubscription(Message):
    """A subscription: a request to add `spec` to the receiver's view."""

    spec: NodeSpec


@message(Where.STRATEGY, "ping")
class ScampPing(Message):
    """The sender has the receiver in its view."""

    spec: NodeSpec


@message(Where.STRATEGY, "remove_subscription")
class RemoveSubscription(Message):
    """A node leaves."""

    spec: NodeSpec


@message(Where.STRATEGY, "bootstrap_remove_subscription")
class BootstrapRemoveSubscription(Message):
    """A node leaves. Sent by the first node that knows (version 2)."""

    spec: NodeSpec


@message(Where.STRATEGY, "keep_subscription")
class KeepSubscription(Message):
    """The sender has taken the receiver into its view (version 2)."""

    spec: NodeSpec


@message(Where.STRATEGY, "replace_subscription")
class ReplaceSubscription(Message):
    """A node leaves; another takes its place (version 2)."""

    spec: NodeSpec
    replacement: NodeSpec


# -- Partial views: HyParView ----------------------------------------------------------------------


@message(Where.CONNECTION, "join")
class Join(Message):
    """A new node's request to its contact node."""

    spec: NodeSpec
    tag: Atom
    epoch: int


@message(Where.CONNECTION, "forward_join")
class ForwardJoin(Message):
    """Propagates a join along a random walk."""

    joiner: NodeSpec
    tag: Atom
    epoch: int
    ttl: int
    sender: NodeSpec


@message(Where.CONNECTION, "neighbor")
class Neighbor(Message):
    """The sender has the receiver in its active view."""

    spec: NodeSpec
    tag: Atom
    disconnection: Disconnection
    peer: NodeSpec


@message(Where.CONNECTION, "disconnect")
class Disconnect(Message):
    """The sender has removed the receiver from its active view."""

    spec: NodeSpec
    disconnection: Disconnection


@message(Where.CONNECTION, "neighbor_request")
class NeighborRequest(Message):
    """A request to add the sender to the receiver's active view."""

    spec: NodeSpec
    priority: Atom
    tag: Atom
    disconnection: Disconnection
    exchange: tuple[NodeSpec, ...]


@message(Where.CONNECTION, "neighbor_accepted")
class NeighborAccepted(Message):
    """Accepts a `NeighborRequest`."""

    spec: NodeSpec
    tag: Atom
    disconnection: Disconnection
    exchange: tuple[NodeSpec, ...]


@message(Where.CONNECTION, "neighbor_rejected")
class NeighborRejected(Message):
    """Rejects a `NeighborRequest`."""

    spec: NodeSpec
    exchange: tuple[NodeSpec, ...]


@message(Where.CONNECTION, "neighbor_rejected")
class NeighborRejectedPlainly(Message):
    """A rejection with no exchange list. Erlang Partisan sends this form but can't parse it."""

    spec: NodeSpec


@message(Where.CONNECTION, "shuffle")
class Shuffle(Message):
    """A sample of the sender's views, sent on a random walk in exchange for passive peers."""

    exchange: tuple[NodeSpec, ...]
    ttl: int
    sender: NodeSpec


@message(Where.CONNECTION, "shuffle_reply")
class ShuffleReply(Message):
    """The sample of passive peers returned for a `Shuffle`."""

    exchange: tuple[NodeSpec, ...]
    sender: NodeSpec


# -- Partial views: X-BOT --------------------------------------------------------------------------


@shared
class _Swap(Message):
    """The fields of all X-BOT messages, which name the four nodes involved in a swap."""

    flag: Term
    old: NodeSpec
    initiator: NodeSpec
    candidate: NodeSpec
    disconnected: NodeSpec | None


@message(Where.CONNECTION, "optimization")
class Optimization(_Swap):
    """The initiator asks the candidate to replace its old neighbor."""


@message(Where.CONNECTION, "optimization_reply")
class OptimizationReply(_Swap):
    """Reports whether the candidate has accepted the initiator as a neighbor."""


@message(Where.CONNECTION, "replace")
class Replace(_Swap):
    """The candidate asks a neighbor to replace it with the initiator's old neighbor."""


@message(Where.CONNECTION, "replace_reply")
class ReplaceReply(_Swap):
    """Reports whether the `Replace` succeeded."""


@message(Where.CONNECTION, "switch")
class Switch(_Swap):
    """The candidate's neighbor asks the old neighbor to link to it instead of the initiator."""


@message(Where.CONNECTION, "switch_reply")
class SwitchReply(_Swap):
    """Reports whether the `Switch` succeeded."""


# -- Parsing ---------------------------------------------------------------------------------------


_RPC_TAGS: Final = frozenset(tag for where, tag, _ in _SHAPES if where is Where.RPC)


def parse(term: Term) -> Message:
    """Parse a frame's term as a message. Invalid terms produce `Unknown` instead of an error."""
    match term:
        case ("forward_message", to, message):
            return parse_forward(to, message)
        case ("hello", ("error", reason)):
            return HelloRefused(reason)
        case ("ack", _):
            return parsed(Where.MANAGER, term, term)
        case _:
            return parsed(Where.CONNECTION, term, term)


def parse_forward(to: Term, message: Term) -> Message:
    """Parse `{forward_message, To, Message}`.

    The result is a `Forward` unless the message is addressed to one of Partisan's built-in
    servers.
    """
    full_term = (FORWARD, to, message)
    match full_term:
        case (_, "partisan_pluggable_peer_service_manager", ("membership_strategy", inner)):
            return _parse_strategy(inner, full_term)
        case (_, "partisan_pluggable_peer_service_manager", _):
            return parsed(Where.MANAGER, message, full_term)
        case (_, "partisan_plumtree_broadcast", ("$gen_cast", inner)):
            return parsed(Where.BROADCAST, inner, full_term)
        case (_, "partisan_rpc_backend", (Atom(tag), *_)) if tag in _RPC_TAGS:
            return parsed(Where.RPC, message, full_term)
        case (_, "partisan_monitor", ("$gen_cast", inner)):
            return parsed(Where.MONITOR_CAST, inner, full_term)
        case (_, "partisan_monitor", ("$gen_call", caller, inner)):
            return parsed(Where.MONITOR_CALL, inner, full_term, caller)
        case (_, Atom() as name, ("$gen_cast", inner)) if name.startswith(_GROUP_PREFIX):
            tree_message = parsed(Where.BROADCAST, inner, full_term)
            return Forward(to, message) if isinstance(tree_message, Unknown) else tree_message
        case _:
            return Forward(to, message)


def parse_payload(message: Term) -> Message:
    """Parse the payload of a message for a process, or return `Unknown`.

    This never returns a `Reply`, which has no fixed tag. The caller must match the call's tag.
    """
    return parsed(Where.PAYLOAD, message, message)


def _parse_strategy(inner: Term, full_term: Term) -> Message:
    match inner:
        case (dict(sender), state):
            try:
                return Gossip(NodeSpec.parse(sender), state)
            except ValueError as error:
                return Unknown(full_term, f"Gossip: sender: {error}")
        case _:
            return parsed(Where.STRATEGY, inner, full_term)
