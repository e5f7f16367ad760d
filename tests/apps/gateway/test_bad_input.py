# SPDX-License-Identifier: Apache-2.0
"""What goes wrong around a gateway is told in a line and in its health, and the rest goes on."""

from __future__ import annotations

import asyncio
import json
import resource
import signal
import socket
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from heliograph import spans
from heliograph.apps.collect import Batch, Receiver
from heliograph.apps.gateway import Gateway, load
from heliograph.modboss.virtual import Cut, Fault, Garbage, WrongCount
from heliograph.testing import capture
from tests.apps.gateway.clock_steps import wall_clock_step
from tests.apps.gateway.fleet import BOILER_SCHEMA, GATEWAY_NAMES, Fleet
from tests.support.gateway import run_gateway, serve_device
from tests.support.ports import free_port
from tests.support.processes import run_process
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.virtual_time import run_in_virtual_time, virtual_time

ME = GATEWAY_NAMES[0]


@pytest.fixture
def fleet(tmp_path: Path) -> Iterator[Fleet]:
    with Fleet(tmp_path, devices=2) as made:
        yield made


def alone(fleet: Fleet) -> dict[str, Any]:
    """What a gateway's file holds that waits for nobody."""
    document = fleet.config(ME)
    document["cluster"]["startup_timeout"] = 0.1
    document["cluster"]["seeds"] = {}
    return document


def troubles(fleet: Fleet) -> dict[str, str]:
    """Part -> failure, as the health endpoint has it."""
    status, state = fleet.get(ME, "/readyz")
    assert status == 200
    return {each["part"]: each["failure"] for each in state["troubles"]}


def go_on(fleet: Fleet) -> None:
    """All devices are polled, as if nothing were."""
    for device in fleet.devices.values():
        device.wait_for_requests(len(device.requests) + 2, timeout=WAIT_TIMEOUT_S)


@virtual_time
async def test_a_peer_that_cannot_be_reached(tmp_path: Path) -> None:
    peer, address, part = GATEWAY_NAMES[1], f"127.0.0.1:{free_port()}", {"part": "peer"}
    cluster = {
        "name": ME,
        "listen": "127.0.0.1:0",
        "seeds": {peer: address},
        "startup_timeout": 0.1,
    }
    (tmp_path / "peer").mkdir()
    with capture("gateway.part.*") as events:
        async with (
            serve_device(tmp_path, BOILER_SCHEMA) as (device, config),
            run_gateway(tmp_path, {**config, "cluster": cluster}) as gateway,
        ):
            await events.until("gateway.part.failing", metadata=part)
            polls = len(device.requests)
            await asyncio.sleep(10)
            assert len(device.requests) >= polls + 90
            [trouble] = (await gateway.health())["troubles"]
            assert trouble["part"] == "peer"
            assert f"could not join {peer} at {address}" in trouble["failure"]

            peer_config = {**config, "cluster": {"name": peer, "listen": address}}
            async with run_gateway(tmp_path / "peer", peer_config):
                await events.until("gateway.part.recovered", metadata=part, timeout=60)
                assert events.names.count("gateway.part.failing") == 1
                assert (await gateway.health())["troubles"] == []


@pytest.mark.slow
def test_a_port_for_its_health_that_is_taken(fleet: Fleet) -> None:
    document = alone(fleet)
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        fleet.health_ports[ME] = taken.getsockname()[1]
        document["health"] = f"127.0.0.1:{fleet.health_ports[ME]}"
        process = fleet.start_gateway(ME, document)
        process.wait_for_event("gateway.part.failing", part="health")
        go_on(fleet)

    process.wait_for_event("gateway.part.recovered", part="health")
    assert fleet.get(ME, "/healthz") == (200, {"alive": True})


@pytest.mark.slow
def test_a_full_disk(fleet: Fleet) -> None:
    document = alone(fleet)
    document["cluster"]["state"] = "membership"
    document["cluster"]["seeds"] = {
        GATEWAY_NAMES[1]: f"127.0.0.1:{fleet.cluster_ports[GATEWAY_NAMES[1]]}"
    }
    process = fleet.start_gateway(ME, document)
    process.wait_for_event("gateway.device.taken", count=2)

    # Files of this process may not grow any more.
    before = resource.prlimit(process.popen.pid, resource.RLIMIT_FSIZE, (0, -1))
    fleet.start_gateway(GATEWAY_NAMES[1])  # a new member is to be written down
    process.wait_for_event("gateway.part.failing", part="state")
    go_on(fleet)
    assert "File too large" in troubles(fleet)["state"]

    resource.prlimit(process.popen.pid, resource.RLIMIT_FSIZE, before)
    process.wait_for_event("gateway.part.recovered", part="state")
    assert (fleet.directory / "membership").stat().st_size > 0
    assert troubles(fleet) == {}
    assert process.stop() == 0


