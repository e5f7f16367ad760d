# SPDX-License-Identifier: Apache-2.0
"""Exports the disk buffer that exited processes left behind, or converts it to JSON or tables."""

from __future__ import annotations

import base64
import json
import os
import time
from collections.abc import Callable, Iterator, Mapping
from datetime import UTC, datetime
from typing import Any, Final, NamedTuple

from opentelemetry.proto.logs.v1.logs_pb2 import SeverityNumber
lazy from google.protobuf import json_format

from heliograph import Telemetry
from heliograph._util.environment_variables import find_misnamed_variables
from heliograph.apps.collect._decoding import decode
from heliograph.apps.collect._model import NumberPoint, Source, Value
from heliograph.catalog import Catalog
from heliograph.otel import configure
from heliograph.otel._delivery.otlp_messages import REQUESTS
from heliograph.otel._settings.configuration import Options, resolve_settings
from heliograph.store import DiskBuffer
from heliograph.store._settings import Signal
lazy from heliograph.otel import Bridge, FlushResult, Health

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
    for name in ("HELIOGRAPH_AUTO_INSTRUMENT", "HELIOGRAPH_MULTIPROCESS_DIR"):
        os.environ.pop(name, None)
    for variable in find_misnamed_variables(os.environ):  # the strict check would reject them
        os.environ.pop(variable.name, None)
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
            if any(health.unavailable for health in signals_health):
                if not _wait_for_recovery(bridge):
                    break
            elif result.status != "timed out":
                break
            on_progress(sum(result.queued.values()))
            result = bridge.flush(_PROGRESS_INTERVAL_S)
        return result, bridge.health()


def _wait_for_recovery(bridge: Bridge) -> bool:
    """Wait until a throttling collector accepts requests again, and return whether it does.

    Such a collector rejects some requests and accepts later ones. The exporter retries
    automatically with backoff, so this function only watches its progress.
    """
    exported = 0
    retry_after_s = 0.0
    progress_at = time.monotonic()
    while True:
        signals = bridge.health().signals.values()
        if not any(health.unavailable for health in signals):
            return True
        previously_exported = exported
        exported = sum(health.exported for health in signals)
        retry_after_s = max(retry_after_s, *(health.retry_after for health in signals))
        if exported > previously_exported:
            progress_at = time.monotonic()
        has_responded = exported > 0 or retry_after_s > 0
        is_stalled = time.monotonic() - progress_at > _STALL_TIMEOUT_S + retry_after_s
        if is_stalled or not has_responded:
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
_SERVICE_KEYS: Final = frozenset({"service.name", "service.instance.id"})


def json_line(signal: Signal, request: bytes) -> str:
    """Convert an export request to one line of OTLP JSON, as in OpenTelemetry's file exporter."""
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


class Row(NamedTuple):
    """A metric point, log record or span in a table."""

    values: tuple[object, ...]
    """The values of the signal's `COLUMNS`."""
    attributes: dict[str, object]


def rows(signal: Signal, request: bytes) -> Iterator[Row]:
    """Yield a row for each item in an export request. The value of a histogram is its sum."""
    batch = decode(signal, request, "protobuf")
    for metric in batch.metrics:
        for point in metric.points:
            value = point.value if isinstance(point, NumberPoint) else point.sum
            values = (_format_time(point.time), metric.name, value, metric.unit)
            yield _row(values, metric.source, point.attributes)
    for log in batch.logs:
        severity = log.severity_text or _severity_name(log.severity)
        fields = (severity, log.event_name, _cell(log.body), log.trace_id or "", log.span_id or "")
        yield _row((_format_time(log.time or log.observed), *fields), log.source, log.attributes)
    for span in batch.spans:
        ids = (span.trace_id, span.span_id, span.parent_id or "")
        summary = (_format_time(span.start), span.name, span.duration / 1e9, span.status)
        yield _row((*summary, *ids), span.source, span.attributes)


def _row(values: tuple[object, ...], source: Source, attributes: Mapping[str, Value]) -> Row:
    service = {key: value for key, value in source.resource.items() if key in _SERVICE_KEYS}
    return Row(values, {key: _cell(value) for key, value in {**service, **attributes}.items()})


def _severity_name(number: Any) -> str:
    return SeverityNumber.Name(number).removeprefix("SEVERITY_NUMBER_")


def _format_time(time_ns: int) -> str:
    """Format a timestamp as ISO 8601 in UTC, with 3, 6 or 9 fractional digits as needed."""
    seconds, nanoseconds = divmod(time_ns, 1_000_000_000)
    text = datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%dT%H:%M:%S")
    fraction = f"{nanoseconds:09}".removesuffix("000").removesuffix("000")
    return f"{text}.{fraction}Z"


def _cell(value: Value) -> object:
    """Convert a value to the content of a cell. Arrays and maps become JSON."""
    if isinstance(value, list | dict):
        return json.dumps(value, ensure_ascii=False, default=bytes.hex)
    if isinstance(value, bytes):
        return value.hex()
    return "" if value is None else value
