# SPDX-License-Identifier: Apache-2.0
"""Runs a seeded sequence of OpenTelemetry API calls, on the SDK's providers or on heliograph's.

    python api_workload.py sdk|heliograph SEED [--span-processor]

The data goes to `OTEL_EXPORTER_OTLP_ENDPOINT`. The output is a JSON object with the outcome of each
call, and the time after each metric collection.
"""

from __future__ import annotations

import enum
import inspect
import itertools
import json
import logging
import math
import sys
import time
from contextlib import suppress
from dataclasses import dataclass, field
from random import Random
from typing import Any

from opentelemetry import logs, metrics, propagate, trace
from opentelemetry.context import Context
from opentelemetry.sdk.trace import SpanProcessor
from opentelemetry.sdk.trace.id_generator import IdGenerator
from opentelemetry.trace import (
    Link,
    NonRecordingSpan,
    SpanContext,
    SpanKind,
    Status,
    StatusCode,
    TraceFlags,
    TraceState,
)

FIRST_TIMESTAMP_NS = 1_700_000_000 * 10**9
"""The explicit timestamps start here, and stay within one second of it."""
INSTRUMENT_COUNT = 60
COLLECTION_COUNT = 3
TRACES_PER_COLLECTION = 30
MAX_DEPTH = 3


class Color(enum.Enum):
    RED = "red"


class Level(enum.IntEnum):
    HIGH = 3


SCALARS = ["GET", "", "a longer text with ünïcödé", 0, 7, -3, 2**40, 1.5, -0.0, True, False]
COLLECTIONS = [
    *(["a", "b"], ("a", "b"), [1, 2], [], [1.5, 2.5], [True], ["x", None], [1, "x"]),
    {"k": 1, "m": {"n": [1]}},
]
UNUSUAL_VALUES = [None, b"\x00\xffbytes", Level.HIGH, Color.RED, math.inf]
SCOPES = [
    ("workload.unversioned", None, None, None),
    ("workload.versioned", "1.2", None, None),
    ("workload.schema", "1.2", "https://opentelemetry.io/schemas/1.30.0", None),
    ("workload.attributes", "", None, {"s": 1}),
]
RECORDING_METHODS = {
    "counter": "add",
    "up_down_counter": "add",
    "histogram": "record",
    "gauge": "set",
    "observable_counter": None,
    "observable_up_down_counter": None,
    "observable_gauge": None,
}
PLAIN_LABELS = ["GET", "POST", 200, 1.5, True]
# An instrument's name includes its kind of input, so that a difference can be attributed to that.
LABELS_BY_INPUT: dict[str, list[Any]] = {
    "plain": PLAIN_LABELS,
    "advisory": PLAIN_LABELS,
    "extreme": PLAIN_LABELS,
    "collections": COLLECTIONS,
    "none": [None, "x"],
    "bytes": [b"raw", b"\xff"],
    "enum": [Color.RED, Level.HIGH],
}


class SeededIds(IdGenerator):
    def __init__(self) -> None:
        self._span_ids = Random(1)
        self._trace_ids = Random(2)

    def generate_span_id(self) -> int:
        return self._span_ids.getrandbits(64) | 1

    def generate_trace_id(self) -> int:
        return self._trace_ids.getrandbits(128) | 1

    def is_trace_id_random(self) -> bool:
        return True


@dataclass
class Instrument:
    kind: str
    input: str
    api_object: Any = None
    observations: dict[str, metrics.Observation] = field(default_factory=dict)


