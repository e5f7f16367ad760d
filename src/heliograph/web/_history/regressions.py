# SPDX-License-Identifier: Apache-2.0
"""Regression detection: new failures, and slower or more error-prone routes, since a deploy."""

from __future__ import annotations

import math
import sqlite3
from collections import Counter, defaultdict
from collections.abc import Container, Iterator, Sequence
from typing import Any, Final, NamedTuple

from heliograph.web._history.deploys import (
    ALL_HOURS,
    BUCKETS_PER_DOUBLING,
    HOURS_PER_DAY,
    MS_PER_HOUR,
    Tally,
    decode_latencies,
)

# Routes with fewer requests are not compared.
_MIN_REQUESTS: Final = 20
# A regression must exceed both a relative and an absolute threshold.
_MIN_SLOWDOWN_FACTOR: Final = 1.5
_MIN_SLOWDOWN_NS: Final = 20_000_000
_MIN_ERROR_RATE_FACTOR: Final = 2
_MIN_ERROR_RATE_INCREASE: Final = 0.02
# A failure counts as resolved if, at its earlier rate, it would have occurred this often by now.
_MIN_EXPECTED_FAILURES: Final = 3
_MAX_CHANGES: Final = 20


class _Deploy(NamedTuple):
    id: int
    version: str
    started_at_ms: int


class _Route:
    """The requests for one route during a period.

    Attributes:
        tallies: The requests by failure. The empty string stands for success.
    """

    def __init__(self) -> None:
        self.tallies: defaultdict[str, Tally] = defaultdict(Tally)

    @property
    def failures(self) -> dict[str, Tally]:
        return {failure: tally for failure, tally in self.tallies.items() if failure}

    @property
    def request_count(self) -> int:
        return sum(tally.count for tally in self.tallies.values())

    @property
    def error_rate(self) -> float:
        return sum(tally.count for tally in self.failures.values()) / self.request_count

    @property
    def p95_latency_ns(self) -> float:
        latencies: Counter[int] = Counter()
        for tally in self.tallies.values():
            latencies.update(tally.latencies)
        to_skip = latencies.total() // 20  # the slowest 5%
        for bucket in sorted(latencies, reverse=True):
            to_skip -= latencies[bucket]
            if to_skip < 0:
                return math.exp2(bucket / BUCKETS_PER_DOUBLING)
        return 0.0


type _Period = dict[str, _Route]
"""The routes that were used during a deploy or a range of its hours, by name."""


def changes(connection: sqlite3.Connection, now: int) -> list[dict[str, Any]]:
    """Return each service's latest deploy, with its start time and what has changed since.

    The `changes` key lists failures that no earlier deploy had, routes that are slower or fail more
    often than when they were last used, and resolved failures. A service's first deploy is omitted
    during its first day. Once a deploy is a day old, `at` is None, failures first seen in the last
    24 hours count as new, and the current and previous hour are compared with yesterday's.
    """
    deploys_by_service: defaultdict[str, list[_Deploy]] = defaultdict(list)
    for service, *columns in connection.execute(
        "SELECT service, id, version, at FROM deploy WHERE id IN (SELECT deploy FROM tally)"
        " ORDER BY id DESC"
    ):
        deploys_by_service[service].append(_Deploy(*columns))
    return [
        {"service": service, **comparison}
        for service, (latest, *earlier) in deploys_by_service.items()
        if (comparison := _compare(connection, latest, earlier, now)) is not None
    ]


def _compare(
    connection: sqlite3.Connection, latest: _Deploy, earlier: Sequence[_Deploy], now: int
) -> dict[str, Any] | None:
    """Return what has changed in a deploy, or None if there is nothing to compare it with."""
    lifetime = _load_period(connection, latest)
    baselines = [_load_period(connection, deploy) for deploy in earlier]
    known_failures = {failure for period in baselines for failure in _failures_in(period)}
    yesterday = now - HOURS_PER_DAY * MS_PER_HOUR
    if latest.started_at_ms < yesterday:
        rows = connection.execute(
            "SELECT failure FROM tally WHERE deploy = ? AND hour = ? AND first < ?",
            (latest.id, ALL_HOURS, yesterday),
        )
        known_failures.update(failure for (failure,) in rows)
        current = _load_last_two_hours(connection, latest, now)
        baselines = [_load_last_two_hours(connection, latest, yesterday)]
        version = ""
        started_at = None
    elif earlier:
        current = lifetime
        is_restart = latest.version == earlier[0].version
        version = "" if is_restart else latest.version
        started_at = latest.started_at_ms
    else:
        return None
    differences = [
        *_find_new_failures(lifetime, known_failures),
        *_find_regressions(current, baselines),
        *_find_resolved_failures(current, baselines[0]),
    ]
    return {"version": version, "at": started_at, "changes": differences[:_MAX_CHANGES]}


