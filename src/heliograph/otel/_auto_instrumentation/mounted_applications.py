# SPDX-License-Identifier: Apache-2.0
"""Avoid counting requests twice when one ASGI application is mounted inside another.

Every FastAPI or Starlette application has its own middleware that records request metrics, and a
request to a mounted application passes through both.
"""

from __future__ import annotations

from copy import copy
from functools import cache, wraps
from typing import Any, Final

from opentelemetry.metrics import Histogram, NoOpHistogram, NoOpUpDownCounter, UpDownCounter

from heliograph.otel._process.hooks import guarded

_COUNTED_KEY: Final = "heliograph.counted"
_FASTAPI_KEY: Final = "fastapi.telemetry"
"""The ASGI scope key that FastAPI sets when its built-in telemetry handles a request."""


@cache  # patches only once
@guarded("Counting requests to mounted applications only once")
def count_once(middleware: Any) -> None:
    """Patch OpenTelemetry's middleware so that only the outermost instance records metrics."""
    original_call = middleware.__call__

    @wraps(original_call)
    async def call_counting_once(self: Any, scope: Any, receive: Any, send: Any) -> None:
        if _FASTAPI_KEY in scope or scope.setdefault(_COUNTED_KEY, self) is not self:
            self = _without_metrics(self)
        await original_call(self, scope, receive, send)

    middleware.__call__ = call_counting_once


def _without_metrics(middleware: Any) -> Any:
    silent = copy(middleware)
    for name, instrument in vars(middleware).items():
        if isinstance(instrument, Histogram):
            setattr(silent, name, NoOpHistogram(name))
        elif isinstance(instrument, UpDownCounter):
            setattr(silent, name, NoOpUpDownCounter(name))
    return silent
