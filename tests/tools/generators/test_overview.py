# SPDX-License-Identifier: Apache-2.0
"""What a dashboard's first screen shows, with data from Prometheus and from VictoriaMetrics.

`tests/alerting` checks the built-in catalogs against real faults.
"""

import json
import re
from dataclasses import replace
from functools import partial

import pytest

from heliograph.catalog import load, load_text
from tests.support.dashboards import (
    count_rows,
    detail_targets,
    expand_variables,
    overview_panels,
    query_table,
    read_table,
    tables,
)
from tests.support.metric_stores import STORES, NativeHistogram, run_store

pytestmark = pytest.mark.thorough

CATALOG = """
catalog: farm
version: 1.0.0
brief: Irrigation
subject: [line, pump]
fields:
  line: {type: string, brief: Line}
  pump: {type: string, brief: Pump}
  heat: {type: float, unit: Cel, brief: Heat}
events: {farm.measured: {brief: Measured, measurements: [heat], metadata: [line, pump]}}
spans: {farm.run: {brief: A run, metadata: [line, pump]}}
metrics:
  farm.run.duration: {brief: Runs, instrument: histogram, event: farm.run, measurement: duration,
                      unit: ms, tags: [line, pump, error.type]RUN_ALERT}
  farm.heat: {brief: Heat, instrument: last_value, event: farm.measured, measurement: heat,
              tags: [line, pump]HEAT_ALERT}
  farm.supply: {brief: Supply, instrument: last_value, event: farm.measured, measurement: heat,
                tags: [line]SUPPLY_ALERT}
"""
HOT = {"above": 80, "for": "5m", "summary": "Hot"}
FAILING = {"when": "failing", "above": 0.05, "summary": "Failing"}
CAUSE = {"labels": {"alert_role": "cause"}}
EFFECT = {"labels": {"alert_role": "effect"}}
REST_IS_OK = "OK | All other checks |  | "
NOW = 30.5
MINUTES = range(31)


def farm(**alerts):
    text = CATALOG
    for name in ("run", "heat", "supply"):
        alert = f", alert: {json.dumps(alerts[name])}" if name in alerts else ""
        text = text.replace(f"{name.upper()}_ALERT", alert)
    return load_text(text)


def labels_of(name, pump, **labels):
    return {"__name__": name, "job": "east", "farm_line": "a", "farm_pump": pump, **labels}


def heat(pump, hot_from=None, minutes=MINUTES, **labels):
    values = {m: 90 if hot_from is not None and m >= hot_from else 20 for m in minutes}
    return labels_of("farm_heat_celsius", pump, **labels), values


def runs(pump, per_minute=60, suffix="_count", **labels):
    values = {minute: 1 + minute * per_minute for minute in MINUTES}
    return labels_of(f"farm_run_duration_milliseconds{suffix}", pump, **labels), values


@pytest.fixture(params=STORES)
def store(request, foreign_tool, tmp_path):
    with run_store(foreign_tool(request.param, request.param), tmp_path) as running:
        yield running


def show(store, table, **filters):
    return read_table(table, query_table(table, partial(store.query, minute=NOW), **filters))


def problems(store, document, **filters):
    return list(map(str, show(store, tables(document)[0], **filters)))


def pumps(store, document, **filters):
    return [(row.state, row.cells["Pump"]) for row in show(store, tables(document)[1], **filters)]


def alert_state(name, minutes=MINUTES, **labels):
    """Return the series that a rule evaluator writes for a firing alert."""
    state = {"__name__": "ALERTS", "alertname": name, "alertstate": "firing", "job": "east"}
    return state | labels, dict.fromkeys(minutes, 1)


def uptime(minutes=MINUTES, job="east"):
    labels = {"__name__": "heliograph_service_uptime_seconds", "job": job}
    return labels, {minute: 7200 + 60 * minute for minute in minutes}


def chart_values(store, document, title):
    [target] = overview_panels(document)[title]["targets"]
    return [value for _, value in store.query(expand_variables(target["expr"]), NOW)]


