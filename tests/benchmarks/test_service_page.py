# SPDX-License-Identifier: Apache-2.0
"""Smoke test for the live page benchmark."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from benchmarks.harness import Effort
from benchmarks.service_page import rows

pytestmark = pytest.mark.slow


def test_page_overhead_and_render_time_are_measured(
    foreign_tool: Callable[[str, str], Path],
) -> None:
    foreign_tool("chromium", "chromium")

    *costs, render = rows(Effort(rounds=1, share=0.1))

    assert [row.baseline for row in costs] == [None, "OpenTelemetry SDK, manual setup", None]
    assert (render.case, render.threshold) == (
        "load and render a failed trace of 5,001 spans in Chromium",
        None,
    )
    assert render.ours > 0