def _load_last_two_hours(connection: sqlite3.Connection, deploy: _Deploy, until: int) -> _Period:
    hour = until // MS_PER_HOUR
    return _load_period(connection, deploy, hour - 1, hour)


def _load_period(
    connection: sqlite3.Connection,
    deploy: _Deploy,
    first_hour: int = ALL_HOURS,
    last_hour: int = ALL_HOURS,
) -> _Period:
    period: _Period = {}
    for name, failure, latencies, trace_id in connection.execute(
        "SELECT name, failure, times, trace FROM tally"
        " WHERE deploy = ? AND hour BETWEEN ? AND ? ORDER BY hour",
        (deploy.id, first_hour, last_hour),
    ):
        tally = period.setdefault(name, _Route()).tallies[failure]
        tally.latencies.update(decode_latencies(latencies))
        tally.trace_id = trace_id
    return period


def _failures_in(period: _Period) -> set[str]:
    return {failure for route in period.values() for failure in route.failures}


def _comparable_route(period: _Period, name: str) -> _Route | None:
    """Return a route if it had enough requests during a period to be compared."""
    route = period.get(name)
    return route if route is not None and route.request_count >= _MIN_REQUESTS else None


def _find_new_failures(current: _Period, known_failures: Container[str]) -> list[dict[str, Any]]:
    new: list[dict[str, Any]] = [
        {"kind": "new", "name": name, "trace": tally.trace_id, "text": failure, "now": tally.count}
        for name, route in current.items()
        for failure, tally in route.failures.items()
        if failure not in known_failures
    ]
    return sorted(new, key=lambda change: -change["now"])


def _find_resolved_failures(current: _Period, baseline: _Period) -> Iterator[dict[str, Any]]:
    remaining = _failures_in(current)
    for name, before in baseline.items():
        route = _comparable_route(current, name)
        if route is None:
            continue
        for failure, tally in before.failures.items():
            expected_count = route.request_count * tally.count / before.request_count
            if failure not in remaining and expected_count >= _MIN_EXPECTED_FAILURES:
                yield {
                    "kind": "gone",
                    "name": name,
                    "trace": tally.trace_id,
                    "text": failure,
                    "before": tally.count,
                }


def _find_regressions(current: _Period, baselines: Sequence[_Period]) -> Iterator[dict[str, Any]]:
    """Compare each route with the most recent baseline in which it had enough requests."""
    for name, route in current.items():
        baseline = next(filter(None, (_comparable_route(old, name) for old in baselines)), None)
        if baseline is None or route.request_count < _MIN_REQUESTS:
            continue

        before = baseline.p95_latency_ns
        now = route.p95_latency_ns
        if now >= _MIN_SLOWDOWN_FACTOR * before and now - before >= _MIN_SLOWDOWN_NS:
            trace_id = _example_trace(route.tallies)
            yield {"kind": "slower", "name": name, "trace": trace_id, "before": before, "now": now}

        before = baseline.error_rate
        now = route.error_rate
        if now >= _MIN_ERROR_RATE_FACTOR * before and now - before >= _MIN_ERROR_RATE_INCREASE:
            trace_id = _example_trace(route.failures)
            yield {"kind": "failing", "name": name, "trace": trace_id, "before": before, "now": now}


def _example_trace(tallies: dict[str, Tally]) -> str:
    """Return the latest request with the most frequent outcome."""
    return max(tallies.values(), key=lambda tally: (tally.count, tally.trace_id)).trace_id
