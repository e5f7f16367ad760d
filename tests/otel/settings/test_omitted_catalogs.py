# SPDX-License-Identifier: Apache-2.0
"""The warning about a library that emits events although `catalogs=` omits its catalog."""

from __future__ import annotations

from typing import Any

import pytest
from opentelemetry.sdk.trace import TracerProvider

from heliograph import Telemetry, otel
from tests.support.bakery import bakery_catalog
from tests.support.collectors import FakeCollector
from tests.support.exporting import exporting


@pytest.mark.medium
@pytest.mark.parametrize("undeclared", [None, "export"])
def test_each_omitted_component_is_reported_once(
    collector: FakeCollector, caplog: pytest.LogCaptureFixture, undeclared: str | None
) -> None:
    with exporting(collector, bakery_catalog(), undeclared=undeclared) as app:
        for event in "modboss.read.start", "modboss.read.stop", "partisan.membership.peer.up":
            app.telemetry.execute(event, {})
            app.flush()

    first, second = caplog.messages
    assert "'modboss'" in first
    assert "'partisan'" in second


def test_instrument_reports_an_omitted_component(
    telemetry: Telemetry, caplog: pytest.LogCaptureFixture
) -> None:
    provider = TracerProvider(shutdown_on_exit=False)
    with otel.instrument(
        bakery_catalog(), tracer_provider=provider, signals=["traces"], telemetry=telemetry
    ):
        telemetry.execute("modboss.read.start", {})

    assert "'modboss'" in caplog.text


@pytest.mark.medium
@pytest.mark.parametrize(
    ("options", "variables"),
    [
        ({"undeclared": "drop"}, {}),
        ({}, {"HELIOGRAPH_UNDECLARED": "drop"}),
        ({}, {"OTEL_PYTHON_DISABLED_INSTRUMENTATIONS": "modboss"}),
    ],
)
def test_explicit_omission_is_not_reported(
    collector: FakeCollector,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
    options: dict[str, Any],
    variables: dict[str, str],
) -> None:
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    with exporting(collector, bakery_catalog(), **options) as app:
        app.telemetry.execute("modboss.read.start", {})

    assert caplog.messages == []


@pytest.mark.medium
def test_component_that_another_bridge_exports_is_not_reported(
    collector: FakeCollector, telemetry: Telemetry, caplog: pytest.LogCaptureFixture
) -> None:
    with (
        exporting(collector, bakery_catalog(), telemetry=telemetry),
        exporting(collector, "modboss", telemetry=telemetry),
    ):
        telemetry.execute("modboss.link.connected", {})

    assert caplog.messages == []
