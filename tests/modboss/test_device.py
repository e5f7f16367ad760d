# SPDX-License-Identifier: Apache-2.0
"""One suite for `Device`, and for `AsyncDevice` on asyncio and Trio."""

from __future__ import annotations

import asyncio
import datetime as dt
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractAsyncContextManager, AbstractContextManager, nullcontext
from functools import partial
from inspect import signature
from typing import Any

import pytest
from anyio.from_thread import BlockingPortal, start_blocking_portal

import heliograph
from heliograph import Error, Ok
from heliograph.modboss import (
    AsyncDevice,
    Device,
    DeviceBusyError,
    Ignore,
    IllegalDataAddressError,
    IllegalDataValueError,
    IllegalFunctionError,
    ImpossibleValueError,
    Link,
    LinkClosedError,
    NotReadableError,
    NotWritableError,
    OptionError,
    ReplyTimeoutError,
    RetryPolicy,
    Schema,
    Tcp,
    UnknownNamesError,
    VerifyError,
    holding_register,
    input_register,
    is_transient,
)
from heliograph.modboss.virtual import Refuse, Reset, Silence, VirtualDevice, VirtualServer
from heliograph.testing import capture
from tests.modboss.support import FakeClient
from tests.support.modbus import FakeModbusServer, scripted_server
from tests.support.processes import run_python
from tests.support.threads import run_concurrently
from tests.support.virtual_time import virtual_time

pytestmark = pytest.mark.usefixtures("quiet_pymodbus")

IMMEDIATE_RETRY = RetryPolicy(attempts=3, initial_delay=0, retry_on=is_transient)


class Thermostat(Schema):
    """The schema of the virtual device."""

    outdoor_temp = input_register(0, "signed_int")
    setpoint = holding_register(10, "unsigned_int", mode="rw")
    hysteresis = holding_register(11, "unsigned_int", mode="rw")
    status = holding_register(14, "unsigned_int", mode="rw")
    reset = holding_register(20, "unsigned_int", mode="w")
    serial = holding_register(range(30, 34), "ascii")


VALUES = {"outdoor_temp": -7, "setpoint": 21, "hysteresis": 2, "status": 0b1010, "serial": "A17"}


@pytest.fixture
def virtual() -> VirtualDevice:
    return VirtualDevice(Thermostat, VALUES)


@pytest.fixture
def server(virtual: VirtualDevice) -> Iterator[VirtualServer]:
    with FakeModbusServer(virtual) as serving:
        yield serving


DeviceFactory = Callable[..., Any]


class SyncAdapter:
    """Gives an `AsyncDevice` the interface of a `Device`."""

    def __init__(self, device: AsyncDevice[Any], portal: BlockingPortal) -> None:
        self.device = device
        self._portal = portal

    def __getattr__(self, name: str) -> Any:
        attribute = getattr(self.device, name)
        if name not in {"read", "record", "write", "change_bits", "close"}:
            return attribute
        return lambda *args, **kwargs: self._portal.call(partial(attribute, *args, **kwargs))


@pytest.fixture(params=["asyncio", "trio", "Device"])
def create_device(request: pytest.FixtureRequest, server: VirtualServer) -> Iterator[DeviceFactory]:
    """Yield a factory of devices that connect to the server."""
    devices: list[Any] = []
    with (
        nullcontext()
        if request.param == "Device"
        else start_blocking_portal(request.param) as portal
    ):

        def create_device(where: Any = None, **options: Any) -> Any:
            where = server.transport if where is None else where
            device: Any
            if request.param == "Device":
                device = Device(Thermostat, where, **options)
            else:
                device = SyncAdapter(AsyncDevice(Thermostat, where, **options), portal)
            devices.append(device)
            return device

        yield create_device
        for device in devices:
            device.close()


def test_read_returns_value_for_one_name_and_dict_for_several(create_device: DeviceFactory) -> None:
    device = create_device()

    assert device.read("outdoor_temp") == -7
    assert device.read(["serial", "setpoint"]) == {"serial": "A17", "setpoint": 21}
    assert device.read() == VALUES
    assert device.read("setpoint", decode=False) == 21


