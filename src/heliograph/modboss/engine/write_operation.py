# SPDX-License-Identifier: Apache-2.0
"""The write operation as a sans-I/O generator (see `attempts`), and encoding without writing."""

from __future__ import annotations

from collections.abc import Generator, Iterable
from collections.abc import Mapping as MappingOf
from typing import TYPE_CHECKING, Any

from heliograph import Error, Ok
from heliograph.modboss.codecs.bits import BitChange
from heliograph.modboss.engine.attempts import (
    NO_HANDLERS,
    Calls,
    Effect,
    Steps,
    annotate,
    has_handlers,
)
from heliograph.modboss.engine.batches import Batch
from heliograph.modboss.engine.operation_events import build_operation_metadata
from heliograph.modboss.engine.operation_options import Options, check_context
from heliograph.modboss.engine.planner import Planner, WritePlan, planner_of
from heliograph.modboss.engine.refusals import Refusals
from heliograph.modboss.engine.refused_batches import Splitter
from heliograph.modboss.errors import DeviceError, OptionError, listed, shown
from heliograph.modboss.events import WRITE, WRITE_CALLBACK
from heliograph.modboss.object_types import OBJECT_TYPES, ObjectType
from heliograph.modboss.schemas.field import Field

if TYPE_CHECKING:
    from heliograph.modboss.schemas.mapping import Mapping
    from heliograph.modboss.schemas.schema import Schema


def write_steps(
    schema: type[Schema],
    values: MappingOf[Any, Any] | Iterable[tuple[Any, Any]],
    options: Options,
) -> Steps:
    """Write values by name. See `heliograph.modboss.write` for the arguments."""
    names, input_values = _to_pairs(values)
    planner = planner_of(schema)
    plan: WritePlan | None
    try:
        plan = planner.writes.get(names)
    except TypeError:  # one of the names is unhashable
        plan = None
    mappings = planner.writable(names) if plan is None else plan.mappings
    if options.origin is None:
        _reject_bit_writes(mappings)
    encoded = {
        mapping.name: _bit_changes(mapping, value, options.context)
        if mapping.shares
        else mapping.encode(value, options.context)
        for mapping, value in zip(mappings, input_values, strict=True)
    }

    metadata = build_operation_metadata(schema.schema_name, names, options.context, options.origin)
    failure: DeviceError | None = None
    with WRITE(metadata) if has_handlers(WRITE) else NO_HANDLERS as span:
        if plan is None:
            plan = planner.writes.put(names, planner.write_plan(mappings))
        calls = Calls(WRITE_CALLBACK, metadata, options)
        written: dict[str, None] = {}  # an ordered set of names

        def record_written(batch: Batch, _reply: Any) -> None:
            written.update(dict.fromkeys(batch.names))

        try:
            if options.splits_on_refusal:
                refusals = Refusals() if options.refusals is None else options.refusals
                plan = _plan_around_refusals(refusals, planner, plan)
                yield from _write_in_parts(refusals, plan, calls, encoded, record_written)
            else:
                for batch in plan.batches:
                    calls.batches += 1
                    yield from calls.request_with_retries(batch, _build_payload(batch, encoded))
                    record_written(batch, None)
        except DeviceError as error:
            failure = error
            failure.written = tuple([name for name in names if name in written])
            failure.not_written = tuple([name for name in names if name not in written])
        except BaseException as error:
            if written:
                unwritten = [name for name in names if name not in written]
                annotate(
                    error,
                    f"written before: {listed(list(written))}; not written: {listed(unwritten)}",
                )
            raise
        finally:
            if span is not None:  # even if the operation raised
                attempted = plan.batches[: calls.batches]
                measurements = span.measurements
                measurements["batches"] = calls.batches
                measurements["total_attempts"] = calls.attempts
                measurements["objects_requested"] = sum(batch.address_count for batch in attempted)
        if span is not None and WRITE.stop.handlers:
            span.metadata["result"] = Ok(None) if failure is None else Error(failure.reason)
    if failure is None:
        return
    try:
        raise failure
    finally:
        del failure  # break the reference cycle between the exception and this frame


