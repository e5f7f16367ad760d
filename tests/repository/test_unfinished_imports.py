# SPDX-License-Identifier: Apache-2.0
"""A module that another thread is importing is in `sys.modules`, but still lacks its names."""

from __future__ import annotations

import asyncio
import sys
from types import ModuleType

import pytest

import heliograph
from heliograph import process
from heliograph._util import async_waiting
from heliograph.otel._delivery import backpressure
from heliograph.web import _metrics_endpoint as metrics_endpoint


def simulate_partial_import(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, name, ModuleType(name))


def test_span_propagates_an_exception_while_click_is_importing(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    simulate_partial_import("click.exceptions", monkeypatch)

    with pytest.raises(LookupError), heliograph.span("shop.find"):
        raise LookupError


def test_asyncio_loop_is_detected_while_trio_is_importing(monkeypatch: pytest.MonkeyPatch) -> None:
    async def check_detection() -> None:
        assert async_waiting.running() == ("asyncio", asyncio)
        assert process._running_loop() is asyncio.get_running_loop()
        assert backpressure._in_event_loop()

    simulate_partial_import("trio", monkeypatch)
    asyncio.run(check_detection())


def test_no_loop_is_detected_while_asyncio_is_importing(monkeypatch: pytest.MonkeyPatch) -> None:
    simulate_partial_import("asyncio", monkeypatch)

    assert not backpressure._in_event_loop()
    with pytest.raises(RuntimeError, match="no asyncio or trio task"):
        async_waiting.running()


def test_target_info_is_empty_while_the_bridge_registry_is_importing(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    simulate_partial_import("heliograph.otel._process.bridge_registry", monkeypatch)

    assert not metrics_endpoint._target_info()
