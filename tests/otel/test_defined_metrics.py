# SPDX-License-Identifier: Apache-2.0
"""Metrics that are defined in code, and exported with `metrics=`."""

from __future__ import annotations

import logging
import sys

import pytest
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader

import heliograph
from heliograph import metrics, otel
from heliograph.catalog import Catalog, load_text
from tests.support.exporting import exporting, run_script
from tests.support.scraping import parse_samples, scrape, scrape_text

MILL = """
catalog: mill
version: 1.0.0
brief: A mill
fields:
  grain: {type: string, brief: Grain}
  farmer: {type: string, brief: Farmer, sensitivity: sensitive}
events:
  mill.jammed: {brief: The mill jammed, metadata: ["grain?", "farmer?"]}
metrics:
  mill.jams: {brief: Jams, instrument: counter, event: mill.jammed}
"""
posix_only = pytest.mark.skipif(sys.platform == "win32", reason="needs multiprocess metrics")


def is_urgent(metadata):
    return metadata.get("urgent", False)


def orders(**options):
    return metrics.counter("depot.orders", event="depot.ordered", **options)


def pack_duration(**options):
    span = heliograph.Span("depot.pack")
    return metrics.histogram("depot.pack.duration", event=span, unit="s", **options)


def warnings_of(caplog):
    return [record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING]


@pytest.mark.parametrize("shared", [False, pytest.param(True, marks=posix_only)])
def test_definition_is_exported_and_scraped(collector, tmp_path, shared):
    options = {"multiprocess_dir": tmp_path / "m"} if shared else {}
    with exporting(collector, metrics=[orders(tags=["country"])], **options) as app:
        app.telemetry.execute("depot.ordered", {}, {"country": "de"})
        assert scrape("depot_") == {'depot_orders_total{country="de"}': 1}

    [point] = collector.metric("depot.orders").points
    assert (point.attributes, point.value) == ({"country": "de"}, 1)


@pytest.mark.parametrize("shared", [False, pytest.param(True, marks=posix_only)])
def test_definition_is_scraped_but_not_exported_if_signals_omits_metrics(
    collector, tmp_path, shared
):
    options = {"multiprocess_dir": tmp_path / "m"} if shared else {}
    with exporting(collector, metrics=[orders()], signals=["traces"], **options) as app:
        with app.telemetry.span("depot.pack"):
            app.telemetry.execute("depot.ordered", {})
        assert scrape("depot_orders") == {"depot_orders_total": 1}

    assert [span.name for span in collector.spans] == ["depot.pack"]
    assert collector.metrics == []


def test_single_definition_and_generator_are_accepted(collector):
    for argument in orders(), (definition for definition in [orders()]):
        with exporting(collector, metrics=argument) as app:
            app.telemetry.execute("depot.ordered", {})
            assert scrape("depot_") == {"depot_orders_total": 1}


def test_definition_on_a_declared_event_leaves_its_log_record_and_metrics(collector):
    by_grain = metrics.counter("mill.grain.jams", event="mill.jammed", tags=["grain"])
    with exporting(collector, MILL, metrics=[by_grain]) as app:
        app.telemetry.execute("mill.jammed", {}, {"grain": "rye"})

    assert collector.log("mill.jammed").attributes == {"mill.grain": "rye"}
    assert collector.metric("mill.jams").points[0].value == 1
    assert collector.metric("mill.grain.jams").points[0].value == 1


@pytest.mark.security
def test_sensitive_field_does_not_become_a_tag(collector):
    by_farmer = metrics.counter("mill.farmer.jams", event="mill.jammed", tags=["farmer"])
    with exporting(collector, MILL, metrics=[by_farmer]) as app:
        app.telemetry.execute("mill.jammed", {}, {"farmer": "ann"})
        assert scrape("mill_farmer") == {"mill_farmer_jams_total": 1}

    assert collector.metric("mill.farmer.jams").points[0].attributes == {}


def test_sum_is_a_double_whatever_its_first_values_are(collector):
    with exporting(collector, metrics=[metrics.sum("depot.sent.postage")]) as app:
        app.telemetry.execute("depot.sent", {"postage": 2})

    assert type(collector.metric("depot.sent.postage").points[0].value) is float


