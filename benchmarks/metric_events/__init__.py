# SPDX-License-Identifier: Apache-2.0
"""Compare metrics with prometheus_client's, as each library's documentation writes them.

heliograph's side calls the handles of a generated module after `otel.configure("none")`. For the
counter that is defined in code, it calls `heliograph.execute` instead. Each metric has two tags.
prometheus_client looks up its labels in every call, or once in advance, which is called a pre-bound
child. The scrapes call each library's WSGI application with the headers that Prometheus sends.
prometheus_client's `_created` series are disabled, because heliograph has none.

The events set `log: false`, except in the two rows that say otherwise. By default, an event is also
a log record if something receives those. The row for that case includes a flush to an exporter
that discards the records. prometheus_client has no equivalent of the record.

The timed block is a span with a duration histogram. Under `configure("none")`, nothing receives the
span, so both sides do the same work. With `"traces"` in `signals`, heliograph also records the span
for tracing, which prometheus_client doesn't.
"""

from __future__ import annotations

import gzip
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from http import HTTPMethod
from itertools import repeat
from typing import Any

import numpy as np
import prometheus_client
from opentelemetry.sdk.logs.export import LogRecordExporter, LogRecordExportResult

from benchmarks.harness import Baseline, Case, Effort, Row, Side, measure
from heliograph import Span, execute, metrics, otel, web
from heliograph._tools.generators import python
from heliograph.catalog import load_text

__all__ = ["DISTRIBUTIONS", "TITLE", "rows"]

TITLE = "Metrics"
DISTRIBUTIONS = ("prometheus_client", "numpy")

THREADS = 8
SCRAPED_SERIES = 1000
BUCKETS = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0]
CATALOG = f"""
catalog: depot
version: 1.0.0
brief: A depot
fields:
  route: {{type: string, brief: Route}}
  method: {{type: string, brief: Method}}
  value: {{type: float, unit: s, brief: Value}}
events:
  depot.called: {{brief: A call, metadata: [route, method], log: false}}
  depot.logged: {{brief: A call that is also logged, metadata: [route, method]}}
  depot.lagged: {{brief: A lag, measurements: [value], metadata: [route, method], log: false}}
  depot.waited: {{brief: A wait, measurements: [value], metadata: [route, method], log: false}}
spans:
  depot.job: {{brief: A job, metadata: [route, method]}}
metrics:
  depot.calls: {{brief: Calls, instrument: counter, event: depot.called, tags: [route, method]}}
  depot.logs: {{brief: Calls, instrument: counter, event: depot.logged, tags: [route, method]}}
  depot.lag:
    brief: Lag
    instrument: gauge
    event: depot.lagged
    measurement: value
    tags: [route, method]
  depot.wait:
    brief: Wait
    instrument: histogram
    event: depot.waited
    measurement: value
    buckets: {BUCKETS}
    tags: [route, method]
  depot.job.duration:
    brief: Duration of a job
    instrument: histogram
    event: depot.job
    measurement: duration
    unit: s
    buckets: {BUCKETS}
    tags: [route, method]
"""
SCRAPE_REQUEST = {
    "REQUEST_METHOD": "GET",
    "PATH_INFO": "/metrics",
    "QUERY_STRING": "",
    "HTTP_ACCEPT": "application/openmetrics-text;version=1.0.0",
    "HTTP_ACCEPT_ENCODING": "gzip",
}
WITH_LABELS = "prometheus_client, labels()"
PRE_BOUND = "prometheus_client, pre-bound child"

WsgiApplication = Callable[[Mapping[str, Any], Callable[..., object]], Iterable[bytes]]


class CountingLogExporter(LogRecordExporter):
    """A log exporter that counts the records and discards them."""

    count = 0

    def export(self, batch: Sequence[object]) -> LogRecordExportResult:
        self.count += len(batch)
        return LogRecordExportResult.SUCCESS

    def force_flush(self, timeout_millis: int = 0) -> bool:
        return True

    def shutdown(self) -> None:
        pass


