# SPDX-License-Identifier: Apache-2.0
"""Exports the disk buffer that exited processes left behind, or converts it to JSON or tables."""

from __future__ import annotations

import base64
import json
import time
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, Final

from opentelemetry.proto.logs.v1.logs_pb2 import SeverityNumber

from heliograph import Telemetry
from heliograph.catalog import Catalog
from heliograph.otel import configure
from heliograph.otel.delivery.protobuf import REQUESTS
from heliograph.otel.settings.configuration import Options, resolve_settings
from heliograph.otel.settings.variable_parsing import unset_variable
from heliograph.store import DiskBuffer

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping

    from heliograph.otel import Bridge, FlushResult, Health
    from heliograph.store.settings import Signal

_PROGRESS_INTERVAL_S: Final = 2.0
# How long to wait for a throttling collector to make progress, in addition to its Retry-After.
_STALL_TIMEOUT_S: Final = 20.0
_POLL_INTERVAL_S: Final = 0.1


def export_buffer(
    directory: str,
    endpoint: str | None,
    headers: Mapping[str, str],
    journal: str | None,
    on_progress: Callable[[int], object],
) -> tuple[FlushResult, Health] | None:
    """Export the data in a disk buffer, and remove what has been delivered.

    `on_progress` is called every two seconds with the number of items that are still queued.

    Returns:
        The result of the last flush and the exporter's health, or None if the SDK is disabled.
    """
    # A container may set these for its service, but this process must not add its own telemetry.
    unset_variable("HELIOGRAPH_AUTO_INSTRUMENT")
    unset_variable("HELIOGRAPH_MULTIPROCESS_DIR")
    disk_buffer = DiskBuffer(directory, size=2**60, age=1e12, journal=journal)  # never evict data
    resolve_settings(
        Options(endpoint=endpoint, headers=headers or None, disk_buffer=disk_buffer), strict=True
    )
    bridge = configure(
        endpoint,
        headers=headers or None,
        catalogs=Catalog([]),
        telemetry=Telemetry(),
        disk_buffer=disk_buffer,
        exit_timeout=0.0,
    )
    if bridge.store is None:
        return None
    with bridge:
        bridge.store.inherit()
        result = bridge.flush(_PROGRESS_INTERVAL_S)
        while not result:
            signals_health = bridge.health().signals.values()
            unreachable = any(health.unavailable for health in signals_health)
            if not (_wait_for_recovery(bridge) if unreachable else result.status == "timed out"):
                break
            on_progress(sum(result.queued.values()))
            result = bridge.flush(_PROGRESS_INTERVAL_S)
        return result, bridge.health()


def _wait_for_recovery(bridge: Bridge) -> bool:
    """Wait until a throttling collector accepts requests again, and return whether it does.

    Such a collector rejects some requests and accepts later ones. The exporter retries
    automatically with backoff, so this function only watches its progress.
    """
    exported, retry_after_s, progress_at = 0, 0.0, time.monotonic()
    while True:
        signals = bridge.health().signals.values()
        if not any(health.unavailable for health in signals):
            return True
        previously_exported, exported = exported, sum(health.exported for health in signals)
        retry_after_s = max(retry_after_s, *(health.retry_after for health in signals))
        if exported > previously_exported:
            progress_at = time.monotonic()
        if (
            not (exported or retry_after_s)
            or time.monotonic() - progress_at > _STALL_TIMEOUT_S + retry_after_s
        ):
            return False
        time.sleep(_POLL_INTERVAL_S)


# -- Conversion to JSON and tables -----------------------------------------------------------------

COLUMNS: Final[Mapping[Signal, tuple[str, ...]]] = {
    "metrics": ("time", "metric", "value", "unit"),
    "logs": ("time", "severity", "event", "body", "trace_id", "span_id"),
    "traces": ("time", "span", "seconds", "status", "trace_id", "span_id", "parent_span_id"),
}
"""The fixed columns of each signal's table. Attribute columns follow them."""

_ID_KEYS: Final = frozenset({"traceId", "spanId", "parentSpanId"})
_STATUS_NAMES: Final = ("unset", "ok", "error")


