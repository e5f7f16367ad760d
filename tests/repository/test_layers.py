# SPDX-License-Identifier: Apache-2.0
"""Import rules that go beyond import-linter's built-in contracts."""

from __future__ import annotations

import ast
import sys

import grimp
import pytest

from scripts.import_contracts import find_test_imports
from tests.support.processes import REPOSITORY

# What each part's extra brings; a part that is not named here makes do with the standard library.
ALLOWED = {
    "_util": {"yaml"},
    "_pyinstaller": {"PyInstaller"},  # which runs the hook
    "apps": {
        "anyio",
        "click",
        "google",
        "grpc",
        "h11",
        "opentelemetry",
        "paho",
        "prometheus_client",
        "pymodbus",
        "rich",
        "uvloop",
        "websockets",
        "yaml",  # to add devices to a file whose comments stay
    },
    "beam": {"anyio"},
    "catalog": {"yaml"},
    "_cli": {"click", "rich", "uvloop"},
    # YAML of other programs has tags and merges, which `_util.files` rejects.
    "_tools": {"openpyxl", "yaml"},
    "modboss": {"pymodbus", "_heliograph_pytest"},
    # requests depends on certifi, and every instrumentation on wrapt.
    "otel": {"certifi", "google", "grpc", "opentelemetry", "requests", "urllib3", "wrapt"},
    "_otel_context": {"opentelemetry"},
    "partisan": {"anyio", "dns"},
    "testing": {"pytest"},
    "web": {"opentelemetry"},
}
# These modules only import a framework once the application's own copy has been instrumented.
FRAMEWORKS = {
    "heliograph.otel._auto_instrumentation.framework_scopes": {"werkzeug"},
    "heliograph.otel._auto_instrumentation.request_boundaries": {"django", "flask", "werkzeug"},
}


@pytest.fixture(scope="module")
def graph() -> grimp.ImportGraph:
    return grimp.build_graph(
        "heliograph",
        include_external_packages=True,
        exclude_type_checking_imports=True,
        cache_dir=None,
    )


@pytest.mark.thorough
def test_packages_import_only_the_dependencies_of_their_extra(graph: grimp.ImportGraph) -> None:
    strays = []
    for module in sorted(graph.modules):
        if graph.is_module_squashed(module):
            continue
        part = module.removeprefix("heliograph").lstrip(".").partition(".")[0]
        allowed = {"heliograph", *ALLOWED.get(part, ()), *FRAMEWORKS.get(module, ())}
        for imported in sorted(graph.find_modules_directly_imported_by(module)):
            root = imported.partition(".")[0]
            if root not in allowed and root not in sys.stdlib_module_names:
                strays.append(f"{module} imports {imported}")

    assert strays == []


@pytest.mark.parametrize(
    ("statement", "is_forbidden"),
    [
        ("from {tests}.core.test_spans import Scene", True),
        ("from {tests}.core import test_spans", True),
        ("from {tests}.core import (\n    support,\n    test_spans,\n)", True),
        ("import {tests}.core.test_spans", True),
        ("from {tests}.core.conftest import Call", True),
        ("run('import os; from {tests}.test_examples import run')", True),
        ("from {tests}.support.waiting import wait_until\ndef test_timeout(): ...", False),
        ("from {tests}.support.gateway import latest_values", False),
    ],
)
def test_contract_finds_imports_of_test_modules(statement, is_forbidden):
    # The placeholder keeps the contract from reporting this file.
    source = "import os\n" + statement.format(tests="tests")

    assert list(find_test_imports(source)) == ([2] if is_forbidden else [])


CLOCK_FUNCTIONS = {"monotonic", "monotonic_ns", "time", "time_ns"}


def find_early_bound_clocks(tree):
    """Yield the lines that look up a clock function at import time instead of at call time."""
    late_bound = set()
    for node in ast.walk(tree):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            late_bound.update(child for statement in node.body for child in ast.walk(statement))
        elif isinstance(node, ast.Lambda):
            late_bound.update(ast.walk(node.body))
        elif isinstance(node, ast.ImportFrom) and node.module == "time":
            if any(alias.name in CLOCK_FUNCTIONS for alias in node.names):
                yield node.lineno
        elif isinstance(node, ast.Attribute) and node not in late_bound:
            is_time_module = isinstance(node.value, ast.Name) and node.value.id == "time"
            if is_time_module and node.attr in CLOCK_FUNCTIONS:
                yield node.lineno


@pytest.mark.medium
@pytest.mark.parametrize("package", ["apps/gateway", "modboss", "partisan", "poller"])
def test_components_look_up_the_clock_at_call_time(package):
    """Otherwise, they would mix real and virtual time in tests."""
    locations = [
        f"{path.relative_to(REPOSITORY)}:{line_number}"
        for path in (REPOSITORY / "src" / "heliograph" / package).rglob("*.py")
        for line_number in find_early_bound_clocks(ast.parse(path.read_text("utf-8")))
    ]

    assert locations == []
