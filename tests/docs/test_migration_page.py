# SPDX-License-Identifier: Apache-2.0
"""Follow each step of "Migrating from the OpenTelemetry SDK"."""

from __future__ import annotations

import re
import signal

import pytest

from tests.docs.page_runner import PageRunner
from tests.support.exporting import run_script, running_app, unreachable_endpoint
from tests.support.processes import BIN, REPOSITORY

GUIDE = (REPOSITORY / "docs/opentelemetry/export.md").read_text("utf-8")
PAGE = GUIDE.partition("\n## Migrating from the OpenTelemetry SDK\n")[2]
[BEFORE] = re.findall(r"(?ms)^```python\n(# shop.py\n.*?)^```$", PAGE)
EDITS = re.findall(r"(?ms)^```diff\n(.*?)^```$", PAGE)
FIRST_STEP = PAGE.partition("\n### 1.")[2].partition("\n### 2.")[0]
# Only the variables that the step names, so that the test relies on the real defaults.
VARIABLES = dict(re.findall(r"(OTEL_PYTHON_DISTRO|OTEL_EXPORTER_\w+)=([\w/]+)", FIRST_STEP))
LAUNCHER = ["opentelemetry-instrument", str(BIN / "uvicorn"), "shop:app", "--port", "{port}"]


@pytest.mark.slow
@pytest.mark.parametrize("distribution", ["", "heliograph"])
def test_launcher_works_without_code_changes(distribution, collector, tmp_path):
    (tmp_path / "shop.py").write_text(BEFORE, "utf-8")
    variables = {"OTEL_SERVICE_NAME": "shop", **(VARIABLES if distribution else {})}
    # The SDK only flushes in `atexit`, which doesn't run when uvicorn re-raises SIGTERM.
    stop = signal.SIGTERM if distribution else signal.SIGINT
    with running_app(LAUNCHER, cwd=tmp_path, export_to=collector.grpc, **variables) as app:
        app.request("/order", b"")
        assert 'shop_orders_total{country="de"} 1.0' in app.request("/metrics/")
        app.stop(stop)
    assert "POST /order" in [span.name for span in collector.spans]
    metrics = {metric.name for metric in collector.metrics}
    assert "http.server.duration" in metrics


@pytest.mark.slow
def test_log_names_the_protocol_variable_if_only_the_distribution_is_switched(collector, tmp_path):
    (tmp_path / "shop.py").write_text(BEFORE, "utf-8")
    variables = {"OTEL_SERVICE_NAME": "shop", "OTEL_PYTHON_DISTRO": "heliograph"}
    with running_app(LAUNCHER, cwd=tmp_path, export_to=collector.grpc, **variables) as app:
        app.request("/order", b"")
        app.stop()
        assert "OTEL_EXPORTER_OTLP_PROTOCOL=grpc" in app.output()
    assert collector.spans == []


@pytest.mark.slow
def test_edited_service_aggregates_metrics_of_all_processes(collector, tmp_path):
    reader = PageRunner(tmp_path)
    reader.write("shop.py", BEFORE)
    for edit in EDITS:
        reader.edit(edit)
    workers = {"HELIOGRAPH_MULTIPROCESS_DIR": str(tmp_path / "workers")}
    command = "uvicorn shop:app --workers 2 --port {port}"
    variables = {**VARIABLES, **workers}
    with running_app(command, cwd=tmp_path, export_to=collector.grpc, **variables) as app:
        for _ in range(10):
            app.request("/order", b"")
        job = "import shop; shop.ORDERS.labels('de').inc(5)"
        run_script(job, export_to=unreachable_endpoint(), cwd=tmp_path, **workers)
        scraped = app.request("/metrics")
        assert re.search(r'(?m)^shop_orders_total\{.*country="de".*\} 15(\.0)?$', scraped), scraped
        assert "process_resident_memory_bytes" in scraped
        app.stop()
    assert [span.name for span in collector.spans] == ["POST /order"] * 10
