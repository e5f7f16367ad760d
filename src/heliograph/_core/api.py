# SPDX-License-Identifier: Apache-2.0
"""The core API: `execute` emits an event, which calls the handlers attached to its name.

A library emits named events:

    heliograph.execute("shop.order.placed", {"count": 1}, {"order_id": "A-17"})

The application attaches handlers to them:

    heliograph.attach("audit", "shop.order.placed", write_audit_line)

The design follows Erlang's `:telemetry` 1.x, and docs/core/events.md lists the differences.
The `heliograph` package exports these names.
"""

from __future__ import annotations

from typing import Final

from heliograph._core.dispatcher import Event, Span, Telemetry, default
from heliograph._core.handlers import HandlerAttachment, HandlerInfo, Observation
from heliograph._core.propagation import Propagator
from heliograph._core.protocols import Execute, OpenSpan
from heliograph._core.spans import ActiveSpan
from heliograph._core.values import EMPTY, Error, Ok
from heliograph.errors import EventNameError, HandlerExistsError, HandlerNotFoundError

__all__ = [
    "EMPTY",
    "ActiveSpan",
    "Error",
    "Event",
    "EventNameError",
    "HandlerAttachment",
    "HandlerExistsError",
    "HandlerInfo",
    "HandlerNotFoundError",
    "Observation",
    "Ok",
    "Propagator",
    "Span",
    "Telemetry",
    "attach",
    "attach_many",
    "default",
    "detach",
    "execute",
    "list_handlers",
    "observe",
    "on",
    "propagator",
    "release",
    "set_propagator",
    "span",
    "traced",
]

# These are bound methods rather than wrappers, so calling them has no extra overhead.
execute: Final[Execute] = default().execute
span: Final[OpenSpan] = default().span
traced: Final = default().traced
attach: Final = default().attach
attach_many: Final = default().attach_many
on: Final = default().on
detach: Final = default().detach
release: Final = default().release
list_handlers: Final = default().list_handlers
observe: Final = default().observe


def propagator() -> Propagator:
    """Return the default dispatcher's trace context propagator."""
    return default().propagator


def set_propagator(new: Propagator) -> Propagator:
    """Set the default dispatcher's trace context propagator.

    Returns:
        The previous propagator, so that the caller can restore it.
    """
    telemetry = default()
    previous, telemetry.propagator = telemetry.propagator, new
    return previous
