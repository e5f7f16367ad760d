# SPDX-License-Identifier: Apache-2.0
"""gevent's `subprocess` runs Python's fork hooks, but its child must run no application code."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING

import pytest

from tests.support.exporting import PROCESS_TIMEOUT_S, run_script, running_app
from tests.support.waiting import wait_until

if TYPE_CHECKING:
    from pathlib import Path

    from tests.support.scripted_collector import ScriptedCollector

pytestmark = pytest.mark.thorough

PRELUDE = """
from gevent import monkey
monkey.patch_all()
import contextlib, logging, os, subprocess, sys, threading
import gevent
from opentelemetry import metrics, trace
import heliograph
from heliograph import otel

def note(text):
    with open("ledger", "a") as ledger:
        print(text, file=ledger)
"""


def read_ledger(directory: Path) -> list[str]:
    return (directory / "ledger").read_text("utf-8").split()


READY_JOBS = f"""{PRELUDE}
otel.configure(exit_timeout=60, timeout=60, **eval(sys.argv[1]))

def book(order):
    note(order)
    with heliograph.span("shop.order"):
        pass

for order in range(5):
    job = gevent.spawn(book, order)
    with contextlib.suppress(FileNotFoundError):
        eval(sys.argv[2])
    job.join()
"""
RUN = "subprocess.run(['true'], check=True)"
AUTO = "{'auto_instrument': True}"


@pytest.mark.parametrize(
    ("options", "call"),
    [
        pytest.param("{}", RUN, id="default"),
        pytest.param(AUTO, RUN, id="auto_instrument"),
        pytest.param("{'disk_buffer': 'buffer'}", RUN, id="disk buffer"),
        pytest.param("{'multiprocess_dir': 'metrics'}", RUN, id="multiprocess metrics"),
        pytest.param(AUTO, "os.popen('true').close()", id="os.popen"),
        pytest.param(
            AUTO,
            "subprocess.run(['true'], preexec_fn=lambda: logging.warning('starting'))",
            id="preexec_fn logs",
        ),
        # With Celery's pool, `os._exit` flushes, and gevent calls it if `exec` fails.
        pytest.param("{}", "__import__('billiard.pool'), subprocess.run(['./no'])", id="no exec"),
    ],
)
def test_subprocess_does_not_repeat_ready_jobs(
    receiver: ScriptedCollector, tmp_path: Path, options: str, call: str
) -> None:
    completed = run_script(READY_JOBS, options, call, export_to=receiver, cwd=tmp_path)

    assert read_ledger(tmp_path) == ["0", "1", "2", "3", "4"]
    assert len(receiver.accepted("traces")) == 5
    assert "Traceback" not in completed.stderr


WAITING_CALLBACK = f"""{PRELUDE}
from heliograph.poller import Poller

parent = os.getpid()
is_waiting = threading.Event()
has_run = threading.Event()

def measure(*_):
    try:
        is_waiting.set()
        has_run.wait()
    finally:
        note("parent" if os.getpid() == parent else "child")
    return []

async def poll():
    measure()

if sys.argv[1] == "gauge":
    otel.configure(auto_instrument=True, metric_interval=0.01, timeout=60)
    metrics.get_meter("shop").create_observable_gauge("shop.stock", [measure])
else:
    poller = Poller(period=600, jitter=0)
    poller.add("shop.stock", poll)
    poller.start()
is_waiting.wait()
{RUN}
has_run.set()
while not os.path.exists("ledger"):
    gevent.sleep(0.01)
"""


@pytest.mark.parametrize("caller", ["gauge", "poller"])
def test_subprocess_does_not_run_the_cleanup_of_a_waiting_callback(
    receiver: ScriptedCollector, tmp_path: Path, caller: str
) -> None:
    run_script(WAITING_CALLBACK, caller, export_to=receiver, cwd=tmp_path)

    assert set(read_ledger(tmp_path)) == {"parent"}


STREAM_READER = f"""{PRELUDE}
from heliograph import stream

otel.configure(exit_timeout=60, timeout=60)
with stream.events("shop.paid") as payments:
    heliograph.execute("shop.paid")
    reader = gevent.spawn(lambda: note(next(payments).event))
    {RUN}
    reader.get()
"""
NODE_READER = f"""{PRELUDE}
from heliograph.partisan import Node