def test_unused_metrics_and_absent_failures_are_healthy(store):
    document = farm(run=FAILING, heat=HOT)
    store.write(
        [runs("1"), runs("1", suffix="_bucket", le="200"), runs("1", suffix="_bucket", le="+Inf")]
    )

    assert problems(store, document) == [REST_IS_OK]
    assert pumps(store, document) == [("OK", "1")]
    assert chart_values(store, document, "Processes reporting") == [1]
    assert chart_values(store, document, "Rate") == [pytest.approx(1)]
    assert chart_values(store, document, "Error ratio") == [0]
    assert chart_values(store, document, "Latency, p95") == [pytest.approx(0.19)]


def test_nothing_is_ok_without_data(store):
    assert problems(store, farm(heat=HOT)) == [
        "No data | No process reports these metrics |  | ",
        "Unknown | All other checks |  | ",
    ]
    assert chart_values(store, farm(), "Error ratio") == []


def test_nothing_is_ok_if_any_check_fails(store):
    store.write([runs("1"), heat("1")])

    for table in tables(farm(run=FAILING, heat=HOT)):
        results = query_table(table, partial(store.query, minute=NOW))
        for column in table["transformations"][1]["options"]["reduce"]["include"]:
            [row] = read_table(table, results | {column.removeprefix("Value #"): []})
            assert row.state == "Unknown"


@pytest.mark.parametrize("store", ["prometheus"], indirect=True)
def test_native_histogram_is_unknown(store):
    labels, counts = runs("1", suffix="", error_type="OSError")
    store.write([heat("1"), (labels, {m: NativeHistogram(count) for m, count in counts.items()})])

    assert problems(store, farm(run=FAILING))[0].startswith("Unknown | Native histograms")
    assert pumps(store, farm(run=FAILING)) == [("Unknown", "1")]


def test_silent_service_is_listed_while_another_reports(store):
    store.write([heat("1"), heat("2", minutes=range(20), job="west")])

    assert problems(store, farm())[0] == (
        "No data | A service has stopped reporting these metrics |  | west"
    )


def test_silent_service_keeps_its_cause_and_hides_the_effect(store):
    pump = {"catalog": "farm", "farm_line": "a", "farm_pump": "1"}
    labels, failures = runs("1", error_type="OSError")
    store.write(
        [
            uptime(range(15)),
            heat("1", hot_from=0, minutes=range(15)),
            (labels, {minute: failures[minute] for minute in range(15)}),
            alert_state("FarmHeatHigh", alert_role="cause", **pump),
            alert_state("FarmRunFailing", alert_role="effect", **pump),
            alert_state("HeliographServiceDown", range(20, 31)),
            heat("1", job="west"),
        ]
    )
    document = farm(run=FAILING | EFFECT, heat=HOT | CAUSE)

    assert problems(store, document) == [
        "Warning | Hot | line=a pump=1 | east",
        "No data | A service has stopped reporting these metrics |  | east",
        REST_IS_OK,
    ]
    assert pumps(store, document) == [("Warning", "1"), ("OK", "1")]


def test_problem_is_not_pending_again_after_a_silence(store):
    minutes = [*range(10), *range(27, 31)]
    fired = alert_state("FarmHeatHigh", farm_line="a", farm_pump="1")
    store.write([uptime(minutes), heat("1", hot_from=0, minutes=minutes), fired])

    assert problems(store, farm(heat=HOT)) == ["Warning | Hot | line=a pump=1 | east", REST_IS_OK]


def test_recovery_shows_before_the_rules_have_noticed_it(store):
    store.write([uptime(), heat("1"), alert_state("FarmHeatHigh", farm_line="a", farm_pump="1")])

    assert problems(store, farm(heat=HOT)) == [REST_IS_OK]


def test_subjects_with_the_same_name_have_a_row_per_service(store):
    store.write(
        [
            heat("1", hot_from=10),
            heat("1", job="", service_name="west"),
            heat("1", minutes=range(20), job="north"),
            runs("1", cluster="spare"),
            runs("1", per_minute=0, cluster="idle"),
        ]
    )

    rows = show(store, tables(farm(heat=HOT))[1])

    assert len(rows) == 5
    assert {row.cells["Service"]: (row.state, row.cells["Heat"]) for row in rows} == {
        "east": ("Warning", 90),
        "west": ("OK", 20),
        "north": ("No data", None),
        "spare east": ("OK", None),
        "idle east": ("No data", None),
    }


