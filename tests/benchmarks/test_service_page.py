# SPDX-License-Identifier: Apache-2.0
"""What the live page costs a service is measured, and the time to draw a failed span."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from benchmarks.harness import Effort
from benchmarks.service_page import rows

pytestmark = pytest.mark.slow


def test_a_real_service_is_measured(foreign_tool: Callable[[str, str], Path]) -> None:
    foreign_tool("chromium", "chromium")

    *costs, drawn = rows(Effort(rounds=1, share=0.1))

    assert [row.baseline for row in costs] == [None, "OpenTelemetry SDK, manual setup", None]
    assert (drawn.case, drawn.threshold) == (
        "load and render a failed trace of 5,001 spans in Chromium",
        200e6,
    )
    assert drawn.ours > 0
