# SPDX-License-Identifier: Apache-2.0
"""Every kind of process delivers its last data: real servers, pools and children, counted behind.

Nothing is exported while they run, so whatever arrives was sent at their end.
"""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
import urllib.request
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

from tests.support.ports import free_port, is_listening
from tests.support.processes import BIN
from tests.support.scripted_collector import ScriptedCollector, serve_otlp_http
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

HERE = Path(__file__).parent
REQUESTS = int(os.environ.get("HELIOGRAPH_REQUESTS", "8"))  # the documentation has a run with 1,000
PATIENCE = 240.0 + REQUESTS / 4  # celery may start a process for each

NEEDS_LAZY_APPS = sys.version_info >= (3, 13)
# What is started, and how many orders come to those that were requested: uvicorn's processes each
# sell one more when they are asked to stop.
SERVERS = {
    "uvicorn": ("uvicorn shop:asgi --port {port}", 1),
    "uvicorn, two workers": ("uvicorn shop:asgi --port {port} --workers 2", 2),
    "uvicorn, two workers, interrupted": ("uvicorn shop:asgi --port {port} --workers 2", 2),
    "gunicorn": ("gunicorn shop:wsgi -b 127.0.0.1:{port} -w 2", 0),
    "gunicorn, preloaded": ("gunicorn shop:wsgi -b 127.0.0.1:{port} -w 2 --preload", 0),
    "gunicorn with gevent": ("gunicorn shop:wsgi -b 127.0.0.1:{port} -w 2 -k gevent", 0),
    "gunicorn with gevent, preloaded": (
        "gunicorn shop:wsgi -b 127.0.0.1:{port} -w 2 -k gevent --preload",
        0,
    ),
    "gunicorn with uvicorn, interrupted": (
        "gunicorn shop:asgi -b 127.0.0.1:{port} -w 2 -k uvicorn.workers.UvicornWorker",
        2,
    ),
    "uWSGI": (
        "uwsgi --http-socket 127.0.0.1:{port} --module shop:wsgi --master -p 2 --die-on-term"
        + " --lazy-apps" * NEEDS_LAZY_APPS,
        0,
    ),
}


def environment(receiver: ScriptedCollector) -> Mapping[str, str]:
    return {
        **{key: value for key, value in os.environ.items() if not key.startswith("OTEL_")},
        "COLLECTOR": f"http://127.0.0.1:{receiver.port}",
        "PYTHONPATH": str(HERE),
    }


def counted(receiver: ScriptedCollector) -> tuple[int, int, int]:
    """How many spans, log events and orders, by the metric, have arrived."""
    orders = [each for each in receiver.accepted("metrics") if each.name == "shop.orders"]
    points = [point for each in orders for point in each.sum.data_points]
    # The latest total of each process: a server that takes long to end exports several times.
    totals = {point.start_time_unix_nano: point.as_int for point in points}
    return len(receiver.accepted("traces")), len(receiver.accepted("logs")), sum(totals.values())


@contextmanager
def serving(command: str, folder: Path, receiver: ScriptedCollector) -> Iterator[tuple[Any, int]]:
    """Run a server; give its process and its port once it listens."""
    port = free_port()
    program, *arguments = command.format(port=port).split()
    with (folder / "log").open("wb") as log:
        server = subprocess.Popen(
            [BIN / program, *arguments],
            cwd=folder,
            env={**environment(receiver), "HOME": str(folder)},
            stdout=log,
            stderr=log,
            start_new_session=True,
        )
        try:
            wait_until(lambda: is_listening(port), process=server)
            yield server, port
        finally:
            with suppress(ProcessLookupError):  # all have ended
                os.killpg(server.pid, signal.SIGKILL)
            server.wait()


