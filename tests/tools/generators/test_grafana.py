# SPDX-License-Identifier: Apache-2.0
"""The queries and the layout of Grafana dashboards."""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Any

import pytest

from heliograph._tools.generators import grafana
from heliograph.catalog import CatalogError, load_document, load_text
from heliograph.catalog._model import Alert, Document
from tests.support.alert_catalogs import GAUGE, alert_catalog
from tests.support.dashboards import detail_panels, overview_panels
from tests.support.processes import REPOSITORY

SERVICE = 'job=~"$job", service_name=~"$service_name"'
FLAG = f'{SERVICE}, all_flag=~"$all_flag"'
PROCESS = "{{job}}{{service_name}} {{instance}}{{service_instance_id}}"
RELEASED_IDS = json.loads((REPOSITORY / "tests/tools/generators/panel_ids.json").read_text())


def builtin(name):
    return load_document(REPOSITORY / f"catalogs/{name}.yaml")


def panels(document: Document) -> list[dict[str, Any]]:
    found: list[dict[str, Any]] = json.loads(grafana.render(document))["panels"]
    return found


def by_metric(document: Document) -> dict[str, dict[str, Any]]:
    return {
        panel["description"].split("`")[1]: panel
        for panel in reversed(detail_panels(document))
        if panel["description"].startswith("`")
    }


@pytest.mark.medium
def test_every_metric_has_a_panel_in_a_collapsed_row(any_catalog: Document) -> None:
    assert set(by_metric(any_catalog)) == set(any_catalog.metrics)
    assert all(row["collapsed"] for row in panels(any_catalog) if row["type"] == "row")


@pytest.mark.medium
@pytest.mark.parametrize(
    ("name", "subject"),
    [
        ("modboss", ["server_address", "server_port", "modbus_unit_id"]),
        ("partisan", ["partisan_peer_name"]),
        pytest.param("gateway", ["gateway_device_name"], id="inferred"),
    ],
)
def test_filters_cover_the_service_and_the_subject(name, subject):
    variables = json.loads(grafana.render(builtin(name)))["templating"]["list"]

    shown = [variable["name"] for variable in variables if not variable["hide"]]
    assert shown == ["datasource", "job", "service_name", *subject]


def test_subject_must_be_among_the_tags_of_one_metric():
    text = alert_catalog(GAUGE, "above: 8") + "\nsubject: [pump]\n"

    with pytest.raises(CatalogError, match="subject"):
        load_text(text)


def test_catalog_without_metrics_has_no_panels(full_catalog):
    assert panels(replace(full_catalog, metrics={})) == []


@pytest.mark.parametrize(
    ("metric", "expected"),
    [
        ("all.level", [(f"sum (all_level_milliseconds{{{SERVICE}}})", "all.level")]),
        (
            "all.level_by",
            [(f"sum by (all_flag) (all_level_by_milliseconds{{{FLAG}}})", "flag={{all_flag}}")],
        ),
        ("all.last", [(f"all_last_bytes{{{FLAG}}}", "flag={{all_flag}} " + PROCESS)]),
        ("all.ratio", [(f"all_ratio{{{SERVICE}}}", PROCESS)]),
    ],
)
def test_gauge_panel_queries_the_raw_value(
    full_catalog: Document, metric: str, expected: list[tuple[str, str]]
) -> None:
    targets = by_metric(full_catalog)[metric]["targets"]

    assert [(target["expr"], target["legendFormat"]) for target in targets] == expected


@pytest.mark.parametrize(
    ("metric", "legends"),
    [
        ("all.counted", ["counted {{error_type}}"]),
        ("all.low", ["all.low"]),
        ("all.rest.overall", ["mean"]),
        (
            "all.work.duration",
            [name + " host={{server_address}} {{error_type}}" for name in ("p50", "p95", "p99")],
        ),
    ],
)
def test_legends_show_the_tags_or_else_a_name(full_catalog, metric, legends):
    targets = by_metric(full_catalog)[metric]["targets"]

    assert [target["legendFormat"] for target in targets] == legends
    assert len({target["refId"] for target in targets}) == len(targets)


@pytest.mark.parametrize(
    ("metric", "unit"),
    [
        ("all.work.duration", "s"),
        ("all.last", "bytes"),
        ("all.ratio", "percentunit"),
        ("all.size.total", "binBps"),
        ("all.counted", "short"),
    ],
)
def test_units_map_to_grafana_unit_ids(full_catalog: Document, metric: str, unit: str) -> None:
    assert by_metric(full_catalog)[metric]["fieldConfig"]["defaults"]["unit"] == unit