def test_exponential_histograms_applies_unless_a_bound_is_negative(collector):
    definitions = [
        metrics.histogram("depot.sent.weight", buckets=[1, 5]),
        metrics.histogram("depot.sent.delay", buckets=[-1, 5]),
    ]
    with exporting(collector, metrics=definitions, exponential_histograms=True) as app:
        app.telemetry.execute("depot.sent", {"weight": 2, "delay": -3})

    assert collector.metric("depot.sent.weight").points[0].scale > 0
    assert collector.metric("depot.sent.delay").points[0].bounds == (-1, 5)


def test_definition_replaces_the_histogram_of_an_undeclared_span(collector, telemetry):
    definition = pack_duration(buckets=[7, 70])
    with (
        exporting(collector, metrics=[definition], telemetry=telemetry),
        telemetry.span("depot.pack"),
    ):
        pass

    [metric] = [metric for metric in collector.metrics if metric.name == "depot.pack.duration"]
    [point] = metric.points
    assert (point.bounds, point.bucket_counts) == ((7, 70), (1, 0, 0))
    assert collector.span("depot.pack")


def test_definition_with_the_prometheus_name_of_a_spans_histogram_replaces_it(collector):
    definition = metrics.summary(
        "depot_pack_duration_seconds",
        event=heliograph.Span("depot.pack"),
        measurement="duration",
        unit="s",
    )
    with exporting(collector, metrics=[definition]) as app:
        with app.telemetry.span("depot.pack"):
            pass

        assert scrape("depot_")["depot_pack_duration_seconds_count"] == 1


def test_exemplar_refers_to_the_undeclared_span_that_it_measures(collector, telemetry):
    with exporting(collector, metrics=[pack_duration()], telemetry=telemetry):
        with telemetry.span("depot.ship"), telemetry.span("depot.pack"):
            pass
        text = scrape_text(openmetrics=True)

    [line] = [line for line in text.splitlines() if line.startswith("depot_pack") and "#" in line]
    assert f'span_id="{collector.span("depot.pack").span_id}"' in line


@pytest.mark.parametrize("catalogs", [None, MILL])
@pytest.mark.parametrize("event", ["depot.ordered", "depot.belt.stop"])
def test_recorded_plain_event_is_neither_logged_nor_reported(collector, caplog, catalogs, event):
    definitions = [
        metrics.counter("depot.events", event=event),
        metrics.last_value("depot.bin.level", unit="kg", tags=["bin"], ended_by="depot.closed"),
    ]
    with exporting(collector, catalogs, metrics=definitions) as app:
        for _ in range(2):
            app.telemetry.execute(event, {}, {"customer": "ann"})
            app.telemetry.execute("depot.closed", {}, {"bin": "north"})

    assert collector.metric("depot.events").points[0].value == 2
    assert collector.logs == []
    assert warnings_of(caplog) == []


@pytest.mark.parametrize(("options", "count"), [({"undeclared": "drop"}, 0), ({}, 1)])
def test_recorded_span_is_reported_unless_it_is_dropped_on_purpose(
    collector, caplog, options, count
):
    with (
        exporting(collector, MILL, metrics=[pack_duration()], **options) as app,
        app.telemetry.span("depot.pack"),
    ):
        pass

    assert collector.metric("depot.pack.duration").points[0].count == 1
    assert collector.spans == []
    assert len(warnings_of(caplog)) == count


def test_recorded_event_is_not_logged_while_metrics_are_off(collector):
    with exporting(collector, metrics=[orders()], signals=["logs"]) as app:
        app.telemetry.execute("depot.ordered", {}, {"customer": "ann"})

    assert collector.logs == []


def test_other_undeclared_event_of_the_namespace_is_still_logged(collector):
    with exporting(collector, metrics=[orders()]) as app:
        app.telemetry.execute("depot.opened", {})

    assert collector.log("depot.opened")


@pytest.mark.parametrize(
    ("definitions", "term"),
    [
        (["depot.orders"], "'depot.orders'"),
        ("depot.orders", "'depot.orders'"),
        ([metrics.counter], "pass definitions"),
        ([orders(), orders(tags=["country"])], "twice"),
        ([metrics.counter("mill.jams", event="mill.jammed")], "catalog 'mill'"),
        ([metrics.counter("Mill.Jams", event="mill.jammed")], "catalog 'mill'"),
        ([metrics.counter("mill_jams_total", event="mill.jammed")], "catalog 'mill'"),
        ([orders(), metrics.counter("depot_orders", event="depot.ordered")], "twice"),
    ],
)
@pytest.mark.parametrize("setup", [otel.configure, otel.instrument])
def test_invalid_or_clashing_item_is_a_configuration_error(telemetry, setup, definitions, term):
    with pytest.raises(otel.ConfigurationError, match=term):
        setup(catalogs=Catalog([load_text(MILL)]), metrics=definitions, telemetry=telemetry)

    assert telemetry.list_handlers() == []


