# SPDX-License-Identifier: Apache-2.0
"""Deploy detection, and the request counts by which `regressions` compares deploys.

Request outcomes are aggregated per deploy in the `tally` table, so the counts outlive the traces.
During a rolling update, each worker counts toward its own deploy. Outcomes are also aggregated per
hour, so that a deploy older than a day can be compared with the same time yesterday.
"""

from __future__ import annotations

import json
import math
import os
import sqlite3
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from heliograph.web._history.fingerprints import find_cause, mask_numbers
from heliograph.web._history.outcomes import counts_as_request
from heliograph.web._history.route_statistics import is_unmatched_route
from heliograph.web._history.summaries import describe_failure
from heliograph.web._history.worker import Worker

MS_PER_HOUR: Final = 3_600_000
HOURS_PER_DAY: Final = 24
ALL_HOURS: Final = 0
"""The value of the `hour` column in rows that cover a deploy's entire lifetime."""
BUCKETS_PER_DOUBLING: Final = 8
"""Latencies are counted in logarithmic buckets, each 9% wider than the previous one."""

# A worker that has not written for this long is considered dead.
_WORKER_TIMEOUT_MS: Final = 90_000
_MAX_DEPLOYS_PER_SERVICE: Final = 10
_MAX_TALLY_ROWS: Final = 500  # pairs of route and failure, per deploy and hour


@dataclass(slots=True)
class Tally:
    """The requests for one route that succeeded, or that had one particular failure.

    Attributes:
        latencies: The number of requests in each latency bucket.
        trace_id: The latest of these requests.
    """

    latencies: Counter[int] = field(default_factory=Counter)
    trace_id: str = ""

    @property
    def count(self) -> int:
        """The number of requests."""
        return self.latencies.total()


class _TallyKey(NamedTuple):
    route: str
    failure: str  # a fingerprint, or an empty string for successful requests


def decode_latencies(stored: str) -> Counter[int]:
    """Return the bucket counts in the `times` column of a `tally` row."""
    return Counter({int(bucket): count for bucket, count in json.loads(stored).items()})


def has_exited(worker: str) -> bool:
    """Return whether a worker's process no longer exists, for example because it was killed."""
    process = worker.rpartition(":")[2]
    if os.name != "posix" or not (process.isascii() and process.isdigit()):
        return False  # on Windows, `os.kill(pid, 0)` is not a harmless probe
    try:
        os.kill(int(process), 0)
    except ProcessLookupError, OverflowError:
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
    tallies = _tally_requests(connection, traces)
    if not tallies:
        return
    deploy = _assign_deploy(connection, worker, now)
    for hour in (ALL_HOURS, now // MS_PER_HOUR):
        for key, tally in tallies.items():
            stored = connection.execute(
                "SELECT times, first FROM tally"
                " WHERE deploy = ? AND hour = ? AND name = ? AND failure = ?",
                (deploy, hour, key.route, key.failure),
            ).fetchone()
            if stored is None and _is_tally_full(connection, deploy, hour):
                continue
            stored_latencies, first_seen = stored or ("{}", now)
            latencies = json.dumps(tally.latencies + decode_latencies(stored_latencies))
            connection.execute(
                "INSERT OR REPLACE INTO tally VALUES (?, ?, ?, ?, ?, ?, ?)",
                (deploy, hour, key.route, key.failure, latencies, tally.trace_id, first_seen),
            )


def _tally_requests(
    connection: sqlite3.Connection, traces: Mapping[str, Sequence[Mapping[str, Any]]]
) -> dict[_TallyKey, Tally]:
    tallies: defaultdict[_TallyKey, Tally] = defaultdict(Tally)
    for trace_id, spans in traces.items():
        requests = [span for span in spans if counts_as_request(connection, span)]
        if not requests:
            continue
        description, message, fingerprint = connection.execute(
            "SELECT about, failure, reason FROM trace LEFT JOIN cause ON cause.trace = id"
            " WHERE id = ?",
            (trace_id,),
        ).fetchone()
        for request in requests:
            if is_unmatched_route(request["name"], description):
                continue
            failure = ""
            if request["status"] == "error":
                # The trace's failure may be that of another request or job in it.
                end_ns = request["start"] + request["took"]
                if cause := find_cause(spans, describe_failure(request), until_ns=end_ns):
                    failure = cause.fingerprint
                else:
                    failure = fingerprint or mask_numbers(message) or "failed"
            bucket = round(BUCKETS_PER_DOUBLING * math.log2(max(1, request["took"])))
            tally = tallies[_TallyKey(request["name"], failure)]
            tally.latencies[bucket] += 1
            tally.trace_id = trace_id
    return tallies


def _is_tally_full(connection: sqlite3.Connection, deploy: int, hour: int) -> bool:
    ((count,),) = connection.execute(
        "SELECT count(*) FROM tally WHERE deploy = ? AND hour = ?", (deploy, hour)
    )
    return int(count) >= _MAX_TALLY_ROWS


def _assign_deploy(connection: sqlite3.Connection, worker: Worker, now: int) -> int:
    """Return a worker's deploy: that of live workers with the same version, or else a new one."""
    row = connection.execute("SELECT deploy FROM member WHERE worker = ?", (worker.id,)).fetchone()
    if row is not None:
        return int(row[0])
    service = worker.name.partition(":")[0]
    candidates = connection.execute(
        "SELECT deploy.id, worker.name FROM deploy JOIN member ON member.deploy = deploy.id"
        " JOIN worker ON worker.id = member.worker"
        " WHERE service = ? AND version = ? AND NOT ended AND seen > ? ORDER BY deploy.id DESC",
        (service, worker.version, now - _WORKER_TIMEOUT_MS),
    ).fetchall()
    running = (deploy for deploy, name in candidates if not (worker.is_local and has_exited(name)))
    deploy = next(running, None)
    if deploy is None:
        deploy = connection.execute(
            "INSERT INTO deploy (service, version, at) VALUES (?, ?, ?)",
            (service, worker.version, worker.since or now),
        ).lastrowid
    connection.execute("INSERT INTO member VALUES (?, ?)", (worker.id, deploy))
    return int(deploy or 0)


def prune_deploys(connection: sqlite3.Connection, now: int) -> None:
    """Delete old deploys of each service, and hourly counts that are too old to be compared."""
    connection.execute(
        "DELETE FROM deploy WHERE id NOT IN (SELECT id FROM deploy AS other"
        f" WHERE other.service = deploy.service ORDER BY id DESC LIMIT {_MAX_DEPLOYS_PER_SERVICE})"
    )
    connection.execute(
        "DELETE FROM tally WHERE deploy NOT IN (SELECT id FROM deploy) OR hour != ? AND hour < ?",
        (ALL_HOURS, now // MS_PER_HOUR - HOURS_PER_DAY - 1),
    )
    connection.execute("DELETE FROM member WHERE worker NOT IN (SELECT id FROM worker)")
