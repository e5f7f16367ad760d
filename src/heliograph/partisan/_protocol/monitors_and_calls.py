# SPDX-License-Identifier: Apache-2.0
"""Process monitors and remote procedure calls (RPC), compatible with Erlang Partisan.

To monitor a process, a node calls the peer's `partisan_monitor` server, which replies with a
reference and sends `'DOWN'` when the process exits. An RPC goes to `partisan_rpc_backend`, which
sends the result to the calling process. Results carry no request ID, so each call uses a new
process reference. When the last connection to or from a node is lost, all monitors on its processes
fire. Nothing is retransmitted, so a monitor also fires if the connection that it uses is lost.

This node sends calls in Partisan 5's format, which version 6 still accepts. It also serves version
6's formats, which have a request ID and no timeout.
"""

from __future__ import annotations

from collections.abc import Hashable
from dataclasses import dataclass, field
from typing import Final, NamedTuple, assert_never
lazy from random import Random

from heliograph.partisan._protocol import inputs
from heliograph.partisan._protocol.effects import CallRequested, Deliver, Effect, Monitored
from heliograph.partisan.wire import Atom, Term, exact
from heliograph.partisan.wire._messages import (
    MANAGER,
    MONITOR,
    RPC_BACKEND,
    UNDEFINED,
    BlockCall,
    Demonitor,
    Down,
    ErpcCall,
    ErpcCast,
    Forward,
    Message,
    Monitor,
    MonitorEnded,
    Reply,
    RpcCall,
    RpcResponse,
)
from heliograph.partisan.wire._refs import RefFormat, RemoteRef, alias_term

_OK: Final = Atom("ok")
_ERROR: Final = Atom("error")
_BADARG: Final = Atom("badarg")
_LIMIT: Final = Atom("system_limit")
_NOPROC: Final = Atom("noproc")
_NOCONNECTION: Final = Atom("noconnection")
_PROCESS: Final = Atom("process")
_DOWN: Final = Atom("DOWN")
_CHANNEL: Final = Atom("channel")
_ORIGIN: Final = Atom("origin")
_ERPC_RESPONSE: Final = Atom("$partisan_erpc_res")
_BLOCK_RESPONSE: Final = Atom("$partisan_rpc_block_reply")
_WORD_BITS: Final = 32  # width of each word of a reference
_WORD_MASK: Final = (1 << _WORD_BITS) - 1


class _ReplyTo(NamedTuple):
    """The `caller` of a Partisan 6 call, which also determines the format of the response."""

    process: Term
    tag: Atom
    reference: Term


class Answer(NamedTuple):
    """A message to send, with its destination node and channel."""

    peer: Atom
    message: Message
    channel: Atom


class _InboundMonitor(NamedTuple):
    """A monitor that a remote process holds on a local process."""

    holder: Atom
    process: str
    target: Term
    reference: Term
    channel: Atom


class _OutboundMonitor(NamedTuple):
    """A monitor that a local process holds, or has requested, on a remote process."""

    peer: Atom
    caller: Term
    target: Term
    reference: Term = None
    connection: int = 0
    """The connection that carried its confirmation, and will carry its `'DOWN'`."""


