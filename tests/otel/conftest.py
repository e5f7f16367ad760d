# SPDX-License-Identifier: Apache-2.0
"""Fixtures for the tests of the OpenTelemetry export."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from opentelemetry import context

from tests.otel.bridge_harness import BridgeHarness
from tests.support.exporting import running_app
from tests.support.scripted_collector import ScriptedCollector, serve_otlp_http
from tests.support.sdk_application import SdkApplication


@pytest.fixture(params=["own", "given"])
def pipeline(request: pytest.FixtureRequest) -> str:
    """Run the test with heliograph's own pipeline, and again with given SDK providers."""
    return str(request.param)


@pytest.fixture
def create_harness(pipeline: str) -> Iterator[Callable[..., BridgeHarness]]:
    """A factory that takes the options of `BridgeHarness`, and detaches it after the test."""
    initial_context = context.get_current()
    harnesses: list[BridgeHarness] = []

    def create(**options: Any) -> BridgeHarness:
        harnesses.append(BridgeHarness(pipeline, **options))
        return harnesses[-1]

    yield create
    for harness in harnesses:
        harness.span_bridge.detach()
        harness.log_bridge.detach()
        assert harness.telemetry.list_handlers() == []
    context.attach(initial_context)


@pytest.fixture
def harness(create_harness: Callable[..., BridgeHarness]) -> BridgeHarness:
    """The span and log bridges with default options."""
    return create_harness()


@pytest.fixture
def receiver() -> Iterator[ScriptedCollector]:
    """An OTLP/HTTP collector that records raw requests and can be told how to respond."""
    with serve_otlp_http() as receiver:
        yield receiver


@pytest.fixture
def application() -> SdkApplication:
    """SDK providers that export to memory."""
    return SdkApplication()


@pytest.fixture
def redis_url(foreign_tool: Callable[[str, str], Path], tmp_path: Path) -> Iterator[str]:
    """The URL of a running Redis server."""
    executable = str(foreign_tool("redis-server", "redis-server"))
    command = [executable, "--port", "{port}", "--bind", "127.0.0.1", "--save", ""]
    with running_app(command, cwd=tmp_path) as server:
        yield f"redis://127.0.0.1:{server.port}"