@pytest.mark.thorough
def test_a_folder_that_takes_no_readings(fleet: Fleet) -> None:
    (fleet.directory / "taken").write_text("a file")
    document = alone(fleet)
    document["otlp"] = {"endpoint": f"http://127.0.0.1:{free_port()}"}
    document["disk_buffer"] = {"directory": "taken"}

    process = fleet.start_gateway(ME, document)

    process.wait_for_event("gateway.part.failing", part="store")
    go_on(fleet)
    [(part, failure)] = troubles(fleet).items()
    assert part == "store"
    assert failure.startswith(f"cannot buffer data in {fleet.directory / 'taken'}: ")
    assert process.stop() == 0
    lines = [str(each.get("message")) for each in process.lines if each["kind"] == "log"]
    [line] = [each for each in lines if "Cannot buffer data" in each]
    assert line.endswith("Until that is fixed, up to 16 MiB are held in memory.")


@pytest.mark.thorough
def test_a_membership_that_is_none(fleet: Fleet) -> None:
    document = alone(fleet)
    document["cluster"]["state"] = "membership"
    (fleet.directory / "membership").write_text("nonsense")

    process = fleet.start_gateway(ME, document)

    assert process.popen.wait(WAIT_TIMEOUT_S) == 3
    process.stop()
    [line] = process.stderr.splitlines()
    assert line.startswith(
        f"heliograph: {fleet.directory / 'membership'} is not a membership file: "
    )
    assert line.endswith("; remove it to start over")