@dataclass(slots=True, eq=False, repr=False)
class Remote:
    """One node's monitors, in both directions."""

    name: Atom
    form: RefFormat
    """The encoding of references."""
    limit: int
    """Maximum number of monitors that other nodes may hold on this node's processes."""
    processes: set[str] = field(default_factory=lambda: {MANAGER, MONITOR, RPC_BACKEND}, init=False)
    """The live local processes, as registered names or pid numbers (`0.9.0`). Drivers add to this
    set, and send `EndProcess` when a process exits."""
    _reference_count: int = field(default=0, init=False)
    _inbound: dict[Hashable, _InboundMonitor] = field(default_factory=dict, init=False)
    _outbound: dict[Hashable, _OutboundMonitor] = field(default_factory=dict, init=False)
    _pending: dict[Hashable, _OutboundMonitor] = field(default_factory=dict, init=False)
    _deadlines: dict[Hashable, int] = field(default_factory=dict, init=False)

    def __len__(self) -> int:
        """Return the number of monitors in both directions."""
        return len(self._inbound) + len(self._outbound)

    @property
    def asking(self) -> bool:
        """Whether a monitor request is awaiting its reply."""
        return bool(self._pending)

    def new_reference(self, random: Random, *, alias: bool = False) -> Term:
        """Create a remote reference that is unique within this incarnation."""
        self._reference_count += 1
        words = random.getrandbits(2 * _WORD_BITS)
        text = f"0.{words & _WORD_MASK}.{words >> _WORD_BITS}.{self._reference_count & _WORD_MASK}"
        if alias and self.form == "improper_list":  # a hot path, because each request has one
            return alias_term(self.name, text)
        return RemoteRef(self.name, "ref", text, alias).term(self.form)

    # --- local requests ---

    def request(self, request: inputs.Request, random: Random) -> Answer:
        """Build the message for an RPC, an RPC response, or a monitor or demonitor request.

        Raises:
            ValueError: The caller is not a valid process reference.
        """
        match request:
            case inputs.Call():
                origin = (_ORIGIN, request.caller)
                call = RpcCall(
                    request.module,
                    request.function,
                    request.arguments,
                    request.timeout_ms,
                    origin,
                )
                return Answer(request.peer, call, request.channel)
            case inputs.AnswerCall(_, caller, result, channel):
                process, response = _build_response(caller, result)
                to = RemoteRef.parse(process)
                return Answer(to.node, Forward(to.target.term(), response), channel)
            case inputs.Monitor(peer, caller, target, channel_or_none):
                tag = self.new_reference(random, alias=True)
                options: list[Term] = []
                if channel_or_none is not None:
                    options = [(_CHANNEL, channel_or_none)]
                self._pending[exact(tag)] = _OutboundMonitor(peer, caller, target)
                return Answer(peer, Monitor((caller, tag), target, options), UNDEFINED)
            case inputs.Demonitor(peer, caller, reference):
                self._outbound.pop(exact(reference), None)
                tag = self.new_reference(random, alias=True)
                flush: list[Term] = [Atom("flush")]
                return Answer(peer, Demonitor((caller, tag), reference, flush), UNDEFINED)
            case _ as never:
                assert_never(never)

    # --- incoming messages ---

    def replied(self, message: Term, connection: int = 0) -> list[Effect] | None:
        """Handle the reply to a `Monitor` request. Return None if the message is not one."""
        match message:
            case (tag, answer) if self._pending:
                request = self._pending.pop(exact(tag), None)
            case _:
                return None
        if request is None:
            return None
        match answer:
            case ("ok", reference):
                self._outbound[exact(reference)] = request._replace(
                    reference=reference, connection=connection
                )
            case _:
                reference = None
        return [Monitored(request.peer, request.caller, request.target, reference)]

    def received(
        self,
        message: RpcCall
        | ErpcCall
        | BlockCall
        | ErpcCast
        | Monitor
        | Demonitor
        | Down
        | MonitorEnded,
        channel: Atom,
        random: Random,
        peer: Atom | None = None,
    ) -> tuple[list[Effect], list[Answer]]:
        """Handle a message for a built-in server, and return the effects and responses."""
        match message:
            case RpcCall(timeout=timeout, origin=("origin", caller)):
                return _request_call(_node_of(caller), caller, message, timeout, channel), []
            case ErpcCall(reference, caller) | BlockCall(reference, caller):
                kind = _ERPC_RESPONSE if isinstance(message, ErpcCall) else _BLOCK_RESPONSE
                reply_to = _ReplyTo(caller, kind, reference)
                return _request_call(_node_of(caller), reply_to, message, None, channel), []
            case ErpcCast():
                return _request_call(peer, None, message, None, channel), []
            case Monitor((caller, tag), target, options):
                return [], self._add_inbound_monitor(caller, tag, target, options, channel, random)
            case Demonitor((caller, tag), reference, _):
                self._inbound.pop(exact(reference), None)
                return [], _build_reply(caller, tag, (_OK, True), channel)
            case MonitorEnded(reference):
                self._outbound.pop(exact(reference), None)
                return [], []
            case Down(reference, _, target, reason):
                monitor = self._outbound.pop(exact(reference), None)
                if monitor is None:
                    return [], []
                return [_deliver_down(monitor, reason)], []
            case _:
                return [], []  # a malformed caller or origin

    def ended(self, process: str, reason: Term) -> list[Answer]:
        """Return the `DOWN` messages for a local process that has exited."""
        self.processes.discard(process)
        ended_keys = [key for key, monitor in self._inbound.items() if monitor.process == process]
        return [self._build_down(self._inbound.pop(key), reason) for key in ended_keys]

    def node_down(self, peer: Atom) -> list[Effect]:
        """Remove all monitors that involve `peer`, and notify their local holders."""
        for key in [key for key, monitor in self._inbound.items() if monitor.holder == peer]:
            del self._inbound[key]
        return self.fire_monitors_on(peer)

    def fire_monitors_on(self, peer: Atom) -> list[Effect]:
        """Remove the requested and confirmed monitors on a peer, and notify their local holders."""
        effects: list[Effect] = []
        for key in [key for key, request in self._pending.items() if request.peer == peer]:
            request = self._pending.pop(key)
            effects.append(Monitored(peer, request.caller, request.target, None))
        confirmed = [key for key, monitor in self._outbound.items() if monitor.peer == peer]
        effects.extend(_deliver_down(self._outbound.pop(key), _NOCONNECTION) for key in confirmed)
        return effects

    def set_deadlines(self, peer: Atom, connection: int, deadline: int) -> None:
        """Limit the wait of a peer's unconfirmed monitors, and of those that use a connection."""
        keys = [key for key, request in self._pending.items() if request.peer == peer]
        keys += [key for key, monitor in self._outbound.items() if monitor.connection == connection]
        for key in keys:
            self._deadlines.setdefault(key, deadline)

    def fire_overdue(self, now: int) -> list[Effect]:
        """Fire the monitors that are still waiting at their deadline. Call this periodically."""
        keys = [key for key, deadline in self._deadlines.items() if deadline <= now]
        for key in keys:
            del self._deadlines[key]
        return [
            _deliver_down(monitor, _NOCONNECTION)
            for key in keys
            if (monitor := self._pending.pop(key, None) or self._outbound.pop(key, None))
        ]

    # --- monitors held by other nodes ---

    def _add_inbound_monitor(
        self,
        caller: Term,
        tag: Term,
        target: Term,
        options: list[Term],
        channel: Atom,
        random: Random,
    ) -> list[Answer]:
        holder = _node_of(caller)
        if holder is None:
            return []
        try:
            target_ref = RemoteRef.parse(target)
        except ValueError:
            return _build_reply(caller, tag, (_ERROR, _BADARG), channel)
        alive = target_ref.id in self.processes
        if target_ref.node != self.name or not (alive or target_ref.kind == "pid"):
            return _build_reply(caller, tag, (_ERROR, _BADARG), channel)
        if len(self._inbound) >= self.limit:
            return _build_reply(caller, tag, (_ERROR, _LIMIT), channel)
        reference = self.new_reference(random)
        monitor = _InboundMonitor(
            holder, target_ref.id, target, reference, _channel_option(options)
        )
        replies = _build_reply(caller, tag, (_OK, reference), channel)
        if alive:
            self._inbound[exact(reference)] = monitor
            return replies
        return [*replies, self._build_down(monitor, _NOPROC)]

    def _build_down(self, monitor: _InboundMonitor, reason: Term) -> Answer:
        down = Down(monitor.reference, _PROCESS, monitor.target, reason)
        return Answer(monitor.holder, down, monitor.channel)


