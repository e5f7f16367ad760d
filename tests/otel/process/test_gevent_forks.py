# SPDX-License-Identifier: Apache-2.0
"""Forks and SIGTERM in a process that gevent patches first, so that its threads are greenlets."""

from __future__ import annotations

import signal
import ssl
import threading
import time
from typing import TYPE_CHECKING, Any

import pytest
import trustme

from tests.support.exporting import PROCESS_TIMEOUT_S, run_script, running_app
from tests.support.scripted_collector import Response, ScriptedCollector, serve_otlp_http
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import wait_until

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.thorough

PRELUDE = """
from gevent import monkey
monkey.patch_all()
import gc, logging, os, socket, sys, time
import gevent
from opentelemetry import trace
import heliograph
from heliograph import otel

def sell():
    with heliograph.span("shop.order"):
        span_id = trace.get_current_span().get_span_context().span_id
        print(f"emitted {span_id:016x}", flush=True)
        heliograph.execute("shop.paid")
"""


def emitted_ids(output: str) -> list[str]:
    return sorted(line.split()[1] for line in output.splitlines() if line.startswith("emitted "))


def received_ids(receiver: ScriptedCollector, signal_name: str) -> list[str]:
    return sorted(item.span_id.hex() for item in receiver.accepted(signal_name))


class SlowCollector(ScriptedCollector):
    """Responds more slowly than the export interval, so that two senders would overlap."""

    def handle_request(self, signal: str, headers: dict[str, str], body: bytes) -> Response:
        time.sleep(0.05)
        return super().handle_request(signal, headers, body)


GENERATIONS = f"""{PRELUDE}
bridge = otel.configure(delay=0.02, exit_timeout=60, timeout=60, **eval(sys.argv[1]))
for generation in range(3):
    for _ in range(20):
        sell()
        time.sleep(0.01)
    if generation < 2 and (child := os.fork()):
        sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
"""


@pytest.mark.parametrize("options", ["{}", "{'disk_buffer': 'buffer'}"], ids=["memory", "disk"])
def test_child_and_grandchild_export_each_item_once(tmp_path: Path, options: str) -> None:
    with serve_otlp_http(receiver=SlowCollector()) as receiver:
        completed = run_script(GENERATIONS, options, export_to=receiver, cwd=tmp_path)

    emitted = emitted_ids(completed.stdout)
    assert len(emitted) == 60
    assert received_ids(receiver, "traces") == emitted
    assert received_ids(receiver, "logs") == emitted
    assert "Traceback" not in completed.stderr


LOOPS = f"""{PRELUDE}
import traceback
from heliograph import web

def print_loops():
    time.sleep(0.01)
    greenlets = [item for item in gc.get_objects() if type(item) is gevent.Greenlet and item]
    stacks = [traceback.extract_stack(greenlet.gr_frame) for greenlet in greenlets]
    files = [frame.filename for stack in stacks for frame in stack if frame.name == "_run"]
    print(*sorted(map(os.path.basename, files)), flush=True)

otel.configure(disk_buffer="buffer", multiprocess_dir="metrics", signals=["metrics"])
page = web.wsgi(page=True)
print_loops()
if child := os.fork():
    os.waitpid(child, 0)
else:
    print_loops()
"""


def test_child_runs_each_background_loop_once(receiver: ScriptedCollector, tmp_path: Path) -> None:
    completed = run_script(LOOPS, export_to=receiver, cwd=tmp_path, HOME=str(tmp_path))

    parent, child = (line.split() for line in completed.stdout.splitlines())
    assert set(parent) >= {"export_thread.py", "recorder.py", "_store.py", "ticker.py"}
    assert child == parent


# The fork happens in the worst moment: gevent has already seen that the exporter's socket is
# readable, and is about to resume the exporter.
DURING_REQUEST = f"""{PRELUDE}
from gevent.monkey import get_original
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter

descriptors = []
sys.addaudithook(
    lambda event, args: descriptors.append(args[0].fileno()) if event == "socket.connect" else None
)
bridge = otel.configure(signals=["traces"], delay=0.01, timeout=60, **eval(sys.argv[1]))
sell()
while not os.path.exists("collector-is-waiting"):
    time.sleep(0.01)
hub = gevent.get_hub()
readable = hub.loop.io(descriptors[-1], 1, priority=hub.loop.MAXPRI)
gevent.spawn(print, "watching", flush=True)
hub.wait(readable)
if child := os.fork():
    # Block the parent's event loop, so that the child gets every chance to read first.
    assert get_original("os", "waitpid")(child, 0)[1] == 0
    assert gevent.select.select([descriptors[-1]], [], [], 0)[0], "the child has read the response"
sell()
assert bridge.flush(60)
"""
SDK_EXPORTER = "{'exporters': {'traces': OTLPSpanExporter(timeout=60)}}"


