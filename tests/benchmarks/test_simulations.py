# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]
SCRIPT = """
import json
from benchmarks.harness import Effort
from benchmarks.simulations import cost

print(json.dumps([row.to_json() for row in cost.rows(Effort(rounds=2), (60, 20))]))
"""


def test_large_cluster_is_compared_with_small_cluster() -> None:
    done = subprocess.run(
        [sys.executable, "-c", SCRIPT], cwd=ROOT, check=True, capture_output=True, text=True
    )

    (row,) = json.loads(done.stdout)
    assert row["case"] == "time per simulated event, 60 nodes"
    assert (row["baseline"], row["threshold"]) == ("20 nodes", 2.1)
    assert row["ours"] > 0
    assert row["ratio"] > 0
    assert len(row["middle"]) == 2