def farm_with_declared_values():
    text = re.sub(r"brief: (Line|Pump)", r'\g<0>, values: [a, "1", "2", "3", "4"]', CATALOG)
    return load_text(re.sub(r"[A-Z]+_ALERT", "", text))


def zeros(pump, minutes=MINUTES, **labels):
    """Return the series that `/metrics` has for a pump that has never run."""
    parts = [{}, *({"suffix": "_bucket", "le": bound} for bound in ("200", "+Inf"))]
    return [(runs(pump, **part, **labels)[0], dict.fromkeys(minutes, 0)) for part in parts]


def test_subject_with_only_zeros_is_ok_while_it_is_reported(store):
    store.write([*zeros("1"), *zeros("2"), *zeros("3"), *zeros("4", minutes=range(20))])
    store.write([runs("2", instance="busy"), runs("3", per_minute=0, instance="quiet")])
    document = farm_with_declared_values()

    states = {pump: state for state, pump in pumps(store, document)}

    assert states == {"1": "OK", "2": "OK", "3": "No data", "4": "No data"}
    assert problems(store, document) == [REST_IS_OK]


def test_idle_service_has_no_problem_and_no_nan(store):
    store.write(zeros("1"))
    document = farm_with_declared_values()

    assert problems(store, document) == [REST_IS_OK]
    [row] = show(store, tables(document)[1])
    assert str(row) == "OK | a | 1 | east | 0.0 | None | None"
    assert chart_values(store, document, "Latency, p95") == []
    queries = [expand_variables(target["expr"]) for target in detail_targets(document)]
    assert [value for query in queries for _, value in store.query(query, NOW)] == [0]


def test_peer_table_omits_expired_peers_but_not_those_of_a_silent_service(store):
    def series(name, peer, last_minute, job="east"):
        labels = {"__name__": name, "job": job, "partisan_node_name": "hub"}
        return labels | {"partisan_peer_name": peer}, dict.fromkeys(range(last_minute + 1), 0)

    gauge = "partisan_membership_peer_unreachable"
    counter = "partisan_membership_peer_losses_total"
    store.write(
        [
            series(gauge, "current", 30),
            series(gauge, "expired", 27),
            series(counter, "expired", 27),
            series(gauge, "only-gauges-expired", 20),
            series(counter, "only-gauges-expired", 30),
            series(gauge, "unobserved", 20, job="silent"),
            (series(counter, "only-counting", 30)[0], {29: 1, 30: 1}),
        ]
    )

    rows = show(store, tables(load("partisan").documents[0])[1])

    assert {row.cells["Peer"]: row.state for row in rows} == {
        "current": "OK",
        "only-counting": "OK",
        "unobserved": "No data",
    }


def test_subject_with_only_gauges_disappears_when_it_expires(store):
    document = farm()
    gauge = replace(document.metrics["farm.heat"], expired_by=("farm.removed",))
    store.write([heat("1"), heat("2", minutes=range(20))])

    assert pumps(store, replace(document, metrics={gauge.name: gauge})) == [("OK", "1")]


def test_subject_has_the_worst_state_of_its_checks(store):
    store.write([heat("1", hot_from=28), runs("1", error_type="OSError")])

    assert pumps(store, farm(run=FAILING, heat=HOT)) == [("Warning", "1")]
    assert pumps(store, farm(run=FAILING | {"for": "1h"}, heat=HOT | {"for": "0s"})) == [
        ("Warning", "1")
    ]


def test_latency_problem_combines_all_outcomes(store):
    def durations(pump, per_minute, is_slow, **labels):
        counts = {"200": 0 if is_slow else per_minute, "5000": per_minute, "+Inf": per_minute}
        buckets = [runs(pump, count, "_bucket", le=le, **labels) for le, count in counts.items()]
        return [runs(pump, per_minute, **labels), *buckets]

    for pump, timeouts_per_minute in ("1", 1), ("2", 20):
        store.write(durations(pump, 600, is_slow=False))
        store.write(durations(pump, timeouts_per_minute, is_slow=True, error_type="TimeoutError"))
    document = farm(run={"above": 1000, "quantile": 0.99, "summary": "Slow"})

    problem, rest = show(store, tables(document)[0])

    assert (problem.state, problem.cells["Problem"]) == ("Warning", "Slow")
    assert problem.cells["Where"].split() == ["line=a", "pump=2"]
    assert str(rest) == REST_IS_OK
    assert pumps(store, document) == [("Warning", "2"), ("OK", "1")]