def test_catalog_that_is_added_later_yields_its_clashing_metric(collector, caplog):
    jams = metrics.counter("mill.jams", event="mill.jammed")
    with exporting(collector, metrics=[jams]) as app:
        app.bridge.add(load_text(MILL))
        app.telemetry.execute("mill.jammed", {})

    assert len([metric for metric in collector.metrics if metric.name == "mill.jams"]) == 1
    assert len([log for log in collector.logs if log.event_name == "mill.jammed"]) == 1
    [warning] = warnings_of(caplog)
    assert "metrics=" in warning


def test_equal_definitions_are_the_same_settings(collector, start_export):
    first = start_export(collector, metrics=[orders(keep=is_urgent), metrics.sum("depot.sent.kg")])
    second = start_export(collector, metrics=[metrics.sum("depot.sent.kg"), orders(keep=is_urgent)])
    third = start_export(collector, metrics=[orders(drop=is_urgent), metrics.sum("depot.sent.kg")])

    assert first is second
    assert third is not first


def test_set_of_values_is_the_same_setting_in_any_order(collector, start_export):
    # These numbers collide in a small set, which then keeps the order of insertion.
    first = start_export(collector, metrics=[orders(keep={"gate": set(range(0, 9, 8))})])
    second = start_export(collector, metrics=[orders(keep={"gate": set(range(8, -1, -8))})])

    assert first is second


def test_replacement_names_the_definitions_that_it_omits(collector, start_export, caplog):
    start_export(collector, metrics=[orders(), metrics.sum("depot.sent.kg")])
    start_export(collector, metrics=[orders(tags=["country"])])

    assert "omits depot.sent.kg, so" in caplog.text


def test_second_bridge_may_not_send_a_definition_twice(collector, start_export):
    start_export(collector, MILL, metrics=[orders()])

    with pytest.raises(otel.ConfigurationError, match=r"depot\.orders"):
        start_export(collector, "modboss", metrics=[orders()])


def test_bridge_series_wins_over_an_earlier_aggregate(collector, telemetry):
    with metrics.Aggregate([orders()], telemetry=telemetry):
        telemetry.execute("depot.ordered", {})
        with exporting(collector, metrics=[orders()], telemetry=telemetry):
            telemetry.execute("depot.ordered", {})

            assert scrape("depot_") == {"depot_orders_total": 1}


def test_instrument_feeds_definitions_to_the_provider(telemetry):
    reader = InMemoryMetricReader()
    with otel.instrument(
        meter_provider=MeterProvider(metric_readers=[reader], shutdown_on_exit=False),
        signals=["metrics"],
        metrics=[orders(), pack_duration(buckets=[7])],
        telemetry=telemetry,
    ):
        with telemetry.span("depot.pack"):
            telemetry.execute("depot.ordered", {})
        [resource] = reader.get_metrics_data().resource_metrics

    exported = [metric for scope in resource.scope_metrics for metric in scope.metrics]
    count, duration = sorted(
        (metric for metric in exported if metric.name.startswith("depot.")),
        key=lambda metric: metric.name,
    )
    assert count.data.data_points[0].value == 1
    assert tuple(duration.data.data_points[0].bucket_counts) == (1, 0)


SPAWNING = """
import multiprocessing, operator, sys
import heliograph
from heliograph import metrics, otel, web

def named(metadata):
    return True

def configure():
    functions = {"named": named, "lambda": lambda _: True, "object": operator.itemgetter("grain")}
    otel.configure("none", service_name="mill", catalogs=["mill.yaml", "heliograph"], metrics=[
        metrics.counter("mill.plain", event="mill.jammed"),
        metrics.counter("mill.kept", event="depot.sent", keep=functions[sys.argv[1]]),
    ])

def job():
    heliograph.execute("mill.jammed", {})
    heliograph.execute("depot.sent", {}, {"grain": "rye"})

if sys.argv[2] == "import":
    configure()
if __name__ == "__main__":
    if sys.argv[2] == "main":
        configure()
    child = multiprocessing.get_context("spawn").Process(target=job)
    child.start()
    child.join()
    request = {"REQUEST_METHOD": "GET", "PATH_INFO": "/metrics"}
    print(b"".join(web.wsgi()(request, lambda *_: None)).decode())
"""


