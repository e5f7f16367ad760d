# SPDX-License-Identifier: Apache-2.0
"""Alerts and dashboards count the events of a histogram that has a negative bound.

Such a histogram only has `_bucket` series on `/metrics`. A backend that receives it over OTLP adds
`_count`, and some releases of VictoriaMetrics store nothing else.
"""

import json
import re

import pytest
from prometheus_client.openmetrics.parser import text_string_to_metric_families

from heliograph import Error, Ok, Telemetry, metrics
from heliograph._tools.generators import alerts, grafana
from heliograph.catalog import Catalog, load_text
from heliograph.metrics._prometheus_text import exposition
from tests.support.dashboards import (
    detail_targets,
    expand_variables,
    overview_panels,
    query_table,
    read_table,
    tables,
)
from tests.support.metric_stores import STORES, run_store

CATALOG = """
catalog: clocks
version: 1.0.0
brief: Clocks
fields:
  offset: {type: float, unit: s, brief: Deviation from the reference}
  clock: {type: string, brief: The clock, attribute: clock}
  result: {type: result, brief: Outcome}
events:
  clocks.compared: {brief: A comparison, measurements: [offset], metadata: [clock, result]}
metrics:
  clocks.offset:
    brief: Deviation
    instrument: histogram
    event: clocks.compared
    measurement: offset
    buckets: [-40, -20, 0, 20, 40]
    tags: [clock, error.type]
    alert:
      - {when: failing, above: 0.1}
      - {when: stalled, over: 10m}
      - {above: 25, quantile: 0.5}
      - {below: -25, quantile: 0.5}
"""
NOW = 45
FORMS = {"scrape": ("bucket",), "otlp": ("bucket", "count"), "otlp without buckets": ("count",)}


@pytest.fixture(scope="module")
def document():
    return load_text(CATALOG)


def comparisons(minute):
    """Return a minute's events, each as a clock, its offset and the result."""
    events = 3 * [("fine", -10, Ok(None)), ("slow", -30, Ok(None)), ("fast", 30, Ok(None))]
    events += [
        ("failing", -10, result) for result in (Ok(None), *2 * [Error("lost")], Error("bad"))
    ]
    if minute < 20:
        events.append(("stopped", -10, Ok(None)))
    if minute == NOW - 20:  # one failure is too few for an alert, unless it is counted twice
        events.append(("rare", -10, Error("lost")))
    return events


@pytest.fixture(scope="module")
def scrapes(document):
    """The samples of each minute, read by a strict OpenMetrics parser."""
    telemetry = Telemetry()
    timeline = []
    with metrics.Aggregate(
        metrics.from_catalog(Catalog([document])), telemetry=telemetry
    ) as totals:
        for minute in range(NOW + 1):
            for clock, offset, result in comparisons(minute):
                metadata = {"clock": clock, "result": result}
                telemetry.execute("clocks.compared", {"offset": offset}, metadata)
            text = exposition(totals.collect(), openmetrics=True)
            [family] = text_string_to_metric_families(text)
            timeline.append(family.samples)
    return timeline


def stored_series(scrapes, form):
    """Return the labels of each series that a backend stores, and its values by minute."""
    series = {}
    for minute, samples in enumerate(scrapes):
        for sample in samples:
            labels = {**sample.labels, "job": "ntp", "instance": "a", "__name__": sample.name}
            if "bucket" in FORMS[form]:
                series.setdefault(frozenset(labels.items()), {})[minute] = sample.value
            if "count" in FORMS[form] and labels.pop("le") == "+Inf":
                labels["__name__"] = sample.name.replace("_bucket", "_count")
                series.setdefault(frozenset(labels.items()), {})[minute] = sample.value
    return [(dict(labels), values) for labels, values in series.items()]


def expected_alerts(form):
    symptoms = {"ClocksOffsetFailing": "failing", "ClocksOffsetStalled": "stopped"}
    quantiles = {"ClocksOffsetHigh": "fast", "ClocksOffsetLow": "slow"}
    return symptoms | quantiles if "bucket" in FORMS[form] else symptoms


