# SPDX-License-Identifier: Apache-2.0
"""A handler that counts events in a gateway's process.

The counts are written to a file periodically, so that they survive if the gateway is killed.
"""

from __future__ import annotations

import atexit
import json
import threading
from collections import Counter
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from collections.abc import Mapping

_WRITE_INTERVAL_S: Final = 0.25
_counts: Final[Counter[str]] = Counter()
_start_lock: Final = threading.Lock()
_files: Final[list[Path]] = []


def count(
    event: str, _measurements: Mapping[str, Any], _metadata: Mapping[str, Any], config: Any
) -> None:
    """Count an event. The counts are written to `config["file"]`."""
    if not _files:
        _start(Path(config["file"]))
    _counts[event] += 1


def read(file: Path) -> Counter[str]:
    """Read the counts from a file, which may not exist yet."""
    try:
        return Counter(json.loads(file.read_text(encoding="utf-8")))
    except FileNotFoundError:
        return Counter()


def _start(file: Path) -> None:
    with _start_lock:
        if _files:
            return
        _files.append(file)
        stopping = threading.Event()
        thread = threading.Thread(target=_write_periodically, args=(file, stopping), daemon=True)
        thread.start()

    def stop() -> None:
        stopping.set()
        thread.join()

    atexit.register(stop)


def _write_periodically(file: Path, stopping: threading.Event) -> None:
    while True:
        last = stopping.wait(_WRITE_INTERVAL_S)
        new = file.with_suffix(".new")
        new.write_text(json.dumps(_counts.copy()), encoding="utf-8")
        new.replace(file)  # atomic, so that readers never see a partial file
        if last:
            return
