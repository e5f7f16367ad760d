# SPDX-License-Identifier: Apache-2.0
"""The counted operations. `callgrind.py` runs this script once for each group.

It runs against the installed wheel, outside the repository, so it can't import other benchmarks.

Nothing is exported until it is flushed, so that a count doesn't depend on the elapsed time. An
operation's export is counted separately, and includes its share of a flush's fixed cost.
"""

from __future__ import annotations

import asyncio
import ctypes
import gc
import itertools
import logging
import os
import secrets
import signal
import sys
import threading
from collections.abc import Awaitable, Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, suppress
from http import HTTPMethod
from pathlib import Path
from typing import TYPE_CHECKING, Any
from unittest.mock import patch
from uuid import uuid4

import heliograph

if TYPE_CHECKING:
    from opentelemetry.sdk.trace import TracerProvider

CALLS_PER_ROUND = 100
WARMUP_ROUNDS = 2  # the first two exports do work that later ones don't
COUNTED_ROUNDS = 2
TIMEOUT_S = 900

METRICS_CATALOG = """
catalog: shop
version: 1.0.0
brief: A shop
fields:
  method: {type: string, brief: Payment method}
  amount: {type: int, unit: "{cent}", brief: Amount}
  tenant: {type: string, brief: Tenant, context: local}
events:
  shop.visited: {brief: A visit, metadata: [method], log: false}
  shop.paid: {brief: A payment, measurements: [amount], metadata: [method], log: false}
  shop.billed: {brief: A bill, metadata: [method]}
spans:
  shop.checkout: {brief: A checkout, metadata: [method]}
metrics:
  shop.visits: {brief: Visits, instrument: counter, event: shop.visited, tags: [method]}
  shop.bills: {brief: Bills, instrument: counter, event: shop.billed, tags: [method, tenant]}
  shop.amount:
    brief: Amounts
    instrument: histogram
    event: shop.paid
    measurement: amount
    buckets: [100, 1000, 10000]
    tags: [method]
  shop.checkout.duration:
    brief: Duration of a checkout
    instrument: histogram
    event: shop.checkout
    measurement: duration
    unit: s
    tags: [method]
"""

Flush = Callable[[], None]
StartSpan = Callable[[str, dict[str, Any]], AbstractContextManager[object]]


async def count(
    name: str, call: Callable[[], Awaitable[object] | None], flush: Flush | None = None
) -> None:
    """Have callgrind write the count of each round of calls, and of the flush that follows it."""
    callgrind = ctypes.PyDLL(os.environ["CALLGRIND_CLIENT"])

    async def run_round() -> None:
        for _ in range(CALLS_PER_ROUND):
            if (awaitable := call()) is not None:
                await awaitable

    for _ in range(WARMUP_ROUNDS):
        await run_round()
        if flush:
            flush()
    callgrind.start()
    for _ in range(COUNTED_ROUNDS):
        await run_round()
        callgrind.dump(name.encode())
        if flush:
            flush()
            callgrind.dump(f"{name}: export".encode())
    callgrind.stop()


def span_with_id(start_span: StartSpan, calls: int) -> Callable[[], None]:
    """Return a function that records a span without a catalog, with a new ID in each call."""
    order_ids = iter([str(uuid4()) for _ in range(calls)])

    def pay() -> None:
        fields = {"order": next(order_ids), "method": "card", "items": 3, "total": 9.5}
        with start_span("probe.pay", fields):
            pass

    return pay


def sdk_span(provider: TracerProvider) -> StartSpan:
    """Return the SDK's equivalent of `heliograph.span`."""
    tracer = provider.get_tracer("shop")
    return lambda name, attributes: tracer.start_as_current_span(name, attributes=attributes)


async def count_spans(setup: str, start_span: StartSpan, flush: Flush | None = None) -> None:
    def order() -> None:
        with start_span("probe.order", {"items": 1}):
            pass

    calls = (WARMUP_ROUNDS + COUNTED_ROUNDS) * CALLS_PER_ROUND
    await count(f"span, {setup}", order, flush)
    await count(f"span with an ID, {setup}", span_with_id(start_span, calls), flush)


