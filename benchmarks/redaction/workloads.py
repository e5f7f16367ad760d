# SPDX-License-Identifier: Apache-2.0
"""The log records and spans that both sides export, each in its own process."""

from __future__ import annotations

import json
import logging
from itertools import count, islice
from pydoc_data.topics import topics
from typing import TYPE_CHECKING

from opentelemetry import trace

if TYPE_CHECKING:
    from collections.abc import Callable

LONG_TEXT_LENGTH = 4096
FLUSH_TIMEOUT_S = 60
# Python's language reference mixes prose, punctuation, code and characters beyond ASCII.
REFERENCE = " ".join(topics.values())
ROWS = [
    {"id": row, "name": f"item {row}", "price": row * 1.5, "created": "2027-01-05T12:00:00Z"}
    for row in range(52)
]
JSON_ROWS = json.dumps(ROWS)

_log = logging.getLogger("shop")
_log.setLevel(logging.INFO)
_tracer = trace.get_tracer("library")
_numbers = count()
_flushes: list[Callable[[], object]] = []


def set_up_heliograph(endpoint: str) -> None:
    """Export this process's spans and log records with `otel.configure()`."""
    from heliograph import otel

    bridge = otel.configure(
        endpoint, service_name="benchmark", auto_instrument=True, signals=["traces", "logs"]
    )
    _log.addHandler(logging.NullHandler())
    _flushes.append(lambda: bridge.flush(FLUSH_TIMEOUT_S))


def set_up_sdk(endpoint: str) -> None:
    """Export them with the SDK's batch processors and OTLP exporters."""
    from opentelemetry.instrumentation.logging.handler import LoggingHandler

    from benchmarks.otel.export import SdkExport

    sdk = SdkExport(endpoint)
    trace.set_tracer_provider(sdk.providers["tracer_provider"])
    logger_provider = sdk.providers["logger_provider"]
    _log.addHandler(LoggingHandler(logger_provider=logger_provider, log_code_attributes=True))
    _flushes.append(sdk.flush)


def _long_text(number: int) -> str:
    start = number * 37 % (len(REFERENCE) - LONG_TEXT_LENGTH)
    return REFERENCE[start : start + LONG_TEXT_LENGTH]


def _log_request(number: int) -> None:
    _log.info('127.0.0.1:%d - "GET /orders/%d?page=2 HTTP/1.1" 200', number % 65_536, number)


def _log_exception(number: int) -> None:
    try:
        json.loads("{" + " " * (number % 5000))
    except ValueError:
        _log.exception("order %d is invalid", number)


def _record_request(number: int) -> None:
    attributes: dict[str, str | int] = {
        "http.request.method": "GET",
        "http.route": "/orders/{order}",
        "url.path": f"/orders/{number}",
        "url.query": "page=2",
        "client.port": number % 65_536,
        "user_agent.original": "Mozilla/5.0 (X11; Linux x86_64) Firefox/140.0",
        "http.response.status_code": 200,
        "order.id": f"order-{number}",
    }
    _tracer.start_span("GET /orders/{order}", attributes=attributes).end()


def _record_prompt(number: int) -> None:
    _tracer.start_span("chat", attributes={"gen_ai.prompt": _long_text(number)}).end()


WORKLOADS: dict[str, tuple[Callable[[int], None], float]] = {
    "access log line": (_log_request, 1),
    "log line with a password": (lambda number: _log.info("user=ada password=x%d", number), 1),
    "logged exception": (_log_exception, 1),
    "library's span with 8 attributes": (_record_request, 1),
    "log message with 4 kB of text": (lambda number: _log.info(_long_text(number)), 2),
    "log message with 4 kB of JSON": (lambda number: _log.info("%d %s", number, JSON_ROWS), 2),
    "library's span with 4 kB of text": (_record_prompt, 2),
}
"""Each workload's function, and the goal for its ratio to the SDK's time."""


def run(name: str, times: int) -> None:
    """Repeat a workload, and export the results."""
    record, _ = WORKLOADS[name]
    for number in islice(_numbers, times):
        record(number)
    for flush in _flushes:
        flush()
