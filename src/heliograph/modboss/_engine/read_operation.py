# SPDX-License-Identifier: Apache-2.0
"""The read operation as a sans-I/O generator (see `attempts`): validate, plan, request, decode."""

from __future__ import annotations

import time
from collections.abc import Generator, Iterable, Sequence
from typing import Any

from heliograph import EMPTY, Error, Ok
from heliograph.modboss._engine.attempts import (
    NO_HANDLERS,
    Calls,
    Effect,
    Raised,
    Steps,
    has_handlers,
    record_failure,
)
from heliograph.modboss._engine.batches import Batch
from heliograph.modboss._engine.operation_events import Origin, Prepared, build_operation_metadata
from heliograph.modboss._engine.planner import (
    IDENTITY_LOOKUP_THRESHOLD,
    Planner,
    ReadPlan,
    planner_of,
    read_measurements,
)
from heliograph.modboss._engine.queue_wait import callback_measurements
from heliograph.modboss._engine.refusals import Refusals
from heliograph.modboss._engine.refused_batches import Splitter
from heliograph.modboss._engine.value_filtering import ReadingFilter
from heliograph.modboss._schemas.combined_values import CombinedCodec
from heliograph.modboss._schemas.device_values import Reading
from heliograph.modboss._schemas.field import Field
from heliograph.modboss._schemas.impossible_values import ImpossibleValueFilter
from heliograph.modboss.errors import (
    DecodeError,
    DeviceError,
    ImpossibleValueError,
    OptionError,
    WrongCountError,
    shown,
)
from heliograph.modboss.events import READ, READ_CALLBACK, VALUE_UNDECODED
lazy from heliograph.modboss._engine.operation_options import Gaps, Options
lazy from heliograph.modboss._schemas.schema import Schema

_NOT_REQUESTED = sentinel("_NOT_REQUESTED")


def read_steps(
    schema: type[Schema], names: str | Field[Any] | Iterable[str | Field[Any]], options: Options
) -> Steps:
    """Read mappings by name. See `heliograph.modboss.read` for the arguments."""
    planner = schema._plans or planner_of(schema)
    key, single = _plan_key(names)
    plan = _cached_plan(planner, key, options.gaps)
    # Build events only if a handler is attached when the read starts.
    emits_events = (
        READ.start.handlers
        or READ.stop.handlers
        or READ.exception.handlers
        or READ_CALLBACK.start.handlers
        or READ_CALLBACK.stop.handlers
        or READ_CALLBACK.exception.handlers
    )
    first_reply: Any = _NOT_REQUESTED
    is_plain = options.is_plain and not (emits_events or schema._ignored)
    if is_plain and plan is not None and len(plan.requests) == 1:
        # This is a hot path. Such a read needs no state, unless its request fails.
        [request] = plan.requests
        first_reply = yield request
        _, _, count = request
        if type(first_reply) is list and len(first_reply) == count:
            values = plan.decoder.decoded((first_reply,), options.context)
            if single:
                return values[0]
            pairs: Any = zip(plan.names, values, strict=True)
            return Reading(pairs, {}, {}, {})

    # Validate the names before emitting any event.
    mappings = planner.readable(key) if plan is None else plan.mappings
    mapping_names = tuple([mapping.name for mapping in mappings]) if plan is None else plan.names
    state = _ReadState(schema, planner, mapping_names, options)
    failure: DeviceError | DecodeError | None = None
    value: Any = None
    with READ.opened(state.build_metadata(plan)) if emits_events else NO_HANDLERS as span:
        if plan is None:
            plan = planner.reads.put((key, options.gaps), planner.read_plan(mappings, options.gaps))
        state.plan = state.effective_plan = plan
        try:
            try:
                if options.splits_on_refusal:
                    replies = yield from state.request_in_parts(key)
                else:
                    replies = yield from state.request(emits_events, first_reply)
            except DeviceError as error:
                failure = error
            else:
                try:
                    value = state.decode_result(replies, single)
                except DecodeError as error:
                    failure = error
        except BaseException:
            if span is not None:
                span.fill(state.measure())
            raise
        if span is not None and READ.stop.handlers:
            reason = failure.reason if isinstance(failure, DeviceError) else failure
            span.fill(state.measure(), {"result": Ok(value) if failure is None else Error(reason)})
    if failure is None:
        return value
    try:
        raise failure
    finally:
        del failure  # break the reference cycle between the exception and this frame