async def count_catalog_events(setup: str, flush: Flush | None = None) -> None:
    joined = heliograph.default().event("partisan.membership.peer.join")
    reading = heliograph.default().spanning("modboss.read")
    result = heliograph.Ok({"level": 1})

    def join() -> None:
        metadata = {"node": "a@plant", "name": "b@plant", "listen_addrs": ["127.0.0.1:10200"]}
        joined.execute({"count": 1}, metadata)

    def read() -> None:
        with reading(schema="Tank", names=["level"], context={}) as span:
            span.measurements.update(batches=1, total_attempts=1, objects_requested=1)
            span.measurements.update(addresses_read=1, gap_addresses_read=0, largest_gap=0)
            span.metadata["result"] = result

    await count(f"log event, {setup}", join, flush)
    await count(f"catalog span, {setup}", read, flush)


async def count_modbus_read(setup: str, flush: Flush | None = None) -> None:
    from heliograph.modboss import AsyncDevice, Schema, Tcp

    mapping = {"name": "level", "type": "holding_register", "address": 1, "codec": "unsigned_int"}
    transport = Tcp("127.0.0.1", int(os.environ["DEVICE_PORT"]), timeout=TIMEOUT_S)
    async with AsyncDevice(Schema.from_mappings("Tank", [mapping]), transport) as device:
        await count(f"Modbus read, {setup}", lambda: device.read("level"), flush)


def count_blocking_modbus(setup: str, flush: Flush | None = None) -> None:
    """Count the calls of a `Device`, in the main thread of a daemon that handles SIGTERM."""
    from heliograph.modboss import Device, Schema, Tcp

    values = {f"r{address}": 7 for address in range(50)}
    common = {"type": "holding_register", "codec": "uint16", "mode": "rw"}
    mappings = [{"name": name, "address": address, **common} for address, name in enumerate(values)]
    transport = Tcp("127.0.0.1", int(os.environ["DEVICE_PORT"]), timeout=TIMEOUT_S)
    with (
        Device(Schema.from_mappings("Tank", mappings), transport) as device,
        ThreadPoolExecutor(3) as pool,
        # Otherwise, a slow machine would hand the waiting threads' requests to the loop.
        patch("heliograph.modboss._links.loan._MAX_TURN_WAIT_S", TIMEOUT_S),
    ):

        def read(names: str) -> None:
            device.read(names)

        def read_in_threads() -> None:
            list(pool.map(lambda _: [device.read("r1") for _ in range(5)], range(3)))

        calls: dict[str, Callable[[], None]] = {"read": lambda: read("r1")}
        if flush is None:
            calls["read of 50 values"] = lambda: read("all")
            calls["write"] = lambda: device.write({"r1": 7})
            calls["write of 50 values"] = lambda: device.write(values)
            calls["reads in 3 threads, 5 each"] = read_in_threads
        for name, call in calls.items():
            with suppress(StopIteration):  # `count` never suspends for these calls
                count(f"sync Modbus {name}, {setup}", call, flush).send(None)


def blocking_modbus() -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    count_blocking_modbus("no handlers")
    count_blocking_modbus("configure()", configure())


async def count_cluster_request(setup: str, flush: Flush | None = None) -> None:
    """Count a request and its reply, on both nodes."""
    from heliograph.partisan import Node

    async with (
        Node("a@127.0.0.1", listen="127.0.0.1:0") as server,
        Node("b@127.0.0.1", listen="127.0.0.1:0") as client,
    ):
        inbox = server.register("echo")

        async def echo() -> None:
            async for request in inbox:
                request.reply(request.message)

        echoing = asyncio.create_task(echo())
        await client.sync_join(server.name, server.listen_addrs, timeout=TIMEOUT_S)
        # Stop the loop's clock, because a slower machine would count more heartbeats.
        loop = asyncio.get_running_loop()
        now = loop.time()
        with patch.object(loop, "time", lambda: now):
            await count(
                f"cluster request, {setup}",
                lambda: client.request(server.name, "echo", bytes(64), timeout=TIMEOUT_S),
                flush,
            )
        echoing.cancel()


