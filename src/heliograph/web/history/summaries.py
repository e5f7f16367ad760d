# SPDX-License-Identifier: Apache-2.0
"""Builds the summary row of a trace, which the page's lists display."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from heliograph.web.history.outcomes import CANCELLED, STATUS, describe_request

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence


def summarize(trace_id: str, spans: Sequence[dict[str, Any]]) -> dict[str, Any]:
    """Build a trace's summary row from the spans in one batch, except for its failure."""
    known = {each["id"] for each in spans}
    roots = [each for each in spans if each["parent"] not in known] or spans
    first = min(roots, key=lambda each: (each["parent"] is not None, each["start"]))
    return {
        "id": trace_id,
        "start": min(each["start"] for each in spans),
        "end": max(each["start"] + each["took"] for each in spans),
        "rooted": first["parent"] is None,
        "name": first["name"],
        "sender": first["from"],
        "errors": sum(each["status"] == "error" for each in spans),
        "retries": sum(each["retry"] for each in spans),
        "count": len(spans),
        "about": describe_request(first["attributes"]),
    }


def format_exception(attributes: Mapping[str, Any]) -> str:
    """Return "type: message" from an event's or log record's attributes, or an empty string."""
    if "exception.type" not in attributes:
        return ""
    return f"{attributes['exception.type']}: {attributes.get('exception.message', '')}"[:200]


def _last_exception(span: Mapping[str, Any]) -> str:
    """Return a span's last exception. Earlier ones may have been recorded and handled."""
    found = (format_exception(each["attributes"]) for each in reversed(span["events"]))
    return next(filter(None, found), "")


def describe_failure(span: Mapping[str, Any]) -> str:
    """Return a one-line description of a span's error."""
    if span["status"] == CANCELLED:
        return ""
    if (raised := _last_exception(span)) or span["status"] != "error":
        return raised
    attributes = span["attributes"]
    reasons = (span["message"], *(attributes.get(key) for key in ("error.type", *STATUS)))
    return str(next(filter(None, reasons), ""))[:200]
