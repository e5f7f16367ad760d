# SPDX-License-Identifier: Apache-2.0
"""Bridges that export the same operations each produce complete traces."""

from __future__ import annotations

import contextvars
import sys

import pytest
from opentelemetry import trace

import heliograph
from heliograph import otel
from heliograph.web._metrics_endpoint import show_metrics
from heliograph.web._routes import WebRequest
from tests.support.bakery import bakery_catalog
from tests.support.collectors import FakeCollector
from tests.support.exporting import exporting

MILL_YAML = """
catalog: mill
version: 1.0.0
brief: A mill
events:
  mill.jammed: {brief: The mill has jammed}
metrics:
  mill.jams: {brief: Jams, instrument: counter, event: mill.jammed}
"""


@pytest.fixture
def second_collector():
    with FakeCollector() as collector:
        yield collector


def exporting_spans(collector, telemetry, **options):
    options |= {"telemetry": telemetry, "signals": ["traces", "logs"], "undeclared": "export"}
    return exporting(collector, bakery_catalog(), **options)


@pytest.mark.parametrize("names", [("bakery.serve", "bakery.knead"), ("job.run", "job.step")])
def test_both_collectors_receive_the_same_trace(collector, second_collector, telemetry, names):
    outer_name, inner_name = names
    with exporting_spans(collector, telemetry), exporting_spans(second_collector, telemetry):
        with telemetry.span(outer_name), telemetry.span(inner_name):
            telemetry.execute("bakery.door.opened", {"count": 1})
        assert trace.get_current_span() is trace.INVALID_SPAN

    for receiver in collector, second_collector:
        outer = receiver.span(outer_name)
        inner = receiver.span(inner_name)
        assert not outer.parent_id
        assert (inner.trace_id, inner.parent_id) == (outer.trace_id, outer.span_id)
        assert receiver.log("bakery.door.opened").span_id == inner.span_id


@pytest.mark.medium
@pytest.mark.parametrize("sampling_first", [True, False])
def test_sampler_does_not_affect_the_other_bridge(
    collector, second_collector, telemetry, sampling_first
):
    first = exporting_spans(collector, telemetry)
    second = exporting_spans(second_collector, telemetry, sampler="parentbased_always_off")
    if sampling_first:
        first, second = second, first
    with first, second, telemetry.span("bakery.serve"), telemetry.span("bakery.knead"):
        pass

    assert collector.span("bakery.knead").parent_id == collector.span("bakery.serve").span_id
    assert second_collector.spans == []


@pytest.mark.medium
def test_request_fields_and_late_tasks_reach_both_bridges(collector, second_collector, telemetry):
    def knead():
        with telemetry.span("bakery.knead"):
            pass

    with exporting_spans(collector, telemetry), exporting_spans(second_collector, telemetry):
        with telemetry.span("bakery.serve"):
            task = contextvars.copy_context()
            task.run(heliograph.bind, tenant="acme")
        task.run(knead)
        assert not heliograph.bound()

    for receiver in collector, second_collector:
        request = receiver.span("bakery.serve")
        assert request.attributes["tenant"] == "acme"
        assert receiver.span("bakery.knead").parent_id == request.span_id


@pytest.mark.medium
def test_application_provider_gets_complete_traces_as_the_second_bridge(
    collector, application, telemetry
):
    with (
        exporting_spans(collector, telemetry),
        otel.instrument(bakery_catalog(), telemetry=telemetry, **application.providers()),
        telemetry.span("bakery.serve"),
        telemetry.span("bakery.knead"),
    ):
        pass

    inner, outer = application.spans.get_finished_spans()
    assert (outer.parent, inner.parent) == (None, outer.context)
    assert collector.span("bakery.knead").parent_id == collector.span("bakery.serve").span_id


@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no multiprocess metrics")
@pytest.mark.medium
def test_bridges_with_one_multiprocess_directory_count_each_event_once(
    collector, second_collector, telemetry, tmp_path, caplog
):
    options = {"telemetry": telemetry, "undeclared": "export", "multiprocess_dir": tmp_path}
    with (
        exporting(collector, bakery_catalog(), **options),
        exporting(second_collector, bakery_catalog(), **options),
        telemetry.span("job.run"),
    ):
        pass

    for receiver in collector, second_collector:
        assert [point.count for point in receiver.metric("job.run.duration").points] == [1]
    assert "a different multiprocess_dir" in caplog.text


@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no multiprocess metrics")
@pytest.mark.medium
@pytest.mark.parametrize("shared", [(True, True), (True, False), (False, True)], ids=str)
def test_scrape_has_one_series_for_a_shared_total_and_its_copy(
    shared, collector, second_collector, telemetry, tmp_path
):
    first, second = (tmp_path if is_shared else None for is_shared in shared)
    with (
        exporting(collector, MILL_YAML, telemetry=telemetry, multiprocess_dir=first),
        exporting(second_collector, MILL_YAML, telemetry=telemetry, multiprocess_dir=second),
    ):
        telemetry.execute("mill.jammed", {})
        text = show_metrics(WebRequest("GET", "", headers={})).body.decode()

    samples = [line for line in text.splitlines() if line.startswith("mill_jams_total")]
    assert samples == ['mill_jams_total{otel_scope_name="mill"} 1']
