# SPDX-License-Identifier: Apache-2.0
"""Builds the summary row of a trace, which the page's lists display."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from heliograph.web._history.outcomes import CANCELLED, STATUS, describe_request

MAX_FAILURE_LENGTH: Final = 200


def summarize(trace_id: str, spans: Sequence[dict[str, Any]]) -> dict[str, Any]:
    """Build a trace's summary row from the spans in one batch, except for its failure."""
    span_ids = {span["id"] for span in spans}
    roots = [span for span in spans if span["parent"] not in span_ids] or spans
    first = min(roots, key=lambda span: (span["parent"] is not None, span["start"]))
    return {
        "id": trace_id,
        "start": min(span["start"] for span in spans),
        "end": max(span["start"] + span["took"] for span in spans),
        "rooted": first["parent"] is None,
        "name": first["name"],
        "sender": first["from"],
        "errors": sum(span["status"] == "error" for span in spans),
        "retries": sum(span["retry"] for span in spans),
        "count": len(spans),
        "about": describe_request(first["attributes"]),
    }


def format_exception(attributes: Mapping[str, Any]) -> str:
    """Return "type: message" from an event's or log record's attributes, or an empty string."""
    if "exception.type" not in attributes:
        return ""
    text = f"{attributes['exception.type']}: {attributes.get('exception.message', '')}"
    return text[:MAX_FAILURE_LENGTH]


def _last_exception(span: Mapping[str, Any]) -> str:
    """Return a span's last exception. Earlier ones may have been recorded and handled."""
    texts = (format_exception(event["attributes"]) for event in reversed(span["events"]))
    return next(filter(None, texts), "")


def describe_failure(span: Mapping[str, Any]) -> str:
    """Return a one-line description of a span's error."""
    if span["status"] == CANCELLED:
        return ""
    if (raised := _last_exception(span)) or span["status"] != "error":
        return raised
    attributes = span["attributes"]
    reasons = (span["message"], *(attributes.get(key) for key in ("error.type", *STATUS)))
    return str(next(filter(None, reasons), ""))[:MAX_FAILURE_LENGTH]
