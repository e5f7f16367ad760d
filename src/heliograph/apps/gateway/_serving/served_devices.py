# SPDX-License-Identifier: Apache-2.0
"""Routes Modbus client requests to devices, according to `serve` in the gateway file."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from ipaddress import IPv4Network, IPv6Network
from typing import Any, Final

from heliograph.apps.gateway._config.gateway_config import DeviceConfig, Serve
from heliograph.apps.gateway._exception_codes import (
    GATEWAY_PATH_UNAVAILABLE,
    ILLEGAL_FUNCTION,
    ILLEGAL_VALUE,
    RefusedError,
)
from heliograph.apps.gateway._meter_registers import meter
from heliograph.apps.gateway._serving.modbus_server import ModbusServer, Target
from heliograph.apps.gateway._serving.served_meter import ServedMeter
from heliograph.apps.gateway._shared_link import (
    READS,
    SharedDevice,
    Source,
    shared_device_of,
)
from heliograph.apps.gateway._writes.block_writes import BlockWrite
from heliograph.modboss._links import function_codes as fc
from heliograph.modboss._links.request_pdus import parse, read_response
lazy from heliograph.apps.gateway._writes.set_points import SetPoints
lazy from heliograph.apps.gateway._writes.write_queue import Origin
lazy from heliograph.modboss import AsyncDevice, PollGroup

_ECHOED_WRITES: Final = fc.SINGLE_WRITES | {fc.MASK_WRITE_REGISTER}
"""The function codes whose response repeats the whole request."""
_WRITES: Final = _ECHOED_WRITES | {
    fc.WRITE_MULTIPLE_COILS,
    fc.WRITE_MULTIPLE_REGISTERS,
    fc.READ_WRITE_MULTIPLE_REGISTERS,
}
_READ_DEVICE_ID: Final = b"\x2b\x0e"
"""The prefix of a Read Device Identification request."""
_DIRECT_UNIT_IDS: Final = (0, 255)
"""The unit IDs that many clients use to address a directly connected device."""


class ServedDevice:
    """Proxies a device with its own register layout to the clients of one listen address."""

    def __init__(
        self,
        name: str,
        serve: Serve,
        find: Callable[[str], AsyncDevice[Any] | None],
        set_points: SetPoints,
    ) -> None:
        self.device = name
        self._serve = serve
        self._find_device = find
        self._set_points = set_points

    async def answer(self, pdu: bytes, origin: Origin) -> tuple[Source, bytes]:
        """Handle a request; see `Target`."""
        polled = self._find_device(self.device)
        if polled is None:  # another gateway polls the device
            raise RefusedError(GATEWAY_PATH_UNAVAILABLE)
        device = shared_device_of(polled)
        if pdu[0] in READS or pdu[0] in _WRITES:
            return await self._read_or_write(device, pdu, origin)
        if pdu[:2] == _READ_DEVICE_ID and len(pdu) == 4:
            return "request", await _identify(device, pdu)
        raise RefusedError(ILLEGAL_FUNCTION)

    async def _read_or_write(
        self, device: SharedDevice, pdu: bytes, origin: Origin
    ) -> tuple[Source, bytes]:
        try:
            request = parse(pdu)
        except ValueError:
            raise RefusedError(ILLEGAL_VALUE) from None
        function = pdu[0]
        addresses = range(request.address, request.address + request.size)
        if request.values is not None:
            block = _to_block_write(function, request.address, request.values)
            await self._set_points.forward(self.device, block, self._serve.writes, origin)
            if request.read is None:
                return "request", pdu if function in _ECHOED_WRITES else pdu[:5]
            function = fc.READ_HOLDING_REGISTERS
            addresses = request.read
        max_age = self._serve.cache_ttl
        values, source = await device.read(function, addresses.start, len(addresses), max_age)
        return source, read_response(pdu[0], values)


async def _identify(device: SharedDevice, pdu: bytes) -> bytes:
    """Return the response to a Read Device Identification request."""
    read_code, first_id = pdu[2:]
    objects, next_id = await device.identify(read_code, first_id)
    # Individual access, and stream access up to the requested category.
    conformity_level = 0x80 | min(read_code, 3)
    more_follows = 0 if next_id is None else 0xFF
    response = pdu[:3] + bytes((conformity_level, more_follows, next_id or 0, len(objects)))
    for object_id, text in objects.items():
        response += bytes((object_id, len(text))) + text
    return response


def _to_block_write(function: int, address: int, values: Sequence[int]) -> BlockWrite:
    if function == fc.MASK_WRITE_REGISTER:
        and_mask, or_mask = values
        return BlockWrite(function, address, [or_mask], and_mask)
    return BlockWrite(function, address, values)


class ServedDevices:
    """Manages all of a gateway's Modbus servers.

    Args:
        find: Returns a device by name, or None while this gateway is not polling it.
        groups: Returns a device's poll groups by its name.
        supplied_names: Returns the names for which a device has ever had a value.
        set_points: Performs the clients' writes.
    """

    def __init__(
        self,
        find: Callable[[str], AsyncDevice[Any] | None],
        groups: Callable[[str], Sequence[PollGroup]],
        supplied_names: Callable[[str], Collection[str]],
        set_points: SetPoints,
    ) -> None:
        self._find_device = find
        self._groups = groups
        self._supplied_names = supplied_names
        self._set_points = set_points
        self._servers: dict[str, ModbusServer] = {}

    async def configure(self, devices: Mapping[str, DeviceConfig]) -> None:
        """Apply a configuration. Clients stay connected to addresses that are still served."""
        targets: dict[str, dict[int | None, Target]] = defaultdict(dict)
        allowed: dict[str, dict[str, Sequence[IPv4Network | IPv6Network]]] = defaultdict(dict)
        for device in devices.values():
            for serve in device.serve:
                if serve.meter is not None:
                    kind = meter(serve.meter, device.name)
                    emulated = ServedMeter(
                        device.name, kind, serve.cache_ttl, self._groups, self._supplied_names
                    )
                    targets[serve.listen][None] = emulated
                else:
                    targets[serve.listen][device.unit] = ServedDevice(
                        device.name, serve, self._find_device, self._set_points
                    )
                allowed[serve.listen][device.name] = serve.allow
        for listens in self._servers.keys() - targets.keys():
            await self._servers.pop(listens).close()
        for listens, served in targets.items():
            server = self._servers.setdefault(listens, ModbusServer(listens))
            if len(served) == 1:
                [only_target] = served.values()
                for unit in _DIRECT_UNIT_IDS:
                    served.setdefault(unit, only_target)
            server.targets = served
            server.allowed = allowed[listens]

    async def listen(self) -> dict[str, Exception]:
        """Start any servers that are not listening yet, and return the errors by address."""
        failures: dict[str, Exception] = {}
        for listens, server in list(self._servers.items()):  # a reload may change them meanwhile
            if (failure := await server.listen()) is not None:
                failures[listens] = failure
        return failures

    def state(self, device: DeviceConfig) -> dict[str, list[str]]:
        """Return the connected clients for each address at which a device is served."""
        return {
            serve.listen: self._servers[serve.listen].clients
            for serve in device.serve
            if serve.listen in self._servers  # not yet during startup or a reload
        }

    async def close(self) -> None:
        """Close all servers and connections."""
        await self.configure({})
