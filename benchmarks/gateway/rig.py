# SPDX-License-Identifier: Apache-2.0
"""A test rig: a gateway process that polls simulated devices and exports to VictoriaMetrics.

The caller stops and restarts the gateway and the database to simulate failures. The gateway logs
every reading to a file that survives SIGKILL, and `Rig.find` compares that log with the contents
of the database and the disk buffer.
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import time
import urllib.request
from collections import Counter
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple, Self

from benchmarks.gateway.database import Database, buffered_readings
from benchmarks.gateway.load import MAPPINGS, ROOT, plant
from benchmarks.gateway.reading_log import read_log
from heliograph.apps._free_ports import reserve_ports

if TYPE_CHECKING:
    from benchmarks.gateway.database import Reading

__all__ = ["PATIENCE", "ReadingCounts", "Rig"]

# Default timeout in seconds. It is generous because startup can take minutes on a busy machine.
PATIENCE = 600.0


class ReadingCounts(NamedTuple):
    """Where each reading is after the gateway has stopped.

    Attributes:
        taken: How many times the gateway reported each reading, across all restarts.
        stored: How many times each reading is stored in the database.
        waiting: How many times each reading remains in the disk buffer.
    """

    taken: Counter[Reading]
    stored: Counter[Reading]
    waiting: Counter[Reading]

    @property
    def missing(self) -> Counter[Reading]:
        """The readings that are in neither the database nor the disk buffer."""
        return self.taken - self.stored - self.waiting


class Rig:
    """A gateway that logs every reading, with simulated devices and a database.

    The devices run for the duration of the `with` block. The caller starts and stops the gateway
    and the database.

    Args:
        folder: Directory for all files.
        devices: Number of devices.
        every: Polling interval, in seconds.
        disk_buffer: The `disk_buffer` section of the gateway's configuration.
        mappings: Number of values per device.
        interval: Export interval of the gateway's own metrics, in seconds.
        database: Database to export to. By default, one is created in `folder`.
    """

    def __init__(
        self,
        folder: Path,
        devices: int,
        every: float,
        disk_buffer: Mapping[str, Any] | bool = True,
        mappings: int = MAPPINGS,
        interval: float = 10.0,
        database: Database | None = None,
    ) -> None:
        self.folder = folder
        # Deduplication is off, so a resent reading is stored again and can be compared.
        self.database = database or Database(folder / "database")
        self.gateway: subprocess.Popen[str] | None = None
        self.log = folder / "gateway.log"
        self._reading_log = folder / "taken"
        self._devices, self._every, self._mappings = devices, every, mappings
        self._disk_buffer = disk_buffer
        self._interval = interval
        self._stack = ExitStack()

    def __enter__(self) -> Self:
        [self.port] = self._stack.enter_context(reserve_ports(1))
        ports = self._stack.enter_context(plant(self._devices))
        self._write_config(ports)
        return self

    def __exit__(self, *exc: object) -> None:
        self.end(signal.SIGKILL)
        self.database.stop(kill=True)
        self._stack.close()

    def _write_config(self, ports: list[str]) -> None:
        mappings = {
            f"value_{number:02}": {"address": number, "codec": "int16", "scale": 0.1, "unit": "Cel"}
            for number in range(self._mappings)
        }
        schema = {"schema": "Meter", "holding_registers": mappings}
        (self.folder / "meter.yaml").write_text(json.dumps(schema), encoding="utf-8")
        document = {
            "devices": {
                f"meter-{number:03}": {
                    "address": f"tcp://127.0.0.1:{port}",
                    "schema": "meter.yaml",
                    "groups": {"default": {"every": self._every}},
                }
                for number, port in enumerate(ports)
            },
            "otlp": {"endpoint": self.database.endpoint, "metric_interval": self._interval},
            "disk_buffer": self._disk_buffer,
            "health": f"127.0.0.1:{self.port}",
            "handlers": [
                {
                    "id": "reading_log",
                    "events": "gateway.device.value",
                    "handler": "benchmarks.gateway.reading_log:record",
                    "config": {"file": str(self._reading_log)},
                }
            ],
        }
        (self.folder / "gateway.yaml").write_text(json.dumps(document), encoding="utf-8")

    # -- The gateway ------------------------------------------------------------------------------

    def start(self) -> None:
        """Start the gateway and wait for its first reading."""
        assert self.gateway is None
        before = self._reading_log_size()
        environment = {key: text for key, text in os.environ.items() if not key.startswith("OTEL_")}
        # The database only accepts metrics.
        metrics_only = {"OTEL_TRACES_EXPORTER": "none", "OTEL_LOGS_EXPORTER": "none"}
        with self.log.open("ab") as log:
            self.gateway = subprocess.Popen(
                [sys.executable, "-m", "heliograph", "gateway", str(self.folder / "gateway.yaml")],
                stdout=log,
                stderr=log,
                text=True,
                env={**environment, **metrics_only, "PYTHONPATH": str(ROOT)},
            )
        gateway = self.gateway
        self.wait(
            lambda: self._reading_log_size() > before or gateway.poll() is not None,
            "the first reading",
        )
        assert gateway.poll() is None, f"the gateway exited: {self.log.read_text()[-2000:]}"

    def _reading_log_size(self) -> int:
        return self._reading_log.stat().st_size if self._reading_log.exists() else 0

    def end(self, number: int = signal.SIGTERM) -> None:
        """Send the signal `number` to the gateway and wait for it to exit."""
        gateway, self.gateway = self.gateway, None
        if gateway is not None:
            gateway.send_signal(number)
            gateway.wait(PATIENCE)

    def state(self) -> dict[str, Any]:
        """Return the gateway's `/health` response, or an empty dict if the request fails."""
        try:
            url = f"http://127.0.0.1:{self.port}/health"
            with urllib.request.urlopen(url, timeout=5) as response:
                found: dict[str, Any] = json.load(response)
                return found
        except OSError, ValueError:
            return {}

    def reported(self) -> int:
        """Return the number of readings that the gateway has reported, across all restarts."""
        return self._reading_log.read_bytes().count(b"\n") if self._reading_log.exists() else 0

    def taken(self) -> Counter[Reading]:
        """Return how many times the gateway has reported each reading, across all restarts."""
        return read_log(self._reading_log) if self._reading_log.exists() else Counter()

    def waiting(self) -> Counter[Reading]:
        """Return the readings in the disk buffer. The gateway must be stopped."""
        if isinstance(self._disk_buffer, bool):
            return buffered_readings(self.folder / "gateway.kept")
        return buffered_readings(
            self.folder / self._disk_buffer["directory"], self.folder / self._disk_buffer["journal"]
        )

    def find(self) -> ReadingCounts:
        """Locate every reading. The gateway must be stopped.

        VictoriaMetrics acknowledges a sample before queries can see it, and the delay can reach
        several seconds on a busy machine. The query is therefore repeated until no reading is
        missing, for up to three minutes.
        """
        taken, waiting = self.taken(), self.waiting()
        end = time.monotonic() + 180
        while True:
            found = ReadingCounts(taken, self.database.readings(), waiting)
            if not found.missing or time.monotonic() > end:
                return found
            time.sleep(0.5)

    def wait(
        self,
        until: Callable[[], bool],
        what: str,
        patience: float = PATIENCE,
        progress: Callable[[], object] = lambda: None,
    ) -> None:
        """Poll until a condition is true.

        Args:
            until: The condition.
            what: Description of the condition, for the error message.
            patience: Timeout, in seconds.
            progress: The timeout resets whenever the return value of this function changes.

        Raises:
            AssertionError: The timeout expired.
        """
        end, state = time.monotonic() + patience, progress()
        while not until():
            if (now := progress()) != state:
                end, state = time.monotonic() + patience, now
            assert time.monotonic() < end, f"timed out: {what}; {self.log.read_text()[-2000:]}"
            time.sleep(0.1)
