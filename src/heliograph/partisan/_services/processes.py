# SPDX-License-Identifier: Apache-2.0
"""Lightweight stand-ins for Erlang processes, whose PIDs receive replies and monitor signals."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from math import inf
from random import Random
from typing import Any, Final, Self

import anyio

from heliograph._util.public_classes import set_module
from heliograph.partisan._channels import MEMBERSHIP_CHANNEL
from heliograph.partisan._protocol.base_core import REFUSED
from heliograph.partisan._protocol.heliograph_marks import request_number
from heliograph.partisan.errors import NotConnectedError, RequestRejectedError
from heliograph.partisan.wire import Atom, Term
from heliograph.partisan.wire._messages import RpcResponse, parse_payload
from heliograph.partisan.wire._refs import RemoteRef
lazy from heliograph.partisan._local.inbox import Arrival, Event
lazy from heliograph.partisan._transport.loops import Loop, Timer

# Start above the small PIDs of Erlang's system processes.
_FIRST_PID: Final = 1_000
_PID_OFFSETS: Final = 2**27
"""Each incarnation numbers its PIDs from a random offset below this. Otherwise, the late result of
a call by the previous incarnation would be taken for the result of a new call."""
REPLY_TIMEOUT_S: Final = 5.0
"""The default timeout of requests and calls in seconds, the same as in Erlang."""
_MIN_EXPIRY_INTERVAL_NS: Final = 5_000_000
"""Minimum time between two scans for expired requests."""
SHUTDOWN: Final = Atom("shutdown")
"""The reason for which a node rejects calls and requests while it drains."""


class Requester:
    """Tracks whether a peer has stayed connected since it sent its requests and calls."""

    is_waiting = True


@set_module("heliograph.partisan")
class Request:
    """A message whose sender awaits a reply. An inbox yields it instead of the bare message.

    Attributes:
        message: The request's payload.
        peer: The name of the requesting node.
    """

    __slots__ = (
        "__weakref__",
        "_arrival",
        "_cached_number",
        "_is_answered",
        "_reply",
        "_reply_to",
        "_requester",
        "_tag",
        "message",
        "peer",
    )

    def __init__(
        self,
        message: Term,
        to: RemoteRef,
        tag: Term,
        requester: Requester,
        reply: Callable[[Request, Term, Term], bool],
    ) -> None:
        self.message: Term = message
        self.peer: str = str(to.node)
        self._reply_to = to
        self._tag = tag
        self._requester = requester
        self._reply = reply
        self._is_answered = False
        self._arrival: Arrival | None = None  # in its inbox, until the requester stops waiting
        self._cached_number: int | None = None

    @property
    def _number(self) -> int:
        """The number by which the requester cancels this request."""
        if self._cached_number is None:
            self._cached_number = request_number(self._tag)
        return self._cached_number

    def reply(self, answer: Term) -> bool:
        """Send the reply, and return False if the requester is known to have stopped waiting.

        That is the case if the requesting node is no longer a member. For a heliograph node, it is
        also the case if the request was canceled or timed out, or if the node has disconnected
        since. True doesn't guarantee delivery.

        Raises:
            EncodeError: The reply is not a valid term.
        """
        is_awaited = self._reply(self, self._tag, answer)
        self._is_answered = True
        return is_awaited

    def _reject(self) -> None:
        """Notify a heliograph node that its request will never be handled."""
        self._reply(self, (REFUSED, self._tag), SHUTDOWN)
        self._is_answered = True

    def __repr__(self) -> str:
        return f"<Request of {self.peer}: {self.message!r:.60}>"


def request_rejected_error(peer: str) -> RequestRejectedError:
    """Build the exception for a request that a draining peer will not handle."""
    return RequestRejectedError(
        f"{peer} did not start the request, because it is shutting down or has closed the inbox:"
        " retry later, or on another node",
        SHUTDOWN,
    )


class PendingReply:
    """An outgoing request that awaits its reply until a deadline.

    Attributes:
        tag: The term whose `request_number` cancels it.
        channel: The channel of its cancellation. A full inbox doesn't hold up the default.
    """

    channel: str = MEMBERSHIP_CHANNEL

    def __init__(self, peer: str, tag: Term, loop: Loop, seconds: float) -> None:
        self.peer: str = peer
        self.tag: Term = tag
        self.deadline_ns: float = loop.now() + seconds * 1e9
        self.waiter: Event = loop.event()
        self._response: tuple[Term] | None = None
        self._failure: Exception | None = None

    def take(self, message: Term) -> None:
        """Accept the first message that carries the request's tag as the reply."""
        match message:
            case (tag, answer) if tag == self.tag and not self.answered:
                self._response = (answer,)
                self.waiter.set()
            case (("refused", tag), "shutdown") if tag == self.tag:
                self.fail(request_rejected_error(self.peer))
            case _:
                pass

    @property
    def answered(self) -> bool:
        """Whether the reply has arrived."""
        return self._response is not None

    def fail(self, failure: Exception) -> None:
        """Make `wait` raise an exception, unless the request has already been rejected."""
        if not isinstance(self._failure, RequestRejectedError):
            self._failure = failure
        self.waiter.set()

    async def wait(self) -> Term:
        """Wait for the reply and return it.

        Raises:
            TimeoutError: The deadline expired.
        """
        await self.waiter.wait()
        if self._response is not None:
            return self._response[0]
        raise self._failure or TimeoutError


