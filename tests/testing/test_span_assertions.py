# SPDX-License-Identifier: Apache-2.0
"""Assertions that name a span, or expect fields as keywords."""

from __future__ import annotations

from contextlib import suppress

import pytest

from heliograph import Span
from heliograph.testing import capture

pytestmark = pytest.mark.telemetry_lenient(reason="emits undeclared events")


@pytest.fixture
def events(telemetry):
    with capture(telemetry=telemetry) as captured:
        yield captured


@pytest.fixture(params=["pump", Span("pump")], ids=["name", "handle"])
def pump(request):
    return request.param


def run_pump(telemetry, error=None, **metadata):
    with suppress(OSError), telemetry.span("pump", metadata) as span:
        span.measurements["liters"] = 5
        if error is not None:
            raise error


@pytest.mark.parametrize("method", ["assert_none", "assert_no_event"])
@pytest.mark.parametrize("error", [None, OSError()])
def test_negative_assertion_fails_once_the_span_has_run(telemetry, events, pump, method, error):
    getattr(events, method)(pump)
    run_pump(telemetry, error)

    with pytest.raises(AssertionError, match="expected no"):
        getattr(events, method)(pump)
    assert pump in events


def test_capture_selects_the_events_of_a_span(telemetry, pump):
    with capture(pump, telemetry=telemetry) as events, telemetry.span("pump.valve"):
        run_pump(telemetry)

    assert [event.name for event in events] == ["pump.start", "pump.stop"]


def test_name_does_not_match_a_plain_event_with_a_span_suffix(telemetry, events):
    with capture("pump", telemetry=telemetry) as selected:
        for stage in "start", "stop", "exception":
            telemetry.execute(f"pump.{stage}")

    events.assert_none("pump")
    assert "pump" not in events
    assert selected.names == []
    with pytest.raises(AssertionError, match="no 'pump' was captured"):
        events.assert_event("pump")


def test_expected_span_must_have_ended_without_an_exception(telemetry, events, pump):
    with telemetry.span("pump"), pytest.raises(AssertionError, match="no 'pump' was captured"):
        events.assert_event(pump)
    events.clear()
    run_pump(telemetry, OSError(), well="north")

    with pytest.raises(AssertionError, match="ended with an exception"):
        events.assert_event(pump, well="north")
    run_pump(telemetry, well="south")
    assert events.assert_event(pump).metadata["well"] == "south"


def test_keywords_match_measurements_and_metadata(telemetry, events, pump):
    run_pump(telemetry, well="north")

    assert events.assert_event(pump, liters=5, well="north").name == "pump.stop"
    assert events.assert_event(pump, {"liters": int}, well=str).name == "pump.stop"


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"liters": 6}, "measurements.liters: expected 6, got 5"),
        ({"well": "south"}, "metadata.well: expected 'south', got 'north'"),
        ({"litres": 5}, "litres: expected 5; it has liters, .* well"),
        ({"measurements": {"liters": 6}, "liters": 5}, "expected 6, got 5"),
    ],
)
def test_keyword_that_differs_is_described(telemetry, events, fields, message):
    run_pump(telemetry, well="north")

    with pytest.raises(AssertionError, match=message):
        events.assert_event("pump", **fields)


def test_sequence_rejects_a_span(telemetry, events, pump):
    run_pump(telemetry)

    with pytest.raises(TypeError, match=r"'pump\.stop'"):
        events.assert_sequence(pump)


def test_sequence_accepts_an_event_with_the_name_of_a_span(telemetry, events):
    run_pump(telemetry)
    telemetry.execute("pump")

    assert events.assert_sequence("pump.stop", "pump")[1].name == "pump"
    with pytest.raises(AssertionError, match="after that"):
        events.assert_sequence("pump", "pump.stop")
