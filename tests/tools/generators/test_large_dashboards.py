# SPDX-License-Identifier: Apache-2.0
"""The dashboard of a catalog with hundreds of alerts stays within a database's limits."""

import cProfile
import hashlib
import json
import pstats
from collections import UserDict
from dataclasses import replace
from functools import cache, partial
from itertools import cycle, islice

import pytest

from heliograph._tools.generators import grafana
from heliograph.catalog import load_text
from tests.support.dashboards import expand_variables, query_table, read_table, tables
from tests.support.metric_stores import STORES, run_store

pytestmark = pytest.mark.thorough

MAX_QUERY_BYTES = 16_384
NOW = 30
TIMER = {"instrument": "histogram", "measurement": "duration", "unit": "s"}
GAUGE = {"instrument": "last_value", "measurement": "level"}
COUNTER = {"instrument": "counter"}
KINDS = [
    (GAUGE, {"above": 80}),
    (COUNTER, {"below": 1}),
    (TIMER, {"when": "failing", "above": 0.05}),
    (TIMER, {"above": 1, "quantile": 0.95}),
    (TIMER | {"instrument": "summary"}, {"above": 1}),
    (COUNTER, {"above": 1, "for": "10m"}),
    (COUNTER, {"when": "stalled"}),
    (GAUGE, {"below": 5}),
    (GAUGE, {"when": "stalled"}),
    (GAUGE | {"instrument": "sum", "monotonic": False}, {"above": 80}),
    (TIMER, None),  # the span has a schedule instead
]


def span_name(index):
    """Return a name that shares little with the others."""
    return f"shop.x{hashlib.sha256(str(index).encode()).hexdigest()[:12]}.processing"


@cache
def build_catalog(size, roles=()):
    """Return a catalog with `size` alerts of all kinds, which take turns with the roles."""
    spans = {}
    metrics = {}
    kinds = zip(cycle(KINDS), cycle(roles or [None]))
    for index, ((instrument, alert), role) in enumerate(islice(kinds, size)):
        name = span_name(index)
        stop = {"measurements": ["level"]}
        spans[name] = {"brief": "Work", "metadata": ["site", "till"], "stop": stop}
        metric = {"brief": f"Metric {index}", "event": f"{name}.stop", "tags": ["site", "till"]}
        if instrument.get("measurement") == "duration":
            metric |= {"event": name, "tags": ["site", "till", "error.type"]}
        if alert:
            metric["alert"] = alert | ({"labels": {"alert_role": role}} if role else {})
        else:
            spans[name]["schedule"] = {"every": "1d"}
        metrics[f"{name}.value"] = metric | instrument
    fields = {
        "site": {"type": "string", "brief": "Site"},
        "till": {"type": "string", "brief": "Till"},
        "level": {"type": "int", "brief": "Level"},
    }
    header = {"catalog": "shop", "version": "1.0.0", "brief": "A shop", "subject": ["site", "till"]}
    return load_text(json.dumps(header | {"fields": fields, "spans": spans, "metrics": metrics}))


def series(index, value, suffix="", **labels):
    name = f"{span_name(index)}.value{suffix}".replace(".", "_")
    labels = {"__name__": name, "job": "east", "shop_site": "a", "shop_till": "1", **labels}
    return labels, dict.fromkeys(range(NOW + 1), value)


def longest_queries(document):
    """Return the longest query of each overview panel, of the details and of each variable."""
    dashboard = json.loads(grafana.render(document))
    groups = [
        [target.get("expr", "") for target in panel["targets"]]
        for panel in dashboard["panels"]
        if "targets" in panel
    ]
    details = [panel for row in dashboard["panels"] for panel in row.get("panels", ())]
    groups.append([target["expr"] for panel in details for target in panel["targets"]])
    definitions = [variable["definition"] for variable in dashboard["templating"]["list"][1:]]
    groups += [[text.removeprefix("label_values(").rpartition(",")[0]] for text in definitions]
    return [query for group in groups if (query := max(group, key=len))]


@pytest.fixture(params=STORES)
def store(request, foreign_tool, tmp_path):
    with run_store(foreign_tool(request.param, request.param), tmp_path) as running:
        yield running


@pytest.mark.parametrize("store", ["victoria-metrics"], indirect=True)
@pytest.mark.parametrize(
    ("size", "roles"),
    [
        (12, ("cause", "effect", "effect")),
        (60, ()),
        (100, ("cause", "effect")),
        pytest.param(800, ("cause", "cause", "effect"), marks=pytest.mark.slow),
    ],
)
def test_victoriametrics_accepts_the_longest_queries(store, size, roles):
    twenty_sites = f"({'|'.join(f'branch-office-{number}' for number in range(20))})"

    for query in longest_queries(build_catalog(size, roles)):
        expanded = expand_variables(query, service_name=twenty_sites)
        assert len(expanded.encode()) <= MAX_QUERY_BYTES
        store.query(expanded, NOW)


@pytest.mark.slow
def test_size_and_work_grow_linearly():
    def measure(size):
        document = build_catalog(size, ("cause", "cause", "effect"))
        # Unlike with a dict, the profiler sees each item when one of these is copied or searched.
        document = replace(
            document, events=UserDict(document.events), metrics=UserDict(document.metrics)
        )
        with cProfile.Profile() as profile:
            dashboard = grafana.render(document)
        return len(dashboard), pstats.Stats(profile).total_calls

    small_size, small_calls = measure(33)
    large_size, large_calls = measure(132)

    assert large_size / small_size < 4.4
    assert large_calls / small_calls < 4.4


def test_rules_explain_an_effect_with_too_many_causes(store):
    table = tables(build_catalog(23, ("cause", "effect")))[0]
    cause = {"catalog": "shop", "alert_role": "cause", "alertstate": "firing"}

    def warnings():
        rows = read_table(table, query_table(table, partial(store.query, minute=NOW)))
        return [row.cells["Problem"] for row in rows if row.state == "Warning"]

    store.write([series(0, 90), series(11, 90)])
    assert warnings() == ["Metric 0", "Metric 11"]

    store.write([series(0, 1, __name__="ALERTS", **cause)])

    assert warnings() == ["Metric 0"]


def test_abbreviated_names_tell_gauges_from_idle_counters(store):
    table = tables(build_catalog(200))[-1]
    table["targets"] = table["targets"][:2]  # which subjects exist, and which are active
    idle = series(1, 5, "_total", shop_till="idle")
    bucket = series(2, 5, "_seconds_bucket", shop_till="bucket", le="1")
    foreign = series(0, 20, __name__="other_level", shop_till="foreign")
    store.write([series(0, 20), idle, bucket, foreign])

    rows = read_table(table, query_table(table, partial(store.query, minute=NOW)))

    # The remaining queries haven't run, so the active subject isn't OK either.
    assert {row.cells["Till"]: row.state for row in rows} == {"1": "Unknown", "idle": "No data"}


def test_subjects_with_declared_values_keep_queries_within_the_limit():
    document = build_catalog(2)
    metrics = {}
    for index, metric in enumerate(islice(cycle(document.metrics.values()), 200)):
        tags = tuple(replace(tag, values=("a",)) for tag in metric.tags)
        name = span_name(index)
        metrics[name] = replace(metric, name=name, tags=tags, alert=None)

    queries = longest_queries(replace(document, metrics=metrics))

    assert max(map(len, queries)) < MAX_QUERY_BYTES
