# SPDX-License-Identifier: Apache-2.0
"""The data and the access control of a running gateway's page."""

from __future__ import annotations

import asyncio
import json
import re
import signal
import socket
import sys
import time
from collections.abc import Callable
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from heliograph.apps.gateway._cluster.device_assignment import owner
from heliograph.apps.gateway._page.event_stats import EventStats, SlidingWindow
from heliograph.apps.gateway._page.failover import carry_over_state
from heliograph.apps.gateway._page.gateway_page import files
from heliograph.apps.gateway._page.traffic import Traffic, to_rows
from heliograph.apps.gateway._page.value_history import MAX_POINTS, ValueHistory
from heliograph.modboss.virtual import Refuse, WrongCount
from heliograph.testing import capture
from heliograph.web._routes import WebRequest
from tests.apps.gateway.clock_steps import wall_clock_step
from tests.apps.gateway.fleet import Fleet
from tests.support.collectors import FakeCollector
from tests.support.gateway import run_cluster, run_gateway, serve_device
from tests.support.http_client import http_request
from tests.support.mqtt import Broker
from tests.support.page_tokens import read_token
from tests.support.ports import free_port
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.virtual_time import real_time, virtual_time
from tests.support.waiting import async_wait_until, wait_until

SCHEMA = """
input_registers:
  level: {address: 4, codec: uint16, unit: "%"}
  temp: {address: 0, codec: int16, unit: Cel, alarm_above: 85}
coils: {running: {address: 0, codec: boolean}}
"""


def get(port: int | None, path: str = "/state", **headers: str) -> tuple[int, bytes]:
    response = http_request(f"http://127.0.0.1:{port}{path}", headers=headers)
    return response.status, response.body


@virtual_time
async def test_charts_and_write_order_survive_a_backward_clock_step(tmp_path: Path) -> None:
    schema = "holding_registers: {speed: {address: 0, codec: uint16, mode: rw}}"

    async with (
        serve_device(tmp_path, schema, {"speed": 1}, writes={"speed": {}}) as (_, document),
        run_gateway(tmp_path, {**document, "page": "127.0.0.1:0"}) as run,
    ):
        await run.wait_for_page(lambda state: state["devices"][0]["state"] == "ok")
        await run.write("pump", speed=2)
        with wall_clock_step(-3600):
            await run.write("pump", speed=3)
            state = await run.wait_for_page(lambda state: len(state["writes"]) == 2)
        assert [row["new"] for row in state["writes"]] == ["3", "2"]
        assert state["curves"]["since"] <= state["now"]


@pytest.mark.medium
@virtual_time
async def test_value_in_two_groups_shows_the_latest_reading(tmp_path: Path) -> None:
    groups = {"fast": {"every": 0.1, "names": ["level"]}, "slow": {"every": 3600}}

    def values_by_name(device: dict[str, Any]) -> dict[str, Any]:
        return {value["name"]: value for value in device["values"]}

    async with (
        serve_device(tmp_path, SCHEMA, {"level": 1}, groups=groups) as (device, document),
        run_gateway(tmp_path, {**document, "page": "127.0.0.1:0"}) as run,
    ):
        path = "/device?name=pump"
        await run.wait_for_page(lambda entry: "temp" in values_by_name(entry), path)
        device["level"] = 2
        details = await run.wait_for_page(
            lambda entry: values_by_name(entry)["level"]["value"] == 2, path
        )
        assert {name for name, value in values_by_name(details).items() if "age" in value} == {
            "temp",
            "running",
        }


@pytest.mark.medium
@virtual_time
async def test_missing_value_is_not_charted_from_a_slower_group(tmp_path: Path) -> None:
    schema = "input_registers: {level: {address: 0, codec: uint16, missing: 65535}}"
    groups = {"fast": {"every": 1}, "slow": {"every": 3600}}

    async with (
        serve_device(tmp_path, schema, {"level": 1}, groups=groups) as (device, document),
        run_gateway(tmp_path, {**document, "page": "127.0.0.1:0"}) as run,
    ):
        await asyncio.sleep(3)
        device["level"] = None
        await asyncio.sleep(5)
        [level] = (await run.page("/device?name=pump"))["values"]
    assert 1 in level["curve"]
    assert level["curve"][-1] is None


