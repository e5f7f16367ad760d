# SPDX-License-Identifier: Apache-2.0
"""Writes tolerate the same line faults as reads, unless an echo could then confirm them."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from typing import Any

import pytest

from heliograph.modboss import (
    DesyncError,
    Link,
    LinkError,
    LinkLostError,
    ReplyTimeoutError,
    RtuOverTcp,
    Unit,
)
from heliograph.modboss._links import function_codes as fc
from tests.modboss.links.support import DROP, FakeBusDevice, rtu_frame
from tests.modboss.support import stream_server
from tests.support.modbus_clients import CLIENTS, open_client
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.virtual_time import is_virtual, real_time, virtual_time

LineFault = Callable[[bytes, bytes], list[bytes]]
"""Takes a request and its response, and returns the chunks that the client receives."""

HOLDING = "holding_register"
CHUNK_INTERVAL_S = 0.001
VIRTUAL_TIMEOUT_S = 1  # well below the minute after which a link considers a response lost
WRITES: dict[int, tuple[Any, ...]] = {
    5: ("coil", 1, 1),
    6: (HOLDING, 1, 60),
    15: ("coil", 1, [1, 0, 1]),
    16: (HOLDING, 1, [60, 61]),
}
OTHER_UNIT = rtu_frame(b"\x03\x02\x00\x07", unit=9)
OTHER_SIZE = rtu_frame(b"\x03\x06\x00\x01\x00\x02\x00\x03")


def surround(before: bytes, after: bytes = b"") -> LineFault:
    return lambda _, response: [before + response + after]


def split_bytes(data: bytes) -> list[bytes]:
    return [bytes([byte]) for byte in data]


TOLERATED_FAULTS: dict[str, LineFault] = {
    "none": surround(b""),
    "00 before": surround(b"\x00"),
    "ff before": surround(b"\xff"),
    "unit ID before": surround(b"\x01"),
    "00 ff before": surround(b"\x00\xff"),
    "00 after": surround(b"", b"\x00"),
    "55 after": surround(b"", b"\x55"),
    "noise after": surround(b"", b"\x55" * 5),
    "ff before and after": surround(b"\xff", b"\xff"),
    "00 after, separately": lambda _, response: [response, b"\x00"],
    "fragments": lambda _, response: split_bytes(response),
    "fragments with 00 around": lambda _, response: split_bytes(b"\x00" + response + b"\x00"),
    "other unit's frame before": surround(OTHER_UNIT),
    "frame of other size before": surround(OTHER_SIZE),
    "echo": lambda request, response: [request, response],
    "echo in fragments": lambda request, response: split_bytes(request + response),
    "echo with 00 around": lambda request, response: [b"\x00" + request + b"\x00", response],
}
POSSIBLE_ECHOES: dict[str, LineFault] = {
    "noise before": surround(b"\x55" * 3),
    "corrupt echo": lambda request, response: [request[:-1] + b"\x55", response],
    "half an echo": lambda request, response: [request[4:], response],
    "start of an echo": lambda request, response: [request[:2], response],
    "end of an echo": lambda request, response: [request[-2:], response],
    "half an echo and a frame": lambda request, response: [request[4:], OTHER_SIZE, response],
}


class FaultyLine(FakeBusDevice):
    """A device whose responses pass through the `faults` in order. The last one persists."""

    def __init__(self, route: str, *faults: LineFault) -> None:
        super().__init__(route, functions=(1, 3, 22, *WRITES))
        self.faults = list(faults)
        self._request = b""

    @asynccontextmanager
    async def open_unit(self, **link_options: Any) -> AsyncIterator[Unit]:
        timeout_s = VIRTUAL_TIMEOUT_S if is_virtual() else WAIT_TIMEOUT_S
        async with self.serve(timeout_s) as transport, Link(transport, **link_options) as link:
            yield link.unit()
            self._send = lambda _: None  # a trailing chunk may outlast the port

    @property
    def writes(self) -> list[int]:
        return [request.function for request in self.requests if request.function in fc.WRITES]

    def _receive(self, data: bytes) -> None:
        self._request = data
        super()._receive(data)

    def _build_frame(self, *arguments: Any) -> bytes:
        fault = self.faults.pop(0) if len(self.faults) > 1 else self.faults[0]
        first, *others = fault(self._request, super()._build_frame(*arguments))
        loop = asyncio.get_running_loop()
        for position, chunk in enumerate(others, 1):
            loop.call_later(position * CHUNK_INTERVAL_S, lambda data=chunk: self._send(data))
        return first


def only_echo(request: bytes, _response: bytes) -> list[bytes]:
    return [request]


every_route = pytest.mark.parametrize("route", ["rtu", "rtu+tcp"])


@every_route
@pytest.mark.parametrize("function", WRITES)
@pytest.mark.parametrize("fault", TOLERATED_FAULTS)
@virtual_time
async def test_write_tolerates_the_same_faults_as_a_read(route, function, fault):
    line = FaultyLine(route, TOLERATED_FAULTS[fault])
    async with line.open_unit() as unit:
        await unit.write(*WRITES[function])
        assert await unit.read(HOLDING, 7, 1) == [7]
        await unit.write(*WRITES[function])
    assert line.writes == [function, function]


@pytest.mark.parametrize("route", ["rtu", "ascii", "rtu+tcp", "ascii+tcp", "rtu+udp"])
@real_time
async def test_stray_bytes_cost_one_more_probe(route):
    line = FaultyLine(route, surround(b"\x00", b"\xff"))
    async with line.open_unit() as unit:
        await unit.write(*WRITES[6])
        await unit.change_bits(1, set_bits=4)
    assert [request.function for request in line.requests] == [3, 3, 6, 22]


@every_route
@pytest.mark.parametrize("function", fc.SINGLE_WRITES)
@pytest.mark.parametrize("fault", POSSIBLE_ECHOES)
@virtual_time
async def test_possible_echo_withholds_single_writes_and_names_a_remedy(route, function, fault):
    line = FaultyLine(route, POSSIBLE_ECHOES[fault])
    async with line.open_unit() as unit:
        assert await unit.read(HOLDING, 7, 1) == [7]
        with pytest.raises(DesyncError, match=r"damaged echo.*single_writes") as raised:
            await unit.write(*WRITES[function])
        assert not raised.value.doubt
        assert line.writes == []

        await unit.link.unit(single_writes=False).write(*WRITES[function])
    assert line.writes == [{5: 15, 6: 16}[function]]


@virtual_time
async def test_withheld_mask_write_does_not_suggest_single_writes():
    async with FaultyLine("rtu", POSSIBLE_ECHOES["noise before"]).open_unit() as unit:
        with pytest.raises(DesyncError, match="damaged echo") as raised:
            await unit.change_bits(1, set_bits=4)
    assert "single_writes" not in str(raised.value)


@pytest.mark.parametrize("route", ["rtu", "ascii", "rtu+tcp"])
@pytest.mark.parametrize("function", WRITES)
@pytest.mark.parametrize(
    "faults",
    [
        *(pytest.param([fault] * 2, id=name) for name, fault in POSSIBLE_ECHOES.items()),
        pytest.param([surround(b"\x00")], id="stray byte"),
        pytest.param([lambda request, _: [request[:1]]] * 2, id="one byte without a response"),
        pytest.param(
            [surround(b"\x00"), POSSIBLE_ECHOES["half an echo"], surround(b"\x00")],
            id="half an echo between stray bytes",
        ),
        pytest.param(
            [surround(b"\x00"), lambda request, _: [request[:1]], surround(b"\x00")],
            id="timeout between stray bytes",
        ),
    ],
)
@virtual_time
async def test_echo_does_not_confirm_a_write_after_noisy_responses(route, function, faults):
    async with FaultyLine(route, *faults, only_echo).open_unit() as unit:
        for _ in faults:
            with suppress(LinkError):  # some of the faults have no response
                await unit.read(HOLDING, 7, 1)
        for _ in range(4):
            with pytest.raises(LinkError):
                await unit.write(*WRITES[function])


# Over RTU, the first eight bytes of this request are also its response.
SELF_CONFIRMING_WRITE = (HOLDING, 4100, [51456, 0])


@every_route
@pytest.mark.parametrize("stray_byte", [b"", b"\x00"])
@pytest.mark.parametrize("knows_of_echo", [False, True])
@virtual_time
async def test_start_of_an_echo_does_not_confirm_a_write(route, stray_byte, knows_of_echo):
    line = FaultyLine(route, TOLERATED_FAULTS["echo"])
    async with line.open_unit() as unit:
        if knows_of_echo:
            await unit.read(HOLDING, 7, 1)
        line.faults = [lambda request, _: split_bytes(stray_byte + request)]
        with pytest.raises(ReplyTimeoutError):
            await unit.write(*SELF_CONFIRMING_WRITE)


@every_route
@pytest.mark.parametrize("fault", ["none", "echo in fragments"])
@virtual_time
async def test_response_that_starts_its_request_confirms_it_after_echo_detection(route, fault):
    async with FaultyLine(route, TOLERATED_FAULTS[fault]).open_unit() as unit:
        await unit.read(HOLDING, 7, 1)
        await unit.write(*SELF_CONFIRMING_WRITE)


@every_route
@virtual_time
async def test_response_that_starts_its_request_is_only_delayed_once(route):
    line = FaultyLine(route, TOLERATED_FAULTS["none"])
    async with line.open_unit() as unit:
        await unit.write(*SELF_CONFIRMING_WRITE)
        started_at = time.monotonic()
        await unit.write(*SELF_CONFIRMING_WRITE)

        assert time.monotonic() - started_at < VIRTUAL_TIMEOUT_S
    assert line.writes == [16, 16]


@every_route
@virtual_time
async def test_read_whose_response_starts_its_request_succeeds(route):
    response = rtu_frame(b"\x03\x02\xb0\x00", unit=4)
    async with FaultyLine(route, lambda *_: [response]).open_unit() as first_unit:
        for _ in range(2):
            assert await first_unit.link.unit(4).read(HOLDING, 688, 1) == [0xB000]


@pytest.mark.usefixtures("quiet_pymodbus")
@pytest.mark.parametrize("client_kind", CLIENTS)
@virtual_time
async def test_response_that_starts_its_request_counts_if_the_connection_closes(client_kind):
    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write((await reader.read(256))[:8])

    async with (
        stream_server(handle) as port,
        open_client(client_kind, RtuOverTcp("127.0.0.1", port)) as client,
        Link(client) as link,
    ):
        await link.unit().write(*SELF_CONFIRMING_WRITE)


@virtual_time
async def test_request_queued_behind_a_held_response_uses_a_new_connection():
    """With a stray byte, the first response doesn't show whether the line echoes."""
    held = rtu_frame(b"\x03\x02\xb0\x00", unit=4)
    other = rtu_frame(b"\x03\x02\x00\x07", unit=4)

    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while request := await reader.read(256):
            if request.startswith(held):
                writer.write(held)
                return
            writer.write(b"\x00" + other)

    async with stream_server(handle) as port, Link(RtuOverTcp("127.0.0.1", port)) as link:
        reads = [link.unit(4).read(HOLDING, address, 1) for address in (7, 688, 7)]
        assert await asyncio.gather(*reads) == [[7], [0xB000], [7]]


