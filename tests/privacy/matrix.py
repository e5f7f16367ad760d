# SPDX-License-Identifier: Apache-2.0
"""Runs the application, and determines the state of each cell.

A cell is a kind of private value, an output and a run. Each private value has a public twin that
takes the same route, and a cell is only clean if that control arrives. Outputs that a kind
shouldn't reach at all are searched too, but only count as cells if they leak.

`python -m tests.privacy.matrix [TEXT]` prints the defects and totals of the runs whose names
contain TEXT. To examine another version of heliograph, put its source directory on `PYTHONPATH`.
"""

from __future__ import annotations

import os
import sys
import tempfile
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from enum import Enum
from importlib.metadata import entry_points
from pathlib import Path
from typing import NamedTuple

import heliograph
from tests.privacy.canaries import Route
from tests.privacy.expectations import ACCEPTED, routes_of, withheld_routes
from tests.privacy.kinds import CANARIES, KINDS, Kind
from tests.privacy.outputs import OUTPUTS, Output, Remains
from tests.privacy.runs import Run, select_runs
from tests.privacy.vault import CATALOG
from tests.support.exporting import run_script, unreachable_endpoint
from tests.support.processes import REPOSITORY
from tests.support.scripted_collector import serve_otlp_http

_SIGNALS = ("traces", "metrics", "logs")
# A script file would make heliograph load the catalogs in this repository's pyproject.toml.
_APPLICATION = """
import sys
from tests.privacy.application import Run, main

main(Run(*sys.argv[1:]))
"""
# The steps of `opentelemetry-instrument`, or their essence if only the SDK is installed.
_SITE_CUSTOMIZE = """
try:
    from opentelemetry.instrumentation.auto_instrumentation import initialize
except ImportError:
    from opentelemetry.sdk._configuration import _OTelSDKConfigurator
    from heliograph._entry_points import create_instrumentor

    _OTelSDKConfigurator().configure(auto_instrumentation_version="1")
    create_instrumentor()
else:
    initialize()
"""
_FAILING_TESTS = """
from tests.privacy.kinds import CANARIES, KINDS, Route, Vault

vault = Vault({catalog!r})

def test_strict_checks():
    for kind in KINDS:
        if kind.routes & Route.SNAPSHOTS:
            kind.emit(vault, CANARIES[kind.name])

def test_failed_assertion(telemetry_events):
    test_strict_checks()
    print(*map(repr, telemetry_events))
    telemetry_events.assert_event("vault.opened", {{"balance": 0}}, {{"holder": "", "note": ""}})
"""


class State(Enum):
    CLEAN = "clean"
    ACCEPTED = "accepted"
    WITHHELD = "withheld with a warning"
    LEAK = "leaks"
    FAILED_CONTROL = "failed controls"
    NO_LONGER_LEAKS = "accepted without leaking"


DEFECTS = {State.LEAK, State.FAILED_CONTROL, State.NO_LONGER_LEAKS}


class Cell(NamedTuple):
    kind: str
    output: str
    run: Run
    state: State


