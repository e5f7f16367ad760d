# SPDX-License-Identifier: Apache-2.0
"""Measure the cost of multiprocess metrics (`multiprocess_dir=`) per event and per scrape.

The first row emits an event that updates a counter and a histogram, with and without that option.

The scrape rows aggregate 8 worker processes with 2,000 series each, and render the Prometheus text
format. The baseline is prometheus_client's multiprocess mode with the same series. Idle workers
sleep, while busy ones update their metrics continuously at the lowest scheduling priority. Each set
of workers is suspended while the other one is measured. Both libraries keep their files in
/dev/shm if it is writable. All results are wall-clock times from alternating rounds.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from contextlib import contextmanager
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING

from benchmarks.harness import Baseline, Case, Row, measure, run
from heliograph import Telemetry, metrics
from heliograph.metrics import Aggregate
from heliograph.metrics._prometheus_text import exposition
from heliograph.metrics._shared.workers import Workers

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from benchmarks.harness import Effort, Side

__all__ = ["DISTRIBUTIONS", "TITLE", "rows"]

TITLE = "Multiprocess metrics"
DISTRIBUTIONS = ("prometheus_client",)

WORKERS = 8
BOUNDS = tuple(range(1, 16))
# Each worker has 1,500 counter series, 450 histogram series with 16 buckets, and 50 gauges.
COUNTERS, HISTOGRAMS, TAGS = 10, 3, 150

PROMETHEUS_WORKER = f"""
import os, signal, sys
from prometheus_client import Counter, Gauge, Histogram
counters = [Counter(f"c{{i}}", "", ["tag"]) for i in range({COUNTERS})]
histograms = [Histogram(f"h{{i}}", "", ["tag"], buckets={BOUNDS}) for i in range({HISTOGRAMS})]
gauge = Gauge("g", "", ["tag"], multiprocess_mode="livesum")
def fill():
    for tag in range({TAGS}):
        for each in counters:
            each.labels(tag).inc()
        for each in histograms:
            each.labels(tag).observe(tag % 16)
        if tag < 50:
            gauge.labels(tag).set(tag)
fill()
print("ready", flush=True)
if "busy" in sys.argv:
    os.nice(19)
    while True:
        fill()