@pytest.mark.parametrize("schema", ["Boiler", None, int, {"a": 1}])
def test_device_rejects_invalid_schema(schema: Any) -> None:
    with pytest.raises(TypeError, match="is not a schema; expected a subclass of Schema"):
        Device(schema, Tcp("127.0.0.1"))


def test_fields_are_accepted_as_names(create_device: DeviceFactory, virtual: VirtualDevice) -> None:
    device = create_device()

    assert device.read(Thermostat.setpoint) == 21
    assert device.read([Thermostat.setpoint, "serial"]) == {"setpoint": 21, "serial": "A17"}
    assert device.record(Thermostat.setpoint).setpoint == 21
    device.write({Thermostat.setpoint: 22}, verify=True)
    device.change_bits(Thermostat.status, set_bits=1)
    assert (virtual["setpoint"], virtual["status"]) == (22, 0b1011)


def test_record_has_typed_attributes(create_device: DeviceFactory) -> None:
    device = create_device()

    record = device.record()

    assert isinstance(record, Thermostat)
    assert (record.outdoor_temp, record.serial) == (-7, "A17")
    assert device.record("setpoint").setpoint == 21


def test_events_identify_the_device_and_transport(
    create_device: DeviceFactory, server: VirtualServer
) -> None:
    with capture(
        "modboss.read.**", "modboss.write_callback.stop", "modboss.read_callback.stop"
    ) as events:
        device = create_device()
        device.read("setpoint", context={"job": 7})
        device.write({"setpoint": 20, "hysteresis": 3})

    identity = {
        "server_address": "127.0.0.1",
        "server_port": server.port,
        "network_transport": "tcp",
        "network_protocol": "modbus",
        "unit_id": 1,
    }
    start = events.one("modboss.read.start").metadata
    assert start.keys() - {"telemetry_span_context"} == {"schema", "names", "context", *identity}
    assert identity.items() <= start.items()
    assert start["context"] == {"job": 7}
    request = events.one("modboss.read_callback.stop").metadata
    assert {**identity, "function_code": 3, "function_name": "read_holding_registers"}.items() <= (
        request.items()
    )
    assert request["result"] == Ok([21])
    written = events.one("modboss.write_callback.stop").metadata
    assert (written["function_code"], written["function_name"]) == (16, "write_registers")


def test_callback_event_includes_the_exception_code(
    create_device: DeviceFactory, virtual: VirtualDevice
) -> None:
    virtual.inject(Refuse(2))
    with (
        capture("modboss.read_callback.stop", "modboss.read.stop") as events,
        pytest.raises(IllegalDataAddressError) as raised,
    ):
        create_device().read("setpoint")

    assert raised.value.code == 2
    request, read = events
    assert request.metadata["result"] == Error("illegal_data_address")
    assert request.metadata["exception_code"] == 2
    assert read.metadata["result"] == Error("illegal_data_address")
    assert "exception_code" not in read.metadata


@pytest.mark.medium
def test_transient_errors_are_retried_but_rejections_are_not(
    create_device: DeviceFactory, virtual: VirtualDevice
) -> None:
    device = create_device(retry=IMMEDIATE_RETRY)
    virtual.inject(Refuse(6), calls=1)
    virtual.inject(Reset(), calls=2)
    with capture("modboss.read_callback.stop") as events:
        assert device.read("setpoint") == 21
    assert [event.metadata["result"] for event in events] == [
        Error("device_busy"),
        Error("lost"),
        Ok([21]),
    ]
    assert [event.metadata["attempt"] for event in events] == [1, 2, 3]

    virtual.inject(Refuse(1), times=1)
    with pytest.raises(IllegalFunctionError):
        device.read("setpoint")
    # This device never responds, so nothing has to succeed within the short timeout.
    with (
        scripted_server(*[Silence()] * 3, schema=Thermostat) as silent,
        capture("modboss.read_callback.stop") as events,
        pytest.raises(ReplyTimeoutError),
    ):
        create_device(silent.transport, retry=IMMEDIATE_RETRY, timeout=0.02).read("setpoint")
    assert [event.metadata["result"] for event in events] == [Error("timeout")] * 3
    virtual.inject(Refuse(6), times=1)
    with pytest.raises(DeviceBusyError):
        device.read("setpoint", retry=None)
    virtual.inject(Refuse(6), times=1)
    assert device.read("setpoint", max_attempts=2) == 21


