# SPDX-License-Identifier: Apache-2.0
"""Telemetry, catalogs and the demo's state are converted to bounded, JSON-compatible items."""

from __future__ import annotations

import json
import math
from collections import deque
from typing import Any

import pytest

from heliograph.apps.collect import Batch, Source, SpanEvent, SummaryPoint
from heliograph.apps.collect.model import Scope
from heliograph.apps.collect.traces import FlushDelays, Trace
from heliograph.apps.demo import Demo
from heliograph.apps.demo.demo import NAMES
from heliograph.apps.demo.feed import CAPACITIES
from heliograph.apps.demo.observations import DeviceSeries
from heliograph.apps.demo.web import PageViewer, declared
from heliograph.apps.page import panel_data
from heliograph.catalog import load
from tests.support.otlp_samples import (
    build_exponential_point,
    build_histogram_point,
    build_log,
    build_metric,
    build_number_point,
    build_span,
)


def feed_items(viewer: PageViewer) -> dict[str, dict[str, Any]]:
    """Return the data that a new client receives, by topic and key."""
    published: dict[str, dict[str, Any]] = {}
    for item in viewer.feed.since(0, 10**9):
        published.setdefault(item.topic, {})[item.key] = json.loads(item.data)
    return published


def source(name: str) -> Source:
    return Source({"service.instance.id": name}, "", Scope("modboss", "1.0.0", "", {}))


def event(name: str, **metadata: Any) -> dict[str, Any]:
    return {"kind": "event", "event": name, "time": 0.0, "metadata": metadata}


# -- Traces ----------------------------------------------------------------------------------------


def test_spans_are_sorted_and_timed_from_the_start_of_the_trace() -> None:
    spans = (
        build_span(
            "b", "a", start=1_000_500, end=1_000_900, attributes={"modboss.attempt.number": 2}
        ),
        build_span("a", start=1_000_000, end=1_002_000, name="modboss.read"),
        build_span("c", "a", start=1_000_100, end=1_000_300, status="error", status_message="busy"),
    )
    data: dict[str, Any] = panel_data.trace(Trace("t1", spans))

    assert (data["id"], data["name"], data["took"], data["count"]) == (
        "t1",
        "modboss.read",
        2000,
        3,
    )
    assert [(span["id"], span["start"], span["took"]) for span in data["spans"]] == [
        ("a", 0, 2000),
        ("c", 100, 200),
        ("b", 500, 400),
    ]
    assert (data["errors"], data["retries"]) == (1, 1)
    assert [span["retry"] for span in data["spans"]] == [False, False, True]
    assert data["spans"][1]["message"] == "busy"


@pytest.mark.parametrize(
    ("attributes", "retries"),
    [
        ({"modboss.attempt.number": 1}, 0),
        ({"modboss.attempt.number": 3}, 1),
        ({"http.request.resend_count": 1}, 1),
        ({"http.request.resend_count": "1"}, 0),
        ({}, 0),
    ],
)
def test_retry_is_detected_from_span_attributes(attributes: dict[str, Any], retries: int) -> None:
    assert (
        panel_data.trace(Trace("t", (build_span("a", attributes=attributes),)))["retries"]
        == retries
    )


def test_trace_is_named_after_the_span_whose_parent_is_absent() -> None:
    spans = (
        build_span("b", "a", start=5, name="child"),
        build_span("a", "far", start=5, name="first"),
    )

    assert panel_data.trace(Trace("t", spans))["name"] == "first"


def test_cyclic_trace_is_named_after_its_earliest_span() -> None:
    spans = (
        build_span("a", "b", start=2, name="late"),
        build_span("b", "a", start=1, name="early"),
    )

    assert panel_data.trace(Trace("t", spans))["name"] == "early"


def test_long_trace_is_truncated_and_keeps_its_span_count() -> None:
    data: dict[str, Any] = panel_data.trace(
        Trace("t", tuple(build_span(str(n), start=n) for n in range(500)))
    )

    assert (data["count"], len(data["spans"])) == (500, 200)