@pytest.mark.medium
@pytest.mark.parametrize("slow_interval_s", [10, 3600])
@virtual_time
async def test_failing_device_shows_its_last_readings_and_ends_its_charts(
    tmp_path: Path, slow_interval_s: int
) -> None:
    groups = {"fast": {"every": 1, "names": ["level"]}, "slow": {"every": slow_interval_s}}

    async with (
        serve_device(tmp_path, SCHEMA, {"level": 1}, groups=groups, attempts=1) as (device, config),
        run_gateway(tmp_path, {**config, "page": "127.0.0.1:0"}) as run,
    ):
        await asyncio.sleep(2)
        device["level"] = 2
        await asyncio.sleep(3)
        device.inject(Refuse(4))
        await asyncio.sleep(3)
        for _ in range(15):
            await asyncio.sleep(1)
            values = (await run.page("/device?name=pump"))["values"]
            assert {value["name"]: value["value"] for value in values}["level"] == 2
            assert all(value["curve"][-1] is None for value in values)
            assert not any("current" in value for value in values)
            # A failed attempt is not a reading.
            assert all(value.get("age", 4) > 3 for value in values)


@pytest.mark.medium
@virtual_time
async def test_values_of_a_working_group_stay_current_while_another_fails(tmp_path: Path) -> None:
    groups = {"fast": {"every": 1, "names": ["level"]}, "slow": {"every": 3, "names": ["temp"]}}

    async with (
        serve_device(tmp_path, SCHEMA, {"level": 1}, groups=groups, attempts=1) as (device, config),
        run_gateway(tmp_path, {**config, "page": "127.0.0.1:0"}) as run,
    ):
        await asyncio.sleep(2)
        device.inject(Refuse(4), names="temp")
        await asyncio.sleep(6)
        details = await run.page("/device?name=pump")
    assert details["state"] == "failing"
    assert {
        value["name"]: (value.get("current"), value["curve"][-1]) for value in details["values"]
    } == {"level": (True, 1), "temp": (None, None)}


@pytest.mark.medium
@pytest.mark.parametrize(
    ("options", "value", "text"),
    [
        ('address: 0-1, codec: "int16[2]", scale: 0.1', [1.1, -3.3], "1.1, -3.3"),
        (
            "address: 0, bits: {ready: 0, speed: 1-3}",
            {"ready": 1, "speed": 5},
            "ready: 1, speed: 5",
        ),
        ("address: 0-4, codec: bits", [index == 70 for index in range(80)], "bit70"),
        ("address: 0-4, codec: bits", [False] * 80, "none"),
        ("address: 0-1, codec: ipv4", "192.0.2.1", "192.0.2.1"),
    ],
)
@virtual_time
async def test_composite_value_is_shown_as_plain_text(
    tmp_path: Path, options: str, value: object, text: str
) -> None:
    schema = f"input_registers: {{parts: {{{options}}}}}"

    async with (
        serve_device(tmp_path, schema, {"parts": value}) as (_, document),
        run_gateway(tmp_path, {**document, "page": "127.0.0.1:0"}) as run,
    ):
        state = await run.wait_for_page(lambda state: state["devices"][0]["values"])
    assert state["devices"][0]["values"][0]["value"] == text


@pytest.mark.medium
@virtual_time
async def test_outage_does_not_start_in_the_future_after_a_clock_step(tmp_path: Path) -> None:
    async with serve_device(tmp_path, SCHEMA, attempts=1) as (device, document):
        device.inject(Refuse(4))
        async with run_gateway(tmp_path, {**document, "page": "127.0.0.1:0"}) as run:
            await run.wait_for_page(lambda state: state["devices"][0]["state"] == "failing")
            with wall_clock_step(-3600):
                [pump] = (await run.page())["devices"]
                assert pump["age"] >= 0
                assert pump["since"] <= 1000 * time.time() + 1


