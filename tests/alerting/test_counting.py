# SPDX-License-Identifier: Apache-2.0
"""The rules count each service's events once, in either database."""

import pytest
import yaml

from heliograph._tools.generators import alerts
from heliograph.catalog import load_document, load_text
from tests.support.metric_stores import STORES, run_store
from tests.support.processes import EXAMPLES

pytestmark = pytest.mark.thorough

MILL = """
catalog: mill
version: 1.0.0
brief: A mill
fields: {task: {type: string, attribute: job, brief: The task}}
events:
  mill.jammed: {brief: The mill jammed, metadata: [task]}
spans:
  mill.grind: {brief: Grinding}
metrics:
  mill.jams: {brief: Jams, instrument: counter, event: mill.jammed, alert: {above: 0}}
  mill.stops:
    {brief: Stops, instrument: counter, event: mill.jammed, tags: [task],
     alert: {above: 0, drop: {task: sift}}}
  mill.grind.duration:
    {brief: Time to grind, instrument: histogram, event: mill.grind, measurement: duration, unit: s,
     tags: [error.type], alert: {when: failing, above: 0.1}}
"""
UPTIME = "heliograph_service_uptime_seconds"
JAMS = "mill_jams_total"
MONTH_S = 30 * 86400
FIRST_SCRAPE = 80
SCRAPES = range(FIRST_SCRAPE, 100)


@pytest.fixture(scope="module", params=STORES)
def store(request, foreign_tool, tmp_path_factory):
    executable = foreign_tool(request.param, request.param)
    # Prometheus only accepts samples from the hour before its newest one.
    with run_store(executable, tmp_path_factory.mktemp("store")) as store:
        write(store, UPTIME, dict.fromkeys(range(5, 10), MONTH_S), job="outage")
        yield store


def write(store, name, values, instance="a", **labels):
    """Store each value half a minute before its minute."""
    samples = {minute - 0.5: value for minute, value in values.items()}
    store.write([({"__name__": name, "instance": instance, **labels}, samples)])


def write_uptime(store, first_value, minutes=SCRAPES, **labels):
    values = {minute: first_value + 60 * (minute - minutes[0]) for minute in minutes}
    write(store, UPTIME, values, **labels)


def find_condition(alert, document=None):
    groups = yaml.safe_load(alerts.render(document or load_text(MILL), plain=True))["groups"]
    return next(
        rule["expr"] for group in groups for rule in group["rules"] if rule["alert"] == alert
    )


def values_by_minute(store, job, alert="MillJamsHigh"):
    condition = find_condition(alert)
    return {
        minute: value
        for minute in SCRAPES
        for labels, value in store.query(condition, minute)
        if labels["job"] == job
    }


def test_first_scrape_of_an_old_process_only_counts_later_events(store):
    write_uptime(store, MONTH_S, job="old")
    write(store, JAMS, {minute: 7 + (minute >= 82) for minute in SCRAPES}, job="old")

    assert values_by_minute(store, "old") == dict.fromkeys(range(82, 87), 1)


def test_first_scrape_of_a_new_process_counts_its_total(store):
    write_uptime(store, 30, job="new")
    write(store, JAMS, dict.fromkeys(SCRAPES, 7), job="new")

    assert values_by_minute(store, "new") == dict.fromkeys(range(80, 85), 7)


def test_series_that_appears_just_after_the_first_scrape_counts_immediately(store):
    write_uptime(store, MONTH_S, job="later")
    write(store, JAMS, dict.fromkeys(SCRAPES[2:], 1), job="later")

    assert values_by_minute(store, "later") == dict.fromkeys(range(82, 87), 1)


def test_first_scrape_of_a_known_services_old_replica_counts_nothing(store):
    write_uptime(store, MONTH_S, range(60, 100), job="replicas")
    write(store, JAMS, {minute: 3 + (minute >= 90) for minute in range(60, 100)}, job="replicas")
    write_uptime(store, MONTH_S, job="replicas", instance="b")
    write(store, JAMS, dict.fromkeys(SCRAPES, 7), job="replicas", instance="b")

    assert values_by_minute(store, "replicas") == dict.fromkeys(range(90, 95), 1)


def test_series_from_an_outage_of_over_an_hour_counts(store):
    write_uptime(store, MONTH_S, job="outage")
    write(store, JAMS, dict.fromkeys(SCRAPES, 7), job="outage")

    assert values_by_minute(store, "outage")[FIRST_SCRAPE] == 7


@pytest.mark.parametrize(
    ("job", "uptime_s", "fires"), [("aged", MONTH_S, False), ("young", 30, True)]
)
def test_failures_before_the_first_scrape_only_count_for_a_new_process(store, job, uptime_s, fires):
    failures = dict.fromkeys(SCRAPES, 70)
    write_uptime(store, uptime_s, job=job)
    write(store, "mill_grind_duration_seconds_count", failures, job=job, error_type="OSError")

    assert bool(values_by_minute(store, job, "MillGrindFailing")) == fires


def test_short_runs_with_one_instance_id_are_exact_unless_the_database_extrapolates(store):
    runs = {81.0: 0, 81.1: 10, 82.5: 0, 82.6: 10, 84.0: 0, 84.1: 10}
    write(store, JAMS, runs, job="runs")

    tolerance = 0.25 if store.name == "prometheus" else 0
    assert values_by_minute(store, "runs")[85] == pytest.approx(30, rel=tolerance)


def test_rule_for_a_tag_named_job_uses_its_stored_label(store):
    for task in ("grind", "sift"):
        write(store, "mill_stops_total", {80: 1}, job="tags", exported_job=task)

    [(labels, _)] = store.query(find_condition("MillStopsHigh"), 80)

    assert labels == {"job": "tags", "exported_job": "grind"}


def test_staging_does_not_hide_a_dead_production(store):
    write_uptime(store, MONTH_S, job="shop", deployment_environment_name="staging")
    write_uptime(store, MONTH_S, SCRAPES[:5], job="shop", deployment_environment_name="production")
    built_in = load_document(EXAMPLES.parent / "catalogs/heliograph.yaml")

    down = store.query(find_condition("HeliographServiceDown", built_in), 95)

    shops = [labels for labels, _ in down if labels["job"] == "shop"]
    assert shops == [{"job": "shop", "deployment_environment_name": "production"}]


@pytest.mark.parametrize(
    ("options", "hold"),
    [("", "8m"), ("over: 2m", "5m"), ("over: 150s", "6m"), ("over: 10m, for: 1m", "1m")],
)
def test_latency_alert_outlasts_its_window_by_default(options, hold):
    text = MILL.replace("when: failing, above: 0.1", f"above: 1, quantile: 0.95, {options}")

    assert load_text(text).metrics["mill.grind.duration"].alert.hold == hold