@virtual_time
async def test_cut_echo_does_not_confirm_a_write_if_the_connection_closes():
    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(await reader.read(256) + rtu_frame(b"\x03\x02\x00\x07"))
        writer.write((await reader.read(256))[:8])

    async with stream_server(handle) as port, Link(RtuOverTcp("127.0.0.1", port)) as link:
        await link.unit().read(HOLDING, 7, 1)
        with pytest.raises(LinkLostError):
            await link.unit().write(*SELF_CONFIRMING_WRITE)


@every_route
@virtual_time
async def test_cut_echo_does_not_confirm_a_write_on_a_line_that_echoes(route):
    faults = TOLERATED_FAULTS["echo"], lambda request, _: [request[:8]]
    async with FaultyLine(route, *faults).open_unit() as unit:
        await unit.read(HOLDING, 7, 1)
        with pytest.raises(ReplyTimeoutError):
            await unit.write(*SELF_CONFIRMING_WRITE)


@every_route
@pytest.mark.parametrize(("address", "count"), [(688, 1), (693, 2)])
@virtual_time
async def test_echo_that_resembles_a_frame_and_a_stray_byte_is_detected(route, address, count):
    """For unit 4, these requests consist of a valid response with one register and a zero byte."""
    echo = TOLERATED_FAULTS["echo in fragments"]
    async with FaultyLine(route, echo, echo, only_echo).open_unit() as first_unit:
        unit = first_unit.link.unit(4)
        for _ in range(2):
            assert await unit.read(HOLDING, address, count) == list(range(address, address + count))
        with pytest.raises(ReplyTimeoutError):
            await unit.write(*WRITES[6])