@pytest.mark.parametrize(
    ("instrument", "unit", "shown"),
    [
        ("counter", "kg", "suffix:kg/s"),
        ("last_value", "kg", "suffix:kg"),
        ("last_value", "[ppm]", "suffix:ppm"),
        ("last_value", "{order}", "short"),
        ("counter", "1", "short"),
    ],
)
def test_unknown_unit_becomes_a_suffix(
    full_catalog: Document, instrument: str, unit: str, shown: str
) -> None:
    metric = replace(full_catalog.metrics["all.last"], unit=unit, instrument=instrument)  # type: ignore[arg-type]  # one of its literals
    document = replace(full_catalog, metrics={metric.name: metric})

    (panel,) = by_metric(document).values()

    assert panel["fieldConfig"]["defaults"]["unit"] == shown


@pytest.mark.medium
def test_rare_events_are_counts_and_traffic_is_a_rate():
    shown = by_metric(builtin("modboss"))

    failures = shown["modbus.client.failures"]["fieldConfig"]["defaults"]
    assert (failures["unit"], failures["custom"]["drawStyle"]) == ("short", "bars")
    assert "thresholds" not in failures
    assert shown["modbus.client.requests"]["fieldConfig"]["defaults"]["unit"] == "cps"


def test_threshold_of_a_rate_is_per_second(full_catalog):
    metric = replace(full_catalog.metrics["all.size.total"], alert=Alert(600, over="5m"))

    [panel] = by_metric(replace(full_catalog, metrics={metric.name: metric})).values()

    assert panel["fieldConfig"]["defaults"]["thresholds"]["steps"][-1]["value"] == 2


@pytest.mark.medium
def test_score_above_one_is_not_a_percentage():
    panel = by_metric(builtin("partisan"))["partisan.detection.health"]

    assert panel["fieldConfig"]["defaults"]["unit"] == "short"


@pytest.mark.medium
def test_gauge_with_mixed_units_has_a_panel_for_each():
    repeated, unitless, *_ = detail_panels(builtin("gateway"))
    variables = json.loads(grafana.render(builtin("gateway")))["templating"]["list"]

    assert repeated["repeat"] == variables[-1]["name"]
    assert f'gateway_device_unit=~"${repeated["repeat"]}"' in repeated["targets"][0]["expr"]
    assert 'gateway_device_unit=""' in unitless["targets"][0]["expr"]


def test_long_brief_moves_from_the_title_to_the_description(full_catalog):
    brief = "A very long explanation " * 3 + "indeed"
    metric = replace(full_catalog.metrics["all.last"], brief=brief)

    [panel] = by_metric(replace(full_catalog, metrics={metric.name: metric})).values()

    assert panel["title"] == "Last"
    assert brief in panel["description"]


def test_error_ratio_can_come_from_a_separate_counter():
    [target] = overview_panels(builtin("beam/oban"))["Error ratio"]["targets"]

    assert "oban_job_failures_total" in target["expr"]


@pytest.mark.medium
@pytest.mark.parametrize("name", RELEASED_IDS)
def test_released_panels_keep_their_ids(name):
    """If a new metric changes an ID, add it to `_APPENDED_METRICS` in `dashboard.details`."""
    ids = {metric: panel["id"] for metric, panel in by_metric(builtin(name)).items()}

    assert {metric: ids[metric] for metric in RELEASED_IDS[name]} == RELEASED_IDS[name]


@pytest.mark.medium
def test_released_overview_panels_keep_their_ids():
    titles = {panel["id"]: title for title, panel in overview_panels(builtin("gateway")).items()}

    assert [titles[panel_id] for panel_id in (20_011, 20_012, 20_013, 20_014, 20_022)] == [
        "Status",
        "Processes reporting",
        "Device-service pairs",
        "Of these, OK",
        "Number of live gateways",
    ]


