# SPDX-License-Identifier: Apache-2.0
"""`web.serve` in real processes: workers share a port, and nothing outlives its process."""

from __future__ import annotations

import multiprocessing
import os
import re
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from tests.support.http_client import http_request
from tests.support.omitted_packages import require_module
from tests.support.ports import free_port, is_listening
from tests.support.processes import clean_environment, read_line, run_python
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import wait_until

pytestmark = pytest.mark.thorough

Start = Callable[..., "subprocess.Popen[str]"]

CATALOG = """
catalog: mill
version: 1.0.0
brief: A mill
events:
  mill.jammed: {brief: The mill jammed, log: false}
metrics:
  mill.jams: {brief: Jams, instrument: counter, event: mill.jammed}
"""
SETUP = """
import multiprocessing, os, sys
import heliograph
from heliograph import otel, web

otel.configure("none", service_name="mill", catalogs=["mill.yaml", "heliograph"])

def work():
    web.serve(int(os.environ["PORT"]))
    heliograph.execute("mill.jammed", {})
    os.write(1, b"%d\\n" % os.getpid())
"""
WORKER = f"{SETUP}\nwork()\nsys.stdin.read()"
POOL = f"""{SETUP}
def work_forever():
    import signal
    work()
    signal.pause()

if __name__ == "__main__":
    for _ in range(3):
        multiprocessing.get_context(os.environ["METHOD"]).Process(target=work_forever).start()
    sys.stdin.read()
"""
GUNICORN = f"""{SETUP}
from gunicorn.app.base import BaseApplication

class Server(BaseApplication):
    def load_config(self):
        self.cfg.set("bind", "127.0.0.1:0")
        self.cfg.set("workers", 2)
        self.cfg.set("worker_class", os.environ["WORKER_CLASS"])
        self.cfg.set("post_worker_init", lambda worker: work())
        if "control_socket_disable" in self.cfg.settings:
            self.cfg.set("control_socket_disable", True)

    def load(self):
        return web.wsgi()

Server().run()
"""


@pytest.fixture
def port() -> int:
    return free_port()


@pytest.fixture
def start(tmp_path: Path, port: int) -> Iterator[Start]:
    """Start a program with a shared directory. It is killed afterward, with all its children."""
    (tmp_path / "mill.yaml").write_text(CATALOG)
    defaults = {
        "PORT": str(port),
        "HELIOGRAPH_MULTIPROCESS_DIR": str(tmp_path / "shared"),
        "PYTHONWARNINGS": "ignore",  # newer versions of Python warn of a fork with threads
    }

    def kill_group(leader: int) -> None:
        with suppress(ProcessLookupError):
            os.killpg(leader, signal.SIGKILL)

    with ExitStack() as cleanup:

        def start_program(source: str, **variables: str) -> subprocess.Popen[str]:
            (tmp_path / "mill.py").write_text(source)
            process = subprocess.Popen(
                [sys.executable, "mill.py"],
                cwd=tmp_path,
                env=clean_environment(**defaults | variables),
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
                text=True,
                start_new_session=True,
            )
            cleanup.enter_context(process)
            cleanup.callback(kill_group, process.pid)
            return process

        yield start_program


def scrape_jams(port: int) -> int | None:
    """Return the total, or None if the scrape fails."""
    try:
        body = http_request(f"http://127.0.0.1:{port}/metrics").body.decode()
    except OSError:
        return None
    match = re.search(r"^mill_jams_total\S* (\d+)", body, re.MULTILINE)
    return None if match is None else int(match[1])


@pytest.mark.parametrize("method", ["fork", pytest.param("spawn", marks=pytest.mark.slow)])
def test_port_serves_exact_totals_while_any_worker_lives(
    start: Start, port: int, method: str
) -> None:
    parent = start(POOL, METHOD=method)
    workers = [int(read_line(parent)) for _ in range(3)]

    for worker in workers:
        assert wait_until(lambda: scrape_jams(port)) == 3
        os.kill(worker, signal.SIGKILL)

    wait_until(lambda: not is_listening(port))


def test_standby_takes_over_from_a_killed_listener(start: Start, port: int) -> None:
    listener = start(WORKER)
    read_line(listener)
    read_line(start(WORKER))

    listener.kill()
    listener.wait()

    assert wait_until(lambda: scrape_jams(port)) == 2