@virtual_time
async def test_page_shows_values_with_alarm_limits_first(tmp_path: Path) -> None:
    async with serve_device(tmp_path, SCHEMA, {"temp": 90, "level": 62, "running": True}) as (
        _,
        document,
    ):
        document["devices"]["pump"]["tags"] = {"plant.hall": "north"}
        async with run_gateway(tmp_path, {**document, "page": "127.0.0.1:0"}) as run:
            overview = await run.wait_for_page(lambda state: state["alarms"])
            detail = await run.wait_for_page(
                lambda device: 90 in device["values"][0].get("curve", ()),
                "/device?name=pump",
            )
    [device], [alarm] = overview["devices"], overview["alarms"]
    assert (device["state"], device["group"]) == ("ok", "north")
    assert device["values"] == [
        {"name": "temp", "unit": "Cel", "value": 90, "above": 85, "alarm": True},
        {"name": "level", "unit": "%", "value": 62},
        {"name": "running", "unit": "", "value": True},
    ]
    assert (alarm["device"], alarm["value"], alarm["now"], alarm["limit"]) == (
        ("pump", "temp", 90, 85)
    )
    assert overview["since"] <= alarm["since"] <= overview["now"]
    assert detail["name"] == "pump"


@pytest.mark.security
@virtual_time
async def test_page_requires_its_token_unless_authenticated_is_set(tmp_path: Path) -> None:
    async with (
        serve_device(tmp_path, SCHEMA, {}) as (_, document),
        run_gateway(tmp_path, {**document, "page": "127.0.0.1:0"}) as run,
    ):
        await run.page()
        port = run.gateway.page_port
        for path in ("/", "/state", "/curves", "/device?name=pump"):
            assert (await asyncio.to_thread(get, port, path))[0] == 401
        settings = {"listen": "127.0.0.1:0", "authenticated": True}
        (tmp_path / "gateway.yaml").write_text(json.dumps({**document, "page": settings}))
        run.gateway.reload()
        await async_wait_until(lambda: run.gateway.page_port not in {port, None})
        port = run.gateway.page_port
        status, _ = await asyncio.to_thread(get, port, Host="plant.example")
        assert status == 200


