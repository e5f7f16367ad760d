# SPDX-License-Identifier: Apache-2.0
"""Fixtures for the tests of the live page."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from heliograph.web._history import History
from heliograph.web._page import live_page


@pytest.fixture(autouse=True)
def close_recorders() -> Iterator[None]:
    """Close all recorders, which would otherwise keep recording the spans of later tests."""
    yield
    while live_page._recorders:
        _, (_, recorder) = live_page._recorders.popitem()
        recorder.close()


@pytest.fixture
def history(tmp_path: Path) -> History:
    """An empty history in a temporary directory."""
    return History(tmp_path / "page.sqlite")
