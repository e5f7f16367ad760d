# SPDX-License-Identifier: Apache-2.0
"""Once setup has returned, no event, scrape, exit, signal or fork imports a module.

Each program makes all imports fail after its setup, as they do in a daemon that has dropped its
privileges or whose release directory was deleted.
"""

from __future__ import annotations

import signal
import sys

import pytest

from heliograph._tools.generators import python, standalone
from heliograph.catalog import load_text
from tests.support.exporting import run_script
from tests.support.scripted_collector import (
    RESPONSE_TYPES,
    Response,
    serve_otlp_grpc,
    serve_otlp_http,
)
from tests.support.timeouts import WAIT_TIMEOUT_S

pytestmark = [
    pytest.mark.thorough,
    pytest.mark.skipif(sys.platform == "win32", reason="needs fork and signals"),
]

PROLOGUE = """
import os, signal, socket, sys, threading
import heliograph
"""
# The standard library decorates tracebacks with these, and does without them if it has to.
OPTIONAL_FOR_TRACEBACKS = {"_colorize", "ast", "tokenize"}
BLOCK_IMPORTS = """
class Unreadable:
    def find_spec(self, name, *_):
        if name in sys.builtin_module_names:
            return None
        os.write(1, f"imported {name}\\n".encode())
        raise ModuleNotFoundError(f"No module named {name!r}", name=name)

sys.meta_path.insert(0, Unreadable())
"""
WORKLOAD = """
def work(name):
    with heliograph.bind(tenant="acme", client=object()), heliograph.span(name, {"id": 7}):
        heliograph.execute("mail.sent", {"size": 1.5}, {"url": "https://a.example/?token=x"})
    try:
        with heliograph.span("job.failed"):
            {}["key"]
    except KeyError:
        if "logging" in sys.modules:
            sys.modules["logging"].getLogger("job").exception("the job failed")

def scrape(port):
    with socket.socket() as connection:
        connection.connect(("127.0.0.1", port))
        connection.sendall(b"GET /metrics HTTP/1.0\\r\\n\\r\\n")
        assert b"\\nmail_sent_total" in connection.makefile("rb").read()

signal.signal(signal.SIGUSR1, lambda *_: work("job.signaled"))
signal.raise_signal(signal.SIGUSR1)
work("job.run")
if "server" in globals():
    scrape(server.port)
"""
FORK = """
if os.fork() == 0:
    work("job.forked")
    sys.exit()
assert os.wait()[1] == 0
"""
SIGTERM = """
signal.raise_signal(signal.SIGTERM)
threading.Event().wait()
"""
CONFIGURE = f"""
from heliograph import metrics, otel, web
sent = metrics.counter("mail.sent", event="mail.sent")
otel.configure(metrics=[sent], undeclared="export", exit_timeout={WAIT_TIMEOUT_S}, {{options}})
server = web.serve(0)
"""
OBSERVABLE = """
from opentelemetry.metrics import Observation, get_meter
get_meter("pool").create_observable_gauge("pool.size", [lambda _: [Observation(3)]])
"""
EXPORTING_SETUPS = {
    "defaults": CONFIGURE.format(options=""),
    "compression": CONFIGURE.format(options="compression='gzip'"),
    "disk buffer": CONFIGURE.format(options="disk_buffer='buffer'"),
    "multiprocess metrics": CONFIGURE.format(options="multiprocess_dir='workers'"),
    "auto-instrumentation": CONFIGURE.format(options="auto_instrument=True") + OBSERVABLE,
}
MILL = "{catalog: mill, version: 1.0.0, brief: A mill, events: {mill.run: {brief: Run}}}"
JOB = "{catalog: job, version: 1.0.0, brief: A job, spans: {job.run: {brief: Run}}}"
STACK_TRACE_SETUPS = {
    "bridge": "from heliograph import otel; otel.configure('console', catalogs='job.yaml')",
    "log line": """
from heliograph.handlers import LogLine
heliograph.attach("log", "job.run.exception", LogLine(catalog="job.yaml", traceback=True))
""",
}
CONTINUE_IN_CHILD = """
if os.fork():
    sys.exit(os.waitstatus_to_exitcode(os.wait()[1]))
"""
# `traceback` needs another module to place carets under a line that isn't ASCII.
FAILING_SPAN = """
try:
    with heliograph.span("job.run"):
        print({}["café"])
except KeyError:
    pass
"""
EVENTS = ["mail.sent", "job.run.stop", "job.failed.exception"]
ATTACH = f"""
from heliograph import handlers
heliograph.attach_many("output", {EVENTS}, handlers.{{handler}})
"""
LOCAL_SETUPS = {
    "failing handler": f"heliograph.attach_many('h', {EVENTS}, lambda *_: 1 / 0)",
    "console": ATTACH.format(handler="Console()"),
    "log line": ATTACH.format(handler="LogLine()"),
    "JSON lines": ATTACH.format(handler="json_line, {'path': 'events.jsonl'}"),
    "no endpoint": CONFIGURE.format(options="endpoint='none'"),
    "instrument": "from heliograph import otel; otel.instrument(undeclared='export')",
    "aggregate": """
from heliograph import metrics, web
aggregate = metrics.Aggregate([metrics.counter("mail.sent", event="mail.sent")])
aggregate.attach()
server = web.serve(0)
""",
}


