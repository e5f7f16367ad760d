# SPDX-License-Identifier: Apache-2.0
"""MQTT publishing recovers from a broker that stalls, disconnects or loses acknowledgments."""

from __future__ import annotations

import asyncio
import json
import os
import resource
import signal
import socket
import sys
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager, closing, suppress
from pathlib import Path

import pytest
import trustme

from heliograph.apps.gateway import GatewayConfig, load
from heliograph.apps.gateway._devices.readings import DeviceReading
from heliograph.apps.gateway._mqtt import broker_connection, publisher
from heliograph.apps.gateway._mqtt.publisher import Publisher
from heliograph.modboss.virtual import Delay
from heliograph.testing import capture
from tests.support.gateway import run_gateway, serve_device
from tests.support.mqtt import Broker, Subscriber
from tests.support.ports import free_port
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.virtual_time import real_time
from tests.support.waiting import async_wait_until

SCHEMA = "holding_registers: {speed: {address: 0, codec: uint16, mode: rw}}"
PUBACK = 0x40
CONNACK_SERVER_UNAVAILABLE = b"\x20\x02\x00\x03"
CONNACK_NOT_AUTHORIZED = b"\x20\x02\x00\x05"
SELECT_DESCRIPTOR_LIMIT = 1024


@pytest.fixture(autouse=True)
def short_delays(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(publisher, "_INITIAL_BACKOFF_S", 0.05)
    monkeypatch.setattr(publisher, "_REPLAY_DELAY_S", 0)
    monkeypatch.setattr(broker_connection, "_CHECK_INTERVAL_S", 0.05)


@asynccontextmanager
async def run_publisher(directory: Path, url: str) -> AsyncIterator[Publisher]:
    """Run a publisher on its own. The test passes it the readings of `pump`."""
    (directory / "pump.yaml").write_text(SCHEMA)
    devices = {"pump": {"address": "tcp://127.0.0.1:9", "schema": "pump.yaml"}}
    path = directory / "gateway.yaml"
    path.write_text(json.dumps({"devices": devices, "mqtt": {"broker": url}}))
    config = load(path)
    instance = Publisher(config.mqtt, lambda: config, None, lambda _: {})
    task = asyncio.create_task(instance.run())
    try:
        yield instance
    finally:
        task.cancel()
        _, pending = await asyncio.wait({task}, timeout=WAIT_TIMEOUT_S)
        assert not pending


@asynccontextmanager
async def proxy_that_drops_acks(broker: Broker) -> AsyncIterator[str]:
    """Yield the URL of a proxy that forwards everything but its first connection's PUBACKs."""
    sessions = []

    async def serve(client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
        is_first = not sessions
        sessions.append(asyncio.current_task())
        upstream, to_broker = await asyncio.open_connection("127.0.0.1", broker.port)

        async def forward_responses() -> None:
            # Without subscriptions, every packet from the broker has a one-byte length.
            with suppress(asyncio.IncompleteReadError, ConnectionError):
                while header := await upstream.readexactly(2):
                    packet = header + await upstream.readexactly(header[1])
                    if not (is_first and header[0] == PUBACK):
                        to_client.write(packet)

        responses = asyncio.create_task(forward_responses())
        with closing(to_client), closing(to_broker), suppress(ConnectionError):
            while data := await client.read(65536):
                to_broker.write(data)
        await responses

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        yield f"mqtt://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        await asyncio.gather(*sessions)


async def wait_until_online(subscriber: Subscriber) -> str:
    """Wait until a gateway has connected, and return its status topic."""
    topics = await async_wait_until(
        lambda: [topic for topic, *_ in subscriber.messages if "/gateways/" in topic]
    )
    return topics[0]


def speeds(subscriber: Subscriber, topic: str) -> list[int]:
    return [state["values"]["speed"] for state in subscriber.payloads(f"heliograph/pump/{topic}")]


@pytest.mark.medium
@pytest.mark.parametrize(
    "limits",
    [{"_MAX_UNACKNOWLEDGED": 10, "_BURST_TIMEOUT_S": 0.5}, {"_ACK_TIMEOUT_S": 1.0}],
    ids=["many", "old"],
)
@real_time
async def test_unacknowledged_readings_are_reported_and_replayed_on_a_new_connection(
    tmp_path: Path, broker: Broker, monkeypatch: pytest.MonkeyPatch, limits: dict[str, float]
) -> None:
    with Subscriber(broker) as subscriber:
        async with proxy_that_drops_acks(broker) as url, run_publisher(tmp_path, url) as instance:
            status = await wait_until_online(subscriber)
            for speed in range(20):
                instance.take(DeviceReading("pump", 1, {"speed": speed}))
            with monkeypatch.context() as patched:
                for name, value in limits.items():
                    patched.setattr(broker_connection, name, value)
                [failure] = (await async_wait_until(instance.failures)).values()
            assert "has not acknowledged" in str(failure)

            await async_wait_until(lambda: speeds(subscriber, "missed") == list(range(20)))
            instance.take(DeviceReading("pump", 2, {"speed": 99}))
            await async_wait_until(lambda: 99 in speeds(subscriber, "state"))
            assert subscriber.payloads(status) == ["online", "offline", "online"]


@pytest.mark.medium
@real_time
async def test_burst_above_the_unacknowledged_limit_keeps_the_connection(
    tmp_path: Path, broker: Broker, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A gateway with thousands of devices publishes such a burst whenever it connects."""
    monkeypatch.setattr(broker_connection, "_MAX_UNACKNOWLEDGED", 10)
    with Subscriber(broker) as subscriber:
        async with run_publisher(tmp_path, broker.url) as instance:
            await wait_until_online(subscriber)
            for speed in range(50):
                instance.take(DeviceReading("pump", 1, {"speed": speed}))
            await async_wait_until(lambda: len(speeds(subscriber, "state")) >= 50)
            instance.take(DeviceReading("pump", 2, {"speed": 99}))
            await async_wait_until(lambda: 99 in speeds(subscriber, "state"))
            assert instance.failures() == {}


@pytest.mark.medium
@real_time
async def test_shutdown_with_a_stalled_broker_buffers_the_unsent_readings(
    tmp_path: Path, broker: Broker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(broker_connection, "_KEEPALIVE_S", 3600)
    with Subscriber(broker) as subscriber:
        try:
            async with run_publisher(tmp_path, broker.url) as instance:
                await wait_until_online(subscriber)
                broker.process.send_signal(signal.SIGSTOP)
                await asyncio.to_thread(os.waitpid, broker.process.pid, os.WUNTRACED)
                buffered_before = instance.missed.waiting
                for _ in range(20):  # more than the socket buffers hold
                    instance.take(DeviceReading("pump", 1, {"note": "x" * 10**6}))
        finally:
            broker.process.send_signal(signal.SIGCONT)
    assert instance.missed.waiting - buffered_before == 20


@pytest.mark.thorough
@real_time
async def test_sigterm_does_not_wait_for_a_connection_attempt(tmp_path: Path) -> None:
    accepted = asyncio.Queue[asyncio.StreamWriter]()
    script = (
        "from heliograph.apps.gateway._mqtt import broker_connection as module;"
        "module._CONNECT_TIMEOUT_S = module._KEEPALIVE_S = 3600;"
        "from heliograph._cli import main; main()"
    )
    server = await asyncio.start_server(
        lambda _, writer: accepted.put_nowait(writer), "127.0.0.1", 0
    )
    with closing(server):
        # The server never responds to the TLS handshake.
        mqtt = {"broker": f"mqtts://127.0.0.1:{server.sockets[0].getsockname()[1]}"}
        (tmp_path / "gateway.yaml").write_text(json.dumps({"devices": {}, "mqtt": mqtt}))
        command = [sys.executable, "-c", script, "gateway", "gateway.yaml"]
        process = await asyncio.create_subprocess_exec(*command, cwd=tmp_path)
        try:
            with closing(await asyncio.wait_for(accepted.get(), WAIT_TIMEOUT_S)):
                process.terminate()
                await asyncio.wait_for(process.wait(), WAIT_TIMEOUT_S)
        finally:
            if process.returncode is None:
                process.kill()
                await process.wait()


@pytest.mark.medium
@real_time
async def test_publisher_connects_with_over_1024_open_files(tmp_path: Path, broker: Broker) -> None:
    soft_limit, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    with Subscriber(broker) as subscriber, ExitStack() as stack:
        resource.setrlimit(resource.RLIMIT_NOFILE, (2 * SELECT_DESCRIPTOR_LIMIT, hard_limit))
        stack.callback(resource.setrlimit, resource.RLIMIT_NOFILE, (soft_limit, hard_limit))
        for _ in range(SELECT_DESCRIPTOR_LIMIT):
            stack.enter_context(socket.socket())
        async with run_publisher(tmp_path, broker.url):
            await wait_until_online(subscriber)


@pytest.mark.parametrize(
    ("response", "error_type", "term"),
    [
        (b"", ConnectionError, "mqtts://"),
        (b"HTTP/1.1 400 Bad Request\r\n\r\n", ConnectionError, "mqtts://"),
        (CONNACK_SERVER_UNAVAILABLE, ConnectionError, "unavailable"),
        (CONNACK_NOT_AUTHORIZED, PermissionError, "Not authorized"),
    ],
)
@real_time
async def test_only_a_rejected_login_is_a_permission_error(
    tmp_path: Path, response: bytes, error_type: type[Exception], term: str
) -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            await reader.read(1000)
            writer.write(response)

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        url = f"mqtt://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        async with run_publisher(tmp_path, url) as instance:
            failure = await async_wait_until(lambda: instance.failure)
    assert isinstance(failure, error_type)
    assert term in str(failure)


@pytest.mark.medium
@real_time
async def test_write_in_progress_survives_a_broker_disconnect(
    tmp_path: Path, broker: Broker
) -> None:
    settings = {"writes": {"speed": {}}, "groups": {"all": {"every": 3600}}, "timeout": 20}
    async with serve_device(tmp_path, SCHEMA, **settings) as (device, config):
        config["mqtt"] = {"broker": broker.url, "writes": True}
        with Subscriber(broker) as subscriber, capture("gateway.write.done") as events:
            async with run_gateway(tmp_path, config) as gateway:
                await asyncio.to_thread(subscriber.wait_for, "heliograph/pump/state")
                with device.inject(Delay(0.5)):
                    subscriber.client.publish("heliograph/pump/speed/set", "70", qos=1)
                    await async_wait_until(lambda: gateway.gateway._set_points._mqtt_queues)
                    broker.process.terminate()
                    await events.until("gateway.write.done", timeout=WAIT_TIMEOUT_S)
        assert device["speed"] == 70


@pytest.mark.medium
@real_time
async def test_tls_connection_publishes_and_receives_commands(tmp_path: Path, foreign_tool) -> None:
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    certificate = tmp_path / "broker.pem"
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(certificate)
    port = free_port()
    settings = (
        f"allow_anonymous true\nlistener {port} 127.0.0.1\n"
        f"certfile {certificate}\nkeyfile {certificate}"
    )
    async with serve_device(tmp_path, SCHEMA, writes={"speed": {}}) as (_, config):
        config["mqtt"] = {
            "broker": f"mqtts://127.0.0.1:{port}",
            "ca_file": "ca.pem",
            "writes": True,
        }
        with (
            Broker(foreign_tool("mosquitto", "mosquitto"), tmp_path, settings) as broker,
            Subscriber(broker) as subscriber,
        ):
            async with run_gateway(tmp_path, config):
                await asyncio.to_thread(subscriber.wait_for, "heliograph/pump/state")
                subscriber.client.publish("heliograph/pump/speed/set", "70", qos=1)
                await async_wait_until(lambda: 70 in speeds(subscriber, "state"))


@real_time
async def test_device_that_never_responded_has_no_buffered_reading(tmp_path: Path) -> None:
    async with run_publisher(tmp_path, f"mqtt://127.0.0.1:{free_port()}") as instance:
        instance.take(DeviceReading("pump", failing=True))
    assert instance.missed.waiting == 0


@real_time
@pytest.mark.parametrize("new_broker", ["mqtt://127.0.0.1:9", "mqtts://127.0.0.1:{port}"])
async def test_password_of_a_new_broker_is_not_sent_to_the_old_one(
    tmp_path: Path, new_broker: str
) -> None:
    logins = asyncio.Queue()

    async def record_login(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            logins.put_nowait(await reader.readuntil(b"-secret"))

    def configure(url: str, password: str) -> GatewayConfig:
        (tmp_path / "password").write_text(password)
        mqtt = {"broker": url, "user": "gateway", "password_file": "password"}
        (tmp_path / "gateway.yaml").write_text(json.dumps({"devices": {}, "mqtt": mqtt}))
        return load(tmp_path / "gateway.yaml")

    async with await asyncio.start_server(record_login, "127.0.0.1", 0) as server:
        port = server.sockets[0].getsockname()[1]
        config = configure(f"mqtt://127.0.0.1:{port}", "old-secret")
        instance = Publisher(config.mqtt, lambda: config, None, lambda _: {})
        config = configure(new_broker.format(port=port), "new-secret")
        instance.reloaded()
        task = asyncio.create_task(instance.run())
        login = await logins.get()
        task.cancel()
        await asyncio.wait({task})

    assert login.endswith(b"old-secret")
