# SPDX-License-Identifier: Apache-2.0
"""The endpoint "console" prints telemetry instead of sending it."""

from __future__ import annotations

import re

import pytest

from tests.support.exporting import exporting

SHOP = """
catalog: shop
version: 1.0.0
brief: A shop
spans:
  shop.traces: {brief: A span}
events:
  shop.logs: {brief: An event}
metrics:
  shop.metrics: {brief: A metric, instrument: counter, event: shop.logs}
"""


def emit(telemetry):
    with telemetry.span("shop.traces"):
        telemetry.execute("shop.logs", {})


def printed_signals(capsys):
    """Return the signal of each item that has been printed."""
    output = capsys.readouterr()
    assert output.out == ""
    return sorted(re.findall(r'name": "shop\.(traces|metrics|logs)"', output.err))


def test_console_prints_spans_and_logs_and_sends_nothing(collector, monkeypatch, capsys, caplog):
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_ENDPOINT", collector.endpoint())
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_METRICS_ENDPOINT", f"{collector.endpoint()}/v1/metrics")
    with exporting("console", SHOP) as app:
        emit(app.telemetry)

    assert printed_signals(capsys) == ["logs", "traces"]
    assert collector.batches == []
    assert caplog.messages == []


@pytest.mark.parametrize("signals", [[], ["traces"], ["metrics"], ["logs", "metrics", "traces"]])
def test_console_prints_the_listed_signals(signals, capsys):
    with exporting("console", SHOP, signals=signals) as app:
        emit(app.telemetry)

    assert printed_signals(capsys) == signals


@pytest.mark.parametrize(
    ("variable", "value", "expected"),
    [
        ("OTEL_TRACES_EXPORTER", "otlp", ["logs", "traces"]),
        ("OTEL_LOGS_EXPORTER", "none", ["traces"]),
        ("OTEL_METRICS_EXPORTER", "console", ["logs", "metrics", "traces"]),
        ("OTEL_EXPORTER_OTLP_CERTIFICATE", "missing.pem", ["logs", "traces"]),
        ("OTEL_SDK_DISABLED", "true", []),
    ],
)
def test_console_combines_with_variables(variable, value, expected, monkeypatch, capsys):
    monkeypatch.setenv(variable, value)
    with exporting("console", SHOP) as app:
        emit(app.telemetry)

    assert printed_signals(capsys) == expected


def test_repeated_console_setup_prints_each_item_once(telemetry, capsys):
    with (
        exporting("console", SHOP, telemetry=telemetry) as first,
        exporting("console", SHOP, telemetry=telemetry) as second,
    ):
        emit(telemetry)

    assert second.bridge is first.bridge
    assert printed_signals(capsys) == ["logs", "traces"]


@pytest.mark.parametrize("endpoints", [("none", "console"), ("console", "none")])
def test_console_and_none_replace_each_other(endpoints, telemetry, capsys, caplog):
    with exporting(endpoints[0], SHOP, telemetry=telemetry):
        emit(telemetry)
        with exporting(endpoints[1], SHOP, telemetry=telemetry):
            emit(telemetry)

    assert "a bridge with other settings replaces it" in caplog.text
    assert printed_signals(capsys) == ["logs", "traces"]
