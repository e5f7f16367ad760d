# SPDX-License-Identifier: Apache-2.0
"""The framework-independent parts of the applications in this directory."""

from __future__ import annotations

import logging
import os

from opentelemetry import trace

import heliograph
from heliograph import otel

log = logging.getLogger("shop")
tracer = trace.get_tracer("shop")


def configure():
    """Start the export, unless the test leaves that to `heliograph collect`."""
    if "SHOP_CONFIGURES" in os.environ:
        otel.configure(service_name="shop", auto_instrument=True)


def emit_span_and_log(name):
    """Emit a span called `name`, and a log record with that message inside it."""
    with tracer.start_as_current_span(name):
        log.warning(name)


def rows(name):
    """Yield a body that keeps a span open across its chunks."""
    with tracer.start_as_current_span(name), heliograph.bind(report=name):
        yield b"first"
        emit_span_and_log(f"{name} row")
        while name == "endless":
            yield b"x" * 65_536
    if name == "broken":
        raise LookupError("no more rows")
    yield b"last"


async def async_rows(name):
    """Like `rows`, for ASGI."""
    for row in rows(name):
        yield row
