# SPDX-License-Identifier: Apache-2.0
"""The trace's id in the program's own log lines, by the names of OpenTelemetry's log correlation.

Formats of `logging` such as `%(otelTraceID)s` find these names on every record that a logger hands
to its handlers, together with the fields that are bound to the context. A record that comes another
way, or from before `configure`, gets them when a formatter lacks them: a missing name would cost
the whole line.
"""

from __future__ import annotations

import logging
import os
from typing import Any, Final

from opentelemetry.trace import get_current_span

from heliograph._core.context import bound, ever_bound
from heliograph.catalog.redaction import REDACTED, sensitive_log_fields
from heliograph.otel.recording.exceptions import span_tagged_on

_OUTSIDE: Final[dict[str, Any]] = {
    "otelTraceID": "0",
    "otelSpanID": "0",
    "otelTraceSampled": False,
    "otelServiceName": "",
}
"""What OpenTelemetry's log correlation says outside a span."""

NAMES: Final = tuple(_OUTSIDE)

_FORMAT: Final = (
    "%(asctime)s %(levelname)s [%(name)s] [%(filename)s:%(lineno)d] "
    "[trace_id=%(otelTraceID)s span_id=%(otelSpanID)s resource.service.name=%(otelServiceName)s "
    "trace_sampled=%(otelTraceSampled)s] - %(message)s"
)

_format_message: Final = logging.Formatter.formatMessage


def correlate(service_name: str) -> None:
    """Give the records of all loggers the ids of their spans from now on."""
    _OUTSIDE["otelServiceName"] = service_name
    if _wrapped:
        return
    _wrapped.append(True)
    call_handlers = logging.Logger.callHandlers  # another tool may have wrapped it

    def call_with_fields(self: logging.Logger, record: logging.LogRecord) -> None:
        _complete(record)
        call_handlers(self, record)

    logging.Logger.callHandlers = call_with_fields  # type: ignore[method-assign] # there is no hook


_wrapped: Final[list[bool]] = []


def _complete(record: logging.LogRecord) -> None:
    # Here, and not where records are made: `extra` may have no name that a record has already.
    fields = vars(record)
    if "otelTraceID" not in fields:
        fields.update(_OUTSIDE)
        context = get_current_span().get_span_context()
        if record.exc_info and not context.is_valid:
            context = span_tagged_on(record.exc_info[1])
        if context.is_valid:
            fields["otelTraceID"] = f"{context.trace_id:032x}"
            fields["otelSpanID"] = f"{context.span_id:016x}"
            fields["otelTraceSampled"] = context.trace_flags.sampled
    if ever_bound:
        # Any handler may export the record. Sensitive fields are masked rather than omitted,
        # because a format that names a missing field loses the whole line.
        sensitive = sensitive_log_fields()
        for name, value in bound().items():
            fields.setdefault(name, REDACTED if name in sensitive else value)


def set_format() -> None:
    """Do what OTEL_PYTHON_LOG_CORRELATION=true asks for: a format with ids, unless there is one."""
    if os.environ.get("OTEL_PYTHON_LOG_CORRELATION", "").strip().lower() == "true":
        given = os.environ.get("OTEL_PYTHON_LOG_LEVEL", "").strip().upper()
        level = logging.getLevelNamesMapping().get(given, logging.INFO)
        logging.basicConfig(format=os.environ.get("OTEL_PYTHON_LOG_FORMAT") or _FORMAT, level=level)


def _formatted(self: logging.Formatter, record: logging.LogRecord) -> str:
    try:
        return _format_message(self, record)
    except (ValueError, KeyError):
        missing = {name: value for name, value in _OUTSIDE.items() if name not in vars(record)}
        if not missing:
            raise
    vars(record).update(missing)
    return _format_message(self, record)


logging.Formatter.formatMessage = _formatted  # type: ignore[method-assign] # there is no hook
