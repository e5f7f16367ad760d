# SPDX-License-Identifier: Apache-2.0
"""Measure the overhead of events, spans and the import of the core.

The baselines are blinker and minimal hand-written code with the same effect (a "floor"). Each
module describes the method of its cases.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from benchmarks.core import executing, importing, large, spanning, standalone
from benchmarks.harness import measure

if TYPE_CHECKING:
    from collections.abc import Iterator

    from benchmarks.harness import Effort, Row

__all__ = ["DISTRIBUTIONS", "TITLE", "rows"]

TITLE = "Core"
DISTRIBUTIONS = ("blinker", "opentelemetry-api")


def rows(effort: Effort) -> Iterator[Row]:
    """Run the core benchmarks and yield their rows in table order."""
    yield from executing.rows(effort)
    for case in spanning.cases():
        yield from measure(case, effort)
    yield from standalone.rows(effort)
    yield from large.rows(effort)
    for case in importing.cases():
        yield from measure(case, effort)
