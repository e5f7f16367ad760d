# SPDX-License-Identifier: Apache-2.0
"""Tests that the comparison with other libraries runs. Its figures are not tested."""

from __future__ import annotations

import pytest

from tests.benchmarks.support import run_module


@pytest.mark.slow
def test_comparison_reports_every_section() -> None:
    done = run_module("benchmarks.dependencies", "--rounds", "1")

    assert done.returncode == 0, done.stderr
    assert "rtu+tcp, latency 0.05 s, pymodbus, default retries: 1 x " in done.stdout
    assert "unique values: heliograph " in done.stdout
    assert "uvicorn: adds " in done.stdout