def test_attributes_are_truncated_and_large_integers_become_strings() -> None:
    data = panel_data.attributes({"big": 2**62, "deep": {"list": [2**60, 1]}, "long": "x" * 5000})

    assert data["big"] == str(2**62)
    assert data["deep"] == {"list": [str(2**60), 1]}
    assert len(str(data["long"])) < 500
    assert len(panel_data.attributes({str(n): n for n in range(1000)})) < 130


def test_span_events_are_included() -> None:
    span = build_span("a", start=1000, events=(SpanEvent(1500, "retry", {"attempt": 2}),))
    data: dict[str, Any] = panel_data.trace(Trace("t", (span,)))

    assert data["spans"][0]["events"] == [
        {"at": 500, "name": "retry", "attributes": {"attempt": 2}}
    ]


# -- Log events and metrics ------------------------------------------------------------------------


def test_log_time_falls_back_to_the_observed_time() -> None:
    assert panel_data.log(build_log())["at"] == 1_700_000_000_123
    assert panel_data.log(build_log(time=0, observed=5_000_000))["at"] == 5


def test_number_point_has_its_kind_and_a_finite_value_or_none() -> None:
    gauge = build_metric(kind="gauge", monotonic=None, temporality=None)

    assert panel_data.metric(gauge, build_number_point(2.5))["value"] == 2.5
    assert panel_data.metric(gauge, build_number_point(None))["value"] is None
    assert panel_data.metric(gauge, build_number_point(math.inf))["value"] is None
    assert panel_data.metric(gauge, build_number_point(1))["kind"] == "gauge"
    assert panel_data.metric(build_metric(), build_number_point(1))["kind"] == "counter"


def test_histogram_has_its_totals_and_quantiles() -> None:
    point = build_histogram_point((0, 100, 0), (1.0, 2.0), max=2.0, sum=150.0)
    data: dict[str, Any] = panel_data.metric(build_metric(kind="histogram"), point)

    assert (data["count"], data["sum"], data["max"]) == (100, 150.0, 2.0)
    assert 1.0 <= data["p50"] <= data["p95"] <= 2.0
    empty: dict[str, Any] = panel_data.metric(
        build_metric(kind="exponential_histogram"), build_exponential_point()
    )
    assert (empty["count"], empty["p95"]) == (0, None)


def test_summary_has_the_reported_quantiles() -> None:
    point = SummaryPoint({}, 0, 1, 4, 10.0, ((0.5, 2.0), (0.99, math.nan)))
    data = panel_data.metric(build_metric(kind="summary"), point)

    assert (data["count"], data["sum"], data["p50"], data["p99"]) == (4, 10.0, 2.0, None)


def test_series_have_separate_histories() -> None:
    viewer = PageViewer()
    for value in (1, 2, 3):
        viewer.take(
            Batch(
                metrics=(
                    build_metric(
                        build_number_point(value, tag="a"), build_number_point(10 * value, tag="b")
                    ),
                )
            ),
            0,
        )
    a, b = feed_items(viewer)["series"].values()

    assert (a["value"], a["history"], a["attributes"]) == (3, [1, 2, 3], {"tag": "a"})
    assert (b["value"], b["history"]) == (30, [10, 20, 30])


def test_history_is_limited_to_32_points() -> None:
    viewer = PageViewer()
    for value in range(100):
        viewer.take(Batch(metrics=(build_metric(build_number_point(value)),)), 0)
    [series] = feed_items(viewer)["series"].values()

    assert series["history"] == list(range(68, 100))


@pytest.mark.thorough
def test_topics_stay_within_their_capacity() -> None:
    viewer = PageViewer(FlushDelays(quiet=0.0))
    for index in range(3000):
        span = build_span(f"s{index}", trace_id=f"t{index}", status="error" if index % 2 else "ok")
        viewer.take(Batch(spans=(span,)), float(index))
        viewer.take(
            Batch(metrics=(build_metric(build_number_point(index, tag=index)),)), float(index)
        )
        up = {"partisan.node.name": f"n{index}", "partisan.peer.name": f"n{index + 1}"}
        name = "partisan.membership.peer.up"
        viewer.take(Batch(logs=(build_log(event_name=name, attributes=up),)), float(index))
        viewer.due(float(index))
    viewer.show(Demo())
    sizes = {topic: len(items) for topic, items in feed_items(viewer).items()}

    for topic in ("log", "trace", "failed", "series", "link"):
        assert sizes[topic] == CAPACITIES[topic]


