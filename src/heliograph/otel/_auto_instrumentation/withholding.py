# SPDX-License-Identifier: Apache-2.0
"""Keeps spans and log records that may not have been scrubbed out of the export queues.

An item is withheld if a processor that may scrub has raised an exception for it, or if this is a
spawned worker that lacks such a processor. It is then counted as dropped.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from typing import Any, Final

from heliograph.events import OTEL_DROPPED
from heliograph.otel._auto_instrumentation.scrubbers import scrubbers
lazy from heliograph.otel._settings.configuration import Signal

# A processor may receive a copy of a span, so spans are marked by their IDs. A mark is removed when
# its span reaches the queue, so only open spans and those that sampling discards count here.
_MAX_FAILED_SPANS: Final = 100_000
_failed_spans: Final[OrderedDict[tuple[int, int], bool]] = OrderedDict()
# Log records have slots, so they are marked by their addresses, which the reference reserves. A
# mark only lasts from the processor to the queue, unless no bridge is connected.
_MAX_FAILED_RECORDS: Final = 1_000
_failed_records: Final[OrderedDict[int, object]] = OrderedDict()


def withhold_span(span: Any) -> None:
    """Keep a span from being exported."""
    scrubbers.may_withhold = True
    context = span.context
    _failed_spans[context.trace_id, context.span_id] = True
    if len(_failed_spans) > _MAX_FAILED_SPANS:
        _failed_spans.popitem(last=False)


def withhold_log_record(item: Any) -> None:
    """Keep the log record that a processor has received from being exported."""
    scrubbers.may_withhold = True
    _failed_records[id(item.log_record)] = item.log_record
    if len(_failed_records) > _MAX_FAILED_RECORDS:
        _failed_records.popitem(last=False)


def is_log_record_withheld(item: Any) -> bool:
    """Return whether a log record that has passed the processors must not be exported."""
    record = item.log_record
    if id(record) in _failed_records or scrubbers.lacks_processors("logs"):
        # The report has no application data, and withholding it would cause another report.
        return bool(record.event_name != OTEL_DROPPED.name)
    return False


def _take_log_decision(item: Any) -> bool:
    is_withheld = is_log_record_withheld(item)
    _failed_records.pop(id(item.log_record), None)
    return is_withheld


def _take_span_decision(span: Any) -> bool:
    if _failed_spans:
        context = span.context
        if _failed_spans.pop((context.trace_id, context.span_id), False):
            return True
    return scrubbers.lacks_processors("traces")


def guard(
    signal: Signal, put: Callable[[Any], None], count: Callable[[], None]
) -> Callable[[Any], None]:
    """Wrap `put`, so that it calls `count` instead for an item that is withheld."""
    is_withheld = _take_span_decision if signal == "traces" else _take_log_decision

    def put_unless_withheld(item: Any) -> None:
        if scrubbers.may_withhold and is_withheld(item):
            count()
        else:
            put(item)

    return put_unless_withheld
