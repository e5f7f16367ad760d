# SPDX-License-Identifier: Apache-2.0
"""`Unit`: exception responses, argument validation and the choice of function codes."""

from __future__ import annotations

from array import array
from collections import deque
from collections.abc import Sequence
from typing import Any

import pytest

from heliograph.modboss import (
    DesyncError,
    DeviceBusyError,
    DeviceError,
    DeviceFailureError,
    ExceptionReplyError,
    IllegalDataAddressError,
    IllegalDataValueError,
    IllegalFunctionError,
    Link,
    Tcp,
)
from heliograph.modboss.faults import exception_reply
from heliograph.modboss.virtual import Refuse, WrongCount
from tests.support.modbus import FakeModbusServer, ScriptedDevice
from tests.support.virtual_time import virtual_time

pytestmark = pytest.mark.usefixtures("quiet_pymodbus")


@pytest.mark.parametrize(
    ("code", "kind", "reason"),
    [
        (1, IllegalFunctionError, "illegal_function"),
        (2, IllegalDataAddressError, "illegal_data_address"),
        (3, IllegalDataValueError, "illegal_data_value"),
        (4, DeviceFailureError, "device_failure"),
        (6, DeviceBusyError, "device_busy"),
        (12, ExceptionReplyError, "exception_12"),
        (255, ExceptionReplyError, "exception_255"),
    ],
)
@virtual_time
async def test_exception_codes_map_to_their_classes(
    code: int, kind: type[ExceptionReplyError], reason: str
) -> None:
    async with FakeModbusServer() as server, Link(server.transport) as link:
        server.inject(Refuse(code), times=1)
        unit = link.unit()

        with pytest.raises(kind) as raised:
            await unit.read("holding_register", 0, 1)

        error = raised.value
        assert type(error) is kind
        assert (error.code, error.reason) == (code, reason)
        assert error.details == {"exception_code": code}
        assert isinstance(error, DeviceError)
        assert f"exception {code}" in str(error)
        assert link.connected  # an exception response keeps the connection open
        assert await unit.read("holding_register", 0, 1) == [0]


def test_only_exception_codes_2_and_3_are_refusals() -> None:
    refusing = [code for code in range(1, 256) if exception_reply(code, "reading").refusal]

    assert refusing == [2, 3]


@pytest.mark.parametrize("value", [-1, 65536, 1.5, "x", None])
@virtual_time
async def test_out_of_range_value_is_not_sent(value: Any) -> None:
    device = ScriptedDevice()
    async with FakeModbusServer(device) as server, Link(server.transport) as link:
        unit = link.unit()
        for values in (value, [1, value]):
            with pytest.raises(ValueError, match=r"function (6|16) at address 5.*0 to 65535"):
                await unit.write("holding_register", 5, values)
        with pytest.raises(ValueError, match="a coil is 0 or 1"):
            await unit.write("coil", 5, 2)

        assert await unit.read("holding_register", 5, 1) == [5]
        assert len(device.requests) == 1


@pytest.mark.parametrize("object_type", ["input_register", "discrete_input"])
def test_invalid_write_is_rejected(object_type: Any) -> None:
    unit = Link(Tcp("127.0.0.1")).unit()

    with pytest.raises(ValueError, match="only holding registers and coils"):
        _ = unit.write(object_type, 0, 1)


@virtual_time
async def test_single_writes_option_selects_the_function_code() -> None:
    device = ScriptedDevice()
    async with FakeModbusServer(device) as server, Link(server.transport) as link:
        for unit in (link.unit(), link.unit(single_writes=False)):
            await unit.write("holding_register", 5, 1)
            await unit.write("holding_register", 5, [2])
            await unit.write("coil", 5, 1)
            await unit.write("holding_register", 5, [3, 4])

    assert [request.function for request in device.requests] == [6, 6, 5, 16, 16, 16, 15, 16]


@virtual_time
async def test_change_bits_falls_back_to_read_modify_write() -> None:
    device = ScriptedDevice()
    device.set_raw("holding_register", 5, [0b1010])
    async with FakeModbusServer(device) as server, Link(server.transport) as link:
        unit = link.unit()
        device.inject(Refuse(1), times=1)
        await unit.change_bits(5, set_bits=0b100, clear_bits=0b10)
        await unit.change_bits(5, set_bits=0b1)
        await unit.change_bits(5, set_bits=0b1)
        values = await unit.read("holding_register", 5, 1)

    assert values == [0b1101]
    # Function 22 is only tried once, and an unchanged value is not written.
    assert [request.function for request in device.requests] == [22, 3, 6, 3, 6, 3, 3]


@pytest.mark.parametrize(("set_bits", "clear_bits"), [(-1, 0), (0, 0x10000), (6, 12)])
@virtual_time
async def test_invalid_masks_are_rejected(set_bits: int, clear_bits: int) -> None:
    unit = Link(Tcp("127.0.0.1")).unit()

    with pytest.raises(ValueError, match=r"mask|both"):
        await unit.change_bits(0, set_bits=set_bits, clear_bits=clear_bits)


@pytest.mark.parametrize("values", [range(7, 9), array("H", [7, 8]), deque([7, 8])], ids=repr)
@virtual_time
async def test_write_accepts_any_sequence(values: Sequence[int]) -> None:
    async with FakeModbusServer() as server, Link(server.transport) as link:
        await link.unit().write("holding_register", 0, values)

        assert await link.unit().read("holding_register", 0, 2) == [7, 8]


@virtual_time
async def test_change_bits_reports_a_wrong_count_as_a_device_error() -> None:
    async with FakeModbusServer() as server, Link(server.transport) as link:
        server.inject(Refuse(1), only="write")
        server.inject(WrongCount(2), only="read")

        with pytest.raises(DesyncError, match="2 values"):
            await link.unit().change_bits(5, set_bits=2)
