# SPDX-License-Identifier: Apache-2.0
"""The rows that the manual's benchmarks page and the README show."""

from __future__ import annotations

from typing import NamedTuple


class Headline(NamedTuple):
    """A label for the row with this case and baseline.

    Attributes:
        summary: The sentence about this row at the top of the page, with `{}` for the ratio. Rows
            with the same sentence share it, and it shows the range of their ratios.
    """

    label: str
    case: str
    baseline: str | None
    in_readme: bool = False
    summary: str | None = None


_ASYNC_API = "the asynchronous API"
_BLOCKING_CALL = "CPU time of a blocking call, small dict"
_BLOCKING_SEND = "CPU time of a blocking send, small dict"
_GATEWAY = "polling 100 devices x 40 registers at 1 Hz"
_MANUAL_SDK = "OpenTelemetry SDK, manual setup"
_REQUEST = "CPU time that configure() adds to a FastAPI request"
_SCRIPT = "CPU time of a script that exports one span"
_SPAN = "CPU time of a span and its histogram"
_SDK_SPAN = "hand-written SDK span"
_SDK_LOGGING = "SDK's logging instrumentation"
_SDK_HISTOGRAM = "hand-written SDK span and histogram"
_SYNC_PYZMQ = "pyzmq, synchronous, with pickle"
_THREE_SIGNALS = "OpenTelemetry SDK, three signals"
_WITH_LABELS = "prometheus_client, labels()"

_METRICS = "Updating a metric takes {} times as long as with prometheus_client's `labels()`."
_LOGGED_METRICS = (
    "Counting an event that is also exported as a log record, which is a catalog's default, takes "
    "{} times as long as with prometheus_client."
)
_SPANS = "Exporting a span takes {} times the CPU time of hand-written SDK code."
_LOGS = "Exporting a `logging` record takes {} times the SDK's CPU time."
_STARTUP = "Starting and exporting one span takes {} times the SDK's CPU time."
_TRACED_READS = "A traced Modbus read takes {} times as long as with pymodbus and the SDK."
_OTHER_REQUESTS = "A Modbus write or an asynchronous read takes {} times as long as with pymodbus."
_BLOCKING_NODES = "A blocking node's `send` or `call` takes {} times pyzmq's CPU time."


def _span_rows(
    label: str, case: str, baseline: str, *, in_readme: bool = False, summary: str | None = None
) -> list[Headline]:
    return [
        Headline(label, f"{case}, with export", baseline, in_readme, summary),
        Headline("The same, in the caller's thread", f"{case}, in the caller's thread", baseline),
    ]


