# SPDX-License-Identifier: Apache-2.0
"""An event handler that records what a gateway does during the soak test.

Poll cycles and alarms are appended to `RUN.lines` with one unbuffered write each, so the log is
complete even after SIGKILL. Event counts and the number of asyncio tasks are written to
`RUN.counts` four times per second and at shutdown. `RUN` is the environment variable `SOAK_RUN`.
Timestamps use the monotonic clock, which all processes on a machine share.
"""

from __future__ import annotations

import asyncio
import json
import os
import threading
import time
from collections import Counter
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from heliograph import Ok

__all__ = ["record"]

_SNAPSHOT_INTERVAL_S = 0.25


class EventRecorder:
    """Records the events of one process."""

    def __init__(self, directory: Path) -> None:
        self.counts: Counter[str] = Counter()
        self._loop = asyncio.get_running_loop()
        name = os.environ["SOAK_RUN"]
        self._log = os.open(directory / f"{name}.lines", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
        self._snapshot_path = directory / f"{name}.counts"
        self._snapshot_lock = threading.Lock()
        threading.Thread(target=self._write_snapshots, daemon=True).start()

    def write_line(self, *fields: object) -> None:
        """Append a timestamped JSON line to the log."""
        os.write(self._log, (json.dumps([time.monotonic(), *fields]) + "\n").encode())

    def write_snapshot(self) -> None:
        """Write the current event counts and task count."""
        with self._snapshot_lock:
            temporary = self._snapshot_path.with_suffix(".new")
            snapshot = {
                "tasks": len(asyncio.all_tasks(self._loop)),
                "events": dict(self.counts.copy()),
            }
            temporary.write_text(json.dumps(snapshot), encoding="utf-8")
            temporary.replace(self._snapshot_path)  # atomic, so readers never see a partial file

    def _write_snapshots(self) -> None:
        while True:
            time.sleep(_SNAPSHOT_INTERVAL_S)
            self.write_snapshot()


_recorders: list[EventRecorder] = []


def record(
    event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any], config: Any
) -> None:
    """Record an event in the directory `config["folder"]`."""
    if not _recorders:
        _recorders.append(EventRecorder(Path(config["folder"])))
    recorder = _recorders[0]
    recorder.counts[event] += 1
    match event:
        case "modboss.poll.cycle":
            since_due = (measurements["lag"] + measurements["cycle_time"]) / 1e9
            ok = isinstance(metadata["outcome"], Ok)
            recorder.write_line("cycle", metadata["device"], ok, since_due)
        case "gateway.alarm.raised" | "gateway.alarm.cleared":
            key = [metadata[name] for name in ("device", "mapping", "side")]
            recorder.write_line("alarm", metadata["gateway"], metadata["told_by"], key, event[14:])
        case "gateway.stopped":
            recorder.write_snapshot()