async def blocking_cluster() -> None:
    """Count a blocking node's methods on both nodes, which share one event loop."""
    from heliograph.partisan import BlockingNode, Node

    server = Node("a@127.0.0.1")
    server.register("sink", capacity=100_000)
    server.serve("m", "echo", lambda message: message)
    reading = {"sensor": "boiler-3", "value": 21.5}
    is_paused = threading.Semaphore(0)
    may_resume = threading.Semaphore(0)
    numbers = itertools.count()

    def pause() -> None:
        is_paused.release()
        may_resume.acquire()

    def send(*, ack: bool) -> None:
        # The loop pauses during each round, because the size of a batch would depend on timing.
        position = next(numbers) % CALLS_PER_ROUND
        if position == 0:
            loop.call_soon_threadsafe(pause)
            is_paused.acquire()
        client.send(server.name, "sink", reading, ack=ack)
        if position == CALLS_PER_ROUND - 1:
            may_resume.release()
            call()

    def call() -> None:
        client.call(server.name, "m", "echo", [reading], timeout=TIMEOUT_S)

    # `with Node(...)` would refuse to block this event loop.
    client = BlockingNode(Node("b@127.0.0.1")).__enter__()
    loop = client.run(asyncio.get_running_loop)
    is_running = threading.Event()

    async def run_server() -> None:
        async with server:
            is_running.set()
            await asyncio.Event().wait()

    serving = asyncio.run_coroutine_threadsafe(run_server(), loop)
    is_running.wait()
    client.sync_join(server.name, server.listen_addrs, timeout=TIMEOUT_S)
    client.send(server.name, "sink", reading, ack=True)  # creates the stream
    sys.setswitchinterval(TIMEOUT_S)
    now = loop.time()
    with patch.object(loop, "time", lambda: now):
        await count("blocking cluster send", lambda: send(ack=False))
        await count("blocking cluster send with ack=True", lambda: send(ack=True))
        await count("blocking cluster call", call)
    serving.cancel()
    client.__exit__(None, None, None)


def web_request() -> Callable[[], Awaitable[None]]:
    """Return a function that calls a FastAPI route, which runs a query and logs one line."""
    import fastapi
    import sqlalchemy

    app = fastapi.FastAPI()
    engine = sqlalchemy.create_engine("sqlite://")
    statement = sqlalchemy.text("SELECT :order")
    log = logging.getLogger("shop")
    log.setLevel(logging.INFO)

    @app.get("/orders/{order}")
    async def read(order: int) -> dict[str, int]:
        with engine.connect() as connection:
            number = connection.execute(statement, {"order": order}).scalar_one()
        log.info("looked for order %d", order)
        return {"order": number}

    async def receive() -> dict[str, str]:
        return {"type": "http.request"}

    async def send(message: Mapping[str, Any]) -> None:
        assert message.get("status", 200) == 200, message

    scope = {
        "type": "http",
        "http_version": "1.1",
        "scheme": "http",
        "method": "GET",
        "path": "/orders/1",
        "query_string": b"",
        "headers": [(b"host", b"127.0.0.1")],
        "server": ("127.0.0.1", 8000),
        "client": ("127.0.0.1", 50000),
    }
    return lambda: asyncio.create_task(app(dict(scope), receive, send))


def configure(*, auto_instrument: bool = False) -> Flush:
    from heliograph import otel

    bridge = otel.configure(auto_instrument=auto_instrument, exit_timeout=TIMEOUT_S)

    def flush() -> None:
        result = bridge.flush(TIMEOUT_S)
        assert result.status == "ok", result

    return flush


def tracer_provider() -> TracerProvider:
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.sdk.trace.export import BatchSpanProcessor
    from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

    provider = TracerProvider(shutdown_on_exit=False)
    provider.add_span_processor(BatchSpanProcessor(InMemorySpanExporter()))
    return provider


