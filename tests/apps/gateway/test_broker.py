# SPDX-License-Identifier: Apache-2.0
"""Gateways that share a broker, and what the broker refuses."""

from __future__ import annotations

import asyncio
import errno
import json
import logging
import resource
import shutil
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from websockets.asyncio.server import serve

from heliograph.apps.doctor import gateway_checks
from heliograph.apps.doctor.gateway_checks import check_connectivity
from heliograph.apps.doctor.installation import Finding
from heliograph.apps.gateway import load
from heliograph.apps.gateway.devices.readings import DeviceReading
from heliograph.apps.gateway.mqtt import discovery, offline_buffer, publisher
from heliograph.apps.gateway.mqtt.client_id import load_client_id
from heliograph.apps.gateway.mqtt.latest_values import DeviceValues
from heliograph.apps.gateway.mqtt.offline_buffer import OfflineBuffer
from heliograph.modboss import Schema
from heliograph.modboss.virtual import VirtualDevice, VirtualServer
from heliograph.store import DiskBuffer
from heliograph.testing import capture
from tests.support.gateway import RunningGateway, run_gateway
from tests.support.mqtt import Broker, Subscriber
from tests.support.waiting import async_wait_until

PUMP = "holding_registers: {speed: {address: 0, codec: uint16, mode: rw}}"
PLACE = "homeassistant/device/heliograph_{}/config"


@pytest.fixture
def server(tmp_path: Path) -> Iterator[VirtualServer]:
    (tmp_path / "pump.yaml").write_text(PUMP)
    device = VirtualDevice(Schema.from_file(tmp_path / "pump.yaml"), {"speed": 7})
    with VirtualServer(device) as made:
        yield made


def document(server: VirtualServer, name: str, folder: Path, **mqtt: Any) -> dict[str, Any]:
    schema, groups = str(folder / "pump.yaml"), {"all": {"every": 0.1}}
    device = {"address": server.url, "schema": schema, "groups": groups}
    return {"devices": {name: device}, "mqtt": {"home_assistant": True, **mqtt}}


