# SPDX-License-Identifier: Apache-2.0
"""Every built-in threshold fires and every panel has data, given real scrapes of `/metrics`.

Two processes emit events that only exceed a counter's threshold together. Counters increase in one
burst, unless their alert ignores bursts, and other values persist. Each scrape becomes one minute
of promtool's input series.
"""

from __future__ import annotations

import math
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from heliograph._tools.generators import alerts, markdown
from heliograph.catalog import Document, FieldSpec, MetricSpec, load_document, load_text
from heliograph.catalog._mapping.exported import otel_instrument
from heliograph.catalog._units import conversion, seconds
from tests.support.dashboards import detail_targets, expand_variables
from tests.support.processes import REPOSITORY
from tests.tools.generators.support import Event, Promtool, Scrape, ServiceProcess, expect_fired

CATALOGS = [*REPOSITORY.glob("catalogs/*.yaml"), *REPOSITORY.glob("catalogs/beam/*.yaml")]
# This one has no dashboard or alerts, and can't be loaded alongside catalogs/partisan.yaml.
CATALOGS.remove(REPOSITORY / "catalogs/beam/partisan.yaml")
PROCESSES = 2


def example_value(field: FieldSpec) -> Any:
    """Return a valid value of a field."""
    return next(iter((*field.values, *field.examples)), 1 if field.type == "int" else "x")


def is_counter(metric: MetricSpec) -> bool:
    return otel_instrument(metric) == "counter"


def fires_on_a_burst(metric: MetricSpec) -> bool:
    alert = metric.alert
    return alert is not None and is_counter(metric) and seconds(alert.hold) < seconds(alert.over)


def events(metric: MetricSpec) -> list[Event]:
    """Return the events that each process emits to give a metric data and fire its alert."""
    metadata = {field.key: example_value(field) for field in metric.tags}
    metadata |= {each.field.key: each.values[0] for each in metric.keep}
    metadata |= {each.field.key: "another" for each in metric.drop}
    value, times = 1.0, 1
    if metric.alert is not None:
        value = metric.alert.threshold * (1.5 if metric.alert.above else 0.5) + metric.alert.above
        if is_counter(metric):  # below the threshold in each process, but above it in total
            value = math.floor(metric.alert.threshold / PROCESSES) + 1
            times = value if metric.measurement is None else 1
    measurements = {}
    if metric.measurement is not None:
        factor = conversion(metric.measurement.unit or "1", metric.unit) or 1
        measurements[metric.measurement.key] = float(value / factor)
    return [(metric.events[0], measurements, metadata)] * times


@pytest.fixture(scope="module")
def documents() -> list[Document]:
    return [load_document(path) for path in CATALOGS]


@pytest.fixture(scope="module")
def scrapes(documents: list[Document]) -> list[Scrape]:
    """Return five idle minutes, one with all events, and half an hour of persisting values."""
    metrics = [metric for each in documents for metric in each.metrics.values()]
    ends = {event for metric in metrics for event in metric.removed_by}
    metrics.sort(key=lambda metric: ends.isdisjoint(metric.events))
    once = [event for metric in metrics for event in events(metric)]
    lasting = [
        event for metric in metrics if not fires_on_a_burst(metric) for event in events(metric)
    ]

    def run_service(_number: int) -> list[Scrape]:
        scrapes = []
        service = stack.enter_context(ServiceProcess(*CATALOGS))
        for minute in [[]] * 5 + [once] + [lasting] * 32:
            service.emit(*minute)
            scrapes.append(service.scrape())
        return scrapes

    with ExitStack() as stack, ThreadPoolExecutor() as pool:
        per_service = pool.map(run_service, range(PROCESSES))
        return [first | second for first, second in zip(*per_service, strict=True)]


@pytest.mark.thorough
def test_every_builtin_threshold_fires(
    documents: list[Document], scrapes: list[Scrape], promtool: Promtool
) -> None:
    names = [
        alerts.alert_name(metric, metric.alert)
        for document in documents
        for metric in document.metrics.values()
        if metric.alert is not None
    ]
    names.append("PartisanQueueUndeliveredCountStalled")  # a constant backlog is also stalled

    promtool.test_queries(
        documents, scrapes, [expect_fired(at="4m"), expect_fired(*names, at="37m")]
    )


@pytest.mark.thorough
def test_every_builtin_panel_has_data(
    documents: list[Document], scrapes: list[Scrape], promtool: Promtool
) -> None:
    queries = [
        expand_variables(target["expr"], 300)
        for document in documents
        for target in detail_targets(document)
        if 'unit=""' not in target["expr"]  # every event of this test has a unit
    ]

    expected = [{"labels": "{}", "value": 1}]
    promtool.test_queries(
        [],
        scrapes,
        [
            {"expr": f"count({query}) > bool 0", "eval_time": "37m", "exp_samples": expected}
            for query in queries
        ],
    )


