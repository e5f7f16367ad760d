# SPDX-License-Identifier: Apache-2.0
"""The state machine of one connection: handshake and keep-alive pings.

A connection carries data in one direction, from the side that dialed. The handshake is:

| phase      | side     | event                    | response                    | next phase |
| ---------- | -------- | ------------------------ | --------------------------- | ---------- |
| `DIALLING` | dialer   | the dial succeeds        |                             | `GREETING` |
| `GREETING` | dialer   | `{hello, Peer}`          | `{hello, Self, Channel}`    | `JOINING`  |
| `JOINING`  | dialer   | `{state, Tag, State}`    |                             | `READY`    |
|            | acceptor | the peer connects        | `{hello, Self}`             | `HEARING`  |
| `HEARING`  | acceptor | `{hello, Peer, Channel}` | `{state, undefined, State}` | `READY`    |
| `HEARING`  | acceptor | data                     |                             | `HEARING`  |

Data that precedes the hello is accepted because Erlang Partisan sends it. Anything else closes
the connection. Both sides ping an idle peer: the dialer after `idle_timeout`, the acceptor 25%
later. Erlang Partisan closes a connection if a pong arrives after the next ping was sent, so only
the last ping of each read is answered. Heliograph accepts a late pong, since it proves that the
peer is alive.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from dataclasses import dataclass, field
from enum import Enum
from typing import Final

from heliograph.partisan._protocol.config import ProtocolConfig
from heliograph.partisan._protocol.effects import (
    CancelTimer,
    Effect,
    Hangup,
    Heartbeat,
    SetTimer,
    Write,
)
from heliograph.partisan._protocol.inputs import TimerKey
from heliograph.partisan.wire import Atom, Term, exact
from heliograph.partisan.wire._messages import (
    UNDEFINED,
    ClientHello,
    Hello,
    HelloRefused,
    Message,
    Ping,
    Pong,
    State,
)

_HANDSHAKE_MESSAGES: Final = (Hello, ClientHello, HelloRefused, State)


class Phase(Enum):
    """The state of a connection; see the table in the module docstring."""

    DIALLING = "dialling"
    GREETING = "greeting"
    JOINING = "joining"
    HEARING = "hearing"
    READY = "ready"
    CLOSED = "closed"


@dataclass(slots=True, eq=False, repr=False)
class Connection:
    """The protocol state of one connection."""

    number: int
    own: Atom
    """This node's name."""
    config: ProtocolConfig
    reference: Callable[[], Term]
    """Returns a unique reference that identifies a ping."""
    peer: Atom | None = None
    """The peer's name. On an accepted connection, it is None until the peer's hello arrives."""
    channel: Atom | None = None
    """The channel's name. Like `peer`, it may be None until the hello arrives."""
    tag: Atom = UNDEFINED
    """This node's Partisan tag, such as `client` or `server`."""
    dialled: bool = field(init=False)
    """Whether this is an outbound connection."""
    phase: Phase = field(init=False)
    patience: int = field(default=1, init=False)
    """Multiplier for the handshake timeout."""
    state: Term = field(default=None, init=False)
    """The peer's membership state, available once an outbound connection is ready."""
    peer_tag: Atom = field(default=UNDEFINED, init=False)
    """The peer's tag, available at the same time as `state`."""
    early: list[Message] = field(default_factory=list, init=False)
    """Messages that arrived on an accepted connection before the peer's hello."""
    run: int | None = field(default=None, init=False)
    """The incarnation of the heliograph peer that has gossiped on this connection."""
    reason: str = field(default="", init=False)
    """The close reason, or an empty string while the connection is open."""
    touched: int = field(default=0, init=False)
    """When data was last received, in nanoseconds. Drivers also update it."""
    began: int = field(default=0, init=False)
    """When the connection opened or, until then, when it was dialed, in nanoseconds."""
    due: int = field(default=0, init=False)
    """When the keep-alive timer fires."""
    answered: int = field(default=0, init=False)
    """Send time of the most recent ping that was answered, in nanoseconds."""
    barrier_sent_at: int = field(default=0, init=False)
    """When `send_barrier` last sent a ping, in nanoseconds."""
    _unanswered_pings: dict[Hashable, int] = field(default_factory=dict, init=False)
    """Send times of the unanswered pings."""
    _pinged_at: int = field(default=0, init=False)
    """When the last ping was sent."""
    _ping_attempts: int = field(default=0, init=False)
    """How many pings in a row were sent without receiving any data."""

    def __post_init__(self) -> None:
        self.dialled = self.peer is not None
        self.phase = Phase.DIALLING if self.dialled else Phase.HEARING

    def __repr__(self) -> str:
        side = "to" if self.dialled else "from"
        return f"<Connection {self.number} {side} {self.peer}, {self.channel}: {self.phase.value}>"

    def opened(self, now: int) -> list[Effect]:
        """Start the handshake on a newly opened connection."""
        self.touched = now
        self.began = now
        deadline = now + self.patience * self.config.handshake_timeout
        timer = SetTimer(self._timer_key("handshake"), deadline)
        if self.dialled:
            self.phase = Phase.GREETING
            return [timer]
        return [Write(self.number, Hello(self.own)), timer]

    def received(
        self, messages: Sequence[Message], now: int, state: Callable[[], Term]
    ) -> tuple[list[Effect], list[Message]]:
        """Handle the frames from one socket read.

        Args:
            messages: The frames, in order.
            now: Monotonic time in nanoseconds.
            state: Returns the membership state to send to a peer that has dialed this node.

        Returns:
            The effects, and the messages for other parts of the node.
        """
        self.touched = now
        effects: list[Effect] = []
        other_messages: list[Message] = []
        last_ping: Ping | None = None
        for message in messages:
            if isinstance(message, Ping):
                last_ping = message
            elif isinstance(message, Pong):
                effects += self._on_pong(message, now)
            elif isinstance(message, Hello) and self.phase is Phase.GREETING:
                effects += self._on_hello(message)
            elif isinstance(message, State) and self.phase is Phase.JOINING:
                self.state = message.state
                self.peer_tag = message.tag
                effects += self._become_ready(now)
            elif isinstance(message, ClientHello) and self.phase is Phase.HEARING:
                effects += self._on_client_hello(message, now, state)
            elif self.dialled or isinstance(message, _HANDSHAKE_MESSAGES):
                effects += self.hangup("protocol_error")
            else:
                other_messages.append(message)
            if self.phase is Phase.CLOSED:
                return effects, other_messages
        if last_ping is not None:
            effects += self._on_ping(last_ping)
        return effects, other_messages

    @property
    def missed(self) -> bool:
        """Whether a ping has timed out and nothing has been received since."""
        return self._ping_attempts > 1

    def fired(
        self,
        kind: str,
        now: int,
        timestamp: int,
        *,
        wait: int | None = None,
        patient: bool = False,
    ) -> list[Effect]:
        """Handle one of the connection's timers.

        Args:
            kind: `handshake` or `keep_alive`.
            now: Monotonic time in nanoseconds.
            timestamp: Wall-clock time for the ping, in milliseconds.
            wait: Pong timeout in nanoseconds. Defaults to `ping_timeout`.
            patient: Whether to keep pinging beyond `ping_attempts`.
        """
        if kind == "handshake":
            return self.hangup("timeout")
        if not self._is_awaiting_response:
            self._ping_attempts = 0
            if now - self.touched < self._idle_timeout:
                return [self._set_idle_timer()]
        if self._ping_attempts >= self.config.ping_attempts and not patient:
            return self.hangup("timeout")
        self._ping_attempts += 1
        return self._send_ping(now, timestamp, self.config.ping_timeout if wait is None else wait)

    def check(self, now: int, timestamp: int) -> list[Effect]:
        """Ping immediately, and close the connection if nothing arrives within `check_timeout`.

        Args:
            now: Monotonic time in nanoseconds.
            timestamp: Wall-clock time for the ping, in milliseconds.
        """
        if self.phase is not Phase.READY:
            return []
        self._ping_attempts = self.config.ping_attempts
        return self._send_ping(now, timestamp, self.config.check_timeout)

    def probe(self, now: int, timestamp: int, wait: int) -> list[Effect]:
        """Ping without waiting for the idle timeout, unless a ping is already in flight.

        Args:
            now: Monotonic time in nanoseconds.
            timestamp: Wall-clock time for the ping, in milliseconds.
            wait: Pong timeout in nanoseconds.
        """
        if self.phase is not Phase.READY or self._is_awaiting_response:
            return []
        self._ping_attempts = 1
        return self._send_ping(now, timestamp, wait)

    def send_barrier(self, now: int, timestamp: int) -> list[Effect]:
        """Send a ping as a barrier: `answered` shows when the peer has read all earlier data.

        Args:
            now: Monotonic time in nanoseconds.
            timestamp: Wall-clock time for the ping, in milliseconds.
        """
        if self.phase is not Phase.READY:
            return []
        self.barrier_sent_at = now
        return self._send_ping(now, timestamp, self.config.ping_timeout)

    def discount_last_ping(self) -> None:
        """Don't count the last ping as missed, because this node was running late itself."""
        self._ping_attempts = max(self._ping_attempts - 1, 0)

    def hangup(self, reason: str) -> list[Effect]:
        """Close the connection from this side."""
        return [*self.closed(reason), Hangup(self.number, reason)]

    def closed(self, reason: str) -> list[Effect]:
        """Mark the connection as closed and cancel its timer."""
        previous_phase = self.phase
        self.phase = Phase.CLOSED
        self.reason = reason
        if previous_phase is Phase.DIALLING:
            return []
        kind = "keep_alive" if previous_phase is Phase.READY else "handshake"
        return [CancelTimer(self._timer_key(kind))]

    # --- handshake ---

    def _on_hello(self, hello: Hello) -> list[Effect]:
        if hello.node != self.peer:
            # A different node is listening at this address.
            return self.hangup("protocol_error")
        self.phase = Phase.JOINING
        return [Write(self.number, ClientHello(self.own, self.channel or UNDEFINED))]

    def _on_client_hello(
        self, hello: ClientHello, now: int, state: Callable[[], Term]
    ) -> list[Effect]:
        if hello.node == self.own:
            return self.hangup("refused")  # connected to itself, or a duplicate node name
        self.peer = hello.node
        self.channel = hello.channel
        return [Write(self.number, State(self.tag, state())), *self._become_ready(now)]

    def _become_ready(self, now: int) -> list[Effect]:
        self.phase = Phase.READY
        self.touched = now
        return [CancelTimer(self._timer_key("handshake")), self._set_idle_timer()]

    # --- keep-alive ---

    @property
    def _idle_timeout(self) -> int:
        # The acceptor waits longer so that both sides don't ping at the same time.
        idle = self.config.idle_timeout
        return idle if self.dialled else idle + idle // 4

    @property
    def _is_awaiting_response(self) -> bool:
        """Whether a ping was sent, and no data of any kind has arrived since."""
        return self._ping_attempts > 0 and self.touched < self._pinged_at

    def _send_ping(self, now: int, timestamp: int, wait: int) -> list[Effect]:
        self._pinged_at = now
        reference = self.reference()
        if len(self._unanswered_pings) >= self.config.ping_attempts:
            oldest_ping = next(iter(self._unanswered_pings))
            del self._unanswered_pings[oldest_ping]
        self._unanswered_pings[exact(reference)] = now
        return [
            Write(self.number, Ping(self.own, reference, timestamp)),
            self._set_keep_alive_timer(now + wait),
        ]

    def _set_idle_timer(self) -> SetTimer:
        return self._set_keep_alive_timer(self.touched + self._idle_timeout)

    def _set_keep_alive_timer(self, deadline: int) -> SetTimer:
        self.due = deadline
        return SetTimer(self._timer_key("keep_alive"), deadline)

    def _on_ping(self, ping: Ping) -> list[Effect]:
        if self.phase is not Phase.READY or ping.node != self.peer:
            return []
        return [Write(self.number, Pong(self.own, ping.id, ping.timestamp))]

    def _on_pong(self, pong: Pong, now: int) -> list[Effect]:
        if pong.node != self.peer:
            return []
        sent_at = self._unanswered_pings.pop(exact(pong.id), None)
        if sent_at is None:
            return []
        self.answered = max(self.answered, sent_at)
        effects: list[Effect] = [Heartbeat(self.number, now - sent_at)]
        if now + self._idle_timeout < self.due:
            # The timer is still set to the pong timeout, which would delay the next heartbeat.
            effects.append(self._set_idle_timer())
        return effects

    def _timer_key(self, kind: str) -> TimerKey:
        return TimerKey(kind, self.number)