@pytest.mark.parametrize("kind", SERVERS)
def test_a_server_delivers_each_request(kind: str, tmp_path: Path) -> None:
    command, more = SERVERS[kind]
    with serve_otlp_http() as receiver:
        with serving(command, tmp_path, receiver) as (server, port):
            # A worker that is ended before it has started sells nothing at its end.
            started = b"Application startup complete"
            wait_until(
                lambda: (tmp_path / "log").read_bytes().count(started) >= more, process=server
            )
            if "--lazy-apps" in command:  # a worker that still loads misses the signal to end
                wait_until(
                    lambda: (tmp_path / "log").read_bytes().count(b"WSGI app 0") >= 2,
                    process=server,
                )
            for number in range(REQUESTS):
                url = f"http://127.0.0.1:{port}/{number}"
                with urllib.request.urlopen(url, timeout=PATIENCE) as answer:
                    assert answer.read() == b"sold"
            if REQUESTS < 100:  # more fill a batch, which is sent at once
                assert counted(receiver) == (0, 0, 0)
            if kind == "uWSGI":  # a worker that is busy when it must end runs nothing at its exit
                last = f"GET /{REQUESTS - 1} ".encode()
                wait_until(lambda: last in (tmp_path / "log").read_bytes(), process=server)
            if kind.endswith("interrupted"):  # as a terminal does it: every process
                os.killpg(server.pid, signal.SIGINT)
            else:
                server.terminate()
            server.wait(PATIENCE)
        sold = REQUESTS + more

        assert counted(receiver) == (sold, sold, sold), (tmp_path / "log").read_text()


@pytest.mark.parametrize("lazy", ["", "--lazy-apps"])
def test_the_log_says_if_uwsgi_needs_lazy_apps(lazy: str, tmp_path: Path) -> None:
    command = f"uwsgi --http-socket 127.0.0.1:{{port}} --module shop:wsgi --master {lazy}"
    with serve_otlp_http() as receiver, serving(command, tmp_path, receiver) as (server, _):
        wait_until(lambda: b"WSGI app 0" in (tmp_path / "log").read_bytes(), process=server)

    warned = "Start uWSGI with --lazy-apps" in (tmp_path / "log").read_text()
    assert warned == (NEEDS_LAZY_APPS and not lazy)


@pytest.mark.parametrize(
    "command",
    [
        "uvicorn shop:asgi --port {port}",
        "uvicorn shop:asgi --port {port} --workers 2",
        "gunicorn shop:wsgi -b 127.0.0.1:{port}",
        "gunicorn shop:wsgi -b 127.0.0.1:{port} --threads 2 --preload",
    ],
)
def test_a_server_that_waits_for_a_request_delivers_before_it_is_killed(
    command: str, tmp_path: Path
) -> None:
    with (
        serve_otlp_http() as receiver,
        serving(command, tmp_path, receiver) as (server, port),
        socket.create_connection(("127.0.0.1", port)) as client,
    ):
        client.sendall(b"GET /endless HTTP/1.1\r\nhost: shop\r\n\r\n")
        wait_until(lambda: b"it waits" in (tmp_path / "log").read_bytes(), process=server)
        assert counted(receiver) == (0, 0, 0)
        server.terminate()
        receiver.wait_until(lambda: counted(receiver) == (1, 1, 1))


@pytest.mark.parametrize("options", [["--max-tasks-per-child", "1"], []], ids=["one task", "many"])
def test_celery_delivers_each_task(options: list[str], tmp_path: Path) -> None:
    (tmp_path / "broker").mkdir()
    order = f"import shop\nfor n in range({REQUESTS}): shop.order.delay(str(n))"
    with serve_otlp_http() as receiver, (tmp_path / "log").open("wb") as log:
        variables = {**environment(receiver), "BROKER": str(tmp_path / "broker")}
        subprocess.run([sys.executable, "-c", order], env=variables, check=True, cwd=tmp_path)
        worker = subprocess.Popen(
            [BIN / "celery", "-A", "shop", "worker", "-c", "2", "-l", "info", *options],
            env=variables,
            cwd=tmp_path,
            stdout=log,
            stderr=log,
        )
        try:
            said = (tmp_path / "log").read_text
            wait_until(lambda: said().count("succeeded in") == REQUESTS, process=worker)
            worker.terminate()
            worker.wait(PATIENCE)
        finally:
            worker.kill()

        assert counted(receiver) == (REQUESTS, REQUESTS, REQUESTS), said()


@pytest.mark.parametrize(
    "worker",
    ["", "import shop", "from rq.worker import SpawnWorker as Worker"],
    ids=["configured by the job", "before it", "spawned"],
)
def test_rq_delivers_each_job(worker: str, redis: str, tmp_path: Path) -> None:
    start = f"""
from redis import Redis
from rq import Queue, Worker
{worker}
Worker.subscribe = lambda _: None  # to commands, which it may take a minute to end
queue = Queue(connection=Redis.from_url({redis!r}))
jobs = [queue.enqueue("shop.sell", str(number)) for number in range({REQUESTS})]
Worker([queue], connection=queue.connection).work(burst=True)
assert all(job.is_finished for job in jobs)
"""
    with serve_otlp_http() as receiver:
        done = subprocess.run(
            [sys.executable, "-c", start],
            env=environment(receiver),
            cwd=tmp_path,
            capture_output=True,
            check=False,
            text=True,
            timeout=3 * PATIENCE,  # at its end, RQ may wait a minute for its own thread
        )

    assert done.returncode == 0, done.stderr
    assert counted(receiver) == (REQUESTS, REQUESTS, REQUESTS), done.stderr


