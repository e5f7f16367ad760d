# SPDX-License-Identifier: Apache-2.0
"""Formats simulation results as JSON documents and tables."""

from __future__ import annotations

from dataclasses import asdict
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from heliograph.partisan.simulator.experiments import Result


def document(result: Result) -> dict[str, Any]:
    """Return the scenario and all measurements as a JSON-serializable dictionary."""
    return {
        "scenario": asdict(result.scenario),
        "events": result.events,
        "rows": [dict(zip(result.columns, row, strict=True)) for row in result.rows],
    }


def table(result: Result) -> tuple[tuple[str, ...], list[tuple[str, ...]]]:
    """Return the column names and the rows as strings."""
    return result.columns, [tuple(map(_format_cell, row)) for row in result.rows]


def _format_cell(value: Any) -> str:
    return "–" if value is None else str(value)