def _plan_key(names: Any) -> tuple[str | tuple[Any, ...], bool]:
    """Return the plan cache key for the names, and whether the result is a single bare value."""
    if isinstance(names, str):
        return names, names != "all"
    if isinstance(names, tuple):
        return names, False
    if isinstance(names, Field):
        return names.name, True
    try:
        return tuple(names), False
    except TypeError:
        raise OptionError(
            f"names is {shown(names)}; it must be a name, names, or 'all'", options=("names",)
        ) from None


def _cached_plan(planner: Planner, key: Any, gaps: Gaps) -> ReadPlan | None:
    try:
        if type(key) is tuple and len(key) > IDENTITY_LOOKUP_THRESHOLD:
            return planner.cached_by_identity(key, gaps)
        return planner.reads.get((key, gaps))
    except TypeError:  # one of the names is unhashable
        return None


class _ReadState:
    """The state of one read in progress.

    `effective_plan` is what was actually read: the plan without the rejected mappings.
    """

    __slots__ = (
        "_batches_started",
        "_calls",
        "_filter",
        "_names",
        "_options",
        "_planner",
        "_refused",
        "_schema",
        "_times",
        "effective_plan",
        "plan",
    )

    def __init__(
        self, schema: type[Schema], planner: Planner, names: tuple[str, ...], options: Options
    ) -> None:
        self._schema = schema
        self._planner = planner
        self._names = names
        self._options = options
        self._refused: dict[str, object] = {}
        self.plan: ReadPlan
        self.effective_plan: ReadPlan
        self._batches_started = 0
        self._calls: Calls | None = None
        self._times: list[float] = []  # when each response arrived, if there are several
        value_filter = options.judge
        if value_filter is None and schema._ignored:
            value_filter = ImpossibleValueFilter(schema.schema_name, schema._ignored)
        self._filter = ReadingFilter(value_filter, options.context) if value_filter else None

    def build_metadata(self, plan: ReadPlan | None) -> dict[str, Any]:
        """Return the metadata of the read's own events."""
        options = self._options
        if plan is None:
            return build_operation_metadata(
                self._schema.schema_name, self._names, options.context, options.origin
            )
        prepared = _prepare_plan(self._schema.schema_name, plan, options.origin)
        event_metadata = prepared.operation.copy()
        event_metadata["context"] = options.context
        return event_metadata

    def measure(self) -> dict[str, int]:
        """Return the measurements of the batches attempted so far.

        `request` makes the first attempt at each batch itself and hands failures to `_calls`, which
        counts that attempt again. With `request_in_parts`, `_calls` makes every attempt.
        """
        plan, started, calls = self.plan, self._batches_started, self._calls
        if calls is None:
            if started == len(plan.batches):
                return plan.measured
            return read_measurements(plan.batches[:started], started)
        if not started:
            if calls.attempts == calls.batches == len(plan.batches):
                return plan.measured
            return read_measurements(plan.batches[: calls.batches], calls.attempts)
        return read_measurements(plan.batches[:started], started - calls.batches + calls.attempts)

    # -- Requests ---------------------------------------------------------------------------------

    def request(
        self, emits_events: object, first_reply: Any
    ) -> Generator[Effect, Any, list[list[Any]]]:
        """Perform the plan's requests and return the responses.

        This is a hot path, so the first attempt at each batch is made here, with precomputed
        metadata. Only a failure is handed to `Calls`. If the plan's only request has already been
        made, `first_reply` is its outcome.
        """
        plan, options = self.plan, self._options
        prepared = None
        if emits_events:
            prepared = _prepare_plan(self._schema.schema_name, plan, options.origin)
        # A read function may reuse its list, so copy responses unless there is only one.
        has_multiple_requests = len(plan.requests) > 1
        replies: list[list[Any]] = []
        for request in plan.requests:
            _, _, count = request
            index = self._batches_started
            self._batches_started += 1
            if prepared is not None and has_handlers(READ_CALLBACK):
                metadata, measurements = prepared.requests[index]
                metadata = metadata.copy()
                metadata["context"] = options.context
                metadata["max_attempts"] = options.attempts
                with READ_CALLBACK.opened(metadata) as call:
                    callback_measurements.set(call.measurements)
                    reply = yield request
                    if type(reply) is Raised:
                        reply = Raised(
                            record_failure(call, READ_CALLBACK, plan.batches[index], reply)
                        )
                    elif READ_CALLBACK.stop.handlers:
                        call.fill(measurements, {"result": Ok(reply)})
            elif first_reply is _NOT_REQUESTED:
                reply = yield request
            else:
                reply = first_reply
            if type(reply) is Raised:
                calls = self._ensure_calls()
                calls.batches += 1
                reply = yield from calls.request_with_retries(plan.batches[index], count, reply)
            if type(reply) is not list or len(reply) != count:
                reply = _validate_response(plan.batches[index], reply)
            if has_multiple_requests:
                reply = reply.copy()
                self._times.append(time.time())
            replies.append(reply)
        return replies

    def request_in_parts(self, key: Any) -> Generator[Effect, Any, list[list[Any]]]:
        """Perform the requests, avoiding known refusals and splitting newly rejected batches."""
        options = self._options
        refusals = Refusals() if options.refusals is None else options.refusals
        plan, self._refused = _plan_around_refusals(
            refusals, self._planner, self.plan, key, options.gaps
        )
        self.plan = self.effective_plan = plan
        replies: list[list[Any]] = []

        def store_response(batch: Batch, reply: Any) -> None:
            replies.append(_validate_response(batch, reply).copy())
            self._times.append(time.time())

        calls = self._ensure_calls()
        splitter = Splitter(
            calls, "read", lambda batch: batch.address_count, store_response, refusals
        )
        yield from splitter.run(plan.batches)
        if splitter.was_split:
            self._refused |= {
                mapping.name: error.reason for mapping, error in splitter.refused.items()
            }
            remaining = [mapping for mapping in plan.mappings if mapping not in splitter.refused]
            self.effective_plan = ReadPlan(remaining, splitter.accepted)
        return replies

    def _ensure_calls(self) -> Calls:
        if self._calls is None:
            options = self._options
            event_metadata = build_operation_metadata(
                self._schema.schema_name, self._names, options.context, options.origin
            )
            self._calls = Calls(READ_CALLBACK, event_metadata, options)
        return self._calls

    # -- Values -----------------------------------------------------------------------------------

    def decode_result(self, replies: list[list[Any]], single: bool) -> Any:
        """Decode the responses into a bare value for a single name, or into a `Reading`."""
        # A single name always raises its decode error, since there are no other values to return.
        undecoded: dict[str, Exception] | None = (
            {} if self._options.omits_undecodable and not single else None
        )
        values = self._build_results(replies, undecoded)
        if single:
            return values[0]
        refused = self._refused
        if refused:  # restore request order
            refused = {name: refused[name] for name in self._names if name in refused}
        times: dict[str, float] = {}
        if len(self._times) > 1:
            for batch, received_at in zip(self.effective_plan.batches, self._times, strict=True):
                times.update(dict.fromkeys(batch.names, received_at))
        pairs: Any = zip(self.effective_plan.names, values, strict=True)  # saves copying a dict
        reading = Reading(pairs, refused, undecoded or {}, times)
        if undecoded:
            self._omit_undecoded(undecoded, reading)
        return reading

    def _build_results(
        self, replies: list[list[Any]], undecoded: dict[str, Exception] | None
    ) -> Sequence[Any]:
        """Return each mapping's result (decoded, raw or debug), in request order."""
        options = self._options
        plan = self.effective_plan
        if not options.debug:
            if not options.decode:
                return plan.decoder.encoded(replies)
            return self._decode_responses(replies, undecoded)
        debug_entries: list[dict[str, Any]] = [
            {
                "type": mapping.object_type,
                "address_range": mapping.addresses,
                "as": mapping.codec,
                "mode": mapping.mode,
                "gap_safe": mapping.gap_safe,
                "encoded_value": encoded,
            }
            for mapping, encoded in zip(plan.mappings, plan.decoder.encoded(replies), strict=True)
        ]
        if options.decode:
            decoded = self._decode_responses(replies, undecoded)
            for description, value in zip(debug_entries, decoded, strict=True):
                description["value"] = value
        return debug_entries

    def _decode_responses(
        self, replies: list[list[Any]], undecoded: dict[str, Exception] | None
    ) -> Sequence[Any]:
        """Decode the responses and filter out impossible values."""
        plan = self.effective_plan
        values = plan.decoder.decoded(replies, self._options.context, undecoded)
        reading_filter = self._filter
        if reading_filter is None:
            return values
        filtered = list(values)
        raw_values: list[Any] = []
        for index, mapping in enumerate(plan.mappings):
            if type(mapping.codec) is CombinedCodec and values[index] is not None:
                raw_values = raw_values or plan.decoder.encoded(replies)
                if reading_filter.has_dropped_input(mapping, raw_values[index]):
                    filtered[index] = None
                    continue
            error = reading_filter.check(mapping, values[index])
            if error is not None:
                if undecoded is None:
                    raise error
                undecoded[mapping.name] = error
                filtered[index] = None
        return filtered

    def _omit_undecoded(self, undecoded: dict[str, Exception], values: dict[str, Any]) -> None:
        """Remove the undecodable values from a reading and emit an event for each."""
        origin = self._options.origin
        origin_metadata = EMPTY if origin is None else origin.operation
        for name, error in undecoded.items():
            del values[name]
            if VALUE_UNDECODED.handlers and not isinstance(error, ImpossibleValueError):
                mapping = self._schema.mappings[name]
                metadata: Any = {
                    "schema": self._schema.schema_name,
                    "mapping": name,
                    "object_type": mapping.object_type,
                    "starting_address": mapping.starting_address,
                    "failure": error,
                    **origin_metadata,
                }
                VALUE_UNDECODED.execute({}, metadata)


