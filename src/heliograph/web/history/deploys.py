# SPDX-License-Identifier: Apache-2.0
"""What is new since a service was deployed or started: failures, and routes that are worse.

What became of requests is counted by deploy, so it outlives the requests. While new workers replace
old ones, each counts for its own deploy. It is also counted by hour: a deploy that is older than a
day is compared with itself, yesterday at this time.
"""

from __future__ import annotations

import json
import math
import os
from collections import Counter
from itertools import product
from typing import TYPE_CHECKING, Any, Final

from heliograph.web.history.failure_overview import is_unknown_address, without_numbers
from heliograph.web.history.request_fields import is_request

if TYPE_CHECKING:
    import sqlite3
    from collections.abc import Container, Mapping, Sequence

    from heliograph.web.history.worker import Worker

# All our choice: milliseconds after which a worker that says nothing is gone, kept deploys of a
# service, and reasons of failures that are kept of one.
_AWAY: Final = 90_000
_KEPT: Final = 10
_REASONS: Final = 500
# A route is compared if it had as many requests. It is slower if it takes half as much again, and
# 20 ms; it fails more often if that is twice the share, and 2 of 100 requests.
_FEWEST: Final = 20
_SLOWER: Final = 1.5
_NOTICED: Final = 20_000_000
_MORE_OFTEN: Final = 2
_SHARE: Final = 0.02
# A failure is gone if the present requests would have had it so many times.
_EXPECTED: Final = 3
_LINES: Final = 20
_HOUR: Final = 3_600_000
_DAY: Final = 24
# In place of an hour's number since 1970: the whole time of a deploy.
_WHOLE: Final = 0
# Times are counted in steps of 9 %.
_STEPS: Final = 8


def is_gone(worker: str) -> bool:
    """Return whether a worker was killed. Its server replaces it, so it is not silent."""
    process = worker.rpartition(":")[2]
    if os.name != "posix" or not (process.isascii() and process.isdigit()):
        return False  # Windows would end the process that is asked for
    try:
        os.kill(int(process), 0)
    except (ProcessLookupError, OverflowError):
        return True
    except OSError:  # it is another user's
        return False
    return False


