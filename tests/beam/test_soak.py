# SPDX-License-Identifier: Apache-2.0
"""A short soak test that causes each disruption once."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.beam.soak import run_soak


@pytest.mark.slow
def test_no_event_is_lost_silently(foreign_tool, tmp_path: Path) -> None:
    foreign_tool("erl", "erlang-ssl")

    assert run_soak(tmp_path, minutes=0, rate=50, interval_s=1)
