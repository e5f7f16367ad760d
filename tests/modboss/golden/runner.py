# SPDX-License-Identifier: Apache-2.0
"""Runs a scenario: builds its schema, calls its operation, and records everything that happens."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any, Literal

import heliograph
from heliograph import Error, Ok
from heliograph.modboss import (
    DecodeError,
    DeviceError,
    EncodeError,
    Metadata,
    NotReadableError,
    NotWritableError,
    Schema,
    UnknownNamesError,
    aread,
    awrite,
    encode,
    read,
    write,
)
from tests.modboss.golden.fakes import FakeCodec, FakeDevice, ThrownError
from tests.modboss.golden.tagged_json import CodecReference, from_json

Mode = Literal["sync", "async", "no_handlers"]
"""With functions, with coroutines, or with functions but no event handlers."""

EVENTS = [
    f"modboss.{span}.{suffix}"
    for span in ("read", "write", "read_callback", "write_callback")
    for suffix in ("start", "stop", "exception")
]

LOCAL_CODEC_PREFIX = "own_"
"""Keeps the names of a scenario's local codecs from colliding with built-in ones."""


@dataclass(frozen=True)
class ErrorResult:
    """An error result, in the format of a recording."""

    reason: Any


@dataclass(frozen=True)
class Aborted:
    """The outcome of an operation that ended with an Elixir raise, throw or exit."""

    kind: Literal["error", "throw", "exit"]
    value: Any
    """The exception's message, the thrown value, or the exit reason."""


@dataclass(frozen=True)
class TraceEntry:
    """An entry of the timeline: an event (E), a callback (C) or a codec call (K)."""

    kind: Literal["E", "C", "K"]
    content: Any


@dataclass
class RunRecord:
    """Everything that was observed during a run."""

    result: Any = None
    """A value, an `ErrorResult` or `Aborted`."""
    trace: list[TraceEntry] = field(default_factory=list)
    warnings: int = 0


def run_scenario(scenario: dict[str, Any], mode: Mode) -> RunRecord:
    """Run a scenario."""
    record = RunRecord()
    schema = _build_schema(scenario["schema"], record)
    device = FakeDevice(scenario["device"])

    def record_callback(object_type: str, start: int, argument: Any) -> None:
        record.trace.append(TraceEntry("C", [object_type, start, argument]))

    with _record_events_and_warnings(record, [] if mode == "no_handlers" else EVENTS):
        try:
            if mode == "async":
                value = asyncio.run(
                    _call_operation_async(schema, scenario, device, record_callback)
                )
            else:
                value = _call_operation(schema, scenario, device, record_callback)
        except BaseException as error:
            record.result = _classify_error(error)
            if record.result is None:
                raise
        else:
            record.result = _normalize_result(schema, scenario, value)
    return record


CallbackRecorder = Callable[[str, int, Any], None]


def _call_operation(
    schema: type[Schema],
    scenario: dict[str, Any],
    device: FakeDevice,
    record_callback: CallbackRecorder,
) -> Any:
    def read_func(object_type: str, start: int, count: int) -> Any:
        record_callback(object_type, start, count)
        return device.read(object_type, start, count)

    def write_func(object_type: str, start: int, values: Any) -> None:
        record_callback(object_type, start, values)
        device.write(object_type, start, values)

    options = from_json(scenario["options"])
    match scenario["operation"]:
        case "read":
            return read(schema, from_json(scenario["names"]), read_func, **options)
        case "write":
            write(schema, _values_to_write(scenario), write_func, **options)
            return None
        case "encode":
            return encode(schema, _values_to_write(scenario), **options)
    raise ValueError(f"unknown operation {scenario['operation']!r}")


async def _call_operation_async(
    schema: type[Schema],
    scenario: dict[str, Any],
    device: FakeDevice,
    record_callback: CallbackRecorder,
) -> Any:
    async def read_func(object_type: str, start: int, count: int) -> Any:
        record_callback(object_type, start, count)
        await asyncio.sleep(0)
        return device.read(object_type, start, count)

    async def write_func(object_type: str, start: int, values: Any) -> None:
        record_callback(object_type, start, values)
        await asyncio.sleep(0)
        device.write(object_type, start, values)

    options = from_json(scenario["options"])
    match scenario["operation"]:
        case "read":
            return await aread(schema, from_json(scenario["names"]), read_func, **options)
        case "write":
            await awrite(schema, _values_to_write(scenario), write_func, **options)
            return None
    # `encode` has no async variant.
    return _call_operation(schema, scenario, device, record_callback)


def _values_to_write(scenario: dict[str, Any]) -> Any:
    pairs = [(from_json(name), from_json(value)) for name, value in scenario["values"]]
    return dict(pairs) if scenario["values_as"] == "map" else pairs


# -- The schema -----------------------------------------------------------------------------------


