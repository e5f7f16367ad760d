# SPDX-License-Identifier: Apache-2.0
"""Excludes scrapes and other requests for heliograph's pages from a service's traces and metrics.

Server instrumentations increment the active request count before routing, and record the duration
when the request ends. Both happen in the request's context. The increment is therefore remembered
in a context variable, and reverted if one of our pages handles the request.
"""

from __future__ import annotations

import sys
from contextvars import ContextVar
from functools import wraps
from typing import Any, Final

from opentelemetry.trace import get_current_span

from heliograph.otel._process.hooks import guarded, hook
lazy from heliograph.metrics._series.values_without_events import Record

OWN_PAGE: Final = "heliograph.own_page"
"""The attribute that marks a span as excluded."""

HTTP_SERVER_METRIC_PREFIX: Final = "http.server."
"""The name prefix of HTTP server metrics."""
_ACTIVE_REQUESTS: Final = "http.server.active_requests"
# Instrumentations set these if header capture is enabled.
_CREDENTIAL_ATTRIBUTES: Final = (
    "http.request.header.authorization",
    "http.request.header.cookie",
    "http.request.header.heliograph_token",
    "http.request.header.heliograph-token",
)


class _CountedRequest:
    def __init__(self, count: Record, attributes: Any) -> None:
        self.count = count
        self.attributes = attributes
        self.is_excluded = False
        self.has_ended = False


_current_request: Final[ContextVar[_CountedRequest | None]] = ContextVar(
    "heliograph_request", default=None
)


def exclude_current_request() -> None:
    """Exclude the current request, which is for one of our pages, from traces and metrics."""
    # Setting an attribute on an ended span would log a warning on every scrape.
    if (span := get_current_span()).is_recording():
        span.set_attribute(OWN_PAGE, True)
        # The span is still exported if it fails, or if the application has its own provider.
        attributes = getattr(span, "attributes", None) or {}
        for name in _CREDENTIAL_ATTRIBUTES:
            if name in attributes:
                span.set_attribute(name, ["[REDACTED]"])
    request = _current_request.get()
    # An uninstrumented page may run in a thread whose context still holds an earlier request.
    if request is not None and not request.is_excluded and not request.has_ended:
        request.is_excluded = True
        request.count(-1, request.attributes)


@hook("request_boundaries")
def exclude_mount_redirects() -> None:
    """Also exclude the redirect to `/metrics/` with which Starlette precedes a mount's scrape."""
    response: Any = getattr(sys.modules.get("starlette.responses"), "RedirectResponse", None)
    if response is None or hasattr(response.__call__, "__wrapped__"):
        return
    respond = response.__call__

    @wraps(respond)
    async def exclude_and_respond(self: Any, scope: Any, receive: Any, send: Any) -> None:
        with guarded("Excluding redirects to heliograph's pages"):
            if _is_own_mount_path(scope):
                exclude_current_request()
        await respond(self, scope, receive, send)

    response.__call__ = exclude_and_respond


def _is_own_mount_path(scope: Any) -> bool:
    path = scope.get("path", "").removeprefix(scope.get("root_path", ""))
    return any(
        getattr(route, "path", None) == path
        and type(getattr(route, "app", None)).__module__.startswith("heliograph.")
        for route in getattr(scope.get("app"), "routes", ())
    )


def without_own_pages(metric: str, record: Record) -> Record:
    """Wrap the recording function of an HTTP server metric to skip requests for our pages."""

    def record_request(amount: float, attributes: Any = None, context: Any = None) -> None:
        if metric == _ACTIVE_REQUESTS and amount > 0:
            _current_request.set(_CountedRequest(record, attributes))
        elif (request := _current_request.get()) is not None:
            request.has_ended |= metric == _ACTIVE_REQUESTS
            if request.is_excluded:
                return
        record(amount, attributes, context)

    return record_request
