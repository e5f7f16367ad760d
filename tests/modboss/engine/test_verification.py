# SPDX-License-Identifier: Apache-2.0
"""Writes are executed at most once, and are read back to confirm or verify them."""

from __future__ import annotations

import datetime as dt
import math
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest

from heliograph.modboss import (
    AcknowledgedError,
    AsyncDevice,
    Device,
    DeviceBusyError,
    DeviceError,
    GatewayTargetError,
    IllegalDataAddressError,
    LinkLostError,
    Metadata,
    OptionError,
    ReplyTimeoutError,
    RetryPolicy,
    Schema,
    Tcp,
    UnreachableError,
    VerifyError,
    WriteMismatchError,
    coil,
    holding_register,
)
from heliograph.modboss._engine.verification import read_back_matches
from heliograph.modboss.virtual import (
    ApplyAfter,
    Delay,
    Refuse,
    Reset,
    Silence,
    VirtualDevice,
    VirtualServer,
)
from heliograph.testing import capture
from tests.modboss.support import FakeClient, stream_server
from tests.support.virtual_time import virtual_time

pytestmark = pytest.mark.usefixtures("quiet_pymodbus")

RETRY_ALL = RetryPolicy(attempts=4, initial_delay=0)
"""Retries every error without a delay."""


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
        AsyncDevice(Motor, server.transport, retry=RETRY_ALL) as device,
    ):
        yield virtual, device


def write_functions(virtual: VirtualDevice) -> list[int]:
    """Return the function codes of the writes that the device received."""
    return [request.function for request in virtual.requests if request.function > 4]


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
async def test_write_with_unknown_outcome_is_not_retried(
    name: str, fault: Any, error: type[DeviceError]
) -> None:
    async with motor() as (virtual, device):
        virtual.inject(fault, only="write")

        with pytest.raises(error) as raised:
            await device.write({name: True if name == "horn" else 1})

        assert len(write_functions(virtual)) == 1
    assert raised.value.unknown == raised.value.not_written == (name,)
    outcome = (
        "accepted, and not sent again" if error is AcknowledgedError else "write outcome unknown"
    )
    assert str(raised.value).endswith(f"; written before: nothing; {outcome}: '{name}'")


@pytest.mark.parametrize("fault", [Silence(), Reset()], ids=repr)
@pytest.mark.parametrize(("name", "value"), [("speed", 70), ("pump", True)])
@virtual_time
async def test_write_with_lost_response_is_read_back(name: str, value: Any, fault: Any) -> None:
    async with motor() as (virtual, device):
        virtual.inject(fault, only="write")

        await device.write({name: value})

        assert len(write_functions(virtual)) == 1
        assert virtual[name] == value


@virtual_time
async def test_failed_read_back_is_retried() -> None:
    async with motor() as (virtual, device):
        virtual.inject(Silence(), only="write")
        virtual.inject(Refuse(6), only="read", times=1)

        await device.write({"speed": 70})

        assert len(write_functions(virtual)) == 1
        assert virtual["speed"] == 70


@virtual_time
async def test_lost_write_reports_the_read_back_and_is_not_retried() -> None:
    async with motor() as (virtual, device):
        virtual.inject(Silence(skip_execution=True), only="write")

        with pytest.raises(ReplyTimeoutError) as raised:
            await device.write({"speed": 70})

        assert len(write_functions(virtual)) == 1
    assert "read back as [0] where [70] was written: 'speed'" in str(raised.value)


@virtual_time
async def test_write_to_a_busy_device_is_retried() -> None:
    async with motor() as (virtual, device):
        virtual.inject(Refuse(6), times=2)

        await device.write({"steps": 100})

        assert write_functions(virtual) == [6, 6, 6]