def _node_of(process: Term) -> Atom | None:
    try:
        return RemoteRef.parse(process).node
    except ValueError:
        return None


def _request_call(
    peer: Atom | None,
    caller: Term,
    call: RpcCall | ErpcCall | BlockCall | ErpcCast,
    timeout_ms: Term,
    channel: Atom,
) -> list[Effect]:
    """Return the effect for a call from a known peer. A cast has None as its `caller`."""
    if peer is None:
        return []
    mfa = call.module, call.function, call.arguments
    return [CallRequested(peer, caller, *mfa, timeout_ms, channel)]


def _build_response(caller: Term, result: Term) -> tuple[Term, Term]:
    """Return the process that awaits a call's result, and the response in the call's format."""
    if not isinstance(caller, _ReplyTo):
        return caller, RpcResponse(result).term()
    if caller.tag == _ERPC_RESPONSE:
        result = (caller.reference, *_erpc_outcome(result))
    return caller.process, (caller.tag, caller.reference, result)


def _erpc_outcome(result: Term) -> tuple[Term, ...]:
    """Convert a result to a return value, or to the error that `partisan_erpc` should raise."""
    match result:
        case ("badrpc", "system_limit"):
            return _ERROR, (Atom("partisan_erpc"), Atom("overloaded"))
        case ("badrpc", ("EXIT", reason)) | ("badrpc", reason):
            return _ERROR, reason, []  # an exception with an empty stack trace
        case _:
            return Atom("return"), result


def _build_reply(caller: Term, tag: Term, result: Term, channel: Atom) -> list[Answer]:
    try:
        to = RemoteRef.parse(caller)
    except ValueError:
        return []
    return [Answer(to.node, Forward(to.target.term(), Reply(tag, result).term()), channel)]


def _channel_option(options: list[Term]) -> Atom:
    for option in options:
        match option:
            case ("channel", Atom(channel)):
                return channel
    return UNDEFINED


def _deliver_down(monitor: _OutboundMonitor, reason: Term) -> Deliver:
    message = (_DOWN, monitor.reference, _PROCESS, monitor.target, reason)
    return Deliver(monitor.caller, message, monitor.peer)