def encode_steps(
    schema: type[Schema],
    values: MappingOf[Any, Any] | Iterable[tuple[Any, Any]],
    context: MappingOf[str, Any],
) -> dict[tuple[ObjectType, int], Any]:
    """Encode values by name. See `heliograph.modboss.encode` for the arguments."""
    check_context(context)
    names, input_values = _to_pairs(values)
    mappings = planner_of(schema).encodable_mappings(names)
    encoded: dict[tuple[ObjectType, int], Any] = {}
    for mapping, value in zip(mappings, input_values, strict=True):
        keys = [(mapping.object_type, address) for address in mapping.addresses]
        registers = mapping.put(value, [encoded.get(key, 0) for key in keys], context)
        encoded.update(zip(keys, registers, strict=True))
    order = {object_type: index for index, object_type in enumerate(OBJECT_TYPES)}
    return {key: encoded[key] for key in sorted(encoded, key=lambda key: (order[key[0]], key[1]))}


def _to_pairs(values: Any) -> tuple[tuple[Any, ...], tuple[Any, ...]]:
    """Return names and values, in the caller's order."""
    try:
        pairs = list(values.items() if isinstance(values, MappingOf) else values)
        names = [name.name if isinstance(name, Field) else name for name, _ in pairs]
        return tuple(names), tuple([value for _, value in pairs])
    except TypeError, ValueError:
        raise OptionError(
            f"values is {shown(values)}; it must be a mapping of names to values, or pairs of both",
            options=("values",),
        ) from None


def _reject_bit_writes(mappings: Iterable[Mapping]) -> None:
    """Raise `OptionError` for parts of registers, which a plain write function would overwrite."""
    names = [mapping.name for mapping in mappings if mapping.shares]
    if names:
        raise OptionError(
            f"{listed(names)}: write single bits with a Device or an AsyncDevice, which leave the "
            "others as they are",
            options=("values",),
        )


def _bit_changes(mapping: Mapping, value: Any, context: MappingOf[str, Any]) -> list[BitChange]:
    """Return which bits of its registers a value sets and clears."""
    count = mapping.address_count
    lowest = mapping.put(value, count * [0], context)
    highest = mapping.put(value, count * [0xFFFF], context)
    return [BitChange(low, 0xFFFF - high) for low, high in zip(lowest, highest, strict=True)]


def _build_payload(batch: Batch, encoded: MappingOf[str, list[Any]]) -> Any:
    """Return a batch's payload: a bare value, a list of values, or a list of bit changes."""
    if any(mapping.shares for mapping in batch.mappings):
        changes = batch.address_count * [BitChange(0, 0)]
        for mapping in batch.mappings:
            begin = mapping.starting_address - batch.starting_address
            for offset, change in enumerate(encoded[mapping.name], begin):
                changes[offset] = changes[offset].then(change)
        return changes
    values: list[Any] = []
    for name in batch.names:
        values += encoded[name]
    return values[0] if len(values) == 1 else values


def _plan_around_refusals(refusals: Refusals, planner: Planner, plan: WritePlan) -> WritePlan:
    """Replan a write so that mappings known to be rejected get separate requests."""
    if not refusals.heeds("write"):
        return plan
    cache_key = (refusals.version, planner, plan.names)
    fenced_plan: WritePlan | None = refusals.plans.get(cache_key)
    if fenced_plan is None:
        fenced_plan = planner.write_plan(plan.mappings, refusals.fences("write"))
        refusals.plans.put(cache_key, fenced_plan)
    return fenced_plan


def _write_in_parts(
    refusals: Refusals,
    plan: WritePlan,
    calls: Calls,
    encoded: MappingOf[str, list[Any]],
    on_response: Any,
) -> Generator[Effect, Any]:
    """Write the batches, splitting those that the device rejects.

    The first remaining rejection is raised after everything else has been written.
    """
    splitter = Splitter(
        calls, "write", lambda batch: _build_payload(batch, encoded), on_response, refusals
    )
    yield from splitter.run(plan.batches)
    if splitter.refused:
        raise next(iter(splitter.refused.values()))
