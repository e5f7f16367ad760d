# SPDX-License-Identifier: Apache-2.0
"""Fixtures for the gateway's tests."""

from __future__ import annotations

import pytest

from tests.support.gateway import shorten_discovery_delay


@pytest.fixture(autouse=True)
def short_discovery_delay(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shorten the delay that Home Assistant needs between discovery messages."""
    shorten_discovery_delay(monkeypatch, 0.1)