@pytest.mark.slow
def test_service_with_another_directory_gets_an_error(
    start: Start, port: int, tmp_path: Path
) -> None:
    read_line(start(WORKER))
    (tmp_path / "other").mkdir(0o700)  # without it, a root worker keeps trying

    other = start(WORKER, HELIOGRAPH_MULTIPROCESS_DIR=str(tmp_path / "other"))

    assert "OSError" in other.communicate(timeout=WAIT_TIMEOUT_S)[1]
    assert scrape_jams(port) == 1


@pytest.mark.parametrize("patch", ["", "from gevent import monkey; monkey.patch_all()"])
def test_process_exits_and_frees_the_port_despite_a_child_and_a_connection(
    start: Start, port: int, patch: str
) -> None:
    if patch:
        require_module("gevent")
    parent = start(f"""{patch}\n{SETUP}
import select, time
work()
select.select([0], [], [])
if os.fork() == 0:
    print("forked", flush=True)
    time.sleep(3600)
""")
    read_line(parent)
    with socket.create_connection(("127.0.0.1", port), WAIT_TIMEOUT_S) as idle:
        assert scrape_jams(port) == 1
        parent.stdin.close()
        assert read_line(parent) == "forked\n"

        assert parent.wait(WAIT_TIMEOUT_S) == 0
        assert idle.recv(1) == b""
    assert not is_listening(port)


@pytest.mark.slow
@pytest.mark.parametrize("worker_class", ["sync", "gevent"])
def test_gunicorn_workers_keep_the_port_across_a_reload(
    start: Start, port: int, worker_class: str
) -> None:
    require_module("gunicorn")
    require_module("gevent")
    master = start(GUNICORN, WORKER_CLASS=worker_class)
    old_workers = [int(read_line(master)) for _ in range(2)]
    assert wait_until(lambda: scrape_jams(port)) == 2

    master.send_signal(signal.SIGHUP)
    for _ in range(2):
        read_line(master)
    wait_until(lambda: not any(map(is_running, old_workers)))

    assert wait_until(lambda: scrape_jams(port)) == 4


