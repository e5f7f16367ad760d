# SPDX-License-Identifier: Apache-2.0
"""The demo's observations, the checks that use them, and the live view."""

from __future__ import annotations

import io
import json
from collections import Counter
from pathlib import Path
from typing import Any

import pytest
from rich.console import Console

from heliograph.apps._demo import Demo, checks, event_counts
from heliograph.apps._demo.observations import Failover
from heliograph.apps._demo.scene import Scene
from heliograph.apps._demo.terminal import render_live_view, sparkline, summary
from heliograph.apps.collect._intake import Refusal

NAMES = ("g1@a", "g2@b", "g3@c")


def create_scene(*, receives_telemetry: bool = True) -> Scene:
    return Scene(NAMES, ["boiler", "chiller"], receives_telemetry=receives_telemetry)


def event(name: str, at: float = 0.0, **metadata: Any) -> dict[str, Any]:
    return {"kind": "event", "event": name, "time": at, "metadata": metadata}


def alarm(name: str, told_by: str, limit: float = 75.0) -> dict[str, Any]:
    line = event(name, device="boiler", mapping="temperature", told_by=told_by)
    return {**line, "measurements": {"value": 76.0, "limit": limit}}


def check_results(scene: Scene) -> dict[str, bool | None]:
    return {check.topic: check.passed for check in checks(scene)}


def test_checks_do_not_pass_without_observations() -> None:
    assert set(check_results(create_scene()).values()) == {False}


def test_telemetry_checks_are_skipped_with_an_external_collector() -> None:
    results = check_results(create_scene(receives_telemetry=False))

    assert {topic for topic, passed in results.items() if passed is None} == {
        "values",
        "retry",
        "signals",
    }


def test_holders_follow_the_taken_and_released_events() -> None:
    scene = create_scene()
    scene.handle_log_line("g1@a", event("gateway.device.taken", device="boiler"))
    scene.handle_log_line("g2@b", event("gateway.device.taken", device="chiller"))

    assert scene.holders("boiler") == ["g1@a"]
    assert check_results(scene)["shares"]
    assert not scene.shared  # they have not met

    scene.handle_log_line("g1@a", event("gateway.device.given_up", device="boiler"))

    assert scene.holders("boiler") == []


def test_failover_is_timed_from_the_kill_to_the_last_takeover() -> None:
    scene = create_scene()
    for device in ("boiler", "chiller"):
        scene.handle_log_line("g1@a", event("gateway.device.taken", device=device))
    scene.killed("g1@a")
    assert scene.failover is not None
    scene.failover.at = 100.0

    scene.handle_log_line("g2@b", event("gateway.device.taken", 100.5, device="boiler"))
    assert scene.failover.taken.keys() == {"boiler"}
    scene.handle_log_line("g3@c", event("gateway.device.taken", 101.5, device="chiller"))

    assert scene.failover.over
    assert scene.failover.took == 1.5
    assert check_results(scene)["failover"]
    assert not check_results(scene)["return"]

    scene.returning()
    scene.handle_log_line("g2@b", event("gateway.device.given_up", 110.0, device="boiler"))
    scene.handle_log_line("g3@c", event("gateway.device.given_up", 110.2, device="chiller"))
    scene.handle_log_line("g1@a", event("gateway.device.taken", 110.1, device="boiler"))
    scene.handle_log_line("g1@a", event("gateway.device.taken", 110.5, device="chiller"))

    assert scene.failover.ended
    assert scene.failover.overlap == pytest.approx(-0.1)
    assert check_results(scene)["return"]


@pytest.mark.parametrize(("given_up", "passed"), [(110.4, True), (110.6, False)])
def test_failback_fails_if_polling_overlaps_for_more_than_one_interval(
    given_up: float, passed: bool
) -> None:
    scene = create_scene()
    scene.failover = Failover("g1@a", frozenset({"boiler"}), 100.0, back=True)
    scene.failover.given_up["boiler"] = given_up
    scene.failover.returned["boiler"] = 110.0

    assert check_results(scene)["return"] is passed


