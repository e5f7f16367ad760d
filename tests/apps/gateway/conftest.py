# SPDX-License-Identifier: Apache-2.0
"""Fixtures for the gateway's tests."""

from __future__ import annotations

import pytest

from heliograph.apps.gateway.mqtt import publisher


@pytest.fixture(autouse=True)
def short_discovery_delay(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shorten the delay that Home Assistant needs between discovery messages."""
    monkeypatch.setattr(publisher, "_DISCOVERY_DELAY_S", 0.1)