@pytest.mark.medium
def test_failed_traces_are_not_evicted_by_successful_ones() -> None:
    viewer = PageViewer(FlushDelays(quiet=0.0))
    for index in range(500):
        span = build_span("s", trace_id=f"t{index}", status="error" if index == 0 else "ok")
        viewer.take(Batch(spans=(span,)), 0.0)
        viewer.due(0.0)

    assert list(feed_items(viewer)["failed"]) == ["t0"]


# -- The demo --------------------------------------------------------------------------------------


def running_demo() -> Demo:
    demo = Demo()
    for name in NAMES:
        demo.scene.handle_log_line(name, event("gateway.started"))
    for name, device in zip(NAMES, demo.scene.devices, strict=False):
        demo.scene.handle_log_line(name, event("gateway.device.taken", device=device))
    return demo


def report_link(viewer: PageViewer, node: str, peer: str, *, up: bool = True) -> None:
    name = f"partisan.membership.peer.{'up' if up else 'down'}"
    ends = {"partisan.node.name": node, "partisan.peer.name": peer}
    viewer.take(Batch(logs=(build_log(event_name=name, attributes=ends),)), 0.0)


def test_members_have_positions_and_devices_have_holders() -> None:
    viewer = PageViewer()
    viewer.show(running_demo())
    published = feed_items(viewer)

    assert [published["member"][name]["place"] for name in NAMES] == [0, 1, 2]
    assert published["member"][NAMES[0]]["state"] == "running"
    assert published["device"]["boiler"]["by"] == [NAMES[0]]
    assert published["device"]["tank"]["by"] == []


def test_killed_member_has_no_links_even_after_restarting() -> None:
    viewer = PageViewer()
    demo = running_demo()
    for node, peer in ((NAMES[0], NAMES[1]), (NAMES[1], NAMES[0]), (NAMES[0], NAMES[2])):
        report_link(viewer, node, peer)
    viewer.show(demo)
    assert all(item["up"] for item in feed_items(viewer)["link"].values())

    demo.scene.killed(NAMES[1])
    viewer.show(demo)
    published = feed_items(viewer)
    assert (published["member"][NAMES[1]]["state"], published["member"][NAMES[1]]["alive"]) == (
        "killed",
        False,
    )
    assert {key for key, item in published["link"].items() if item["up"]} == {
        f"{NAMES[0]} {NAMES[2]}"
    }

    demo.scene.returning()
    viewer.show(demo)
    published = feed_items(viewer)
    assert published["member"][NAMES[1]]["alive"]
    assert not published["link"][f"{NAMES[1]} {NAMES[0]}"]["up"]


def test_unrelated_log_event_creates_no_link() -> None:
    viewer = PageViewer()
    viewer.take(Batch(logs=(build_log(),)), 0.0)
    viewer.show(running_demo())

    assert list(feed_items(viewer)["log"]) == ["1"]
    assert "link" not in feed_items(viewer)


def test_values_of_unknown_devices_are_omitted() -> None:
    viewer = PageViewer()
    demo = running_demo()
    demo.scene.series["stranger", "temperature"] = DeviceSeries("Cel", deque([1.0]))
    viewer.show(demo)

    assert [item["values"] for item in feed_items(viewer)["device"].values()] == [[]] * 6


def test_events_are_counted() -> None:
    viewer = PageViewer()
    viewer.count({"b": 1, "a": 2})

    assert feed_items(viewer)["counts"] == {"": {"a": 2, "b": 1}}


def test_peer_down_event_marks_the_link_as_down() -> None:
    viewer = PageViewer()
    report_link(viewer, NAMES[0], NAMES[1])
    report_link(viewer, NAMES[0], NAMES[1], up=False)
    viewer.show(running_demo())

    assert [item["up"] for item in feed_items(viewer)["link"].values()] == [False]


def test_gateway_that_exited_unexpectedly_is_failed() -> None:
    viewer = PageViewer()
    demo = running_demo()
    demo.scene.gateways[NAMES[2]].code = 1
    viewer.show(demo)
    member = feed_items(viewer)["member"][NAMES[2]]

    assert (member["state"], member["alive"]) == ("failed", False)