@pytest.mark.security
@pytest.mark.medium
@virtual_time
async def test_token_survives_a_restart_and_is_not_logged(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    caplog.set_level("INFO", "heliograph.gateway")
    monkeypatch.setattr(sys, "__stderr__", None)  # pytest may run in a terminal

    tokens: list[str] = []
    async with serve_device(tmp_path, SCHEMA, {}) as (_, document):
        for _ in range(2):
            async with run_gateway(tmp_path, {**document, "page": "127.0.0.1:0"}) as run:
                port = await async_wait_until(lambda: run.gateway.page_port)
                [message] = [text for text in caplog.messages if f":{port}/" in text]
                tokens.append(read_token(message))
                assert (await asyncio.to_thread(get, port, f"/{tokens[-1]}/state"))[0] == 200
    assert tokens[0] == tokens[1]
    assert tokens[0] not in caplog.text
    assert (tmp_path / "gateway.page").stat().st_mode & 0o777 == 0o600


@pytest.mark.medium
@virtual_time
async def test_page_includes_devices_polled_by_another_gateway(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    names = ["g1@127.0.0.1", "g2@127.0.0.1"]
    name = next(pump for pump in map("pump-{}".format, count()) if owner(pump, names) == names[1])
    settings = "holding_registers:\n" + "".join(
        f"  set_{index}: {{address: {index}, codec: uint16}}\n" for index in range(3)
    )

    async with serve_device(tmp_path, SCHEMA + settings, {"temp": 40}, name=name) as (_, document):
        configs = {names[0]: {**document, "page": "127.0.0.1:0"}, names[1]: document}
        async with run_cluster(tmp_path, configs) as gateways:
            first, second = gateways.values()

            # The history of every value must grow before any browser has sent a request.
            await async_wait_until(lambda: first.gateway._page_state._history.points(name, "set_2"))
            details = await first.wait_for_page(
                lambda device: (
                    device["by"] == names[1]
                    and len(device["values"]) == 6
                    and device["values"][0].get("curve", [None])[-1] == 40
                ),
                f"/device?name={name}",
            )
            assert details["state"] == "ok"
            state = await first.wait_for_page(lambda state: state["gateways"][-1]["devices"])
            [device] = state["devices"]
            assert (device["values"][0]["value"], len(device["values"])) == (40, 4)
            assert [row["devices"] for row in state["gateways"]] == [0, 1]

            # A gateway that was suspended reports an outdated reading, which isn't charted.
            peers = second.gateway._fleet.peers
            describe_local_devices = peers.describe_local_devices
            outdated_report = {**device, "age": 30.0}
            peers.describe_local_devices = lambda _: [outdated_report]
            await first.wait_for_page(
                lambda body: body["curves"][name]["temp"][-1] is None, "/curves"
            )
            # A gateway that hangs stops reporting, so its last report expires.
            monkeypatch.setattr("heliograph.apps.gateway._page.device_reports.STALE_AFTER_S", 0)
            state = await first.page()
            assert (state["devices"][0]["state"], state["lines"]) == ("elsewhere", [])
            monkeypatch.undo()
            peers.describe_local_devices = describe_local_devices

            def is_taken_over(state: dict[str, Any]) -> bool:
                [device] = state["devices"]
                return (device["by"], device["state"]) == (names[0], "ok")

            await second.stop()
            await first.wait_for_page(is_taken_over)
            curves = await first.page("/curves")
            assert 40 in curves["curves"][name]["temp"]


@pytest.mark.slow
def test_page_includes_a_peers_traffic_until_the_peer_is_killed(tmp_path: Path) -> None:
    one, two = names = "g1@127.0.0.1", "g2@127.0.0.1"
    page, serve, collector = free_port(), free_port(), free_port()

    def wait_for_page(wanted: Callable[[dict[str, Any]], object]) -> dict[str, Any]:
        return wait_until(
            lambda: wanted(state := json.loads(get(page)[1])) and state,
            interval=0.1,
            describe=lambda: get(page),
        )

    with Fleet(tmp_path) as fleet:
        del fleet.cluster_ports["g3@127.0.0.1"]
        name = next(device for device in fleet.devices if owner(device, names) == two)
        documents = {gateway: fleet.config(gateway) for gateway in names}
        documents[one]["page"] = {"listen": f"127.0.0.1:{page}", "authenticated": True}
        documents[two]["otlp"] = {"endpoint": f"http://127.0.0.1:{collector}"}
        documents[two]["devices"][name]["serve"] = [{"listen": f"127.0.0.1:{serve}"}]
        for gateway in names:
            fleet.start_gateway(gateway, documents[gateway])
        fleet.wait_until_shared(*names)
        wait_for_page(lambda state: all(row["state"] == "ok" for row in state["devices"]))
        with socket.create_connection(("127.0.0.1", serve), WAIT_TIMEOUT_S) as client:
            for function in (4, 4, 6):  # two reads, and a write that the file does not allow
                client.sendall(bytes((0, 1, 0, 0, 0, 6, 1, function, 0, 0, 0, 1)))
                assert client.recv(100)
        state = wait_for_page(
            lambda state: (
                [row["requests"] for row in state["clients"]] == [3] and state["sending"][0]["away"]
            )
        )
        [reader], [write], [target] = state["clients"], state["writes"], state["sending"]
        assert {row["gateway"] for row in (reader, write, target)} == {two}
        assert (reader["refused"], write["device"], "refused" in write) == (1, name, True)

        fleet.gateways[two].stop(signal.SIGKILL)
        state = wait_for_page(lambda state: all(row["by"] == one for row in state["devices"]))
        assert [row["state"] for row in state["gateways"]] == ["here", "gone"]
        assert name in state["gateways"][1]["took"]
        assert (state["clients"], state["writes"], state["sending"]) == ([], [write], [])


@virtual_time
async def test_failure_to_join_is_not_listed_once_the_peer_has_connected(tmp_path: Path) -> None:
    one, two = "g1@127.0.0.1", "g2@127.0.0.1"
    seeds = {name: f"127.0.0.1:{free_port()}" for name in (one, two)}
    (tmp_path / "peer").mkdir()
    async with serve_device(tmp_path, SCHEMA) as (_, config):

        def member(name: str) -> dict[str, Any]:
            return {**config, "cluster": {"name": name, "listen": seeds[name], "seeds": seeds}}

        async with run_gateway(tmp_path, {**member(one), "page": "127.0.0.1:0"}) as first:
            await first.wait_for_page(lambda state: state["problems"])
            async with run_gateway(tmp_path / "peer", member(two)):
                await async_wait_until(lambda: two in first.gateway.state()["gateways"])
                state = await first.page()
    assert [gateway["name"] for gateway in state["gateways"]] == [one, two]
    assert state["problems"] == []


def test_peer_rows_are_truncated_validated_and_expire(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    traffic = Traffic()
    client = {"client": "c" * 999, "device": "pump", "listens": "", "requests": 1, "memory": 0.5}
    write = {"device": "pump", "value": "speed", "new": "1", "writer": "operator"}
    for first in (0, 0, 70):  # a report, its duplicate, and one after a restart
        lists: dict[str, Any] = {
            "gateway": [{"since": first, "clients": 600}],
            "clients": [client] * 600,
            "writes": [{**write, "at": first + index} for index in range(70)],
            "of a later version": [{}],
        }
        traffic.receive("g2", to_rows(lists))
    assert [row["at"] for row in traffic.writes] == [*range(139, 39, -1)]
    clients = traffic.current_reports()["g2"]["clients"]
    assert [len(row["client"]) for row in clients] == [301] * 500

    for invalid in ({"requests": "many"}, {"memory": float("nan")}, {"device": 7}, {"as": []}):
        with pytest.raises(ValueError, match="invalid page row"):
            traffic.receive("g2", to_rows({**lists, "clients": [{**client, **invalid}]}))
    monkeypatch.setattr("heliograph.apps.gateway._page.traffic.STALE_AFTER_S", 0)
    assert traffic.current_reports() == {}


@pytest.mark.medium
@real_time
async def test_page_reports_the_backlog_of_an_unreachable_collector(tmp_path: Path) -> None:
    port = free_port()
    async with serve_device(tmp_path, SCHEMA, {"temp": 40}) as (_, document):
        otlp = {"endpoint": f"http://127.0.0.1:{port}", "metric_interval": 1}
        config = {**document, "otlp": otlp, "page": "127.0.0.1:0"}
        async with run_gateway(tmp_path, config) as run:
            state = await run.wait_for_page(
                lambda state: state["sending"][0]["away"] and state["sending"][0]["waiting"],
            )
    [target] = state["sending"]
    assert (target["address"], target["kept"]) == (f"http://127.0.0.1:{port}", True)
    assert target["error"]


@pytest.mark.medium
@real_time
async def test_page_reports_an_unwritable_disk_buffer(tmp_path: Path) -> None:
    (tmp_path / "gateway.kept").write_text("a file instead of the directory")

    port = free_port()
    async with serve_device(tmp_path, SCHEMA, {"temp": 40}) as (_, document):
        otlp = {"endpoint": f"http://127.0.0.1:{port}"}
        mqtt = {"broker": f"mqtt://127.0.0.1:{port}"}
        config = {**document, "otlp": otlp, "mqtt": mqtt, "page": "127.0.0.1:0"}
        async with run_gateway(tmp_path, config) as run:
            state = await run.wait_for_page(lambda state: state["sending"][-1]["waiting"])
    assert [(bool(row["unkept"]), row["lost"]) for row in state["sending"]] == [(True, 0)] * 2


@pytest.mark.slow
@real_time
async def test_broker_is_unavailable_only_while_it_hangs(
    tmp_path: Path, foreign_tool: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("heliograph.apps.gateway._mqtt.broker_connection._CONNECT_TIMEOUT_S", 0.2)
    broker = Broker(foreign_tool("mosquitto", "mosquitto"), tmp_path)

    broker.process.send_signal(signal.SIGSTOP)
    try:
        async with serve_device(tmp_path, SCHEMA, {}) as (_, document):
            config = {**document, "mqtt": {"broker": broker.url}, "page": "127.0.0.1:0"}
            async with run_gateway(tmp_path, config) as run:
                state = await run.wait_for_page(lambda state: state["sending"][0]["away"])
                assert state["sending"][0]["error"] == "no response"
                monkeypatch.undo()
                broker.process.send_signal(signal.SIGCONT)
                state = await run.wait_for_page(lambda state: state["sending"][0]["sent"])
                assert state["sending"][0]["error"] == ""
                await run.wait_for_page(lambda state: not state["sending"][0]["away"])
    finally:
        broker.process.send_signal(signal.SIGCONT)
        broker.stop()


@pytest.mark.medium
@virtual_time
async def test_reload_enables_and_disables_the_page(tmp_path: Path) -> None:
    async with (
        serve_device(tmp_path, SCHEMA, {}) as (_, document),
        run_gateway(tmp_path, document) as run,
    ):
        for page in ({"page": "127.0.0.1:0"}, {}, {"page": "127.0.0.1:0"}):
            (tmp_path / "gateway.yaml").write_text(json.dumps({**document, **page}))
            run.gateway.reload()
            await asyncio.sleep(1.1)  # the next tick opens the port
            assert (run.gateway.page_port is not None) is bool(page)
        assert (await run.page())["devices"]


@pytest.mark.medium
@virtual_time
async def test_page_port_in_use_is_reported_and_retried(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken, capture("gateway.part.*") as events:
        page = f"127.0.0.1:{taken.getsockname()[1]}"
        async with (
            serve_device(tmp_path, SCHEMA) as (_, document),
            run_gateway(tmp_path, {**document, "page": page}) as run,
        ):
            failing = await events.until("gateway.part.failing")
            assert failing.metadata["part"] == "page"
            taken.close()
            assert (await run.page())["devices"]


def test_static_files_are_cacheable_except_for_the_index() -> None:
    routes, request = files(), WebRequest("GET", "/")
    page = routes[""](request)
    urls = re.findall(r'(?:src|href)="([^"#]+)"', page.body.decode())

    assert page.headers["Cache-Control"] == "no-cache"
    assert any(url.endswith("/app.js") for url in urls)
    assert all("immutable" in routes[url](request).headers["Cache-Control"] for url in urls)


@pytest.mark.medium
@virtual_time
async def test_device_with_invalid_responses_is_not_shown_as_unresponsive(tmp_path: Path) -> None:
    async with serve_device(tmp_path, SCHEMA, {}) as (device, document):
        device.inject(WrongCount(100), only="read", times=10**6)
        async with run_gateway(tmp_path, {**document, "page": "127.0.0.1:0"}) as run:
            state = await run.wait_for_page(lambda state: "refused" in state["devices"][0])
    assert state["devices"][0]["refused"] == "invalid"


@pytest.mark.medium
@virtual_time
async def test_rejecting_device_is_failing_since_its_last_reading(tmp_path: Path) -> None:
    async with (
        serve_device(tmp_path, SCHEMA, {}) as (device, document),
        run_gateway(tmp_path, {**document, "page": "127.0.0.1:0"}) as run,
    ):
        await run.wait_for_page(lambda state: state["devices"][0]["state"] == "ok")
        device.inject(Refuse(4), only="read", times=10**6)
        state = await run.wait_for_page(lambda state: "refused" in state["devices"][0])
        noticed = run.gateway.state()["devices"]["pump"]["since"]
    [pump] = state["devices"]
    assert (pump["state"], pump["refused"], pump["failed"] > 0) == ("failing", 4, True)
    assert pump["since"] < round(1000 * noticed)


@pytest.mark.medium
@virtual_time
async def test_rejected_reload_is_shown_until_a_reload_succeeds(tmp_path: Path) -> None:
    async with (
        serve_device(tmp_path, SCHEMA, {}) as (_, document),
        run_gateway(tmp_path, {**document, "page": "127.0.0.1:0"}) as run,
    ):
        await run.page()
        file = tmp_path / "gateway.yaml"
        valid_text = file.read_text()
        file.write_text(valid_text.replace('"prometheus"', '"promethium"'))
        run.gateway.reload()
        state = await run.wait_for_page(lambda state: "promethium" in str(state))
        assert state["problems"][0]["part"] == "file"
        file.write_text(valid_text)
        run.gateway.reload()
        await run.wait_for_page(lambda state: "promethium" not in str(state))


def test_failing_device_keeps_its_state_during_a_failover() -> None:
    values = [{"name": "level", "current": True}]
    device = {"by": "g1", "state": "failing", "since": 5, "failure": "no answer", "values": values}
    for by, state in ((None, "elsewhere"), ("g2", "starting"), ("g2", "failing")):
        device = carry_over_state(device, {"by": by, "state": state, "since": 90, "values": []})
        assert [device[key] for key in ("by", "state", "since", "values")] == [
            by,
            "failing",
            5,
            [{"name": "level"}],
        ]

    for state in ("ok", "failing"):
        read = {"by": "g2", "state": state, "since": 99, "values": [2]}
        device = carry_over_state(device, read)
        assert device == read


def test_sliding_window_counts_the_last_minute() -> None:
    minute = SlidingWindow()
    for second in range(100):
        minute.add(second, {"requests": 1, "failed": second >= 90})

    assert minute.counts(100) == {"requests": 60, "failed": 10}
    assert [minute.counts(100.5 + step)["requests"] for step in range(5)] == [59, 58, 57, 56, 55]
    assert minute.counts(150) == {"requests": 10, "failed": 10}
    assert not minute.counts(160)


def test_latency_excludes_the_wait_for_another_unit_on_the_line() -> None:
    stats = EventStats(lambda _: ("converter", 502, 2))
    for unit in (1, 2):  # both requests started ten seconds ago, and the first blocked the line
        metadata = {
            "server_address": "converter",
            "server_port": 502,
            "unit_id": unit,
            "result": [],
        }
        stats._on_request("modboss.read_callback.stop", {"duration": 10**10}, metadata, None)
    first, second = (stats.requests(("converter", 502, unit)) for unit in (1, 2))
    assert second["p95"] < 10_000 <= first["p95"]

    # Taking the device back from another gateway resets its incomplete statistics.
    stats._on_device_taken("gateway.device.taken", {}, {"device": "pump"}, None)
    assert stats.requests(("converter", 502, 2))["requests"] == 0


@pytest.mark.medium
def test_history_grows_to_six_hours() -> None:
    curves = ValueHistory()
    for value in range(10_000):
        curves.add({"pump": {"temp": value}})
        points = curves.points("pump", "temp") or []
        assert points[-1] == value
        assert len(points) <= MAX_POINTS
    assert MAX_POINTS * curves.step == 6 * 3600


def test_history_has_gaps_for_missing_readings() -> None:
    curves = ValueHistory()
    for numbers in ({}, {"temp": 1.0}, {}, {"temp": 2.0}):
        curves.add({"pump": numbers})
    assert curves.points("pump", "temp") == [None, 1.0, None, 2.0]
    assert curves.points("pump", "other") is None


@pytest.mark.medium
@pytest.mark.parametrize(
    ("options", "value"),
    [("", 3_012_345_678), (", scale: 0.001", 3_012_345.678), (", scale: 0.000001", 0.000025)],
)
@virtual_time
async def test_value_and_chart_keep_their_digits(
    tmp_path: Path, options: str, value: float
) -> None:
    schema = f"input_registers: {{level: {{address: 0, codec: uint32{options}}}}}"
    async with (
        serve_device(tmp_path, schema, {"level": value}) as (_, config),
        run_gateway(tmp_path, {**config, "page": "127.0.0.1:0"}) as gateway,
    ):
        device = await gateway.wait_for_page(
            lambda device: any("curve" in entry for entry in device["values"]), "/device?name=pump"
        )
    [level] = device["values"]
    assert (level["value"], level["curve"][-1]) == (value, value)


@pytest.mark.medium
@virtual_time
async def test_plant_is_named_after_its_directory_even_in_a_relative_path(tmp_path: Path) -> None:
    (tmp_path / "subdirectory").mkdir()
    config = {"devices": {}, "page": "127.0.0.1:0"}
    async with run_gateway(tmp_path / "subdirectory" / "..", config) as gateway:
        assert (await gateway.page())["name"] == tmp_path.name


@pytest.mark.medium
@virtual_time
async def test_page_keeps_the_gateway_name_until_a_restart(tmp_path: Path) -> None:
    cluster = {"name": "g1@127.0.0.1", "listen": "127.0.0.1:0", "startup_timeout": 0.1}
    config = {"devices": {}, "page": "127.0.0.1:0", "cluster": cluster}
    with capture("gateway.reloaded") as events:
        async with run_gateway(tmp_path, config) as gateway:
            cluster["name"] = "g2@127.0.0.1"
            gateway.reload()
            await events.until("gateway.reloaded")
            state = await gateway.wait_for_page(lambda state: state["gateways"])
    assert state["gateway"] == "g1@127.0.0.1"
    assert [entry["state"] for entry in state["gateways"]] == ["here"]


@pytest.mark.medium
@real_time
async def test_page_and_reload_tolerate_an_invalid_environment_variable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, collector: FakeCollector
) -> None:
    monkeypatch.setenv("OTEL_BSP_MAX_QUEUE_SIZE", "many")
    config = {"devices": {}, "page": "127.0.0.1:0", "otlp": {"endpoint": collector.endpoint()}}
    with capture("gateway.reloaded") as events:
        async with run_gateway(tmp_path, config) as gateway:
            assert (await gateway.page())["sending"][0]["address"] == collector.endpoint()
            gateway.reload()
            await events.until("gateway.reloaded")


@pytest.mark.medium
@virtual_time
async def test_reload_rejects_an_invalid_collector_url(tmp_path: Path) -> None:
    async with run_gateway(tmp_path, {"devices": {}}) as gateway:
        gateway.config["otlp"] = {"endpoint": "http://127.0.0.1:43l8"}
        gateway.reload()
        health = await gateway.wait_for_health(lambda health: health["failures"])
    assert "not a valid URL" in health["failures"][0]["failure"]


@pytest.mark.medium
@virtual_time
async def test_largest_float_is_shown(tmp_path: Path) -> None:
    schema = "holding_registers: {total: {address: 0, codec: float64}}"
    async with (
        serve_device(tmp_path, schema, {"total": sys.float_info.max}) as (_, config),
        run_gateway(tmp_path, {**config, "page": "127.0.0.1:0"}) as gateway,
    ):
        await gateway.wait_for_device("pump")
        [device] = (await gateway.page())["devices"]
    assert device["values"][0]["value"] == sys.float_info.max


@pytest.mark.medium
@pytest.mark.parametrize("is_busy", [False, True])
@virtual_time
async def test_crashed_gateway_is_listed_with_the_devices_that_it_polled(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_busy: bool
) -> None:
    """A busy gateway, as during a reload, updates its page before it has reassigned the devices."""
    names = "g1@127.0.0.1", "g2@127.0.0.1"
    poller = owner("pump", names)
    [standby] = set(names) - {poller}
    async with serve_device(tmp_path, SCHEMA) as (_, config):
        configs = {standby: {**config, "page": "127.0.0.1:0"}, poller: config}
        async with run_cluster(tmp_path, configs) as gateways:
            # A request for the page would stop the virtual clock while it waits for the peer.
            gateway = gateways[standby].gateway
            await asyncio.sleep(10)
            with monkeypatch.context() as patch:
                if is_busy:
                    patch.setattr(gateway._fleet, "rebalance", frozenset)
                await gateways[poller].abort()
                await asyncio.sleep(10)
            gateways[standby].reload()
            await gateways[standby].wait_for_device("pump")
            rows = gateway._page_state.state()["gateways"]

    [row] = [row for row in rows if row["name"] == poller]
    assert (row["state"], row["took"]) == ("gone", ["pump"])