@virtual_time
async def test_multi_request_write_reports_outcome_per_part() -> None:
    async with motor() as (virtual, device):
        virtual.inject(Refuse(5), addresses=10)

        with pytest.raises(AcknowledgedError) as raised:
            await device.write({"steps": 5, "speed": 1, "ramp": 2, "far": 3})

        assert raised.value.written == ("steps",)
        assert raised.value.unknown == ("speed", "ramp")
        assert raised.value.not_written == ("speed", "ramp", "far")
        assert len(write_functions(virtual)) == 2
    assert "not written: 'far'" in str(raised.value)


@pytest.mark.parametrize("function", [22, 6])
@virtual_time
async def test_bit_change_with_lost_response_is_read_back(function: int) -> None:
    async with motor() as (virtual, device):
        if function == 6:
            with virtual.inject(Refuse(1), count=2):  # no mask writes
                await device.change_bits("speed", set_bits=0b1000)
        virtual.inject(Silence(), only="write")

        await device.change_bits("speed", set_bits=0b0101)

        assert virtual["speed"] & 0b0101 == 0b0101


@virtual_time
async def test_clamped_write_raises_write_mismatch_error() -> None:
    async def serve(reader: Any, writer: Any) -> None:
        while request := await reader.read(260):
            writer.write(request[:-2] + b"\x00\x3c")

    async with (
        stream_server(serve) as port,
        AsyncDevice(Motor, Tcp("127.0.0.1", port), retry=RETRY_ALL) as device,
    ):
        with pytest.raises(WriteMismatchError, match="device confirmed 60") as raised:
            await device.write({"speed": 70})
    assert (raised.value.requested, raised.value.confirmed) == (70, 60)


@pytest.mark.parametrize(("kind", "limit"), [("holding_register", 123), ("coil", 1968)])
@virtual_time
async def test_write_above_the_protocol_limit_is_rejected(kind: Any, limit: int) -> None:
    device = VirtualDevice(raw={kind: dict.fromkeys(range(limit + 1), 0)})
    async with VirtualServer(device) as server, AsyncDevice(Motor, server.transport) as motor:
        await motor.unit.write(kind, 0, [1] * limit)

        with pytest.raises(
            ValueError, match=f"{limit + 1} x {kind}: one write takes at most {limit}"
        ):
            await motor.unit.write(kind, 0, [1] * (limit + 1))
    assert len(device.requests) == 1


def test_undecodable_read_back_is_a_mismatch() -> None:
    class Fan(Schema):
        stage = holding_register(0, enum={0: "off", 1: "low"}, mode="rw")

    assert not read_back_matches(Fan.mappings["stage"], written=[1], read_back=[7])


@pytest.mark.parametrize("delay_s", [0, 2, 4.99])
@virtual_time
async def test_verification_returns_as_soon_as_the_device_has_settled(delay_s: float) -> None:
    async with motor() as (virtual, device):
        virtual.inject(ApplyAfter(delay_s))
        started_at = time.monotonic()
        await device.write({"speed": 7}, verify=True, settling_time=5)
        assert delay_s <= time.monotonic() - started_at < delay_s + 0.3
        assert write_functions(virtual) == [6]


@pytest.mark.parametrize("settling_time", [0, 0.1, 5])
@virtual_time
async def test_verification_fails_after_the_settling_time(settling_time: float) -> None:
    async with motor() as (virtual, device):
        virtual.inject(ApplyAfter(6), names="speed")
        started_at = time.monotonic()
        with pytest.raises(VerifyError) as raised:
            await device.write({"speed": 7, "ramp": 1}, verify=True, settling_time=settling_time)
        assert time.monotonic() - started_at == pytest.approx(settling_time, abs=0.05)
        assert raised.value.mismatches == {"speed": ([7], [0])}
        assert raised.value.written == ("ramp",)


@virtual_time
async def test_verification_reads_again_if_a_slow_response_outlasts_the_settling_time() -> None:
    async with motor() as (virtual, device):
        virtual.inject(ApplyAfter(0.5))
        virtual.inject(Delay(2), only="read")
        await device.write({"speed": 7}, verify=True, settling_time=1)
        assert len(virtual.requests) == 3


