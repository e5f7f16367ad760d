# SPDX-License-Identifier: Apache-2.0
"""An unplugged adapter or an unexpected exception fails one device, which then recovers."""

from __future__ import annotations

import asyncio
import json
import os
import tty
from contextlib import asynccontextmanager, suppress

import pytest
from pymodbus.server import ModbusSerialServer, ModbusTcpServer
from pymodbus.simulator import DataType, SimData, SimDevice

from heliograph.apps.gateway._alarms import AlarmWatch
from heliograph.apps.gateway._devices.values import Values
from heliograph.apps.gateway._mqtt.publisher import Publisher
from heliograph.apps.gateway._serving.served_devices import ServedDevice
from heliograph.apps.gateway._writes.device_writer import DeviceWriter
from heliograph.apps.gateway._writes.leases import LeaseKeeper
from heliograph.modboss import Link, Polling
from heliograph.testing import capture
from tests.support.gateway import gateway_with_device, modbus_client, run_gateway
from tests.support.mqtt import Subscriber
from tests.support.ports import free_port
from tests.support.virtual_time import real_time, virtual_time
from tests.support.waiting import async_wait_until

SCHEMA = "holding_registers:\n  level: {address: 0, codec: uint16, mode: rw}\n"


def simulated(level):
    return SimDevice(1, [SimData(0, values=[level], datatype=DataType.REGISTERS)])


@asynccontextmanager
async def adapter(symlink, level):
    """Plug in a serial adapter: two joined ptys, with a pymodbus server at the far end."""
    loop = asyncio.get_running_loop()
    (near, near_port), (far, far_port) = os.openpty(), os.openpty()

    def forward(source, target):
        with suppress(OSError):
            os.write(target, os.read(source, 512))

    for port, source, target in ((near_port, near, far), (far_port, far, near)):
        tty.setraw(port)
        loop.add_reader(source, forward, source, target)
    server = ModbusSerialServer(simulated(level), port=os.ttyname(far_port), baudrate=9600)
    await server.serve_forever(background=True)
    symlink.symlink_to(os.ttyname(near_port))
    try:
        yield
    finally:
        symlink.unlink()
        await server.shutdown()
        loop.remove_reader(near)
        loop.remove_reader(far)
        for descriptor in (near, near_port, far, far_port):
            os.close(descriptor)


class Site:
    """A gateway with two devices: `tank`, which the tests break, and `pump`."""

    def __init__(self, gateway, events):
        self.gateway, self.events = gateway, events

    def device(self, name):
        return self.gateway.state()["devices"][name]

    def count(self, event, device):
        return sum(e.event == event and e.metadata.get("device") == device for e in self.events)

    async def reaches(self, state):
        await async_wait_until(lambda: self.device("tank").get("state") == state)

    async def exports(self, level, device="tank"):
        def latest():
            values = [e for e in self.events if e.event == "gateway.device.value"]
            return [e.measurements["value"] for e in values if e.metadata["device"] == device][-1:]

        await async_wait_until(lambda: latest() == [level])

    async def keeps_polling(self):
        """Wait for enough polls of the pump to span at least one of the gateway's 1 s ticks."""
        target = self.count("modboss.poll.cycle", "pump") + 12
        await async_wait_until(lambda: self.count("modboss.poll.cycle", "pump") >= target)
        assert self.device("pump")["state"] == "ok"


@asynccontextmanager
async def site(directory, tank=(), **settings):
    (directory / "device.yaml").write_text(SCHEMA)
    servers, devices = [], {}
    for name, level in (("tank", 7), ("pump", 9)):
        servers.append(server := ModbusTcpServer(simulated(level), address=("127.0.0.1", 0)))
        await server.serve_forever(background=True)
        devices[name] = {
            "address": f"tcp://127.0.0.1:{server.transport.sockets[0].getsockname()[1]}",
            "schema": "device.yaml",
            "groups": {"all": {"every": 0.1}},
        }
    devices["tank"].update(tank)
    try:
        with capture("gateway.**", "modboss.poll.cycle") as events:
            async with run_gateway(directory, {"devices": devices, **settings}) as started:
                yield Site(started.gateway, events)
    finally:
        for server in servers:
            await server.shutdown()