@pytest.mark.medium
def test_report_has_no_overlap_until_the_other_gateway_releases_the_device() -> None:
    demo = Demo()
    demo.scene.failover = Failover("g2", frozenset({"boiler"}), 0.0, returned={"boiler": 5.0})

    assert demo.document()["failover"]["overlap"] is None


def test_failover_check_fails_after_five_seconds() -> None:
    scene = create_scene()
    scene.failover = Failover("g1@a", frozenset({"boiler"}), 100.0, taken={"boiler": 105.1})

    assert not check_results(scene)["failover"]


def test_alarm_check_requires_the_same_alarm_on_all_gateways() -> None:
    scene = create_scene()
    for name, told_by in zip(NAMES, ("g1@a", "g1@a", "g2@b"), strict=True):
        scene.handle_log_line(name, alarm("gateway.alarm.raised", told_by))
    assert not check_results(scene)["alarm"]

    scene.handle_log_line("g3@c", alarm("gateway.alarm.raised", "g1@a"))

    assert check_results(scene)["alarm"]


def test_broadcast_records_the_latency_to_each_other_gateway() -> None:
    scene = create_scene()
    for name, at in (("g3@c", 10.003), ("g1@a", 10.0), ("g2@b", 10.002)):
        scene.handle_log_line(name, {**alarm("gateway.alarm.raised", "g1@a"), "time": at})

    assert scene.broadcast is not None
    assert (scene.broadcast.device, scene.broadcast.root) == ("boiler", "g1@a")
    assert [name for name, _ in scene.broadcast.hops] == ["g2@b", "g3@c"]
    assert [after for _, after in scene.broadcast.hops] == pytest.approx([0.002, 0.003])

    scene.handle_log_line("g1@a", {**alarm("gateway.alarm.raised", "g1@a"), "time": 20.0})
    assert scene.broadcast.hops == []


def test_alarm_stays_active_on_a_gateway_until_it_clears_or_the_gateway_is_killed() -> None:
    scene = create_scene()
    for name in NAMES:
        scene.handle_log_line(name, alarm("gateway.alarm.raised", "g1@a"))
    scene.handle_log_line("g2@b", alarm("gateway.alarm.cleared", "g1@a"))
    scene.killed("g1@a")

    assert scene.raised == {"g1@a": {}, "g2@b": {}, "g3@c": {("boiler", "temperature"): 75.0}}


@pytest.mark.parametrize("dropped", [0, 3])
def test_dropped_counts_are_summed(dropped: int) -> None:
    scene = create_scene()
    for name in NAMES:
        export = {"traces": {"exported": 5, "dropped": {"queue_full": dropped}}}
        scene.handle_log_line(name, {"kind": "summary", "export": export})

    (check,) = [check for check in checks(scene) if check.topic == "dropped"]
    assert check.passed is (dropped == 0)
    assert check.text == (
        "The gateways dropped 9 spans, metric points or log events"
        if dropped
        else "Nothing was lost on the way to the collector"
    )


@pytest.mark.parametrize(
    ("refusal", "passed", "text"),
    [
        (
            Refusal(400, "POST /v1/logs", "the body is no gzip"),
            False,
            "The collector refused POST /v1/logs (400: the body is no gzip)",
        ),
        # A gateway that is killed, or gives up after its timeout, leaves a request unfinished.
        (
            Refusal(400, "POST /v1/traces", "the body ended early", cut_off=True),
            True,
            (
                "Nothing was dropped; interrupted or delayed: "
                "POST /v1/traces (400: the body ended early)"
            ),
        ),
        (
            Refusal(503, "POST /v1/traces", "busy; try again"),
            True,
            "Nothing was dropped; interrupted or delayed: POST /v1/traces (503: busy; try again)",
        ),
    ],
)
def test_rejected_request_is_listed_with_its_reason(
    refusal: Refusal, passed: bool, text: str
) -> None:
    scene = create_scene()
    for name in NAMES:
        scene.handle_log_line(name, {"kind": "summary", "export": {}})
    scene.refusals = [refusal]

    (check,) = [check for check in checks(scene) if check.topic == "dropped"]
    assert (check.passed, check.text) == (passed, text)