def test_problem_count_includes_a_failed_query(store):
    store.write([heat("1", hot_from=10), heat("2", hot_from=10), heat("3", job="west")])
    panels = overview_panels(farm(heat=HOT))

    def count(results):
        return count_rows(panels["Problem count"], panels["Problems"], results)

    run_query = partial(store.query, minute=NOW)
    healthy = query_table(panels["Problems"], run_query, job="west")
    assert count(query_table(panels["Problems"], run_query)) == 2
    assert count(healthy) == 0
    assert count(healthy | {"Q2": []}) == 1


def test_live_gateways_are_added_up_across_sites(store):
    def gateway(site, instance, count, minutes=MINUTES):
        labels = {"__name__": "gateway_living_count", "job": site, "instance": instance}
        return labels, dict.fromkeys(minutes, count)

    document = load("gateway").documents[0]
    assert chart_values(store, document, "Number of live gateways") == [0]

    pair = [gateway("pair", "a", 2), gateway("pair", "b", 2)]
    store.write([*pair, gateway("single", "c", 1), gateway("silent", "d", 1, range(20))])

    assert chart_values(store, document, "Number of live gateways") == [3]


def test_chart_of_problems_ends_with_its_data_instead_of_dropping_to_zero(store):
    minutes = range(20)
    site = {"job": "east", "instance": "a"}
    living = {"__name__": "gateway_living_count", **site}
    failing = {"__name__": "gateway_device_failing", "gateway_device_name": "meter", **site}
    store.write([(living, dict.fromkeys(minutes, 1)), (failing, dict.fromkeys(minutes[10:], 1))])
    [target] = overview_panels(load("gateway").documents[0])["Failing poll groups"]["targets"]

    [(_, values)] = store.query_range(expand_variables(target["expr"]), 0.5, NOW)

    assert values[5.5] == 0
    assert {value for minute, value in values.items() if minute > 10} == {1}
    assert NOW not in values


def test_inbox_chart_shows_the_deepest_inbox_or_zero_while_a_node_reports(store):
    node = {"job": "east", "partisan_node_name": "hub"}
    members = {"__name__": "partisan_membership_member_count", **node}
    depth = {"__name__": "partisan_inbox_depth", **node}
    store.write(
        [
            (members, dict.fromkeys(range(20), 1)),
            (depth | {"partisan_inbox_name": "jobs"}, {m: 10 * m for m in range(10, 20)}),
            (depth | {"partisan_inbox_name": "news"}, dict.fromkeys(range(10, 20), 7)),
        ]
    )
    panels = overview_panels(load("partisan").documents[0])
    [target] = panels["Unread messages in an inbox"]["targets"]

    [(_, values)] = store.query_range(expand_variables(target["expr"]), 0.5, NOW)

    assert [values[minute] for minute in (5.5, 10.5, 19.5)] == [0, 100, 190]
    assert NOW not in values


JOBS = """
catalog: mill
version: 1.0.0
brief: Scheduled jobs
fields: {task: {type: string, brief: Task, values: [dump, mail, scan, sort]}}
spans:
  mill.job:
    brief: A job
    metadata: [task]
    schedule:
      - {keep: {task: dump}, every: 1d, severity: critical}
      - {keep: {task: mail}, every: 1d}
      - {keep: {task: scan}, every: 1d, severity: info}
      - {keep: {task: sort}, every: 1d, severity: critical}
"""


def deadline(store, task, minute):
    labels = {"__name__": "job:mill_job:deadline", "job": "east", "mill_task": task}
    labels["heliograph_service"] = ";;east;"
    labels["cluster"] = "central"  # an external label of the evaluator, which the metrics lack
    return labels, dict.fromkeys(MINUTES, store.start_s + 60 * minute)


