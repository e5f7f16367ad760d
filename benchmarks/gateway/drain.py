# SPDX-License-Identifier: Apache-2.0
"""Measure how fast a gateway drains a backlog, and how much that delays live readings.

`python -m benchmarks.gateway.drain [--backlog 4000000]` fills a disk buffer as if an earlier
process had exited during an outage. A gateway then takes over that backlog while it polls 100
devices with 40 registers once per second. It exports to VictoriaMetrics through a proxy that
records when each request is acknowledged. The latency of a reading is the time from its timestamp
to that acknowledgment. The exit status is 1 if the p99 latency of live readings is too high or the
backlog drains too slowly.
"""

from __future__ import annotations

import argparse
import gzip
import http.client
import struct
import tempfile
import threading
import time
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from statistics import quantiles

from opentelemetry.proto.collector.metrics.v1.metrics_service_pb2 import ExportMetricsServiceRequest

from benchmarks.gateway.database import Database
from benchmarks.gateway.parts import leave_nothing_behind
from benchmarks.gateway.rig import Rig
from heliograph import Telemetry, otel
from heliograph.apps.gateway import _events as events

__all__ = ["main"]

DEVICES, VALUES = 100, 40
# The minimum rate, in readings per second, drains a 12-hour backlog within one hour.
MAX_P99_LATENCY_S, MIN_DRAIN_RATE = 1.0, 12 * DEVICES * VALUES
RECORD_HEADER = struct.Struct("<QI")  # acknowledgment time in nanoseconds, body size


class ProxiedDatabase(Database):
    """A database behind a proxy that records each acknowledged request and its time."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder / "database")
        self._request_log = folder / "notes"
        self._lock = threading.Lock()
        database = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"
            disable_nagle_algorithm = True

            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers["Content-Length"]))
                status, content = database.forward(self.path, body, dict(self.headers))
                self.send_response(status)
                self.send_header("Content-Length", str(len(content)))
                self.end_headers()
                self.wfile.write(content)

            def log_message(self, *arguments: object) -> None:
                """Suppress the access log."""

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        threading.Thread(target=self._server.serve_forever, daemon=True).start()

    @property
    def endpoint(self) -> str:
        """The OTLP endpoint of the proxy."""
        return f"http://127.0.0.1:{self._server.server_port}/opentelemetry"

    def forward(self, path: str, body: bytes, headers: dict[str, str]) -> tuple[int, bytes]:
        """Forward a request to the database, and return the response's status and body."""
        connection = http.client.HTTPConnection("127.0.0.1", self.port)
        try:
            connection.request("POST", path, body, headers)
            response = connection.getresponse()
            status, content = response.status, response.read()
        except OSError:  # the database is unreachable
            return 503, b""
        finally:
            connection.close()
        if status == 200:
            with self._lock, self._request_log.open("ab") as file:
                file.write(RECORD_HEADER.pack(time.time_ns(), len(body)) + body)
        return status, content

    def acknowledged(self) -> Iterator[tuple[int, int]]:
        """Yield the acknowledgment time and the timestamp of each reading, in nanoseconds."""
        with self._request_log.open("rb") as file:
            while head := file.read(RECORD_HEADER.size):
                at, size = RECORD_HEADER.unpack(head)
                body = file.read(size)
                if body.startswith(b"\x1f\x8b"):
                    body = gzip.decompress(body)
                for taken in timestamps(ExportMetricsServiceRequest.FromString(body)):
                    yield at, taken


def timestamps(request: ExportMetricsServiceRequest) -> Iterator[int]:
    """Yield the timestamps of the readings in a request, in nanoseconds."""
    for resource in request.resource_metrics:
        for scope in resource.scope_metrics:
            for metric in scope.metrics:
                if metric.name == "gateway.device.value":
                    yield from (point.time_unix_nano for point in metric.gauge.data_points)


def fill(endpoint: str, folder: Path, count: int, until: int) -> None:
    """Leave `count` readings in a disk buffer, with timestamps before `until` (nanoseconds)."""
    telemetry = Telemetry()
    bridge = otel.configure(
        endpoint,
        disk_buffer=folder,
        telemetry=telemetry,
        signals=["metrics"],
        service_name="gateway",
    )
    series = [
        {"device": f"old-{device:03}", "mapping": f"value_{value:02}", "unit": "Cel"}
        for device in range(DEVICES)
        for value in range(VALUES)
    ]
    for left in range(count // len(series), 0, -1):
        taken = {"value": left % 1000 / 10, "system_time": until - left * 10**9}
        for metadata in series:
            telemetry.execute(events.DEVICE_VALUE.name, taken, metadata)
    bridge.shutdown()


def measure(backlog: int, settle: float) -> tuple[list[float], float, int]:
    """Drain `backlog` readings, then let the gateway run for another `settle` seconds.

    Returns:
        The latencies of the live readings taken during the drain and the duration of the drain,
        both in seconds, and the number of backlog readings that were acknowledged.
    """
    with tempfile.TemporaryDirectory(prefix="heliograph-drain-") as name:
        folder = Path(name)
        database = ProxiedDatabase(folder)
        fill(database.endpoint, folder / "gateway.kept", backlog, time.time_ns())
        with Rig(folder, DEVICES, 1.0, database=database) as rig:
            database.start()
            rig.start()
            began = time.time_ns()
            rig.wait(
                lambda: rig.state()["export"]["metrics"]["queued"] < 2 * DEVICES * VALUES,
                "the backlog is drained",
                progress=database.rows,
            )
            time.sleep(settle)
            rig.end()
        found = list(database.acknowledged())
    old = [at for at, taken in found if taken < began]
    end = max(old)
    live = [(at - taken) / 1e9 for at, taken in found if began <= taken < end]
    return live, (end - began) / 1e9, len(old)


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark, print the results and return the exit status."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.gateway.drain", description=__doc__)
    parser.add_argument("--backlog", type=int, default=4_000_000, help="readings; default: 4000000")
    options = parser.parse_args(arguments)
    leave_nothing_behind()
    live, seconds, old = measure(options.backlog, 2.0)
    speed = old / seconds
    percentiles = quantiles(live, n=100)
    print(f"drained a backlog of {old:,} readings in {seconds:.1f} s ({speed:,.0f} per second)")
    print(f"latency of {len(live):,} live readings during the drain, in seconds:")
    print(f"p50 {percentiles[49]:.2f}, p99 {percentiles[98]:.2f}, max {max(live):.2f}")
    return int(speed < MIN_DRAIN_RATE or percentiles[98] > MAX_P99_LATENCY_S)


if __name__ == "__main__":
    raise SystemExit(main())