class Matrix:
    """Runs the application in subdirectories of `directory`, which has the files they share."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        (directory / "launcher").mkdir()
        (directory / "launcher/sitecustomize.py").write_text(_SITE_CUSTOMIZE)
        run_script(CATALOG.with_suffix(".py"), cwd=directory, PYTHONPATH=self._python_path())

    def cells(self, run: Run) -> list[Cell]:
        """Run the application, and return the cells of that run."""
        remains = self._execute(run)
        return list(_find_cells(run, remains))

    def _python_path(self, *first: Path) -> str:
        source = Path(heliograph.__file__).parents[1]
        return os.pathsep.join(map(str, [*first, self._directory, REPOSITORY, source]))

    def _execute(self, run: Run) -> Remains:
        directory = self._directory / str(run)
        directory.mkdir()
        variables = self._variables(run)
        if run.export == "pytest":
            (directory / "test_vault.py").write_text(_FAILING_TESTS.format(catalog=run.catalog))
            arguments = ["-p", "_heliograph_pytest.telemetry", "--telemetry-strict", "--tb=short"]
            if run.catalog == "listed":
                arguments += ["-o", f"telemetry_catalogs='{CATALOG}'"]
            script = "import pytest; raise SystemExit(pytest.main())"
            completed = run_script(script, *arguments, cwd=directory, exit_code=1, **variables)
            return Remains(directory, completed.stdout, completed.stderr, {})
        with serve_otlp_http() as collector:
            # The disk buffer only keeps what it can't deliver.
            endpoint = unreachable_endpoint() if run.export == "disk" else collector
            completed = run_script(
                _APPLICATION, *run, export_to=endpoint, cwd=directory, **variables
            )
        exported = {
            signal: b"".join(
                received.request.SerializeToString() for received in collector.requests(signal)
            )
            for signal in _SIGNALS
        }
        return Remains(directory, completed.stdout, completed.stderr, exported)

    def _variables(self, run: Run) -> dict[str, str]:
        launcher = [self._directory / "launcher"] if run.is_launched else []
        instrumentors = entry_points(group="opentelemetry_instrumentor").names
        variables = {
            "OTEL_EXPORTER_OTLP_PROTOCOL": "http/protobuf",
            # The others would only slow down the start.
            "OTEL_PYTHON_DISABLED_INSTRUMENTATIONS": ",".join(
                instrumentors - {"heliograph", "logging"}
            ),
            "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
            "PYTHONPATH": self._python_path(*launcher),
        }
        if run.catalog == "listed":
            variables["HELIOGRAPH_CATALOGS"] = str(CATALOG)
        if run.setup == "distro":
            variables["OTEL_PYTHON_DISTRO"] = "heliograph"
        if run.export == "console" or run.setup == "launcher":
            exporter = "console" if run.export == "console" else "otlp"
            variables |= {f"OTEL_{signal.upper()}_EXPORTER": exporter for signal in _SIGNALS}
        return variables


def _find_cells(run: Run, remains: Remains) -> Iterator[Cell]:
    contents = {output: output.read(remains) for output in OUTPUTS if run.export in output.exports}
    logged = b"".join([remains.stderr.encode(), *contents.values()])
    has_warned = b"This worker withholds" in logged
    for output, content in contents.items():
        for kind in KINDS:
            if state := _state_of(kind, output, run, content, has_warned=has_warned):
                yield Cell(kind.name, output.name, run, state)


def _state_of(
    kind: Kind, output: Output, run: Run, content: bytes, *, has_warned: bool
) -> State | None:
    """Return the state of a cell, or None if there is no such cell."""
    canary = CANARIES[kind.name]
    routes = routes_of(kind, run) & output.routes
    is_accepted = any(accepted.covers(kind, output, run) for accepted in ACCEPTED)
    control = canary.failure if output.routes == Route.HANDLER_FAILURES else canary.public
    if canary.private.is_in(content):
        return State.ACCEPTED if is_accepted else State.LEAK
    if not routes:
        return None
    if routes in withheld_routes(kind, run) and has_warned and not control.is_in(content):
        return State.WITHHELD
    if not control.is_in(content):
        return State.FAILED_CONTROL
    return State.NO_LONGER_LEAKS if is_accepted else State.CLEAN


def describe_defects(cells: Iterable[Cell]) -> list[str]:
    """Return a line for each defective kind and output, with what its runs have in common."""
    runs = defaultdict(list)
    for cell in cells:
        if cell.state in DEFECTS:
            runs[cell.state.value, cell.kind, cell.output].append(cell.run)
    lines = []
    for (state, kind, output), affected in sorted(runs.items()):
        common = [
            "*" if len({*values}) > 1 else values[0] for values in zip(*affected, strict=True)
        ]
        lines.append(f"{state}: [{kind}] in [{output}], {len(affected)} x {'-'.join(common)}")
    return lines


def _main(text: str = "") -> None:
    runs = [run for run in select_runs() if text in str(run)]
    with tempfile.TemporaryDirectory() as directory:
        matrix = Matrix(Path(directory))
        cells = [cell for run in runs for cell in matrix.cells(run)]
    totals = Counter(cell.state for cell in cells)
    print(*describe_defects(cells), sep="\n")
    print(f"{len(cells)} cells in {len(runs)} runs:")
    print(", ".join(f"{totals[state]} {state.value}" for state in State))


if __name__ == "__main__":
    _main(*sys.argv[1:])