@pytest.mark.parametrize("content", [b"", b"\0" * 200, None], ids=["empty", "zeros", "half"])
def test_a_membership_that_was_written_in_part(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, content: bytes | None
) -> None:
    file = tmp_path / "members.json"
    cluster = {"name": ME, "listen": "127.0.0.1:0", "state": "members.json"}

    async def main() -> None:
        async with run_gateway(tmp_path, {"devices": {}, "cluster": cluster}) as gateway:
            assert (await gateway.health())["members"] == {ME: "self"}

    run_in_virtual_time(main)
    whole = file.read_bytes()
    damaged = whole[: len(whole) // 2] if content is None else content
    file.write_bytes(damaged)
    assert not caplog.records

    run_in_virtual_time(main)

    assert f"{file} is damaged; resetting the membership" in caplog.text
    assert (tmp_path / "members.json.damaged").read_bytes() == damaged
    assert file.read_bytes()[:1] == whole[:1]


def test_a_service_of_systemd_keeps_its_files_where_it_may_write(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    etc, lib = tmp_path / "etc", tmp_path / "lib"
    etc.mkdir()
    lib.mkdir()
    file = etc / "plant.yaml"
    cluster = {"name": ME, "listen": "127.0.0.1:0", "state": "members"}
    file.write_text(json.dumps({"devices": {}, "cluster": cluster}))

    assert load(file).alarm_file == etc / "plant.alarms"
    monkeypatch.setenv("STATE_DIRECTORY", f"{lib}:/elsewhere")
    config = load(file)
    assert config.alarm_file == lib / "plant.alarms"
    assert config.cluster is not None
    assert config.cluster.state == lib / "members"
    # What an earlier version has written is read on.
    (etc / "members").write_bytes(b"")
    config = load(file)
    assert config.cluster is not None
    assert config.cluster.state == etc / "members"


@pytest.mark.parametrize("fault", [Garbage(), WrongCount(1), Cut()], ids=str)
@virtual_time
async def test_a_device_that_answers_nonsense(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, fault: Fault
) -> None:
    options = {"name": "chiller", "attempts": 1, "timeout": 0.3}
    with capture("gateway.device.*") as events:
        async with (
            serve_device(tmp_path, BOILER_SCHEMA, name="boiler") as (boiler, first),
            serve_device(tmp_path, BOILER_SCHEMA, **options) as (chiller, second),
            run_gateway(tmp_path, {"devices": first["devices"] | second["devices"]}) as gateway,
        ):
            await gateway.wait_for_device("chiller")
            with chiller.inject(fault):
                await events.until("gateway.device.failing", metadata={"device": "chiller"})
                polls = len(boiler.requests)
                await asyncio.sleep(1.05)
                assert len(boiler.requests) >= polls + 10
                state = json.loads(await gateway.get("/readyz"))["devices"]
                assert state["chiller"]["state"] == "failing"
                assert len(state["chiller"]["failure"].splitlines()) == 1
            await events.until("gateway.device.recovered", metadata={"device": "chiller"})
    # The events are the only report: there is no warning or traceback.
    assert not caplog.records


@pytest.mark.slow
def test_a_device_that_is_not_there(fleet: Fleet) -> None:
    document = alone(fleet)
    document["devices"]["ghost"] = {
        **document["devices"]["chiller"],
        "address": f"tcp://127.0.0.1:{free_port()}",
    }
    process = fleet.start_gateway(ME, document)

    process.wait_for_event("gateway.device.failing", device="ghost")

    go_on(fleet)
    # It is asked again and again, which is told once.
    address = document["devices"]["ghost"]["address"]
    [_] = [line for line in process.lines if address in json.dumps(line)]
    assert "no connection" in fleet.get(ME, "/readyz")[1]["devices"]["ghost"]["failure"]


@pytest.mark.slow
def test_a_file_that_is_wrong_when_it_is_read_again(fleet: Fleet) -> None:
    document = alone(fleet)
    process = fleet.start_gateway(ME, document)
    process.wait_for_event("gateway.device.taken", count=2)

    fleet.write_config(ME).write_text("devices: [")
    process.popen.send_signal(signal.SIGHUP)
    process.wait_for_event("gateway.reload.refused")
    go_on(fleet)
    assert f"{fleet.write_config(ME, document)}:2:1: invalid YAML: " in troubles(fleet)["file"]

    process.popen.send_signal(signal.SIGHUP)
    process.wait_for_event("gateway.reloaded")
    assert troubles(fleet) == {}


@pytest.mark.slow
def test_handlers_that_cannot_be_attached_are_those_there_were(fleet: Fleet) -> None:
    document = alone(fleet)
    notes = fleet.directory / "notes.jsonl"
    handler = {
        "id": "notes",
        "events": "gateway.reload.refused",
        "handler": "heliograph.handlers:json_line",
        "config": {"path": str(notes)},
    }
    document["handlers"] = [handler]
    process = fleet.start_gateway(ME, document)
    process.wait_for_event("gateway.device.taken", count=2)

    # The command itself has this id, which only who attaches can know.
    document["handlers"] = [{**handler, "id": "heliograph gateway"}]
    document["devices"].pop("chiller")
    fleet.write_config(ME, document)
    process.popen.send_signal(signal.SIGHUP)
    process.wait_for_event("gateway.reload.refused")

    go_on(fleet)
    assert "is already attached" in troubles(fleet)["file"]
    assert process.stop() == 0
    [note] = notes.read_text().splitlines()
    assert json.loads(note)["event"] == "gateway.reload.refused"


@pytest.mark.slow
def test_a_clock_that_jumps(fleet: Fleet) -> None:
    # Spans keep a reference to their clock, so give them one that follows the steps.
    before = spans.set_sources(time.monotonic_ns, lambda: time.time_ns(), object)  # noqa: PLW0108
    arrived = asyncio.Event()

    async def main(receiver: Receiver) -> None:
        document = alone(fleet)
        document["otlp"] = {
            "endpoint": f"http://{receiver.http}",
            "metric_interval": 0.2,
            "delay": 0.2,
        }
        gateway = Gateway(load(fleet.write_config(ME, document)))
        running = asyncio.create_task(gateway.run())
        for seconds in (0.0, 7200.0, -7200.0, 3e8):
            with wall_clock_step(seconds):
                await asyncio.to_thread(go_on, fleet)
                for _ in range(3):
                    arrived.clear()
                    await arrived.wait()
                if seconds == 3e8:  # the final export also sees the last step
                    gateway.stop()
                    await running
        assert gateway.exported is not None
        assert gateway.exported.status == "ok"

    async def bounded() -> None:
        loop = asyncio.get_running_loop()

        def take(batch: Batch) -> None:
            if batch.spans or batch.metrics:
                loop.call_soon_threadsafe(arrived.set)

        with Receiver(take) as receiver:
            # Nothing takes hours, whatever the clock says.
            async with asyncio.timeout(WAIT_TIMEOUT_S):
                await main(receiver)

    try:
        asyncio.run(bounded())
    finally:
        spans.set_sources(*before)


@pytest.mark.thorough
def test_wrong_yaml_is_one_line(fleet: Fleet) -> None:
    path = fleet.write_config(ME)
    path.write_text("devices: {boiler: {address: tcp://h\n")

    process = run_process(sys.executable, "-m", "heliograph", "gateway", path, "--json")

    assert process.returncode == 3
    [line] = process.stderr.splitlines()
    assert line.startswith(f"heliograph: {path}:")
