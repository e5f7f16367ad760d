# SPDX-License-Identifier: Apache-2.0
"""Compares a run with its recording, as strictly as the scenario's `demand` specifies."""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from typing import Any

from tests.modboss.golden.runner import Aborted, ErrorResult, RunRecord, TraceEntry
from tests.modboss.golden.tagged_json import RecordedException, find_differences, from_json

OPERATION_EVENT_PREFIXES = ("modboss.read.", "modboss.write.")


def compare_run(
    scenario: dict[str, Any], record: RunRecord, *, with_events: bool = True
) -> list[str]:
    """List the differences between a run and its recording.

    If the run had no event handlers, pass `with_events=False` to compare everything else.
    """
    if not with_events:
        scenario = _without_events(scenario)
    demand = scenario["demand"]
    if demand == "no":
        return []
    recorded = scenario
    if demand == "fix":
        recorded = _with_fixed_result(scenario)
    elif demand not in {"strict", "unordered", "outcome_order"}:
        return [f"demand: {demand!r} is unknown"]
    differences = _compare_recording(recorded, scenario["unordered"], record)
    if demand == "outcome_order":
        for alternative in scenario["alts"]:
            if differences:
                other = {**scenario, **alternative}
                differences = (
                    _compare_recording(other, scenario["unordered"], record) and differences
                )
    return differences


def _without_events(scenario: dict[str, Any]) -> dict[str, Any]:
    def strip_events(recorded: dict[str, Any]) -> dict[str, Any]:
        timeline = [entry for entry in recorded["timeline"] if not entry.startswith("E")]
        return {**recorded, "events": [], "timeline": timeline}

    alternatives = [strip_events(alternative) for alternative in scenario.get("alts", [])]
    return {**strip_events(scenario), "alts": alternatives}


def _with_fixed_result(scenario: dict[str, Any]) -> dict[str, Any]:
    """Replace a recorded bug with the correct result, also in the last event."""
    result = scenario["result_if_fixed"]
    events = list(scenario["events"])
    for last in events[-1:]:
        events[-1] = {**last, "metadata": {**last["metadata"], "result": result}}
    return {**scenario, "result": result, "events": events}


def _compare_recording(
    recorded: dict[str, Any], unordered: Sequence[str], record: RunRecord
) -> list[str]:
    expected, differences = _build_trace(recorded)
    actual = list(record.trace)
    expected_result, actual_result = recorded["result"], record.result
    if "names" in unordered:
        expected, actual = _sort_names_in_trace(expected), _sort_names_in_trace(actual)
        expected_result = _with_sorted_names(expected_result)
        if isinstance(actual_result, ErrorResult):
            actual_result = ErrorResult(_with_sorted_names(actual_result.reason))
    if "type_groups" in unordered:
        expected, actual = _sort_batches_by_type(expected), _sort_batches_by_type(actual)
    differences += _compare_result(expected_result, actual_result, "result")
    differences += _compare_order(expected, actual)
    for kind, what, compare in (
        ("C", "callbacks", _compare_value),
        ("K", "codec_calls", _compare_value),
        ("E", "events", _compare_event),
    ):
        differences += _compare_entries(kind, what, compare, expected, actual)
    differences += _compare_spans(expected, actual)
    if recorded["warnings"] != record.warnings:
        differences.append(
            f"warnings: {record.warnings} where {recorded['warnings']} were recorded"
        )
    return differences


def _build_trace(recorded: dict[str, Any]) -> tuple[list[TraceEntry], list[str]]:
    """Merge a recording's lists in timeline order, and list any inconsistencies."""
    lists = {"E": recorded["events"], "C": recorded["callbacks"], "K": recorded["codec_calls"]}
    trace: list[TraceEntry] = []
    differences: list[str] = []
    used: set[tuple[str, int]] = set()
    for entry in recorded["timeline"]:
        kind, index = entry[0], int(entry[1:])
        if (kind, index) in used or kind not in lists or index >= len(lists[kind]):
            differences.append(f"timeline: {entry} was recorded twice, or doesn't exist")
            continue
        used.add((kind, index))
        trace.append(TraceEntry(kind, lists[kind][index]))
    recorded_at = {
        (kind, index) for kind, entries in lists.items() for index in range(len(entries))
    }
    for kind, index in sorted(recorded_at - used):
        differences += [f"timeline: {kind}{index} is missing"]
    return trace, differences


# -- Ignoring order -------------------------------------------------------------------------------


def _event_name(entry: TraceEntry) -> str:
    """Return the name of a recorded or an emitted event."""
    content = entry.content
    return ".".join(content["event"]) if isinstance(content, dict) else str(content[0])


