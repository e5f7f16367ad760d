# SPDX-License-Identifier: Apache-2.0
"""Regression detection: new failures, and slower or more error-prone routes, since a deploy.

Request outcomes are aggregated per deploy, so the counts outlive the traces. During a rolling
update, each worker counts toward its own deploy. Outcomes are also aggregated per hour, so that a
deploy older than a day can be compared with the same time yesterday.
"""

from __future__ import annotations

import json
import math
import os
from collections import Counter
from itertools import product
from typing import TYPE_CHECKING, Any, Final

from heliograph.web.history.failure_overview import is_unmatched_route, without_numbers
from heliograph.web.history.outcomes import counts_as_request

if TYPE_CHECKING:
    import sqlite3
    from collections.abc import Container, Mapping, Sequence

    from heliograph.web.history.worker import Worker

# A worker that has not written for this long is considered dead.
_WORKER_TIMEOUT_MS: Final = 90_000
_MAX_DEPLOYS_PER_SERVICE: Final = 10
_MAX_TALLY_ROWS: Final = 500  # pairs of route and failure, per deploy and hour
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
_MS_PER_HOUR: Final = 3_600_000
_HOURS_PER_DAY: Final = 24
# The value of the `hour` column in rows that cover a deploy's entire lifetime.
_ALL_HOURS: Final = 0
# Latencies are counted in logarithmic buckets, each 9% wider than the previous one.
_BUCKETS_PER_DOUBLING: Final = 8


def has_exited(worker: str) -> bool:
    """Return whether a worker's process no longer exists, for example because it was killed."""
    process = worker.rpartition(":")[2]
    if os.name != "posix" or not (process.isascii() and process.isdigit()):
        return False  # on Windows, `os.kill(pid, 0)` is not a harmless probe
    try:
        os.kill(int(process), 0)
    except (ProcessLookupError, OverflowError):
        return True
    except OSError:  # the process belongs to another user
        return False
    return False