def test_queries_do_not_depend_on_the_missing_series(document):
    for output in alerts.render(document), grafana.render(document):
        assert "_sum" not in output
        assert not re.search(r"clocks_offset_seconds_count[{\[]", output)
    assert "clocks_offset_seconds_bucket" in json.dumps(
        json.loads(grafana.render(document))["templating"]
    )


@pytest.mark.thorough
@pytest.mark.parametrize("form", FORMS)
def test_each_alert_fires_for_its_own_clock(document, scrapes, form, promtool):
    def selector(labels):
        return "{" + ",".join(f'{name}="{value}"' for name, value in labels.items()) + "}"

    inputs = [
        {
            "series": selector(labels),
            "values": " ".join(str(values.get(minute, "_")) for minute in range(NOW + 1)),
        }
        for labels, values in stored_series(scrapes, form)
    ]
    firing = {
        "expr": 'group by (alertname, clock) (ALERTS{alertstate="firing"})',
        "eval_time": f"{NOW}m",
        "exp_samples": [
            {"labels": selector({"alertname": name, "clock": clock}), "value": 1}
            for name, clock in expected_alerts(form).items()
        ],
    }
    subject = "clock=failing error.type=lost service=ntp"
    labels = {"catalog": "clocks", "clock": "failing", "job": "ntp", "severity": "warning"}
    annotations = {
        "summary": "Deviation",
        "subject": subject,
        "description": f"75% failed, more than 10% ({subject})",
        "metric": "clocks.offset",
    }
    message = {
        "alertname": "ClocksOffsetFailing",
        "eval_time": f"{NOW}m",
        "exp_alerts": [{"exp_labels": labels, "exp_annotations": annotations}],
    }
    (promtool.directory / "rules.yaml").write_text(alerts.render(document))
    test = {"input_series": inputs, "promql_expr_test": [firing], "alert_rule_test": [message]}
    promtool.test_rules({"rule_files": ["rules.yaml"], "tests": [{"interval": "1m", **test}]})


@pytest.mark.thorough
@pytest.mark.parametrize("store_name", STORES)
@pytest.mark.parametrize("form", FORMS)
def test_dashboard_counts_each_event_once(
    document, scrapes, form, store_name, foreign_tool, tmp_path
):
    with run_store(foreign_tool(store_name, store_name), tmp_path) as store:
        store.write(stored_series(scrapes, form))

        def run(expression):
            return store.query(expand_variables(expression), NOW)

        def show(title):
            [(_, value)] = run(overview_panels(document)[title]["targets"][0]["expr"])
            return value

        assert show("Processes reporting") == 1
        assert show("Rate") == pytest.approx(13 / 60)
        assert show("Error ratio") == pytest.approx(3 / 13)
        warnings = len(expected_alerts(form)) * ["Warning"]
        problems, clocks = (
            read_table(table, query_table(table, run)) for table in tables(document)
        )
        assert [row.state for row in problems if row.state != "OK"] == warnings
        rows = {row.cells["Clock"]: row for row in clocks}
        assert (rows["fine"].state, rows["rare"].state) == ("OK", "No data")
        assert rows["failing"].cells["Offset errors"] == pytest.approx(0.75)
        if "bucket" not in FORMS[form]:
            return

        assert rows["fine"].cells["Offset p95"] == pytest.approx(-1)
        latency = overview_panels(document)["Latency, p95"]["targets"][0]["expr"]
        assert run(expand_variables(latency, clock="slow")) == [({}, pytest.approx(-21))]
        assert all(run(target["expr"]) for target in detail_targets(document))
        for variable in json.loads(grafana.render(document))["templating"]["list"][1:]:
            series = re.fullmatch(r"label_values\((.*), \w+\)", variable["query"]["query"])[1]
            assert run(series)