def _prepare_plan(schema_name: str, plan: ReadPlan, origin: Origin | None) -> Prepared:
    prepared = plan.prepared if origin is None else origin.prepared.get(plan)
    if prepared is None:
        prepared = Prepared(schema_name, plan.names, plan.batches, origin)
        if origin is None:
            plan.prepared = prepared
        else:
            origin.prepared.put(plan, prepared)
    return prepared


def _validate_response(batch: Batch, reply: Any) -> list[Any]:
    """Normalize a response to a list, and check that it has the requested number of values."""
    if type(reply) is list:
        values = reply
    elif reply is None:
        values = []
    elif isinstance(reply, Sequence) and not isinstance(reply, str | bytes | bytearray):
        values = list(reply)
    else:
        values = [reply]
    if len(values) != batch.address_count:
        raise WrongCountError(
            batch.object_type,
            batch.starting_address,
            batch.address_count,
            len(values),
            batch.names,
        )
    return values


def _plan_around_refusals(
    refusals: Refusals, planner: Planner, plan: ReadPlan, key: Any, gaps: Gaps
) -> tuple[ReadPlan, dict[str, object]]:
    """Replan a read to skip known refusals. Also return the skipped names with their reasons."""
    if not refusals.heeds("read"):
        return plan, {}
    cache_key = (refusals.version, planner, key, gaps)
    reduced_plan = refusals.plans.get(cache_key)
    if reduced_plan is None:
        skipped = refusals.left_out(plan.mappings)
        remaining = [mapping for mapping in plan.mappings if mapping.name not in skipped]
        reduced_plan = planner.read_plan(remaining, gaps, refusals.fences("read")), skipped
        refusals.plans.put(cache_key, reduced_plan)
    plan_without_refusals, skipped = reduced_plan
    return plan_without_refusals, dict(skipped)
