# SPDX-License-Identifier: Apache-2.0
"""Remote procedure calls (RPC), compatible with `partisan_rpc:call`, as client and as server.

A call is sent to the peer's `partisan_rpc_backend` and names the process that awaits the result.
To propagate trace context to a heliograph node, the call is wrapped in a call of
`heliograph:traced_call/4`. Erlang nodes never receive this wrapper.
"""

from __future__ import annotations

import inspect
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from typing import Any, Final

import anyio

from heliograph import Error, Ok, propagator
from heliograph.erlang._text import format_term
from heliograph.partisan._local.membership_changes import Subscription
from heliograph.partisan._protocol import inputs
from heliograph.partisan._protocol.effects import CallRequested
from heliograph.partisan._services.callbacks import call_guarded, describe_error
from heliograph.partisan._services.draining_peers import (
    DRAINING_REQUEST_ID,
    SERVING_REQUEST_ID,
    announce,
)
from heliograph.partisan._services.processes import SHUTDOWN, PendingCall
from heliograph.partisan._services.trace_context import can_propagate, carrier_of, context_pairs
from heliograph.partisan._transport.framing import encode_checked
from heliograph.partisan.errors import (
    CallError,
    EncodeError,
    NameTakenError,
    NoReplyError,
    NotConnectedError,
    UnknownNodeError,
)
from heliograph.partisan.events import RPC_CALL, RPC_SERVE
from heliograph.partisan.wire import Atom, Term
from heliograph.partisan.wire._messages import UNDEFINED
from heliograph.partisan.wire._names import name_to_atom
from heliograph.partisan.wire._refs import target
lazy from heliograph.partisan._services.call_thread import CallThread
lazy from heliograph.partisan._services.messaging import Messaging

_MAX_TIMEOUT_MS: Final = 3_600_000
"""Upper bound for the timeout of a call, whatever the caller requests."""
_ROUND_TRIP_MARGIN_MS: Final = 100
"""Subtracted from an Erlang caller's timeout, so that the result arrives before it expires."""
_MAX_ATOM_LENGTH: Final = 255
_MAX_ERROR_TEXT_LENGTH: Final = 1_000
_BADRPC: Final = Atom("badrpc")
_EXIT: Final = Atom("EXIT")
_HELIOGRAPH: Final = Atom("heliograph")
_TRACED: Final = Atom("traced_call")
_current_call: Final[ContextVar[object]] = ContextVar("partisan_current_call", default=None)
"""Identifies the call that is being served, so that one that calls `leave` doesn't await itself."""


class _CallCanceledError(Exception):
    """The caller stopped waiting before the function could start."""


