# SPDX-License-Identifier: Apache-2.0
"""Log correlation: the current trace and span IDs, for JSON lines and structlog."""

from __future__ import annotations

import sys
from collections.abc import MutableMapping
from typing import Any

from heliograph._core.context import bound
from heliograph.catalog._redaction.bound_rules import shared_rules


def trace_ids() -> dict[str, str]:
    """Return `trace_id` and `span_id` in hexadecimal, or an empty dictionary outside a span."""
    # There can't be a span unless the application has imported OpenTelemetry.
    current = getattr(sys.modules.get("opentelemetry.trace"), "get_current_span", None)
    context = None if current is None else current().get_span_context()
    if context is None or not context.is_valid:
        return {}
    return {"trace_id": f"{context.trace_id:032x}", "span_id": f"{context.span_id:016x}"}


def add_context(
    _logger: object, _method: str, event_dict: MutableMapping[str, Any]
) -> MutableMapping[str, Any]:
    """Add the trace ID, span ID and bound fields to a structlog event, as a processor.

        structlog.configure(processors=[add_context, structlog.processors.JSONRenderer()])

    The line's own fields take precedence. The rendered line may be exported, so bound fields are
    masked if a known catalog marks them as sensitive or gives them `attribute: none`, and declared
    URLs are redacted.
    """
    fields = bound()
    if fields:
        fields = shared_rules.current().masked(fields)
    for name, value in {**fields, **trace_ids()}.items():
        event_dict.setdefault(name, value)
    return event_dict