def _is_operation_event(entry: TraceEntry) -> bool:
    return entry.kind == "E" and _event_name(entry).startswith(OPERATION_EVENT_PREFIXES)


def _sort_names_in_trace(trace: list[TraceEntry]) -> list[TraceEntry]:
    """Sort the operation's names, the names inside its errors, and the calls of codecs."""
    codec_calls = [entry.content for entry in trace if entry.kind == "K"]
    in_order = iter(sorted(codec_calls, key=lambda call: json.dumps(call, default=repr)))
    sorted_trace: list[TraceEntry] = []
    for entry in trace:
        if entry.kind == "K":
            sorted_trace.append(TraceEntry("K", next(in_order)))
        elif _is_operation_event(entry):
            sorted_trace.append(TraceEntry("E", _with_sorted_metadata(entry.content)))
        else:
            sorted_trace.append(entry)
    return sorted_trace


def _with_sorted_metadata(event: Any) -> Any:
    def sort(metadata: dict[str, Any]) -> dict[str, Any]:
        metadata = {**metadata, "names": sorted(metadata["names"])}
        if "result" in metadata:
            metadata["result"] = _with_sorted_names(metadata["result"])
        return metadata

    if isinstance(event, dict):
        return {**event, "metadata": sort(event["metadata"])}
    name, measurements, metadata = event
    return name, measurements, sort(metadata)


def _with_sorted_names(result: Any) -> Any:
    if isinstance(result, ErrorResult):
        return ErrorResult(_with_sorted_names(result.reason))
    if isinstance(result, dict) and "error" in result:
        return {**result, "error": _with_sorted_names(result["error"])}
    if isinstance(result, dict) and "code" in result and isinstance(result.get("names"), list):
        return {**result, "names": sorted(result["names"])}
    return result


def _sort_batches_by_type(trace: list[TraceEntry]) -> list[TraceEntry]:
    """Sort the batches by object type, preserving the order within each type."""
    starts = [index for index, entry in enumerate(trace) if _starts_batch(entry, trace)]
    if not starts:
        return trace
    ends = [index + 1 for index, entry in enumerate(trace) if _ends_callback(entry)]
    first, last = starts[0], max([*ends, starts[-1] + 1])
    blocks = [trace[start:end] for start, end in zip(starts, [*starts[1:], last], strict=True)]
    blocks.sort(key=_batch_object_type)
    return [*trace[:first], *(entry for block in blocks for entry in block), *trace[last:]]


def _starts_batch(entry: TraceEntry, trace: list[TraceEntry]) -> bool:
    if any(other.kind == "E" for other in trace):
        return entry.kind == "E" and _event_name(entry).endswith("_callback.start")
    return entry.kind == "C"


def _ends_callback(entry: TraceEntry) -> bool:
    return entry.kind == "E" and _event_name(entry).endswith(
        ("_callback.stop", "_callback.exception")
    )


def _batch_object_type(block: list[TraceEntry]) -> str:
    content = block[0].content
    if block[0].kind == "C":
        return str(content[0])
    metadata = content["metadata"] if isinstance(content, dict) else content[2]
    return str(metadata["object_type"])


# -- Comparisons ----------------------------------------------------------------------------------

Comparer = Callable[[Any, Any, str], list[str]]


def _compare_order(expected: list[TraceEntry], actual: list[TraceEntry]) -> list[str]:
    left, right = ("".join(entry.kind for entry in trace) for trace in (expected, actual))
    return [] if left == right else [f"timeline: {right} where {left} was recorded"]


def _compare_entries(
    kind: str, label: str, compare: Comparer, expected: list[TraceEntry], actual: list[TraceEntry]
) -> list[str]:
    left, right = (
        [entry.content for entry in trace if entry.kind == kind] for trace in (expected, actual)
    )
    if len(left) != len(right):
        return [f"{label}: {len(right)} where {len(left)} were recorded"]
    differences: list[str] = []
    for index, (one, other) in enumerate(zip(left, right, strict=True)):
        differences += compare(one, other, f"{label}[{index}]")
    return differences


def _compare_value(expected: Any, actual: Any, path: str) -> list[str]:
    return find_differences(from_json(expected), actual, path)


