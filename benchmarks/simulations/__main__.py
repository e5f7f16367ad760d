# SPDX-License-Identifier: Apache-2.0
"""Run scenarios and write their tables and plots: `python -m benchmarks.simulations [NAME...]`.

Scenarios are read from `examples/cluster/simulations`. Tables and plots are written to
`build/simulations`. The output is deterministic.
Every run also regenerates docs/images/overlay.svg.
"""

from __future__ import annotations

import json
import resource
import sys
import time
from pathlib import Path

from benchmarks.simulations.picture import picture
from heliograph.partisan.simulator._experiments import Result, run
from heliograph.partisan.simulator._plots import charts
from heliograph.partisan.simulator._report import document, table
from heliograph.partisan.simulator.scenario import load

ROOT = Path(__file__).parents[2]
SCENARIOS = ROOT / "examples" / "cluster" / "simulations"
OUTPUT = ROOT / "build" / "simulations"
PICTURE = ROOT / "docs" / "images" / "overlay.svg"


def markdown(result: Result) -> str:
    """Return the rows as a table in Markdown."""
    columns, rows = table(result)
    lines = [columns, tuple(["---:"] * len(columns)), *rows]
    return "\n".join(f"| {' | '.join(line)} |" for line in lines) + "\n"


def main(names: list[str]) -> None:
    OUTPUT.mkdir(parents=True, exist_ok=True)
    PICTURE.write_text(picture(), encoding="utf-8")
    # The `-paper` scenarios run last, because they share a different overlay that is built once.
    all_names = sorted(
        (path.stem for path in SCENARIOS.glob("*.toml")),
        key=lambda name: (name.endswith("-paper"), name),
    )
    for name in names or all_names:
        path = SCENARIOS / f"{name}.toml"
        scenario = load(path)
        began = time.process_time()
        result = run(scenario)
        took = time.process_time() - began
        report = json.dumps(document(result), indent=1, sort_keys=True)
        (OUTPUT / f"{path.stem}.json").write_text(f"{report}\n", encoding="utf-8")
        (OUTPUT / f"{path.stem}.txt").write_text(markdown(result), encoding="utf-8")
        for chart, svg in charts(result).items():
            (OUTPUT / f"{'-'.join(filter(None, (path.stem, chart)))}.svg").write_text(
                svg, encoding="utf-8"
            )
        peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024
        print(
            f"{path.stem}: {took:.0f} s of CPU time; peak memory so far {peak:.0f} MiB",
            flush=True,
        )


if __name__ == "__main__":
    main(sys.argv[1:])
