# SPDX-License-Identifier: Apache-2.0
"""The built-in Modbus client, which builds request PDUs and parses their responses.

*   Losing the connection fails the in-flight request immediately.
*   A timeout, a corrupt response and a response to another request raise different errors.
*   Each connection has its own client object, so that leftover bytes and callbacks from an old
    connection never affect a new one.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Any, Final

from heliograph.modboss.faults import DesyncError, GatewayTargetError, LinkError, exception_reply
from heliograph.modboss.links import function_codes as fc
from heliograph.modboss.links.exchange import Exchange, OnDone, describe_request
from heliograph.modboss.links.write_checks import Confirmation, check_confirmation

_COIL_ON: Final = 0xFF00
_MEI_READ_DEVICE_ID: Final = 14


class ModbusClient(Exchange):
    """One connection to one or more units. See `Exchange` for the arguments and attributes.

    Implements `heliograph.modboss.Client`. The link ensures that only one request is in flight.
    """

    requests: int

    # -- One method per function code -------------------------------------------------------------

    async def read_coils(self, address: int, count: int, device_id: int) -> list[int]:
        """Read coils, function 1."""
        return _unpack_bits(
            await self._request(device_id, fc.READ_COILS, address, count, "H", count), count
        )

    async def read_discrete_inputs(self, address: int, count: int, device_id: int) -> list[int]:
        """Read discrete inputs, function 2."""
        return _unpack_bits(
            await self._request(device_id, fc.READ_DISCRETE_INPUTS, address, count, "H", count),
            count,
        )

    async def read_holding_registers(self, address: int, count: int, device_id: int) -> list[int]:
        """Read holding registers, function 3."""
        return _unpack_registers(
            await self._request(device_id, fc.READ_HOLDING_REGISTERS, address, count, "H", count)
        )

    async def read_input_registers(self, address: int, count: int, device_id: int) -> list[int]:
        """Read input registers, function 4."""
        return _unpack_registers(
            await self._request(device_id, fc.READ_INPUT_REGISTERS, address, count, "H", count)
        )

    async def write_coil(self, address: int, value: int, device_id: int) -> None:
        """Write one coil, function 5."""
        expected = int(value)
        state = _COIL_ON * expected
        response = await self._request(device_id, fc.WRITE_SINGLE_COIL, address, state, "H", state)
        self._check_confirmation(
            response, address, expected, int(_confirmed_value(response) == _COIL_ON)
        )

    async def write_register(self, address: int, value: int, device_id: int) -> None:
        """Write one holding register, function 6."""
        response = await self._request(
            device_id, fc.WRITE_SINGLE_REGISTER, address, value, "H", value
        )
        self._check_confirmation(response, address, value, _confirmed_value(response))

    async def write_coils(self, address: int, values: Sequence[int], device_id: int) -> None:
        """Write coils, function 15."""
        count = len(values)
        size = (count + 7) // 8
        bits = sum(int(bit) << index for index, bit in enumerate(values)).to_bytes(size, "little")
        response = await self._request(
            device_id, fc.WRITE_MULTIPLE_COILS, address, count, f"HB{size}s", count, size, bits
        )
        self._check_confirmation(response, address, count, _confirmed_value(response))

    async def write_registers(self, address: int, values: Sequence[int], device_id: int) -> None:
        """Write holding registers, function 16."""
        count = len(values)
        fields = count, 2 * count, *values
        response = await self._request(
            device_id, fc.WRITE_MULTIPLE_REGISTERS, address, count, f"HB{count}H", *fields
        )
        self._check_confirmation(response, address, count, _confirmed_value(response))

    async def mask_write_register(
        self, address: int, masks: tuple[int, int], device_id: int
    ) -> None:
        """Modify bits of a holding register, function 22."""
        response = await self._request(device_id, fc.MASK_WRITE_REGISTER, address, 0, "HH", *masks)
        confirmed = struct.unpack_from(">HH", response, 3)
        self._check_confirmation(response, address, tuple(masks), confirmed)

    async def read_identification(
        self, first: int, kind: int, device_id: int
    ) -> tuple[dict[int, bytes], int | None]:
        """Read device identification objects, function 43/14, starting at object ID `first`.

        `kind` is 1 for the basic objects and 2 for the regular ones. Returns the objects by ID,
        and the next object ID if more follow.
        """
        # The MEI type and the Read Device ID code occupy the address field of other requests.
        mei_and_code = _MEI_READ_DEVICE_ID << 8 | kind
        response = await self._request(
            device_id, fc.READ_DEVICE_IDENTIFICATION, mei_and_code, 0, "B", first
        )
        objects = {}
        offset = 7
        while offset + 1 < len(response):
            end = offset + 2 + response[offset + 1]
            objects[response[offset]] = response[offset + 2 : end]
            offset = end
        return objects, response[5] if response[4] else None

    # -- Reading without a task -------------------------------------------------------------------

    def start_read(
        self, function: int, address: int, count: int, device_id: int, on_done: OnDone
    ) -> None:
        """Send a read. `on_done` receives its outcome, which it must pass to `parse_read`."""
        pdu = self._build_pdu(device_id, function, address, count, "H", count)
        self._start_exchange(
            self._frames.encode(device_id, self._next_transaction_id(), pdu), on_done
        )

    def parse_read(self, outcome: bytes | LinkError) -> list[int]:
        """Return the values of the read that has just completed, or raise its error."""
        if isinstance(outcome, LinkError):
            raise outcome
        _, function, _, count = self._last_request
        self._check_function(outcome, function)
        if function in fc.BIT_READS:
            return _unpack_bits(outcome, count)
        return _unpack_registers(outcome)

    # -- Sending and validating -------------------------------------------------------------------

    async def _request(
        self, device_id: int, function: int, address: int, count: int, layout: str, *fields: Any
    ) -> bytes:
        """Send a request and return the response PDU. `layout` packs the fields after `address`."""
        pdu = self._build_pdu(device_id, function, address, count, layout, *fields)
        frame = self._frames.encode(device_id, self._next_transaction_id(), pdu)
        if not (device_id or self._has_transaction_ids):
            await self._broadcast(frame)
            return pdu
        response = await self._exchange(frame)
        self._check_function(response, function)
        return response

    def _build_pdu(
        self, device_id: int, function: int, address: int, count: int, layout: str, *fields: Any
    ) -> bytes:
        """Return the PDU of the next request, and record what its response must match."""
        if not (device_id or self._has_transaction_ids) and function in fc.READS:
            raise ValueError(
                f"{self._endpoint}: device 0 is the broadcast address; it cannot be read"
            )
        self._last_request = device_id, function, address, count
        try:
            return struct.pack(f">BH{layout}", function, address, *fields)
        except struct.error as exc:
            raise ValueError(
                f"{self._endpoint}, {describe_request(self._last_request)}: addresses and "
                f"register values must be integers from 0 to 65535, got {[address, *fields]}"
            ) from exc

    def _check_function(self, response: bytes, function: int) -> None:
        """Raise the error for an exception response, or for a response to another function."""
        if response[0] == function:
            return
        description = f"{self._endpoint}, {describe_request(self._last_request)}"
        if response[0] == function | fc.EXCEPTION_BIT:
            refusal = exception_reply(response[1], description)
            if isinstance(refusal, GatewayTargetError):
                # The gateway gave up, but the device may still respond.
                self._record_missed_response()
            raise refusal
        self._record_missed_response()  # this request's own response may still arrive
        raise DesyncError(
            f"{description}: the response is for function {response[0] & ~fc.EXCEPTION_BIT}"
        )

    def _check_confirmation(
        self, response: bytes, address: int, written: Any, confirmed: Any
    ) -> None:
        received = Confirmation(int.from_bytes(response[1:3], "big"), confirmed)
        check_confirmation(self._endpoint, response[0], Confirmation(address, written), received)


def _unpack_registers(response: bytes) -> list[int]:
    return list(struct.unpack_from(f">{response[1] >> 1}H", response, 2))


def _unpack_bits(response: bytes, count: int) -> list[int]:
    data = response[2 : 2 + response[1]]
    bits = [byte >> index & 1 for byte in data for index in range(8)]
    return bits[:count] if 0 <= len(bits) - count < 8 else bits  # strip the last byte's padding


def _confirmed_value(response: bytes) -> int:
    """Return the 16-bit field after the address in a write response: the value or quantity."""
    return int.from_bytes(response[3:5], "big")