@pytest.mark.parametrize("fault", [Refuse(6), Refuse(11), Silence(), Reset()], ids=repr)
@virtual_time
async def test_verification_outlasts_transient_read_errors_while_settling(fault: Any) -> None:
    async with motor() as (virtual, device):
        virtual.inject(fault, only="read", times=RETRY_ALL.attempts + 1)
        await device.write({"speed": 7}, verify=True, settling_time=60)
        assert write_functions(virtual) == [6]


@pytest.mark.parametrize(
    ("code", "error", "duration_s"), [(6, DeviceBusyError, 5), (2, IllegalDataAddressError, 0)]
)
@virtual_time
async def test_verification_only_waits_for_transient_read_errors(
    code: int, error: type[DeviceError], duration_s: float
) -> None:
    async with motor() as (virtual, device):
        virtual.inject(Refuse(code), only="read")
        started_at = time.monotonic()
        with pytest.raises(error) as raised:
            await device.write({"speed": 7}, verify=True, settling_time=5)
        assert time.monotonic() - started_at == pytest.approx(duration_s, abs=0.05)
        assert raised.value.written == ("speed",)


@pytest.mark.medium
@virtual_time
async def test_failed_verification_emits_one_event_per_differing_value() -> None:
    async with motor() as (virtual, device):
        virtual.inject(ApplyAfter(6), names=["speed", "far"])
        with capture("modboss.verification.failed") as events, pytest.raises(VerifyError):
            await device.write({"speed": 7, "ramp": 1, "far": 2}, verify=True, settling_time=5)
    assert [event.metadata["mapping"] for event in events] == ["speed", "far"]


@virtual_time
async def test_late_value_and_failed_read_back_emit_no_verification_event() -> None:
    async with motor() as (virtual, device):
        with capture("modboss.verification.failed") as events:
            virtual.inject(ApplyAfter(2))
            await device.write({"speed": 7}, verify=True, settling_time=5)
            virtual.inject(Refuse(6), only="read")
            with pytest.raises(DeviceBusyError):
                await device.write({"speed": 8}, verify=True)
    assert list(events) == []


def test_synchronous_verification_event_identifies_the_device() -> None:
    virtual = VirtualDevice(Motor)
    virtual.inject(ApplyAfter(600))
    with (
        VirtualServer(virtual) as server,
        Device(Motor, server.transport) as device,
        capture("modboss.verification.failed") as events,
        pytest.raises(VerifyError),
    ):
        device.write({"speed": 7}, verify=True)
    [event] = events
    expected = {"schema": "Motor", "mapping": "speed", "server_address": "127.0.0.1", "unit_id": 1}
    assert event.metadata.items() >= expected.items()


def test_synchronous_verification_outlasts_a_busy_device() -> None:
    virtual = VirtualDevice(Motor)
    virtual.inject(Refuse(6), only="read", times=1)
    with VirtualServer(virtual) as server, Device(Motor, server.transport, retry=None) as device:
        device.write({"speed": 7}, verify=True, settling_time=60)
    assert [request.function for request in virtual.requests] == [6, 3, 3]


def test_synchronous_verification_waits_for_the_device_to_settle() -> None:
    # The clock counts requests, so that exactly one read-back returns the old value.
    arrivals: list[object] = []
    virtual = VirtualDevice(Motor, clock=lambda: len(arrivals))
    virtual.on_request = arrivals.append
    virtual.inject(ApplyAfter(2))
    with VirtualServer(virtual) as server, Device(Motor, server.transport) as device:
        device.write({"speed": 7}, verify=True, settling_time=60)
    assert [request.function for request in virtual.requests] == [6, 3, 3]


