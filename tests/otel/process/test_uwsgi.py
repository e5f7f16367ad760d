# SPDX-License-Identifier: Apache-2.0
"""No thread of heliograph runs in a process that uWSGI forks without Python's hooks."""

from __future__ import annotations

import os
import signal
from pathlib import Path

import pytest

from tests.support.exporting import running_app
from tests.support.omitted_packages import require_module
from tests.support.ports import free_port, is_listening
from tests.support.processes import BIN
from tests.support.scripted_collector import ScriptedCollector
from tests.web.servers import get_from_any_worker

pytestmark = pytest.mark.slow

UWSGI = "uwsgi --http-socket 127.0.0.1:{port} --module app"
HOOKS = "--py-call-uwsgi-fork-hooks"

APP = """
import os
import threading

from heliograph import otel, poller, web

try:
    {setup}
except RuntimeError as error:
    outcome = f"rejected: {{error}}"
else:
    outcome = "started"
print(f"{{outcome}}; threads: {{threading.active_count()}}.", flush=True)


def application(environ, start_response):
    start_response("200 OK", [])
    return [str(os.getpid()).encode()]
"""


@pytest.fixture
def serve(receiver: ScriptedCollector, tmp_path: Path):
    """Return a function that runs a command next to an application that executes `setup`."""
    require_module("pyuwsgi")

    def start(command: str, setup: str = "otel.configure()", **variables: str):
        (tmp_path / "app.py").write_text(APP.format(setup=setup), "utf-8")
        return running_app(
            command, cwd=tmp_path, export_to=receiver, HOME=str(tmp_path), **variables
        )

    return start


@pytest.mark.parametrize(
    "options",
    [
        "--master",
        "--processes 2",
        "--master --set py-call-uwsgi-fork-hooks=false",
        "--master --lazy-apps --shared-import app",
    ],
)
def test_configure_rejects_a_process_that_forks_unsafely(options: str, serve) -> None:
    with serve(f"{UWSGI} {options}") as server:
        server.wait_for_output("threads:")

        assert HOOKS in server.output().partition("rejected:")[2]
        assert "threads: 1." in server.output()


@pytest.mark.parametrize(
    "setup",
    [
        'otel.configure("none")',
        'otel.configure(disk_buffer="buffer")',
        "poller.Poller().start()",
        "web.wsgi(page=True)",
        "web.serve({port})",
    ],
)
def test_every_background_thread_is_rejected(setup: str, serve) -> None:
    metrics_port = free_port()
    with serve(f"{UWSGI} --master", setup.format(port=metrics_port)) as server:
        server.wait_for_output("threads:")

        assert HOOKS in server.output().partition("rejected:")[2]
        assert "threads: 1." in server.output()
        assert not is_listening(metrics_port)


@pytest.mark.parametrize(
    ("options", "variables"),
    [
        ("", {}),
        ("--master --lazy-apps", {}),
        ("--processes 2 --lazy-apps", {}),
        (f"--master {HOOKS}", {}),
        (f"--master {HOOKS} {HOOKS}", {}),
        ("--master", {"UWSGI_PY_CALL_UWSGI_FORK_HOOKS": "1"}),
        ("--master", {"OTEL_SDK_DISABLED": "true"}),
    ],
)
def test_configure_accepts_a_safe_server(options: str, variables: dict[str, str], serve) -> None:
    with serve(f"{UWSGI} {options}", **variables) as server:
        server.wait_for_output("threads:")

        assert "started; threads:" in server.output()


@pytest.mark.parametrize("hooks", ["0", "1"])
def test_launcher_requires_the_hooks_even_with_lazy_apps(hooks: str, serve) -> None:
    variables = {"OTEL_PYTHON_DISTRO": "heliograph", "UWSGI_PY_CALL_UWSGI_FORK_HOOKS": hooks}
    command = f"opentelemetry-instrument {BIN}/{UWSGI} --master --lazy-apps"
    with serve(command, "pass", **variables) as server:
        assert server.request("/").isdigit()

        is_rejected = "set UWSGI_PY_CALL_UWSGI_FORK_HOOKS=1" in server.output()
        assert is_rejected == (hooks == "0")


def test_respawned_workers_serve_while_the_master_is_exporting(serve) -> None:
    setup = "otel.configure(metric_interval=0.001)"
    with serve(f"{UWSGI} --master --forkbomb-delay 1 {HOOKS}", setup) as server:
        workers = set()
        for _ in range(5):
            worker = int(get_from_any_worker(server.port, "/"))
            workers.add(worker)
            os.kill(worker, signal.SIGKILL)
            server.wait_for_output("Respawned", len(workers))

    assert len(workers) == 5


def test_worker_survives_configure_after_forking_with_an_application_thread(serve) -> None:
    setup = """
    import uwsgi

    threading.Thread(target=threading.Event().wait, daemon=True).start()

    def configure_and_scrape():
        otel.configure("none")
        print(web.scrape(), "scraped.", flush=True)

    uwsgi.post_fork_hook = configure_and_scrape
    """.strip()
    with serve(f"{UWSGI} --master", setup) as server:
        server.wait_for_output("scraped.")

        assert server.request("/").isdigit()
        assert "Respawned" not in server.output()