class Calls:
    """The remote calls of one node, in both directions.

    Attributes:
        thread: Runs the served functions other than coroutine functions, if the node is blocking.
    """

    def __init__(self, messaging: Messaging, *, traced: bool) -> None:
        self._messaging = messaging
        self._traced = traced
        self._served_functions: dict[tuple[str, str], Callable[..., Any]] = {}
        self._in_flight: dict[object, str] = {}  # the function's name, by `_current_call`
        self._drain_deadline: float | None = None
        self._drain_paused_at: float | None = None  # between `leave` and the exit
        self.thread: CallThread | None = None

    # -- Server -----------------------------------------------------------------------------------

    def serve(self, module: str, function: str, call: Callable[..., Any]) -> Subscription:
        """Expose a function to remote calls; see `Node.serve`."""
        key = (name_to_atom(module), name_to_atom(function))
        if module == _HELIOGRAPH:
            raise NameTakenError("the module name 'heliograph' is reserved: choose another one")
        if key in self._served_functions:
            raise NameTakenError(f"{module}:{function} is already served: close its subscription")
        self._served_functions[key] = call

        def unregister() -> None:
            self._served_functions.pop(key, None)

        return Subscription(unregister)

    def accept(self, call: CallRequested) -> None:
        """Start a task for an incoming call."""
        is_awaited = self._messaging.cancellations.watch_call(call.peer, call.caller)
        self._messaging.runtime.scheduler.spawn(self._handle_call, call, is_awaited)

    async def _handle_call(self, call: CallRequested, is_awaited: Callable[[], bool]) -> None:
        """Handle an incoming call, after waiting for the first connection to the caller."""
        await self._messaging.wait_for_first_connection(call.peer)
        if not is_awaited():
            self._count_skipped(call)
            return
        module = call.module
        function = call.function
        arguments = call.arguments
        carrier: dict[str, str] = {}
        match (module, function, arguments):
            case (
                "heliograph",
                "traced_call",
                [dict(pairs), Atom(module), Atom(function), [*wrapped_arguments]],
            ):
                arguments = wrapped_arguments
                carrier = carrier_of(pairs)
            case ("partisan", "is_process_alive", [process]):
                self._respond_with_result(call, self._is_alive(process))
                return
            case _:
                pass
        served = self._served_functions.get((module, function))
        if self._messaging.runtime.scheduler.stopping:
            return  # the connections are closing, which fails the call
        if self._messaging.shutdowns:
            self._respond_with_error(call, SHUTDOWN)
        elif served is None:
            self._respond_with_error(call, Atom("undef"))
        elif len(self._in_flight) >= self._messaging.limits.calls:
            self._respond_with_error(call, Atom("system_limit"))
        else:
            metadata = {
                "node": str(self._messaging.name),
                "peer": str(call.peer),
                "module": str(module),
                "function": str(function),
            }
            if self.thread is not None and not inspect.iscoroutinefunction(served):
                # The call may have to wait for the thread, and be canceled in the meantime.
                served = partial(self.thread.call, partial(_start_if, is_awaited, served))
            await self._serve(call, served, arguments, carrier, metadata)

    def _count_skipped(self, call: CallRequested) -> None:
        self._messaging.reporter.dropped("canceled", peer=call.peer, channel=call.channel)

    async def _serve(
        self,
        call: CallRequested,
        served: Callable[..., Any],
        arguments: Iterable[Term],
        carrier: dict[str, str],
        metadata: dict[str, Any],
    ) -> None:
        call_id = object()
        _current_call.set(call_id)
        served_name = f"{metadata['module']}:{metadata['function']}"
        self._in_flight[call_id] = served_name
        self.renew_grace_period()  # an earlier `leave` may have been canceled
        try:
            with propagator().extract(carrier), RPC_SERVE(**metadata) as span:
                outcome = await call_guarded(served, arguments, self._time_budget(call))
                if outcome is None:
                    # Only respond to a caller that may still be waiting. An Erlang process that has
                    # timed out would mistake a late response for the result of its next call.
                    if _requested_timeout_ms(call) == _MAX_TIMEOUT_MS:
                        self._respond_with_error(call, Atom("timeout"))
                    span.metadata["result"] = Error(
                        TimeoutError("the function did not finish within the caller's timeout")
                    )
                    return
                if isinstance(outcome, Error) and type(outcome.reason) is _CallCanceledError:
                    span.metadata["result"] = outcome
                    self._count_skipped(call)
                    return
                if isinstance(outcome, Ok):
                    outcome = self._respond_with_result(call, outcome.value)
                span.metadata["result"] = outcome
                if isinstance(outcome, Error):
                    text = describe_error(outcome.reason)
                    self._messaging.reporter.function_failed(served_name, str(call.peer), text)
                    name = Atom(type(outcome.reason).__name__[:_MAX_ATOM_LENGTH])
                    description = text[:_MAX_ERROR_TEXT_LENGTH].encode()
                    self._respond_with_error(call, (_EXIT, (name, description)))
        finally:
            del self._in_flight[call_id]
            if self._messaging.shutdowns:
                self._messaging.runtime.scheduler.notify_progress()

    def _time_budget(self, call: CallRequested) -> float:
        """Return how many seconds the function may run for its result to arrive in time."""
        milliseconds = _requested_timeout_ms(call)
        if self._messaging.runtime.membership.is_heliograph(call.peer):
            return milliseconds / 1000  # each call has its own PID, so a late result is harmless
        return (milliseconds - min(_ROUND_TRIP_MARGIN_MS, milliseconds // 10)) / 1000

    def _respond_with_result(
        self, call: CallRequested, result: Term
    ) -> Ok[None] | Error[BaseException]:
        match result:
            case ("badrpc", "shutdown" | "undef" as reason):
                # The caller would conclude that the function has not started.
                result = (_BADRPC, (_EXIT, reason))
            case _:
                pass
        try:
            self._respond(call, result)
        except Exception as error:  # noqa: BLE001 - encoding an application's result can fail
            return Error(error)
        return Ok(None)

    def _respond_with_error(self, call: CallRequested, reason: Term) -> None:
        try:
            self._respond(call, (_BADRPC, reason))
        except EncodeError:  # the description exceeds a small `Limits.frame`
            self._respond_with_result(call, (_BADRPC, Atom("system_limit")))

    def _is_alive(self, process: Term) -> bool:
        messaging = self._messaging
        receiver = target(process)
        registered = messaging.remote.processes
        return receiver is not None and (
            receiver.id in registered or messaging.processes.has(receiver.id)
        )

    def _respond(self, call: CallRequested, result: Term) -> None:
        runtime = self._messaging.runtime
        if not runtime.scheduler.stopped and call.caller is not None:  # a cast has no caller
            encode_checked(result, self._messaging.limits.frame)
            channel = Atom(self._messaging.runtime.routes.reply_channel(call.peer, call.channel))
            try:
                runtime.dispatch(inputs.AnswerCall(call.peer, call.caller, result, channel))
            except UnknownNodeError, NotConnectedError:
                self._messaging.reporter.dropped("disconnected", peer=call.peer, channel=channel)

    # -- Shutdown ---------------------------------------------------------------------------------

    @contextmanager
    def rejecting(self) -> Iterator[None]:
        """Reject new calls and requests during a block, and let the grace period run."""
        if self._drain_deadline is None:
            self._drain_deadline = time.monotonic() + self._messaging.limits.shutdown_timeout
        elif self._drain_paused_at is not None and not self._messaging.shutdowns:
            self._drain_deadline += time.monotonic() - self._drain_paused_at
        self._messaging.shutdowns += 1
        announce(self._messaging.runtime, DRAINING_REQUEST_ID)
        try:
            yield
        finally:
            self._messaging.shutdowns -= 1
            self._drain_paused_at = time.monotonic()
            if not self._messaging.shutdowns:  # only a canceled `leave` still has connections
                announce(self._messaging.runtime, SERVING_REQUEST_ID)

    def renew_grace_period(self) -> None:
        """Give the next shutdown its whole grace period, because the node is serving again."""
        if not self._messaging.shutdowns:
            self._drain_deadline = None

    def remaining_grace_period(self) -> float:
        """Return how many more seconds a shutdown may wait for the application."""
        if self._drain_deadline is None:
            return self._messaging.limits.shutdown_timeout
        return max(0, self._drain_deadline - time.monotonic())

    async def drain(self) -> None:
        """Wait until the running calls finish or their grace period expires; see `rejecting`."""
        with anyio.move_on_after(self.remaining_grace_period()):
            while self.unfinished():
                await self._messaging.runtime.scheduler.wait_for_progress()

    def unfinished(self) -> Counter[str]:
        """Count the running calls by function, except for the one that the caller is serving."""
        own_id = _current_call.get()
        return Counter(name for call_id, name in self._in_flight.items() if call_id is not own_id)

    # -- Client -----------------------------------------------------------------------------------

    async def call(
        self,
        node: str,
        module: str,
        function: str,
        arguments: Iterable[Term],
        channel: str | None,
        seconds: float,
    ) -> Term:
        """Call a function on another node; see `Node.call`."""
        messaging = self._messaging
        module = str(name_to_atom(module))
        function = str(name_to_atom(function))
        metadata = {
            "node": str(messaging.name),
            "peer": node,
            "module": module,
            "function": function,
        }
        with RPC_CALL(**metadata) as span:
            try:
                result = await self._call(node, module, function, list(arguments), channel, seconds)
            except (CallError, NoReplyError, NotConnectedError, UnknownNodeError) as error:
                span.metadata["result"] = Error(error)
                raise
            finally:
                messaging.reporter.peer_expiry.note(node)
            span.metadata["result"] = Ok(None)
            return result

    async def _call(
        self,
        node: str,
        module: str,
        function: str,
        arguments: list[Term],
        channel: str | None,
        seconds: float,
    ) -> Term:
        messaging = self._messaging
        route = messaging.route(node, channel)
        mfa = (Atom(module), Atom(function), arguments)
        messaging.runtime.scheduler.check_thread()
        description = f"{module}:{function} at {node}"
        if node in messaging.draining_peers:
            await messaging.runtime.loop.checkpoint()  # a retry loop must not block the event loop
            raise _call_rejected_error(description)
        ref = messaging.processes.new()
        caller = ref.term()
        pending = PendingCall(node, caller, messaging.runtime.loop, seconds)
        messaging.processes.await_reply(ref, pending)
        is_sent = False
        try:
            await messaging.wait_for_first_connection(node, time.monotonic() + seconds)
            is_heliograph = messaging.runtime.membership.is_heliograph(Atom(node))
            if self._traced and is_heliograph and can_propagate() and (pairs := context_pairs()):
                mfa = (_HELIOGRAPH, _TRACED, [pairs, *mfa])
            encode_checked(mfa, messaging.limits.frame)
            pending.channel = route.channel  # the cancellation must not overtake the call
            if channel is None:
                pending.channel = messaging.runtime.routes.reply_channel(node, UNDEFINED)
            messaging.runtime.dispatch(
                inputs.Call(
                    Atom(node),
                    caller,
                    *mfa,
                    timeout_ms=max(1, round(min(seconds * 1000, _MAX_TIMEOUT_MS))),
                    channel=Atom(pending.channel),
                )
            )
            is_sent = True
            response = await pending.wait()
        except NotConnectedError as error:
            error.may_have_started = is_sent
            raise
        except TimeoutError:
            timeout = NoReplyError(f"{description} returned no result within {seconds:g} s")
            timeout.may_have_started = is_sent
            raise timeout from None
        finally:
            messaging.processes.end(ref)
            if is_sent and not pending.answered:
                messaging.cancel(pending)
        return _unwrap_result(response, description, seconds, is_heliograph=is_heliograph)


def _start_if(is_awaited: Callable[[], bool], function: Callable[..., Any], *arguments: Any) -> Any:
    if not is_awaited():
        raise _CallCanceledError("the caller stopped waiting before the function could start")
    return function(*arguments)


def _requested_timeout_ms(call: CallRequested) -> int:
    """Return a call's timeout, limited to `_MAX_TIMEOUT_MS`, which also replaces `infinity`."""
    if type(call.timeout_ms) is not int:
        return _MAX_TIMEOUT_MS
    return max(0, min(call.timeout_ms, _MAX_TIMEOUT_MS))


def _call_rejected_error(description: str) -> CallError:
    error = CallError(
        f"{description} was not started, because that node is shutting down: retry later, or on"
        " another node",
        SHUTDOWN,
    )
    error.may_have_started = False
    return error


def _unwrap_result(
    response: Term, description: str, seconds: float, *, is_heliograph: bool
) -> Term:
    """Return a call's result, or raise its error.

    On an Erlang node, a function that has started can fail with any reason, even `shutdown`.
    """
    match response:
        case ("badrpc", "timeout"):
            limit = min(seconds, _MAX_TIMEOUT_MS / 1000)
            raise NoReplyError(
                f"{description} reports that it timed out; the limit was {limit:g} s"
            )
        case ("badrpc", "undef" as reason):
            error = CallError(f"{description} does not exist: does that node serve it?", reason)
            error.may_have_started = not is_heliograph
            raise error
        case ("badrpc", "shutdown") if is_heliograph:
            raise _call_rejected_error(description)
        case ("badrpc", ("EXIT", (Atom(), bytes(text))) as reason):  # from a heliograph node
            raise CallError(f"{description} failed: {text.decode(errors='replace')}", reason)
        case ("badrpc", reason):
            raise CallError(f"{description} failed: {format_term(reason, limit=500)}", reason)
        case _:
            return response