HEADLINES = (
    Headline(
        "Emit an event to one handler",
        "execute(), 1 handler",
        "blinker, 1 receiver",
        in_readme=True,
        summary="Emitting an event takes {} times as long as sending blinker's signal.",
    ),
    Headline(
        "Increment a counter", "increment a counter", _WITH_LABELS, in_readme=True, summary=_METRICS
    ),
    Headline(
        "The same, without `log: false`", "increment a counter without `log: false`", _WITH_LABELS
    ),
    Headline(
        "The same, also exporting its log record",
        "increment a counter without `log: false`, and export its log record",
        _WITH_LABELS,
        in_readme=True,
        summary=_LOGGED_METRICS,
    ),
    Headline("Increment a counter in 8 threads", "increment a counter in 8 threads", _WITH_LABELS),
    Headline(
        "Increment a counter with an enum as a tag",
        "increment a counter with an enum as a tag",
        _WITH_LABELS,
    ),
    Headline("Set a gauge", "set a gauge", _WITH_LABELS, summary=_METRICS),
    Headline("Time a block", "time a block", _WITH_LABELS, summary=_METRICS),
    Headline(
        "The same, also recording its span",
        "time a block and record its span",
        _WITH_LABELS,
        summary="A traced, timed block takes {} times as long as prometheus_client's timer.",
    ),
    Headline("Record a NumPy value", "record a NumPy value in a histogram", _WITH_LABELS),
    *_span_rows(
        "Export a span and its histogram",
        f"{_SPAN}, configure()",
        _SDK_HISTOGRAM,
        in_readme=True,
        summary=_SPANS,
    ),
    *_span_rows(
        "Export both with `otel.instrument()`",
        f"{_SPAN}, instrument()",
        _SDK_HISTOGRAM,
        in_readme=True,
        summary="With `otel.instrument()`, a span takes {} times the SDK's CPU time.",
    ),
    *_span_rows("Export both, against a bare span", f"{_SPAN}, configure()", _SDK_SPAN),
    *_span_rows(
        "Export a declared span",
        "CPU time of a declared span, configure()",
        _SDK_SPAN,
        summary=_SPANS,
    ),
    *_span_rows(
        "Export a failing span",
        "CPU time of a failing span, configure()",
        "hand-written SDK span, histogram and log record",
        summary=_SPANS,
    ),
    *_span_rows(
        "Export a failing declared span",
        "CPU time of a failing declared span, configure()",
        "hand-written SDK span and log record",
        summary=_SPANS,
    ),
    Headline(
        "Skip an unsampled declared span",
        "CPU time of an unsampled declared span, configure()",
        _SDK_SPAN,
    ),
    Headline(
        "The same, through the OpenTelemetry API",
        "CPU time of an unsampled OpenTelemetry API span, configure()",
        _SDK_SPAN,
    ),
    Headline(
        "Export a `logging` line",
        "CPU time of a log line, configure()",
        _SDK_LOGGING,
        in_readme=True,
        summary=_LOGS,
    ),
    Headline(
        "Export a logged exception with 30 frames",
        "CPU time of a logged exception with 30 frames, configure()",
        _SDK_LOGGING,
        in_readme=True,
        summary=_LOGS,
    ),
    Headline(
        "Record an event as a log record",
        "event exported as a log record, configure()",
        "SDK Logger.emit()",
    ),
    Headline(
        "CPU time added to a FastAPI request",
        _REQUEST,
        _MANUAL_SDK,
        in_readme=True,
        summary="Instrumenting a FastAPI request adds {} times as much CPU time as the SDK does.",
    ),
    Headline(
        "The same, with the live page",
        "CPU time that configure() and the live page add to a request",
        _MANUAL_SDK,
    ),
    Headline(
        "CPU time to start and export one span",
        f"{_SCRIPT}, no catalog",
        _THREE_SIGNALS,
        in_readme=True,
        summary=_STARTUP,
    ),
    Headline(
        "The same, with a YAML catalog", f"{_SCRIPT}, YAML file", _THREE_SIGNALS, summary=_STARTUP
    ),
    Headline(
        "CPU time to start and serve one scrape",
        "CPU time until the first scrape of a service that only serves metrics",
        "prometheus_client",
        summary="Starting and serving one scrape takes {} times prometheus_client's CPU time.",
    ),
    Headline(
        "Scrape 8 workers with 2,000 series each",
        "scrape 8 busy workers with 2,000 series each",
        "prometheus_client, multiprocess mode",
        summary="Scraping 8 workers takes {} times as long as with prometheus_client.",
    ),
    Headline(
        "Synchronous Modbus TCP read, without telemetry",
        "sync read 1 mapping",
        "pymodbus with decoding",
        in_readme=True,
        summary="A synchronous Modbus read takes {} times as long as with pymodbus.",
    ),
    Headline(
        "Synchronous Modbus TCP read, with spans and metrics",
        "sync read 1 mapping with configure()",
        "raw pymodbus with hand-written OpenTelemetry",
        in_readme=True,
        summary=_TRACED_READS,
    ),
    Headline(
        "Synchronous Modbus TCP write",
        "sync write 1 mapping",
        "pymodbus with encoding",
        summary=_OTHER_REQUESTS,
    ),
    Headline(
        "Asynchronous Modbus TCP read, without telemetry", "async read 1 mapping", "raw pymodbus"
    ),
    Headline(
        "The same, if pymodbus also decodes",
        "async read 1 mapping",
        "pymodbus with decoding",
        summary=_OTHER_REQUESTS,
    ),
    Headline(
        "Asynchronous Modbus TCP read, with spans and metrics",
        "async read 1 mapping with configure()",
        "raw pymodbus with hand-written OpenTelemetry",
        summary=_TRACED_READS,
    ),
    Headline("CPU time of a blocking `send` between nodes", _BLOCKING_SEND, _ASYNC_API),
    Headline("The same, against pyzmq", _BLOCKING_SEND, _SYNC_PYZMQ, summary=_BLOCKING_NODES),
    Headline("CPU time of a blocking `call` between nodes", _BLOCKING_CALL, _ASYNC_API),
    Headline(
        "The same, against pyzmq's request", _BLOCKING_CALL, _SYNC_PYZMQ, summary=_BLOCKING_NODES
    ),
    Headline(
        "Latency of an asynchronous request between nodes",
        "request-reply latency (p50), 64 B",
        "pyzmq",
        summary="An asynchronous request between nodes takes {} times as long as with pyzmq.",
    ),
    Headline(
        "Time per request, with 64 in flight",
        "time per request with 64 concurrent requests, 64 B",
        "NATS",
    ),
    Headline(
        "Gateway's share of one core, polling 100 devices per second",
        f"{_GATEWAY}: CPU (% of one core)",
        "hand-written poller (pymodbus + OpenTelemetry SDK)",
    ),
    Headline("Its peak memory in a 30-second run", f"{_GATEWAY}: peak memory (RSS)", None),
)
