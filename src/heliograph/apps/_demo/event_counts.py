# SPDX-License-Identifier: Apache-2.0
"""A handler that counts events in a gateway's process.

The counts are written to a file periodically, so that they survive if the gateway is killed.
"""

from __future__ import annotations

import atexit
import json
import threading
from collections import Counter
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

_WRITE_INTERVAL_S: Final = 0.25


class _EventCounter:
    """The counts of this process, and the thread that saves them."""

    def __init__(self) -> None:
        self._counts: Counter[str] = Counter()
        self._start_lock: threading.Lock = threading.Lock()
        self._stopping: threading.Event = threading.Event()
        self._writer: threading.Thread | None = None

    def add(self, event: str, file: str) -> None:
        if self._writer is None:
            self._start_writer(Path(file))
        self._counts[event] += 1

    def _start_writer(self, file: Path) -> None:
        with self._start_lock:
            if self._writer is None:
                self._writer = threading.Thread(target=self._write, args=(file,), daemon=True)
                self._writer.start()
                atexit.register(self._stop_writer, self._writer)

    def _stop_writer(self, writer: threading.Thread) -> None:
        self._stopping.set()
        writer.join()

    def _write(self, file: Path) -> None:
        """Save the counts periodically, and once more at exit."""
        temporary = file.with_suffix(".new")
        stopping = False
        while not stopping:
            stopping = self._stopping.wait(_WRITE_INTERVAL_S)
            temporary.write_text(json.dumps(self._counts.copy()), encoding="utf-8")
            temporary.replace(file)  # atomic, so that readers never see a partial file


_counter: Final = _EventCounter()


def count(
    event: str, _measurements: Mapping[str, Any], _metadata: Mapping[str, Any], config: Any
) -> None:
    """Count an event. The counts are written to `config["file"]`."""
    _counter.add(event, config["file"])


def read(file: Path) -> Counter[str]:
    """Read the counts from a file, which may not exist yet."""
    try:
        return Counter(json.loads(file.read_text(encoding="utf-8")))
    except FileNotFoundError:
        return Counter()
