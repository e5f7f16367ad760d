# SPDX-License-Identifier: Apache-2.0
"""The retry loop for one request, and the effect protocol between operations and their drivers.

Operations are sans-I/O generators, so that one implementation serves sync and async callers. They
yield effects: a tuple of arguments for the read or write function, or a number of seconds to sleep.
A driver in `operations` performs the effect and sends back the function's return value, or its
exception wrapped in `Raised`.
"""

from __future__ import annotations

from collections.abc import Coroutine, Generator
from collections.abc import Mapping as MappingOf
from contextlib import nullcontext
from typing import Any, Final

from heliograph import EMPTY, Error, Ok
from heliograph.modboss._engine.operation_events import Origin, build_request_metadata
from heliograph.modboss._engine.queue_wait import callback_measurements
from heliograph.modboss._engine.retrying import has_unknown_outcome, is_final
from heliograph.modboss.errors import DeviceError, listed
from heliograph.modboss.events import (
    READ_CALLBACK,
    WRITE_CALLBACK,
    ReadCallbackHandle,
    WriteCallbackHandle,
)
lazy from heliograph.modboss._engine.batches import Batch
lazy from heliograph.modboss._engine.operation_options import Options
lazy from heliograph.modboss._object_types import ObjectType

type Effect = "tuple[ObjectType, int, Any] | float"
type Steps = Generator[Effect, Any, Any]


def run_without_loop[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine to completion without an event loop. It may block but must never suspend."""
    try:
        coroutine.send(None)
    except StopIteration as stop:
        result: T = stop.value
        return result
    raise RuntimeError(f"{coroutine!r} requires a running event loop")


class Raised:
    """Wraps the exception that an effect raised, to be sent to the operation as its result."""

    __slots__ = ("_error",)

    def __init__(self, error: BaseException) -> None:
        self._error: BaseException | None = error

    def take(self) -> BaseException:
        """Return the exception and drop the reference, to avoid a cycle through its traceback."""
        error, self._error = self._error, None
        assert error is not None, "take() may only be called once"
        return error


def to_device_error(result: Error[Any]) -> DeviceError:
    """Convert an `Error` that a read or write function returned to the equivalent exception."""
    if isinstance(result.reason, DeviceError):
        return result.reason
    return DeviceError(result.reason)


NO_HANDLERS: Final = nullcontext()
"""A no-op replacement for the span of an operation whose events have no handlers."""


def has_handlers(span: Any) -> object:
    """Return whether any of a span's events has a handler. If not, building them can be skipped."""
    return span.start.handlers or span.stop.handlers or span.exception.handlers


class Calls:
    """Performs and counts the requests of one operation, with a callback span per attempt."""

    __slots__ = (
        "_max_attempts",
        "_origin",
        "_policy",
        "_span",
        "_splits_on_refusal",
        "attempts",
        "batches",
        "metadata",
    )

    def __init__(
        self,
        span: ReadCallbackHandle | WriteCallbackHandle,
        metadata: dict[str, Any],
        options: Options,
    ) -> None:
        self._span: Any = span
        self.metadata: dict[str, Any] = metadata
        self._max_attempts = options.attempts
        self._policy = options.retry
        self._origin = options.origin
        # If set, a rejected batch is split instead of retried.
        self._splits_on_refusal = options.splits_on_refusal
        self.attempts: int = 0
        self.batches: int = 0

    def request_with_retries(
        self, batch: Batch, value: Any, raised: Raised | None = None, *, once: bool = False
    ) -> Steps:
        """Request a batch, retrying as allowed. `value` is the count to read or values to write.

        If the caller already made the first attempt, `raised` is its failure, for which no events
        are emitted here. `once` disables retries regardless of the options.
        """
        span, policy, origin = self._span, self._policy, self._origin
        request = (batch.object_type, batch.starting_address, value)
        limit = 1 if once else self._max_attempts
        attempt = 0
        may_be_written = False
        while True:
            attempt += 1
            self.attempts += 1
            if raised is None and not has_handlers(span):
                reply = yield request
                if type(reply) is not Raised:
                    return reply
                raised = reply
            if raised is not None:
                try:
                    raise raised.take()
                except DeviceError as error:
                    failure = error
                raised = None
            else:
                metadata = build_request_metadata(self.metadata, batch, attempt, limit)
                if origin is not None:
                    metadata.update(_request_metadata(origin, span, batch))
                with span.opened(metadata) as call:
                    callback_measurements.set(call.measurements)
                    reply = yield request
                    if type(reply) is not Raised:
                        if span.stop.handlers:
                            result = Ok(None if span is WRITE_CALLBACK else reply)
                            call.fill(_measurements(span, batch), {"result": result})
                        return reply
                    failure = record_failure(call, span, batch, reply)
            if span is WRITE_CALLBACK and has_unknown_outcome(failure):
                may_be_written = True  # whatever the later attempts report
            if (
                attempt >= limit
                or (self._splits_on_refusal and failure.refusal)
                or is_final(failure, policy, writes=span is WRITE_CALLBACK)
            ):
                break
            delay_s = 0.0 if policy is None else policy.pause(attempt)
            if delay_s:
                sleep_result = yield delay_s
                if type(sleep_result) is Raised:
                    raise sleep_result.take()
        if may_be_written:
            failure.unknown = batch.names
        try:
            verb = "writing" if span is WRITE_CALLBACK else "reading"
            annotate(
                failure,
                f"{verb} {batch.address_count} x {batch.object_type} from address "
                f"{batch.starting_address} ({listed(batch.names)}), attempt {attempt} of "
                f"{limit}",
            )
            raise failure
        finally:
            del failure  # break the reference cycle between the exception and this frame


def record_failure(call: Any, span: Any, batch: Batch, raised: Raised) -> DeviceError:
    """Record a failed call in its span. Return a `DeviceError`, and re-raise anything else."""
    try:
        raise raised.take()
    except DeviceError as error:
        if span.stop.handlers:
            result = {"result": Error(error.reason), **error.details}
            call.fill(_measurements(span, batch), result)
        return error
    except BaseException:
        call.fill(_measurements(span, batch))
        raise


def _measurements(span: Any, batch: Batch) -> MappingOf[str, int]:
    return batch.measured if span is READ_CALLBACK else EMPTY


def _request_metadata(origin: Origin, span: Any, batch: Batch) -> MappingOf[str, Any]:
    describe = origin.write_request if span is WRITE_CALLBACK else origin.read_request
    return describe(batch.object_type, batch.address_count)


def annotate(error: BaseException, note: str) -> None:
    """Add a note to an exception, unless the same instance was raised and annotated before."""
    if note not in getattr(error, "__notes__", ()):
        error.add_note(note)
