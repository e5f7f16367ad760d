# SPDX-License-Identifier: Apache-2.0
"""VictoriaMetrics as the far end: a database that says which readings it has.

It is Debian's package `victoria-metrics`, from trixie on; `.ci/run` installs it.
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

from heliograph.apps.free_ports import reserve_ports
from heliograph.store.inspection import requests

__all__ = ["COMMAND", "Database", "Reading", "kept"]

COMMAND = "victoria-metrics"
PATIENCE = 300.0

Reading = tuple[str, str, int, float]
"""Device, mapping, time in milliseconds, value."""


class Database:
    """Takes metrics over OTLP at a port of its own; may be away, and comes back with its data.

    Args:
        folder: Where it keeps them.
        options: More of its command's flags, such as `-dedup.minScrapeInterval=1ms`.
    """

    def __init__(self, folder: Path, *options: str) -> None:
        self._folder = folder
        self._options = options
        self._kept = reserve_ports(1)
        [self.port] = self._kept.__enter__()
        self._process: subprocess.Popen[str] | None = None
        self._reading = threading.Thread()

    @property
    def endpoint(self) -> str:
        """What an exporter is told; `/v1/metrics` is added to it."""
        return f"http://127.0.0.1:{self.port}/opentelemetry"

    def start(self) -> None:
        """Start it, and wait until it listens."""
        assert self._process is None
        command = shutil.which(COMMAND)
        assert command is not None, f"{COMMAND} is not installed"
        self._process = subprocess.Popen(
            [
                command,
                f"-httpListenAddr=127.0.0.1:{self.port}",
                f"-storageDataPath={self._folder}",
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
            raise RuntimeError(f"{COMMAND} has ended: {''.join(lines[-3:])}")
        # It would stop one day if its lines were not read.
        self._reading = threading.Thread(target=self._process.stderr.read, daemon=True)
        self._reading.start()

    def stop(self, *, kill: bool = False) -> None:
        """Be away; killed, it loses what it confirmed in the last seconds."""
        process, self._process = self._process, None
        if process is not None:
            (process.kill if kill else process.terminate)()
            process.wait(PATIENCE)
            self._reading.join()
            assert process.stderr is not None
            process.stderr.close()

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *exc: object) -> None:
        self.stop(kill=True)
        self._kept.__exit__(None, None, None)

    def _ask(self, path: str, **arguments: str) -> Any:
        query = urllib.parse.urlencode(arguments)
        url = f"http://127.0.0.1:{self.port}{path}?{query}"
        return urllib.request.urlopen(url, timeout=PATIENCE)

    def rows(self) -> int:
        """How many readings it has taken since it started, repeated ones included."""
        with self._ask("/metrics") as answer:
            for line in answer:
                name, _, value = line.decode().rpartition(" ")
                if name == 'vm_rows_inserted_total{type="opentelemetry"}':
                    return int(float(value))
        return 0

    def series(self, name: str = "gateway.device.value") -> Iterator[dict[str, Any]]:
        """Each series of a metric as it exports it: `metric`, `timestamps` and `values`."""
        # Else the last seconds are not seen yet. It does not wait for a flush that is under way.
        self._ask("/internal/force_flush").close()
        match = f'{{__name__="{name}"}}'
        with self._ask("/api/v1/export", **{"match[]": match, "reduce_mem_usage": "1"}) as answer:
            for line in answer:
                yield json.loads(line)

    def readings(self) -> Counter[Reading]:
        """How often queries find each reading of a device; the latest ones may follow later."""
        found: Counter[Reading] = Counter()
        for each in self.series():
            labels = each["metric"]
            device, mapping = labels["gateway.device.name"], labels["gateway.device.mapping"]
            for time, value in zip(each["timestamps"], each["values"], strict=True):
                found[device, mapping, time, value] += 1
        return found


def kept(folder: Path, journal: Path | None = None) -> Counter[Reading]:
    """The readings that a gateway which has ended has left in its folder."""
    found: Counter[Reading] = Counter()
    for request in requests(folder, "metrics", journal):
        found.update(_readings(ExportMetricsServiceRequest.FromString(request)))
    return found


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