@pytest.fixture
def collector():
    """A collector that responds to spans with a warning, which the exporter has to parse."""
    warning = RESPONSE_TYPES["traces"](partial_success={"error_message": "quota is low"})
    bodies = {"traces": warning.SerializeToString()}
    with serve_otlp_http() as server:
        server.choose_response = lambda signal, _request: Response(body=bodies.get(signal, b""))
        yield server


def imported_modules(output: str) -> set[str]:
    names = {line.split()[1] for line in output.splitlines() if line.startswith("imported ")}
    return names - OPTIONAL_FOR_TRACEBACKS


def test_blocked_import_is_noticed():
    completed = run_script(PROLOGUE + BLOCK_IMPORTS + "import colorsys", exit_code=1)

    assert "colorsys" in imported_modules(completed.stdout)


@pytest.mark.parametrize("setup", LOCAL_SETUPS)
def test_events_and_scrapes_import_nothing(setup, tmp_path):
    script = PROLOGUE + LOCAL_SETUPS[setup] + BLOCK_IMPORTS + WORKLOAD + FORK

    completed = run_script(script, cwd=tmp_path)

    assert not imported_modules(completed.stdout)


@pytest.mark.parametrize(
    ("ending", "exit_code", "spans"),
    [(FORK, 0, {"job.forked"}), (SIGTERM, -signal.SIGTERM, set())],
    ids=["fork and exit", "SIGTERM"],
)
@pytest.mark.parametrize("setup", EXPORTING_SETUPS)
def test_export_imports_nothing(collector, setup, ending, exit_code, spans, tmp_path):
    script = PROLOGUE + EXPORTING_SETUPS[setup] + BLOCK_IMPORTS + WORKLOAD + ending

    completed = run_script(
        script,
        cwd=tmp_path,
        export_to=collector,
        exit_code=exit_code,
        OTEL_PYTHON_DISABLED_INSTRUMENTATIONS="*",
    )

    assert not imported_modules(completed.stdout)
    exported = {span.name for span in collector.accepted("traces")}
    assert exported == {"job.run", "job.signaled", "job.failed", *spans}
    assert collector.accepted("metrics")
    assert "Traceback" not in completed.stderr.replace("the job failed\nTraceback", "")


def test_grpc_export_imports_nothing(tmp_path):
    script = PROLOGUE + CONFIGURE.format(options="") + BLOCK_IMPORTS + WORKLOAD

    with serve_otlp_grpc() as collector:
        completed = run_script(
            script, cwd=tmp_path, export_to=collector, OTEL_EXPORTER_OTLP_PROTOCOL="grpc"
        )

    assert not imported_modules(completed.stdout)
    assert "job.run" in {span.name for span in collector.accepted("traces")}