@virtual_time
async def test_stray_bytes_of_an_earlier_connection_do_not_rule_out_an_echo():
    stray_byte = surround(b"\x00")
    async with FaultyLine("rtu+tcp", stray_byte, stray_byte, only_echo).open_unit() as unit:
        await unit.read(HOLDING, 7, 1)
        await unit.link.disconnect()
        with pytest.raises(ReplyTimeoutError):
            await unit.write(*WRITES[6])


@every_route
@virtual_time
async def test_write_tolerates_stray_bytes_with_one_connection_per_request(route):
    line = FaultyLine(route, surround(b"\x00"))
    async with line.open_unit(close_after=0) as unit:
        await unit.write(*WRITES[6])
    assert line.writes == [6]


@virtual_time
async def test_write_tolerates_stray_bytes_if_the_server_closes_after_each_response():
    functions = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        request = await reader.readexactly(8)
        functions.append(request[1])
        writer.write(b"\x00" + (request if request[1] == 6 else rtu_frame(b"\x83\x02")))

    async with (
        stream_server(serve) as port,
        Link(RtuOverTcp("127.0.0.1", port, WAIT_TIMEOUT_S)) as link,
    ):
        await link.unit().write(*WRITES[6])
    assert functions == [3, 3, 6]


@every_route
@virtual_time
async def test_stray_byte_does_not_make_an_unconfirmed_write_look_corrupt(route):
    line = FaultyLine(route, surround(b"", b"\x00"))
    async with line.open_unit(max_timeouts=10) as unit:
        await unit.write(*WRITES[6])
        line.delays = [DROP] * 3  # a write, and the probes of the next two
        for _ in range(3):
            with pytest.raises(ReplyTimeoutError):
                await unit.write(*WRITES[6])
        with pytest.raises(ReplyTimeoutError, match="earlier write"):
            await unit.write(*WRITES[6])