def _compare_result(expected: Any, actual: Any, path: str) -> list[str]:
    """Compare a result: `{"ok": v}`, `{"error": r}` or `{"raise": about}`."""
    match expected:
        case {"ok": value}:
            if isinstance(actual, ErrorResult | Aborted):
                return [f"{path}: {actual!r} where a value was recorded"]
            return _compare_value(value, actual, path)
        case {"error": reason}:
            if not isinstance(actual, ErrorResult):
                return [f"{path}: {actual!r} where an error was recorded"]
            return _compare_reason(reason, actual.reason, path)
        case {"raise": about}:
            if not isinstance(actual, Aborted) or actual.kind != about["kind"]:
                return [f"{path}: {actual!r} where {about['kind']} was recorded"]
            if about["kind"] == "error":
                return _compare_message(about.get("message"), actual, path)
            return _compare_value(about["value"], actual.value, path)
    return [f"{path}: {expected!r} is not a valid result"]


def _compare_reason(expected: Any, actual: Any, path: str) -> list[str]:
    """Compare an error. Our codec errors have more details than the recorded ones."""
    if not (isinstance(expected, dict) and isinstance(expected.get("detail"), dict)):
        return _compare_value(expected, actual, path)
    detail = actual.get("detail") if isinstance(actual, dict) else None
    if not isinstance(detail, dict):
        return [f"{path}: {actual!r} where {expected!r} was recorded"]
    # `value_text` is only compared for integers, which ModBoss and Python format alike.
    expected_detail = {
        key: value
        for key, value in expected["detail"].items()
        if key != "value_text" or key in detail
    }
    actual_detail = {key: value for key, value in detail.items() if key in expected_detail}
    return _compare_value(
        {**expected, "detail": expected_detail}, {**actual, "detail": actual_detail}, path
    )


def _compare_message(message: str | None, actual: Aborted, path: str) -> list[str]:
    """Compare an exception's message, if the scenario specifies it."""
    if message is None or message == actual.value:
        return []
    return [f"{path}: {actual.value!r} where {message!r} was recorded"]


def _compare_event(expected: dict[str, Any], actual: tuple[Any, ...], path: str) -> list[str]:
    name, measurements, metadata = actual
    differences = find_differences(".".join(expected["event"]), name, f"{path}.event")
    if differences:
        return differences
    if name.endswith(".exception"):
        # Unlike ModBoss, heliograph also measures the work done before an operation failed.
        measurements = {
            key: value for key, value in measurements.items() if key in expected["measurement_keys"]
        }
    differences += _compare_keys(expected["measurement_keys"], measurements, f"{path}.measurements")
    differences += _compare_keys(expected["metadata_keys"], metadata, f"{path}.metadata")
    for key, value in expected["measurements"].items():
        differences += _compare_value(value, measurements.get(key), f"{path}.measurements.{key}")
    for key, value in expected["metadata"].items():
        key_path, actual_value = f"{path}.metadata.{key}", metadata.get(key)
        if key == "result":
            differences += _compare_result(value, actual_value, key_path)
        elif key == "kind":
            # An Elixir throw is an exception in Python, so its kind is `error`.
            kind = from_json(value)
            kind = getattr(kind, "name", kind)
            differences += find_differences(
                "error" if kind == "throw" else kind, actual_value, key_path
            )
        elif key == "reason":
            differences += _compare_abort(
                value, expected["metadata"].get("kind"), actual_value, key_path
            )
        else:
            differences += _compare_value(value, actual_value, key_path)
    return differences


def _compare_keys(expected: list[str], actual: dict[str, Any], path: str) -> list[str]:
    return find_differences(sorted(expected), sorted(actual), f"{path} has keys")


def _compare_abort(expected: Any, kind: Any, actual: Any, path: str) -> list[str]:
    """Compare the reason of an exception event."""
    kind = getattr(from_json(kind), "name", kind)
    if not isinstance(actual, Aborted) or actual.kind != kind:
        return [f"{path}: {actual!r} where {kind} was recorded"]
    reason = from_json(expected)
    if kind != "error":
        return find_differences(reason, actual.value, path)
    return _compare_message(
        reason.message if isinstance(reason, RecordedException) else None, actual, path
    )


def _compare_spans(expected: list[TraceEntry], actual: list[TraceEntry]) -> list[str]:
    """Compare how start and end events are paired."""
    recorded = [entry.content["span"] for entry in expected if entry.kind == "E"]
    seen = [entry.content[2].get("telemetry_span_context") for entry in actual if entry.kind == "E"]
    left, right = _number_keys(recorded), _number_keys(seen)
    return [] if left == right else [f"spans: {right} where {left} were recorded"]


def _number_keys(keys: list[Any]) -> list[int]:
    numbers: dict[Any, int] = {}
    return [numbers.setdefault(key, len(numbers)) for key in keys]