signal.pause()
"""


def emit_events(workers: Workers | None) -> Side:
    """Return a benchmark loop that emits an event, which updates a counter and a histogram."""
    telemetry = Telemetry()
    aggregate = Aggregate(
        [
            metrics.counter("shop.orders", event="shop.order", tags=["country"]),
            metrics.histogram(
                "shop.time",
                event="shop.order",
                measurement="duration",
                measurement_unit="ns",
                unit="s",
                tags=["country"],
            ),
        ],
        telemetry=telemetry,
        workers=workers,
    )
    aggregate.attach()
    measurements = [{"duration": number * 7919 % 10**9} for number in range(64)]
    metadata = {"country": "de"}

    def side(times: int) -> None:
        execute = telemetry.execute
        for number in range(times):
            execute("shop.order", measurements[number & 63], metadata)

    return side


def build_aggregate(workers: Workers) -> tuple[Aggregate, Callable[[], None]]:
    """Return an aggregate, and a function that updates all the series of one worker."""
    telemetry = Telemetry()
    tags = {"tags": ["tag"]}
    counters = [metrics.counter(f"c.{i}", event="all", **tags) for i in range(COUNTERS)]
    histograms = [
        metrics.histogram(f"h.{i}", event="all", measurement="value", buckets=BOUNDS, **tags)
        for i in range(HISTOGRAMS)
    ]
    gauge = metrics.last_value("g", event="some", measurement="value", **tags)
    aggregate = Aggregate([*counters, *histograms, gauge], telemetry=telemetry, workers=workers)
    aggregate.attach()

    def fill() -> None:
        for tag in range(TAGS):
            telemetry.execute("all", {"value": tag % 16}, {"tag": tag})
            if tag < 50:
                telemetry.execute("some", {"value": tag}, {"tag": tag})

    return aggregate, fill


@contextmanager
def scrape_heliograph(directory: Path, *, busy: bool = False) -> Iterator[Side]:
    """Fork the workers, and yield a scrape loop. Busy workers emit events continuously."""
    aggregate, fill = build_aggregate(Workers(directory))
    children = []
    for _ in range(WORKERS):
        read_fd, write_fd = os.pipe()
        child = os.fork()
        if not child:
            fill()
            os.write(write_fd, b"x")
            if busy:
                # Lower the priority, to measure the scrape's work instead of its wait for a CPU.
                os.nice(19)
                while True:
                    fill()
            signal.pause()
        os.read(read_fd, 1)
        os.close(read_fd)
        os.close(write_fd)
        children.append(child)

    def scrape() -> None:
        assert exposition(aggregate.collect()).count("\n") > 9000

    with running_during_scrapes(children, scrape) as side:
        yield side


@contextmanager
def scrape_prometheus_client(directory: Path, *, busy: bool = False) -> Iterator[Side]:
    """Start prometheus_client workers with the same series, and yield a scrape loop."""
    from prometheus_client import CollectorRegistry, generate_latest, multiprocess

    environment = {**os.environ, "PROMETHEUS_MULTIPROC_DIR": str(directory)}
    command = [sys.executable, "-c", PROMETHEUS_WORKER, *["busy"] * busy]
    children = []
    for _ in range(WORKERS):
        child = subprocess.Popen(command, env=environment, stdout=subprocess.PIPE)
        assert child.stdout is not None
        with child.stdout:
            child.stdout.readline()
        children.append(child)
    registry = CollectorRegistry()
    multiprocess.MultiProcessCollector(registry, path=str(directory))

    def scrape() -> None:
        assert generate_latest(registry).count(b"\n") > 9000

    with running_during_scrapes([child.pid for child in children], scrape) as side:
        yield side
    for child in children:
        child.wait()  # already reaped, but `Popen` warns unless it has been waited for


@contextmanager
def running_during_scrapes(children: Sequence[int], scrape: Callable[[], None]) -> Iterator[Side]:
    """Suspend the workers between scrapes, so that they don't slow down the other library."""

    def send(signum: int) -> None:
        for child in children:
            os.kill(child, signum)

    def side(times: int) -> None:
        send(signal.SIGCONT)
        for _ in range(times):
            scrape()
        send(signal.SIGSTOP)

    send(signal.SIGSTOP)
    try:
        yield side
    finally:
        send(signal.SIGKILL)
        for child in children:
            os.waitpid(child, 0)


def rows(effort: Effort) -> Iterator[Row]:
    """Yield the cost per event, and then the cost per scrape."""
    memory = "/dev/shm"
    place = memory if os.access(memory, os.W_OK) else None
    temporary_directory = partial(TemporaryDirectory, dir=place, prefix="heliograph-")
    with temporary_directory() as shared:
        yield from measure(
            Case(
                "emit an event that updates a counter and a histogram",
                emit_events(Workers(shared)),
                [Baseline("single-process metrics", emit_events(None), 1.25)],
            ),
            effort,
        )
    baseline, threshold = "prometheus_client, multiprocess mode", 0.08
    for busy in (False, True):
        case = f"scrape {WORKERS} {'busy' if busy else 'idle'} workers with 2,000 series each"
        with temporary_directory() as ours, scrape_heliograph(Path(ours), busy=busy) as scrape:
            if find_spec("prometheus_client") is None:
                taken = median(run(scrape, 1) for _ in range(effort.rounds))
                yield Row(case, taken, baseline, None, None, threshold)
                continue
            with (
                temporary_directory() as theirs,
                scrape_prometheus_client(Path(theirs), busy=busy) as files,
            ):
                baselines = [Baseline(baseline, files, threshold)]
                yield from measure(Case(case, scrape, baselines, times=1), effort)
