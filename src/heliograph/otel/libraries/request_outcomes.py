# SPDX-License-Identifier: Apache-2.0
"""Correct the status of request spans where instrumentations deviate from semantic conventions.

*   A 4xx response is not a server error. Frameworks produce one by raising an exception, such as
    Django's `Http404`, which marks the span as failed.
*   A gRPC handler that raises has failed, but its span reports the OK status code.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from opentelemetry.trace import Status, StatusCode

from heliograph.catalog.exported import EXCEPTION_MESSAGE, EXCEPTION_TYPE
from heliograph.otel.process.hooks import guarded

if TYPE_CHECKING:
    from collections.abc import Mapping

_GRPC_STATUS: Final = "rpc.grpc.status_code"
_GRPC_UNKNOWN: Final = 2
"""The status code that a client receives when the handler raises."""


def correct_outcome(span: Any) -> None:
    """Correct the status of a request's span before it ends."""
    status, attributes = span.status, span.attributes
    if status.status_code is StatusCode.ERROR:
        code = attributes.get("http.response.status_code") or attributes.get("http.status_code")
        raised = _last_exception(span)
        # Any other description was set by the application, whose decision is respected.
        if isinstance(code, int) and 400 <= code < 500 and raised is not None:
            name = str(raised.get(EXCEPTION_TYPE)).rpartition(".")[2]
            if str(status.description).startswith(f"{name}:"):
                with guarded("Clearing the error status of 4xx responses"):
                    span._status = Status()
    elif attributes.get(_GRPC_STATUS) == 0 and (raised := _last_exception(span)) is not None:
        text = f"{raised.get(EXCEPTION_TYPE)}: {raised.get(EXCEPTION_MESSAGE)}"
        span.set_status(Status(StatusCode.ERROR, text))
        span.set_attribute(_GRPC_STATUS, _GRPC_UNKNOWN)


def _last_exception(span: Any) -> Mapping[str, Any] | None:
    """Return the attributes of the span's last exception event, or None."""
    events = (each for each in reversed(span.events) if each.name == "exception")
    return next((each.attributes for each in events), None)
