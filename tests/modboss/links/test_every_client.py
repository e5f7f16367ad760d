# SPDX-License-Identifier: Apache-2.0
"""A link handles faults safely with the built-in client and with both kinds of pymodbus client."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any

import pytest
from pymodbus.exceptions import ModbusIOException

from heliograph.modboss import (
    AsyncDevice,
    DesyncError,
    DeviceError,
    Link,
    LinkError,
    OptionError,
    ReplyTimeoutError,
    Schema,
    Tcp,
    WriteMismatchError,
    WrongCountError,
    holding_register,
    virtual,
)
from tests.modboss.links.support import DROP, FakeBusDevice, mbap_frame, raw_server
from tests.support.modbus import scripted_server
from tests.support.modbus_clients import CLIENTS, PYMODBUS_CLIENTS, open_client
from tests.support.pymodbus_versions import hide_retries
from tests.support.virtual_time import stall_loop, virtual_time

pytestmark = pytest.mark.usefixtures("quiet_pymodbus")

TIMEOUT_S = 1.0
ROUTES = ("rtu", "rtu+tcp", "ascii+tcp", "tcp, latest ID", "tcp")
HOLDING = "holding_register"


class Tank(Schema):
    level = holding_register(1, "uint16", mode="rw")
    volume = holding_register(2, "uint32")


@pytest.fixture(params=CLIENTS)
def kind(request: pytest.FixtureRequest) -> str:
    return request.param


@asynccontextmanager
async def open_unit(
    kind: str, device: FakeBusDevice, retries: int = 0, **options: Any
) -> AsyncIterator[Any]:
    async with (
        device.serve(TIMEOUT_S) as transport,
        open_client(kind, transport, retries) as client,
        Link(client, **options) as link,
    ):
        yield link.unit()


async def assert_reads_are_correct_and_recover(unit: Any, attempts: int = 6) -> None:
    for address in range(10, 10 + attempts):
        with suppress(DeviceError):
            assert await unit.read(HOLDING, address, 1) == [address]
    assert await unit.read(HOLDING, 7, 1) == [7]


# -- Late and invalid responses --------------------------------------------------------------------


@pytest.mark.parametrize("route", ROUTES)
@pytest.mark.parametrize(("delay_s", "retries"), [(1.3, 0), (3.6, 0), (1.3, 3), (5.6, 3)])
@virtual_time
async def test_late_response_does_not_shift_later_values(
    kind: str, route: str, delay_s: float, retries: int
) -> None:
    async with open_unit(kind, FakeBusDevice(route, delay_s, *[0.15] * 50), retries) as unit:
        await assert_reads_are_correct_and_recover(unit)


@pytest.mark.parametrize("kind", PYMODBUS_CLIENTS)
@virtual_time
async def test_unreported_resend_does_not_shift_later_values(
    kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    hide_retries(monkeypatch)
    async with open_unit(kind, FakeBusDevice("rtu", 1.3, *[0.15] * 50), retries=3) as unit:
        await assert_reads_are_correct_and_recover(unit)


@pytest.mark.medium
@pytest.mark.parametrize("route", ROUTES)
@pytest.mark.parametrize("ignores", [False, True], ids=["refuses", "ignores"])
@virtual_time
async def test_random_delays_never_mix_up_values(kind: str, route: str, ignores: bool) -> None:
    delays = random.Random(7).choices([0, 0.1, 0.1, 1.3, 2.2, DROP], k=12)
    device = FakeBusDevice(route, *delays, ignores_unsupported=ignores)
    async with open_unit(kind, device) as unit:
        await assert_reads_are_correct_and_recover(unit, attempts=16)


@pytest.mark.parametrize("route", ROUTES)
@virtual_time
async def test_late_confirmation_does_not_confirm_the_next_write(kind: str, route: str) -> None:
    device = FakeBusDevice(route, 1.3, *[DROP] * 10)
    async with open_unit(kind, device) as unit:
        for values in ([1, 2], [3, 4]):
            with pytest.raises(DeviceError) as raised:
                await unit.write(HOLDING, 1, values)

    assert not raised.value.doubt
    assert [request.function for request in device.requests].count(16) == 1


@pytest.mark.parametrize("over", ["tcp", "rtu+tcp"])
@pytest.mark.parametrize(
    "fault",
    [
        virtual.Silence(),
        virtual.WrongUnit(),
        virtual.Cut(),
        virtual.Garbage(),
        virtual.Close(),
        virtual.Refuse(11),
    ],
    ids=lambda fault: type(fault).__name__,
)
@virtual_time
async def test_fault_fails_one_request(kind: str, over: Any, fault: virtual.InjectedFault) -> None:
    async with (
        scripted_server(fault, over=over, timeout=TIMEOUT_S) as server,
        open_client(kind, server.transport) as client,
        Link(client) as link,
    ):
        with pytest.raises(DeviceError):
            await link.unit().read(HOLDING, 1, 1)

        assert await link.unit().read(HOLDING, 9, 1) == [9]


@pytest.mark.parametrize("object_type", [HOLDING, "coil"])
@virtual_time
async def test_rtu_response_of_another_size_raises_desync(object_type: Any) -> None:
    async with (
        scripted_server(virtual.WrongCount(9), over="rtu+tcp") as server,
        Link(server.transport) as link,
    ):
        with pytest.raises(DesyncError):
            await link.unit().read(object_type, 1, 1)


@pytest.mark.parametrize("kind", PYMODBUS_CLIENTS)
@pytest.mark.parametrize("count", [1, 9])
@virtual_time
async def test_pymodbus_response_of_another_size_raises_wrong_count(kind: str, count: int) -> None:
    async with (
        scripted_server(virtual.WrongCount(count), over="rtu+tcp") as server,
        open_client(kind, server.transport) as client,
        AsyncDevice(Tank, client) as tank,
    ):
        with pytest.raises(WrongCountError):
            await tank.read("volume")

        assert await tank.read("level") == 1


@pytest.mark.medium
@pytest.mark.parametrize("over", ["tcp", "rtu+tcp"])
@pytest.mark.parametrize("count", [1, 2, 20])
@virtual_time
async def test_device_that_ignores_unexpected_reads_recovers(
    kind: str, over: Any, count: int
) -> None:
    async with (
        scripted_server(virtual.Silence(), over=over, timeout=TIMEOUT_S) as server,
        open_client(kind, server.transport) as client,
        Link(client) as link,
    ):
        server.inject(virtual.Silence(), object_type="input_register")
        server.inject(virtual.Silence(), count=set(range(126)) - {count})
        for address in range(10):
            with suppress(DeviceError):
                await link.unit().read(HOLDING, address, count)
            await asyncio.sleep(10)

        for address in (10, 11):
            values = await link.unit().read(HOLDING, address, count)
            assert values == list(range(address, address + count))


@virtual_time
async def test_client_recovers_from_a_longer_late_response_to_the_application() -> None:
    async with (
        FakeBusDevice("rtu+tcp", 1.3, *[0.1] * 20).serve(TIMEOUT_S) as transport,
        open_client("async pymodbus", transport) as client,
        AsyncDevice(Tank, client) as tank,
    ):
        with pytest.raises(ModbusIOException):
            await client.read_holding_registers(5, count=3)
        with pytest.raises(WrongCountError):
            await tank.read("level")

        await assert_reads_are_correct_and_recover(tank.unit)


@virtual_time
async def test_repeated_read_on_a_serial_line_needs_no_probe(kind: str) -> None:
    async with open_unit(kind, FakeBusDevice("rtu", DROP, ignores_unsupported=True)) as unit:
        with pytest.raises(ReplyTimeoutError):
            await unit.read(HOLDING, 1, 1)

        assert await unit.read(HOLDING, 1, 1) == [1]


@virtual_time
async def test_message_spacing_applies_after_a_probe(kind: str) -> None:
    device = FakeBusDevice("tcp", DROP)
    async with open_unit(kind, device, message_spacing=0.5) as unit:
        await assert_reads_are_correct_and_recover(unit, attempts=1)

    *_, probe_response_at, request_at, _ = device.frame_times
    assert request_at - probe_response_at >= 0.5


@pytest.mark.parametrize("kind", PYMODBUS_CLIENTS)
@virtual_time
async def test_links_on_one_client_know_of_each_others_late_responses(kind: str) -> None:
    async with (
        FakeBusDevice("rtu+tcp", 1.3, 0.1).serve(TIMEOUT_S) as transport,
        open_client(kind, transport) as client,
    ):
        with pytest.raises(ReplyTimeoutError):
            await Link(client).unit().read(HOLDING, 1, 1)

        assert await Link(client).unit().read(HOLDING, 9, 1) == [9]


@pytest.mark.parametrize("kind", PYMODBUS_CLIENTS)
@virtual_time
async def test_request_fails_if_no_probe_gets_a_matching_response(kind: str) -> None:
    async with (
        scripted_server(virtual.Silence(), over="rtu+tcp") as server,
        open_client(kind, server.transport) as client,
        Link(client) as link,
    ):
        with pytest.raises(ReplyTimeoutError):
            await link.unit().read(HOLDING, 0, 1)
        with server.inject(virtual.WrongCount(50)), pytest.raises(DesyncError, match="earlier"):
            await link.unit().read(HOLDING, 1, 1)

        assert await link.unit().read(HOLDING, 1, 1) == [1]


# -- Cancellation ----------------------------------------------------------------------------------


@pytest.mark.parametrize("route", ROUTES)
@pytest.mark.parametrize("delay_s", [0.8, 1.3])
@virtual_time
async def test_response_to_a_canceled_read_is_discarded(
    kind: str, route: str, delay_s: float
) -> None:
    async with open_unit(kind, FakeBusDevice(route, delay_s, *[0.1] * 9)) as unit:
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(unit.read(HOLDING, 1, 1), 0.5)

        assert await unit.read(HOLDING, 9, 1) == [9]


@pytest.mark.parametrize("route", ["rtu+tcp", "tcp, latest ID"])
@virtual_time
async def test_response_to_a_canceled_write_does_not_confirm_the_next(
    kind: str, route: str
) -> None:
    async with open_unit(kind, FakeBusDevice(route, 0.8, *[DROP] * 9)) as unit:
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(unit.write(HOLDING, 1, [1, 2]), 0.5)

        with pytest.raises(DeviceError):
            await unit.write(HOLDING, 1, [3, 4])


@virtual_time
async def test_write_that_is_canceled_during_a_probe_is_never_sent(kind: str) -> None:
    async with open_unit(kind, FakeBusDevice("tcp", DROP, 0.8)) as unit:
        with pytest.raises(ReplyTimeoutError):
            await unit.write(HOLDING, 1, 100)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(unit.write(HOLDING, 1, 200), 0.5)
        await asyncio.sleep(10)

        assert await unit.read(HOLDING, 1, 1) == [1]


@virtual_time
async def test_write_that_is_canceled_behind_the_applications_request_is_never_sent() -> None:
    async with (
        FakeBusDevice("tcp", 0.8).serve() as transport,
        open_client("async pymodbus", transport) as client,
    ):
        unit = Link(client).unit()
        own_read = asyncio.create_task(client.read_holding_registers(5))
        await asyncio.sleep(0.1)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(unit.write(HOLDING, 1, 200), 0.2)

        assert (await own_read).registers == [5]
        assert await unit.read(HOLDING, 1, 1) == [1]


@virtual_time
async def test_probes_do_not_starve_a_caller_with_a_short_timeout(kind: str) -> None:
    async with open_unit(kind, FakeBusDevice("tcp", DROP, *[0.6] * 20)) as unit:
        for address in range(4):
            with suppress(TimeoutError):
                await asyncio.wait_for(unit.read(HOLDING, address, 1), 0.9)
            await asyncio.sleep(2)

        assert await asyncio.wait_for(unit.read(HOLDING, 9, 1), 0.9) == [9]


@pytest.mark.parametrize("turns", range(8))
@virtual_time
async def test_cancellation_is_not_swallowed_as_the_response_arrives(kind: str, turns: int) -> None:
    device = FakeBusDevice("tcp", 0.5)
    async with open_unit(kind, device) as unit:
        write = asyncio.create_task(unit.write(HOLDING, 1, 5))
        await asyncio.sleep(0.1)
        stall_loop(0.5)
        for _ in range(turns):
            await asyncio.sleep(0)
        was_pending = write.cancel()
        await asyncio.wait([write])

        assert write.cancelled() == was_pending
        assert await unit.read(HOLDING, 1, 1) == [5]


@pytest.mark.parametrize("route", ["tcp", "rtu+tcp"])
@virtual_time
async def test_write_is_not_resent_after_the_link_has_closed(kind: str, route: str) -> None:
    device = FakeBusDevice(route, *[DROP] * 9)
    async with open_unit(kind, device, retries=3) as unit:
        write = asyncio.create_task(unit.write(HOLDING, 1, [5, 6]))
        await asyncio.sleep(0.5)
        await unit.link.close()
        sent = len(device.requests)
        with pytest.raises(LinkError) as raised:
            await write
        await asyncio.sleep(10)

    assert raised.value.doubt
    assert len(device.requests) == sent


class Doser(Schema):
    level = holding_register(0, "uint16", mode="rw")
    dose = holding_register(5, "uint16", mode="w")


@asynccontextmanager
async def open_doser(kind: str, *responses: str | None) -> AsyncIterator[tuple[Any, list[int]]]:
    """Yield a device, and the function codes that it has received.

    It responds with these PDUs in turn, and then repeats the last one. None is a lost response.
    """
    functions: list[int] = []

    def respond(request: bytes) -> list[bytes]:
        pdu = responses[min(len(functions), len(responses) - 1)]
        functions.append(request[7])
        return [] if pdu is None else [mbap_frame(request, bytes.fromhex(pdu))]

    async with (
        raw_server(respond) as port,
        open_client(kind, Tcp("127.0.0.1", port, TIMEOUT_S), retries=3) as client,
        AsyncDevice(Doser, client) as doser,
    ):
        yield doser, functions


@virtual_time
async def test_unanswered_write_is_sent_once_and_has_an_unknown_outcome(kind: str) -> None:
    async with open_doser(kind, None, "06 0005 0001") as (doser, functions):
        with pytest.raises(DeviceError) as raised:
            await doser.write({"dose": 1})

    assert raised.value.unknown == ("dose",)
    assert functions == [6]


@pytest.mark.parametrize("response", ["03 02 0007", "10 0005 0001", "83 02"])
@virtual_time
async def test_write_is_not_resent_after_a_response_to_another_function(
    kind: str, response: str
) -> None:
    async with open_doser(kind, response, "06 0005 0001") as (doser, functions):
        with pytest.raises(DeviceError):
            await doser.write({"dose": 1})

    assert functions == [6]


@virtual_time
async def test_unanswered_write_succeeds_if_it_reads_back(kind: str) -> None:
    async with open_doser(kind, None, "03 02 0007") as (doser, functions):
        await doser.write({"level": 7})

    assert functions == [6, 3]


@pytest.mark.parametrize("kind", PYMODBUS_CLIENTS)
@pytest.mark.parametrize("write_response", [None, "06 0005 0001"])
@virtual_time
async def test_pymodbus_client_resends_reads_again_after_a_write(
    kind: str, write_response: str | None
) -> None:
    async with open_doser(kind, write_response, None, "03 02 0007") as (doser, functions):
        with suppress(DeviceError):
            await doser.write({"dose": 1})

        assert await doser.read("level") == 7
    assert functions == [6, 3, 3]


@pytest.mark.parametrize("kind", PYMODBUS_CLIENTS)
@virtual_time
async def test_write_that_is_rejected_has_a_known_outcome(kind: str) -> None:
    async with open_doser(kind, "86 06", "86 03") as (doser, functions):
        with pytest.raises(DeviceError) as raised:
            await doser.write({"dose": 1})

    assert (raised.value.unknown, raised.value.not_written) == ((), ("dose",))
    assert functions == [6, 6]  # a busy device has not executed it, so it is retried


# -- Validation ------------------------------------------------------------------------------------


@asynccontextmanager
async def open_unit_that_responds(kind: str, pdu: str) -> AsyncIterator[Any]:
    async with (
        raw_server(lambda request: [mbap_frame(request, bytes.fromhex(pdu))]) as port,
        open_client(kind, Tcp("127.0.0.1", port)) as client,
        Link(client) as link,
    ):
        yield link.unit()


@pytest.mark.parametrize(
    ("write", "pdu", "error"),
    [
        (lambda unit: unit.write(HOLDING, 0, 5), "06 0009 0005", DesyncError),
        (lambda unit: unit.write(HOLDING, 0, 5), "06 0000 0004", WriteMismatchError),
        (lambda unit: unit.write(HOLDING, 0, [5, 6]), "10 0009 0002", DesyncError),
        (lambda unit: unit.write(HOLDING, 0, [5, 6]), "10 0000 0001", DesyncError),
        (lambda unit: unit.write("coil", 0, 1), "05 0009 ff00", DesyncError),
        (lambda unit: unit.write("coil", 0, 1), "05 0000 0000", WriteMismatchError),
        (lambda unit: unit.write("coil", 0, [1, 1]), "0f 0000 0001", DesyncError),
        (lambda unit: unit.change_bits(0, set_bits=1), "16 0000 fffd 0002", DesyncError),
    ],
)
@virtual_time
async def test_mismatched_confirmation_raises(
    kind: str, write: Any, pdu: str, error: type[DeviceError]
) -> None:
    async with open_unit_that_responds(kind, pdu) as unit:
        with pytest.raises(error, match="confirmed"):
            await write(unit)


@pytest.mark.parametrize("pdu", ["03 08 0007", "2a 0000", "04 02 0007", "84 02", "83", "03"])
@virtual_time
async def test_invalid_response_raises_a_link_error(kind: str, pdu: str) -> None:
    async with open_unit_that_responds(kind, pdu) as unit:
        with pytest.raises(LinkError):
            await unit.read(HOLDING, 0, 1)


@virtual_time
async def test_identification_is_read(kind: str) -> None:
    async with open_unit_that_responds(kind, "2b 0e 02 83 ff 01 01 00 02 4142") as unit:
        assert await unit.link.ask(43, 0, 2, 1) == ({0: b"AB"}, 1)


@virtual_time
async def test_invalid_write_is_rejected_before_it_is_sent(kind: str) -> None:
    device = FakeBusDevice("rtu+tcp")
    async with open_unit(kind, device) as unit:
        for object_type, address, values in [
            ("coil", 0, 2),
            ("coil", 0, [1, 2]),
            (HOLDING, 0, 70_000),
            (HOLDING, 0, [1, -1]),
            (HOLDING, 0, 1.5),
            (HOLDING, 70_000, 1),
        ]:
            with pytest.raises(ValueError, match=r"0 or 1|0 to 65535"):
                await unit.write(object_type, address, values)
        with pytest.raises(OptionError, match="broadcast"):
            await AsyncDevice(Tank, unit.link, 0).write({"level": 1}, verify=True)

    assert not device.requests
