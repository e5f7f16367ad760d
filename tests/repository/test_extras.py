# SPDX-License-Identifier: Apache-2.0
"""An import that lacks a dependency names the extra to install."""

from __future__ import annotations

import importlib
import re
import sys

import pytest

from heliograph._cli.exit_codes import known_failure
from heliograph._util.import_errors import Extra, install_hint
from tests.support.processes import REPOSITORY, run_process


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("code", "missing", "part", "extra"),
    [
        ("from heliograph import otel", "opentelemetry", "heliograph.otel", "otel"),
        ("import heliograph.otel", "opentelemetry.sdk", "heliograph.otel", "otel"),
        ("from heliograph.partisan import Node", "anyio", "heliograph.partisan", "cluster"),
        ("import heliograph.apps.collect", "google", "heliograph.apps.collect", "otel"),
        # The gateway's components have separate extras, but `gateway` includes them all.
        ("import heliograph.apps.gateway", "anyio", "heliograph.apps.gateway", "gateway"),
        ("from heliograph.catalog import load_text\nload_text('a: b')", "yaml", "", "catalog"),
    ],
)
def test_missing_dependency_names_the_extra(code: str, missing: str, part: str, extra: str) -> None:
    completed = run_process(
        sys.executable, "-c", f"import sys\nsys.modules[{missing!r}] = None\n{code}"
    )

    last_line = completed.stderr.splitlines()[-1]
    assert part in last_line
    assert install_hint(extra) in last_line  # Python may append a similar module's name


def test_no_source_file_advises_installing_by_name() -> None:
    """heliograph is not on PyPI, so a requirement without a URL could select another package."""
    requirement = r"(?<![\w/.\]-])heliograph\[[\w{}%$, -]+\](?! @ )"
    command = r"""(pip install|pipx install|uv add|uvx|tool install) +(-\S+ +)*["']?heliograph"""
    bare_name = re.compile(rf"{requirement}|{command}(?![\w/.\[-]| @ )")
    suffixes = {".py", ".js", ".html", ".md", ".yaml", ".toml", ".txt", ".env", ".sh", ""}

    advice = [
        f"{path.relative_to(REPOSITORY)}: {match[0]}"
        for directory in ("src", "examples", "catalogs", "scripts")
        for path in (REPOSITORY / directory).rglob("*")
        if path.suffix in suffixes and path.is_file()
        if "heliograph" in (text := path.read_text("utf-8", "replace"))
        for line in text.splitlines()
        if "heliograph" in line and (match := bare_name.search(line))
    ]

    assert advice == []


def test_missing_internal_module_does_not_suggest_an_extra() -> None:
    with pytest.raises(ModuleNotFoundError) as internal, Extra("otel", "heliograph.otel"):
        import heliograph.nothing  # noqa: F401
    with pytest.raises(ModuleNotFoundError) as external, Extra("otel", "heliograph.otel"):
        import nothing_of_the_kind  # noqa: F401

    assert str(internal.value) == "No module named 'heliograph.nothing'"
    assert f"for heliograph.otel, {install_hint('otel')}" in str(external.value)
    assert external.value.name == "nothing_of_the_kind"


def test_incompatible_opentelemetry_versions_are_explained() -> None:
    api = "opentelemetry.metrics"
    with pytest.raises(ImportError) as explained, Extra("otel", "heliograph.otel"):
        raise ImportError("cannot import name 'x'", name=api)
    with pytest.raises(ImportError) as other, Extra("otel", "heliograph.otel"):
        raise ImportError("cannot import name 'y'", name="google.protobuf")

    assert str(explained.value).startswith(
        "cannot import name 'x': the versions of OpenTelemetry's"
    )
    assert explained.value.name == api
    assert str(other.value) == "cannot import name 'y'"


@pytest.mark.parametrize("module", ["opentelemetry.nothing", "opentelemetry.sdk.nothing"])
def test_missing_opentelemetry_submodule_is_a_version_mismatch(module: str) -> None:
    with (
        pytest.raises(ModuleNotFoundError) as caught,
        Extra("gateway", "heliograph.apps.gateway"),
        Extra("otel", "heliograph.otel"),
    ):
        importlib.import_module(module)

    assert str(caught.value).count("incompatible") == 1
    assert caught.value.name == module
    assert known_failure(caught.value, "gateway") == (3, [str(caught.value)])


@pytest.mark.parametrize(
    "module",
    ["opentelemetry", "opentelemetry.sdk", "opentelemetry.proto", "opentelemetry.exporter.otlp"],
)
def test_missing_opentelemetry_package_is_not_a_version_mismatch(module: str) -> None:
    importlib.import_module(module)

    with pytest.raises(ModuleNotFoundError) as caught, Extra("otel", "heliograph.otel"):
        raise ModuleNotFoundError(name=module)

    assert "incompatible" not in str(caught.value)