def test_nonfinite_values_become_none() -> None:
    viewer = PageViewer()
    demo = running_demo()
    demo.scene.series["boiler", "temperature"] = DeviceSeries(
        "Cel", deque([1.00005, math.nan, math.inf])
    )
    demo.scene.raised[NAMES[0]]["boiler", "temperature"] = math.inf
    viewer.show(demo)
    [value] = feed_items(viewer)["device"]["boiler"]["values"]

    assert (value["values"], value["limit"]) == ([1.0001, None, None], None)


def test_limit_is_remembered_after_the_alarm_clears() -> None:
    viewer = PageViewer()
    demo = running_demo()
    point = build_number_point(
        76.0,
        **{"gateway.device.name": "boiler", "gateway.device.mapping": "temperature"},
    )
    fields: dict[str, Any] = {"name": "gateway.device.value", "source": source(NAMES[0])}
    demo.scene.take(Batch(metrics=(build_metric(point, **fields),)), 0.0)

    def alarm_state() -> tuple[Any, ...]:
        viewer.show(demo)
        published = feed_items(viewer)["device"]["boiler"]
        [value] = published["values"]
        return published["alarms"], value["limit"], value["alarm"]

    assert alarm_state() == ([], None, False)
    raised = event("gateway.alarm.raised", device="boiler", mapping="temperature", told_by=NAMES[0])
    demo.scene.handle_log_line(NAMES[1], {**raised, "measurements": {"limit": 75.0}})
    assert alarm_state() == (["temperature"], 75.0, True)
    cleared = event("gateway.alarm.cleared", device="boiler", mapping="temperature")
    demo.scene.handle_log_line(NAMES[1], cleared)
    assert alarm_state() == ([], 75.0, False)


def test_final_state_includes_the_result() -> None:
    viewer = PageViewer()
    viewer.say("A plant begins", 0.04)
    viewer.show(Demo())
    assert feed_items(viewer)["head"][""]["ended"] is False

    viewer.show(Demo(), kept=False)
    published = feed_items(viewer)

    assert (published["head"][""]["ended"], published["head"][""]["kept"]) == (True, False)
    assert len(published["checks"][""]) == 10
    assert published["story"] == {"1": {"at": 0.0, "text": "A plant begins"}}


# -- Catalogs --------------------------------------------------------------------------------------


@pytest.mark.medium
def test_catalog_entries_are_complete() -> None:
    catalog = load("modboss")
    document = declared(catalog)
    by_kind: dict[str, set[str]] = {}
    for entry in document["entries"]:
        by_kind.setdefault(entry["type"], set()).add(entry["name"])

    assert by_kind == {
        "event": set(catalog.events),
        "span": set(catalog.spans),
        "metric": set(catalog.metrics),
    }
    assert json.loads(json.dumps(document)) == document


@pytest.mark.medium
def test_catalog_entries_keep_the_single_alert_for_older_clients() -> None:
    catalog = load("modboss")
    entries = {entry["name"]: entry for entry in declared(catalog)["entries"]}

    assert entries["modboss.write.duration"]["alert"]["quantile"] == 0.99


@pytest.mark.medium
def test_catalog_entries_have_units_types_and_related_events() -> None:
    entries = {
        (entry["type"], entry["name"]): entry for entry in declared(load("modboss"))["entries"]
    }
    stop = entries["event", "modboss.read.stop"]
    duration = next(entry for entry in stop["measurements"] if entry["key"] == "duration")

    assert (duration["unit"], duration["type"]) == ("ns", "int")
    assert stop["span"] == "modboss.read"
    assert entries["span", "modboss.read"]["events"][1] == "modboss.read.stop"
    assert entries["metric", "modboss.read.duration"]["unit"] == "s"


def test_feed_omits_the_password_of_the_endpoint() -> None:
    viewer = PageViewer()
    viewer.show(Demo(endpoint="https://user:hunter2@collector.example"))

    endpoint = feed_items(viewer)["head"][""]["endpoint"]
    assert "collector.example" in endpoint
    assert "hunter2" not in endpoint
