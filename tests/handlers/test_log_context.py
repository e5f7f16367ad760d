# SPDX-License-Identifier: Apache-2.0
"""Trace IDs and bound fields in JSON lines and structlog events."""

from __future__ import annotations

import importlib
import io
import json
from pathlib import Path

import pytest
from opentelemetry.context import Context
from opentelemetry.sdk.trace import TracerProvider

import heliograph
from heliograph import Telemetry
from heliograph.handlers import JsonLines, add_context
from tests.support.processes import run_python

TRACER = TracerProvider().get_tracer("shop")


def test_json_line_has_a_timestamp_severity_and_trace_ids(
    telemetry: Telemetry, shop_catalog: Path, tmp_path: Path
) -> None:
    path = tmp_path / "events.jsonl"
    with JsonLines(path, catalog=shop_catalog) as lines:
        for event in ("shop.order.placed", "shop.order.seen", "shop.checkout.exception", "a.b"):
            telemetry.attach(event, event, lines)
        with TRACER.start_as_current_span("GET /", Context()) as span:
            telemetry.execute("shop.order.placed", {"system_time": 1_767_323_045_000_000_006})
        telemetry.execute("shop.order.seen", {})
        telemetry.execute("shop.checkout.exception", {})
        telemetry.execute("a.b", {})
    placed, *others = [json.loads(line) for line in path.read_text().splitlines()]

    assert list(placed) == [
        *("time", "severity", "event", "measurements", "metadata", "trace_id", "span_id")
    ]
    assert (placed["time"], placed["severity"]) == ("2026-01-02T03:04:05.000000006Z", "WARNING")
    assert placed["trace_id"] == f"{span.get_span_context().trace_id:032x}"
    assert placed["span_id"] == f"{span.get_span_context().span_id:016x}"
    assert [each["severity"] for each in others] == ["DEBUG", "ERROR", "INFO"]
    assert not any("trace_id" in each for each in others)


def test_structlog_event_has_trace_ids_and_bound_fields() -> None:
    structlog = pytest.importorskip("structlog")
    output = io.StringIO()
    log = structlog.wrap_logger(
        structlog.PrintLogger(output),
        processors=[add_context, importlib.import_module("structlog.processors").JSONRenderer()],
    )
    with heliograph.bind(tenant="acme", user=7), TRACER.start_as_current_span("GET /") as span:
        log.info("order placed", user=8)

    assert json.loads(output.getvalue()) == {
        "event": "order placed",
        "user": 8,
        "tenant": "acme",
        "trace_id": f"{span.get_span_context().trace_id:032x}",
        "span_id": f"{span.get_span_context().span_id:016x}",
    }


@pytest.mark.medium
def test_add_context_does_not_import_opentelemetry() -> None:
    program = """
import sys
from heliograph.handlers import add_context
print(add_context(None, "info", {"event": "x"}), "opentelemetry" in sys.modules)
"""
    output = run_python("-c", program)

    assert output == "{'event': 'x'} False\n"