@pytest.mark.thorough
def test_reference_pages_show_the_names_that_are_scraped(
    documents: list[Document], scrapes: list[Scrape]
) -> None:
    documented = set()
    for document in documents:
        names = re.findall(r"\| Prometheus name \| `(.+)` \|", markdown.render(document))
        for metric, name in zip(document.metrics.values(), names, strict=True):
            documented.add(f"{name}_bucket" if otel_instrument(metric) == "histogram" else name)

    scraped = {series.partition("{")[0] for scrape in scrapes for series in scrape}

    assert documented
    assert documented - scraped == set()


@pytest.mark.thorough
def test_one_outage_of_an_observed_node_fires_an_alert(promtool: Promtool) -> None:
    """The exporter reports an outage only once, however often its retries fail."""
    path = REPOSITORY / "catalogs/beam/observer.yaml"
    with ServiceProcess(path) as service:
        service.emit(("beam.node.lost", {}, {"node": "shop@127.0.0.1"}))
        scrapes = [service.scrape()] * 10

    promtool.test_queries([load_document(path)], scrapes, [expect_fired("BeamLossesHigh", at="9m")])


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("slow_minutes", "fired"),
    [({20}, []), ({20, 21, 22}, []), (range(20, 40), ["PartisanConnectionLatencyHigh"])],
    ids=["one heartbeat", "three minutes", "lasting"],
)
def test_only_lasting_heartbeat_latency_fires_an_alert(slow_minutes, fired, promtool: Promtool):
    path = REPOSITORY / "catalogs/partisan.yaml"
    tags = {"node": "a@127.0.0.1", "peer": "b@127.0.0.1", "channel": "undefined"}

    def heartbeat(latency_s: float) -> Event:
        return "partisan.connection.client.heartbeat", {"latency": int(latency_s * 1e9)}, tags

    scrapes = []
    with ServiceProcess(path) as service:
        for minute in range(45):
            third = heartbeat(2 if minute in slow_minutes else 0.001)
            service.emit(heartbeat(0.001), heartbeat(0.001), third)
            scrapes.append(service.scrape())

    promtool.test_queries([load_document(path)], scrapes, [expect_fired(*fired, at="44m")])


TENANTS = """
catalog: saas
version: 1.0.0
brief: Tenants
fields: {tenant: {type: string, brief: Tenant}}
events:
  saas.uploaded: {brief: An upload, metadata: [tenant]}
  saas.retired: {brief: A tenant was retired, metadata: [tenant]}
metrics:
  saas.uploads: {brief: Uploads, instrument: counter, event: saas.uploaded, tags: [tenant],
                 expired_by: saas.retired, alert: {below: 1, over: 10m}}
"""


@pytest.mark.thorough
@pytest.mark.parametrize(("idle_minutes", "fired"), [(5, []), (30, ["SaasUploadsLow"])])
def test_below_alert_ignores_an_expired_counter(idle_minutes, fired, promtool: Promtool):
    series = 'saas_uploads_total{job="saas", saas_tenant="a"}'
    counts = [*range(1, 21), *[20] * idle_minutes]
    scrapes = [{series: str(count)} for count in counts]

    promtool.test_queries([load_text(TENANTS)], scrapes, [expect_fired(*fired, at="59m")])


FERRY = """
catalog: ferry
version: 1.0.0
brief: A ferry
fields: {engines: {type: int, unit: "{engine}", brief: Engines that run}}
events:
  ferry.departed: {brief: A ferry has departed, measurements: [engines]}
metrics:
  ferry.departures:
    {brief: Departures, instrument: counter, event: ferry.departed, alert: {below: 1, over: 10m}}
  ferry.engine.count:
    brief: Engines that run
    instrument: last_value
    event: ferry.departed
    measurement: engines
    alert: {below: 1}
"""


@pytest.mark.thorough
def test_below_alert_fires_after_the_process_exits(tmp_path: Path, promtool: Promtool) -> None:
    path = tmp_path / "catalog.yaml"
    path.write_text(FERRY)
    scrapes: list[Scrape] = []
    with ServiceProcess(path) as first, ServiceProcess(path) as second:
        running = [first, second]
        while running:
            for _ in range(30):
                scrapes.append({})
                for service in running:
                    service.emit(("ferry.departed", {"engines": 2}, {}))
                    scrapes[-1] |= service.scrape()
            running.pop().kill()
    scrapes += [{}] * 30

    both = ("FerryDeparturesLow", "FerryEngineCountLow")
    promtool.test_queries(
        [load_document(path)], scrapes, [expect_fired(at="59m"), expect_fired(*both, at="89m")]
    )
