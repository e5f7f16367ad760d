# SPDX-License-Identifier: Apache-2.0
"""Measure the live page with an hour of history: `python -m benchmarks.live_page [TRACES]`.

The script fills the history with 360,000 spans in 36,000 traces, and one log record per trace,
which corresponds to an hour at 100 spans per second. It then times the page's queries and searches
by calling their handlers directly, and measures the cost of recording a span. Finally, it estimates
the effect on the application's requests from how late a sleeping thread wakes up while another
thread runs queries.
"""

from __future__ import annotations

import json
import random
import statistics
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from heliograph.otel._delivery.export_queues import Queue
from heliograph.otel._settings.queueing import Queueing
from heliograph.web._history import History, Worker
from heliograph.web._history.recorder import Recorder
from heliograph.web._page.page_routes import page_routes
from heliograph.web._panels import display_data as shapes
from heliograph.web._routes import Response, WebRequest

TRACES = int(sys.argv[1]) if len(sys.argv) > 1 else 36_000
SPANS_PER_TRACE = 10
TRACES_PER_BATCH = 5  # half a second of traffic


def build_trace(number: int) -> tuple[list[tuple[str, dict[str, Any]]], dict[str, Any]]:
    """Build the spans of a request with nine database queries, and its log record."""
    trace_id = f"{random.getrandbits(128):032x}"
    start = time.time_ns()
    ids = [f"{random.getrandbits(64):016x}" for _ in range(SPANS_PER_TRACE)]
    failed = number % 50 == 0
    spans = [
        shapes.span(
            ids[0],
            None,
            name="GET /orders/{number}",
            kind="server",
            sender=f"shop:{number % 4}",
            start=start,
            end=start + 30_000_000,
            status="error" if failed else "unset",
            message="OutOfStock: nothing is left" if failed else "",
            attributes={
                "http.request.method": "GET",
                "url.path": f"/orders/{number}",
                "http.route": "/orders/{number}",
                "http.response.status_code": 500 if failed else 200,
                "server.address": "shop.example",
                "server.port": 443,
                "client.address": f"10.0.{number % 256}.{number % 251}",
                "user_agent.original": "Mozilla/5.0 (X11; Linux x86_64) Gecko/20100101 Firefox/140",
            },
        )
    ]
    spans += [
        shapes.span(
            span_id,
            ids[0],
            name="SELECT orders",
            kind="client",
            sender=f"shop:{number % 4}",
            start=start + at * 2_000_000,
            end=start + at * 2_000_000 + random.randrange(1_500_000),
            status="unset",
            attributes={
                "db.system.name": "postgresql",
                "db.namespace": "shop",
                "db.query.text": "SELECT id, customer, total FROM orders WHERE id = %s",
                "server.address": "database.example",
                "shop.row": random.getrandbits(40),
            },
        )
        for at, span_id in enumerate(ids[1:])
    ]
    log = shapes.log(
        time=start,
        severity=9,
        name="",
        body=f'10.0.0.1 - "GET /orders/{number} HTTP/1.1" 200',
        sender=f"shop:{number % 4}",
        attributes={"code.function.name": "send", "code.line.number": 494},
        trace_id=trace_id,
        span_id=ids[0],
    )
    return [(trace_id, each) for each in spans], log


TEMPLATES = [build_trace(number) for number in range(100)]


def copy_trace(
    template: tuple[list[tuple[str, dict[str, Any]]], dict[str, Any]], number: int
) -> tuple[list[tuple[str, dict[str, Any]]], dict[str, Any]]:
    """Copy a trace with new IDs and another order number, which is faster than building one."""
    spans, log = template
    trace_id = f"{random.getrandbits(128):032x}"
    ids = [f"{random.getrandbits(64):016x}" for _ in spans]
    found = [
        {**span, "id": span_id, "parent": ids[0] if at else None, "start": time.time_ns()}
        for at, (span_id, (_, span)) in enumerate(zip(ids, spans, strict=True))
    ]
    path = f"/orders/{number}"
    found[0]["attributes"] = {**found[0]["attributes"], "url.path": path}
    log_copy = {**log, "trace": trace_id, "span": ids[0], "body": f"GET {path} HTTP/1.1 200"}
    return [(trace_id, span) for span in found], log_copy


def write(history: History, numbers: range) -> float:
    """Write traces as one batch, and return the elapsed seconds."""
    generated = [copy_trace(TEMPLATES[number % len(TEMPLATES)], number) for number in numbers]
    spans = [span for found, _ in generated for span in found]
    begin = time.perf_counter()
    history.write(spans, [log for _, log in generated], Worker("one", "shop:1", 0))
    return time.perf_counter() - begin


