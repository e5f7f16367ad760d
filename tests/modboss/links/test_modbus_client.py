# SPDX-License-Identifier: Apache-2.0
"""The built-in client's handling of invalid, fragmented and unrelated responses."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from heliograph.modboss import (
    CorruptReplyError,
    DesyncError,
    DeviceError,
    ExceptionReplyError,
    Link,
    LinkLostError,
    ReplyTimeoutError,
    RtuOverTcp,
    Tcp,
    Transport,
    WriteMismatchError,
)
from heliograph.modboss._links.modbus_client import ModbusClient
from tests.modboss.links.support import Responder, mbap_frame, raw_server, rtu_frame
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.virtual_time import run_in_virtual_time, virtual_time

pytestmark = pytest.mark.usefixtures("quiet_pymodbus")

RESPONSE_TIMEOUT_S = 0.3


def valid_response(request: bytes) -> list[bytes]:
    count = int.from_bytes(request[10:12], "big")
    return [mbap_frame(request, bytes([request[7], 2 * count]) + b"\x00\x07" * count)]


def valid_rtu_response(request: bytes) -> list[bytes]:
    count = int.from_bytes(request[4:6], "big")
    return [rtu_frame(bytes([request[1], 2 * count]) + b"\x00\x07" * count)]


@pytest.mark.parametrize(
    ("respond", "error", "message"),
    [
        (lambda _: [], ReplyTimeoutError, "no response within"),
        (
            lambda r: [mbap_frame(r, b"\x04\x02\x00\x07")],
            DesyncError,
            "the response is for function 4",
        ),
        (lambda r: [mbap_frame(r, b"\x84\x02")], DesyncError, "the response is for function 4"),
        (lambda r: [mbap_frame(r, b"\x03\x02\x00\x07", unit=9)], DesyncError, "unit ID 9"),
        (
            lambda r: [b"\xff\xfe" + mbap_frame(r, b"\x03\x02\x00\x07")[2:]],
            DesyncError,
            "transaction ID 65534",
        ),
        (
            lambda r: [r[:2] + b"\x12\x34\x00\x05\x01\x03\x02\x00\x07"],
            CorruptReplyError,
            "not a Modbus frame",
        ),
        (lambda r: [mbap_frame(r, b"\x03\x03\x00\x07\x00")], CorruptReplyError, "half a register"),
        (lambda r: [mbap_frame(r, b"\x03\x08\x00\x07")], CorruptReplyError, "too short"),
        (lambda r: [mbap_frame(r, b"\x2a\x00\x00")], CorruptReplyError, "unknown function code 42"),
        (
            lambda r: [mbap_frame(r, b"\x03\x02\x00\x07")[:9]],
            CorruptReplyError,
            "not a Modbus frame",
        ),
        (lambda _: [b"\x00" * 300], CorruptReplyError, "not a Modbus frame"),
        (lambda _: [b"HTTP/1.1 400 Bad Request\r\n\r\n"], CorruptReplyError, "not a Modbus frame"),
        (lambda r: [mbap_frame(r, b"\x83\x02")], ExceptionReplyError, "exception 2"),
    ],
    ids=range(13),
)
@virtual_time
async def test_invalid_response_raises_and_next_request_succeeds(
    respond: Responder, error: type[DeviceError], message: str
) -> None:
    async with (
        raw_server(respond, valid_response) as port,
        Link(Tcp("127.0.0.1", port, RESPONSE_TIMEOUT_S)) as link,
    ):
        unit = link.unit()

        with pytest.raises(error, match=message):
            await unit.read("holding_register", 0, 1)

        assert await unit.read("holding_register", 0, 2) == [7, 7]


@virtual_time
async def test_request_is_not_sent_without_connection() -> None:
    client = ModbusClient(Tcp("127.0.0.1"), lambda *_: None)

    for request in (client.read_holding_registers(0, 1, 1), client.write_register(0, 1, 1)):
        with pytest.raises(LinkLostError, match="before the request"):
            await request


@virtual_time
async def test_cancellation_as_the_response_arrives_does_not_block_the_link() -> None:
    async with (
        raw_server(valid_response) as port,
        Link(Tcp("127.0.0.1", port, timeout=60.0)) as link,
    ):
        unit = link.unit()
        await unit.read("holding_register", 0, 1)
        client, request = link._client, asyncio.create_task(unit.read("holding_register", 0, 1))
        received = client.data_received

        def receive(data: bytes) -> None:
            received(data)
            request.cancel()

        client.data_received = receive
        with pytest.raises(asyncio.CancelledError):
            await request

        assert await asyncio.wait_for(unit.read("holding_register", 0, 1), 30) == [7]


@pytest.mark.medium
@virtual_time
async def test_noise_byte_before_an_rtu_response_is_skipped_for_every_unit_id() -> None:
    def respond(request: bytes) -> list[bytes]:
        unit_id = request[0]
        noise = request[3:4]  # the low byte of the address
        return [noise + rtu_frame(bytes([3, 2, 0, unit_id]), unit_id)]

    async with raw_server(respond) as port, Link(RtuOverTcp("127.0.0.1", port)) as link:
        for unit_id in range(1, 256):
            for noise in (0x00, 0xFF, unit_id):
                assert await link.unit(unit_id).read("holding_register", noise, 1) == [unit_id]


@virtual_time
async def test_fragmented_response_is_reassembled() -> None:
    def parts(request: bytes) -> list[bytes]:
        [frame] = valid_response(request)
        return [frame[:4], frame[4:9], frame[9:]]

    async with raw_server(parts) as port, Link(Tcp("127.0.0.1", port)) as link:
        assert await link.unit().read("holding_register", 0, 3) == [7, 7, 7]


@virtual_time
async def test_unrelated_frames_before_the_response_are_skipped() -> None:
    def late(request: bytes) -> list[bytes]:
        [frame] = valid_response(request)
        return [b"\x7f\xff" + frame[2:] + frame]

    async with raw_server(late) as port, Link(Tcp("127.0.0.1", port)) as link:
        assert await link.unit().read("holding_register", 0, 1) == [7]


@virtual_time
async def test_surplus_values_are_returned_to_the_caller() -> None:
    def more(request: bytes) -> list[bytes]:
        return [mbap_frame(request, b"\x03\x06\x00\x01\x00\x02\x00\x03")]

    async with raw_server(more) as port, Link(Tcp("127.0.0.1", port)) as link:
        assert await link.unit().read("holding_register", 0, 2) == [1, 2, 3]


@virtual_time
async def test_response_of_other_size_is_skipped_without_transaction_id() -> None:
    more = rtu_frame(b"\x03\x06\x00\x01\x00\x02\x00\x03")
    async with (
        raw_server(
            lambda r: [more + valid_rtu_response(r)[0]], lambda _: [more], valid_rtu_response
        ) as port,
        Link(RtuOverTcp("127.0.0.1", port, WAIT_TIMEOUT_S)) as link,
    ):
        assert await link.unit().read("holding_register", 0, 2) == [7, 7]
        unit = link.unit(timeout=RESPONSE_TIMEOUT_S)
        with pytest.raises(DesyncError, match="the response belongs to another request"):
            await unit.read("holding_register", 0, 2)
        assert await unit.read("holding_register", 0, 2) == [7, 7]


@pytest.mark.parametrize(
    ("values", "echo", "text"),
    [
        (5, b"\x06\x00\x09\x00\x05", "writing 5 at address 0, the device confirmed 5 at address 9"),
        (70, b"\x06\x00\x00\x00\x3c", "writing 70 at address 0, the device confirmed 60$"),
        ([5, 6], b"\x10\x00\x00\x00\x01", "writing 2 registers .* confirmed 1 registers$"),
        ([5, 6], b"\x10\x00\x01\x00\x02", "confirmed 2 registers at address 1"),
    ],
    ids=["address of one", "value", "count", "address of two"],
)
@virtual_time
async def test_mismatched_write_confirmation_raises(values: Any, echo: bytes, text: str) -> None:
    async with (
        raw_server(lambda r: [mbap_frame(r, echo)]) as port,
        Link(Tcp("127.0.0.1", port)) as link,
    ):
        with pytest.raises((DesyncError, WriteMismatchError), match=text):
            await link.unit().write("holding_register", 0, values)


@pytest.mark.medium
@settings(max_examples=40)
@given(
    st.lists(st.binary(min_size=1, max_size=300), max_size=3),
    st.booleans(),
    st.sampled_from(["mbap", "rtu", "ascii"]),
)
def test_arbitrary_bytes_yield_a_value_or_one_error(
    parts: list[bytes], framed: bool, framing: str
) -> None:
    def respond(request: bytes) -> list[bytes]:
        if not framed:
            return parts
        return [
            mbap_frame(request, part) if framing == "mbap" else rtu_frame(part) for part in parts
        ]

    async def read_twice() -> None:
        async with raw_server(respond) as port:
            transport: Transport = Tcp("127.0.0.1", port, 0.02)
            if framing != "mbap":
                transport = RtuOverTcp("127.0.0.1", port, 0.02, framing=framing)  # type: ignore[arg-type]  # one of the two is left
            async with Link(transport) as link:
                for _ in range(2):
                    with suppress(DeviceError):
                        values = await link.unit().read("holding_register", 0, 1)
                        assert all(0 <= register <= 0xFFFF for register in values)

    run_in_virtual_time(read_twice)
