# SPDX-License-Identifier: Apache-2.0
"""The Modbus requests with which the gateway writes values and reads them back.

A client's function 22 is forwarded as a read and a write, and 23 as function 16 and then a read.
After exception 1 to function 5 or 6, the gateway resends its own writes with 15 or 16, but not
forwarded ones. On a device without function 22, a changed bit relies on one reading of the others.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Any

from heliograph.apps.gateway._config.gateway_config import DeviceConfig, WriteRule
from heliograph.apps.gateway._config.written_values import (
    plain_value,
    to_codec_value,
    to_codec_values,
)
from heliograph.apps.gateway._exception_codes import WriteDroppedError
from heliograph.apps.gateway._retries import retry_policy
from heliograph.apps.gateway._shared_link import WRITE_GUARD
from heliograph.modboss import DeviceError, ExceptionReplyError, WriteMismatchError, awrite
from heliograph.modboss._engine.verification import write_once
from heliograph.modboss._object_types import ObjectType
from heliograph.modboss.codecs._bits import BitChange
from heliograph.modboss.errors import BatchTooLargeError
from heliograph.modboss.faults import IllegalFunctionError
lazy from heliograph.apps.gateway._writes.block_writes import BlockWrite
lazy from heliograph.modboss import AsyncDevice, Schema, Unit


def is_readable(device: AsyncDevice[Any], name: str) -> bool:
    """Return whether a mapping can be read. SunSpec points can, even before their discovery."""
    mapping = device.schema.mappings.get(name)
    return mapping is None or mapping.readable


async def read_values(device: AsyncDevice[Any], names: Iterable[str]) -> dict[str, Any]:
    """Read values, using None for write-only, rejected or undecodable ones."""
    values: dict[str, Any] = dict.fromkeys(names)
    readable = [name for name in values if is_readable(device, name)]
    if not readable:
        return values
    try:
        reading = await device.read(readable, on_decode_error="omit")
    except ExceptionReplyError as error:
        if not error.refusal:
            raise
        return values
    return values | {name: plain_value(reading.get(name)) for name in readable}


def timer_values(rule: WriteRule | None, seconds: float | None) -> dict[str, int]:
    """Return the values that set the device's own timer, if it has one. 0 stops the timer."""
    return {} if rule is None or rule.timer is None else {rule.timer: round(seconds or 0)}


