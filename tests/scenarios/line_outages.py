# SPDX-License-Identifier: Apache-2.0
"""Finds, in the requests that a line has received, the outages that count as a restart."""

from __future__ import annotations

import itertools

MIN_UNANSWERED_REQUESTS = 3


def is_outage(requests, unit, start, end):
    """Return whether an outage of a unit or of the whole line ended after `start`, by `end`."""
    unit_requests = [request for request in requests if request.unit == unit]
    for first, last in find_silences(unit_requests, start, end):
        if last - first >= MIN_UNANSWERED_REQUESTS:
            return True
    return any(
        is_line_outage(requests, *silence) for silence in find_silences(requests, start, end)
    )


def find_silences(requests, start, end):
    """Yield the index ranges of consecutive unanswered requests that a response ended in time."""
    first = 0
    for is_executed, group in itertools.groupby(requests, lambda request: request.is_executed):
        last = first + len(list(group))
        if not is_executed and last < len(requests) and start < requests[last].at <= end:
            yield first, last
        first = last


def is_line_outage(requests, first, last):
    was_responding = {request.unit: request.is_executed for request in requests[:first]}
    answers_next = {request.unit: request.is_executed for request in reversed(requests[last:])}
    units = [request.unit for request in requests[first:last] if was_responding.get(request.unit)]
    return (
        len(units) >= MIN_UNANSWERED_REQUESTS
        and len(set(units)) > 1
        and all(answers_next.get(unit) for unit in units)
    )
