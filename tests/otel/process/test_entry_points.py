# SPDX-License-Identifier: Apache-2.0
"""Installing heliograph has no effect on tools that load its entry points, unless requested."""

from __future__ import annotations

import json
import sys
import tomllib

import pytest

from tests.support.exporting import run_script
from tests.support.processes import REPOSITORY

pytestmark = pytest.mark.slow

PYPROJECT = REPOSITORY / "pyproject.toml"
ENTRY_POINTS = tomllib.loads(PYPROJECT.read_text("utf-8"))["project"]["entry-points"]

# Tests can't download an older SDK, so this removes from the installed one what heliograph needs.
OLDER_SDK = """
import sys

class NotInstalled:
    @staticmethod
    def find_spec(name, path=None, target=None):
        if name.startswith(("opentelemetry.proto", "opentelemetry.exporter.otlp", "yaml")):
            raise ModuleNotFoundError(f"No module named {name!r}", name=name)

sys.meta_path.insert(0, NotInstalled)
from opentelemetry.trace import TraceFlags
del TraceFlags.RANDOM_TRACE_ID
"""

SERVICE = """
import json, signal, sys
from opentelemetry.instrumentation.auto_instrumentation import initialize
initialize(swallow_exceptions=False)

from opentelemetry import trace
from opentelemetry.instrumentation.sqlite3 import SQLite3Instrumentor
print(json.dumps({
    "provider": type(trace.get_tracer_provider()).__module__,
    "instrumented": SQLite3Instrumentor().is_instrumented_by_opentelemetry,
    "default_sigterm": signal.getsignal(signal.SIGTERM) is signal.SIG_DFL,
    "imported": [name for name in ("heliograph.otel", "heliograph.modboss") if name in sys.modules],
}))
"""
UNAFFECTED = {
    "provider": "opentelemetry.sdk.trace",
    "instrumented": True,
    "default_sigterm": True,
    "imported": [],
}


def run(code, directory, **variables):
    """Run code with heliograph's entry points ahead of those of all other packages."""
    metadata = directory / "heliograph-0.dist-info"
    metadata.mkdir()
    (metadata / "METADATA").write_text("Name: heliograph\nVersion: 0\n", "utf-8")
    lines = []
    for group, entries in ENTRY_POINTS.items():
        lines += [f"[{group}]", *(f"{name} = {target}" for name, target in entries.items())]
    (metadata / "entry_points.txt").write_text("\n".join(lines), "utf-8")
    exporters = {f"OTEL_{signal}_EXPORTER": "none" for signal in ("TRACES", "METRICS", "LOGS")}
    result = run_script(code, cwd=directory, **exporters, **variables)
    return json.loads(result.stdout), result.stderr


@pytest.mark.parametrize("sdk", ["", OLDER_SDK], ids=["current SDK", "older SDK"])
def test_launcher_is_unaffected_unless_heliograph_is_requested(sdk, tmp_path):
    state, stderr = run(sdk + SERVICE, tmp_path)

    assert state == UNAFFECTED
    assert "heliograph" not in stderr


def test_launcher_continues_if_the_requested_instrumentor_cannot_be_imported(tmp_path):
    state, stderr = run(OLDER_SDK + SERVICE, tmp_path, HELIOGRAPH_CATALOGS="modboss")

    assert state == UNAFFECTED | {"imported": ["heliograph.modboss"]}
    packages = stderr.partition("pip install --upgrade ")[2].splitlines()[0]
    assert "opentelemetry-sdk" in packages
    assert "heliograph" not in packages


LOAD_ALL = """
import json, sys
from importlib.metadata import distribution
import opentelemetry.context, pytest

before = set(sys.modules)
for entry in distribution("heliograph").entry_points:
    if callable(target := entry.load()):
        target()
print(json.dumps(sorted(set(sys.modules) - before)))
"""


def test_entry_points_import_only_the_core_and_the_standard_library(tmp_path):
    imported, _ = run(LOAD_ALL, tmp_path)

    packages = {name.partition(".")[0] for name in imported} - sys.stdlib_module_names
    assert packages == {"heliograph", "_heliograph_pytest"}
    heavy = {"asyncio", "heliograph.catalog", "heliograph.otel", "heliograph.modboss._links"}
    assert not heavy.intersection(imported)
