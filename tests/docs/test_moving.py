# SPDX-License-Identifier: Apache-2.0
"""Follow each step of "Migrating from the OpenTelemetry SDK"."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
import urllib.request
from contextlib import contextmanager

import pytest

from heliograph.apps.collect import Receiver
from tests.docs.page_runner import UNREACHABLE_ENDPOINT, PageRunner
from tests.otel.process.test_servers import PATIENCE
from tests.support.ports import free_port, is_listening
from tests.support.processes import BIN, REPOSITORY
from tests.support.waiting import wait_until

PAGE = (REPOSITORY / "docs/opentelemetry/migration.md").read_text("utf-8")
[BEFORE] = re.findall(r"(?ms)^```python\n(# shop.py\n.*?)^```$", PAGE)
EDITS = re.findall(r"(?ms)^```diff\n(.*?)^```$", PAGE)


@contextmanager
def service(folder, command, stop=signal.SIGTERM, **variables):
    """Run the service, and yield its URL and the batches that the collector receives."""
    batches, port = [], free_port()
    with Receiver(batches.append) as receiver, (folder / "log").open("wb") as log:
        env = {key: value for key, value in os.environ.items() if "OTEL" not in key}
        env |= {
            "OTEL_EXPORTER_OTLP_ENDPOINT": f"http://{receiver.http}",
            "OTEL_EXPORTER_OTLP_PROTOCOL": "http/protobuf",
            "OTEL_SERVICE_NAME": "shop",
            **variables,
        }
        words = [BIN / command[0], *command[1:], "--port", str(port)]
        server = subprocess.Popen(words, cwd=folder, env=env, stdout=log, stderr=log)
        try:
            wait_until(lambda: is_listening(port), process=server)
            yield f"http://127.0.0.1:{port}", batches
            server.send_signal(stop)
            server.wait(PATIENCE)
        finally:
            server.kill()


def ask(url, data=None):
    with urllib.request.urlopen(url, data, timeout=PATIENCE) as answer:
        return answer.read().decode()


def names(batches):
    return [span.name for batch in batches for span in batch.spans]


@pytest.mark.slow
@pytest.mark.parametrize("distribution", ["", "heliograph"])
def test_without_a_change_of_the_code(distribution, tmp_path):
    (tmp_path / "shop.py").write_text(BEFORE, "utf-8")
    variables = {"OTEL_PYTHON_DISTRO": distribution} if distribution else {}
    command = ["opentelemetry-instrument", str(BIN / "uvicorn"), "shop:app"]
    # The SDK only flushes in `atexit`, which doesn't run when uvicorn re-raises SIGTERM.
    stop = signal.SIGTERM if distribution else signal.SIGINT
    with service(tmp_path, command, stop, **variables) as (url, batches):
        ask(f"{url}/order", b"")
        assert 'shop_orders_total{country="de"} 1.0' in ask(f"{url}/metrics/")
    assert "POST /order" in names(batches)
    metrics = {metric.name for batch in batches for metric in batch.metrics}
    assert "http.server.duration" in metrics


@pytest.mark.slow
def test_in_the_code_with_other_programs_of_the_service(tmp_path):
    reader = PageRunner(tmp_path)
    reader.write("shop.py", BEFORE)
    for edit in EDITS:
        reader.edit(edit)
    workers = {"HELIOGRAPH_WORKERS": str(tmp_path / "workers")}
    with service(tmp_path, ["uvicorn", "shop:app", "--workers", "2"], **workers) as (url, batches):
        for _ in range(10):
            ask(f"{url}/order", b"")
        job = "import shop; shop.ORDERS.labels('de').inc(5)"
        env = {**os.environ, **workers, "OTEL_EXPORTER_OTLP_ENDPOINT": UNREACHABLE_ENDPOINT}
        subprocess.run([sys.executable, "-c", job], check=True, cwd=tmp_path, env=env)
        found = ask(f"{url}/telemetry/metrics")
        assert re.search(r'(?m)^shop_orders_total\{.*country="de".*\} 15(\.0)?$', found), found
        assert "process_resident_memory_bytes" in found
    assert names(batches) == ["POST /order"] * 10
