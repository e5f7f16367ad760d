# SPDX-License-Identifier: Apache-2.0
"""What tests of gateways with a broker share."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from heliograph.apps.gateway.mqtt import publisher
from tests.support.mqtt import Broker


@pytest.fixture
def broker(foreign_tool: Any, tmp_path: Path) -> Iterator[Broker]:
    made = Broker(foreign_tool("mosquitto", "mosquitto"), tmp_path)
    yield made
    made.stop()


@pytest.fixture(autouse=True)
def soon(monkeypatch: pytest.MonkeyPatch) -> None:
    """No test needs the time that people's programs are given."""
    monkeypatch.setattr(publisher, "_DISCOVERY_DELAY_S", 0.1)
