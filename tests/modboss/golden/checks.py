# SPDX-License-Identifier: Apache-2.0
"""Runs each scenario in every mode, and compares the runs with its recording."""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from tests.modboss.golden.comparison import compare_run
from tests.modboss.golden.runner import Mode, run_scenario

MODES: Final[tuple[Mode, ...]] = ("sync", "async", "no_handlers")


@dataclass(frozen=True)
class CheckResult:
    """The result of checking one scenario."""

    scenario: str
    is_required: bool
    differences: list[str]


def check_scenario(scenario: dict[str, Any]) -> CheckResult:
    """Run a scenario in every mode, and collect the differences from its recording.

    A scenario that isn't required is skipped, because heliograph rejects some of their schemas.
    """
    name = str(scenario.get("id", "?"))
    if scenario.get("demand") == "no":
        return CheckResult(name, False, [])
    all_differences: list[str] = []
    for mode in MODES:
        try:
            differences = compare_run(
                scenario, run_scenario(scenario, mode), with_events=mode != "no_handlers"
            )
            all_differences += [f"{mode}: {difference}" for difference in differences]
        except Exception as error:  # noqa: BLE001 - a scenario that cannot be run has failed
            all_differences.append(
                f"{mode}: cannot be run or compared: {type(error).__name__}: {error}"
            )
    return CheckResult(name, True, all_differences)


def check_file(file: Path) -> Iterator[CheckResult]:
    """Check every scenario in a JSON Lines file."""
    with file.open(encoding="utf-8") as lines:
        for line in lines:
            if line.strip():
                yield check_scenario(json.loads(line))