def test_a_gateway_keeps_a_name_that_no_other_has(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    files = [tmp_path / "house.name", tmp_path / "barn.name"]
    house, barn = [load_client_id(file, "gateway@pi") for file in files]
    assert house.startswith("gateway@pi-")
    assert house != barn
    # Its host has another name now.
    assert load_client_id(files[0], "gateway@attic") == house

    # The house's files were copied for the barn, on the same machine and on another one.
    files[1].write_bytes(files[0].read_bytes())
    assert load_client_id(files[1], "gateway@pi") not in {house, barn}
    monkeypatch.setattr("heliograph.apps.gateway.state_files._MACHINE_ID_FILE", tmp_path / "other")
    assert load_client_id(files[0], "gateway@pi") != house

    files[0].write_text("{")  # a power cut has damaged it
    assert load_client_id(files[0], "gateway@pi") == load_client_id(files[0], "gateway@pi")
    nowhere = tmp_path / "none" / "house.name"
    assert load_client_id(nowhere, "gateway@pi") == load_client_id(nowhere, "gateway@pi")


@pytest.mark.medium
def test_two_gateways_of_one_machine_leave_each_other_alone(
    tmp_path: Path, broker: Broker, server: VirtualServer
) -> None:
    """Both files are as `heliograph gateway init` writes them."""

    def status(subscriber: Subscriber, name: str) -> str:
        return subscriber.wait_for(PLACE.format(name))["availability"][0]["topic"]

    async def main() -> None:
        house, barn = tmp_path / "house", tmp_path / "barn"
        house.mkdir()
        barn.mkdir()
        files = {
            each: document(server, each.name, tmp_path, broker=broker.url) for each in (house, barn)
        }
        with Subscriber(broker) as subscriber:
            async with run_gateway(house, files[house]) as first:
                found = await asyncio.to_thread(status, subscriber, "house")
                async with run_gateway(barn, files[barn]) as second:
                    assert await asyncio.to_thread(status, subscriber, "barn") != found
                    for each in (first, second):
                        assert not (await each.health())["troubles"]
            await asyncio.to_thread(subscriber.wait_for, found, lambda each: each == "offline")
            assert subscriber.payloads(found) == ["online", "offline"]
            assert "" not in subscriber.payloads(PLACE.format("house"))

            # While the house's gateway was off, its device got another name.
            files[house]["devices"] = {"home": files[house]["devices"]["house"]}
            async with run_gateway(house, files[house]):
                assert await asyncio.to_thread(status, subscriber, "home") == found
                gone = PLACE.format("house")
                await asyncio.to_thread(subscriber.wait_for, gone, lambda each: each == "")
        named = [
            *(
                f"heliograph/{name}/{each}"
                for name in ("home", "barn")
                for each in ("state", "status")
            ),
            *(PLACE.format(name) for name in ("home", "barn")),
        ]
        with Subscriber(broker) as later:
            for topic in named:
                await asyncio.to_thread(later.wait_for, topic)
            assert {topic for topic, *_ in later.messages if "gateways" not in topic} == {*named}

    asyncio.run(main())


def two_folders(place: Path) -> list[Path]:
    folders = [place / "house", place / "barn"]
    for each in folders:
        each.mkdir()
    return folders


@pytest.mark.medium
def test_two_gateways_with_a_device_of_one_name_are_told_so(
    tmp_path: Path, broker: Broker, server: VirtualServer
) -> None:
    """The values of both would be at one topic."""

    async def main() -> None:
        file = document(server, "pump", tmp_path, broker=broker.url)
        folders = two_folders(tmp_path)
        with Subscriber(broker) as subscriber, capture("gateway.part.failing") as events:
            async with run_gateway(folders[0], file):
                await asyncio.to_thread(subscriber.wait_for, PLACE.format("pump"))
                async with run_gateway(folders[1], file):
                    failing = await events.until("gateway.part.failing")
        assert "also has a device pump" in str(failing.metadata["failure"])

    asyncio.run(main())


@pytest.mark.medium
@pytest.mark.parametrize(("leaving", "at_once"), [(0, False), (1, False), (1, True)])
def test_a_device_that_moves_to_another_gateway_stays(
    tmp_path: Path, broker: Broker, server: VirtualServer, leaving: int, at_once: bool
) -> None:
    """It is in both files for a while. The one that loses it leaves the other's topics alone."""

    async def main() -> None:
        file = document(server, "pump", tmp_path, broker=broker.url)
        folders = two_folders(tmp_path)
        with Subscriber(broker) as subscriber, capture("gateway.part.failing") as events:
            async with run_gateway(folders[0], file) as first:
                await asyncio.to_thread(subscriber.wait_for, PLACE.format("pump"))
                async with run_gateway(folders[1], file) as second:
                    if at_once:  # the second has announced itself, but has not described it yet
                        await asyncio.to_thread(
                            subscriber.wait_for, PLACE.format("pump"), names_both
                        )
                    else:
                        await events.until("gateway.part.failing")
                    there, gone = (first, second) if leaving else (second, first)
                    renamed = {**file, "devices": {"other": file["devices"]["pump"]}}
                    (folders[leaving] / "gateway.yaml").write_text(json.dumps(renamed))
                    gone.gateway.reload()
                    await asyncio.to_thread(subscriber.wait_for, PLACE.format("other"))
                    await async_wait_until(lambda: is_retained(there), interval=0.2)
                    await there.wait_for_health(lambda health: not health["troubles"])

    async def is_retained(gateway: RunningGateway) -> bool:
        return await kept(broker) == own(gateway)

    def names_both(description: dict[str, Any]) -> bool:
        return description["availability_mode"] == "any"

    async def kept(broker: Broker) -> dict[str, Any]:
        """What a program finds that comes now, such as Home Assistant after a restart."""
        with Subscriber(broker) as later:
            await asyncio.to_thread(later.wait_for, "heliograph/other/status")
            found = {topic: payload for topic, payload, _ in later.messages}
        described = found.get(PLACE.format("pump"), {"availability": [{}]})
        return {
            "gateway": described["availability"][0].get("topic"),
            "status": found.get("heliograph/pump/status"),
            "speed": found.get("heliograph/pump/state", {"values": {}})["values"].get("speed"),
        }

    def own(gateway: RunningGateway) -> dict[str, Any]:
        name = json.loads(gateway.gateway.config.mqtt.name_file.read_text())["name"]
        return {"gateway": f"heliograph/gateways/{name}/status", "status": "online", "speed": 7}

    asyncio.run(main())


def test_discovery_from_0_1_0_is_removed_by_gateways_on_the_same_host(
    tmp_path: Path, broker: Broker, server: VirtualServer
) -> None:
    def described(host: str, device: str) -> str:
        status = f"heliograph/gateways/gateway@{host}/status"
        return json.dumps(
            {
                "o": {"name": "heliograph"},
                "state_topic": f"heliograph/{device}/state",
                "availability": [{"topic": status}, {"topic": f"heliograph/{device}/status"}],
                "cmps": {"speed": {"p": "sensor", "unique_id": f"heliograph_{device}_speed"}},
            }
        )

    async def main() -> None:
        file = document(server, "pump", tmp_path, broker=broker.url)
        (tmp_path / "gateway.yaml").write_text(json.dumps(file))
        host = load(tmp_path / "gateway.yaml").name.partition("@")[2]
        with Subscriber(broker) as subscriber:
            for name, device in ((host, "old"), ("another", "kept")):
                place, text = PLACE.format(device), described(name, device)
                subscriber.client.publish(place, text, qos=1, retain=True).wait_for_publish()
            async with run_gateway(tmp_path, file):
                await asyncio.to_thread(
                    subscriber.wait_for, PLACE.format("old"), lambda each: each == ""
                )
                await asyncio.to_thread(subscriber.wait_for, PLACE.format("pump"))
            assert len(subscriber.payloads(PLACE.format("kept"))) == 1

    asyncio.run(main())


@pytest.mark.medium
def test_a_program_that_comes_later_has_the_present_values(
    tmp_path: Path, broker: Broker, server: VirtualServer
) -> None:
    def times(subscriber: Subscriber) -> set[str]:
        return {each["time"] for each in subscriber.payloads("heliograph/pump/state")}

    async def main() -> None:
        file = document(server, "pump", tmp_path, broker=broker.url, home_assistant=False)
        file["devices"]["pump"]["groups"]["all"]["repeat"] = 0.3
        with Subscriber(broker) as subscriber:
            async with run_gateway(tmp_path, file):
                await asyncio.to_thread(subscriber.wait_for, "heliograph/pump/state")
                with Subscriber(broker) as later:
                    await asyncio.to_thread(later.wait_for, "heliograph/pump/state")
                    assert ("heliograph/pump/state", True) in {(t, r) for t, _, r in later.messages}
                # The value does not change, but it is read again.
                await async_wait_until(lambda: len(times(subscriber)) > 2)
            assert len(times(subscriber)) == len(subscriber.payloads("heliograph/pump/state"))

    asyncio.run(main())


@pytest.mark.medium
def test_reload_applies_some_settings_and_warns_about_the_rest(
    tmp_path: Path, broker: Broker, server: VirtualServer, caplog: pytest.LogCaptureFixture
) -> None:
    async def main() -> None:
        file = document(server, "pump", tmp_path, broker=broker.url, home_assistant=False)
        file["devices"]["old"] = {**file["devices"]["pump"], "unit": 1}
        with Subscriber(broker) as subscriber, capture("gateway.reloaded") as events:
            async with run_gateway(tmp_path, file) as gateway:
                first = (tmp_path / "gateway.yaml").read_text()
                await asyncio.to_thread(subscriber.wait_for, "heliograph/old/state")
                file["devices"]["pump"]["writes"] = {"speed": {"maximum": 100}}
                del file["devices"]["old"]
                file["mqtt"] |= {"topic": "barn", "user": "gateway"}
                file["disk_buffer"] = {"size": "1 GB"}
                (tmp_path / "gateway.yaml").write_text(json.dumps(file))
                gateway.gateway.reload()
                await events.until("gateway.reloaded")
                await asyncio.to_thread(
                    subscriber.wait_for, "heliograph/old/state", lambda e: e == ""
                )
                subscriber.client.publish("heliograph/pump/speed/set", "70", qos=1)
                changed = lambda each: each["values"]["speed"] == 70  # noqa: E731
                await asyncio.to_thread(subscriber.wait_for, "heliograph/pump/state", changed)
                (tmp_path / "gateway.yaml").write_text(first)  # as it runs
                gateway.gateway.reload()
                await events.until("gateway.reloaded", count=2)

    with caplog.at_level(logging.WARNING, "heliograph.gateway"):
        asyncio.run(main())
    [said] = [each.getMessage() for each in caplog.records if "restart" in each.getMessage()]
    keys = said.partition("changes to ")[2].split(", ")
    assert (
        {"mqtt.topic", "mqtt.user", "disk_buffer.size"}
        <= {*keys}
        <= {"mqtt.topic", "mqtt.user", "disk_buffer.size", "health", "prometheus"}
    )


RULES = {
    "defaultACLAccess": {
        "publishClientSend": True,
        "publishClientReceive": True,
        "subscribe": False,
        "unsubscribe": True,
    },
    "clients": [],
    "groups": [],
    "roles": [],
}


@pytest.mark.medium
def test_a_refused_subscription_is_named(
    tmp_path: Path, foreign_tool: Any, server: VirtualServer
) -> None:
    found = [*Path("/usr/lib").glob("*/mosquitto_dynamic_security.so")]
    (tmp_path / "rules.json").write_text(json.dumps(RULES))
    settings = (
        f"allow_anonymous true\nplugin {found[0]}\nplugin_opt_config_file {tmp_path}/rules.json"
    )
    broker = Broker(foreign_tool("mosquitto", "mosquitto"), tmp_path, settings)

    async def main() -> None:
        file = document(server, "pump", tmp_path, broker=broker.url)
        file["devices"]["pump"]["writes"] = {"speed": {}}
        with capture("gateway.part.*") as events:
            async with run_gateway(tmp_path, file) as gateway:
                failing = await events.until("gateway.part.failing")
                looked = await check_connectivity(gateway.gateway.config, 10)
        [finding] = [each for each in looked if each.topic == "broker"]
        for text in (str(failing.metadata["failure"]), finding.text):
            assert "subscribe to heliograph/pump/speed/set" in text

    try:
        asyncio.run(main())
    finally:
        broker.stop()


def look(folder: Path, server: VirtualServer, **section: Any) -> tuple[str, str]:
    """What the doctor finds at the broker."""
    (folder / "gateway.yaml").write_text(json.dumps(document(server, "pump", folder, **section)))
    found = asyncio.run(check_connectivity(load(folder / "gateway.yaml"), 10))
    [finding] = [each for each in found if each.topic == "broker"]
    return finding.status, finding.text


@pytest.mark.parametrize(
    ("allowed", "status", "text"),
    [
        ("true", "ok", "accepted the connection"),
        ("false", "failed", "rejected the connection: Not authorized"),
    ],
)
def test_the_doctor_asks_the_broker(
    tmp_path: Path, foreign_tool: Any, server: VirtualServer, allowed: str, status: str, text: str
) -> None:
    program = foreign_tool("mosquitto", "mosquitto")
    broker = Broker(program, tmp_path, f"allow_anonymous {allowed}")
    try:
        found = look(tmp_path, server, broker=broker.url, user="gateway")
    finally:
        broker.stop()

    assert found[0] == status
    assert text in found[1]


@pytest.mark.parametrize(
    ("answer", "status", "text"),
    [
        ({"type": "auth_invalid"}, "failed", "rejected the token"),
        (
            {"success": True, "result": {"is_admin": False}},
            "failed",
            "does not belong to an administrator",
        ),
        ({"success": True, "result": {"is_admin": True}}, "ok", "accepted the token"),
        (None, "failed", "Connect call failed"),
    ],
)
def test_the_doctor_tries_the_token_for_home_assistant(
    answer: dict[str, Any] | None, status: str, text: str
) -> None:
    async def home(socket: Any) -> None:
        for each in ({}, {"type": "auth_ok"}, answer):
            await socket.send(json.dumps(answer if each and "type" in answer else each))
            await socket.recv()

    async def main() -> Finding:
        async with serve(home, "127.0.0.1", 0) as server:
            url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
            if answer is not None:
                return await gateway_checks._check_home_assistant(url, "a token", 20)
        return await gateway_checks._check_home_assistant(url, "a token", 20)

    found = asyncio.run(main())

    assert found.status == status
    assert text in found.text


def test_the_doctor_names_a_broker_that_is_away(tmp_path: Path, server: VirtualServer) -> None:
    with socket.socket() as silent:  # nothing else may listen there meanwhile
        silent.bind(("127.0.0.1", 0))
        found = look(tmp_path, server, broker=f"mqtt://127.0.0.1:{silent.getsockname()[1]}")

    assert found == ("failed", "Connection refused")


@pytest.mark.medium
def test_rules_that_hide_devices_from_home_assistant_are_named(
    tmp_path: Path, foreign_tool: Any, server: VirtualServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A broker drops without a word what its rules forbid to send."""
    monkeypatch.setattr(discovery, "_ECHO_TIMEOUT_S", 0.5)
    (tmp_path / "rules").write_text("topic readwrite heliograph/#\n")
    settings = f"allow_anonymous true\nacl_file {tmp_path}/rules"
    broker = Broker(foreign_tool("mosquitto", "mosquitto"), tmp_path, settings)

    async def main() -> None:
        with capture("gateway.part.*") as events:
            async with run_gateway(tmp_path, document(server, "pump", tmp_path, broker=broker.url)):
                failing = await events.until("gateway.part.failing")
        assert "does not forward messages sent to homeassistant/" in str(
            failing.metadata["failure"]
        )

    try:
        asyncio.run(main())
    finally:
        broker.stop()


def test_reading_keeps_its_timestamp_after_the_clock_is_set_back() -> None:
    known = DeviceValues()
    for at in (3 * 10**9, 2 * 10**9):
        known.take(DeviceReading("pump", at, {"speed": at}))

    assert known.message()["time"] == "1970-01-01T00:00:02.000Z"


def left(missed: OfflineBuffer) -> list[int]:
    """Take all readings that wait, in order."""
    found = []
    while (part := missed.next())[1]:
        found += [each["values"]["energy"] for _, each in part[1]]
        missed.keep_unacknowledged(part[0], [])
    return found


def test_missed_readings_come_once_and_in_order(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    missed = OfflineBuffer(DiskBuffer(tmp_path))

    def add(number: int) -> None:
        missed.add("boiler", {"time": "", "values": {"energy": number}})

    clock = iter([5_000, 5_000])
    monkeypatch.setattr(offline_buffer.time, "time_ns", lambda: next(clock, 4_000))
    monkeypatch.setattr(offline_buffer, "_MAX_FILE_READINGS", 2)
    monkeypatch.setattr(offline_buffer, "_RETRY_DELAY_S", 0)
    add(1)
    add(2)
    add(3)  # the next file, and the clock was set back

    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    [size] = {path.stat().st_size for path in (tmp_path / "mqtt").glob("*5001.jsonl")}
    resource.setrlimit(resource.RLIMIT_FSIZE, (size + 9, limits[1]))  # room for part of a line
    try:
        add(4)
        add(5)
        assert (missed.waiting, missed.in_memory) == (5, True)
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    add(6)

    # A killed gateway has saved nothing at its end, and the next one has everything.
    missed = OfflineBuffer(DiskBuffer(tmp_path))

    # The broker has confirmed the first of three when the connection ends.
    [first, *_] = [missed.next() for _ in range(1)]
    assert first[0] is not None
    missed.keep_unacknowledged(first[0], first[1])
    assert left(missed) == [1, 2, 3, 4, 5, 6]
    assert not [*(tmp_path / "mqtt").iterdir()]


@pytest.mark.parametrize("disk_buffer", [True, False])
def test_a_connection_that_ends_amid_missed_readings_leaves_the_rest(
    tmp_path: Path, foreign_tool: Any, monkeypatch: pytest.MonkeyPatch, *, disk_buffer: bool
) -> None:
    monkeypatch.setattr(publisher, "_REPLAY_DELAY_S", 0)
    monkeypatch.setattr(publisher, "_MAX_REPLAY_IN_FLIGHT", 0)
    # The broker closes the connection at the third reading, which is too large for it.
    settings = "allow_anonymous true\nmax_packet_size 1000"
    broker = Broker(foreign_tool("mosquitto", "mosquitto"), tmp_path, settings)
    file = tmp_path / "gateway.yaml"
    file.write_text(
        json.dumps({"devices": {}, "disk_buffer": disk_buffer, "mqtt": {"broker": broker.url}})
    )
    config = load(file)

    async def main(subscriber: Subscriber) -> None:
        sending = publisher.Publisher(config.mqtt, lambda: config, None, lambda _: {})
        for energy, note in enumerate(("", "", "x" * 1000, ""), 1):
            sending.take(DeviceReading("boiler", energy, {"energy": energy, "note": note}))
        task = asyncio.create_task(sending.run())
        await async_wait_until(lambda: sending.failure is not None)
        task.cancel()
        await asyncio.wait({task})
        assert left(sending._offline_buffer) == [3, 4]
        await async_wait_until(lambda: len(subscriber.payloads(topic)) >= 2)
        assert [each["values"]["energy"] for each in subscriber.payloads(topic)] == [1, 2]

    topic = "heliograph/boiler/missed"
    try:
        with Subscriber(broker) as subscriber:
            asyncio.run(main(subscriber))
    finally:
        broker.stop()


def test_missed_readings_whose_folder_was_removed_are_counted_as_lost(tmp_path: Path) -> None:
    missed = OfflineBuffer(DiskBuffer(tmp_path))
    for energy in range(3):
        missed.add("boiler", {"time": "", "values": {"energy": energy}})
    path, readings = missed.next()
    missed.keep_unacknowledged(path, readings[1:])  # the broker has confirmed the first

    shutil.rmtree(tmp_path / "mqtt")
    with capture("gateway.readings.dropped") as events:
        missed.add("boiler", {"time": "", "values": {"energy": 3}})

    [event] = events
    assert event.measurements["readings"] == 2
    assert event.metadata["drop_reason"] == f"{tmp_path / 'mqtt'} was removed"
    assert (missed.waiting, missed.lost, left(missed)) == (1, 2, [3])


def test_missed_readings_of_a_deleted_file_are_counted_before_their_turn(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("heliograph.apps.gateway.mqtt.offline_buffer._MAX_FILE_READINGS", 2)
    missed = OfflineBuffer(DiskBuffer(tmp_path))
    for energy in range(5):
        if energy == 4:
            min((tmp_path / "mqtt").iterdir()).unlink()
        missed.add("boiler", {"time": "", "values": {"energy": energy}})
    assert (missed.waiting, missed.lost, missed.has_previous_run) == (3, 2, False)

    restarted = OfflineBuffer(DiskBuffer(tmp_path))
    assert restarted.has_previous_run
    assert (left(restarted), restarted.has_previous_run) == ([2, 3, 4], False)


def test_missed_readings_from_before_a_restart_are_lost_without_a_count(tmp_path: Path) -> None:
    for _ in range(2):
        missed = OfflineBuffer(DiskBuffer(tmp_path))
        missed.add("boiler", {"time": "", "values": {"energy": 1}})
    shutil.rmtree(tmp_path / "mqtt")
    missed.save()
    assert (missed.lost, missed.lost_previous_run, missed.has_previous_run) == (1, True, False)


def test_missed_readings_on_a_disk_that_became_read_only_come_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(_: Path) -> None:
        raise OSError(errno.EROFS, "Read-only file system")

    missed = OfflineBuffer(DiskBuffer(tmp_path))
    missed.add("boiler", {"time": "", "values": {"energy": 1}})
    path, readings = missed.next()
    with monkeypatch.context() as patched:
        patched.setattr(Path, "unlink", refuse)
        missed.keep_unacknowledged(path, [])
    assert (len(readings), missed.next()) == (1, (None, []))
