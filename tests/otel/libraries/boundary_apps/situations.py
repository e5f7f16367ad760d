# SPDX-License-Identifier: Apache-2.0
"""What the applications of test_request_boundaries.py do, independent of their framework."""

from __future__ import annotations

import logging
import os

from opentelemetry import trace

import heliograph
from heliograph import otel

log = logging.getLogger("shop")
tracer = trace.get_tracer("shop")


def configure():
    if "SHOP_CONFIGURES" in os.environ:
        otel.configure(service_name="shop", everything=True)


def work(name):
    with tracer.start_as_current_span(name):
        log.warning(name)


def rows(name):
    """Yield a body that keeps a span open across its chunks."""
    with tracer.start_as_current_span(name), heliograph.bind(report=name):
        yield b"first"
        work(f"{name} row")
        while name == "endless":
            yield b"x" * 65_536
    if name == "broken":
        raise LookupError("no more rows")
    yield b"last"


async def async_rows(name):
    for row in rows(name):
        yield row