otel.configure(exit_timeout=60, timeout=60)
with Node("shop@127.0.0.1") as shop:
    inbox = shop.register("payments")
    shop.send(shop.name, "payments", "shop.paid")
    reader = gevent.spawn(lambda: note(inbox.receive()))
    {RUN}
    reader.get()
"""


@pytest.mark.parametrize("script", [STREAM_READER, NODE_READER], ids=["stream", "node"])
def test_subprocess_does_not_repeat_a_read(
    receiver: ScriptedCollector, tmp_path: Path, script: str
) -> None:
    run_script(script, export_to=receiver, cwd=tmp_path)

    assert read_ledger(tmp_path) == ["shop.paid"]


OBSERVED_COUNTER = f"""{PRELUDE}
def count(options):
    note("observed")
    return [metrics.Observation(1)]

otel.configure(auto_instrument=True, multiprocess_dir="metrics", metric_interval=600)
metrics.get_meter("shop").create_observable_counter("shop.visits", [count])
note("before")
{RUN}
note("after")
"""


def test_subprocess_does_not_call_observable_counters(
    receiver: ScriptedCollector, tmp_path: Path
) -> None:
    run_script(OBSERVED_COUNTER, export_to=receiver, cwd=tmp_path)

    ledger = read_ledger(tmp_path)
    assert ledger[ledger.index("before") + 1] == "after"


LIBRARY_WORKER = f"""{PRELUDE}
otel.configure(auto_instrument=True, metric_interval=0.01, timeout=60)
visits = metrics.get_meter("shop").create_counter("shop.visits")
{RUN}
if child := os.fork():
    sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
visits.add(1)
{RUN}
while not os.path.exists("received"):
    gevent.sleep(0.01)
os._exit(0)
"""


def test_forked_worker_that_only_uses_a_library_counter_exports_periodically(
    receiver: ScriptedCollector, tmp_path: Path
) -> None:
    with running_app(["python", "-c", LIBRARY_WORKER], cwd=tmp_path, export_to=receiver) as app:
        wait_until(
            lambda: any(metric.name == "shop.visits" for metric in receiver.accepted("metrics")),
            timeout=PROCESS_TIMEOUT_S,
            process=app.process,
        )
        (tmp_path / "received").touch()
        assert app.process.wait(PROCESS_TIMEOUT_S) == 0


RENAMED_HOOK = f"""{PRELUDE}
from opentelemetry.sdk.trace import TracerProvider

hook = TracerProvider._handle_fork
del TracerProvider._handle_fork
import heliograph.otel._auto_instrumentation.providers
TracerProvider._handle_fork = hook  # the SDK itself still needs it
otel.configure(auto_instrument=True)
trace.get_tracer("shop").start_span("order").end()
"""


def test_renamed_fork_hook_of_the_sdk_is_logged(receiver: ScriptedCollector) -> None:
    completed = run_script(RENAMED_HOOK, export_to=receiver)

    assert completed.stderr.count("_handle_fork") == 1
    assert len(receiver.accepted("traces")) == 1


SHOP = f"""{PRELUDE}
otel.configure(auto_instrument=True, exit_timeout=60, timeout=60)

def app(environ, start_response):
    order = environ["PATH_INFO"][1:]
    with trace.get_tracer("shop").start_as_current_span(order):
        job = gevent.spawn(note, order)
        if order.endswith("0"):
            {RUN}
        job.join()
    start_response("200 OK", [])
    return [order.encode()]
"""


@pytest.mark.slow
@pytest.mark.parametrize("options", ["", "--preload -c patch.py"], ids=["default", "preloaded"])
def test_gunicorn_handles_and_exports_each_request_once(
    receiver: ScriptedCollector, tmp_path: Path, options: str
) -> None:
    (tmp_path / "shop.py").write_text(SHOP, "utf-8")
    (tmp_path / "patch.py").write_text("from gevent import monkey\nmonkey.patch_all()", "utf-8")
    command = f"gunicorn shop:app -b 127.0.0.1:{{port}} -w 2 -k gevent {options}"
    orders = [f"{number:03}" for number in range(200)]

    with (
        running_app(command, cwd=tmp_path, export_to=receiver, HOME=str(tmp_path)) as server,
        ThreadPoolExecutor(8) as clients,
    ):
        responses = list(clients.map(server.request, [f"/{order}" for order in orders]))
        assert server.stop() == 0

    assert responses == orders
    assert sorted(read_ledger(tmp_path)) == orders
    assert sorted(span.name for span in receiver.accepted("traces")) == orders