def test_verified_write_reads_the_values_back(
    create_device: DeviceFactory, virtual: VirtualDevice
) -> None:
    device = create_device()

    device.write({"setpoint": 23, "hysteresis": 1}, verify=True)
    device.write([("setpoint", 24)], verify=True)

    assert virtual["setpoint"] == 24
    assert [request.function for request in virtual.requests] == [16, 3, 6, 3]


def test_differing_read_back_raises_verify_error(
    create_device: DeviceFactory, virtual: VirtualDevice
) -> None:
    device = create_device(max_gap=2)

    def keep(*_: object) -> None:
        virtual["setpoint"] = 30

    with capture("modboss.write.stop") as events:
        heliograph.attach("keep", "modboss.write.stop", keep)
        try:
            with pytest.raises(VerifyError) as raised:
                device.write({"hysteresis": 4, "setpoint": 25}, verify=True)
        finally:
            heliograph.detach("keep")

    error = raised.value
    assert error.mismatches == {"setpoint": ([25], [30])}
    assert (error.written, error.not_written) == (("hysteresis",), ("setpoint",))
    assert error.reason == "not_verified"
    assert "setpoint holds [30] where [25] was written" in str(error)
    assert len(events) == 1


def test_rejected_read_back_with_split_reports_the_values_as_written(
    create_device: DeviceFactory, virtual: VirtualDevice
) -> None:
    device = create_device(on_refusal="split")
    values = {"setpoint": 25, "status": 1}

    with (
        virtual.inject(Refuse(2), names="status", only="read"),
        pytest.raises(IllegalDataAddressError) as raised,
    ):
        device.write(values, verify=True)

    assert (raised.value.written, raised.value.not_written) == (tuple(values), ())
    assert device.read(list(values)) == values


def test_read_back_is_split_for_a_device_that_rejects_batches(
    create_device: DeviceFactory, virtual: VirtualDevice
) -> None:
    virtual.inject(Refuse(3), count=2)

    create_device(on_refusal="split").write({"setpoint": 25, "hysteresis": 1}, verify=True)

    assert virtual.written == [("setpoint", 25), ("hysteresis", 1)]


def test_verify_rejects_write_only_mapping_before_writing(
    create_device: DeviceFactory, virtual: VirtualDevice
) -> None:
    device = create_device()

    with pytest.raises(NotReadableError, match="verify"):
        device.write({"reset": 1, "setpoint": 5}, verify=True)

    assert len(virtual.requests) == 0
    device.write({"reset": 1})
    assert len(virtual.requests) == 1


def test_change_bits_sets_and_clears_bits(
    create_device: DeviceFactory, virtual: VirtualDevice
) -> None:
    create_device().change_bits("status", set_bits=0b100, clear_bits=0b10)

    assert virtual["status"] == 0b1100


@pytest.mark.parametrize(
    ("name", "error"),
    [
        ("nothing", UnknownNamesError),
        ("outdoor_temp", OptionError),
        ("serial", OptionError),
    ],
)
def test_change_bits_requires_a_single_holding_register(
    create_device: DeviceFactory, name: str, error: type[Exception]
) -> None:
    with pytest.raises(error, match=name):
        create_device().change_bits(name, set_bits=1)


@pytest.mark.parametrize(
    "options",
    [
        {"codec": "uint16"},
        {"enum": {1: "run"}},
        {"flags": {0: "run", 8: "reset"}},
        {"bit": (0, 11)},
    ],
    ids=str,
)
def test_change_bits_rejects_swapped_bytes(server: VirtualServer, options: dict[str, Any]) -> None:
    class Drive(Schema, byte_order="little"):
        control = holding_register(0, mode="rw", **options)

    with Device(Drive, server.transport) as device, pytest.raises(OptionError, match="`bit`"):
        device.change_bits("control", set_bits=1)


def test_bit_mapping_changes_a_register_with_swapped_bytes() -> None:
    class Drive(Schema, byte_order="little"):
        control = holding_register(0, flags={0: "run", 8: "reset"}, mode="rw")
        run = holding_register(0, bit=0, mode="rw")

    with VirtualServer(VirtualDevice(Drive)) as server, Device(Drive, server.transport) as device:
        device.write({"run": True})

        assert device.read("control") == {"run"}


