# SPDX-License-Identifier: Apache-2.0
"""An error in one metric omits only that metric from a collection or a scrape."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Any

import pytest

from heliograph import Telemetry, metrics
from heliograph.metrics._aggregators import LastValue
from heliograph.metrics._points import MetricPoints, NumberPoint
from heliograph.metrics._prometheus_text import exposition
from heliograph.metrics._shared.workers import Workers

if TYPE_CHECKING:
    from pathlib import Path

LEVEL = metrics.last_value("tank.level", event="tank.read", measurement="level")
READS = metrics.counter("tank.reads", event="tank.read")
VALID = MetricPoints(READS, "cumulative", (NumberPoint({}, 0, 0, 1),))


@pytest.mark.parametrize("is_shared", [False, True])
def test_failing_metric_is_omitted_and_logged_once(
    is_shared: bool,
    telemetry: Telemetry,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    monkeypatch.setattr(LastValue, "point", lambda *_: 1 / 0)
    workers = Workers(tmp_path) if is_shared else None
    with metrics.Aggregate([LEVEL, READS], telemetry=telemetry, workers=workers) as aggregate:
        telemetry.execute("tank.read", {"level": 3}, {})
        for _ in range(2):
            assert [metric.name for metric in aggregate.collect()] == ["tank.reads"]

    (message,) = caplog.messages
    assert "tank.level" in message
    assert "ZeroDivisionError" in message


@pytest.mark.parametrize("attributes", [None, {"rooms": ["unhashable"]}])
def test_scrape_omits_a_metric_with_invalid_points(
    attributes: Any, caplog: pytest.LogCaptureFixture
) -> None:
    invalid = MetricPoints(LEVEL, "cumulative", (NumberPoint(attributes, None, 0, 1),))

    assert exposition([invalid, VALID]).endswith(exposition([VALID]))
    assert "tank.level" in caplog.text


def test_scrape_omits_a_metric_with_an_invalid_unit(caplog: pytest.LogCaptureFixture) -> None:
    unit: Any = 5
    invalid = replace(VALID, definition=replace(LEVEL, unit=unit))

    assert exposition([invalid, VALID]) == exposition([VALID])
    assert "tank.level" in caplog.text


def test_scrape_omits_malformed_text(caplog: pytest.LogCaptureFixture) -> None:
    assert exposition([VALID], given=["# HELP untyped No type\n"]) == exposition([VALID])
    assert "untyped" in caplog.text