def json_line(signal: Signal, request: bytes) -> str:
    """Convert an export request to one line of OTLP JSON, as in OpenTelemetry's file exporter."""
    from google.protobuf import json_format  # only `heliograph buffer` needs it

    document = json_format.MessageToDict(
        REQUESTS[signal].FromString(request), use_integers_for_enums=True
    )
    return json.dumps(_with_hex_ids(document), ensure_ascii=False, separators=(",", ":"))


def _with_hex_ids(value: Any) -> Any:
    """Convert trace and span IDs from protobuf JSON's base64 to the hex that OTLP requires."""
    if isinstance(value, dict):
        return {
            key: base64.b64decode(item).hex() if key in _ID_KEYS else _with_hex_ids(item)
            for key, item in value.items()
        }
    return [_with_hex_ids(item) for item in value] if isinstance(value, list) else value


def rows(signal: Signal, request: bytes) -> Iterator[tuple[tuple[object, ...], dict[str, object]]]:
    """Yield the values of `COLUMNS` and the attributes for each item in an export request.

    The value of a histogram is its sum.
    """
    message = REQUESTS[signal].FromString(request)
    name = "spans" if signal == "traces" else signal
    for resource in getattr(message, f"resource_{name}"):
        common = {
            key: value
            for key, value in _attributes(resource.resource).items()
            if key in {"service.name", "service.instance.id"}
        }
        for scope in getattr(resource, f"scope_{name}"):
            for values, item in _items(signal, scope):
                yield values, {**common, **_attributes(item)}


def _items(signal: Signal, scope: Any) -> Iterator[tuple[tuple[object, ...], Any]]:
    if signal == "metrics":
        for metric in scope.metrics:
            kind = metric.WhichOneof("data")
            for point in () if kind is None else getattr(metric, kind).data_points:
                value = getattr(point, point.WhichOneof("value")) if _is_number(kind) else point.sum
                yield (_format_time(point.time_unix_nano), metric.name, value, metric.unit), point
    elif signal == "logs":
        for record in scope.log_records:
            severity = record.severity_text or _severity_name(record.severity_number)
            at = _format_time(record.time_unix_nano or record.observed_time_unix_nano)
            ids = (record.trace_id.hex(), record.span_id.hex())
            yield (at, severity, record.event_name, _value(record.body), *ids), record
    else:
        for span in scope.spans:
            seconds = (span.end_time_unix_nano - span.start_time_unix_nano) / 1e9
            status, parent = _STATUS_NAMES[span.status.code], span.parent_span_id.hex()
            ids = (span.trace_id.hex(), span.span_id.hex())
            yield (
                (_format_time(span.start_time_unix_nano), span.name, seconds, status, *ids, parent),
                span,
            )


def _severity_name(number: SeverityNumber.ValueType) -> str:
    return SeverityNumber.Name(number).removeprefix("SEVERITY_NUMBER_")


def _is_number(kind: str | None) -> bool:
    return kind in {"gauge", "sum"}


def _format_time(time_ns: int) -> str:
    """Format a timestamp as ISO 8601 in UTC, with 3, 6 or 9 fractional digits as needed."""
    seconds, nanoseconds = divmod(time_ns, 1_000_000_000)
    text = datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%dT%H:%M:%S")
    return f"{text}.{f'{nanoseconds:09}'.removesuffix('000').removesuffix('000')}Z"


def _attributes(item: Any) -> dict[str, object]:
    return {attribute.key: _value(attribute.value) for attribute in item.attributes}


def _value(value: Any) -> object:
    """Convert an `AnyValue` to the content of a cell. Arrays and maps become JSON."""
    decoded = _decode(value)
    return json.dumps(decoded, ensure_ascii=False) if isinstance(decoded, (list, dict)) else decoded


def _decode(value: Any) -> object:
    match value.WhichOneof("value"):
        case None:
            return ""
        case "array_value":
            return [_decode(item) for item in value.array_value.values]
        case "kvlist_value":
            return {pair.key: _decode(pair.value) for pair in value.kvlist_value.values}
        case "bytes_value":
            return value.bytes_value.hex()
        case scalar_field:
            return getattr(value, scalar_field)
