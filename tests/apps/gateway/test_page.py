# SPDX-License-Identifier: Apache-2.0
"""The page of a gateway: what it shows of real devices, and to whom."""

from __future__ import annotations

import asyncio
import json
import re
import signal
import socket
import time
from collections.abc import Callable
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from heliograph.apps.gateway.device_assignment import owner
from heliograph.apps.gateway.page.event_stats import EventStats, SlidingWindow
from heliograph.apps.gateway.page.failover import carry_over_state
from heliograph.apps.gateway.page.gateway_page import files
from heliograph.apps.gateway.page.traffic import Traffic, rows
from heliograph.apps.gateway.page.value_history import MAX_POINTS, ValueHistory
from heliograph.modboss.virtual import Refuse, WrongCount
from heliograph.testing import capture
from heliograph.web.routes import WebRequest
from tests.apps.gateway.clock_steps import wall_clock_step
from tests.apps.gateway.fleet import Fleet
from tests.support.gateway import run_cluster, run_gateway, serve_device
from tests.support.http_client import http_request
from tests.support.mqtt import Broker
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
async def test_curves_and_writes_outlast_a_clock_that_is_set_back(tmp_path: Path) -> None:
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
        assert [each["new"] for each in state["writes"]] == ["3", "2"]
        assert state["curves"]["since"] <= state["now"]


@virtual_time
async def test_a_value_of_two_groups_is_that_of_the_latest_reading(tmp_path: Path) -> None:
    groups = {"fast": {"every": 0.1, "names": ["level"]}, "slow": {"every": 3600}}

    def named(device: dict[str, Any]) -> dict[str, Any]:
        return {each["name"]: each for each in device["values"]}

    async with (
        serve_device(tmp_path, SCHEMA, {"level": 1}, groups=groups) as (device, document),
        run_gateway(tmp_path, {**document, "page": "127.0.0.1:0"}) as run,
    ):
        path = "/device?name=pump"
        await run.wait_for_page(lambda it: "temp" in named(it), path)
        device["level"] = 2
        found = await run.wait_for_page(lambda it: named(it)["level"]["value"] == 2, path)
        assert {name for name, each in named(found).items() if "age" in each} == {
            "temp",
            "running",
        }


@virtual_time
async def test_a_silence_keeps_its_length_when_the_clock_is_set(tmp_path: Path) -> None:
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
            found = await run.wait_for_page(lambda state: state["alarms"])
            detail = await run.wait_for_page(
                lambda device: 90 in device["values"][0].get("curve", ()),
                "/device?name=pump",
            )
    [device], [alarm] = found["devices"], found["alarms"]
    assert (device["state"], device["group"]) == ("ok", "north")
    assert device["values"] == [
        {"name": "temp", "unit": "Cel", "value": 90, "above": 85, "alarm": True},
        {"name": "level", "unit": "%", "value": 62},
        {"name": "running", "unit": "", "value": True},
    ]
    assert (alarm["device"], alarm["value"], alarm["now"], alarm["limit"]) == (
        ("pump", "temp", 90, 85)
    )
    assert found["since"] <= alarm["since"] <= found["now"]
    assert detail["name"] == "pump"


@virtual_time
async def test_only_browsers_on_this_machine_see_it(tmp_path: Path) -> None:
    async with (
        serve_device(tmp_path, SCHEMA, {}) as (_, document),
        run_gateway(tmp_path, {**document, "page": "127.0.0.1:0"}) as run,
    ):
        await run.page()
        port = run.gateway.page_port
        for headers in ({"Host": "evil.example"}, {"X-Forwarded-For": "10.0.0.9"}):
            status, text = await asyncio.to_thread(get, port, **headers)
            assert (status, b"authenticated: true" in text) == (403, True)
        settings = {"listen": "127.0.0.1:0", "authenticated": True}
        (tmp_path / "gateway.yaml").write_text(json.dumps({**document, "page": settings}))
        run.gateway.reload()
        await async_wait_until(lambda: run.gateway.page_port not in {port, None})
        port = run.gateway.page_port
        status, _ = await asyncio.to_thread(get, port, Host="plant.example")
        assert status == 200


