# SPDX-License-Identifier: Apache-2.0
"""Closes the live page's recorders after each test."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from heliograph.web.page import live_page as live


@pytest.fixture(autouse=True)
def no_recorder_is_left() -> Iterator[None]:
    """A recorder lasts as long as its process, and would export for the workers of later tests."""
    yield
    while live._recorders:
        _, (_, recorder) = live._recorders.popitem()
        recorder.close()
