# SPDX-License-Identifier: Apache-2.0
"""Smoke test for the benchmark of setup time at two sizes."""

from __future__ import annotations

import json

import pytest

from tests.benchmarks.support import run_module

pytestmark = pytest.mark.slow


def test_catalogs_metrics_and_instruments_are_measured() -> None:
    arguments = ["--only", "growth", "--rounds", "1", "--share", "0.01", "--json"]
    done = run_module("benchmarks", *arguments)

    assert done.returncode == 0, done.stderr
    assert [row["threshold"] for row in json.loads(done.stdout)["growth"]["rows"]] == [13, 13, 13]
