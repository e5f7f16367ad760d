# SPDX-License-Identifier: Apache-2.0
"""Measure the effects of a collector outage: `python -m benchmarks.otel.outage [SECONDS]`.

The script runs three scenarios against local sockets:

1. An application emits 1,000 spans per second while its collector stops for SECONDS (default: 10)
   and then restarts. The script reports the cost per span, the recovery time and the dropped spans.
2. The collector accepts connections but never responds. The script times a flush, a shutdown and
   the exit of a process.
3. The collector refuses connections. The script times a flush of the SDK's OTLP exporter and a
   flush of heliograph's.
"""

from __future__ import annotations

import socket
import statistics
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor

import heliograph
from heliograph import otel

SPANS_PER_SECOND = 1000
CATALOGS = ["modboss", "heliograph"]
EXIT_SCRIPT = """
import sys, time
import heliograph
from heliograph import otel
otel.configure(sys.argv[1], catalogs=["modboss", "heliograph"])
for _ in range(1000):
    with heliograph.span("modboss.read", {"schema": "pump", "names": ["a"]}):
        pass
print(time.monotonic(), flush=True)
"""


class Collector:
    """An OTLP/HTTP server that counts spans and can be restarted on the same port."""

    def __init__(self) -> None:
        self.spans = 0
        self.port = 0

    @contextmanager
    def listening(self) -> Iterator[None]:
        collector = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers["content-length"]))
                if self.path.endswith("traces"):
                    request = ExportTraceServiceRequest.FromString(body)
                    collector.spans += sum(
                        len(scope.spans)
                        for resource in request.resource_spans
                        for scope in resource.scope_spans
                    )
                self.send_response(200)
                self.send_header("content-length", "0")
                self.end_headers()
                open_connections.add(self.connection)

            def log_message(self, *args: Any) -> None:
                pass

        class Server(ThreadingHTTPServer):
            daemon_threads = True
            block_on_close = False

            def handle_error(self, *args: Any) -> None:
                pass

        open_connections: set[socket.socket] = set()
        server = Server(("127.0.0.1", self.port), Handler)
        self.port = server.server_port
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()
            server.server_close()
            for connection in open_connections:
                with suppress(OSError):
                    connection.shutdown(socket.SHUT_RDWR)


def emit_spans(seconds: float) -> tuple[int, float]:
    """Emit spans at a fixed rate, and return their count and median cost in nanoseconds."""
    times: list[int] = []
    began = time.monotonic()
    while (now := time.monotonic()) - began < seconds:
        for _ in range(int((now - began) * SPANS_PER_SECOND) - len(times)):
            started = time.perf_counter_ns()
            with heliograph.span("modboss.read", {"schema": "pump", "names": ["a"]}):
                pass
            times.append(time.perf_counter_ns() - started)
        time.sleep(0.001)
    return len(times), statistics.median(times)


def print_outage(seconds: float) -> None:
    collector = Collector()
    with collector.listening():
        bridge = otel.configure(f"http://127.0.0.1:{collector.port}", catalogs=CATALOGS)
        before, up = emit_spans(3)
        bridge.flush(10)
        delivered = collector.spans
    outage_start = time.monotonic()
    during, down_ns = emit_spans(seconds)
    state = bridge.health().signals["traces"]
    with collector.listening():
        outage_end = time.monotonic()
        while collector.spans == delivered:
            time.sleep(0.01)
        resumed = time.monotonic() - outage_end
        after, _ = emit_spans(2)
        result = bridge.flush(10)
    final = bridge.health().signals["traces"]
    bridge.shutdown()
    print(f"outage                                  {outage_end - outage_start:8.1f} s")
    print(f"time per span, collector up / down      {up / 1000:8.1f} / {down_ns / 1000:.1f} µs")
    print(f"spans before / during / after           {before:8} / {during} / {after}")
    print(f"queued when the collector came back     {state.queued:8}")
    print(f"dropped, by reason                      {dict(final.dropped)}")
    print(f"export resumed automatically after      {resumed:8.1f} s")
    print(f"delivered after the outage              {collector.spans - delivered:8}")
    total = before + during + after
    print(f"emitted = delivered + dropped           {total} = {collector.spans} + ", end="")
    print(f"{sum(final.dropped.values())}, flush: {result.status}")


def print_hanging() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listening:
        endpoint = f"http://127.0.0.1:{listening.getsockname()[1]}"
        bridge = otel.configure(endpoint, catalogs=CATALOGS)
        emit_spans(0.5)
        began = time.monotonic()
        status = bridge.flush(1.0).status
        flushed = time.monotonic()
        ended = bridge.shutdown(1.0)
        shut = time.monotonic()
        print(f"hanging: flush(1.0) took                {flushed - began:8.3f} s, {status}")
        dropped = ended.dropped["traces"]
        print(f"hanging: shutdown(1.0) took             {shut - flushed:8.3f} s, dropped {dropped}")
        child = subprocess.run(
            [sys.executable, "-c", EXIT_SCRIPT, endpoint],
            check=True,
            capture_output=True,
            text=True,
        )
        exit_time = time.monotonic() - float(child.stdout)
        print(f"hanging: the process exited in          {exit_time:8.3f} s")


def print_sdk() -> None:
    provider = TracerProvider()
    with socket.create_server(("127.0.0.1", 0)) as listening:
        endpoint = f"http://127.0.0.1:{listening.getsockname()[1]}/v1/traces"
    provider.add_span_processor(BatchSpanProcessor(OTLPSpanExporter(endpoint)))
    with provider.get_tracer("benchmark").start_as_current_span("modboss.read"):
        pass
    began = time.monotonic()
    flushed = provider.force_flush(2000)
    print(f"refusing: force_flush(2000) of the SDK  {time.monotonic() - began:8.3f} s, {flushed}")
    bridge = otel.configure(endpoint.removesuffix("/v1/traces"), catalogs=CATALOGS)
    with heliograph.span("modboss.read", {"schema": "pump", "names": ["a"]}):
        pass
    began = time.monotonic()
    status = bridge.flush(2.0).status
    print(f"refusing: flush(2.0)                    {time.monotonic() - began:8.3f} s, {status}")
    bridge.shutdown(1.0)


if __name__ == "__main__":
    print_outage(float(sys.argv[1]) if len(sys.argv) > 1 else 10.0)
    print_hanging()
    print_sdk()