def test_change_bits_rejects_a_read_only_mapping() -> None:
    class Fixed(Schema):
        version = holding_register(0, "unsigned_int")

    with pytest.raises(NotWritableError, match="version"):
        Device(Fixed, Tcp("127.0.0.1")).change_bits("version", set_bits=1)


def test_rejected_mapping_does_not_fail_its_neighbors(
    create_device: DeviceFactory, virtual: VirtualDevice
) -> None:
    device = create_device(on_refusal="split")
    virtual.inject(Refuse(2), addresses=11)

    first = device.read(["setpoint", "hysteresis"])
    request_count = len(virtual.requests)
    second = device.read(["setpoint", "hysteresis"])

    assert first == second == {"setpoint": 21}
    assert first.refused == {"hysteresis": "illegal_data_address"}
    assert len(virtual.requests) == request_count + 1  # the refusal is remembered
    assert [refusal.starting_address for refusal in device.refusals] == [11]
    with pytest.raises(IllegalDataAddressError):
        device.read(["setpoint", "hysteresis"], on_refusal="raise")
    assert create_device().read("setpoint", on_refusal="split") == 21


def test_split_reads_small_blocks_but_never_divides_a_mapping(
    create_device: DeviceFactory, virtual: VirtualDevice
) -> None:
    device = create_device(on_refusal="split", max_gap=10)
    virtual.inject(Refuse(3), count=range(3, 126))

    assert device.read(["setpoint", "hysteresis"]) == {"setpoint": 21, "hysteresis": 2}
    with pytest.raises(IllegalDataValueError):
        device.read("serial")


def test_shared_link_stays_open_when_a_device_closes(server: VirtualServer) -> None:
    async def share() -> None:
        async with Link(server.transport) as link:
            async with AsyncDevice(Thermostat, link) as one, AsyncDevice(Thermostat, link) as two:
                assert await one.read("setpoint") == await two.read("setpoint") == 21
            assert link.connected
            with pytest.raises(OptionError, match="pass them to the Link"):
                AsyncDevice(Thermostat, link, connect_delay=1)
        with pytest.raises(LinkClosedError):
            await one.read("setpoint")

    asyncio.run(share())


def test_name_defaults_to_link_and_unit_id(server: VirtualServer) -> None:
    device = Device(Thermostat, server.transport, 3)

    assert device.name == f"tcp://127.0.0.1:{server.port}/3"
    assert Device(Thermostat, server.transport, name="boiler").name == "boiler"
    assert repr(device) == f"<Device {device.name}: Thermostat>"


# -- The synchronous device ------------------------------------------------------------------------


def test_sync_device_raises_inside_a_running_loop(server: VirtualServer) -> None:
    async def read(device: Device[Thermostat]) -> Any:
        with pytest.raises(RuntimeError, match="use an AsyncDevice"):
            device.read("setpoint")
        return await asyncio.to_thread(device.read, "setpoint")

    with Device(Thermostat, server.transport) as device:
        assert asyncio.run(read(device)) == 21


def test_sync_device_is_thread_safe(server: VirtualServer) -> None:
    readings: list[Any] = []
    with Device(Thermostat, server.transport) as device:
        run_concurrently(*[lambda: readings.append(device.read(["setpoint", "serial"]))] * 8)

    assert readings == [{"setpoint": 21, "serial": "A17"}] * 8


def test_operation_events_are_emitted_in_the_calling_thread(server: VirtualServer) -> None:
    with capture("modboss.**") as events, Device(Thermostat, server.transport) as device:
        device.read("setpoint")

    here = threading.get_ident()
    threads = {event.event: event.thread for event in events}
    assert threads["modboss.read.stop"] == threads["modboss.read_callback.stop"] == here
    assert threads["modboss.link.connected"] != here


def test_async_device_cannot_use_the_link_of_a_sync_device(server: VirtualServer) -> None:
    with Device(Thermostat, server.transport) as device:
        device.read("setpoint")

        async def read() -> None:
            await AsyncDevice(Thermostat, device.link).read("setpoint")

        with pytest.raises(RuntimeError, match="another event loop"):
            asyncio.run(read())


