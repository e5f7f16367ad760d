# SPDX-License-Identifier: Apache-2.0
"""The generated scenarios that CI runs before a release. `make scenarios` runs fresh ones."""

import subprocess
import sys

import pytest


@pytest.mark.slow
@pytest.mark.parametrize(
    ("harness", "first_seed", "count"),
    # The larger sets are split so that the test workers can share them.
    [("modbus", first_seed, 250) for first_seed in range(0, 1000, 250)]
    + [("cluster", first_seed, 125) for first_seed in range(0, 500, 125)]
    + [("cluster_blocking", 0, 100)]
    + [("gateway", 0, 90), ("modbus_line", 0, 60), ("gateway_line", 0, 30)],
)
def test_generated_scenarios_violate_no_invariant(harness, first_seed, count, pytestconfig):
    command = [sys.executable, "-m", "tests.scenarios", harness]
    command += [f"--seed={first_seed}", f"--count={count}"]
    result = subprocess.run(
        command, cwd=pytestconfig.rootpath, capture_output=True, text=True, check=False
    )
    assert f": 0 of {count} scenarios failed" in result.stdout, result.stdout + result.stderr
