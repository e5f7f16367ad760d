# SPDX-License-Identifier: Apache-2.0
"""Requests for heliograph's own pages, such as scrapes, which are none of the service's work.

Instrumentations of web servers count a request before anything knows what it is for: they add one
to the active requests, and record how long it took at its end. Both happen in the context in which
the request is answered. So what was added is kept there, and taken back if a page of ours answers.
"""

from __future__ import annotations

from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Final

from opentelemetry.trace import get_current_span

if TYPE_CHECKING:
    from heliograph.metrics.series.values_without_events import Record

OWN_PAGE: Final = "heliograph.own_page"
"""The attribute of a span that is left out."""

METRICS: Final = "http.server."
"""How the names of metrics begin that are about requests."""
_ACTIVE: Final = "http.server.active_requests"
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
        self.is_ours = False
        self.is_over = False


_present: Final[ContextVar[_CountedRequest | None]] = ContextVar("heliograph_request", default=None)


def leave_out_request() -> None:
    """Export no span of the present request, which is for one of our pages, and do not count it."""
    # A span that has ended would log a warning with each scrape.
    if (span := get_current_span()).is_recording():
        span.set_attribute(OWN_PAGE, True)
        # The span is still exported if it fails, or if the application has its own provider.
        attributes = getattr(span, "attributes", None) or {}
        for name in _CREDENTIAL_ATTRIBUTES:
            if name in attributes:
                span.set_attribute(name, ["[REDACTED]"])
    request = _present.get()
    # A page that no instrumentation has seen may be answered by the thread of an earlier request.
    if request is not None and not request.is_ours and not request.is_over:
        request.is_ours = True
        request.count(-1, request.attributes)


def without_own_pages(metric: str, record: Record) -> Record:
    """Return what records the values of a metric about requests, but for those of our pages."""

    def record_request(amount: float, attributes: Any = None, context: Any = None) -> None:
        if metric == _ACTIVE and amount > 0:
            _present.set(_CountedRequest(record, attributes))
        elif (request := _present.get()) is not None:
            request.is_over |= metric == _ACTIVE
            if request.is_ours:
                return
        record(amount, attributes, context)

    return record_request
