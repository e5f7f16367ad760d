# SPDX-License-Identifier: Apache-2.0
"""Count instructions, which unlike times hardly depend on the machine's speed or load.

`python -m benchmarks.counts` compares the working tree with a release. As a part of `make bench`,
this package compares a span without a catalog with the SDK's, excluding the export on both sides.
With `configure()`, the span also records a duration histogram, which the SDK's side lacks.
"""

from __future__ import annotations

from collections.abc import Iterator

from benchmarks.counts.callgrind import count_instructions, missing_tools
from benchmarks.harness import Effort, Row
from benchmarks.wheel import built_wheel, install_in_directory

__all__ = ["DISTRIBUTIONS", "TITLE", "rows"]

TITLE = "Instructions per span"
DISTRIBUTIONS = ("opentelemetry-sdk",)

_CASE = "instructions of a span with an ID and no catalog"
_BASELINE = "hand-written SDK span"
_MAX_RATIOS = {"configure()": 0.75, "instrument()": 1.4}


def rows(effort: Effort) -> Iterator[Row]:
    """Yield the ratio to the SDK for each setup, or report it as not measured."""
    if missing := missing_tools():
        baseline = f"{_BASELINE} (needs {' and '.join(missing)} on PATH)"
        for setup, threshold in _MAX_RATIOS.items():
            yield Row(f"{_CASE}, {setup}", None, baseline, None, None, threshold)
        return
    with built_wheel() as wheel:
        groups = ["configure", "instrument", "sdk"]
        [counts] = count_instructions([install_in_directory(wheel)], groups)
    theirs = counts["span with an ID, SDK"] / 1000
    for setup, threshold in _MAX_RATIOS.items():
        ours = counts[f"span with an ID, {setup}"] / 1000
        case = f"{_CASE}, {setup}"
        yield Row(case, ours, _BASELINE, theirs, ours / theirs, threshold, "thousand")
