# SPDX-License-Identifier: Apache-2.0
"""Workers that keep their metrics together, over one that counts alone, and over others' files."""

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
from heliograph.metrics.prometheus_text import exposition
from heliograph.metrics.shared.workers import Workers

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from benchmarks.harness import Effort, Side

__all__ = ["DISTRIBUTIONS", "TITLE", "rows"]

TITLE = "Multiprocess metrics"
DISTRIBUTIONS = ("prometheus_client",)

WORKERS = 8
BOUNDS = tuple(range(1, 16))
# 1,500 counters, 450 histograms of 16 buckets, 50 gauges: what each worker has.
COUNTERS, HISTOGRAMS, TAGS = 10, 3, 150

FILLED = f"""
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


def counting(workers: Workers | None) -> Side:
    """Execute an event that feeds a counter and a histogram."""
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


def many_series(workers: Workers) -> tuple[Aggregate, Callable[[], None]]:
    """An aggregate, and what gives it the series of one worker."""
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
def scraping(folder: Path, *, busy: bool = False) -> Iterator[Side]:
    """Answer a scrape while so many workers live, and execute events without a pause if busy."""
    aggregate, fill = many_series(Workers(folder))
    children = []
    for _ in range(WORKERS):
        reading, writing = os.pipe()
        child = os.fork()
        if not child:
            fill()
            os.write(writing, b"x")
            if busy:
                # What counts is what a scrape has to do, not how long it waits for a processor.
                os.nice(19)
                while True:
                    fill()
            signal.pause()
        os.read(reading, 1)
        os.close(reading)
        os.close(writing)
        children.append(child)

    def scrape() -> None:
        assert exposition(aggregate.collect()).count("\n") > 9000

    with living(children, scrape) as side:
        yield side


@contextmanager
def scraping_files(folder: Path, *, busy: bool = False) -> Iterator[Side]:
    """Do the same with the files of prometheus_client."""
    from prometheus_client import CollectorRegistry, generate_latest, multiprocess

    variables = {**os.environ, "PROMETHEUS_MULTIPROC_DIR": str(folder)}
    command = [sys.executable, "-c", FILLED, *["busy"] * busy]
    children = []
    for _ in range(WORKERS):
        child = subprocess.Popen(command, env=variables, stdout=subprocess.PIPE)
        assert child.stdout is not None
        with child.stdout:
            child.stdout.readline()
        children.append(child)
    registry = CollectorRegistry()
    multiprocess.MultiProcessCollector(registry, path=str(folder))

    def scrape() -> None:
        assert generate_latest(registry).count(b"\n") > 9000

    with living([child.pid for child in children], scrape) as side:
        yield side
    for child in children:
        child.wait()  # lets `subprocess` know that they have ended


@contextmanager
def living(children: Sequence[int], scrape: Callable[[], None]) -> Iterator[Side]:
    """Let workers run only while they are scraped, so that they do not slow the other side."""

    def send(number: int) -> None:
        for child in children:
            os.kill(child, number)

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
    """Measure both, in memory where the system has such a folder."""
    memory = "/dev/shm"
    place = memory if os.access(memory, os.W_OK) else None
    folder = partial(TemporaryDirectory, dir=place, prefix="heliograph-")
    with folder() as shared:
        yield from measure(
            Case(
                "emit an event that updates a counter and a histogram",
                counting(Workers(shared)),
                [Baseline("single-process metrics", counting(None), 1.25)],
            ),
            effort,
        )
    baseline, threshold = "prometheus_client, multiprocess mode", 0.08
    for busy in (False, True):
        case = f"scrape {WORKERS} {'busy' if busy else 'idle'} workers with 2,000 series each"
        with folder() as ours, scraping(Path(ours), busy=busy) as scrape:
            if find_spec("prometheus_client") is None:
                taken = median(run(scrape, 1) for _ in range(effort.rounds))
                yield Row(case, taken, baseline, None, None, threshold)
                continue
            with folder() as theirs, scraping_files(Path(theirs), busy=busy) as files:
                baselines = [Baseline(baseline, files, threshold)]
                yield from measure(Case(case, scrape, baselines, times=1), effort)