def is_running(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True


def test_gevent_subprocess_is_not_reported_as_a_fork(start: Start, port: int) -> None:
    require_module("gevent")
    program = f"""from gevent import monkey; monkey.patch_all()\n{SETUP}
import select, subprocess
server = web.serve(int(os.environ["PORT"]))
subprocess.run([sys.executable, "-c", ""])
print("started", flush=True)
select.select([0], [], [])
server.shutdown()
"""
    process = start(program, HELIOGRAPH_MULTIPROCESS_DIR="")
    read_line(process)
    assert scrape_jams(port) == 0  # the server's thread checks for forks after each request

    assert process.communicate(timeout=WAIT_TIMEOUT_S) == ("", "")


def test_importing_the_package_does_not_load_the_server() -> None:
    run_python("-c", "import sys, heliograph.web; assert 'http.server' not in sys.modules")


UNSHARED_POOL = """
import multiprocessing, sys
import heliograph
from heliograph import otel, web

def jam(_):
    heliograph.execute("mill.jammed", {})

if __name__ == "__main__":
    otel.configure("none", service_name="mill", catalogs=["mill.yaml"])
    with multiprocessing.get_context(sys.argv[1]).Pool(1) as pool:
        pool.map(str, [1])
        web.scrape()
        pool.map(jam, [1])
    try:
        web.scrape()
    except RuntimeError as error:
        print(error)
"""


@pytest.mark.parametrize("method", multiprocessing.get_all_start_methods())
def test_scrape_is_refused_once_a_pool_has_recorded_a_metric(method: str, tmp_path: Path) -> None:
    (tmp_path / "mill.yaml").write_text(CATALOG, "utf-8")
    (tmp_path / "pool.py").write_text(UNSHARED_POOL, "utf-8")

    output = run_python("pool.py", method, cwd=tmp_path)

    assert "HELIOGRAPH_MULTIPROCESS_DIR" in output


SERVER_IN_A_CHILD = """
import multiprocessing, sys
import heliograph
from heliograph import otel, web

def jam(_):
    heliograph.execute("mill.jammed", {})

def serve():
    jam(1)
    with multiprocessing.get_context("spawn").Pool(1) as pool:
        pool.map(str, [1])
        web.scrape()
        pool.map(jam, [1])
    try:
        web.scrape()
    except RuntimeError as error:
        print(error)

if __name__ == "__main__":
    otel.configure("none", service_name="mill", catalogs=["mill.yaml"])
    server = multiprocessing.get_context("spawn").Process(target=serve)
    server.start()
    server.join()
    sys.exit(server.exitcode)
"""


@pytest.mark.medium
def test_spawned_server_does_not_take_its_own_metrics_for_its_childrens(tmp_path: Path) -> None:
    (tmp_path / "mill.yaml").write_text(CATALOG, "utf-8")
    (tmp_path / "server.py").write_text(SERVER_IN_A_CHILD, "utf-8")

    assert "HELIOGRAPH_MULTIPROCESS_DIR" in run_python("server.py", cwd=tmp_path)


LIBRARY_IN_A_POOL = """
import multiprocessing, sys
from opentelemetry import metrics
from heliograph import otel, web

def call(_):
    metrics.get_meter("library").create_counter("library.calls").add(1)

def trace(_):
    from opentelemetry.trace import get_tracer
    get_tracer("library").start_span("call").end()

if __name__ == "__main__":
    otel.configure("none", service_name="mill", auto_instrument=True)
    call(1)
    with multiprocessing.get_context(sys.argv[1]).Pool(1) as pool:
        pool.map(trace, [1])
        web.scrape()
        pool.map(call, [1])
    try:
        web.scrape()
    except RuntimeError as error:
        print(error)
"""


@pytest.mark.parametrize("method", multiprocessing.get_all_start_methods())
def test_scrape_is_refused_once_a_pool_has_used_a_librarys_instrument(
    method: str, tmp_path: Path
) -> None:
    (tmp_path / "pool.py").write_text(LIBRARY_IN_A_POOL, "utf-8")

    assert "HELIOGRAPH_MULTIPROCESS_DIR" in run_python("pool.py", method, cwd=tmp_path)


@pytest.mark.parametrize("method", multiprocessing.get_all_start_methods()[:2])
def test_instrumentation_in_a_pool_causes_one_warning_instead_of_a_refusal(
    method: str, tmp_path: Path
) -> None:
    program = LIBRARY_IN_A_POOL.replace('meter("', 'meter("opentelemetry.instrumentation.')
    (tmp_path / "pool.py").write_text(f"{program}    print(web.scrape())", "utf-8")

    output = run_python("pool.py", method, cwd=tmp_path)

    assert re.search(r"(?m)^library_calls_total.* 1$", output)
    assert output.count("HELIOGRAPH_MULTIPROCESS_DIR") == 1


FORKED_WORKERS = """
import multiprocessing, urllib.error, urllib.request
from wsgiref.simple_server import make_server
from heliograph import otel, web

def serve(server, own_port):
    otel.configure("none", service_name="mill")
    if own_port:
        server = make_server("127.0.0.1", 0, web.wsgi())
    ports.put(server.server_port)
    server.serve_forever()

context = multiprocessing.get_context("fork")
inherited = make_server("127.0.0.1", 0, web.wsgi())
for count, own_port in (1, False), (2, False), (2, True):
    ports = context.SimpleQueue()
    workers = [context.Process(target=serve, args=(inherited, own_port)) for _ in range(count)]
    for worker in workers:
        worker.start()
    port, *_ = [ports.get() for _ in workers]
    try:
        status = urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics").status
    except urllib.error.HTTPError as error:
        status = error.code
    print(f"status={status}", flush=True)
    for worker in workers:
        worker.kill()
        worker.join()
"""


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_workers_of_an_unknown_server_are_only_refused_on_a_shared_port() -> None:
    output = run_python("-c", FORKED_WORKERS)

    assert re.findall(r"status=(\d{3})", output) == ["200", "503", "200"], output


REMOVED_GAUGES = """
from prometheus_client import Gauge
from heliograph import otel, web

otel.configure("none", service_name="mill", auto_instrument=True, multiprocess_dir="shared")
level = Gauge("level", "Level", ["silo"])
spare = Gauge("spare", "Level", ["silo"], multiprocess_mode="mostrecent")
for silo in "north", "south":
    level.labels(silo).set(1)
    spare.labels(silo).set(1)
level.remove("north")
spare.clear()
print(web.scrape())
"""


def test_removed_prometheus_client_gauge_leaves_the_shared_directory(tmp_path: Path) -> None:
    require_module("prometheus_client")

    assert re.findall(r'silo="(\w+)"', run_python("-c", REMOVED_GAUGES, cwd=tmp_path)) == ["south"]
