# SPDX-License-Identifier: Apache-2.0
"""A handle's shortcut bypasses a bridge's other handlers only while those have nothing to do."""

from __future__ import annotations

import threading
from contextlib import closing
from enum import Enum
from types import SimpleNamespace

import pytest
from opentelemetry.sdk.metrics.export import MetricExporter, MetricExportResult

import heliograph
from heliograph import Error, Ok, metrics, otel
from heliograph._core import declared_catalogs
from heliograph.catalog._redaction.sensitive_values import sensitive_texts
from heliograph.web._history import History
from heliograph.web._history.recorder import Recorder
from tests.support.exporting import run_script
from tests.support.mill import generated_calls, import_mill
from tests.support.processes import REPOSITORY
from tests.support.scraping import scrape
from tests.support.timeouts import WAIT_TIMEOUT_S


@pytest.fixture
def mill():
    yield import_mill()
    declared_catalogs.declared.clear()


def grind(mill, grain="rye", **fields):
    mill.GROUND(weight=1, grain=grain, **fields)


def run_job(mill, grain="rye", **fields):
    with mill.JOB(grain=grain, **fields):
        pass


@pytest.mark.parametrize("fields", [{}, {"result": Ok(1)}])
def test_log_event_and_span_without_a_receiver_take_a_shortcut(mill, fields):
    with otel.configure("none"):
        assert generated_calls(lambda: grind(mill, **fields)) == ["emit"]
        assert generated_calls(lambda: run_job(mill, **fields)) == ["stop"]


@pytest.mark.parametrize(
    ("name", "is_replacement"), [("kiln.firing.duration", True), ("kiln.time", False)]
)
def test_undeclared_span_takes_a_shortcut_if_a_definition_replaces_its_histogram(
    telemetry, name, is_replacement
):
    firing = telemetry.spanning("kiln.firing")
    duration = metrics.histogram(name, event=firing, measurement="duration", unit="s")

    def fire():
        with firing():
            pass

    with otel.configure("none", metrics=[duration], undeclared="export", telemetry=telemetry):
        assert (generated_calls(fire) == ["stop"]) is is_replacement
        assert scrape("kiln_firing_duration_seconds_count") == {
            "kiln_firing_duration_seconds_count": 3
        }


def test_undeclared_span_with_a_shortcut_reaches_a_later_live_page(telemetry, tmp_path):
    firing = telemetry.spanning("kiln.firing")
    duration = metrics.histogram("kiln.firing.duration", event=firing, unit="s")
    history = History(tmp_path / "page.sqlite")

    def fire():
        with firing():
            pass

    with otel.configure("none", metrics=[duration], undeclared="export", telemetry=telemetry):
        assert generated_calls(fire) == ["stop"]
        with closing(Recorder(history)):
            fire()

    traces = history.latest(0, {"traces": 100, "kept": 0, "logs": 0, "series": 0})["traces"]
    assert [summary["name"] for summary in traces] == ["kiln.firing"]


@pytest.mark.security
@pytest.mark.parametrize("emit", [grind, run_job])
def test_failed_result_still_keeps_sensitive_bound_values(mill, emit):
    heliograph.declare_policy({"sensitive_context": ["combination"]})
    error = ValueError("not 17-42-99")
    with otel.configure("none"), heliograph.bind(combination="17-42-99"):
        generated_calls(lambda: emit(mill))
        emit(mill, result=Error(error))

    assert "17-42-99" in sensitive_texts(error)


@pytest.mark.parametrize("has_continued_a_trace", [False, True])
def test_live_page_gets_the_next_log_event(mill, tmp_path, has_continued_a_trace):
    history = History(tmp_path / "page.sqlite")
    with otel.configure("none"):
        if has_continued_a_trace:  # which ends the standby of spans
            headers = {"traceparent": f"00-{'1' * 32}-{'2' * 16}-01"}
            with heliograph.default().propagator.extract(headers):
                run_job(mill)
        assert generated_calls(lambda: grind(mill)) == ["emit"]

        with closing(Recorder(history)):
            grind(mill)

    logs = history.latest(0, {"traces": 0, "kept": 0, "logs": 100, "series": 0})["logs"]
    assert [record["name"] for _, record in logs] == ["mill.ground"]


ADDING_PROCESSORS = """
import sys
from opentelemetry import _logs, trace
from opentelemetry.sdk.logs.export import InMemoryLogRecordExporter, SimpleLogRecordProcessor
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from heliograph import otel
from tests.support.mill import generated_calls, import_mill

def emit():
    mill.GROUND(weight=1, grain="rye")
    with mill.JOB(grain="rye"):
        pass

mill = import_mill()
otel.configure("none", auto_instrument=True)
print(*generated_calls(emit))
spans = InMemorySpanExporter()
logs = InMemoryLogRecordExporter()
if sys.argv[1] == "traces":
    trace.get_tracer_provider().add_span_processor(SimpleSpanProcessor(spans))
else:
    _logs.get_logger_provider().add_log_record_processor(SimpleLogRecordProcessor(logs))
emit()
otel.configure("none", auto_instrument=True, service_name="another")
emit()
print(*[span.name for span in spans.get_finished_spans()])
print(*[log.log_record.event_name for log in logs.get_finished_logs() if log.log_record.event_name])
"""


@pytest.mark.thorough
@pytest.mark.parametrize(("signal", "name"), [("traces", "mill.job"), ("logs", "mill.ground")])
def test_processor_that_is_added_later_gets_the_next_event(signal, name):
    output = run_script(ADDING_PROCESSORS, signal, cwd=REPOSITORY).stdout

    assert output.split() == ["emit", "stop", name, name]


class CountingExporter(MetricExporter):
    """Keeps the highest total that has been exported for one metric."""

    def __init__(self, name):
        super().__init__()
        self.name = name
        self.count = 0

    def export(self, metrics_data, *_, **__):
        for scope in metrics_data.resource_metrics[0].scope_metrics:
            for metric in scope.metrics:
                if metric.name == self.name:
                    for point in metric.data.data_points:
                        total = point.count if hasattr(point, "count") else point.value
                        self.count = max(self.count, total)
        return MetricExportResult.SUCCESS

    def force_flush(self, *_, **__):
        return True

    def shutdown(self, *_, **__):
        pass


@pytest.mark.medium
@pytest.mark.parametrize(("emit", "name"), [(grind, "mill.runs"), (run_job, "mill.job.duration")])
def test_replaced_bridge_exports_the_event_that_a_shortcut_is_recording(
    mill, monkeypatch, emit, name
):
    is_in_flight = threading.Event()
    may_finish = threading.Event()

    class Slow(Enum):
        RYE = "rye"

        @property
        def value(self):
            is_in_flight.set()
            may_finish.wait(WAIT_TIMEOUT_S)
            return "rye"

    def finish_while_the_bridge_waits(_seconds):
        may_finish.set()
        thread.join()

    def configure(service_name, exporter):
        exporters = {"metrics": exporter}
        return otel.configure(
            "none", service_name=service_name, signals=["metrics"], exporters=exporters
        )

    old = CountingExporter(name)
    configure("old", old)
    assert generated_calls(lambda: emit(mill)) in (["emit"], ["stop"])
    thread = threading.Thread(target=emit, args=[mill, Slow.RYE])
    thread.start()
    assert is_in_flight.wait(WAIT_TIMEOUT_S)
    clock = SimpleNamespace(monotonic=lambda: 0, sleep=finish_while_the_bridge_waits)
    monkeypatch.setattr("heliograph.otel._process.grace_period.time", clock)
    configure("new", CountingExporter(name)).shutdown()
    may_finish.set()

    assert old.count == 4
