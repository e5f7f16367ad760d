# SPDX-License-Identifier: Apache-2.0
"""Emits the `modboss.serve` span for heliograph's own servers, matching instrumented pymodbus."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Any, Final

from heliograph import EMPTY, Error, Ok
from heliograph.modboss._links import function_codes as fc
from heliograph.modboss._links.client_interface import FUNCTIONS, OBJECTS
from heliograph.modboss._links.request_pdus import parse
from heliograph.modboss.events import SERVE
from heliograph.modboss.faults import exception_reply

_SPAN: Final[Any] = SERVE


@contextmanager
def serve_span(
    server_metadata: Mapping[str, Any] | None, unit: int, pdu: bytes
) -> Iterator[list[bytes]]:
    """Wrap a data access request in a span. The server appends its response to the yielded list.

    Args:
        server_metadata: Event metadata about the server and client, or None to emit no events.
        unit: The request's unit ID.
        pdu: The request PDU.
    """
    responses: list[bytes] = []
    function = pdu[0]
    request = None
    has_handlers = _SPAN.start.handlers or _SPAN.stop.handlers or _SPAN.exception.handlers
    if has_handlers and server_metadata is not None and function in OBJECTS:
        with suppress(ValueError):  # pymodbus doesn't report malformed requests either
            request = parse(pdu)
    if server_metadata is None or request is None:
        yield responses
        return
    metadata = {
        **server_metadata,
        "network_protocol": "modbus",
        "unit_id": unit,
        "object_type": OBJECTS[function],
        "starting_address": request.address,
        "address_count": request.size,
        "function_code": function,
        "function_name": FUNCTIONS[function],
    }
    with _SPAN.opened(metadata) as call:
        yield responses
        if not responses and unit:  # a broadcast (unit 0) expects no response
            call.fill(EMPTY, {"result": Error("unanswered")})
        elif responses and responses[0][0] & fc.EXCEPTION_BIT:
            fault = exception_reply(responses[0][1], "")
            call.fill(EMPTY, {"result": Error(fault.reason), **fault.details})
        else:
            call.fill(EMPTY, {"result": Ok(None)})