def deadlines(store):
    return [deadline(store, task, 600) for task in ("dump", "mail", "scan", "sort")]


def test_overdue_jobs_have_their_severity_in_both_tables(store):
    overdue = [deadline(store, task, 10) for task in ("dump", "mail", "scan")]
    store.write([*overdue, deadline(store, "sort", 600)])
    document = load_text(JOBS)
    table = tables(document)[1]
    results = query_table(table, partial(store.query, minute=NOW))

    assert [(row.state, row.cells["Job"]) for row in read_table(table, results)] == [
        ("Critical", "mill_job dump"),
        ("Warning", "mill_job mail"),
        ("Info", "mill_job scan"),
        ("OK", "mill_job sort"),
    ]
    states = [row.state for row in show(store, tables(document)[0])]
    assert states == ["Critical", "Warning", "Info", "OK"]
    assert read_table(table, results | {"Q3": []})[-1].state == "Unknown"


def test_jobs_are_unknown_without_the_rule_file(store):
    assert problems(store, load_text(JOBS))[0].startswith("Unknown | Schedules need")


def test_service_with_jobs_is_only_silent_if_it_is_down(store):
    last_start = {"__name__": "mill_job_last_start_seconds", "job": "east", "mill_task": "dump"}
    store.write([*deadlines(store), (last_start, {5: store.start_s})])
    assert problems(store, load_text(JOBS)) == [REST_IS_OK]

    store.write([alert_state("HeliographServiceDown")])

    assert problems(store, load_text(JOBS))[0].startswith("No data | A service has stopped")


def test_job_that_the_rule_file_lacks_is_unknown(store):
    store.write([deadline(store, task, 600) for task in ("dump", "mail", "scan")])

    [unknown, _] = problems(store, load_text(JOBS))

    assert unknown.startswith("Unknown | Schedules need")
    assert "sort" in unknown


def test_worker_with_jobs_stays_silent_after_its_metrics_have_expired(store):
    store.write([*deadlines(store), alert_state("HeliographServiceDown", cluster="central")])

    assert problems(store, load_text(JOBS))[0].startswith("No data | A service has stopped")


def test_silence_is_not_repeated_if_an_alert_reports_it(store):
    store.write([heat("1"), heat("2", minutes=range(15), job="west")])
    document = farm(heat={"below": 5, "summary": "Cold"})

    assert problems(store, document) == ["Warning | Cold |  | west", REST_IS_OK]
    assert problems(store, document, farm_pump="2")[0] == "Warning | Cold |  | west"


def test_reading_stays_current_for_an_hour(store):
    store.write([heat("1", minutes=[2])])
    metric = replace(farm().metrics["farm.heat"], readings=True)
    document = replace(farm(), metrics={metric.name: metric})

    assert problems(store, document) == [REST_IS_OK]
    assert list(map(str, show(store, tables(document)[1]))) == ["OK | a | 1 | east | 20.0"]


def test_worst_of_300_subjects_come_first(store):
    unhealthy = [heat("hot", hot_from=25), heat("new", hot_from=26), runs("idle", per_minute=0)]
    store.write([*(heat(str(number)) for number in range(297)), *unhealthy])

    rows = pumps(store, farm(heat=HOT))

    assert rows[:3] == [("Warning", "hot"), ("Pending", "new"), ("No data", "idle")]
    assert [state for state, _ in rows[3:]] == ["OK"] * 297


def test_cause_comes_first_and_only_hides_the_effects_on_its_subject(store):
    store.write([heat("2", hot_from=10), *(runs(pump, error_type="OSError") for pump in "12")])

    assert problems(store, farm(run=FAILING | EFFECT, heat=HOT | CAUSE)) == [
        "Warning | Hot | line=a pump=2 | east",
        "Warning | Failing | line=a pump=1 | east",
        REST_IS_OK,
    ]