@pytest.mark.parametrize("size", [(80, 24), (140, 40)])
def test_live_view_shows_the_page_url_at_any_size(size: tuple[int, int]) -> None:
    demo = Demo()
    demo.page = f"http://127.0.0.1:8470/{'x' * 32}/"
    demo.stage = "The chiller refuses one request; the trace shows the retry"
    console = Console(width=size[0], height=size[1], record=True, file=io.StringIO())

    console.print(render_live_view(demo))

    text = console.export_text()
    assert demo.page in text
    assert demo.stage in text
    assert "Ctrl-C to stop" in text


def test_sparkline_is_scaled_between_minimum_and_maximum() -> None:
    assert sparkline([1, 2, 3, 4, 5, 6, 7, 8], 8) == "▁▂▃▄▅▆▇█"
    assert sparkline([5, 1, 9], 2) == "▁█"
    assert sparkline([3, 3], 5) == "▁▁"
    assert sparkline([], 5) == ""


@pytest.mark.parametrize("width", [40, 80, 160])
def test_live_view_renders_without_observations(width: int) -> None:
    demo = Demo()
    console = Console(width=width, height=40, record=True, file=io.StringIO())

    console.print(render_live_view(demo))
    console.print(summary(checks(demo.scene)))

    text = console.export_text()
    assert "Cluster" in text
    assert "FAILED" in text


@pytest.mark.parametrize(
    ("width", "height", "panels"),
    [
        (80, 24, {"Cluster", "Devices", "Traces"}),
        (80, 50, {"Cluster", "Devices", "Traces", "Log events"}),
        (140, 40, {"Cluster", "Devices", "Traces", "Log events", "Metrics"}),
    ],
)
def test_live_view_fits_the_terminal(width: int, height: int, panels: set[str]) -> None:
    console = Console(width=width, height=height, record=True, file=io.StringIO())

    console.print(render_live_view(Demo()))

    lines = console.export_text().splitlines()
    named = {"Cluster", "Devices", "Traces", "Log events", "Metrics"}
    assert {name for name in named if any(f"─ {name} ─" in line for line in lines)} == panels
    assert "Ctrl-C to stop" in lines[height - 1]


def test_event_counts_are_read_from_a_file_that_may_be_missing(tmp_path: Path) -> None:
    assert event_counts.read(tmp_path / "none.json") == Counter()

    (tmp_path / "some.json").write_text(json.dumps({"a.b": 2}))

    assert event_counts.read(tmp_path / "some.json") == Counter({"a.b": 2})


def test_one_gateway_that_polls_everything_has_not_shared_the_devices() -> None:
    scene = create_scene()
    for device in scene.devices:
        scene.handle_log_line("g1@a", event("gateway.device.taken", device=device))
    assert not check_results(scene)["shares"]

    # The lines of different gateways may arrive in any order.
    scene.handle_log_line("g2@b", event("gateway.device.taken", device="chiller"))
    scene.handle_log_line("g1@a", event("gateway.device.given_up", device="chiller"))

    assert check_results(scene)["shares"]


def test_data_that_is_still_queued_at_exit_fails_the_delivery_check() -> None:
    scene = create_scene()
    for name in NAMES:
        export = {"traces": {"exported": 5, "queued": 2, "dropped": {}, "unavailable": False}}
        scene.handle_log_line(name, {"kind": "summary", "export": export})

    assert not check_results(scene)["dropped"]


def render(demo: Demo) -> str:
    """Return the live view with its ANSI styles."""
    console = Console(width=140, height=40, record=True, file=io.StringIO())
    console.print(render_live_view(demo))
    return console.export_text(styles=True)


@pytest.mark.medium
def test_live_view_shows_a_device_in_red_until_its_alarm_clears() -> None:
    demo = Demo()
    name = next(iter(demo.scene.gateways))
    red_boiler = "\x1b[1;31mboiler"

    demo.scene.handle_log_line(name, alarm("gateway.alarm.raised", name))
    assert red_boiler in render(demo)

    demo.scene.handle_log_line(name, alarm("gateway.alarm.cleared", name))
    assert red_boiler not in render(demo)


def test_empty_endpoint_selects_the_builtin_collector() -> None:
    assert Demo(endpoint="").scene.receives_telemetry