def count_requests(
    connection: sqlite3.Connection,
    worker: Worker,
    traces: Mapping[str, Sequence[Mapping[str, Any]]],
    now: int,
) -> None:
    """Add the requests in `traces`, which must already be stored, to their deploy's counts."""
    counted: dict[tuple[str, str], tuple[Counter[str], str]] = {}
    for trace_id, spans in traces.items():
        requests = [each for each in spans if counts_as_request(connection, each)]
        if not requests:
            continue
        description, failure, cause = connection.execute(
            "SELECT about, failure, reason FROM trace LEFT JOIN cause ON cause.trace = id"
            " WHERE id = ?",
            (trace_id,),
        ).fetchone()
        for each in requests:
            if not is_unmatched_route(each["name"], description):
                failed = each["status"] == "error"
                reason = cause or without_numbers(failure) or "failed" if failed else ""
                latencies, _ = counted.get((each["name"], reason), (Counter(), ""))
                latencies[str(round(_BUCKETS_PER_DOUBLING * math.log2(max(1, each["took"]))))] += 1
                counted[each["name"], reason] = latencies, trace_id
    if not counted:
        return
    deploy = _deploy_of(connection, worker, now)
    for hour, (key, (latencies, trace_id)) in product(
        (_ALL_HOURS, now // _MS_PER_HOUR), counted.items()
    ):
        known = connection.execute(
            "SELECT times, first FROM tally"
            " WHERE deploy = ? AND hour = ? AND name = ? AND failure = ?",
            (deploy, hour, *key),
        ).fetchone()
        if known is not None or not _is_tally_full(connection, deploy, hour):
            earlier, first = known or ("{}", now)
            merged = json.dumps(latencies + Counter(json.loads(earlier)))
            connection.execute(
                "INSERT OR REPLACE INTO tally VALUES (?, ?, ?, ?, ?, ?, ?)",
                (deploy, hour, *key, merged, trace_id, first),
            )


def _is_tally_full(connection: sqlite3.Connection, deploy: int, hour: int) -> bool:
    rows = connection.execute(
        "SELECT count(*) FROM tally WHERE deploy = ? AND hour = ?", (deploy, hour)
    )
    return int(rows.fetchone()[0]) >= _MAX_TALLY_ROWS


def _deploy_of(connection: sqlite3.Connection, worker: Worker, now: int) -> int:
    """Return a worker's deploy: that of live workers with the same version, or else a new one."""
    service = worker.name.partition(":")[0]
    rows = connection.execute("SELECT deploy FROM member WHERE worker = ?", (worker.id,)).fetchall()
    if rows:
        return int(rows[0][0])
    others = connection.execute(
        "SELECT deploy.id, worker.name FROM deploy JOIN member ON member.deploy = deploy.id"
        " JOIN worker ON worker.id = member.worker"
        " WHERE service = ? AND version = ? AND NOT ended AND seen > ? ORDER BY deploy.id DESC",
        (service, worker.version, now - _WORKER_TIMEOUT_MS),
    )
    found = next(
        (deploy for deploy, name in others if not (worker.is_local and has_exited(name))), None
    )
    if found is None:
        inserted = connection.execute(
            "INSERT INTO deploy (service, version, at) VALUES (?, ?, ?)",
            (service, worker.version, worker.since or now),
        )
        found = inserted.lastrowid
    connection.execute("INSERT INTO member VALUES (?, ?)", (worker.id, found))
    return int(found or 0)


def prune_deploys(connection: sqlite3.Connection, now: int) -> None:
    """Delete old deploys of each service, and hourly counts that are too old to be compared."""
    connection.execute(
        "DELETE FROM deploy WHERE id NOT IN (SELECT id FROM deploy AS other"
        f" WHERE other.service = deploy.service ORDER BY id DESC LIMIT {_MAX_DEPLOYS_PER_SERVICE})"
    )
    connection.execute(
        "DELETE FROM tally WHERE deploy NOT IN (SELECT id FROM deploy) OR hour != ? AND hour < ?",
        (_ALL_HOURS, now // _MS_PER_HOUR - _HOURS_PER_DAY - 1),
    )
    connection.execute("DELETE FROM member WHERE worker NOT IN (SELECT id FROM worker)")


def changes(connection: sqlite3.Connection, now: int) -> list[dict[str, Any]]:
    """Return each service's latest deploy, with its start time and what has changed since.

    The `changes` key lists failures that no earlier deploy had, routes that are slower or fail more
    often than when they were last used, and resolved failures. A service's first deploy is omitted
    during its first day. Once a deploy is a day old, `at` is None, failures first seen in the last
    24 hours count as new, and the current and previous hour are compared with yesterday's.
    """
    found = []
    deploys: dict[str, list[tuple[int, str, int]]] = {}
    for number, service, version, at in connection.execute(
        "SELECT * FROM deploy WHERE id IN (SELECT deploy FROM tally) ORDER BY id DESC"
    ):
        deploys.setdefault(service, []).append((number, version, at))
    hour, yesterday = now // _MS_PER_HOUR, now - _HOURS_PER_DAY * _MS_PER_HOUR
    for service, ((deploy, version, at), *earlier) in deploys.items():
        lifetime = _load_outcomes(connection, deploy)
        before = [_load_outcomes(connection, number) for number, _, _ in earlier]
        known = {failure for each in before for route in each.values() for failure in route}
        if at < yesterday:
            old = connection.execute(
                "SELECT failure FROM tally WHERE deploy = ? AND hour = ? AND first < ?",
                (deploy, _ALL_HOURS, yesterday),
            )
            known.update(failure for (failure,) in old)
            current = _load_outcomes(connection, deploy, hour - 1, hour)
            before = [
                _load_outcomes(connection, deploy, hour - _HOURS_PER_DAY - 1, hour - _HOURS_PER_DAY)
            ]
            since: dict[str, Any] = {"version": "", "at": None}
        elif earlier:
            current = lifetime
            since = {"version": version if version != earlier[0][1] else "", "at": at}
        else:
            continue
        lines = (
            _new_failures(lifetime, known)
            + _find_regressions(current, before)
            + _resolved_failures(current, before[0])
        )
        found.append({"service": service, **since, "changes": lines[:_MAX_CHANGES]})
    return found


_Outcomes = dict[str, dict[str, tuple[Counter[int], str]]]


def _load_outcomes(
    connection: sqlite3.Connection, deploy: int, first: int = _ALL_HOURS, last: int = _ALL_HOURS
) -> _Outcomes:
    """Return the latency buckets and latest trace ID by route and failure, for a range of hours."""
    found: _Outcomes = {}
    for name, failure, latencies, trace_id in connection.execute(
        "SELECT name, failure, times, trace FROM tally"
        " WHERE deploy = ? AND hour BETWEEN ? AND ? ORDER BY hour",
        (deploy, first, last),
    ):
        route = found.setdefault(name, {})
        counted, _ = route.get(failure, (Counter(), ""))
        counted.update({int(bucket): count for bucket, count in json.loads(latencies).items()})
        route[failure] = counted, trace_id
    return found


def _new_failures(current: _Outcomes, known: Container[str]) -> list[dict[str, Any]]:
    found: list[dict[str, Any]] = [
        {"kind": "new", "name": name, "trace": trace_id, "text": failure, "now": latencies.total()}
        for name, route in current.items()
        for failure, (latencies, trace_id) in route.items()
        if failure and failure not in known
    ]
    return sorted(found, key=lambda each: -each["now"])


def _resolved_failures(current: _Outcomes, before: _Outcomes) -> list[dict[str, Any]]:
    remaining = {failure for route in current.values() for failure in route}
    return [
        {
            "kind": "gone",
            "name": name,
            "trace": trace_id,
            "text": failure,
            "before": latencies.total(),
        }
        for name, route in before.items()
        for failure, (latencies, trace_id) in route.items()
        if failure
        and failure not in remaining
        and (count := _request_count(current.get(name, {}))) >= _MIN_REQUESTS
        and count * latencies.total() / _request_count(route) >= _MIN_EXPECTED_FAILURES
    ]


def _find_regressions(current: _Outcomes, before: Sequence[_Outcomes]) -> list[dict[str, Any]]:
    found: list[dict[str, Any]] = []
    for name, route in current.items():
        earlier = next(
            (each[name] for each in before if _request_count(each.get(name, {})) >= _MIN_REQUESTS),
            None,
        )
        if earlier is None or _request_count(route) < _MIN_REQUESTS:
            continue
        for kind, (baseline, now) in {
            "slower": (_p95_latency(earlier), _p95_latency(route)),
            "failing": (_error_rate(earlier), _error_rate(route)),
        }.items():
            if kind == "slower":
                has_regressed = (
                    now >= _MIN_SLOWDOWN_FACTOR * baseline and now - baseline >= _MIN_SLOWDOWN_NS
                )
            else:
                has_regressed = (
                    now >= _MIN_ERROR_RATE_FACTOR * baseline
                    and now - baseline >= _MIN_ERROR_RATE_INCREASE
                )
            if has_regressed:
                examples = [
                    (latencies.total(), trace_id)
                    for failure, (latencies, trace_id) in route.items()
                    if failure or kind == "slower"
                ]
                _, trace_id = max(examples, default=(0, ""))
                found.append(
                    {"kind": kind, "name": name, "trace": trace_id, "before": baseline, "now": now}
                )
    return found


def _request_count(route: Mapping[str, tuple[Counter[int], str]]) -> int:
    return sum(latencies.total() for latencies, _ in route.values())


def _error_rate(route: Mapping[str, tuple[Counter[int], str]]) -> float:
    """Return the fraction of requests that failed."""
    return sum(
        latencies.total() for failure, (latencies, _) in route.items() if failure
    ) / _request_count(route)


def _p95_latency(route: Mapping[str, tuple[Counter[int], str]]) -> float:
    """Return the p95 latency in nanoseconds."""
    combined: Counter[int] = sum((latencies for latencies, _ in route.values()), Counter())
    slower = combined.total() // 20
    for bucket in sorted(combined, reverse=True):
        slower -= combined[bucket]
        if slower < 0:
            return math.exp2(bucket / _BUCKETS_PER_DOUBLING)
    return 0.0