def count_requests(
    connection: sqlite3.Connection,
    worker: Worker,
    traces: Mapping[str, Sequence[Mapping[str, Any]]],
    now: int,
) -> None:
    """Add the requests among the spans of traces, which are written already, to their deploy."""
    counted: dict[tuple[str, str], tuple[Counter[str], str]] = {}
    for trace_id, spans in traces.items():
        if not any(map(is_request, spans)):
            continue
        about, failure, cause = connection.execute(
            "SELECT about, failure, reason FROM trace LEFT JOIN cause ON cause.trace = id"
            " WHERE id = ?",
            (trace_id,),
        ).fetchone()
        for each in filter(is_request, spans):
            if not is_unknown_address(each["name"], about):
                failed = each["status"] == "error"
                reason = cause or without_numbers(failure) or "failed" if failed else ""
                times, _ = counted.get((each["name"], reason), (Counter(), ""))
                times[str(round(_STEPS * math.log2(max(1, each["took"]))))] += 1
                counted[each["name"], reason] = times, trace_id
    if not counted:
        return
    deploy = _deploy_of(connection, worker, now)
    for hour, (key, (times, trace_id)) in product((_WHOLE, now // _HOUR), counted.items()):
        known = connection.execute(
            "SELECT times, first FROM tally"
            " WHERE deploy = ? AND hour = ? AND name = ? AND failure = ?",
            (deploy, hour, *key),
        ).fetchone()
        if known is not None or not _has_too_many(connection, deploy, hour):
            earlier, first = known or ("{}", now)
            together = json.dumps(times + Counter(json.loads(earlier)))
            connection.execute(
                "INSERT OR REPLACE INTO tally VALUES (?, ?, ?, ?, ?, ?, ?)",
                (deploy, hour, *key, together, trace_id, first),
            )


def _has_too_many(connection: sqlite3.Connection, deploy: int, hour: int) -> bool:
    rows = connection.execute(
        "SELECT count(*) FROM tally WHERE deploy = ? AND hour = ?", (deploy, hour)
    )
    return int(rows.fetchone()[0]) >= _REASONS


def _deploy_of(connection: sqlite3.Connection, worker: Worker, now: int) -> int:
    """Return the deploy that a worker belongs to: that of others with its version, or a new one."""
    service = worker.name.partition(":")[0]
    rows = connection.execute("SELECT deploy FROM member WHERE worker = ?", (worker.id,)).fetchall()
    if rows:
        return int(rows[0][0])
    others = connection.execute(
        "SELECT deploy.id, worker.name FROM deploy JOIN member ON member.deploy = deploy.id"
        " JOIN worker ON worker.id = member.worker"
        " WHERE service = ? AND version = ? AND NOT ended AND seen > ? ORDER BY deploy.id DESC",
        (service, worker.version, now - _AWAY),
    )
    found = next((deploy for deploy, name in others if not is_gone(name)), None)
    if found is None:
        made = connection.execute(
            "INSERT INTO deploy (service, version, at) VALUES (?, ?, ?)",
            (service, worker.version, worker.since or now),
        )
        found = made.lastrowid
    connection.execute("INSERT INTO member VALUES (?, ?)", (worker.id, found))
    return int(found or 0)


def forget_deploys(connection: sqlite3.Connection, now: int) -> None:
    """Delete all but the latest deploys of each service, and hours that are compared no more."""
    connection.execute(
        "DELETE FROM deploy WHERE id NOT IN (SELECT id FROM deploy AS other"
        f" WHERE other.service = deploy.service ORDER BY id DESC LIMIT {_KEPT})"
    )
    connection.execute(
        "DELETE FROM tally WHERE deploy NOT IN (SELECT id FROM deploy) OR hour != ? AND hour < ?",
        (_WHOLE, now // _HOUR - _DAY - 1),
    )
    connection.execute("DELETE FROM member WHERE worker NOT IN (SELECT id FROM worker)")


def changes(connection: sqlite3.Connection, now: int) -> list[dict[str, Any]]:
    """Return for each service since when its latest deploy runs, and what differs from before.

    `changes` has failures that no earlier deploy had, routes that are slower or fail more often
    than the last time that they were used, and failures that are gone. A service without an earlier
    deploy is left out. After a day, `at` is None: the failures of the last 24 hours are new, and
    this hour and the one before are compared with those of yesterday.
    """
    found = []
    deploys: dict[str, list[tuple[int, str, int]]] = {}
    for number, service, version, at in connection.execute(
        "SELECT * FROM deploy WHERE id IN (SELECT deploy FROM tally) ORDER BY id DESC"
    ):
        deploys.setdefault(service, []).append((number, version, at))
    hour, yesterday = now // _HOUR, now - _DAY * _HOUR
    for service, ((deploy, version, at), *earlier) in deploys.items():
        whole = _outcomes(connection, deploy)
        before = [_outcomes(connection, number) for number, _, _ in earlier]
        known = {failure for each in before for route in each.values() for failure in route}
        if at < yesterday:
            old = connection.execute(
                "SELECT failure FROM tally WHERE deploy = ? AND hour = ? AND first < ?",
                (deploy, _WHOLE, yesterday),
            )
            known.update(failure for (failure,) in old)
            present = _outcomes(connection, deploy, hour - 1, hour)
            before = [_outcomes(connection, deploy, hour - _DAY - 1, hour - _DAY)]
            since: dict[str, Any] = {"version": "", "at": None}
        elif earlier:
            present = whole
            since = {"version": version if version != earlier[0][1] else "", "at": at}
        else:
            continue
        lines = _new(whole, known) + _worse(present, before) + _gone(present, before[0])
        found.append({"service": service, **since, "changes": lines[:_LINES]})
    return found


_Outcomes = dict[str, dict[str, tuple[Counter[int], str]]]


def _outcomes(
    connection: sqlite3.Connection, deploy: int, first: int = _WHOLE, last: int = _WHOLE
) -> _Outcomes:
    """Return the times of each route's requests in some hours, and the latest one, by failure."""
    found: _Outcomes = {}
    for name, failure, times, trace_id in connection.execute(
        "SELECT name, failure, times, trace FROM tally"
        " WHERE deploy = ? AND hour BETWEEN ? AND ? ORDER BY hour",
        (deploy, first, last),
    ):
        route = found.setdefault(name, {})
        counted, _ = route.get(failure, (Counter(), ""))
        counted.update({int(step): count for step, count in json.loads(times).items()})
        route[failure] = counted, trace_id
    return found


def _new(present: _Outcomes, known: Container[str]) -> list[dict[str, Any]]:
    found: list[dict[str, Any]] = [
        {"kind": "new", "name": name, "trace": trace_id, "text": failure, "now": times.total()}
        for name, route in present.items()
        for failure, (times, trace_id) in route.items()
        if failure and failure not in known
    ]
    return sorted(found, key=lambda each: -each["now"])


def _gone(present: _Outcomes, before: _Outcomes) -> list[dict[str, Any]]:
    left = {failure for route in present.values() for failure in route}
    return [
        {"kind": "gone", "name": name, "trace": trace_id, "text": failure, "before": times.total()}
        for name, route in before.items()
        for failure, (times, trace_id) in route.items()
        if failure
        and failure not in left
        and (count := _count(present.get(name, {}))) >= _FEWEST
        and count * times.total() / _count(route) >= _EXPECTED
    ]


def _worse(present: _Outcomes, before: Sequence[_Outcomes]) -> list[dict[str, Any]]:
    found: list[dict[str, Any]] = []
    for name, route in present.items():
        earlier = next(
            (each[name] for each in before if _count(each.get(name, {})) >= _FEWEST), None
        )
        if earlier is None or _count(route) < _FEWEST:
            continue
        trace_id = next(iter(route.values()))[1]
        for kind, (then, now) in {
            "slower": (_under(earlier), _under(route)),
            "failing": (_failed(earlier), _failed(route)),
        }.items():
            if kind == "slower":
                worse = now >= _SLOWER * then and now - then >= _NOTICED
            else:
                worse = now >= _MORE_OFTEN * then and now - then >= _SHARE
            if worse:
                found.append(
                    {"kind": kind, "name": name, "trace": trace_id, "before": then, "now": now}
                )
    return found


def _count(route: Mapping[str, tuple[Counter[int], str]]) -> int:
    return sum(times.total() for times, _ in route.values())


def _failed(route: Mapping[str, tuple[Counter[int], str]]) -> float:
    """Return the share of requests that failed."""
    return sum(times.total() for failure, (times, _) in route.items() if failure) / _count(route)


def _under(route: Mapping[str, tuple[Counter[int], str]]) -> float:
    """Return the nanoseconds that 95 of 100 requests take at most."""
    all_: Counter[int] = sum((times for times, _ in route.values()), Counter())
    slower = all_.total() // 20
    for step in sorted(all_, reverse=True):
        slower -= all_[step]
        if slower < 0:
            return math.exp2(step / _STEPS)
    return 0.0
