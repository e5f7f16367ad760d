# SPDX-License-Identifier: Apache-2.0
"""Log correlation: add trace and span IDs to `logging` records, under OpenTelemetry's field names.

Every record that a logger passes to its handlers gets the fields, so that formats can use
`%(otelTraceID)s`. It also gets the fields bound to the context. Records that bypass a logger, or
predate `configure`, get defaults at formatting time, because a missing field loses the whole line.
For the same reason, these patches stay when the last bridge shuts down.
"""

from __future__ import annotations

import logging
import os
import sys
from functools import cache
from typing import Any, Final

from opentelemetry.trace import get_current_span

from heliograph._core.context import bound, ever_bound
from heliograph.catalog._redaction.bound_rules import shared_rules
from heliograph.catalog._redaction.lazy_values import INERT_TYPES
from heliograph.otel._auto_instrumentation.pickled_records import patch_pickling_handlers
from heliograph.otel._process.hooks import as_logging_frame, hook
from heliograph.otel._recording.exceptions import span_tagged_on

_DEFAULT_FIELDS: Final[dict[str, Any]] = {
    "otelTraceID": "0",
    "otelSpanID": "0",
    "otelTraceSampled": False,
    "otelServiceName": "",
}
"""The values that OpenTelemetry's log correlation uses outside a span."""

CORRELATION_FIELDS: Final = tuple(_DEFAULT_FIELDS)

_FORMAT: Final = (
    "%(asctime)s %(levelname)s [%(name)s] [%(filename)s:%(lineno)d] "
    "[trace_id=%(otelTraceID)s span_id=%(otelSpanID)s resource.service.name=%(otelServiceName)s "
    "trace_sampled=%(otelTraceSampled)s] - %(message)s"
)

_format_message: Final = logging.Formatter.formatMessage


@hook("log_fields")
def correlate(service_name: str) -> None:
    """Start adding trace and span IDs to the records of all loggers."""
    _DEFAULT_FIELDS["otelServiceName"] = service_name
    _patch_logger()


@cache  # patches only once
def _patch_logger() -> None:
    call_handlers = logging.Logger.callHandlers  # another tool may have wrapped it

    @as_logging_frame
    def call_with_fields(self: logging.Logger, record: logging.LogRecord) -> None:
        _add_fields(record)
        call_handlers(self, record)

    logging.Logger.callHandlers = call_with_fields  # type: ignore[method-assign] # there is no hook


def _add_fields(record: logging.LogRecord) -> None:
    # A record factory can't do this, because `extra` raises for keys that a record already has.
    fields = vars(record)
    if "otelTraceID" not in fields:
        fields.update(_DEFAULT_FIELDS)
        context = get_current_span().get_span_context()
        if record.exc_info and not context.is_valid:
            context = span_tagged_on(record.exc_info[1])
        if context.is_valid:
            fields["otelTraceID"] = f"{context.trace_id:032x}"
            fields["otelSpanID"] = f"{context.span_id:016x}"
            fields["otelTraceSampled"] = context.trace_flags.sampled
    if ever_bound and (bound_fields := bound()):
        for name, value in shared_rules.current().masked(bound_fields).items():
            fields.setdefault(name, value)
            if type(value) not in INERT_TYPES and "logging.handlers" in sys.modules:
                _patch_pickling_handlers()


@cache  # patches only once
@hook("log_fields")
def _patch_pickling_handlers() -> None:
    patch_pickling_handlers()


@hook("log_fields")
def set_format() -> None:
    """If OTEL_PYTHON_LOG_CORRELATION=true, set a format with IDs unless logging is configured."""
    if os.environ.get("OTEL_PYTHON_LOG_CORRELATION", "").strip().lower() == "true":
        level_name = os.environ.get("OTEL_PYTHON_LOG_LEVEL", "").strip().upper()
        level = logging.getLevelNamesMapping().get(level_name, logging.INFO)
        logging.basicConfig(format=os.environ.get("OTEL_PYTHON_LOG_FORMAT") or _FORMAT, level=level)


def _format_with_defaults(self: logging.Formatter, record: logging.LogRecord) -> str:
    try:
        return _format_message(self, record)
    except ValueError, KeyError:
        missing = {
            name: value for name, value in _DEFAULT_FIELDS.items() if name not in vars(record)
        }
        if not missing:
            raise
    vars(record).update(missing)
    return _format_message(self, record)


@hook("log_fields")
def _patch_formatter() -> None:
    logging.Formatter.formatMessage = _format_with_defaults  # type: ignore[method-assign] # there is no hook


_patch_formatter()  # at import, because the application may log before it calls `configure`
