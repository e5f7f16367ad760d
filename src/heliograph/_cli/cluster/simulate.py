# SPDX-License-Identifier: Apache-2.0
"""`heliograph cluster simulate`: run a cluster simulation from a scenario file."""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import click
lazy from rich.console import Console
lazy from rich.progress import Progress as Bar

from heliograph._cli.exit_codes import ExitCode
from heliograph._cli.new_files import NewFile
from heliograph._cli.output import Output, json_option, plural
from heliograph._util.files.reading_and_writing import write_bytes
lazy from heliograph.partisan.simulator._experiments import Progress, run
lazy from heliograph.partisan.simulator._plots import svg
lazy from heliograph.partisan.simulator._report import document, table
lazy from heliograph.partisan.simulator.scenario import ScenarioError, load

_EPILOG = """\b
Examples:
  heliograph cluster simulate failures.toml
  heliograph cluster simulate failures.toml --set nodes=1000 --set seed=7 --json
"""


@click.command(epilog=_EPILOG)
@click.argument("scenario", type=click.Path(path_type=Path))
@click.option(
    "--set",
    "changes",
    metavar="KEY=VALUE",
    multiple=True,
    help="Override a scenario setting. Repeatable.",
)
@click.option("--plot", metavar="FILE", type=NewFile(path_type=Path), help="Write an SVG chart.")
@json_option
@click.pass_context
def simulate(
    ctx: click.Context,
    scenario: Path,
    changes: tuple[str, ...],
    plot: Path | None,
    output: Output,
) -> None:
    """Simulate a large cluster described by a TOML scenario file.

    The simulation is deterministic: the same scenario produces an identical report.
    """
    try:
        settings = load(scenario, changes)
    except ScenarioError as error:
        output.fail(ctx, ExitCode.INVALID, f"{scenario}: {error}")
    started_at = time.monotonic()
    with _progress() as progress:
        result = run(settings, progress)
    if output.json:
        output.document(document(result))
    else:
        output.table(*table(result))
    if plot is not None:
        write_bytes(plot, svg(result).encode())
    elapsed_s = time.monotonic() - started_at
    output.note(
        f"{settings.name or settings.kind}: {plural(settings.nodes, 'node')}, seed {settings.seed},"
        f" {result.events:,} events in {elapsed_s:.1f} s"
    )


@contextmanager
def _progress() -> Iterator[Progress | None]:
    """Show a progress bar if standard error is a terminal."""
    if not sys.stderr.isatty():
        yield None
        return
    with Bar(console=Console(file=sys.stderr), transient=True) as bar:
        tasks: dict[str, Any] = {}

        def show(phase: str, done: int, total: int) -> None:
            if phase not in tasks:
                tasks[phase] = bar.add_task(phase, total=total)
            bar.update(tasks[phase], completed=done)

        yield show