@pytest.mark.parametrize(
    ("verify", "settling_time"),
    [(True, -1), (True, math.nan), (True, "5"), (True, True), (False, 5)],
)
@virtual_time
async def test_invalid_settling_time_writes_nothing(verify: bool, settling_time: Any) -> None:
    async with motor() as (virtual, device):
        with pytest.raises(OptionError, match="settling_time"):
            await device.write({"speed": 7}, verify=verify, settling_time=settling_time)
        assert virtual.requests == ()


@pytest.mark.parametrize("name", ["command", "pulses"])
@virtual_time
async def test_lost_write_is_not_read_back_from_a_status_or_clear_on_read_register(
    name: str,
) -> None:
    class Valve(Schema):
        command = holding_register(0, "uint16", mode="w")
        status = holding_register(0, "uint16", shared=True)
        pulses = holding_register(5, "uint16", mode="rw", gap_safe=False)

    virtual = VirtualDevice(raw={"holding_register": {0: 1, 5: 1}})
    virtual.inject(Silence(skip_execution=True), only="write")
    async with VirtualServer(virtual) as server, AsyncDevice(Valve, server.transport) as device:
        with pytest.raises(ReplyTimeoutError) as raised:
            await device.write({name: 1})

    assert raised.value.unknown == (name,)
    assert [request.function for request in virtual.requests] == [6]


@virtual_time
async def test_verification_passes_the_context_to_codecs() -> None:
    class RatioCodec:
        def encode(self, value: int, metadata: Metadata) -> int:
            return value * int(metadata.context["ratio"])

        def decode(self, register: int, metadata: Metadata) -> int:
            return register // int(metadata.context["ratio"])

    class Gearbox(Schema):
        speed = holding_register(0, RatioCodec(), mode="rw")

    virtual = VirtualDevice(raw={"holding_register": {0: 0}})
    virtual.inject(ApplyAfter(1))
    async with VirtualServer(virtual) as server, AsyncDevice(Gearbox, server.transport) as device:
        with pytest.raises(VerifyError) as raised:
            await device.write({"speed": 4}, verify=True, context={"ratio": 2})

    assert raised.value.mismatches == {"speed": ([8], [0])}


@virtual_time
async def test_verification_waits_for_an_unset_clock() -> None:
    class Logger(Schema):
        clock = holding_register(
            0,
            "datetime",
            parts=["year", "month", "day", "hour", "minute", "second"],
            missing=0,
            mode="rw",
        )

    new_year = dt.datetime.fromisoformat("2026-01-01T00:00")
    virtual = VirtualDevice(Logger)
    virtual.inject(ApplyAfter(1))
    async with VirtualServer(virtual) as server, AsyncDevice(Logger, server.transport) as device:
        await device.write({"clock": new_year}, verify=True, settling_time=5)

    assert virtual["clock"] == new_year


class RestartingClient(FakeClient):
    """A device that accepts a write, and is then unreachable."""

    async def write_register(self, address: int, value: int, device_id: int) -> None:
        pass

    async def read_holding_registers(self, address: int, count: int, device_id: int) -> list[int]:
        raise UnreachableError("connection refused")


def test_failed_verification_read_lists_the_names_as_written() -> None:
    with pytest.raises(UnreachableError) as raised:
        Device(Motor, RestartingClient(), retry=None).write({"pump": True, "speed": 4}, verify=True)

    assert (raised.value.written, raised.value.not_written) == (("pump", "speed"), ())


@virtual_time
async def test_failed_async_verification_read_lists_the_names_as_written() -> None:
    with pytest.raises(UnreachableError, match="written before: 'speed'"):
        await AsyncDevice(Motor, RestartingClient()).write({"speed": 4}, verify=True)


def test_read_back_that_a_custom_codec_rejects_is_a_mismatch() -> None:
    class Valve(Schema):
        state = holding_register(0, "state")

        @staticmethod
        def decode_state(value: int) -> str:
            return {1: "open"}[value]

    assert not read_back_matches(Valve.mappings["state"], [1], [0])