def _build_schema(recorded: dict[str, Any], record: RunRecord) -> type[Schema]:
    def record_codec_call(direction: str, name: str, value: Any, metadata: Metadata | None) -> None:
        metadata_dict = None if metadata is None else _metadata_as_dict(metadata)
        record.trace.append(TraceEntry("K", [direction, name, value, metadata_dict]))

    scripts: dict[str, Any] = recorded.get("codecs") or {}
    codecs = {name: FakeCodec(name, script, record_codec_call) for name, script in scripts.items()}

    def codec(reference: dict[str, str] | None) -> Any:
        if reference is None or "builtin" in reference:
            return None if reference is None else reference["builtin"]
        return (
            f"{LOCAL_CODEC_PREFIX}{reference['local']}"
            if "local" in reference
            else codecs[reference["name"]]
        )

    mappings = []
    for recorded_mapping in recorded["mappings"]:
        start, count = recorded_mapping["start"], recorded_mapping["count"]
        mapping = {
            "name": recorded_mapping["name"],
            "type": recorded_mapping["type"],
            "address": range(start, start + count),
            "codec": codec(recorded_mapping["as"]),
            "mode": recorded_mapping["mode"],
            "gap_safe": recorded_mapping["gap_safe"],
        }
        if count == 1 and not recorded_mapping.get("as_range"):
            mapping["address"] = start
        mappings.append({key: value for key, value in mapping.items() if value is not None})
    return Schema.from_mappings(
        "Recorded",
        mappings,
        codecs={
            f"{LOCAL_CODEC_PREFIX}{name}": fake
            for name, fake in codecs.items()
            if fake.module is None
        },
        max_batch_reads=recorded["max_batch_reads"],
        max_batch_writes=recorded["max_batch_writes"],
    )


def _metadata_as_dict(metadata: Metadata) -> dict[str, Any]:
    return {
        "name": metadata.name,
        "type": metadata.object_type,
        "address_count": metadata.address_count,
        "context": metadata.context,
    }


def _codec_reference(codec: Any) -> CodecReference:
    if isinstance(codec, str):
        return CodecReference("local", codec.removeprefix(LOCAL_CODEC_PREFIX))
    if isinstance(codec, FakeCodec):
        return CodecReference("external", codec.name, codec.module)
    return CodecReference("builtin", codec.name)


# -- Results --------------------------------------------------------------------------------------


def _normalize_result(schema: type[Schema], scenario: dict[str, Any], value: Any) -> Any:
    if scenario["operation"] == "encode":
        # A recording lists them as [type, address, value].
        return [[*key, raw] for key, raw in sorted(value.items())]
    return _replace_codecs(value)


def _replace_codecs(value: Any) -> Any:
    """Replace the codecs in a `debug` result with the references that a recording has."""
    if isinstance(value, Mapping) and "address_range" in value and "as" in value:
        return {**value, "as": _codec_reference(value["as"])}
    if isinstance(value, Mapping):
        return {name: _replace_codecs(member) for name, member in value.items()}
    return value


def _classify_error(error: BaseException) -> ErrorResult | Aborted | None:
    """Convert an operation's exception to its outcome, or return None if the runner failed."""
    match error:
        case DeviceError():
            return ErrorResult(error.reason)
        case UnknownNamesError():
            return ErrorResult({"code": "unknown_names", "names": list(error.names)})
        case NotReadableError():
            return ErrorResult({"code": "not_readable", "names": list(error.names)})
        case NotWritableError():
            return ErrorResult({"code": "not_writable", "names": list(error.names)})
        case EncodeError() | DecodeError():
            return ErrorResult(_describe_codec_error(error))
        case ThrownError():
            return Aborted("throw", error.value)
        case SystemExit():
            return Aborted("exit", error.code)
        case Exception():
            return Aborted("error", str(error))
    return None


def _describe_codec_error(error: EncodeError | DecodeError) -> dict[str, Any]:
    detail: Any = error.detail
    if error.code is not None:
        detail = {"code": error.code, "name": error.name, **error.parameters}
        if type(error.value) is int:
            detail["value_text"] = str(error.value)
    direction = "encode" if isinstance(error, EncodeError) else "decode"
    return {"code": f"{direction}_failed", "name": error.name, "detail": detail}


@contextmanager
def _record_events_and_warnings(record: RunRecord, events: list[str]) -> Iterator[None]:
    """Add these events to the trace, and count logged warnings."""

    def record_event(
        event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any], _config: Any
    ) -> None:
        normalized = dict(metadata)
        if "result" in normalized:
            normalized["result"] = _normalize_event_result(normalized["result"])
        if "reason" in normalized:
            normalized["reason"] = _classify_error(normalized["reason"])
        record.trace.append(TraceEntry("E", (event, dict(measurements), normalized)))

    class WarningCounter(logging.Handler):
        def emit(self, _record: logging.LogRecord) -> None:
            record.warnings += 1

    warnings = WarningCounter(logging.WARNING)
    logger = logging.getLogger()
    logger.addHandler(warnings)
    if events:
        heliograph.attach_many("golden", events, record_event)
    try:
        yield
    finally:
        if events:
            heliograph.detach("golden")
        logger.removeHandler(warnings)


def _normalize_event_result(result: Ok[Any] | Error[Any]) -> Any:
    if isinstance(result, Ok):
        return _replace_codecs(result.value)
    outcome = _classify_error(result.reason) if isinstance(result.reason, Exception) else None
    return outcome or ErrorResult(result.reason)