@virtual_time
async def test_at_another_address_it_has_a_token_that_outlives_a_restart(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    caplog.set_level("INFO", "heliograph.gateway")
    # A test listens at no address that others reach, so this one is taken for such an address.
    monkeypatch.setattr("heliograph.apps.gateway.page.gateway_page.is_loopback", lambda _: False)

    tokens: list[str] = []
    async with serve_device(tmp_path, SCHEMA, {}) as (_, document):
        for _ in range(2):
            async with run_gateway(tmp_path, {**document, "page": "127.0.0.1:0"}) as run:
                port = await async_wait_until(lambda: run.gateway.page_port)
                [said] = [text for text in caplog.messages if f":{port}/" in text]
                tokens.append(said.rpartition(f":{port}/")[2].strip("/"))
                for path, status in (("/state", 403), (f"/{tokens[-1]}/state", 200)):
                    assert (await asyncio.to_thread(get, port, path))[0] == status
    assert tokens[0] == tokens[1]
    assert (tmp_path / "gateway.page").stat().st_mode & 0o777 == 0o600


@pytest.mark.medium
@virtual_time
async def test_page_includes_devices_polled_by_another_gateway(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    names = ["g1@127.0.0.1", "g2@127.0.0.1"]
    name = next(each for each in map("pump-{}".format, count()) if owner(each, names) == names[1])
    more = "holding_registers:\n" + "".join(
        f"  set_{at}: {{address: {at}, codec: uint16}}\n" for at in range(3)
    )

    async with serve_device(tmp_path, SCHEMA + more, {"temp": 40}, name=name) as (_, document):
        configs = {names[0]: {**document, "page": "127.0.0.1:0"}, names[1]: document}
        async with run_cluster(tmp_path, configs) as gateways:
            first, second = gateways.values()

            # No browser has asked yet: the curves of all values must grow without one.
            await async_wait_until(lambda: first.gateway._page_state._curves.of(name, "set_2"))
            whole = await first.wait_for_page(
                lambda device: (
                    device["by"] == names[1]
                    and len(device["values"]) == 6
                    and device["values"][0].get("curve", [None])[-1] == 40
                ),
                f"/device?name={name}",
            )
            assert whole["state"] == "ok"
            state = await first.wait_for_page(lambda state: state["gateways"][-1]["devices"])
            [device] = state["devices"]
            assert (device["values"][0]["value"], len(device["values"])) == (40, 4)
            assert [each["devices"] for each in state["gateways"]] == [0, 1]

            # After it has stood still, the other gateway describes a reading that is old.
            peers, old = second.gateway._fleet.peers, {**device, "age": 30.0}
            read_here, peers.describe_local_devices = (
                peers.describe_local_devices,
                lambda _: [old],
            )
            await first.wait_for_page(lambda it: it["curves"][name]["temp"][-1] is None, "/curves")
            # A gateway that hangs says nothing, and its last word on the device runs out.
            monkeypatch.setattr("heliograph.apps.gateway.page.page_state.STALE_AFTER_S", 0)
            state = await first.page()
            assert (state["devices"][0]["state"], state["lines"]) == ("elsewhere", [])
            monkeypatch.undo()
            peers.describe_local_devices = read_here

            def back(state: dict[str, Any]) -> bool:
                [device] = state["devices"]
                return (device["by"], device["state"]) == (names[0], "ok")

            await second.stop()
            await first.wait_for_page(back)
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
        name = next(each for each in fleet.devices if owner(each, names) == two)
        documents = {each: fleet.config(each) for each in names}
        documents[one]["page"] = f"127.0.0.1:{page}"
        documents[two]["otlp"] = {"endpoint": f"http://127.0.0.1:{collector}"}
        documents[two]["devices"][name]["serve"] = [{"listen": f"127.0.0.1:{serve}"}]
        for each in names:
            fleet.start_gateway(each, documents[each])
        fleet.wait_until_shared(*names)
        wait_for_page(lambda state: all(each["state"] == "ok" for each in state["devices"]))
        with socket.create_connection(("127.0.0.1", serve), WAIT_TIMEOUT_S) as client:
            for function in (4, 4, 6):  # two reads, and a write that the file does not allow
                client.sendall(bytes((0, 1, 0, 0, 0, 6, 1, function, 0, 0, 0, 1)))
                assert client.recv(100)
        state = wait_for_page(
            lambda state: (
                [each["requests"] for each in state["clients"]] == [3]
                and state["sending"][0]["away"]
            )
        )
        [reader], [write], [target] = state["clients"], state["writes"], state["sending"]
        assert {each["gateway"] for each in (reader, write, target)} == {two}
        assert (reader["refused"], write["device"], "refused" in write) == (1, name, True)

        fleet.gateways[two].stop(signal.SIGKILL)
        state = wait_for_page(lambda state: all(each["by"] == one for each in state["devices"]))
        assert [each["state"] for each in state["gateways"]] == ["here", "gone"]
        assert name in state["gateways"][1]["took"]
        assert (state["clients"], state["writes"], state["sending"]) == ([], [write], [])


def test_rows_of_another_gateway_are_limited_checked_and_soon_old(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    traffic = Traffic()
    client = {"client": "c" * 999, "device": "pump", "listens": "", "requests": 1, "memory": 0.5}
    write = {"device": "pump", "value": "speed", "new": "1", "writer": "operator"}
    for first in (0, 0, 70):  # the same again, and then those after a restart
        lists: dict[str, Any] = {
            "gateway": [{"since": first, "clients": 600}],
            "clients": [client] * 600,
            "writes": [{**write, "at": first + at} for at in range(70)],
            "of a later version": [{}],
        }
        traffic.take("g2", rows(lists))
    assert [each["at"] for each in traffic.writes] == [*range(139, 39, -1)]
    assert [len(each["client"]) for each in traffic.present()["g2"]["clients"]] == [301] * 500

    for wrong in ({"requests": "many"}, {"memory": float("nan")}, {"device": 7}, {"as": []}):
        with pytest.raises(ValueError, match="invalid page row"):
            traffic.take("g2", rows({**lists, "clients": [{**client, **wrong}]}))
    monkeypatch.setattr("heliograph.apps.gateway.page.traffic.STALE_AFTER_S", 0)
    assert traffic.present() == {}


@pytest.mark.medium
@real_time
async def test_page_reports_the_backlog_of_an_unreachable_collector(tmp_path: Path) -> None:
    port = free_port()
    async with serve_device(tmp_path, SCHEMA, {"temp": 40}) as (_, document):
        otlp = {"endpoint": f"http://127.0.0.1:{port}", "metric_interval": 1}
        given = {**document, "otlp": otlp, "page": "127.0.0.1:0"}
        async with run_gateway(tmp_path, given) as run:
            state = await run.wait_for_page(
                lambda state: state["sending"][0]["away"] and state["sending"][0]["waiting"],
            )
    [target] = state["sending"]
    assert (target["address"], target["kept"]) == (f"http://127.0.0.1:{port}", True)
    assert target["error"]


@real_time
async def test_page_reports_an_unwritable_disk_buffer(tmp_path: Path) -> None:
    (tmp_path / "gateway.kept").write_text("a file in the place of the folder")

    port = free_port()
    async with serve_device(tmp_path, SCHEMA, {"temp": 40}) as (_, document):
        otlp = {"endpoint": f"http://127.0.0.1:{port}"}
        mqtt = {"broker": f"mqtt://127.0.0.1:{port}"}
        given = {**document, "otlp": otlp, "mqtt": mqtt, "page": "127.0.0.1:0"}
        async with run_gateway(tmp_path, given) as run:
            state = await run.wait_for_page(lambda state: state["sending"][-1]["waiting"])
    assert [(bool(each["unkept"]), each["lost"]) for each in state["sending"]] == [(True, 0)] * 2


@pytest.mark.slow
@real_time
async def test_a_broker_is_away_while_it_hangs_and_no_longer(
    tmp_path: Path, foreign_tool: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("heliograph.apps.gateway.mqtt.broker_connection._CONNECT_TIMEOUT_S", 0.2)
    broker = Broker(foreign_tool("mosquitto", "mosquitto"), tmp_path)

    broker.process.send_signal(signal.SIGSTOP)
    try:
        async with serve_device(tmp_path, SCHEMA, {}) as (_, document):
            given = {**document, "mqtt": {"broker": broker.url}, "page": "127.0.0.1:0"}
            async with run_gateway(tmp_path, given) as run:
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


@virtual_time
async def test_a_reload_adds_the_page_and_takes_it_away(tmp_path: Path) -> None:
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


@virtual_time
async def test_a_taken_port_costs_the_page_alone(tmp_path: Path) -> None:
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


def test_a_browser_keeps_all_files_but_the_page_that_names_them() -> None:
    routes, request = files(), WebRequest("GET", "/")
    page = routes[""](request)
    named = re.findall(r'(?:src|href)="([^"#]+)"', page.body.decode())

    assert page.headers["Cache-Control"] == "no-cache"
    assert any(each.endswith("/app.js") for each in named)
    assert all("immutable" in routes[each](request).headers["Cache-Control"] for each in named)


@virtual_time
async def test_device_with_invalid_responses_is_not_shown_as_unresponsive(tmp_path: Path) -> None:
    async with serve_device(tmp_path, SCHEMA, {}) as (device, document):
        device.inject(WrongCount(100), only="read", times=10**6)
        async with run_gateway(tmp_path, {**document, "page": "127.0.0.1:0"}) as run:
            state = await run.wait_for_page(lambda state: "refused" in state["devices"][0])
    assert state["devices"][0]["refused"] == "invalid"


@virtual_time
async def test_a_device_that_refuses_has_failed_since_its_last_values(tmp_path: Path) -> None:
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


@virtual_time
async def test_a_refused_file_is_shown_until_another_one_is_taken(tmp_path: Path) -> None:
    async with (
        serve_device(tmp_path, SCHEMA, {}) as (_, document),
        run_gateway(tmp_path, {**document, "page": "127.0.0.1:0"}) as run,
    ):
        await run.page()
        file = tmp_path / "gateway.yaml"
        right = file.read_text()
        file.write_text(right.replace('"prometheus"', '"promethium"'))
        run.gateway.reload()
        state = await run.wait_for_page(lambda state: "promethium" in str(state))
        assert state["problems"][0]["part"] == "file"
        file.write_text(right)
        run.gateway.reload()
        await run.wait_for_page(lambda state: "promethium" not in str(state))


def test_a_silent_device_stays_silent_when_it_changes_its_gateway() -> None:
    device = {"by": "g1", "state": "failing", "since": 5, "failure": "no answer", "values": [1]}
    for by, state in ((None, "elsewhere"), ("g2", "starting"), ("g2", "failing")):
        device = carry_over_state(device, {"by": by, "state": state, "since": 90, "values": []})
        assert [device[key] for key in ("by", "state", "since", "values")] == [
            by,
            "failing",
            5,
            [1],
        ]

    for state in ("ok", "failing"):
        read = {"by": "g2", "state": state, "since": 99, "values": [2]}
        device = carry_over_state(device, read)
        assert device == read


def test_the_last_minute_slides() -> None:
    minute = SlidingWindow()
    for second in range(100):
        minute.add(second, {"requests": 1, "failed": second >= 90})

    assert minute.counts(100) == {"requests": 60, "failed": 10}
    assert [minute.counts(100.5 + at)["requests"] for at in range(5)] == [59, 58, 57, 56, 55]
    assert minute.counts(150) == {"requests": 10, "failed": 10}
    assert not minute.counts(160)


def test_the_wait_behind_a_silent_device_is_not_counted_for_its_neighbour() -> None:
    observed = EventStats(lambda _: ("converter", 502, 2))
    for unit in (1, 2):  # both were asked ten seconds ago, and the first has held the line
        about = {"server_address": "converter", "server_port": 502, "unit_id": unit, "result": []}
        observed._on_request("modboss.read_callback.stop", {"duration": 10**10}, about, None)
    first, second = (observed.requests(("converter", 502, unit)) for unit in (1, 2))
    assert second["p95"] < 10_000 <= first["p95"]

    # The device comes back from another gateway: what was known of it has a gap.
    observed._on_device_taken("gateway.device.taken", {}, {"device": "pump"}, None)
    assert observed.requests(("converter", 502, 2))["requests"] == 0


@pytest.mark.medium
def test_a_curve_grows_to_six_hours() -> None:
    curves = ValueHistory()
    for value in range(10_000):
        curves.add({"pump": {"temp": value}})
        points = curves.of("pump", "temp") or []
        assert points[-1] == value
        assert len(points) <= MAX_POINTS
    assert MAX_POINTS * curves.step == 6 * 3600


def test_a_curve_has_gaps_where_nothing_was_read() -> None:
    curves = ValueHistory()
    for numbers in ({}, {"temp": 1.0}, {}, {"temp": 2.0}):
        curves.add({"pump": numbers})
    assert curves.of("pump", "temp") == [None, 1.0, None, 2.0]
    assert curves.of("pump", "other") is None
