# SPDX-License-Identifier: Apache-2.0
"""Command topics, and the effect of writes and silent hours on a device's status topic."""

from __future__ import annotations

import asyncio
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

import heliograph
from heliograph.apps.gateway._config.value_shapes import Hours
from heliograph.apps.gateway._mqtt import publisher
from heliograph.apps.gateway._mqtt.broker_connection import BrokerConnection, Message
from heliograph.apps.gateway._mqtt.device_topics import DeviceTopics
from heliograph.modboss.virtual import Refuse
from heliograph.testing import capture
from tests.scenarios.gateway_plant import Broker as FakeBroker
from tests.support.gateway import run_cluster, run_gateway, serve_device
from tests.support.mqtt import Broker, Subscriber
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.virtual_time import real_time, virtual_time
from tests.support.waiting import async_wait_until

DISCOVERY_TOPIC = "homeassistant/device/heliograph_pump/config"
STATUS_TOPIC = "heliograph/pump/status"
SCHEMA = "holding_registers: {speed: {address: 0}, limit: {address: 1, mode: rw}}"


@pytest.mark.medium
@real_time
@pytest.mark.parametrize("name", ["Min/Max", "Température max (°C)"])
async def test_value_with_special_characters_in_its_name_can_be_set(
    tmp_path: Path, broker: Broker, name: str
) -> None:
    schema = f"holding_registers: {{{name}: {{address: 0, mode: rw}}}}"
    async with serve_device(tmp_path, schema, writes={name: {}}) as (device, config):
        config["mqtt"] = {"broker": broker.url, "home_assistant": True, "writes": True}
        with Subscriber(broker) as subscriber:
            async with run_gateway(tmp_path, config):
                payload = await asyncio.to_thread(subscriber.wait_for, DISCOVERY_TOPIC)
                [entity] = payload["cmps"].values()
                subscriber.client.publish(entity["command_topic"], "70", qos=1)
                await async_wait_until(lambda: device[name] == 70)


@pytest.mark.medium
@real_time
async def test_written_value_that_is_not_polled_does_not_keep_a_device_online(
    tmp_path: Path, broker: Broker
) -> None:
    settings = {"writes": {"limit": {}}, "groups": {"fast": {"names": ["speed"], "every": 0.1}}}
    async with serve_device(tmp_path, SCHEMA, **settings) as (device, config):
        config["mqtt"] = {"broker": broker.url, "writes": True}
        with Subscriber(broker) as subscriber, capture("gateway.write.done") as events:
            async with run_gateway(tmp_path, config):
                await asyncio.to_thread(subscriber.wait_for, STATUS_TOPIC)
                subscriber.client.publish("heliograph/pump/limit/set", "70", qos=1)
                await events.until("gateway.write.done", timeout=WAIT_TIMEOUT_S)
                with device.inject(Refuse(4)):
                    await async_wait_until(lambda: "offline" in subscriber.payloads(STATUS_TOPIC))