def inject(monkeypatch, owner, method, applies):
    """Make a method raise whenever `applies` is true for its arguments."""
    original = getattr(owner, method)

    def faulty(*args, **kwargs):
        if applies(*args):
            raise RuntimeError("injected")
        return original(*args, **kwargs)

    monkeypatch.setattr(owner, method, faulty)


def tracebacks(caplog):
    return [
        record.getMessage().partition(" failed")[0] for record in caplog.records if record.exc_info
    ]


@virtual_time
async def test_serial_device_follows_its_symlink_through_unplugging(tmp_path, caplog):
    symlink = tmp_path / "usb-Adapter-if00-port0"

    async with site(tmp_path, {"address": f"rtu://{symlink}?baudrate=9600"}) as plant:
        await plant.reaches("failing")  # the gateway starts before the adapter appears
        async with adapter(symlink, 1):
            await plant.exports(1)
            await plant.keeps_polling()
            first_port = symlink.readlink()
            # While this is open, the next adapter gets a different port.
            reservation = os.open(first_port, os.O_RDWR | os.O_NOCTTY)
        await plant.reaches("failing")
        await plant.keeps_polling()
        async with adapter(symlink, 2):
            assert symlink.readlink() != first_port
            await plant.exports(2)
            await plant.keeps_polling()
            assert plant.device("tank")["state"] == "ok"
        os.close(reservation)
    assert plant.count("gateway.device.given_up", "tank") == 1
    assert [record for record in tracebacks(caplog) if record.startswith("tank")] == []


@pytest.mark.medium
@virtual_time
async def test_device_added_after_a_replug_does_not_share_the_wrong_port(tmp_path):
    old, new, file = tmp_path / "usb-old", tmp_path / "usb-new", tmp_path / "gateway.yaml"

    async with adapter(new, 1), adapter(tmp_path / "other", 2):
        old.symlink_to(new.readlink())
        async with site(tmp_path, {"address": f"rtu://{old}?baudrate=9600"}) as plant:
            await plant.exports(1)
            old.unlink()
            old.symlink_to((tmp_path / "other").readlink())
            document = json.loads(file.read_text())
            devices = document["devices"]
            devices["valve"] = {**devices["tank"], "address": f"rtu://{new}?baudrate=9600"}
            file.write_text(json.dumps(document))
            plant.gateway.reload()
            await async_wait_until(lambda: plant.count("gateway.device.taken", "valve"))
            links = [plant.gateway._polls.device(name).link for name in ("tank", "valve")]
            assert [link.transport.address[0] for link in links] == [str(old), str(new)]


@pytest.mark.medium
@pytest.mark.parametrize(
    ("operation", "owner", "method", "applies"),
    [
        ("setup", Polling, "add", lambda _, device, *__: device.name == "tank"),
        ("polling", Values, "take", lambda self, _: self._config.name == "tank"),
        ("polling", Values, "repeat", lambda self, _: self._config.name == "tank"),
    ],
    ids=["setup", "export", "repeat"],
)
@virtual_time
async def test_exception_fails_one_device_until_it_stops(
    tmp_path, monkeypatch, caplog, operation, owner, method, applies
):
    inject(monkeypatch, owner, method, applies)

    async with site(tmp_path) as plant:
        await plant.reaches("failing")
        await plant.keeps_polling()
        assert plant.device("tank")["failure"] == "injected"
        assert plant.count("gateway.device.recovered", "tank") == 0
        monkeypatch.undo()
        await plant.reaches("ok")
        await plant.exports(7)
    assert tracebacks(caplog) == [f"tank: {operation}"]


@pytest.mark.medium
@virtual_time
async def test_exception_in_a_delayed_alarm_does_not_stop_the_gateway(
    tmp_path, monkeypatch, caplog
):
    inject(monkeypatch, AlarmWatch, "_report_change", lambda *_: True)

    async with site(tmp_path, {"alarms": {"level": {"above": 5, "for": 0.1}}}) as plant:
        await async_wait_until(lambda: tracebacks(caplog))
        await plant.keeps_polling()
    assert tracebacks(caplog) == ["tank: alarms"]


