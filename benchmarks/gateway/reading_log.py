# SPDX-License-Identifier: Apache-2.0
"""An event handler that logs every reading a gateway reports, as the reference for data loss.

Each reading is appended to a file with one unbuffered write, so the log survives SIGKILL. The
handler is attached after the exporter, so every logged reading has already been passed to it.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from benchmarks.gateway.database import Reading

__all__ = ["read_log", "record"]

_descriptors: dict[str, int] = {}


def record(
    _event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any], config: Any
) -> None:
    """Append a reading to the log at `config["file"]`."""
    path = config["file"]
    file = _descriptors.get(path)
    if file is None:
        file = _descriptors[path] = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
    time_ms = measurements["system_time"] // 1_000_000
    line = f"{metadata['device']} {metadata['mapping']} {time_ms} {measurements['value']!r}\n"
    os.write(file, line.encode())


def read_log(path: Path) -> Counter[Reading]:
    """Return how many times each reading appears in the log."""
    counts: Counter[Reading] = Counter()
    with path.open(encoding="utf-8") as file:
        for line in file:
            device, mapping, time_ms, value = line.split()
            counts[device, mapping, int(time_ms), float(value)] += 1
    return counts
