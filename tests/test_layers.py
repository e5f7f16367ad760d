# SPDX-License-Identifier: Apache-2.0
"""Which part may import which package from outside; who knows whom inside is import-linter's."""

from __future__ import annotations

import sys

import grimp
import pytest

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
        "websockets",
        "yaml",  # to add devices to a file whose comments stay
    },
    "beam": {"anyio"},
    "catalog": {"yaml"},
    "cli": {"click", "rich", "uvloop"},
    # YAML of other programs has tags and merges, which `_util.files` rejects.
    "modboss": {"openpyxl", "pymodbus", "pytest", "yaml"},
    # requests depends on certifi, and every instrumentation on wrapt.
    "otel": {"certifi", "google", "grpc", "opentelemetry", "requests", "urllib3", "wrapt"},
    "otel_context": {"opentelemetry"},
    "partisan": {"anyio", "dns"},
    "testing": {"pytest"},
    "web": {"opentelemetry"},
}
# These modules only import a framework once the application's own copy has been instrumented.
FRAMEWORKS = {"heliograph.otel.libraries.request_boundaries": {"django", "flask", "werkzeug"}}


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
