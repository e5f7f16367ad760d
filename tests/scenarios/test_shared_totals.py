# SPDX-License-Identifier: Apache-2.0
"""Seeded scenarios of releases with shared totals, which CI runs for every change."""

import sys

import pytest

from tests.support.processes import run_process

pytestmark = pytest.mark.slow

KILL_DURING_A_RELEASE = """
import sys
from tests.scenarios import shared_totals
from tests.scenarios.scenario import Scenario, Step

for line in range(0, shared_totals.MAX_KILL_POINT, 12):
    before = [Step("start"), Step("record", count=7), Step("export"), Step("record", count=2)]
    if violations := shared_totals.run(Scenario(*before, {steps}, Step("start", release=2))):
        sys.exit(f"killed at line {{line}}: {{violations}}")
"""


@pytest.mark.parametrize("first_seed", [0, 10, 20])
def test_generated_scenarios_violate_no_invariant(first_seed, pytestconfig):
    command = [sys.executable, "-m", "tests.scenarios", "shared_totals", "--no-minimize"]

    result = run_process(*command, f"--seed={first_seed}", "--count=10", cwd=pytestconfig.rootpath)

    assert ": 0 of 10 scenarios failed" in result.stdout, result.stdout + result.stderr


@pytest.mark.parametrize(
    "steps",
    [
        'Step("deploy", release=1, killed_at=line)',
        'Step("start", release=1), Step("kill"), Step("export", killed_at=line)',
    ],
    ids=["after a stop", "during an overlap"],
)
def test_kill_during_a_release_counts_nothing_twice(steps, pytestconfig):
    program = KILL_DURING_A_RELEASE.format(steps=steps)

    result = run_process(sys.executable, "-c", program, cwd=pytestconfig.rootpath)

    assert result.returncode == 0, result.stderr
