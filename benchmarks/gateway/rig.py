# SPDX-License-Identifier: Apache-2.0
"""A gateway with a database behind it, both of which a test or a demonstration may take away."""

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

from benchmarks.gateway.database import Database, kept
from benchmarks.gateway.load import MAPPINGS, ROOT, plant
from benchmarks.gateway.tally import noted
from heliograph.apps.free_ports import reserve_ports

if TYPE_CHECKING:
    from benchmarks.gateway.database import Reading

__all__ = ["PATIENCE", "Found", "Rig"]

# Seconds in which something must have happened: a busy machine may need minutes for a start.
PATIENCE = 600.0


class Found(NamedTuple):
    """Where the readings are once the gateway has ended.

    Attributes:
        taken: How often the gateway has reported each one, in all its lives.
        there: How often the database has it.
        waiting: How often the gateway has left it on the disk for its next life.
    """

    taken: Counter[Reading]
    there: Counter[Reading]
    waiting: Counter[Reading]

    @property
    def missing(self) -> Counter[Reading]:
        """The readings that are nowhere."""
        return self.taken - self.there - self.waiting


class Rig:
    """A gateway that notes each reading, devices that answer at once, and a database.

    The gateway and the database are started and ended by the user; the devices are always there.

    Args:
        folder: For all files.
        devices: How many.
        every: Seconds between two readings of a device.
        keep: The section `keep` of the gateway's file.
        mappings: Values of a device.
        interval: Seconds between two exports of the gateway's own metrics.
        database: The database, if it is not one in the folder.
    """

    def __init__(
        self,
        folder: Path,
        devices: int,
        every: float,
        keep: Mapping[str, Any] | bool = True,
        mappings: int = MAPPINGS,
        interval: float = 10.0,
        database: Database | None = None,
    ) -> None:
        self.folder = folder
        # It keeps a reading that comes twice as often as it comes: each one has to be the same.
        self.database = database or Database(folder / "database")
        self.gateway: subprocess.Popen[str] | None = None
        self.log = folder / "gateway.log"
        self._tally = folder / "taken"
        self._devices, self._every, self._mappings = devices, every, mappings
        self._keep = keep
        self._interval = interval
        self._stack = ExitStack()

    def __enter__(self) -> Self:
        [self.port] = self._stack.enter_context(reserve_ports(1))
        ports = self._stack.enter_context(plant(self._devices))
        self._write(ports)
        return self

    def __exit__(self, *exc: object) -> None:
        self.end(signal.SIGKILL)
        self.database.stop(kill=True)
        self._stack.close()

    def _write(self, ports: list[str]) -> None:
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
            "keep": self._keep,
            "health": f"127.0.0.1:{self.port}",
            "handlers": [
                {
                    "id": "tally",
                    "events": "gateway.device.value",
                    "handler": "benchmarks.gateway.tally:note",
                    "config": {"file": str(self._tally)},
                }
            ],
        }
        (self.folder / "gateway.yaml").write_text(json.dumps(document), encoding="utf-8")

    # -- The gateway ------------------------------------------------------------------------------

    def start(self) -> None:
        """Start the gateway, and wait until it reads devices."""
        assert self.gateway is None
        before = self._noted()
        environment = {key: text for key, text in os.environ.items() if not key.startswith("OTEL_")}
        # The database takes metrics alone.
        none = {"OTEL_TRACES_EXPORTER": "none", "OTEL_LOGS_EXPORTER": "none"}
        with self.log.open("ab") as log:
            self.gateway = subprocess.Popen(
                [sys.executable, "-m", "heliograph", "gateway", str(self.folder / "gateway.yaml")],
                stdout=log,
                stderr=log,
                text=True,
                env={**environment, **none, "PYTHONPATH": str(ROOT)},
            )
        gateway = self.gateway
        self.wait(lambda: self._noted() > before or gateway.poll() is not None, "it reads devices")
        assert gateway.poll() is None, f"the gateway has ended; {self.log.read_text()[-2000:]}"

    def _noted(self) -> int:
        return self._tally.stat().st_size if self._tally.exists() else 0

    def end(self, number: int = signal.SIGTERM) -> None:
        """End the gateway, by a signal."""
        gateway, self.gateway = self.gateway, None
        if gateway is not None:
            gateway.send_signal(number)
            gateway.wait(PATIENCE)

    def state(self) -> dict[str, Any]:
        """What the gateway says at `/readyz`; nothing if it does not answer."""
        try:
            url = f"http://127.0.0.1:{self.port}/health"
            with urllib.request.urlopen(url, timeout=5) as answer:
                found: dict[str, Any] = json.load(answer)
                return found
        except (OSError, ValueError):
            return {}

    def reported(self) -> int:
        """How many readings the gateway has reported, in all its lives."""
        return self._tally.read_bytes().count(b"\n") if self._tally.exists() else 0

    def taken(self) -> Counter[Reading]:
        """How often the gateway has reported each reading, in all its lives."""
        return noted(self._tally) if self._tally.exists() else Counter()

    def waiting(self) -> Counter[Reading]:
        """The readings that the gateway has left for its next life, once it has ended."""
        if isinstance(self._keep, bool):
            return kept(self.folder / "gateway.kept")
        return kept(self.folder / self._keep["folder"], self.folder / self._keep["journal"])

    def find(self) -> Found:
        """Look for each reading, once the gateway has ended.

        The database confirms a reading some time before a query finds it: while it rearranges its
        latest data, queries pass them over, on a busy machine for seconds. So this looks again
        until no reading is missing, for three minutes at most.
        """
        taken, waiting = self.taken(), self.waiting()
        end = time.monotonic() + 180
        while True:
            found = Found(taken, self.database.readings(), waiting)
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
        """Look again and again until something is true.

        Args:
            until: Says whether it is.
            what: Describes it.
            patience: Seconds until it must be.
            progress: If what this returns changes, they begin anew.

        Raises:
            AssertionError: It is not, in time.
        """
        end, state = time.monotonic() + patience, progress()
        while not until():
            if (now := progress()) != state:
                end, state = time.monotonic() + patience, now
            assert time.monotonic() < end, f"{what}; {self.log.read_text()[-2000:]}"
            time.sleep(0.1)