class PendingCall(PendingReply):
    """An outgoing remote call that awaits its result.

    RPC responses carry no correlation tag, so its tag is the PID that receives the result.
    """

    def take(self, message: Term) -> None:
        response = parse_payload(message)
        if isinstance(response, RpcResponse):
            self._response = (response.result,)
            self.waiter.set()


@set_module("heliograph.partisan")
class Monitor:
    """A one-shot monitor of a process or inbox on another node, returned by `Node.monitor`.

    Attributes:
        peer: The name of the remote node.
        target: The monitored registered name or process ID.
    """

    __slots__ = ("_demonitor", "_fired", "_reason", "peer", "reference", "target")

    def __init__(
        self,
        peer: str,
        target: str,
        make_waiter: Callable[[], anyio.Event],
        end: Callable[[Monitor], None],
    ) -> None:
        self.peer: str = peer
        self.target: str = target
        self.reference: Term = None
        self._reason: Term = None
        self._fired = make_waiter()
        self._demonitor = end

    @property
    def ended(self) -> bool:
        """Whether the monitor has fired or was closed."""
        return self._fired.is_set()

    async def down(self) -> Any:
        """Wait until the process exits, and return the exit reason as a term.

        The reason is `Atom("noproc")` if the process didn't exist, and `Atom("noconnection")` if
        its node disconnected.
        """
        await self._fired.wait()
        return self._reason

    def close(self) -> None:
        """Cancel the monitor."""
        self._demonitor(self)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc: object) -> None:
        self.close()

    def _fire(self, reason: Term) -> None:
        if not self.ended:
            self._reason = reason
            self._fired.set()


class Processes:
    """The process table of one node, indexed by PID."""

    loop: Loop

    def __init__(self, node: Atom, rng: Random) -> None:
        self._node = node
        self._numbers = itertools.count(_FIRST_PID + rng.randrange(_PID_OFFSETS))
        self._receivers: dict[str, Callable[[Term], object]] = {}
        self._pending: dict[str, PendingReply] = {}
        self._next_deadline = inf
        self._timer: Timer | None = None
        self.monitors: dict[str, Monitor] = {}
        self.idle: list[tuple[RemoteRef, Term]] = []

    def new(self, take: Callable[[Term], object] | None = None) -> RemoteRef:
        """Allocate a PID. Messages sent to it are passed to `take`."""
        ref = RemoteRef(self._node, "pid", f"0.{next(self._numbers)}.0")
        if take is not None:
            self._receivers[ref.id] = take
        return ref

    def borrow(self) -> tuple[RemoteRef, Term]:
        """Return a PID for a request, together with its wire form.

        After a reply, the PID returns to the `idle` pool. Reusing it is safe because each request
        has a unique tag.
        """
        if self.idle:
            return self.idle.pop()
        ref = self.new()
        return ref, ref.term()

    def await_reply(self, ref: RemoteRef, pending: PendingReply) -> None:
        """Route the messages for a PID to a pending request, and schedule its timeout."""
        self._receivers[ref.id] = pending.take
        self._pending[ref.id] = pending
        if pending.deadline_ns < self._next_deadline:
            self._schedule_expiry(pending.deadline_ns)

    def _schedule_expiry(self, deadline: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._next_deadline = deadline
        self._timer = self.loop.call_at(deadline, self._expire_requests)

    def _expire_requests(self) -> None:
        """Wake the requests whose deadline has expired.

        All requests share one timer, which is cheaper than a timer for each.
        """
        now = self.loop.now()
        self._next_deadline = inf
        deadlines = []
        for pending in self._pending.values():
            if pending.deadline_ns <= now:
                pending.waiter.set()
            else:
                deadlines.append(pending.deadline_ns)
        if deadlines:
            self._schedule_expiry(max(min(deadlines), now + _MIN_EXPIRY_INTERVAL_NS))

    def end(self, ref: RemoteRef) -> None:
        """Remove a PID from the table."""
        self._receivers.pop(ref.id, None)
        self._pending.pop(ref.id, None)
        self.monitors.pop(ref.id, None)

    def take(self, pid: str, message: Term) -> bool:
        """Deliver a message to a PID. Return False if the PID is unknown."""
        monitor = self.monitors.get(pid)
        match message:
            case ("DOWN", _, "process", _, reason) if monitor is not None:
                del self.monitors[pid]
                monitor._fire(reason)
                return True
            case _:
                pass
        receiver = self._receivers.get(pid)
        if receiver is None:
            return False
        receiver(message)
        return True

    def has(self, pid: str) -> bool:
        """Return whether a PID is in use."""
        return pid in self._receivers or pid in self.monitors

    def discard_messages(self, ref: RemoteRef) -> None:
        """Ignore the messages for a PID until it is removed."""
        self._receivers[ref.id] = lambda _: None

    def pending_at(self, peer: str) -> list[PendingReply]:
        """Return the requests and calls that await a node's reply."""
        return [pending for pending in self._pending.values() if pending.peer == peer]

    def node_down(self, peer: str) -> None:
        """Fail all pending requests to a node that has disconnected."""
        for pending in self.pending_at(peer):
            pending.fail(NotConnectedError(f"{peer} disconnected before it replied"))

    def close(self, failure: Exception) -> None:
        """Fail all pending requests and fire all monitors."""
        if self._timer is not None:
            self._timer.cancel()
        for pending in self._pending.values():
            pending.fail(failure)
        for monitor in self.monitors.values():
            monitor._fire(Atom("noconnection"))
