# SPDX-License-Identifier: Apache-2.0
"""Smoke test for the gateway page benchmark."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from benchmarks.harness import Effort
from benchmarks.plant_page import rows

pytestmark = pytest.mark.slow


def test_gateway_page_render_time_is_measured(foreign_tool: Callable[[str, str], Path]) -> None:
    foreign_tool("chromium", "chromium")

    [row] = rows(Effort(rounds=1, share=0.01))

    assert row.case == "load and render the page with 3 devices in Chromium"
    assert row.threshold is None
    assert row.ours > 0
