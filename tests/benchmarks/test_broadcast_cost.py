# SPDX-License-Identifier: Apache-2.0
"""A smoke test for the broadcast benchmark. It doesn't check performance."""

import pytest

from benchmarks.harness import Effort
from benchmarks.partisan import broadcasts


@pytest.mark.slow
def test_both_bursts_are_measured() -> None:
    rows = broadcasts.rows(Effort(rounds=1, share=0.01))

    assert [row.is_measured for row in rows] == [True, True]
