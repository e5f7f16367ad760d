# SPDX-License-Identifier: Apache-2.0
"""The span `modboss.serve` for heliograph's own servers, as pymodbus' servers get it."""

from __future__ import annotations

from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any, Final

from heliograph.modboss.events import SERVE
from heliograph.modboss.faults import exception_reply
from heliograph.modboss.links.client_interface import FUNCTIONS, OBJECTS
from heliograph.modboss.links.request_pdus import parse
from heliograph.spans import EMPTY
from heliograph.values import Error, Ok

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

_SPAN: Final[Any] = SERVE


@contextmanager
def reported(place: Mapping[str, Any] | None, unit: int, pdu: bytes) -> Iterator[list[bytes]]:
    """Report a request that reads or writes objects; the server puts its answer into the list.

    Args:
        place: What events say about the server and the client; None for no events.
        unit: The id that the request is for.
        pdu: The request.
    """
    answers: list[bytes] = []
    asked, function = None, pdu[0]
    wanted = _SPAN.start.handlers or _SPAN.stop.handlers or _SPAN.exception.handlers
    if wanted and place is not None and function in OBJECTS:
        with suppress(ValueError):  # pymodbus, too, refuses it before it counts as a request
            asked = parse(pdu)
    if place is None or asked is None:
        yield answers
        return
    given = {
        **place,
        "network_protocol": "modbus",
        "unit_id": unit,
        "object_type": OBJECTS[function],
        "starting_address": asked.address,
        "address_count": asked.size,
        "function_code": function,
        "function_name": FUNCTIONS[function],
    }
    with _SPAN.opened(given) as call:
        yield answers
        if not answers and unit:  # a broadcast to unit 0 gets no answer
            call.fill(EMPTY, {"result": Error("unanswered")})
        elif answers and answers[0][0] & 0x80:
            fault = exception_reply(answers[0][1], "")
            call.fill(EMPTY, {"result": Error(fault.reason), **fault.details})
        else:
            call.fill(EMPTY, {"result": Ok(None)})