async def without_handlers() -> None:
    await count_spans("no handlers", heliograph.span)
    await count_catalog_events("no handlers")
    await count_modbus_read("no handlers")
    await count_cluster_request("no handlers")
    heliograph.attach("probe", "probe.tick", lambda *_: None)
    await count("event, 1 handler", lambda: heliograph.execute("probe.tick", {"count": 1}, {}))


async def with_configure() -> None:
    flush = configure()
    await count_spans("configure()", heliograph.span, flush)
    await count_catalog_events("configure()", flush)
    await count_modbus_read("configure()", flush)
    await count_cluster_request("configure()", flush)


async def failing_spans() -> None:
    """Count failures in their own process, whose flushes have no other operation's series."""
    flush = configure()
    reading = heliograph.default().spanning("modboss.read")

    def order() -> None:
        with suppress(ValueError), heliograph.span("probe.order", {"items": 1}):
            raise ValueError("declined")

    def read() -> None:
        with suppress(ValueError), reading(schema="Tank", names=["level"], context={}):
            raise ValueError("unreadable")

    await count("failing span, configure()", order, flush)
    await count("failing catalog span, configure()", read, flush)


def import_metrics_module() -> dict[str, Any]:
    """Return the names in the typed module of `METRICS_CATALOG`."""
    from heliograph._tools.generators import python
    from heliograph.catalog import load_text

    module: dict[str, Any] = {}
    exec(python.render(load_text(METRICS_CATALOG)), module)
    return module


async def metric_events() -> None:
    module = import_metrics_module()
    visited, paid = module["VISITED"], module["PAID"]
    configure()
    assert visited.handlers, "the bridge didn't find the catalog"
    await count("counter, by calling the handle", lambda: visited(method="card"))
    await count("histogram, by calling the handle", lambda: paid(amount=1250, method="card"))
    await count("counter, by execute", lambda: heliograph.execute(visited, {}, {"method": "card"}))
    await count("counter with an enum as a tag", lambda: visited(method=HTTPMethod.GET))
    with heliograph.span("probe.order"):
        await count("counter in a sampled span", lambda: visited(method="card"))
        await count("histogram in a sampled span", lambda: paid(amount=1250, method="card"))


async def without_collector() -> None:
    import numpy as np

    from heliograph import otel

    module = import_metrics_module()
    checkout = module["CHECKOUT"]
    paid = module["PAID"]
    billed = module["BILLED"]
    amount = np.int64(1250)
    otel.configure("none", undeclared="export")

    def time_block() -> None:
        with checkout(method="card"):
            pass

    def time_undeclared_block() -> None:
        with heliograph.span("probe.order", {"items": 1}):
            pass

    await count('timed block, configure("none")', time_block)
    await count('timed block without a catalog, configure("none")', time_undeclared_block)
    await count("histogram of a NumPy value", lambda: paid(amount=amount, method="card"))
    await count('counter of a log event, configure("none")', lambda: billed(method="card"))
    with heliograph.bind(tenant="acme"):
        await count("counter with a bound field", lambda: billed(method="card"))


async def with_instrument() -> None:
    from opentelemetry.sdk.logs import LoggerProvider
    from opentelemetry.sdk.logs.export import BatchLogRecordProcessor, InMemoryLogRecordExporter

    from heliograph import otel

    loggers = LoggerProvider(shutdown_on_exit=False)
    exporter = InMemoryLogRecordExporter()  # type: ignore[no-untyped-call]
    loggers.add_log_record_processor(BatchLogRecordProcessor(exporter))
    otel.instrument(
        tracer_provider=tracer_provider(), logger_provider=loggers, signals=["traces", "logs"]
    )
    await count_spans("instrument()", heliograph.span)
    await count_catalog_events("instrument()")
    await count_modbus_read("instrument()")


async def with_sdk() -> None:
    await count_spans("SDK", sdk_span(tracer_provider()))