def test_credential_provider_is_loaded_during_setup(collector, tmp_path):
    metadata = tmp_path / "cloud_auth-1.dist-info"
    metadata.mkdir()
    (metadata / "METADATA").write_text("Metadata-Version: 2.1\nName: cloud-auth\nVersion: 1\n")
    (metadata / "entry_points.txt").write_text(
        "[opentelemetry_otlp_credential_provider]\ncloud = cloud_auth:Session\n"
    )
    (tmp_path / "cloud_auth.py").write_text("from requests import Session")
    uninstall = f"os.remove({str(metadata / 'entry_points.txt')!r})"

    completed = run_script(
        PROLOGUE + CONFIGURE.format(options="") + uninstall + BLOCK_IMPORTS + WORKLOAD + FORK,
        cwd=tmp_path,
        export_to=collector,
        OTEL_PYTHON_EXPORTER_OTLP_HTTP_CREDENTIAL_PROVIDER="cloud",
    )

    assert not imported_modules(completed.stdout)
    assert {"job.run", "job.forked"} <= {span.name for span in collector.accepted("traces")}


@pytest.mark.parametrize("is_imported_first", [True, False])
@pytest.mark.parametrize(
    "setup",
    [
        "from heliograph import otel; otel.configure('console')",
        "from heliograph.handlers import Console; heliograph.attach('c', 'mill.run', Console())",
    ],
    ids=["bridge", "handler"],
)
def test_first_event_of_a_standalone_module_imports_nothing(setup, is_imported_first, tmp_path):
    (tmp_path / "mill_events.py").write_text(standalone.render(load_text(MILL)), "utf-8")
    steps = [PROLOGUE, setup]
    steps.insert(0 if is_imported_first else len(steps), "import mill_events")

    completed = run_script("\n".join([*steps, BLOCK_IMPORTS, "mill_events.RUN()"]), cwd=tmp_path)

    assert not imported_modules(completed.stdout)
    assert "mill.run" in completed.stdout + completed.stderr


@pytest.mark.parametrize("setup", STACK_TRACE_SETUPS)
def test_first_stack_trace_of_a_forked_child_imports_nothing(setup, tmp_path):
    """The child would hang if another thread had been running that import during the fork."""
    (tmp_path / "job.yaml").write_text(JOB)
    script = tmp_path / "job.py"
    steps = [PROLOGUE, STACK_TRACE_SETUPS[setup], CONTINUE_IN_CHILD, BLOCK_IMPORTS, FAILING_SPAN]
    script.write_text("\n".join(steps), "utf-8")

    completed = run_script(script, cwd=tmp_path)

    assert "imported" not in completed.stdout
    assert "Traceback (most recent call last)" in completed.stderr


def test_first_stack_trace_has_its_frames_without_free_file_descriptors(collector, tmp_path):
    (tmp_path / "job.yaml").write_text(JOB)
    script = """
import contextlib, resource
from heliograph import otel
otel.configure(catalogs="job.yaml", exit_timeout=float(sys.argv[1]))
resource.setrlimit(resource.RLIMIT_NOFILE, (64, 64))

def leak_files(stack):
    while True:
        stack.enter_context(open(os.devnull))

with contextlib.suppress(OSError), contextlib.ExitStack() as stack, heliograph.span("job.run"):
    leak_files(stack)
"""

    run_script(PROLOGUE + script, str(WAIT_TIMEOUT_S), cwd=tmp_path, export_to=collector)

    assert "in leak_files" in str(collector.accepted("traces") + collector.accepted("logs"))


@pytest.mark.parametrize(
    "setup",
    ["from heliograph import catalog; catalog.load('mill.yaml')", "import hashlib, mill_events"],
    ids=["file", "typed module"],
)
def test_pickling_a_handle_imports_nothing(setup, tmp_path):
    (tmp_path / "mill.yaml").write_text(MILL)
    (tmp_path / "mill_events.py").write_text(python.render(load_text(MILL)), "utf-8")
    round_trip = """
handle = heliograph.default().event("mill.run")
assert pickle.loads(pickle.dumps(handle)) is handle
"""
    steps = [PROLOGUE, "import pickle", setup, BLOCK_IMPORTS, round_trip]

    completed = run_script("\n".join(steps), cwd=tmp_path)

    assert not imported_modules(completed.stdout)


def test_events_of_exit_handlers_are_exported_if_all_imports_are_lazy(collector):
    script = f"""
import atexit
span = heliograph.span

@atexit.register
def close():
    with span("job.closed"):
        pass

from heliograph import otel
otel.configure(undeclared="export", exit_timeout={WAIT_TIMEOUT_S})
"""

    run_script(PROLOGUE + script, export_to=collector, PYTHON_LAZY_IMPORTS="all")

    assert [span.name for span in collector.accepted("traces")] == ["job.closed"]
