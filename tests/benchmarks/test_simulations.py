# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

import json

import pytest

from tests.support.processes import REPOSITORY, run_python

pytestmark = pytest.mark.slow

SCRIPT = """
import json
from benchmarks.harness import Effort
from benchmarks.simulations import cost

print(json.dumps([row.to_json() for row in cost.rows(Effort(rounds=2), (60, 20))]))
"""


def test_large_cluster_is_compared_with_small_cluster() -> None:
    printed = run_python("-c", SCRIPT, cwd=REPOSITORY)

    (row,) = json.loads(printed)
    assert row["case"] == "time per simulated event, 60 nodes"
    assert (row["baseline"], row["threshold"]) == ("20 nodes", 2.1)
    assert row["ours"] > 0
    assert row["ratio"] > 0
    assert len(row["middle"]) == 2