FORKING = """
import os, sys
from heliograph.modboss import Device, Schema, transport_from_url

setpoint = {"name": "setpoint", "type": "holding_register", "address": 10}
schema = Schema.from_mappings("S", [setpoint])
device = Device(schema, transport_from_url(sys.argv[1]))
print(device.read("setpoint"), flush=True)
child = os.fork()
if child == 0:
    try:
        device.read("setpoint")
    except RuntimeError as error:
        print(error)
    print(Device(schema, transport_from_url(sys.argv[1])).read("setpoint"), flush=True)
    os._exit(0)
os.waitpid(child, 0)
print(device.read("setpoint"))
device.close()
"""


@pytest.mark.medium
def test_forked_child_must_create_new_devices(server: VirtualServer) -> None:
    output = run_python("-c", FORKING, server.url)

    before, error_message, inside, after = output.splitlines()
    assert (before, inside, after) == ("21", "21", "21")
    assert "each loop and each process" in error_message


@pytest.mark.parametrize(
    ("seconds", "is_accepted"), [(0, True), (3, True), (-1, False), (61, False)]
)
def test_verification_allows_a_clock_to_advance_by_a_minute(
    seconds: int, is_accepted: bool
) -> None:
    class Clock(FakeClient):
        async def write_registers(self, address: int, values: Any, device_id: int) -> None:
            moment = dt.datetime(*values) + dt.timedelta(seconds=seconds)  # noqa: DTZ001 - device clocks are naive
            self.registers = [*moment.timetuple()[:6]]

    class Inverter(Schema):
        clock = holding_register(0, "datetime", mode="rw")

    moment = dt.datetime(2026, 12, 21, 14, 15, 30)  # noqa: DTZ001 - device clocks are naive
    with nullcontext() if is_accepted else pytest.raises(VerifyError, match="clock holds"):
        asyncio.run(AsyncDevice(Inverter, Clock()).write({"clock": moment}, verify=True))


@virtual_time
async def test_ignore_rule_accepts_a_field_as_its_name() -> None:
    rules: Any = {Thermostat.setpoint: Ignore(above=-1)}
    virtual = VirtualDevice(Thermostat)
    async with (
        VirtualServer(virtual) as server,
        AsyncDevice(Thermostat, server.transport, ignore=rules) as device,
    ):
        with pytest.raises(ImpossibleValueError):
            await device.read("setpoint")


@pytest.mark.parametrize("device_class", [Device, AsyncDevice])
def test_unknown_keyword_suggests_the_nearest_one(device_class: Any) -> None:
    with pytest.raises(TypeError, match="did you mean 'retry'"):
        device_class(Thermostat, Tcp("127.0.0.1"), retries=2)


def test_ignore_rule_for_an_unknown_name_logs_a_warning(caplog: pytest.LogCaptureFixture) -> None:
    AsyncDevice(Thermostat, Tcp("127.0.0.1"), ignore={"set_point": Ignore(above=90)})

    assert "did you mean 'setpoint'" in caplog.text


@pytest.mark.parametrize("device_class", [Device, AsyncDevice])
def test_signature_lists_the_constructor_parameters(device_class: type) -> None:
    assert list(signature(device_class).parameters)[:4] == ["schema", "where", "device_id", "name"]


class TestWrongContextManager:
    class Tank(Schema):
        level = holding_register(0)

    def test_async_with_on_a_device_names_the_async_device(self) -> None:
        async def enter(device: Any) -> None:
            async with device:
                pass

        with (
            Device(self.Tank, Tcp("127.0.0.1")) as device,
            pytest.raises(TypeError, match="use AsyncDevice"),
        ):
            asyncio.run(enter(device))

    def test_with_on_an_async_device_names_the_device(self) -> None:
        with pytest.raises(TypeError, match="use Device"), AsyncDevice(self.Tank, Tcp("127.0.0.1")):
            pass

    def test_each_class_is_only_one_kind_of_context_manager(self) -> None:
        # Dependency injection libraries choose between `with` and `async with` in this way.
        assert issubclass(Device, AbstractContextManager)
        assert not issubclass(Device, AbstractAsyncContextManager)
        assert issubclass(AsyncDevice, AbstractAsyncContextManager)
        assert not issubclass(AsyncDevice, AbstractContextManager)