class Workload:
    """The sequence of calls, which depends only on the seed."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.clock = itertools.count(FIRST_TIMESTAMP_NS, 1000)
        self.calls: list[tuple[str, Any]] = []
        self.collection_times: list[int] = []
        self.instruments: list[Instrument] = []

    def run(self) -> None:
        for number in range(INSTRUMENT_COUNT):
            self.create_instrument(number)
        for _ in range(COLLECTION_COUNT):
            for _ in range(TRACES_PER_COLLECTION):
                self.run_span(depth=0)
                for _ in range(4):
                    self.measure()
            self.collect()
        self.collect()  # an interval without measurements
        for provider in (
            trace.get_tracer_provider(),
            metrics.get_meter_provider(),
            logs.get_logger_provider(),
        ):
            self.shut_down(provider)

    def collect(self) -> None:
        provider: Any = metrics.get_meter_provider()
        assert provider.force_flush(120_000)
        self.collection_times.append(time.time_ns())

    def shut_down(self, provider: Any) -> None:
        sdk_class = next(
            base for base in type(provider).__mro__ if base.__module__.startswith("opentelemetry.")
        )
        has_timeout = "timeout_millis" in inspect.signature(vars(sdk_class)["shutdown"]).parameters
        self.call(provider, "shutdown", *([60_000] if has_timeout else []))

    def call(self, target: Any, method: str, *args: Any, **options: Any) -> Any:
        """Call a method, and record its result or the type of its exception."""
        try:
            result = getattr(target, method)(*args, **options)
        except Exception as failure:  # noqa: BLE001 - the exception is the outcome
            self.calls.append((method, f"raises {type(failure).__name__}"))
            return None
        self.calls.append((method, result if isinstance(result, bool) else None))
        return result

    # -- Arguments --------------------------------------------------------------------------------

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def key(self) -> str:
        return f"k{self.random.randrange(7)}"

    def value(self) -> Any:
        pools: list[list[Any]] = [SCALARS, SCALARS, SCALARS, COLLECTIONS, UNUSUAL_VALUES]
        return self.random.choice(self.random.choice(pools))

    def attributes(self, max_count: int = 5) -> Any:
        if self.chance(0.15):
            return None
        return {self.key(): self.value() for _ in range(self.random.randint(0, max_count))}

    def span_context(self) -> SpanContext:
        return SpanContext(
            trace_id=self.random.getrandbits(128) | 1,
            span_id=self.random.getrandbits(64) | 1,
            is_remote=self.chance(0.7),
            trace_flags=TraceFlags(self.random.choice([0, 1, 1, 3])),
            trace_state=TraceState([("vendor", "x1"), ("ot", "th:8")] * self.chance(0.5)),
        )

    def foreign_context(self) -> Context:
        return trace.set_span_in_context(NonRecordingSpan(self.span_context()))

    def raised_exception(self) -> Exception:
        exception = self.random.choice(
            [ValueError("bad"), KeyError("k"), OSError(2, "gone"), json.JSONDecodeError("m", "", 0)]
        )
        with suppress(Exception):
            raise exception
        return exception

    # -- Spans and log records --------------------------------------------------------------------

    def run_span(self, depth: int) -> None:
        tracer = trace.get_tracer_provider().get_tracer(*self.random.choice(SCOPES))
        options = {
            "kind": self.random.choice(list(SpanKind)),
            "attributes": self.attributes(),
            "start_time": next(self.clock),
            "record_exception": self.chance(0.8),
            "set_status_on_exception": self.chance(0.8),
        }
        if self.chance(0.3):
            options["context"] = self.random.choice([Context(), self.foreign_context()])
        if self.chance(0.3):
            count = self.random.randrange(3)
            options["links"] = [Link(self.span_context(), self.attributes()) for _ in range(count)]
        if self.chance(0.3):
            span = tracer.start_span("manual", **options)
            self.use_span(span, depth)
            self.call(span, "end", next(self.clock))
            if self.chance(0.3):
                self.use_span(span, MAX_DEPTH)
                self.call(span, "end", next(self.clock))
            return
        start: Any = self.random.choice([tracer.start_as_current_span, tracer.start_span])
        failure = self.random.choice([ValueError("boom"), KeyboardInterrupt(), GeneratorExit()])
        with suppress(type(failure)), start("block", **options) as span:
            self.use_span(span, depth)
            if self.chance(0.4):
                raise failure

    def use_span(self, span: trace.Span, depth: int) -> None:
        actions = [
            lambda: self.call(span, "set_attribute", self.key(), self.value()),
            lambda: self.call(span, "set_attributes", self.attributes() or {}),
            lambda: self.call(span, "add_event", "event", self.attributes(), next(self.clock)),
            lambda: self.call(span, "add_link", self.span_context(), self.attributes()),
            lambda: self.call(span, "update_name", "renamed"),
            lambda: self.call(span, "is_recording"),
            lambda: self.set_status(span),
            lambda: self.set_status(span),
            lambda: self.record_exception(span),
            lambda: self.inject(span),
            self.log,
            self.measure,
        ]
        if depth < MAX_DEPTH:
            actions.append(lambda: self.run_span(depth + 1))
        for _ in range(self.random.randrange(7)):
            self.random.choice(actions)()

    def set_status(self, span: trace.Span) -> None:
        code = self.random.choice([StatusCode.ERROR] * 4 + list(StatusCode))
        description = None
        if code is StatusCode.ERROR:
            description = self.random.choice([None, "first", "second"])
        if self.chance(0.5):
            self.call(span, "set_status", code, description)
        else:
            self.call(span, "set_status", Status(code, description))

    def record_exception(self, span: trace.Span) -> None:
        exception = self.raised_exception()
        attributes = self.attributes(max_count=1)
        self.call(
            span, "record_exception", exception, attributes, next(self.clock), self.chance(0.5)
        )

    def inject(self, span: trace.Span) -> None:
        carrier: dict[str, str] = {}
        propagate.inject(carrier, trace.set_span_in_context(span))
        self.calls.append(("inject", carrier))

    def log(self) -> None:
        logger = logs.get_logger_provider().get_logger(*self.random.choice(SCOPES))
        options = {
            "observed_timestamp": next(self.clock),
            "timestamp": self.random.choice([None, next(self.clock)]),
            # The SDK can't encode a plain enum member as a body, and would lose the whole batch.
            "body": self.random.choice([*SCALARS, *COLLECTIONS, None, b"bytes"]),
            "attributes": self.attributes(),
            "severity_number": self.random.choice([None, *logs.SeverityNumber]),
            "severity_text": self.random.choice([None, "WARN"]),
            "event_name": self.random.choice([None, "workload.happened"]),
        }
        if self.chance(0.2):
            options["context"] = self.foreign_context()
        if self.chance(0.3):
            self.call(logger, "emit", logs.LogRecord(**options))
        elif self.chance(0.2):
            self.call(logger, "emit", **options, exception=self.raised_exception())
        else:
            self.call(logger, "emit", **options)
        self.call(logger, "enabled", severity_number=logs.SeverityNumber.DEBUG)

    # -- Metrics ----------------------------------------------------------------------------------

    def create_instrument(self, number: int) -> None:
        meter = metrics.get_meter_provider().get_meter(*self.random.choice(SCOPES))
        instrument = Instrument(
            kind=self.random.choice(["histogram", *RECORDING_METHODS]),
            input=self.random.choice(["plain"] * 3 + list(LABELS_BY_INPUT)),
        )
        options: dict[str, Any] = {
            "unit": self.random.choice(["", "s", "By", "{item}"]),
            "description": self.random.choice(["", "What it is"]),
        }
        if instrument.input == "advisory":
            options["_attributes_advisory"] = ["k0"]
        if instrument.kind == "histogram" and self.chance(0.5):
            bounds = self.random.choice([[1, 10], [0.5], [0, 5, 100.0]])
            options["explicit_bucket_boundaries_advisory"] = bounds
        if RECORDING_METHODS[instrument.kind] is None:
            options["callbacks"] = [lambda _: list(instrument.observations.values())]
        name = f"{instrument.kind}.{instrument.input}.{self.random.choice('mM')}{number}"
        instrument.api_object = self.call(meter, f"create_{instrument.kind}", name, **options)
        self.instruments.append(instrument)

    def measure(self) -> None:
        instrument = self.random.choice(self.instruments)
        labels = {
            f"k{self.random.randrange(2)}": self.random.choice(LABELS_BY_INPUT[instrument.input])
            for _ in range(self.random.randrange(3))
        }
        value = self.random.choice([0, 1, 3, 10, 0.25, 7.5, 12000])
        if instrument.input == "extreme":
            value = self.random.choice([-1, -2.5, math.nan, math.inf, 2, 2**53 + 1])
        elif "up_down" in instrument.kind or "gauge" in instrument.kind:
            value *= self.random.choice([1, -1])
        if method := RECORDING_METHODS[instrument.kind]:
            self.call(
                instrument.api_object, method, value, labels or self.random.choice([None, {}])
            )
            return
        series = repr(sorted(labels.items()))
        previous = instrument.observations.get(series)
        if previous and instrument.kind == "observable_counter" and instrument.input != "extreme":
            value += previous.value
        instrument.observations[series] = metrics.Observation(value, labels)


def set_up_sdk() -> None:
    from opentelemetry.exporter.otlp.proto.http.log_exporter import OTLPLogExporter
    from opentelemetry.exporter.otlp.proto.http.metric_exporter import OTLPMetricExporter
    from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
    from opentelemetry.sdk.logs import LoggerProvider
    from opentelemetry.sdk.logs.export import BatchLogRecordProcessor
    from opentelemetry.sdk.metrics import MeterProvider
    from opentelemetry.sdk.metrics.export import PeriodicExportingMetricReader
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.sdk.trace.export import BatchSpanProcessor

    tracer_provider = TracerProvider(id_generator=SeededIds())
    tracer_provider.add_span_processor(BatchSpanProcessor(OTLPSpanExporter()))
    trace.set_tracer_provider(tracer_provider)

    reader = PeriodicExportingMetricReader(OTLPMetricExporter())
    metrics.set_meter_provider(MeterProvider([reader]))

    logger_provider = LoggerProvider()
    logger_provider.add_log_record_processor(BatchLogRecordProcessor(OTLPLogExporter()))
    logs.set_logger_provider(logger_provider)


def main(implementation: str, seed: str, *flags: str) -> None:
    logging.disable()  # both implementations warn about the invalid values
    if implementation == "sdk":
        set_up_sdk()
    else:
        from heliograph import otel
        from heliograph.otel._backends import pipeline_metrics

        # A newly elected worker exports immediately, concurrently with the next measurements.
        pipeline_metrics._ELECTION_INTERVAL_S = 3600.0
        otel.configure(auto_instrument=True, catalogs="heliograph", id_generator=SeededIds())
    if "--span-processor" in flags:
        provider: Any = trace.get_tracer_provider()
        provider.add_span_processor(SpanProcessor())
    workload = Workload(int(seed))
    workload.run()
    json.dump({"calls": workload.calls, "collection_times": workload.collection_times}, sys.stdout)


if __name__ == "__main__":
    main(*sys.argv[1:])
