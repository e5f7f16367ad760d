# SPDX-License-Identifier: Apache-2.0
"""Fixtures for the core's tests: recording handlers and a manual clock."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Mapping
from typing import Any

import pytest

from heliograph import Telemetry
from heliograph.testing import FrozenClock, frozen_clock

Payload = Mapping[str, Any]
HandlerCall = tuple[str, Payload, Payload, Any]


@pytest.fixture
def calls() -> list[HandlerCall]:
    """The arguments of each call to the `record` handler, in order."""
    return []


@pytest.fixture
def record(calls: list[HandlerCall]) -> Callable[[str, Payload, Payload, Any], None]:
    """A handler that appends its arguments to `calls`."""

    def handler(event: str, measurements: Payload, metadata: Payload, config: Any) -> None:
        calls.append((event, measurements, metadata, config))

    return handler


@pytest.fixture
def failures(telemetry: Telemetry) -> list[tuple[Payload, Payload]]:
    """The measurements and metadata of each `telemetry.handler.failure` event, in order."""
    events: list[tuple[Payload, Payload]] = []
    telemetry.attach(
        "failures",
        "telemetry.handler.failure",
        lambda _event, measurements, metadata, _config: events.append((measurements, metadata)),
    )
    return events


@pytest.fixture
def clock() -> Iterator[FrozenClock]:
    """A manual clock at 1,000 s (monotonic) and 2,000 s (wall). Span contexts count from 1."""
    with frozen_clock(monotonic_ns=1_000 * 10**9, time_ns=2_000 * 10**9) as clock:
        yield clock


@pytest.fixture
def disabled_logging() -> Iterator[None]:
    """Discard all log records, for tests in which thousands of handlers fail."""
    logging.disable()
    yield
    logging.disable(logging.NOTSET)