def fork_during_request(
    receiver: ScriptedCollector,
    directory: Path,
    options: str,
    is_waiting: threading.Event,
    release: threading.Event,
    **variables: Any,
) -> None:
    """Fork once the collector `is_waiting` for `release`, and compare the IDs that it receives."""
    command = ["python", "-c", DURING_REQUEST, options]
    with running_app(command, cwd=directory, **variables) as app:
        wait_until(is_waiting.is_set, timeout=PROCESS_TIMEOUT_S, process=app.process)
        (directory / "collector-is-waiting").touch()
        app.wait_for_output("watching")
        release.set()
        assert app.process.wait(PROCESS_TIMEOUT_S) == 0
        output = app.output()

    assert len(emitted_ids(output)) == 3
    assert received_ids(receiver, "traces") == emitted_ids(output)
    assert "Traceback" not in output
    assert "Cannot send" not in output


@pytest.mark.parametrize(
    "options",
    ["{}", "{'disk_buffer': 'buffer'}", SDK_EXPORTER],
    ids=["memory", "disk", "SDK exporter"],
)
def test_fork_during_a_request_leaves_the_response_to_the_parent(
    tmp_path: Path, options: str
) -> None:
    is_waiting = threading.Event()
    release = threading.Event()

    class WaitingCollector(ScriptedCollector):
        def choose_response(self, signal: str, request: Any) -> Response:
            is_waiting.set()
            return Response(release=release)

    with serve_otlp_http(receiver=WaitingCollector()) as receiver:
        fork_during_request(receiver, tmp_path, options, is_waiting, release, export_to=receiver)


def test_fork_during_a_tls_handshake_leaves_the_connection_to_the_parent(tmp_path: Path) -> None:
    is_waiting = threading.Event()
    release = threading.Event()

    def delay_handshake(*_: object) -> None:
        is_waiting.set()
        release.wait(WAIT_TIMEOUT_S)

    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("127.0.0.1").configure_cert(context)
    context.sni_callback = delay_handshake

    with serve_otlp_http(tls=context) as receiver:
        fork_during_request(
            receiver,
            tmp_path,
            "{}",
            is_waiting,
            release,
            export_to=f"https://127.0.0.1:{receiver.port}",
            OTEL_EXPORTER_OTLP_CERTIFICATE="ca.pem",
        )


SWALLOWING_CALLBACK = f"""{PRELUDE}
import threading
from opentelemetry import metrics

parent = os.getpid()
is_measuring = threading.Event()
has_forked = threading.Event()
callers = set()

def measure(options):
    callers.add(gevent.getcurrent())
    is_measuring.set()
    try:
        has_forked.wait()
    except BaseException:  # an application that swallows the exception that ends its thread
        pass
    return []

bridge = otel.configure(auto_instrument=True, metric_interval=0.01, timeout=60)
metrics.get_meter("shop").create_observable_gauge("shop.stock", [measure])
is_measuring.wait()
(inherited,) = callers
child = os.fork()
has_forked.set()
if child:
    sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
callers.clear()
for _ in range(5):
    is_measuring.clear()
    is_measuring.wait()
print(len(callers), inherited in callers)
"""


def test_inherited_exporter_ends_even_if_a_callback_swallows_every_exception(
    receiver: ScriptedCollector,
) -> None:
    completed = run_script(SWALLOWING_CALLBACK, export_to=receiver)

    assert completed.stdout == "1 False\n"


TERMINATED = f"""{PRELUDE}
otel.configure(delay=600, exit_timeout=60)
sell()
try:
    gevent.spawn(print, "ready", flush=True)
    while True:
        {{}}
finally:
    print("interrupted", flush=True)
"""


@pytest.mark.parametrize("work", ["time.sleep(600)", "gevent.sleep(0)"], ids=["idle", "busy"])
def test_sigterm_flushes_without_raising_in_the_application(
    receiver: ScriptedCollector, tmp_path: Path, work: str
) -> None:
    command = ["python", "-c", TERMINATED.replace("{}", work)]
    with running_app(command, cwd=tmp_path, export_to=receiver) as app:
        app.wait_for_output("ready")
        assert app.stop() == -signal.SIGTERM
        output = app.output()

    assert "interrupted" not in output
    assert "Traceback" not in output
    assert len(emitted_ids(output)) == 1
    assert received_ids(receiver, "traces") == emitted_ids(output)
