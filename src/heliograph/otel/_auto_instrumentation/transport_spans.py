# SPDX-License-Identifier: Apache-2.0
"""Filter out low-value library spans, which can be more than half of a service's spans.

These are the spans for each ASGI message ("http send"), for each checkout from a connection pool
("connect"), and for requests to heliograph's own pages. Failed spans are always exported.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from opentelemetry.trace import StatusCode

from heliograph.otel._auto_instrumentation.own_pages import OWN_PAGE


def without_transport(put: Callable[[Any], None]) -> Callable[[Any], None]:
    """Wrap a span consumer so that it skips successful transport spans."""

    def put_filtered(span: Any) -> None:
        if not _is_transport(span) or span.status.status_code is StatusCode.ERROR:
            put(span)

    return put_filtered


def _is_transport(span: Any) -> bool:
    attributes = span.attributes
    if "asgi.event.type" in attributes or OWN_PAGE in attributes:
        return True
    return bool(span.name == "connect" and span.instrumentation_scope.name.endswith(".sqlalchemy"))
