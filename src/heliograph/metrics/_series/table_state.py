# SPDX-License-Identifier: Apache-2.0
"""The state that a table shares with its continuations, apart from the containers of its rows."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

lazy from heliograph.metrics._aggregators import Aggregator, Row
lazy from heliograph.metrics._series.past_totals import AccumulatedDeltas


class TableState:
    """A table's row layout, overflow series and collected deltas.

    Attributes:
        layout: The aggregators in the order of their numbers in a row. It includes those that a
            continuation has dropped.
        since: The time of the last delta collection.
    """

    def __init__(self, layout: Sequence[Aggregator]) -> None:
        self.layout: Sequence[Aggregator] = layout
        self.overflow: Row | None = None
        self.has_overflowed: bool = False
        self.has_warned_of_overflow: bool = False
        self.since: int | None = None
        self.past: AccumulatedDeltas | None = None

    def blank_numbers(self) -> list[Any]:
        """Return the numbers of a new row."""
        return [number for aggregator in self.layout for number in aggregator.blank()]
