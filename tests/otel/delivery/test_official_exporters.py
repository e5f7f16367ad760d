# SPDX-License-Identifier: Apache-2.0
"""Both built-in catalogs pass through OpenTelemetry's own exporters, also in child processes."""

from __future__ import annotations

import json
from collections import Counter, defaultdict
from pathlib import Path

import pytest
from opentelemetry import trace

from heliograph.catalog import load
from tests.otel.delivery.official_exporters import CATALOGS, emit_both_catalogs, otlp_factories
from tests.otel.delivery.weaver_conformance import RegistryChecker
from tests.support.collectors import FakeCollector, Rotel
from tests.support.exporting import exporting, run_script
from tests.support.sdk_exporters import install_exporter

ROOT = Path(__file__).parents[3]
PROTOCOLS = ["http/protobuf", "grpc"]
WITH_CHILD = """
import multiprocessing, os, sys
from functools import partial
import heliograph
from heliograph import otel
from tests.otel.delivery.official_exporters import *

def create_console(signal):
    out = open(f"{target}/{signal}-{os.getpid()}.jsonl", "w")
    return exporter_class(signal, "console")(out=out, formatter=lambda x: x.to_json(None) + "\\n")

kind, target, method, form = sys.argv[1:]
if kind == "console":
    exporters = {signal: partial(create_console, signal) for signal in SIGNALS}
else:
    exporters = otlp_factories(kind, target)
if form == "instance":
    exporters = {signal: create() for signal, create in exporters.items()}
bridge = otel.configure("none", exporters=exporters, catalogs=CATALOGS, exit_timeout=60, delay=600)
emit_both_catalogs()
assert bridge.flush(60)
child = multiprocessing.get_context(method).Process(target=emit_both_catalogs)
child.start()
child.join()
assert child.exitcode == 0
assert bridge.shutdown(60)
print(os.getpid(), child.pid)
"""


def assert_both_catalogs_arrived(collector: FakeCollector, *, processes: int) -> None:
    received = defaultdict(lambda: {"spans": [], "metrics": [], "logs": []})
    for kind in ("spans", "metrics", "logs"):
        for item in getattr(collector, kind):
            instance = item.source.resource["service.instance.id"]
            received[instance, item.source.scope.name][kind].append(item)

    assert Counter(catalog for _, catalog in received) == dict.fromkeys(CATALOGS, processes)
    for (_, catalog), items in received.items():
        assert RegistryChecker(*load(catalog).documents).check(**items) == []


@pytest.mark.medium
@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_both_catalogs_reach_a_real_collector(collector, tmp_path, protocol):
    with Rotel(collector.http, "http", tmp_path) as rotel:
        exporters = otlp_factories(protocol, rotel.endpoint(protocol))
        with exporting("none", CATALOGS, exporters=exporters) as app:
            emit_both_catalogs(app.telemetry)
        rotel.stop()

    assert_both_catalogs_arrived(collector, processes=1)


@pytest.mark.medium
@pytest.mark.parametrize(
    ("signal", "items", "exponential"),
    [
        ("traces", "spans", False),
        ("logs", "logs", False),
        ("metrics", "metrics", False),
        ("metrics", "metrics", True),
    ],
)
def test_official_exporter_sends_the_same_data_as_the_builtin_client(
    collector, tmp_path, monkeypatch, signal, items, exponential
):
    monkeypatch.setenv(f"OTEL_{signal.upper()}_EXPORTER", "otlp,vendor")
    remote = trace.SpanContext(1, 2, True, trace.TraceFlags(1), trace.TraceState([("a", "b")]))
    with FakeCollector() as second:
        install_exporter(otlp_factories("http", second.http)[signal], tmp_path, monkeypatch)
        with (
            exporting(
                collector, CATALOGS, exponential_histograms=exponential, record_exceptions=True
            ) as app,
            trace.use_span(trace.NonRecordingSpan(remote)),
            app.telemetry.span("modboss.read"),
        ):
            trace.get_current_span().add_link(remote, {"reason": "retry"})
            emit_both_catalogs(app.telemetry)

    assert getattr(second, items) == getattr(collector, items) != []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("protocol", "method", "form"),
    [
        ("http/protobuf", "fork", "factory"),
        ("http/protobuf", "fork", "instance"),
        ("http/protobuf", "spawn", "factory"),
        ("grpc", "fork", "factory"),
    ],
)
def test_child_process_reaches_a_real_collector(collector, tmp_path, protocol, method, form):
    with Rotel(collector.http, "http", tmp_path) as rotel:
        arguments = (protocol, rotel.endpoint(protocol), method, form)
        run_script(WITH_CHILD, *arguments, cwd=ROOT, GRPC_ENABLE_FORK_SUPPORT="1")
        rotel.stop()

    assert_both_catalogs_arrived(collector, processes=2)
    assert len({span.span_id for span in collector.spans}) == len(collector.spans)


@pytest.mark.thorough
def test_forked_child_has_its_own_console_exporters(collector, tmp_path):
    with exporting(collector, CATALOGS) as app:
        emit_both_catalogs(app.telemetry)
    output = run_script(WITH_CHILD, "console", tmp_path, "fork", "factory", cwd=ROOT).stdout

    def read(signal, pid):
        return map(json.loads, (tmp_path / f"{signal}-{pid}.jsonl").read_text("utf-8").splitlines())

    parent, child = output.split()
    for pid in (parent, child):
        spans = Counter(span["name"] for span in read("traces", pid))
        logs = Counter(log["event_name"] for log in read("logs", pid))
        metrics = {
            metric["name"]
            for batch in read("metrics", pid)
            for resource in batch["resource_metrics"]
            for scope in resource["scope_metrics"]
            for metric in scope["metrics"]
        }
        assert spans == Counter(span.name for span in collector.spans)
        assert logs == Counter(log.event_name for log in collector.logs)
        assert metrics == {metric.name for metric in collector.metrics}
