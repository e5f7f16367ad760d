# SPDX-License-Identifier: Apache-2.0
"""Smoke test for the benchmark of the alert rules."""

from __future__ import annotations

import subprocess

import pytest

from benchmarks.alert_rules.__main__ import BASELINE_COMMIT
from tests.benchmarks.support import run_module
from tests.support.metric_stores import STORES
from tests.support.processes import REPOSITORY

pytestmark = pytest.mark.slow


def test_both_databases_are_measured(foreign_tool) -> None:
    for name in STORES:
        foreign_tool(name, name)
    lookup = ["git", "cat-file", "-e", BASELINE_COMMIT]
    if subprocess.run(lookup, cwd=REPOSITORY, capture_output=True, check=False).returncode:
        pytest.skip("the clone doesn't have the baseline's commit")

    done = run_module("benchmarks.alert_rules", "--services", "2", "--rounds", "2")

    assert done.returncode == 0, done.stdout + done.stderr
    assert all(f"| CPU time in `{name}` |" in done.stdout for name in STORES)