def repeated(call: Callable[[], object]) -> Side:
    """Return a loop that repeats `call`."""

    def side(times: int) -> None:
        for _ in repeat(None, times):
            call()

    return side


def in_threads(side: Side) -> Side:
    """Return a side that divides the repetitions among busy threads."""

    def threaded(times: int) -> None:
        with ThreadPoolExecutor(THREADS) as pool:
            list(pool.map(side, [times // THREADS] * THREADS))

    return threaded


def scrape(app: WsgiApplication) -> bytes:
    """Return the body that a scrape transfers."""
    return b"".join(app(SCRAPE_REQUEST, lambda *_: None))


def rows(effort: Effort) -> Iterator[Row]:
    """Measure the recording of each kind of metric, a scrape, and a timed block."""
    module: dict[str, Any] = {}
    exec(python.render(load_text(CATALOG)), module)
    called, lagged, waited = module["CALLED"], module["LAGGED"], module["WAITED"]

    prometheus_client.disable_created_metrics()  # type: ignore[no-untyped-call]
    labels = ["route", "method"]
    calls = prometheus_client.Counter("depot_calls", "Calls", labels)
    lag = prometheus_client.Gauge("depot_lag_seconds", "Lag", labels)
    wait = prometheus_client.Histogram("depot_wait_seconds", "Wait", labels, buckets=BUCKETS)
    bound_calls, bound_lag, bound_wait = (
        metric.labels("orders", "GET") for metric in (calls, lag, wait)
    )

    count = repeated(lambda: called(route="orders", method="GET"))
    logged = module["LOGGED"]
    count_logged = repeated(lambda: logged(route="orders", method="GET"))
    count_with_labels = repeated(lambda: calls.labels("orders", "GET").inc())
    get = HTTPMethod.GET
    scalar = np.float64(0.07)
    cases = [
        Case(
            "increment a counter",
            count,
            [
                Baseline(WITH_LABELS, count_with_labels, 0.55),
                Baseline(PRE_BOUND, repeated(lambda: bound_calls.inc(1)), None),
            ],
            times=5000,
        ),
        Case(
            "increment a counter without `log: false`",
            count_logged,
            [Baseline(WITH_LABELS, count_with_labels, 0.55)],
            times=5000,
        ),
        Case(
            "increment a counter that is defined in code",
            repeated(lambda: execute("yard.called", {}, {"route": "orders", "method": "GET"})),
            [Baseline(WITH_LABELS, count_with_labels, 1.0)],
            times=5000,
        ),
        Case(
            "increment a counter with an enum as a tag",
            repeated(lambda: called(route="orders", method=get)),
            [Baseline(WITH_LABELS, repeated(lambda: calls.labels("orders", get).inc()), 0.6)],
            times=5000,
        ),
        Case(
            "increment a counter with an empty tag",
            repeated(lambda: called(route="orders", method="")),
            [Baseline(WITH_LABELS, repeated(lambda: calls.labels("orders", "").inc()), 1.0)],
            times=5000,
        ),
        Case(
            "set a gauge",
            repeated(lambda: lagged(value=0.07, route="orders", method="GET")),
            [
                Baseline(WITH_LABELS, repeated(lambda: lag.labels("orders", "GET").set(0.07)), 0.6),
                Baseline(PRE_BOUND, repeated(lambda: bound_lag.set(0.07)), None),
            ],
            times=5000,
        ),
        Case(
            "record a histogram value",
            repeated(lambda: waited(value=0.07, route="orders", method="GET")),
            [
                Baseline(
                    WITH_LABELS, repeated(lambda: wait.labels("orders", "GET").observe(0.07)), 0.55
                ),
                Baseline(PRE_BOUND, repeated(lambda: bound_wait.observe(0.07)), None),
            ],
            times=5000,
        ),
        Case(
            "record a NumPy value in a histogram",
            repeated(lambda: waited(value=scalar, route="orders", method="GET")),
            [
                Baseline(
                    WITH_LABELS, repeated(lambda: wait.labels("orders", "GET").observe(scalar)), 1.0
                )
            ],
            times=5000,
        ),
        Case(
            "set a gauge to a NumPy value",
            repeated(lambda: lagged(value=scalar, route="orders", method="GET")),
            [Baseline(WITH_LABELS, repeated(lambda: lag.labels("orders", "GET").set(scalar)), 1.0)],
            times=5000,
        ),
        Case(
            f"increment a counter in {THREADS} threads",
            in_threads(count),
            [Baseline(WITH_LABELS, in_threads(count_with_labels), 1.0)],
            times=80_000,  # each thread must outlast several of the interpreter's time slices
        ),
    ]
    in_code = metrics.counter("yard.calls", event="yard.called", tags=labels)
    with otel.configure("none", metrics=[in_code]):
        for case in cases:
            yield from measure(case, effort)
        for number in range(1, SCRAPED_SERIES):
            waited(value=0.07, route=f"/orders/{number}", method="GET")
            wait.labels(f"/orders/{number}", "GET").observe(0.07)
        yield from scrape_rows(web.wsgi(), prometheus_client.make_wsgi_app(), effort)
    yield from log_record_rows(count_logged, count_with_labels, effort)
    yield from timed_block_rows(module["JOB"], effort)


def log_record_rows(count: Side, theirs: Side, effort: Effort) -> Iterator[Row]:
    """Measure a counter whose event is also exported as a log record."""
    exporter = CountingLogExporter()
    with otel.configure("none", exporters={"logs": exporter}) as bridge:

        def ours(times: int) -> None:
            count(times)
            bridge.flush()

        name = "increment a counter without `log: false`, and export its log record"
        case = Case(name, ours, [Baseline(WITH_LABELS, theirs, None)], times=500)
        yield from measure(case, effort)
        result = bridge.flush()
    if not exporter.count or result.dropped["logs"]:
        raise RuntimeError(f"{name}: not every record was exported: {result}")


def timed_block_rows(job: Span[Any, Any], effort: Effort) -> Iterator[Row]:
    """Compare a catalog's span with prometheus_client's `time()`, with and without traces."""
    duration = prometheus_client.Histogram(
        "depot_job_duration_seconds", "Duration of a job", ["route", "method"], buckets=BUCKETS
    )

    def ours(times: int) -> None:
        for _ in repeat(None, times):
            with job(route="orders", method="GET"):
                pass

    def theirs(times: int) -> None:
        for _ in repeat(None, times):
            with duration.labels("orders", "GET").time():
                pass

    setups: list[tuple[str, dict[str, Any], float | None]] = [
        ("time a block", {}, 0.85),
        ("time a block and record its span", {"signals": ["traces", "metrics"]}, None),
        ('time a block, `signals=["metrics"]`', {"signals": ["metrics"]}, 0.85),
    ]
    for name, options, goal in setups:
        with otel.configure("none", **options):
            case = Case(name, ours, [Baseline(WITH_LABELS, theirs, goal)], times=1000)
            yield from measure(case, effort)
            if b"\ndepot_job_duration_seconds_count{" not in gzip.decompress(scrape(web.wsgi())):
                raise RuntimeError(f"{name}: the histogram is missing from the scrape")


def scrape_rows(ours: WsgiApplication, theirs: WsgiApplication, effort: Effort) -> Iterator[Row]:
    """Compare the duration and the size of the two applications' responses."""
    for app in ours, theirs:
        series = gzip.decompress(scrape(app)).count(b"\ndepot_wait_seconds_count{")
        if series != SCRAPED_SERIES:
            raise RuntimeError(f"expected {SCRAPED_SERIES} series from {app}, got {series}")
    name = f"scrape {SCRAPED_SERIES:,} histogram series"
    baseline = Baseline("prometheus_client", repeated(partial(scrape, theirs)), 1.0)
    yield from measure(Case(name, repeated(partial(scrape, ours)), [baseline], times=1), effort)
    our_kb = len(scrape(ours)) / 1000
    their_kb = len(scrape(theirs)) / 1000
    yield Row(f"{name}: bytes sent", our_kb, baseline.name, their_kb, our_kb / their_kb, 1.3, "kB")
