# SPDX-License-Identifier: Apache-2.0
"""Importing a part of heliograph without its packages names the extra that brings them."""

from __future__ import annotations

import sys

import pytest

from heliograph._util.import_errors import Extra
from tests.support.processes import run_process


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("code", "missing", "part", "extra"),
    [
        ("from heliograph import otel", "opentelemetry", "heliograph.otel", "otel"),
        ("import heliograph.otel", "opentelemetry.sdk", "heliograph.otel", "otel"),
        ("from heliograph.partisan import Node", "anyio", "heliograph.partisan", "cluster"),
        ("import heliograph.apps.collect", "google", "heliograph.apps.collect", "otel"),
        # Its parts name extras of their own; this one brings all that it needs.
        ("import heliograph.apps.gateway", "anyio", "heliograph.apps.gateway", "gateway"),
        ("from heliograph.catalog import load_text\nload_text('a: b')", "yaml", "", "catalog"),
    ],
)
def test_a_part_names_its_extra(code: str, missing: str, part: str, extra: str) -> None:
    done = run_process(sys.executable, "-c", f"import sys\nsys.modules[{missing!r}] = None\n{code}")

    last = done.stderr.splitlines()[-1]
    assert part in last
    assert last.endswith(f'pip install "heliograph[{extra}]"')


def test_a_module_of_our_own_that_is_missing_stays_our_mistake() -> None:
    with pytest.raises(ModuleNotFoundError) as ours, Extra("otel", "heliograph.otel"):
        import heliograph.nothing  # noqa: F401
    with pytest.raises(ModuleNotFoundError) as others, Extra("otel", "heliograph.otel"):
        import nothing_of_the_kind  # noqa: F401

    assert str(ours.value) == "No module named 'heliograph.nothing'"
    assert 'for heliograph.otel, pip install "heliograph[otel]"' in str(others.value)
    assert others.value.name == "nothing_of_the_kind"


def test_versions_of_opentelemetry_that_do_not_fit_are_explained() -> None:
    api = "opentelemetry.metrics"
    with pytest.raises(ImportError) as known, Extra("otel", "heliograph.otel"):
        raise ImportError("cannot import name 'x'", name=api)
    with pytest.raises(ImportError) as other, Extra("otel", "heliograph.otel"):
        raise ImportError("cannot import name 'y'", name="google.protobuf")

    assert str(known.value).startswith("cannot import name 'x': the versions of OpenTelemetry's")
    assert known.value.name == api
    assert str(other.value) == "cannot import name 'y'"