class DeviceWriter:
    """Sends the requests of one write, and tracks which values may have reached the device.

    Attributes:
        schema: The schema for the write. For SunSpec, it has the current scale factors.
        reached: The names of the values that the device has or may have received.
        settling: Writes to the same registers that a reading may not reveal, by name.
            If there are any, a reading neither confirms a write nor shows which bits to preserve.
        guard: Called just before a write request is sent, and may raise `WriteDroppedError`. It is
            removed once the device has accepted a request, so that a write is never left half done.
        check_expiry: Like `guard`, but called before every write request.
    """

    def __init__(
        self, device: AsyncDevice[Any], config: DeviceConfig, schema: type[Schema]
    ) -> None:
        self.device: AsyncDevice[Any] = device
        self.config: DeviceConfig = config
        self.schema: type[Schema] = schema
        self.reached: set[str] = set()
        self.settling: dict[str, Any] = {}
        self.guard: Callable[[], None] | None = None
        self.check_expiry: Callable[[], None] | None = None
        self._retry = retry_policy(config)
        self._unit = device.unit

    @classmethod
    async def create(
        cls, device: AsyncDevice[Any], config: DeviceConfig, names: Iterable[str]
    ) -> DeviceWriter:
        """Create a writer for the named values and their timers."""
        if not device.finds_names:
            return cls(device, config, device.schema)
        names = list(names)
        rules = [config.writes[name] for name in names if name in config.writes]
        names += [rule.timer for rule in rules if rule.timer is not None]
        schema = await device.writable(dict.fromkeys(names))  # type: ignore[attr-defined]  # `finds_names` implies `writable`
        return cls(device, config, schema)

    async def read_block(self, block: BlockWrite) -> list[int]:
        """Read the registers or coils that a request would overwrite."""
        return await self.device.unit.read(block.object_type, block.address, len(block.values))

    async def write(self, values: Mapping[str, Any]) -> None:
        """Write values by name, and stop at the first one that the device rejects."""
        if values:
            await self._run(values, self._write_batch, self._unit)

    async def write_safe(self, values: Mapping[str, Any], *, single_writes: bool) -> None:
        """Write a safe value and its timer. A rejected timer doesn't hold back the value."""
        if not single_writes:
            self._unit = self._create_unit(single_writes=False)
        await self._run(values, self._write_batch, self._unit, on_refusal="split")

    async def forward(
        self, block: BlockWrite, values: Mapping[str, Any], timers: Mapping[str, int]
    ) -> None:
        """Send a client's request, which writes `values`, and set the timers, in address order."""
        earlier = {
            name: seconds
            for name, seconds in timers.items()
            if self.schema.mappings[name].starting_address < block.address
        }
        await self.write(earlier)
        await self._forward_block(block, values)
        await self.write({name: timers[name] for name in timers if name not in earlier})

    def _create_unit(self, *, single_writes: bool) -> Unit:
        default = self.device.unit
        return self.device.link.unit(
            default.device_id,
            single_writes=default.single_writes and single_writes,
            timeout=default.timeout,
            message_spacing=default.message_spacing,
        )

    async def _forward_block(self, block: BlockWrite, values: Mapping[str, Any]) -> None:
        unit = self._create_unit(single_writes=not block.is_multiple_write)
        confirmed = False

        async def send_block(*_batch: object) -> None:
            # The write operation supplies the events and retries. Its batches are ignored, because
            # they are re-encoded and may divide the client's block.
            nonlocal confirmed
            if not confirmed:
                await self._send(unit, block.object_type, block.address, list(block.values))
                confirmed = True

        await self._run(values, send_block, unit)

    async def _run(
        self,
        values: Mapping[str, Any],
        send: Callable[..., Awaitable[None]],
        unit: Unit,
        **options: Any,
    ) -> None:
        """Run a write operation. Its values count as received unless the failure rules that out."""
        self.reached.update(values)
        options |= {"retry": self._retry, "origin": unit}
        try:
            with WRITE_GUARD.set(self._call_guard):
                await awrite(
                    self.schema, to_codec_values(self.schema, dict(values)), send, **options
                )
        except WriteDroppedError:
            self.reached.clear()
            raise
        except BatchTooLargeError:  # raised before the first request
            self.reached.difference_update(values)
            raise
        except DeviceError as error:
            if not error.doubt and not isinstance(error, WriteMismatchError):
                self.reached.difference_update(error.not_written)
            raise

    def _call_guard(self) -> None:
        if self.check_expiry is not None:
            self.check_expiry()
        if self.guard is not None:
            self.guard()

    async def _write_batch(self, object_type: ObjectType, address: int, payload: Any) -> None:
        if isinstance(payload, list) and isinstance(payload[0], BitChange):
            for offset, change in enumerate(payload):
                if change.set_bits or change.clear_bits:
                    await self._with_fallback(self._change_bits, address + offset, change)
                    self.guard = None
        elif isinstance(payload, list) and len(payload) > 1:
            await self._send(self._unit, object_type, address, payload)
        else:
            await self._with_fallback(self._send, object_type, address, payload)

    async def _with_fallback(self, write: Callable[..., Awaitable[None]], *arguments: Any) -> None:
        """Write one register or coil, using function 15 or 16 if the device lacks 5 or 6."""
        try:
            await write(self._unit, *arguments)
        except IllegalFunctionError:
            if not self._unit.single_writes:
                raise
            await write(self._create_unit(single_writes=False), *arguments)

    async def _send(self, unit: Unit, object_type: ObjectType, address: int, payload: Any) -> None:
        if self.settling or self.device.link.unit_ignores_reads(unit.device_id):
            await unit.write(object_type, address, payload)
        else:  # a read-back can make up for a lost response
            await write_once(self.schema, unit, self._retry, object_type, address, payload)
        self.guard = None

    async def _change_bits(self, unit: Unit, address: int, change: BitChange) -> None:
        """Change bits of a register, even if it appears to hold them already."""
        mappings = [
            mapping
            for mapping in self.schema.mappings.values()
            if mapping.object_type == "holding_register" and address in mapping.addresses
        ]
        if any(mapping.readable for mapping in mappings):
            [held] = await unit.read("holding_register", address, 1)
            # One bad reading would overwrite the register's other bits.
            if [held] != await unit.read("holding_register", address, 1):
                [held] = await unit.read("holding_register", address, 1)
            register = held
            for mapping in mappings:
                if self.settling.get(mapping.name) is not None:
                    value = to_codec_value(mapping, self.settling[mapping.name])
                    registers = mapping.put(value, mapping.address_count * [register])
                    register = registers[address - mapping.starting_address]
            register = register & ~change.clear_bits | change.set_bits
            # Where `change_bits` has to emulate a mask write, it would use the stale reading, or
            # skip a write that a watchdog needs.
            if self.settling or register == held:
                await unit.write("holding_register", address, register)
                return
        await unit.change_bits(address, set_bits=change.set_bits, clear_bits=change.clear_bits)
