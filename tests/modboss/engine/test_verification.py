# SPDX-License-Identifier: Apache-2.0
"""A write is done once: counted at the device, whatever becomes of the answer."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest

from heliograph.modboss import (
    AcknowledgedError,
    AsyncDevice,
    DeviceError,
    GatewayTargetError,
    LinkLostError,
    ReplyTimeoutError,
    RetryPolicy,
    Schema,
    Tcp,
    WriteMismatchError,
    coil,
    holding_register,
)
from heliograph.modboss.engine.verification import read_back_matches
from heliograph.modboss.virtual import Refuse, Reset, Silence, VirtualDevice, VirtualServer
from tests.modboss.support import stream_server
from tests.support.virtual_time import virtual_time

pytestmark = pytest.mark.usefixtures("quiet_pymodbus")

EAGER = RetryPolicy(attempts=4, initial_delay=0)
"""Tries again after every error, if it may."""


class Motor(Schema):
    steps = holding_register(7, "uint16", mode="w")
    speed = holding_register(10, "uint16", mode="rw")
    ramp = holding_register(11, "uint16", mode="rw")
    far = holding_register(50, "uint16", mode="rw")
    pump = coil(3, "boolean", mode="rw")
    horn = coil(9, "boolean", mode="w")


@asynccontextmanager
async def motor() -> AsyncIterator[tuple[VirtualDevice, AsyncDevice[Motor]]]:
    virtual = VirtualDevice(Motor, {"speed": 0, "ramp": 0, "far": 0, "pump": False})
    async with (
        VirtualServer(virtual) as server,
        AsyncDevice(Motor, server.transport, retry=EAGER) as device,
    ):
        yield virtual, device


def writes(virtual: VirtualDevice) -> list[int]:
    """The functions of all writes that came."""
    return [each.function for each in virtual.requests if each.function > 4]


@pytest.mark.parametrize(
    ("fault", "error"),
    [
        (Refuse(5), AcknowledgedError),
        (Refuse(11), GatewayTargetError),
        (Silence(), ReplyTimeoutError),
        (Reset(), LinkLostError),
    ],
    ids=repr,
)
@pytest.mark.parametrize("name", ["steps", "horn"])
@virtual_time
async def test_a_write_that_may_have_been_carried_out_is_not_sent_again(
    name: str, fault: Any, error: type[DeviceError]
) -> None:
    async with motor() as (virtual, device):
        virtual.inject(fault, only="write")

        with pytest.raises(error) as raised:
            await device.write({name: True if name == "horn" else 1})

        assert len(writes(virtual)) == 1
    assert raised.value.unknown == raised.value.not_written == (name,)
    said = "accepted, and not sent again" if error is AcknowledgedError else "write outcome unknown"
    assert str(raised.value).endswith(f"; written before: nothing; {said}: '{name}'")


@pytest.mark.parametrize("fault", [Silence(), Reset()], ids=repr)
@pytest.mark.parametrize(("name", "value"), [("speed", 70), ("pump", True)])
@virtual_time
async def test_write_with_lost_response_is_read_back(name: str, value: Any, fault: Any) -> None:
    async with motor() as (virtual, device):
        virtual.inject(fault, only="write")

        await device.write({name: value})

        assert len(writes(virtual)) == 1
        assert virtual[name] == value


@virtual_time
async def test_a_read_back_that_fails_is_repeated() -> None:
    async with motor() as (virtual, device):
        virtual.inject(Silence(), only="write")
        virtual.inject(Refuse(6), only="read", times=1)

        await device.write({"speed": 70})

        assert len(writes(virtual)) == 1
        assert virtual["speed"] == 70


@virtual_time
async def test_a_write_that_was_lost_is_told_and_not_sent_again() -> None:
    async with motor() as (virtual, device):
        virtual.inject(Silence(skip_execution=True), only="write")

        with pytest.raises(ReplyTimeoutError) as raised:
            await device.write({"speed": 70})

        assert len(writes(virtual)) == 1
    assert "read back as [0] where [70] was written: 'speed'" in str(raised.value)


@virtual_time
async def test_a_busy_device_is_asked_again() -> None:
    async with motor() as (virtual, device):
        virtual.inject(Refuse(6), times=2)

        await device.write({"steps": 100})

        assert writes(virtual) == [6, 6, 6]


@virtual_time
async def test_multi_request_write_reports_outcome_per_part() -> None:
    async with motor() as (virtual, device):
        virtual.inject(Refuse(5), addresses=10)

        with pytest.raises(AcknowledgedError) as raised:
            await device.write({"steps": 5, "speed": 1, "ramp": 2, "far": 3})

        assert raised.value.written == ("steps",)
        assert raised.value.unknown == ("speed", "ramp")
        assert raised.value.not_written == ("speed", "ramp", "far")
        assert len(writes(virtual)) == 2
    assert "not written: 'far'" in str(raised.value)


@pytest.mark.parametrize("function", [22, 6])
@virtual_time
async def test_changed_bits_are_read_back_too(function: int) -> None:
    async with motor() as (virtual, device):
        if function == 6:
            with virtual.inject(Refuse(1), count=2):  # no mask writes
                await device.change_bits("speed", set_bits=0b1000)
        virtual.inject(Silence(), only="write")

        await device.change_bits("speed", set_bits=0b0101)

        assert virtual["speed"] & 0b0101 == 0b0101


@virtual_time
async def test_a_device_that_limits_a_value_is_quoted() -> None:
    async def serve(reader: Any, writer: Any) -> None:
        while request := await reader.read(260):
            writer.write(request[:-2] + b"\x00\x3c")

    async with (
        stream_server(serve) as port,
        AsyncDevice(Motor, Tcp("127.0.0.1", port), retry=EAGER) as device,
    ):
        with pytest.raises(WriteMismatchError, match="device confirmed 60") as it:
            await device.write({"speed": 70})
    assert (it.value.requested, it.value.confirmed) == (70, 60)


@pytest.mark.parametrize(("kind", "most"), [("holding_register", 123), ("coil", 1968)])
@virtual_time
async def test_more_than_a_write_takes_is_refused(kind: Any, most: int) -> None:
    device = VirtualDevice(raw={kind: dict.fromkeys(range(most + 1), 0)})
    async with VirtualServer(device) as server, AsyncDevice(Motor, server.transport) as motor:
        await motor.unit.write(kind, 0, [1] * most)

        with pytest.raises(
            ValueError, match=f"{most + 1} x {kind}: one write takes at most {most}"
        ):
            await motor.unit.write(kind, 0, [1] * (most + 1))
    assert len(device.requests) == 1


def test_registers_without_meaning_do_not_hold_what_was_written() -> None:
    class Fan(Schema):
        stage = holding_register(0, enum={0: "off", 1: "low"}, mode="rw")

    assert not read_back_matches(Fan.mappings["stage"], written=[1], found=[7])