@pytest.mark.medium
@real_time
async def test_device_that_is_silent_at_startup_is_offline_and_reports_failed_writes(
    tmp_path: Path, broker: Broker, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The broker may still retain `online`, and the afternoon's values, from the previous run."""
    monkeypatch.setattr(Hours, "now", lambda _: True)
    settings = {"silent_hours": "21:30-05:00", "writes": {"limit": {}}}
    async with serve_device(tmp_path, SCHEMA, **settings) as (device, config):
        config["mqtt"] = {"broker": broker.url, "writes": True}
        with (
            Subscriber(broker) as subscriber,
            device.inject(Refuse(4)),
            capture("gateway.write.refused") as events,
        ):
            async with run_gateway(tmp_path, config):
                assert await asyncio.to_thread(subscriber.wait_for, STATUS_TOPIC) == "offline"
                subscriber.client.publish("heliograph/pump/limit/set", "70", qos=1)
                await events.until("gateway.write.refused", timeout=WAIT_TIMEOUT_S)


@pytest.mark.medium
@real_time
async def test_malformed_discovery_message_of_another_client_is_ignored(
    tmp_path: Path, broker: Broker, caplog: pytest.LogCaptureFixture
) -> None:
    async with serve_device(tmp_path, SCHEMA) as (_, config):
        config["mqtt"] = {"broker": broker.url, "home_assistant": True}
        with Subscriber(broker) as subscriber:
            topic = "homeassistant/device/other/config"
            subscriber.client.publish(topic, '{"o": "other"}', 1, retain=True).wait_for_publish()
            async with run_gateway(tmp_path, config):
                payload = await asyncio.to_thread(subscriber.wait_for, DISCOVERY_TOPIC)
    assert not [record for record in caplog.records if record.exc_info]
    assert "mf" not in payload["dev"]  # a device file at an absolute path has no manufacturer


@pytest.mark.medium
@real_time
@pytest.mark.parametrize(
    ("options", "held", "written"),
    [
        ("codec: uint16", 4000, 5000),
        ("codec: float32", 1.5, 2.5),
        ("codec: ascii, count: 4", "old", "new"),
        ("enum: {0: eco, 1: boost}", "eco", "boost"),
    ],
)
async def test_next_poll_corrects_a_written_value_that_the_device_ignored(
    tmp_path: Path, broker: Broker, options: str, held: object, written: object
) -> None:
    schema = f"holding_registers: {{limit: {{address: 0, mode: rw, {options}}}}}"
    settings = {"writes": {"limit": {}}, "groups": {"all": {"every": 0.1, "repeat": 3600}}}

    def published() -> list[object]:
        return [state["values"]["limit"] for state in subscriber.payloads("heliograph/pump/state")]

    def restore(*_: object) -> None:
        device["limit"] = held

    async with serve_device(tmp_path, schema, {"limit": held}, **settings) as (device, config):
        config["mqtt"] = {"broker": broker.url, "writes": True}
        with Subscriber(broker) as subscriber:
            heliograph.attach("restore", "gateway.write.done", restore)
            try:
                async with run_gateway(tmp_path, config):
                    await asyncio.to_thread(subscriber.wait_for, STATUS_TOPIC)
                    subscriber.client.publish("heliograph/pump/limit/set", str(written), qos=1)
                    await async_wait_until(lambda: published()[-2:] == [written, held])
            finally:
                heliograph.detach("restore")


@pytest.mark.security
@virtual_time
async def test_command_is_not_written_by_default(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    broker = FakeBroker()
    monkeypatch.setattr(publisher, "BrokerConnection", broker.connect)
    async with serve_device(tmp_path, SCHEMA, writes={"limit": {}}) as (device, config):
        config["mqtt"] = {"broker": "mqtt://127.0.0.1"}
        with capture("gateway.write.refused") as events:
            async with run_gateway(tmp_path, config):
                await async_wait_until(lambda: broker.published)
                broker.send(SimpleNamespace(name="limit", value=70))
                await events.until("gateway.write.refused", timeout=WAIT_TIMEOUT_S)

    assert not device.written


@pytest.mark.parametrize(
    ("steps", "written", "refused"),
    [
        (["limit=70"], [70], []),
        (["limit=70", 1, "crash"], [70], []),
        (["crash", "limit=70"], [70], []),
        (["crash", "limit=70", "limit=0", "takeover", "limit=80"], [70, 0, 80], []),
        (["crash", "dose=1", "limit=70"], [], [1, 70]),
        (["crash", "limit=70", "dose=1"], [70], [1]),
        (["crash", "limit=70", "dose=1", "limit=0"], [], [0, 1, 70]),
        (["limit=70", 1, "crash", "limit=80"], [70], [80]),
        (["disconnect", "limit=70", 1, "crash"], [], [70]),  # as before a crash has been detected
    ],
    ids=str,
)
@virtual_time
async def test_command_in_a_cluster_is_either_written_or_reported(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    steps: list[str | int],
    written: list[int],
    refused: list[int],
) -> None:
    brokers = {name: FakeBroker() for name in ("g1@127.0.0.1", "g2@127.0.0.1")}

    def connect(settings: Any, client_id: str, status_topic: str, on_message: Any) -> FakeBroker:
        broker = brokers[status_topic.split("/")[2]]
        return broker.connect(settings, client_id, status_topic, on_message)

    def poller_of_pump(name: str) -> str | None:
        return gateways[name].gateway.state()["devices"]["pump"]["gateway"]

    monkeypatch.setattr(publisher, "BrokerConnection", connect)
    schema = "holding_registers: {limit: {address: 1, mode: rw}, dose: {address: 5, mode: w}}"
    async with serve_device(tmp_path, schema, writes={"limit": {}, "dose": {}}) as (device, config):
        config["mqtt"] = {"broker": "mqtt://127.0.0.1", "writes": True}
        async with run_cluster(tmp_path, dict.fromkeys(brokers, config)) as gateways:
            await asyncio.sleep(10)
            standby, poller = sorted(gateways, key=lambda name: poller_of_pump(name) == name)
            with capture("gateway.write.refused") as events:
                for step in steps:
                    match step:
                        case int(seconds):
                            await asyncio.sleep(seconds)
                        case "disconnect":
                            del brokers[poller]
                        case "crash":
                            await gateways[poller].abort()
                            brokers.pop(poller, None)
                            await async_wait_until(lambda: poller_of_pump(standby) is None)
                        case "takeover":
                            await async_wait_until(lambda: poller_of_pump(standby) == standby)
                        case str():
                            name, value = step.split("=")
                            for broker in brokers.values():
                                broker.send(SimpleNamespace(name=name, value=value))
                await asyncio.sleep(10)

    assert [value for _, value in device.written] == written
    assert sorted(int(event.metadata["new"]) for event in events) == refused
    assert all("send it again" in event.metadata["reason"] for event in events)


@pytest.mark.medium
@real_time
async def test_command_is_rejected_and_reported_without_mqtt_writes(
    tmp_path: Path, broker: Broker
) -> None:
    async with serve_device(tmp_path, SCHEMA, writes={"limit": {}}) as (device, config):
        config["mqtt"] = {"broker": broker.url}
        with Subscriber(broker) as subscriber, capture("gateway.write.refused") as events:
            async with run_gateway(tmp_path, config):
                await asyncio.to_thread(subscriber.wait_for, STATUS_TOPIC)
                for value in ("70", "80"):
                    subscriber.client.publish("heliograph/pump/limit/set", value, qos=1)
                await async_wait_until(lambda: len(events) == 2)

    assert not device.written
    assert [event.metadata["mapping"] for event in events] == ["limit", "limit"]
    assert all("mqtt.writes" in event.metadata["reason"] for event in events)


@pytest.mark.medium
@real_time
async def test_command_for_a_rule_with_a_mistake_is_reported(
    tmp_path: Path, broker: Broker
) -> None:
    writes = {"limit": {"for": 60, "safe": 0, "timer": "limit"}}
    async with serve_device(tmp_path, SCHEMA, writes=writes) as (device, config):
        config["mqtt"] = {"broker": broker.url, "writes": True}
        with Subscriber(broker) as subscriber, capture("gateway.write.refused") as events:
            async with run_gateway(tmp_path, config):
                await asyncio.to_thread(subscriber.wait_for, STATUS_TOPIC)
                subscriber.client.publish("heliograph/pump/limit/set", "70", qos=1)
                await events.until("gateway.write.refused", timeout=WAIT_TIMEOUT_S)

    assert not device.written
    assert "timer" in events[0].metadata["reason"]


@pytest.mark.medium
@real_time
@pytest.mark.parametrize(("home_assistant", "status"), [(False, "offline"), (True, "online")])
async def test_stopped_gateway_is_offline_even_if_its_device_stays_online(
    tmp_path: Path, broker: Broker, home_assistant: bool, status: str
) -> None:
    async with serve_device(tmp_path, SCHEMA) as (_, config):
        config["mqtt"] = {"broker": broker.url, "home_assistant": home_assistant}
        with Subscriber(broker) as subscriber:
            async with run_gateway(tmp_path, config):
                assert await asyncio.to_thread(subscriber.wait_for, STATUS_TOPIC) == "online"
            [gateway_topic] = {topic for topic, *_ in subscriber.messages if "/gateways/" in topic}
            await async_wait_until(
                lambda: subscriber.payloads(gateway_topic) == ["online", "offline"]
            )

    with Subscriber(broker) as newcomer:
        assert await asyncio.to_thread(newcomer.wait_for, gateway_topic) == "offline"
        assert await asyncio.to_thread(newcomer.wait_for, STATUS_TOPIC) == status


@pytest.mark.medium
@real_time
async def test_device_that_is_removed_during_a_restart_does_not_stay_online(
    tmp_path: Path, broker: Broker
) -> None:
    async with serve_device(tmp_path, SCHEMA) as (_, config):
        config["mqtt"] = {"broker": broker.url}
        with Subscriber(broker) as subscriber:
            async with run_gateway(tmp_path, config) as gateway:
                await asyncio.to_thread(subscriber.wait_for, STATUS_TOPIC)
                config["devices"]["renamed"] = config["devices"].pop("pump")
                await gateway.restart()
                await asyncio.to_thread(subscriber.wait_for, "heliograph/renamed/status")
                with Subscriber(broker) as newcomer:
                    assert await asyncio.to_thread(newcomer.wait_for, STATUS_TOPIC) == "offline"


@pytest.mark.medium
@real_time
async def test_device_that_is_removed_after_a_crash_is_cleared_unless_it_has_moved(
    tmp_path: Path, broker: Broker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(publisher.Publisher, "_mark_devices_offline", lambda _: None)  # a crash
    groups = {"all": {"every": 0.1, "repeat": 0.1}}
    async with serve_device(tmp_path, SCHEMA, groups=groups) as (_, config):
        config["mqtt"] = {"broker": broker.url}
        config["devices"]["moved"] = {**config["devices"]["pump"], "unit": 2}
        with Subscriber(broker) as subscriber:
            async with run_gateway(tmp_path, config):
                await asyncio.to_thread(subscriber.wait_for, STATUS_TOPIC)

            subscribe = BrokerConnection.subscribe

            def subscribe_and_receive(connection: BrokerConnection, topics: Any) -> None:
                subscribe(connection, topics)
                connection._deliver(Message("heliograph/moved/state", b"{}", retained=False))

            monkeypatch.setattr(BrokerConnection, "subscribe", subscribe_and_receive)
            async with run_gateway(tmp_path, {**config, "devices": {}}):
                await async_wait_until(lambda: subscriber.payloads(STATUS_TOPIC) == ["online", ""])
                stored = tmp_path / "gateway.topics"
                await async_wait_until(lambda: stored.read_text() == "{}")

    assert subscriber.payloads("heliograph/pump/state")[-1] == ""
    assert "" not in subscriber.payloads("heliograph/moved/status")


@virtual_time
async def test_removed_device_is_not_cleared_if_the_broker_hides_its_states(tmp_path: Path) -> None:
    """Another gateway may be publishing them."""
    file = tmp_path / "gateway.topics"
    file.write_text('{"heliograph/pump": 60, "heliograph/hidden": 60}')
    connection = Mock(BrokerConnection, refused=["heliograph/hidden/state"])

    await DeviceTopics(file).clear_removed(connection)

    cleared = [call.args[0] for call in connection.publish.call_args_list]
    assert cleared == ["heliograph/pump/state", STATUS_TOPIC]


@pytest.mark.thorough
@real_time
@pytest.mark.parametrize(("limit", "expected"), [(5, {"speed", "limit"}), (None, {"speed"})])
async def test_controls_are_withdrawn_without_mqtt_writes(
    tmp_path: Path, broker: Broker, limit: int | None, expected: set[str]
) -> None:
    """The broker retains the earlier controls, including those whose value is now missing."""
    schema = SCHEMA.replace("mode: rw", "mode: rw, codec: uint16, missing: 9")
    async with serve_device(tmp_path, schema, writes={"limit": {}}) as (device, config):
        config["mqtt"] = {"broker": broker.url, "home_assistant": True, "writes": True}
        with Subscriber(broker) as subscriber:
            async with run_gateway(tmp_path, config):
                payload = await asyncio.to_thread(subscriber.wait_for, DISCOVERY_TOPIC)
            assert "command_topic" in payload["cmps"]["limit"]

            del config["mqtt"]["writes"]
            device["limit"] = limit
            async with run_gateway(tmp_path, config):
                payload = await asyncio.to_thread(
                    subscriber.wait_for, DISCOVERY_TOPIC, has_only_sensors
                )

    assert payload["cmps"].keys() == expected


def has_only_sensors(payload: dict[str, Any]) -> bool:
    return all(entity["p"] == "sensor" for entity in payload["cmps"].values())
