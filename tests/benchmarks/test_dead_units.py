# SPDX-License-Identifier: Apache-2.0
"""Smoke test for the benchmark of dead units on a shared line."""

from __future__ import annotations

import pytest

from tests.benchmarks.support import run_module

pytestmark = pytest.mark.slow


def test_healthy_units_get_their_polls_over_both_transports() -> None:
    done = run_module("benchmarks.dead_units", "--only", "slow-polls", "--dead", "1", "--check")

    assert done.returncode == 0, done.stdout + done.stderr
    assert "| 1 | 100 / 100 % |" in done.stdout