def fill(history: History) -> float:
    """Write an hour of traces, and return the median seconds to write one more batch."""
    for first in range(0, TRACES, 100):
        write(history, range(first, first + 100))
    return statistics.median(write(history, range(TRACES_PER_BATCH)) for _ in range(20))


def time_call(call: Callable[[], object], times: int = 9) -> str:
    """Format a call's median wall-clock time and minimum CPU time, in milliseconds."""
    taken, cpu_times = [], []
    for _ in range(times):
        begin, busy = time.perf_counter(), time.process_time()
        call()
        taken.append(1000 * (time.perf_counter() - begin))
        cpu_times.append(1000 * (time.process_time() - busy))
    return f"{statistics.median(taken):8.1f} ms (minimum CPU time {min(cpu_times):.1f} ms)"


def wakeup_delays(seconds: float = 3.0) -> list[float]:
    """Sleep for 1 ms repeatedly, and return the sorted wake-up delays in milliseconds."""
    found = []
    until = time.perf_counter() + seconds
    while time.perf_counter() < until:
        begin = time.perf_counter()
        time.sleep(0.001)
        found.append(1000 * (time.perf_counter() - begin - 0.001))
    return sorted(found)


def delays_during(work: Callable[[], object]) -> str:
    """Format the wake-up delays of this thread while another thread runs `work` in a loop."""
    stop = threading.Event()

    def repeat_work() -> None:
        while not stop.is_set():
            work()

    thread = threading.Thread(target=repeat_work)
    thread.start()
    found = wakeup_delays()
    stop.set()
    thread.join()
    return f"{statistics.median(found):8.2f} ms (p99 {found[len(found) * 99 // 100]:.2f} ms)"


def recording_overhead(history: History) -> str:
    """Format the time that recording for the page adds to ending a span."""
    queue = Queue(Queueing(10**9, 10**9, 1.0), lambda: None)

    def put() -> float:
        begin = time.perf_counter()
        for _ in range(10_000):
            queue.put(None)
        return 1e5 * (time.perf_counter() - begin)

    without = min(put() for _ in range(9))
    recorder = Recorder(history)
    found = []
    for _ in range(9):
        recorder._items.clear()
        found.append(put())
    recorder._items.clear()
    recorder.close()
    return f"{min(found) - without:8.0f} ns"


def report(line: str) -> None:
    """Print a line immediately, because the next measurement may take a while."""
    print(line, flush=True)


def main() -> None:
    """Fill the history, run the measurements, and print a table."""
    with tempfile.TemporaryDirectory() as directory:
        file = Path(directory) / "page.sqlite"
        history = History(file)
        batch = fill(history)
        size = sum(each.stat().st_size for each in Path(directory).iterdir()) / 2**20
        routes = page_routes(history, dict)

        def view(path: str, **query: str) -> Callable[[], Response]:
            return lambda: routes[path](WebRequest("GET", f"/{path}", query=query))

        def search(text: str) -> None:
            rest: str | None = ""
            while rest is not None:
                rest = json.loads(view("search", text=text, rest=rest)().body)["rest"]

        items = json.loads(routes["latest"](WebRequest("GET", "/latest")).body)["items"]
        newest = items[2][1]
        failed = next(key for topic, key, each in items if topic == "failed" and each["errors"])
        report(f"disk use, 1 h at 100 spans/s     {size:8.1f} MiB")
        report(f"write a 0.5 s batch              {1000 * batch:8.1f} ms, in the writer thread")
        report(f"load the initial view            {time_call(view('latest'))}")
        report(f"load a trace                     {time_call(view('trace', id=newest))}")
        report(f"load a failed trace              {time_call(view('trace', id=failed))}")
        report(f"load the route statistics        {time_call(view('routes'))}")
        report(f"search for a URL path            {time_call(lambda: search('/orders/4711'), 3)}")
        report(f"search without a match           {time_call(lambda: search('nowhere'), 3)}")
        report(f"recording overhead per span      {recording_overhead(history)}")
        quiet = wakeup_delays()
        report(f"wake-up delay, idle              {statistics.median(quiet):8.2f} ms (p99 "
                 f"{quiet[len(quiet) * 99 // 100]:.2f} ms)")  # fmt: skip
        report(f"wake-up delay during searches    {delays_during(view('search', text='nowhere'))}")
        report(f"wake-up delay, route statistics  {delays_during(view('routes'))}")


if __name__ == "__main__":
    main()
