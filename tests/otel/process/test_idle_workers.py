# SPDX-License-Identifier: Apache-2.0
"""A worker that has emitted nothing skips the automatic flush at exit, and nothing else."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.exporting import run_script, unreachable_endpoint
from tests.support.scripted_collector import ScriptedCollector

pytestmark = pytest.mark.thorough

# The parent skips its own flush, so whatever arrives is from the worker.
PROGRAM = """
import logging, multiprocessing, os, sys, time
import heliograph
from heliograph import otel
from opentelemetry import metrics, trace

def configure():
    return otel.configure(exit_timeout=60, **eval(sys.argv[3]))

def work():
    exec(sys.argv[2])

if __name__ == "__main__":
    bridge = configure()
    worker = multiprocessing.get_context(sys.argv[1]).Process(target=work)
    worker.start()
    worker.join()
    os._exit(worker.exitcode)
"""


def run_worker(
    collector: ScriptedCollector | str,
    directory: Path,
    work: str,
    *,
    method: str = "fork",
    options: str = "{}",
) -> str:
    """Run the statement `work` in a worker, and return what it has printed."""
    script = directory / "program.py"
    script.write_text(PROGRAM, encoding="utf-8")
    return run_script(script, method, work, options, export_to=collector, cwd=directory).stdout


def metric_names(receiver: ScriptedCollector) -> set[str]:
    return {metric.name for metric in receiver.accepted("metrics")}


@pytest.mark.parametrize(
    ("method", "options"),
    [
        ("fork", "{}"),
        ("spawn", "{}"),
        ("forkserver", "{}"),
        ("fork", "{'disk_buffer': 'buffer'}"),
        ("fork", "{'auto_instrument': True, 'temporality': 'delta', 'catalogs': 'modboss'}"),
    ],
)
def test_idle_worker_does_not_contact_the_collector(
    receiver: ScriptedCollector, tmp_path: Path, method: str, options: str
) -> None:
    run_worker(receiver, tmp_path, "pass", method=method, options=options)

    assert receiver.received == []


def test_terminated_idle_worker_does_not_contact_the_collector(receiver: ScriptedCollector) -> None:
    script = """
import multiprocessing, os
from heliograph import otel

otel.configure(exit_timeout=60)
with multiprocessing.get_context("fork").Pool(1) as pool:
    pool.apply(int)
os._exit(0)
"""
    run_script(script, export_to=receiver)

    assert receiver.received == []


def test_only_the_child_of_a_task_queue_skips_its_flush(receiver: ScriptedCollector) -> None:
    script = """
import os
import rq.worker
from heliograph import otel

otel.configure(exit_timeout=60, resource_attributes={"process.pid": os.getpid()})
if os.fork() == 0:
    os._exit(0)
os.wait()
print(os.getpid())
"""
    parent = int(run_script(script, export_to=receiver).stdout)

    (received,) = receiver.received
    attributes = received.request.resource_metrics[0].resource.attributes
    assert [item.value.int_value for item in attributes if item.key == "process.pid"] == [parent]


@pytest.mark.parametrize(
    "work",
    [
        "trace.get_tracer('shop').start_span('order').end()",
        "logging.warning('sold out')",
        "metrics.get_meter('shop').create_counter('shop.orders').add(1)",
        "metrics.get_meter('a').create_observable_gauge('b', [lambda _: [metrics.Observation(1)]])",
        "assert bridge.flush(60)",
        "assert bridge.shutdown(60)",
    ],
    ids=["span", "log", "counter", "callback", "flush", "shutdown"],
)
def test_worker_that_emits_or_flushes_reports_its_status(
    receiver: ScriptedCollector, tmp_path: Path, work: str
) -> None:
    run_worker(receiver, tmp_path, work, options="{'auto_instrument': True}")

    assert "heliograph.service.uptime" in metric_names(receiver)


def test_explicit_flush_in_an_idle_worker_reports_a_refusing_collector(tmp_path: Path) -> None:
    printed = run_worker(unreachable_endpoint(), tmp_path, "print(bridge.flush(60).status)")

    assert printed == "failed\n"


def test_idle_worker_exports_periodically(receiver: ScriptedCollector, tmp_path: Path) -> None:
    work = "while not bridge.health().signals['metrics'].exported: time.sleep(0.01)\nprint('sent')"

    assert run_worker(receiver, tmp_path, work, options="{'metric_interval': 0.05}") == "sent\n"


def test_idle_main_process_reports_its_status_at_exit(receiver: ScriptedCollector) -> None:
    run_script("from heliograph import otel; otel.configure(exit_timeout=60)", export_to=receiver)

    assert "heliograph.service.uptime" in metric_names(receiver)
