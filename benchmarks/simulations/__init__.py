# SPDX-License-Identifier: Apache-2.0
"""Cluster simulator benchmarks.

`cost` measures how the time per simulated event scales with cluster size, and describes the method.
Running this package as a script produces the simulation results that the documentation quotes.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from benchmarks.simulations import cost

if TYPE_CHECKING:
    from collections.abc import Iterator

    from benchmarks.harness import Effort, Row

__all__ = ["DISTRIBUTIONS", "TITLE", "rows"]

TITLE = "Cluster simulator"
DISTRIBUTIONS: tuple[str, ...] = ()


def rows(effort: Effort) -> Iterator[Row]:
    """Yield the rows in table order."""
    yield from cost.rows(effort)
