# SPDX-License-Identifier: Apache-2.0
"""A local VictoriaMetrics server, used to verify which readings a gateway has delivered.

The gateway exports to it over OTLP, and the stored samples are read back through its export API.
The binary comes from the Debian package `victoria-metrics` (trixie or later), which `.ci/run`
installs.
"""

from __future__ import annotations

import json
import shutil
import subprocess
import threading
import urllib.parse
import urllib.request
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Self

from opentelemetry.proto.collector.metrics.v1.metrics_service_pb2 import ExportMetricsServiceRequest

from heliograph.apps._free_ports import reserve_ports
from heliograph.store._inspection import requests

__all__ = ["COMMAND", "Database", "Reading", "buffered_readings"]

COMMAND = "victoria-metrics"
TIMEOUT_S = 300.0

Reading = tuple[str, str, int, float]
"""Device, mapping, time in milliseconds, value."""


class Database:
    """A VictoriaMetrics process that keeps its port and its data across restarts.

    Args:
        directory: Storage directory.
        options: Additional command-line flags, such as `-dedup.minScrapeInterval=1ms`.
    """

    def __init__(self, directory: Path, *options: str) -> None:
        self._directory = directory
        self._options = options
        self._port_reservation = reserve_ports(1)
        [self.port] = self._port_reservation.__enter__()
        self._process: subprocess.Popen[str] | None = None
        self._stderr_reader = threading.Thread()

    @property
    def endpoint(self) -> str:
        """The OTLP base URL, to which an exporter appends `/v1/metrics`."""
        return f"http://127.0.0.1:{self.port}/opentelemetry"

    def start(self) -> None:
        """Start the server and wait until it is listening."""
        assert self._process is None
        command = shutil.which(COMMAND)
        assert command is not None, f"{COMMAND} is not installed"
        self._process = subprocess.Popen(
            [
                command,
                f"-httpListenAddr=127.0.0.1:{self.port}",
                f"-storageDataPath={self._directory}",
                "-retentionPeriod=1y",
                "-search.maxExportSeries=1000000",
                "-memory.allowedBytes=256MB",
                *self._options,
            ],
            stderr=subprocess.PIPE,
            text=True,
        )
        assert self._process.stderr is not None
        lines = []
        for line in self._process.stderr:
            lines.append(line)
            if "started server at" in line:
                break
        else:
            raise RuntimeError(f"{COMMAND} exited during startup: {''.join(lines[-3:])}")
        # Keep draining stderr; otherwise the process blocks once the pipe is full.
        self._stderr_reader = threading.Thread(target=self._process.stderr.read, daemon=True)
        self._stderr_reader.start()

    def stop(self, *, kill: bool = False) -> None:
        """Stop the server. With `kill`, it loses the last seconds of acknowledged data."""
        process, self._process = self._process, None
        if process is not None:
            (process.kill if kill else process.terminate)()
            process.wait(TIMEOUT_S)
            self._stderr_reader.join()
            assert process.stderr is not None
            process.stderr.close()

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *exc: object) -> None:
        self.stop(kill=True)
        self._port_reservation.__exit__(None, None, None)

    def _get(self, path: str, **arguments: str) -> Any:
        query = urllib.parse.urlencode(arguments)
        url = f"http://127.0.0.1:{self.port}{path}?{query}"
        return urllib.request.urlopen(url, timeout=TIMEOUT_S)

    def rows(self) -> int:
        """Return the number of samples ingested since the last start, including duplicates."""
        with self._get("/metrics") as response:
            for line in response:
                name, _, value = line.decode().rpartition(" ")
                if name == 'vm_rows_inserted_total{type="opentelemetry"}':
                    return int(float(value))
        return 0

    def series(self, name: str = "gateway.device.value") -> Iterator[dict[str, Any]]:
        """Yield each series of a metric as a dict of `metric`, `timestamps` and `values`."""
        # Flush so that recent samples are visible. This doesn't wait for a flush in progress.
        self._get("/internal/force_flush").close()
        match = f'{{__name__="{name}"}}'
        with self._get("/api/v1/export", **{"match[]": match, "reduce_mem_usage": "1"}) as response:
            for line in response:
                yield json.loads(line)

    def readings(self) -> Counter[Reading]:
        """Return how many times each reading is stored. The latest may not be visible yet."""
        counts: Counter[Reading] = Counter()
        for each in self.series():
            labels = each["metric"]
            device, mapping = labels["gateway.device.name"], labels["gateway.device.mapping"]
            for time, value in zip(each["timestamps"], each["values"], strict=True):
                counts[device, mapping, time, value] += 1
        return counts


def buffered_readings(directory: Path, journal: Path | None = None) -> Counter[Reading]:
    """Return the readings that a stopped gateway has left in its disk buffer."""
    counts: Counter[Reading] = Counter()
    for request in requests(directory, "metrics", journal):
        counts.update(_readings(ExportMetricsServiceRequest.FromString(request)))
    return counts


def _readings(request: ExportMetricsServiceRequest) -> Iterator[Reading]:
    for resource in request.resource_metrics:
        for scope in resource.scope_metrics:
            for metric in scope.metrics:
                if metric.name == "gateway.device.value":
                    for point in metric.gauge.data_points:
                        labels = {each.key: each.value.string_value for each in point.attributes}
                        device = labels["gateway.device.name"]
                        mapping = labels["gateway.device.mapping"]
                        yield device, mapping, point.time_unix_nano // 10**6, point.as_double
