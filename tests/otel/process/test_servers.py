# SPDX-License-Identifier: Apache-2.0
"""Real servers, pools and child processes flush their pending data when they exit.

Nothing is exported while they run, so whatever arrives was sent by the final flush.
"""

from __future__ import annotations

import os
import signal
import socket
from pathlib import Path

import pytest

from tests.otel.process.servers import (
    REQUEST_COUNT,
    SERVERS,
    count_received,
    running_shop,
    shop_variables,
)
from tests.support.exporting import PROCESS_TIMEOUT_S, run_script
from tests.support.scripted_collector import Response, ScriptedCollector, serve_otlp_http

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("kind", SERVERS)
def test_server_exports_every_request(
    kind: str, receiver: ScriptedCollector, tmp_path: Path
) -> None:
    command, asgi_workers = SERVERS[kind]
    with running_shop(command, receiver, tmp_path) as server:
        SERVERS[kind].wait_for_workers(server)
        for number in range(REQUEST_COUNT):
            assert server.request(f"/{number}") == "sold"
        if REQUEST_COUNT < 100:  # more would fill a batch, which is sent immediately
            assert count_received(receiver) == (0, 0, 0)
        if kind == "uWSGI":  # a worker that is stopped while it is busy skips its exit handlers
            server.wait_for_output(" GET /", REQUEST_COUNT)
        if kind.endswith("interrupted"):  # a terminal signals every process
            os.killpg(server.process.pid, signal.SIGINT)
            server.process.wait(PROCESS_TIMEOUT_S)
        else:
            server.stop()
    sold = REQUEST_COUNT + asgi_workers

    assert count_received(receiver) == (sold, sold, sold)


# Without the lifespan, the worker doesn't sell another order when the grace period ends.
ASGI_WORKER = "gunicorn shop:asgi -b 127.0.0.1:{port} -k asgi --asgi-lifespan off"


@pytest.mark.parametrize(
    ("command", "workers"),
    [
        ("uvicorn shop:asgi --port {port}", 1),
        ("uvicorn shop:asgi --port {port} --workers 2", 2),
        ("gunicorn shop:wsgi -b 127.0.0.1:{port}", 1),
        ("gunicorn shop:wsgi -b 127.0.0.1:{port} --threads 2 --preload", 1),
        (f"{ASGI_WORKER} --asgi-loop asyncio", 1),
        (f"{ASGI_WORKER} --asgi-loop asyncio --preload", 1),
        (f"{ASGI_WORKER} --asgi-loop uvloop", 1),
        (f"{ASGI_WORKER} --asgi-loop uvloop --preload", 1),
    ],
)
def test_draining_server_flushes_before_it_is_killed(
    command: str, workers: int, tmp_path: Path, receiver: ScriptedCollector
) -> None:
    """Each worker sells one order: the blocked one for its request, and an idle one at shutdown."""
    with (
        running_shop(command, receiver, tmp_path) as server,
        socket.create_connection(("127.0.0.1", server.port)) as client,
    ):
        if workers > 1:
            server.wait_for_output("Application startup complete", workers)
        client.sendall(b"GET /endless HTTP/1.1\r\nhost: shop\r\n\r\n")
        server.wait_for_output("request is blocked")
        assert count_received(receiver) == (0, 0, 0)
        server.process.terminate()
        receiver.wait_until(lambda: count_received(receiver) == (workers, workers, workers))


@pytest.mark.parametrize("options", [["--max-tasks-per-child", "1"], []], ids=["one task", "many"])
def test_celery_delivers_each_task(
    options: list[str], tmp_path: Path, receiver: ScriptedCollector
) -> None:
    (tmp_path / "broker").mkdir()
    order = f"import shop\nfor n in range({REQUEST_COUNT}): shop.order.delay(str(n))"
    broker = str(tmp_path / "broker")
    run_script(order, cwd=tmp_path, BROKER=broker, **shop_variables(receiver))
    command = ["celery", "-A", "shop", "worker", "-c", "2", "-l", "info", *options]
    with running_shop(command, receiver, tmp_path, BROKER=broker) as worker:
        worker.wait_for_output("succeeded in", REQUEST_COUNT)
        worker.stop()
        # Celery doesn't wait for a replaced child that is still running its final export.
        receiver.wait_until(lambda: min(count_received(receiver)) >= REQUEST_COUNT)

    assert count_received(receiver) == (REQUEST_COUNT, REQUEST_COUNT, REQUEST_COUNT)