def test_overview_charts_the_two_most_important_gauges_next_to_the_operations():
    gauge = "instrument: last_value, event: mill.sampled, measurement: size"
    document = load_text(f"""
        catalog: mill
        version: 1.0.0
        brief: A task queue
        fields: {{size: {{type: int, brief: Size}}}}
        events: {{mill.sampled: {{brief: Sampled, measurements: [size]}}}}
        spans: {{mill.job: {{brief: A job}}}}
        metrics:
          mill.job.duration: {{brief: Time, instrument: histogram, event: mill.job,
                              measurement: duration, unit: s, tags: [error.type]}}
          mill.workers: {{brief: Workers, {gauge}}}
          mill.cache: {{brief: Cache, {gauge}, alert: {{above: 9, severity: info}}}}
          mill.queue: {{brief: Queue, {gauge}, alert: {{when: stalled}}}}
          mill.disk: {{brief: Disk, {gauge}, alert: {{above: 9, severity: critical}}}}
    """)

    charts = [panel["title"] for panel in panels(document) if panel["type"] == "timeseries"]

    assert charts == ["Rate", "Error ratio", "Latency, p95", "Disk", "Queue"]


@pytest.mark.medium
def test_cluster_overview_charts_the_backlogs_of_receivers_and_senders():
    *_, receivers, senders = overview_panels(builtin("partisan"))

    assert receivers == "Unread messages in an inbox"
    assert senders == "Size of the messages sent and not yet acknowledged"


@pytest.mark.parametrize("instrument", ["histogram", "summary"])
def test_distribution_with_error_type_has_a_chart_of_its_failures(instrument):
    document = load_text(f"""
        catalog: press
        version: 1.0.0
        brief: A print shop
        fields: {{pages: {{type: int, brief: Pages}}, result: {{type: result, brief: Outcome}}}}
        events: {{press.printed: {{brief: Printed, measurements: [pages], metadata: [result]}}}}
        metrics:
          press.pages: {{brief: Pages, instrument: {instrument}, event: press.printed,
                        measurement: pages, tags: [error.type]}}
    """)

    _values, rate = detail_panels(document)

    assert rate["targets"][0]["expr"].startswith("sum by (error_type)")
    assert "press_pages_count" in rate["targets"][0]["expr"]


def test_panel_shows_both_thresholds_and_none_for_a_symptom() -> None:
    document = load_text(alert_catalog(GAUGE, "above: 8", "when: stalled", "below: 2"))

    [panel] = by_metric(document).values()

    assert panel["fieldConfig"]["defaults"]["thresholds"]["steps"] == [
        {"color": "red", "value": None},
        {"color": "green", "value": 2},
        {"color": "red", "value": 8},
    ]


def test_metrics_are_grouped_by_span_or_event(full_catalog: Document) -> None:
    titles = [panel["title"] for panel in panels(full_catalog) if panel["type"] == "row"]

    assert titles[:2] == ["all.failed", "all.quiet"]
    assert "all.work: Work" in titles
    assert len(titles) == len(set(titles))


def test_metric_on_a_foreign_event_is_grouped_by_that_event(
    full_catalog: Document,
) -> None:
    metric = replace(full_catalog.metrics["all.last"], events=("other.thing.happened",))
    foreign = {"other.thing.happened": full_catalog.events["all.quiet"]}
    document = replace(full_catalog, metrics={metric.name: metric}, foreign_events=foreign)

    assert panels(document)[-1]["title"] == "other.thing"


def test_panel_description_documents_the_metric(full_catalog: Document) -> None:
    assert (
        by_metric(full_catalog)["all.last"]["description"] == "`all.last`\n\nDeprecated.\n\nA note"
    )


@pytest.mark.medium
def test_panels_have_unique_ids_and_do_not_overlap(any_catalog: Document) -> None:
    top = panels(any_catalog)
    ids = [panel["id"] for panel in [*top, *detail_panels(any_catalog)]]
    assert len(ids) == len(set(ids))

    for group in [top, *(row.get("panels", []) for row in top)]:
        cells = [
            (x, y)
            for area in (panel["gridPos"] for panel in group)
            for x in range(area["x"], area["x"] + area["w"])
            for y in range(area["y"], area["y"] + area["h"])
        ]
        assert len(cells) == len(set(cells))
        assert all(0 <= x < 24 for x, _ in cells)


def test_uid_is_stable_unique_and_at_most_40_characters(shop_catalog: Document) -> None:
    names = ("shop", "warehouse_conveyor_monitoring_north", "warehouse_conveyor_monitoring_south")
    found = [json.loads(grafana.render(replace(shop_catalog, name=name)))["uid"] for name in names]

    assert found == [
        "heliograph-shop",
        "heliograph-warehouse_conveyor_m-c7d4800f",
        "heliograph-warehouse_conveyor_m-64239573",
    ]
    assert max(map(len, found)) == 40  # as many as Grafana allows
