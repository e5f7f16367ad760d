# SPDX-License-Identifier: Apache-2.0
"""Minimized export scenarios, each of which has found a defect. None depends on timing."""

import subprocess
import sys

import pytest

from tests.scenarios.scenario import Scenario, Step

SCENARIOS = {
    "replacement while a thread emits": Scenario(
        Step("configure"), Step("configure", version=2, busy=True)
    ),
    "rotation of a revoked key": Scenario(
        Step("configure"),
        Step("emit"),
        Step("emit", source="api"),
        Step("emit", source="prom"),
        Step("rotate_key", old_key=401, flush=True),
        Step("emit"),
        auto=True,
        temporality="delta",
    ),
    "span under a library's span after auto-instrumentation was turned off": Scenario(
        Step("configure", auto=True),
        Step("configure"),
        Step("open_span", source="api"),
        Step("emit"),
    ),
    "second automatic bridge takes over": Scenario(
        Step("configure"),
        Step("configure", name="two"),
        Step("shutdown"),
        Step("emit", source="api"),
        Step("emit", source="prom"),
        auto=True,
    ),
}

PROGRAM = """
import sys
from tests.scenarios import export
from tests.scenarios.scenario import Scenario, Step

sys.exit(export.run({scenario}) or 0)
"""


@pytest.mark.slow
@pytest.mark.parametrize("name", SCENARIOS)
def test_scenario_violates_no_invariant(name, pytestconfig):
    command = [sys.executable, "-c", PROGRAM.format(scenario=SCENARIOS[name])]
    result = subprocess.run(command, cwd=pytestconfig.rootpath, check=False)
    assert result.returncode == 0
