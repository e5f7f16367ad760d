# SPDX-License-Identifier: Apache-2.0
"""Meter emulation: presents a device to Modbus clients as another manufacturer's meter."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any

from heliograph.apps.gateway.exception_codes import (
    GATEWAY_PATH_UNAVAILABLE,
    GATEWAY_TARGET_NO_RESPONSE,
    ILLEGAL_ADDRESS,
    ILLEGAL_FUNCTION,
    ILLEGAL_VALUE,
    RefusedError,
)
from heliograph.modboss import ModbossError
from heliograph.modboss.links.request_pdus import parse, read_response

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from heliograph.apps.gateway.meter_registers import Meter
    from heliograph.apps.gateway.serving.shared_link import Source
    from heliograph.modboss import PollGroup


class ServedMeter:
    """Responds with the values from the gateway's latest readings.

    Stale values are never served, because a battery that controls its output based on an outdated
    reading would export power to the grid.

    Args:
        name: The device's name.
        meter: The meter to emulate.
        max_age: The maximum age of a reading, in seconds.
        groups: Returns a device's poll groups by its name, or none if another gateway polls it.
    """

    def __init__(
        self,
        name: str,
        meter: Meter,
        max_age: float,
        groups: Callable[[str], Sequence[PollGroup]],
    ) -> None:
        self.device = name
        self._meter = meter
        self._max_age = max_age
        self._groups = groups

    async def answer(self, pdu: bytes, client: str) -> tuple[Source, bytes]:  # noqa: ARG002 - any client may read
        """Handle a request; see `Target`."""
        if pdu[0] not in self._meter.functions:
            raise RefusedError(ILLEGAL_FUNCTION)
        try:
            request = parse(pdu)
        except ValueError:
            raise RefusedError(ILLEGAL_VALUE) from None
        if not self._meter.has(request.address, request.size):
            raise RefusedError(ILLEGAL_ADDRESS)
        try:
            found = self._meter.read(request.address, request.size, self._fresh_values())
        except ModbossError:  # one of the values is currently missing
            raise RefusedError(GATEWAY_TARGET_NO_RESPONSE) from None
        return "memory", read_response(pdu[0], found)

    def _fresh_values(self) -> dict[str, Any]:
        groups = self._groups(self.device)
        if not groups:
            raise RefusedError(GATEWAY_PATH_UNAVAILABLE)
        now, known = time.time(), dict[str, Any]()
        for group in groups:
            if self._meter.uses(group.names):
                read_at = min(group.times.values(), default=group.at)
                # The lower bound keeps stale values from looking fresh if the clock is set back.
                if group.failure is not None or not -1 < now - read_at <= self._max_age:
                    raise RefusedError(GATEWAY_TARGET_NO_RESPONSE)
                known |= group.values
        return known