@pytest.mark.medium
@pytest.mark.parametrize(
    ("operation", "owner", "method"),
    [("serving", ServedDevice, "answer"), ("writing", DeviceWriter, "forward")],
)
@virtual_time
async def test_exception_in_a_request_becomes_a_device_failure_response(
    tmp_path, monkeypatch, caplog, operation, owner, method
):
    port = free_port()
    serve = [{"listen": f"127.0.0.1:{port}", "writes": ["level"]}]
    inject(monkeypatch, owner, method, lambda *_: True)

    async with site(tmp_path, {"serve": serve, "writes": {"level": {}}}) as plant:
        await plant.reaches("ok")
        async with modbus_client(port) as client:
            for _ in range(2):
                assert (await client.write_register(0, 3)).exception_code == 4
            monkeypatch.undo()
            assert not (await client.write_register(0, 3)).isError()
        await plant.exports(3)
    assert tracebacks(caplog) == [f"tank: {operation}"]


@pytest.mark.medium
@virtual_time
async def test_lease_is_reverted_after_an_exception(tmp_path, monkeypatch, caplog):
    inject(monkeypatch, LeaseKeeper, "_revert", lambda *_: True)

    async with site(tmp_path, {"writes": {"level": {"for": 0.1, "safe": 5}}}) as plant:
        await plant.reaches("ok")
        await plant.gateway._set_points.write("tank", {"level": 3}, "test")
        await async_wait_until(lambda: plant.count("gateway.write.refused", "tank"))
        await plant.keeps_polling()
        monkeypatch.undo()
        await plant.exports(5)
    assert tracebacks(caplog) == ["tank: writing"]


@pytest.mark.medium
@real_time
async def test_mqtt_exception_does_not_affect_other_devices(tmp_path, monkeypatch, caplog, broker):
    inject(monkeypatch, Publisher, "_publish_state", lambda _, device, __: device == "tank")

    with Subscriber(broker) as listener:
        async with site(tmp_path, mqtt={"broker": broker.url, "topic": "site"}) as plant:
            await async_wait_until(lambda: listener.payloads("site/pump/state"))
            await plant.exports(7)
            plant.gateway.reload()  # publishes every device again
            await plant.events.until("gateway.reloaded")
            assert not listener.payloads("site/tank/state")
            monkeypatch.undo()
            plant.gateway.reload()
            await async_wait_until(lambda: listener.payloads("site/tank/state"))
    assert set(tracebacks(caplog)) == {"tank: mqtt"}


@pytest.mark.medium
@virtual_time
async def test_shutdown_continues_after_an_exception(tmp_path, monkeypatch, caplog):
    close = Link.close

    async with site(tmp_path) as plant:
        await plant.reaches("ok")
        tank = plant.gateway._polls.device("tank").link

        async def faulty(link):
            await close(link)
            if link is tank:
                raise RuntimeError("injected")

        monkeypatch.setattr(Link, "close", faulty)
    assert [plant.count("gateway.device.given_up", name) for name in ("tank", "pump")] == [1, 1]
    assert "gateway.stopped" in plant.events.names
    assert tracebacks(caplog) == ["tank: closing the connection"]


@pytest.mark.medium
@virtual_time
async def test_reload_with_an_inaccessible_path_keeps_the_gateway_running(tmp_path):
    # Accessing this fails with an OSError, like a path in a private directory, but also for root.
    path = "x" * 300

    async with gateway_with_device(tmp_path, SCHEMA) as (gateway, _):
        gateway.config["disk_buffer"] = {"directory": path}
        gateway.config["mqtt"] = {"broker": "mqtts://127.0.0.1:1", "ca_file": path}
        gateway.reload()
        health = await gateway.wait_for_health(lambda health: health["failures"])

    [problem] = health["failures"]
    assert "mqtt.ca_file" in problem["failure"]


@pytest.mark.medium
@virtual_time
async def test_unexpected_exception_while_reloading_keeps_the_configuration(tmp_path, monkeypatch):
    def fail(_path):
        raise RuntimeError("unexpected")

    async with gateway_with_device(tmp_path, SCHEMA) as (gateway, _):
        monkeypatch.setattr("heliograph.apps.gateway._gateway.load", fail)
        gateway.reload()
        health = await gateway.wait_for_health(lambda health: health["failures"])

    assert health["failures"][0]["failure"] == "RuntimeError: unexpected"
    assert health["devices"]["pump"]["state"] == "ok"