CHILDREN = """
import multiprocessing, os, signal, sys, threading, time
from concurrent.futures import ProcessPoolExecutor
import heliograph

def sell(order):
    with heliograph.span("shop.checkout", {"order": str(order)}):
        heliograph.execute("shop.order.placed", {"count": 1}, {"order": str(order)})

def sell_later(order):
    threading.Timer(0.1, sell, [order]).start()

def sell_until_killed(order, sold):
    sell(order)
    sold.release()
    while True:  # Python misses a signal that comes just as a wait begins, until the wait ends
        time.sleep(0.1)

def started(target, *more):
    children = [context.Process(target=target, args=(n, *more)) for n in range(4)]
    for child in children:
        child.start()
    return children

if __name__ == "__main__":
    import shop  # which configures the bridge, here and nowhere else
    context = multiprocessing.get_context(sys.argv[1])
    with ProcessPoolExecutor(2, mp_context=context) as pool:
        list(pool.map(sell, range(4)))
    with context.Pool(2) as pool:  # which ends its processes by a signal
        pool.map(sell, range(4))
    ending = [*started(sell), *started(sell_later)]
    sold = context.Semaphore(0)
    killed = started(sell_until_killed, sold)
    for child in killed:
        sold.acquire()
    for child in killed:
        child.terminate()
    for child in [*ending, *killed]:
        child.join()
    assert {child.exitcode for child in ending} == {0}
    assert {child.exitcode for child in killed} == {-signal.SIGTERM}
"""


@pytest.mark.parametrize("method", ["fork", "spawn", "forkserver"])
def test_children_and_pools_deliver_each_event(method: str, tmp_path: Path) -> None:
    script = tmp_path / "children.py"
    script.write_text(CHILDREN, encoding="utf-8")
    with serve_otlp_http() as receiver:
        ended = subprocess.run(
            [sys.executable, "-W", "ignore", script, method],
            env=environment(receiver),
            check=False,
            capture_output=True,
            text=True,
            timeout=PATIENCE,
        )

        assert ended.returncode == 0, ended.stderr
        assert counted(receiver) == (20, 20, 20), ended.stderr


# What uWSGI does: the child is there, and Python does not know. The first thing there is an event.
FORKED_IN_C = """
import ctypes, os
import heliograph, shop
from heliograph import otel

shop.sell("in the parent")
child = ctypes.PyDLL(None).fork()
if child == 0:
    shop.sell("in the child")
    shop.sell("again")
    with otel.configure(os.environ["COLLECTOR"], catalogs=shop.CATALOG, delay=600,
                        metric_interval=600, exit_timeout=120) as bridge:
        pass  # the same settings: this is the bridge that the child has
    os._exit(0)
assert os.waitpid(child, 0)[1] == 0
"""


@pytest.mark.flaky(reason="on Python 3.14, a real process forked without hooks fails 1 run in 120")
def test_a_child_of_a_fork_in_c_delivers_its_own_events(tmp_path: Path) -> None:
    with serve_otlp_http() as receiver:
        subprocess.run(
            [sys.executable, "-W", "ignore", "-c", FORKED_IN_C],
            env=environment(receiver),
            check=True,
            timeout=PATIENCE,
        )

        assert counted(receiver) == (3, 3, 3)


KILLED = """
import time
import shop
shop.sell("the only one")
print("sold", flush=True)
while True:  # Python misses a signal that comes just as a wait begins, until the wait ends
    time.sleep(0.1)
"""


@pytest.mark.parametrize("number", ["SIGTERM", "SIGHUP", "SIGINT"])
def test_a_program_ended_by_a_signal_delivers_and_ends_by_it(number: str) -> None:
    with serve_otlp_http() as receiver:
        program = subprocess.Popen(
            [sys.executable, "-c", KILLED],
            env=environment(receiver),
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
        )
        assert program.stdout is not None
        assert program.stdout.readline() == b"sold\n"
        program.send_signal(getattr(signal, number))

        assert program.wait(PATIENCE) == -getattr(signal, number)
        program.stdout.close()
        assert counted(receiver) == (1, 1, 1)