def run_spawning(directory, function, place):
    (directory / "mill.yaml").write_text(MILL)
    (directory / "mill.py").write_text(SPAWNING)
    shared = str(directory / "m")
    completed = run_script(
        directory / "mill.py", function, place, cwd=directory, HELIOGRAPH_MULTIPROCESS_DIR=shared
    )
    return parse_samples(completed.stdout, "mill_"), completed.stderr


@posix_only
@pytest.mark.thorough
@pytest.mark.parametrize(
    ("function", "place"), [("named", "main"), ("lambda", "import"), ("object", "import")]
)
def test_spawned_child_records_definitions_with_functions(tmp_path, function, place):
    samples, log = run_spawning(tmp_path, function, place)

    assert samples == {"mill_jams_total": 1, "mill_plain_total": 1, "mill_kept_total": 1}
    assert log == ""


@posix_only
@pytest.mark.thorough
def test_spawned_child_warns_of_a_lambda_and_records_the_rest(tmp_path):
    samples, log = run_spawning(tmp_path, "lambda", "main")

    assert samples == {"mill_jams_total": 1, "mill_plain_total": 1, "mill_kept_total": 0}
    [warning] = log.splitlines()
    assert "mill.kept" in warning


DISPATCHING = """
import multiprocessing
from heliograph import metrics, otel

context = multiprocessing.get_context("spawn")

class Dispatcher:
    def __init__(self):
        self.results = context.Queue()

    def backlog(self, measurements):
        return self.results.qsize()

def job(results):
    results.put("done")

dispatcher = Dispatcher()
backlog = metrics.last_value("depot.backlog", measurement=dispatcher.backlog)
otel.configure("none", metrics=[backlog])
if __name__ == "__main__":
    child = context.Process(target=job, args=[dispatcher.results])
    child.start()
    child.join()
    print(dispatcher.results.get_nowait())
"""


@pytest.mark.thorough
def test_definition_that_refers_to_a_queue_leaves_it_usable_in_a_spawned_child(tmp_path):
    (tmp_path / "depot.py").write_text(DISPATCHING)

    completed = run_script(tmp_path / "depot.py", cwd=tmp_path)

    assert (completed.stdout, completed.stderr) == ("done\n", "")


def write_typed_module(directory, catalog):
    (directory / "mill.yaml").write_text(catalog)
    generate = "from heliograph._cli import main; main()"
    module = run_script(generate, "catalog", "python", "mill.yaml", cwd=directory).stdout
    (directory / "mill_events.py").write_text(module)


COUNTING_AN_OLD_NAME = """
import heliograph, mill_events
from heliograph import metrics, otel, web

otel.configure("none", metrics=[metrics.counter("mill.stops", event="mill.jammed")])
heliograph.execute("mill.stuck", {})
request = {"REQUEST_METHOD": "GET", "PATH_INFO": "/metrics"}
print(b"".join(web.wsgi()(request, lambda *_: None)).decode())
"""


@pytest.mark.thorough
def test_definition_counts_the_old_name_of_a_typed_modules_event(tmp_path):
    renamed = "  mill.stuck: {deprecated: {renamed_to: mill.jammed}}\nmetrics:"
    write_typed_module(tmp_path, MILL.replace("metrics:", renamed))

    text = run_script(COUNTING_AN_OLD_NAME, cwd=tmp_path).stdout

    assert parse_samples(text, "mill_") == {"mill_jams_total": 1, "mill_stops_total": 1}


@pytest.mark.thorough
def test_clash_with_an_imported_typed_module_is_a_configuration_error(tmp_path):
    write_typed_module(tmp_path, MILL)
    script = (
        "import mill_events\n"
        "from heliograph import metrics, otel\n"
        "otel.configure('none', metrics=[metrics.counter('mill.jams', event='mill.jammed')])"
    )

    assert "ConfigurationError" in run_script(script, cwd=tmp_path, exit_code=1).stderr