async def web_service() -> None:
    flush = configure(auto_instrument=True)
    request = web_request()
    await count("FastAPI request, configure()", request, flush)

    from heliograph import web
    from heliograph.web._history import recorder
    from heliograph.web._page.live_page import _recorders

    def flush_and_write_history() -> None:
        flush()
        [(history, writer)] = _recorders.values()
        writer._write()  # the page has no public flush
        assert not history.trouble, history.trouble

    # Instead of the page's timers, each flush writes one batch and one snapshot of the metrics.
    with patch.multiple(recorder, _WRITE_INTERVAL_S=TIMEOUT_S, _SNAPSHOT_INTERVAL_S=0):
        web.asgi(page=web.Page(directory=Path("page"), token=secrets.token_urlsafe()))
        await count("FastAPI request, live page", request, flush_and_write_history)


async def logging_records() -> None:
    flush = configure(auto_instrument=True)
    log = logging.getLogger("shop.orders")
    with Path(os.devnull).open("w", encoding="utf-8") as sink:  # noqa: ASYNC230 - it never blocks
        logging.basicConfig(stream=sink, level=logging.INFO)

        def write() -> None:
            log.info("looked for order %d", 1, extra={"method": "card"})

        await count("logging record, configure()", write, flush)
        with heliograph.bind(tenant="acme"):
            await count("logging record with a bound field, configure()", write, flush)
        logging.root.handlers.clear()


def charge(frames: int) -> int:
    """Raise from a deep stack, through alternating lines, which a traceback doesn't abbreviate."""
    if frames == 1:
        raise ValueError("declined")
    if frames % 2:
        return charge(frames - 1)
    return 1 + charge(frames - 1)


async def log_lines() -> None:
    """Count records without a handler that prints, whose traceback would hide heliograph's."""
    import structlog

    flush = configure(auto_instrument=True)
    log = logging.getLogger("shop.orders")
    log.setLevel(logging.INFO)
    log.addHandler(logging.NullHandler())
    structured = structlog.wrap_logger(log, [structlog.processors.JSONRenderer()]).bind()
    order_ids = (f"A-{number}" for number in itertools.count(100_000))

    def write_line() -> None:
        log.info("placed order %s with %d items", next(order_ids), 3)

    def write_json() -> None:
        structured.info("order placed", order=next(order_ids), items=3, total=9.5, express=True)

    def write_exception() -> None:
        try:
            charge(29)
        except ValueError:
            log.exception("could not place order %s", next(order_ids))

    await count("log line, configure()", write_line, flush)
    await count("structlog's JSON line, configure()", write_json, flush)
    # Its export isn't counted, because that varies between runs by more than a budget's headroom.
    await count("logged exception with 30 frames, configure()", write_exception)


async def unsampled_spans() -> None:
    from opentelemetry import trace

    os.environ.update(OTEL_TRACES_SAMPLER="parentbased_traceidratio", OTEL_TRACES_SAMPLER_ARG="0")
    checkout = import_metrics_module()["CHECKOUT"]
    configure(auto_instrument=True)
    tracer = trace.get_tracer("shop")

    def declared_span() -> None:
        with checkout(method="card"):
            pass

    def api_span() -> None:
        with tracer.start_as_current_span("checkout", attributes={"method": "card"}):
            pass

    await count("unsampled API span, as a root", api_span)
    with tracer.start_as_current_span("request") as parent:
        assert not parent.is_recording()
        await count("unsampled API span", api_span)
        await count("unsampled declared span and its histogram", declared_span)


GROUPS = {
    "logging": logging_records,
    "log-lines": log_lines,
    "unsampled": unsampled_spans,
    "web": web_service,
    "blocking-cluster": blocking_cluster,
    "blocking-modbus": blocking_modbus,
    "configure": with_configure,
    "failures": failing_spans,
    "instrument": with_instrument,
    "metrics": metric_events,
    "no-collector": without_collector,
    "no-handlers": without_handlers,
    "sdk": with_sdk,
}

if __name__ == "__main__":
    # An editable installation could otherwise take the place of the wheel.
    if not Path(heliograph.__file__).is_relative_to(os.environ["PYTHONPATH"]):
        sys.exit(f"imported {heliograph.__file__}, which is not in {os.environ['PYTHONPATH']}")
    gc.disable()
    if (coroutine := GROUPS[sys.argv[1]]()) is not None:
        asyncio.run(coroutine)
