# SPDX-License-Identifier: Apache-2.0
"""Formats simulation results as JSON documents and tables."""

from __future__ import annotations

from dataclasses import asdict
from typing import Any

from heliograph._util import former_names
lazy from heliograph.partisan.simulator._experiments import Result


def document(result: Result) -> dict[str, Any]:
    """Return the scenario and all measurements as a JSON-serializable dictionary."""
    scenario = _with_former_keys(asdict(result.scenario), "a scenario")
    for section in ("overlay", "tree"):
        scenario[section] = _with_former_keys(scenario[section], section)
    return {
        "scenario": scenario,
        "events": result.events,
        "rows": [dict(zip(result.columns, row, strict=True)) for row in result.rows],
    }


def _with_former_keys(settings: dict[str, Any], record_name: str) -> dict[str, Any]:
    """Return the settings under their former names, because scripts rely on the JSON's keys."""
    former_keys = {current: former for former, current in former_names.KEYS[record_name].items()}
    return {former_keys.get(key, key): value for key, value in settings.items()}


def table(result: Result) -> tuple[tuple[str, ...], list[tuple[str, ...]]]:
    """Return the column names and the rows as strings."""
    return result.columns, [tuple(map(_format_cell, row)) for row in result.rows]


def _format_cell(value: Any) -> str:
    return "–" if value is None else str(value)
