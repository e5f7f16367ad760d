# SPDX-License-Identifier: Apache-2.0
"""Meter emulation: presents a device to Modbus clients as another manufacturer's meter."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Sequence

from heliograph.apps.gateway._config.alarm_limits import to_finite_float
from heliograph.apps.gateway._exception_codes import (
    GATEWAY_PATH_UNAVAILABLE,
    GATEWAY_TARGET_NO_RESPONSE,
    ILLEGAL_ADDRESS,
    ILLEGAL_FUNCTION,
    ILLEGAL_VALUE,
    RefusedError,
)
from heliograph.apps.gateway._meter_registers import DeviceValues, Meter, conversion_factor
from heliograph.modboss import ModbossError
from heliograph.modboss._links.request_pdus import parse, read_response
lazy from heliograph.apps.gateway._shared_link import Source
lazy from heliograph.apps.gateway._writes.write_queue import Origin
lazy from heliograph.modboss import PollGroup


class ServedMeter:
    """Responds with the values from the gateway's latest readings, in the meter's units.

    Stale values are never served, because a battery that controls its output based on an outdated
    reading would export power to the grid.

    Args:
        name: The device's name.
        meter: The meter to emulate.
        max_age: The maximum age of a reading, in seconds.
        groups: Returns a device's poll groups by its name, or none if another gateway polls it.
        supplied_names: Returns the names for which a device has ever had a value.
    """

    def __init__(
        self,
        name: str,
        meter: Meter,
        max_age: float,
        groups: Callable[[str], Sequence[PollGroup]],
        supplied_names: Callable[[str], Collection[str]],
    ) -> None:
        self.device = name
        self._meter = meter
        self._max_age = max_age
        self._groups = groups
        self._supplied_names = supplied_names

    async def answer(self, pdu: bytes, origin: Origin) -> tuple[Source, bytes]:  # noqa: ARG002 - any client may read
        """Handle a request; see `Target`."""
        if pdu[0] not in self._meter.functions:
            raise RefusedError(ILLEGAL_FUNCTION)
        try:
            request = parse(pdu)
        except ValueError:
            raise RefusedError(ILLEGAL_VALUE) from None
        if not self._meter.has_registers(request.address, request.size):
            raise RefusedError(ILLEGAL_ADDRESS)
        values = self._fresh_values()
        supplied = self._supplied_names(self.device)
        try:
            registers = self._meter.read(request.address, request.size, values, supplied)
        except LookupError, ModbossError, OverflowError:
            raise RefusedError(GATEWAY_TARGET_NO_RESPONSE) from None
        return "memory", read_response(pdu[0], registers)

    def _fresh_values(self) -> DeviceValues:
        groups = self._groups(self.device)
        if not groups:
            raise RefusedError(GATEWAY_PATH_UNAVAILABLE)
        values: dict[str, float | None] = {}
        for group in groups:
            # A SunSpec device's names are unknown until its first reading.
            if group.names and not self._meter.uses(group.names):
                continue
            if not self._is_fresh(group):
                raise RefusedError(GATEWAY_TARGET_NO_RESPONSE)
            values |= {name: _in_standard_unit(group, name) for name in group.names}
        return values

    def _is_fresh(self, group: PollGroup) -> bool:
        age = time.time() - min(group.times.values(), default=group.at)
        # The lower bound keeps stale values from looking fresh if the clock is set back.
        return group.failure is None and -1 < age <= self._max_age


def _in_standard_unit(group: PollGroup, name: str) -> float | None:
    """Return a group's latest number for `name` in its standard unit, or None if it has none."""
    number = to_finite_float(group.values.get(name))
    mapping = group.device.schema.mappings.get(name)
    if number is None or mapping is None:
        return None
    factor = conversion_factor(name, mapping.unit)
    return None if factor is None else number * factor
