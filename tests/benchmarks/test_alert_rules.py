# SPDX-License-Identifier: Apache-2.0
"""Smoke test for the benchmark of the alert rules."""

from __future__ import annotations

import pytest

from tests.benchmarks.support import run_module
from tests.support.metric_stores import STORES

pytestmark = pytest.mark.slow


def test_both_databases_are_measured(foreign_tool) -> None:
    for name in STORES:
        foreign_tool(name, name)

    done = run_module("benchmarks.alert_rules", "--services", "2", "--rounds", "2")

    assert done.returncode == 0, done.stdout + done.stderr
    assert all(f"| `{name}` |" in done.stdout for name in STORES)
