# SPDX-License-Identifier: Apache-2.0
"""Measure message latency and throughput between two nodes on loopback.

The baseline "pickle over TCP" is `framed_pair.py`: two processes that exchange length-prefixed
pickled tuples, with no protocol on top. It and the nodes (see `pair`) run on uvloop, in new
processes for each round, and the order alternates between rounds. Each ratio is the median over the
rounds. Throughput is reported as time per message, so lower is better in every row.

The rows for bursts, acknowledgments and bulk transfers compare heliograph with itself. In "Erlang
mode" (`emulate_erlang=True`), each message is acknowledged individually. The bulk rows time 64 B
round trips while other tasks send 512 KiB messages. The idle row is a single measurement.

Request-reply is compared with pyzmq and NATS; see `requests` for the method.
"""

from __future__ import annotations

import json
import shutil
import socket
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path
from statistics import median
from typing import TYPE_CHECKING, Any

from benchmarks.harness import Row, compared
from benchmarks.partisan.requests import CONCURRENCY, SIZES

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from benchmarks.harness import Effort

__all__ = ["rows"]

HERE = Path(__file__).parent
ROOT = HERE.parents[1]
_ROUNDS_DIVISOR = 6
"""A round takes seconds instead of milliseconds, so the number of rounds is divided by this."""

Measured = dict[str, Any]


def run_baseline() -> Measured:
    """Run `framed_pair.py`, and return its timings in nanoseconds."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    command = [sys.executable, str(HERE / "framed_pair.py"), "--uvloop", "--port", str(port)]
    measured: Measured = {}
    for each in _run_json_lines(command):
        size = each["bytes"]
        measured[f"p50_{size}"] = each["p50_us"] * 1e3
        measured[str(size)] = 1e9 / each["one_way_per_s"]
    return measured


def run_nodes(effort: Effort, *arguments: str) -> Measured:
    """Run `pair` with the given arguments, and merge the results of its cases."""
    command = [sys.executable, "-m", "benchmarks.partisan.pair", *arguments]
    measured: Measured = {}
    for each in _run_json_lines([*command, "--share", str(effort.share)]):
        measured |= {name: value for name, value in each.items() if name != "case"}
    return measured


def _run_json_lines(command: list[str]) -> list[Measured]:
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    if done.returncode:
        raise RuntimeError(f"{' '.join(command)} failed:\n{done.stderr}")
    return [json.loads(line) for line in done.stdout.splitlines()]


def rows(effort: Effort) -> Iterator[Row]:
    """Yield the rows in table order."""
    rounds = max(1, effort.rounds // _ROUNDS_DIVISOR)
    raw_tcp: list[Measured] = []
    ours: list[Measured] = []
    erlang_mode: list[Measured] = []
    loaded: list[Measured] = []
    for number in range(rounds):
        turns: list[tuple[list[Measured], Callable[[], Measured]]] = [
            (raw_tcp, run_baseline),
            (ours, lambda: run_nodes(effort, "round_trip", "rate")),
            (erlang_mode, lambda: run_nodes(effort, "rate", "--original")),
            (loaded, lambda: run_nodes(effort, "beside_bulk", "slots")),
        ]
        for results, turn in turns if number % 2 else turns[::-1]:
            results.append(turn())

    sockets = "pickle over TCP", raw_tcp
    for size, label in ((64, "64 B"), (8192, "8 KiB")):
        key = f"p50_{size}"
        yield _row(f"round-trip latency (p50), {label}", ours, key, *sockets, key, 2.6)
    case = "time per one-way message"
    yield _row(f"{case}, 64 B", ours, "64", *sockets, "64", 6.0)
    yield _row(f"{case}, 8 KiB", ours, "8192", *sockets, "8192", 1 / 0.9)
    case = "time per message in a burst of 200,000, 64 B"
    yield _row(case, ours, "burst", "burst of 100,000", ours, "64", 1.5)
    case = "time per acknowledged message, 64 B"
    yield _row(case, ours, "acked", "unacknowledged", ours, "64", 3.6)
    case = "time per individually acknowledged message (Erlang mode), 64 B"
    yield _row(case, erlang_mode, "acked", "unacknowledged", erlang_mode, "64", 5.2)
    case = "p99 round trip on a dedicated channel during bulk transfers"
    yield _row(case, loaded, "beside", "no bulk transfers", loaded, "idle", 20)
    yield _row(case, loaded, "beside", "sharing the bulk channel", loaded, "within", 0.1)
    case = "p99 round trip during bulk transfers, 16 connections per channel"
    yield _row(case, loaded, "many", "1 connection per channel", loaded, "one", 0.2)
    idle = run_nodes(effort, "idle")
    case = f"CPU time per second of an idle node with {idle['connections']} connections"
    yield Row(case, idle["share"] * 1e9, None, None, None, None)
    yield from requests(effort)


def _installed_baselines() -> list[str]:
    """Return the request-reply baselines that can run on this machine."""
    requirements = {
        "pyzmq": find_spec("zmq"),
        "NATS": find_spec("nats") and shutil.which("nats-server"),
    }
    return [name for name, found in requirements.items() if found]


def requests(effort: Effort) -> Iterator[Row]:
    """Measure request-reply. A baseline that isn't installed is reported as not measured."""
    thresholds = {"pyzmq": (0.95, 1 / 1.3), "NATS": (0.65, 1 / 0.75)}
    installed = _installed_baselines()
    options = "--rounds", str(effort.rounds), "--share", str(effort.share)
    module = "benchmarks.partisan.requests"
    found = _run_json_lines([sys.executable, "-m", module, "heliograph", *installed, *options])

    def row(case: str, key: str, baseline: str, threshold: float) -> Row:
        ours = [each["heliograph"][key] for each in found]
        if baseline not in installed:
            return Row(case, median(ours), baseline, None, None, threshold)
        return compared(case, ours, baseline, [each[baseline][key] for each in found], threshold)

    for name, size in SIZES.items():
        for baseline, (latency, concurrent) in thresholds.items():
            yield row(f"request-reply latency (p50), {name}", f"latency_{size}", baseline, latency)
            case = f"time per request with {CONCURRENCY} concurrent requests, {name}"
            yield row(case, f"together_{size}", baseline, concurrent)


def _row(
    case: str,
    ours: list[Measured],
    key: str,
    baseline: str,
    theirs: list[Measured],
    their_key: str,
    threshold: float,
) -> Row:
    mine = [each[key] for each in ours]
    others = [each[their_key] for each in theirs]
    return compared(case, mine, baseline, others, threshold)
