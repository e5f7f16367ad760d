# SPDX-License-Identifier: Apache-2.0
"""Correct the status of request spans where instrumentations deviate from semantic conventions.

*   A 4xx response is not a server error. Frameworks produce one by raising an exception, such as
    Django's `Http404`, which marks the span as failed.
*   A gRPC handler that raises has failed, but its span reports the OK status code.
*   A client that closes a streamed response is not a server error, but FastAPI's built-in
    telemetry reports one, in both the span and the duration metric.
*   FastAPI's built-in telemetry reports an unhandled exception only as a log record, so the span
    would lack it if logs are not exported.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping
from typing import Any, Final

from opentelemetry.trace import SpanKind, Status, StatusCode

from heliograph._secret_patterns.urls import HTTP_ROUTE
from heliograph.catalog._mapping.exported import EXCEPTION_MESSAGE, EXCEPTION_TYPE
from heliograph.catalog._redaction.export_redactor import observations
from heliograph.catalog._standard_names import ERROR_TYPE
from heliograph.otel._process.hooks import guarded
lazy from heliograph.metrics._series.values_without_events import Record

_GRPC_STATUS: Final = "rpc.grpc.status_code"
_GRPC_UNKNOWN: Final = 2
"""The status code that a client receives when the handler raises."""
_DISCONNECT_ERRORS: Final = frozenset({"CancelledError", "ClientDisconnect"})
"""The exceptions with which a server or Starlette stops a stream whose client has disconnected."""


def correct_outcome(span: Any) -> None:
    """Correct the status of a request's span before it ends."""
    if span.kind is SpanKind.CLIENT:
        return  # an outgoing call with a remote parent, for which a 4xx response is an error
    status, attributes = span.status, span.attributes
    observations.routes.remember(attributes.get(HTTP_ROUTE))
    if status.status_code is StatusCode.ERROR and _is_fastapi_disconnect(span):
        with guarded("Clearing the error status of closed streams"):
            span._status = Status()
            del span._attributes[ERROR_TYPE]
    elif status.status_code is StatusCode.ERROR:
        code = attributes.get("http.response.status_code") or attributes.get("http.status_code")
        raised = _last_exception(span)
        if raised is None and span.instrumentation_scope.name == "fastapi":
            _record_current_exception(span)
        # Any other description was set by the application, whose decision is respected.
        if isinstance(code, int) and 400 <= code < 500 and raised is not None:
            name = str(raised.get(EXCEPTION_TYPE)).rpartition(".")[2]
            if str(status.description).startswith(f"{name}:"):
                with guarded("Clearing the error status of 4xx responses"):
                    span._status = Status()
    elif attributes.get(_GRPC_STATUS) == 0 and (raised := _escaped_exception(span)) is not None:
        text = f"{raised.get(EXCEPTION_TYPE)}: {raised.get(EXCEPTION_MESSAGE)}"
        span.set_status(Status(StatusCode.ERROR, text))
        span.set_attribute(_GRPC_STATUS, _GRPC_UNKNOWN)


def without_disconnect_errors(record: Record) -> Record:
    """Wrap an HTTP server metric's recording function to omit `error.type` for disconnects."""

    def record_request(amount: float, attributes: Any = None, context: Any = None) -> None:
        if isinstance(attributes, Mapping) and _is_closed_stream(attributes):
            attributes = {key: value for key, value in attributes.items() if key != ERROR_TYPE}
        record(amount, attributes, context)

    return record_request


def _record_current_exception(span: Any) -> None:
    """Record the exception that is being handled, if it is the one that failed the request."""
    exception = sys.exception()
    error_name = str(span.attributes.get(ERROR_TYPE)).rpartition(".")[2]
    if isinstance(exception, Exception) and type(exception).__name__ == error_name:
        span.record_exception(exception)


def _is_fastapi_disconnect(span: Any) -> bool:
    # Other instrumentations may end a span after a real `ConnectionError` has been handled.
    return span.instrumentation_scope.name == "fastapi" and _is_closed_stream(span.attributes)


def _is_closed_stream(attributes: Mapping[str, Any]) -> bool:
    """Return whether the only error of a request that is ending now is its client's disconnect."""
    error_type, code = attributes.get(ERROR_TYPE), attributes.get("http.response.status_code")
    if not (isinstance(error_type, str) and isinstance(code, int) and code < 500):
        return False
    # FastAPI reports a disconnect as a `ConnectionError` that was never raised. If the body itself
    # raises one, the request ends while that exception is being handled.
    if error_type == "ConnectionError":
        return sys.exception() is None
    return error_type.rpartition(".")[2] in _DISCONNECT_ERRORS


def _escaped_exception(span: Any) -> Mapping[str, Any] | None:
    """Return the last exception event's attributes, unless the handler has recovered from it."""
    return _last_exception(span) if isinstance(sys.exception(), Exception) else None


def _last_exception(span: Any) -> Mapping[str, Any] | None:
    """Return the attributes of the span's last exception event, or None."""
    events = (event for event in reversed(span.events) if event.name == "exception")
    return next((event.attributes for event in events), None)
