# SPDX-License-Identifier: Apache-2.0
"""Spans with explicit start and end times, as a collector receives them."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta, timezone
from pathlib import Path

import pytest

import heliograph
from heliograph import Telemetry
from heliograph.testing import capture, frozen_clock
from tests.support.collectors import FakeCollector, Rotel
from tests.support.exporting import exporting

SHOP = """\
catalog: shop
version: 1.0.0
brief: A shop
fields:
  job: {type: string, brief: The job, cardinality: high}
  rows: {type: int, unit: "{row}", brief: Its rows}
events:
  shop.row.read: {brief: A row was read, measurements: ["system_time?"]}
spans:
  shop.import: {brief: An old job, metadata: [job], stop: {measurements: ["rows?"]}}
  shop.step: {brief: A part of it}
metrics:
  shop.import.duration:
    {brief: How long, instrument: histogram, event: shop.import.stop, measurement: duration,
     unit: s}
"""
BEGAN = datetime(2025, 3, 1, 12, tzinfo=timezone(timedelta(hours=1)))
SECOND = 1_000_000_000
START = 1_740_826_800 * SECOND  # by `date --date 2025-03-01T11:00Z +%s`


def test_past_trace_is_exported_with_the_given_times(telemetry: Telemetry, tmp_path: Path) -> None:
    with FakeCollector() as collector, Rotel(collector.http, "http", tmp_path) as rotel:
        with exporting(rotel, SHOP, telemetry=telemetry):
            job = telemetry.span("shop.import", {"job": "A-17"})
            with job.at(BEGAN, BEGAN + timedelta(minutes=5)) as importing:
                importing.measurements["rows"] = 7
                telemetry.execute("shop.row.read", {"system_time": START + 2 * SECOND})
                with telemetry.spanning("shop.step")().at(START + SECOND, START + 3 * SECOND):
                    pass
        job_span, step = collector.span("shop.import"), collector.span("shop.step")
        read, duration = collector.log("shop.row.read"), collector.metric("shop.import.duration")

    assert (job_span.start, job_span.end) == (START, START + 300 * SECOND)
    assert job_span.attributes == {"shop.job": "A-17", "shop.rows": 7}
    assert (step.start, step.end) == (START + SECOND, START + 3 * SECOND)
    assert (step.parent_id, step.trace_id) == (job_span.span_id, job_span.trace_id)
    assert (read.time, read.span_id) == (START + 2 * SECOND, job_span.span_id)
    assert duration.points[0].sum == 300  # type: ignore[union-attr]  # a histogram has a sum


def test_past_span_without_an_end_measures_the_block(telemetry: Telemetry) -> None:
    importing = telemetry.span("shop.import").at(START)
    with frozen_clock() as clock, capture(telemetry=telemetry) as events, importing:
        clock.advance(2)

    start, stop = events
    assert start.measurements["system_time"] == START
    assert stop.measurements["duration"] == 2 * SECOND


@pytest.mark.medium
def test_past_span_can_fail_or_end_with_an_expected_exception(telemetry: Telemetry) -> None:
    def run(failure: Exception) -> None:
        with telemetry.span("shop.import").expect(KeyError).at(START, START + 5):
            raise failure

    with capture(telemetry=telemetry) as events:
        for failure in (KeyError(), ValueError()):
            with pytest.raises(type(failure)):
                run(failure)

    assert [span.outcome for span in events.spans()] == ["stop", "exception"]
    assert [span.duration for span in events.spans()] == [5, 5]
    assert events.one("shop.import.exception").metadata["kind"] == "error"


@pytest.mark.parametrize(
    ("start", "end", "error", "problem"),
    [
        (datetime(2025, 3, 1), None, ValueError, "has no time zone; add one"),  # noqa: DTZ001
        (1.5, None, TypeError, "must be a datetime or integer nanoseconds"),
        (START, True, TypeError, "end must be .*, got True"),
        (-1, None, ValueError, "between the years 1970 and 2262"),
        (datetime(1900, 1, 1, tzinfo=UTC), None, ValueError, "between the years"),
        (START, START - 1, ValueError, "is before start"),
    ],
)
def test_invalid_times_are_rejected(
    start: object, end: object, error: type[Exception], problem: str
) -> None:
    with pytest.raises(error, match=problem):
        heliograph.span("shop.import").at(start, end)  # type: ignore[arg-type]
