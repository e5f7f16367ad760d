# SPDX-License-Identifier: Apache-2.0
"""Measure the import time of heliograph.

Each repetition starts a new interpreter and waits for it to exit. The wall-clock time of
`python -c 'import heliograph'` is compared with that of importing OpenTelemetry's tracing API,
which a library would otherwise depend on.
"""

from __future__ import annotations

import os
import subprocess
import sys
from itertools import repeat
from typing import TYPE_CHECKING

from benchmarks.harness import Baseline, Case

if TYPE_CHECKING:
    from collections.abc import Iterator

    from benchmarks.harness import Side

BASELINE_CODE = "import opentelemetry.trace"


def process_loop(code: str) -> Side:
    """Return a loop that runs `code` in a new interpreter."""
    command = [sys.executable, "-c", code]
    # Allow bytecode caching, because an installed package is not recompiled on every import.
    env = {key: value for key, value in os.environ.items() if key != "PYTHONDONTWRITEBYTECODE"}

    def side(times: int) -> None:
        for _ in repeat(None, times):
            subprocess.run(command, check=True, env=env)

    return side


def cases() -> Iterator[Case]:
    """Yield the import case."""
    yield Case(
        "python -c 'import heliograph'",
        process_loop("import heliograph"),
        [Baseline(f"python -c '{BASELINE_CODE}'", process_loop(BASELINE_CODE), 1.0)],
        times=2,
    )