class UnavailableCollector(ScriptedCollector):
    """Responds with 503 until `is_available` is set."""

    is_available = False

    def choose_response(self, signal: str, request: object) -> Response:
        return Response(200 if self.is_available else 503)


def test_disk_buffer_keeps_the_data_of_celery_workers_that_exit_in_an_outage(
    tmp_path: Path,
) -> None:
    (tmp_path / "broker").mkdir()
    broker = str(tmp_path / "broker")
    disk_buffer = {"HELIOGRAPH_DISK_BUFFER": str(tmp_path / "spool")}
    command = ["celery", "-A", "shop", "worker", "-c1", "-linfo", "--max-tasks-per-child=1"]
    receiver = UnavailableCollector()
    with serve_otlp_http(receiver=receiver):
        order = "import shop\nfor n in range(3): shop.order.delay(str(n))"
        run_script(order, cwd=tmp_path, BROKER=broker, **shop_variables(receiver))
        with running_shop(
            command, receiver, tmp_path, BROKER=broker, EXIT_TIMEOUT="1", **disk_buffer
        ) as worker:
            worker.wait_for_output("succeeded in", 3)
            worker.stop()

        receiver.is_available = True
        run_script("import shop", cwd=tmp_path, **shop_variables(receiver), **disk_buffer)
        receiver.wait_until(lambda: count_received(receiver).spans == 3)


@pytest.mark.parametrize(
    "worker",
    ["", "import shop", "from rq.worker import SpawnWorker as Worker"],
    ids=["configured by the job", "before it", "spawned"],
)
def test_rq_delivers_each_job(
    worker: str, redis_url: str, tmp_path: Path, receiver: ScriptedCollector
) -> None:
    start = f"""
from redis import Redis
from rq import Queue, Worker
{worker}
Worker.subscribe = lambda _: None  # to commands, which it may take a minute to end
queue = Queue(connection=Redis.from_url({redis_url!r}))
jobs = [queue.enqueue("shop.sell", str(number)) for number in range({REQUEST_COUNT})]
Worker([queue], connection=queue.connection).work(burst=True)
assert all(job.is_finished for job in jobs)
"""
    done = run_script(start, cwd=tmp_path, **shop_variables(receiver))

    assert count_received(receiver) == (REQUEST_COUNT, REQUEST_COUNT, REQUEST_COUNT), done.stderr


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
def test_children_and_pools_deliver_each_event(
    method: str, tmp_path: Path, receiver: ScriptedCollector
) -> None:
    script = tmp_path / "children.py"
    script.write_text(CHILDREN, encoding="utf-8")
    ended = run_script(script, method, **shop_variables(receiver))

    assert count_received(receiver) == (20, 20, 20), ended.stderr


# A fork in C skips Python's hooks, so the child's first event has to detect it.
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


@pytest.mark.flaky(
    reason="CPython can crash in a child that inherits waiting threads without running its fork "
    "hooks; seen in 1 of 120 runs on Python 3.14",
)
def test_child_forked_in_c_exports_its_events(tmp_path: Path, receiver: ScriptedCollector) -> None:
    run_script(FORKED_IN_C, **shop_variables(receiver))

    assert count_received(receiver) == (3, 3, 3)


KILLED = """
import time
import shop
shop.sell("the only one")
print("sold", flush=True)
while True:  # Python misses a signal that comes just as a wait begins, until the wait ends
    time.sleep(0.1)
"""


@pytest.mark.parametrize("number", ["SIGTERM", "SIGHUP", "SIGINT"])
def test_signal_flushes_and_then_terminates_the_process(
    number: str, receiver: ScriptedCollector, tmp_path: Path
) -> None:
    signum = getattr(signal, number)
    with running_shop(["python", "-c", KILLED], receiver, tmp_path) as program:
        program.wait_for_output("sold")

        assert program.stop(signum) == -signum

    assert count_received(receiver) == (1, 1, 1)