def test_shared_cause_marks_all_of_its_subjects(store):
    supply = heat("", hot_from=10, __name__="farm_supply_celsius")
    store.write([supply, runs("1", error_type="OSError"), heat("2"), heat("3", farm_line="b")])
    document = farm(run=FAILING | EFFECT, supply=HOT | CAUSE)

    assert problems(store, document) == ["Warning | Hot | line=a | east", REST_IS_OK]
    assert pumps(store, document) == [("Warning", "1"), ("Warning", "2"), ("OK", "3")]


def test_severity_and_role_decide_the_state(store):
    store.write([heat("1", hot_from=10)])

    def state(**keys):
        return show(store, tables(farm(heat=HOT | keys))[0])[0].state

    assert state(severity="critical") == "Critical"
    assert state(severity="info") == "Info"
    assert state(labels={"alert_role": "context"}) == "OK"


def test_failures_are_one_problem_with_or_without_an_alert(store):
    store.write([runs("1", 2), runs("1", 98, error_type="OSError")])

    assert problems(store, farm())[:-1] == [
        "Warning | Over 5% errors in run (no alert) | line=a pump=1 | east"
    ]
    assert problems(store, farm(run=FAILING))[:-1] == ["Warning | Failing | line=a pump=1 | east"]
    assert chart_values(store, farm(), "Error ratio") == [pytest.approx(0.98)]


@pytest.mark.parametrize("events", [("stop", "exception"), ("exception",)])
def test_failures_in_a_separate_counter_are_a_problem(store, events):
    histogram = farm().metrics["farm.run.duration"]
    counter = replace(
        histogram,
        name="farm.runs",
        instrument="counter",
        unit="{run}",
        events=tuple(f"farm.run.{event}" for event in events),
    )
    metrics = {histogram.name: replace(histogram, error_type=False), counter.name: counter}
    store.write([runs("1"), runs("1", __name__="farm_runs_total", error_type="OSError")])

    assert problems(store, replace(farm(), metrics=metrics))[:-1] == [
        "Warning | Over 5% errors in run (no alert) | line=a pump=1 | east"
    ]


def test_changes_since_the_last_whole_minute_count(store):
    labels, temperatures = heat("1", hot_from=10)
    cooled = (labels, temperatures | {30.2: 20})
    heated = heat("2", hot_from=30.2, minutes=[*MINUTES, 30.2])
    store.write([cooled, heated, runs("1", error_type="OSError")])

    assert problems(store, farm(run=FAILING | EFFECT, heat=HOT | CAUSE))[:-1] == [
        "Warning | Failing | line=a pump=1 | east",
        "Pending | Hot | line=a pump=2 | east",
    ]


def test_filters_select_scraped_and_pushed_services_and_subjects(store):
    pushed = heat("2", hot_from=10, job="", service_name="west")
    store.write([heat("1"), pushed, heat("3", farm_line=""), heat("")])
    document = farm(heat=HOT)

    assert problems(store, document, job="east") == [REST_IS_OK]
    assert problems(store, document, farm_pump="1") == [REST_IS_OK]
    assert problems(store, document, service_name="(west|north)")[0].endswith("pump=2 | west")
    assert pumps(store, document, service_name="west") == [("Warning", "2")]
    assert pumps(store, document, farm_line="-", farm_pump="3") == [("OK", "3")]
    assert sorted(pump for _, pump in pumps(store, document)) == ["1", "2", "3"]


def test_catalog_text_is_neither_interpolated_nor_evaluated(store):
    text = 'Costs $1, $job or ${job} [[job]] [[[job]]] \\ ") or vector(1) # é \ufffd'
    document = farm(heat=HOT | {"summary": text, "drop": {"pump": "$job"}})
    store.write([heat("$1 <b>", hot_from=10), heat("$job", hot_from=10)])

    assert problems(store, document)[:-1] == [f"Warning | {text} | line=a pump=$1 <b> | east"]
    assert "[[" not in json.dumps(tables(document))


def test_every_query_is_accepted_with_default_limits(store, any_catalog):
    panels = overview_panels(any_catalog).values()
    targets = [target for panel in panels for target in panel["targets"] if "expr" in target]

    for target in [*targets, *detail_targets(any_catalog)]:
        store.query(expand_variables(target["expr"]), NOW)

    assert problems(store, any_catalog)[0].startswith("No data")
