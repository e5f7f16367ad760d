# SPDX-License-Identifier: Apache-2.0
"""What goes wrong around a gateway is told in a line and in its health, and the rest goes on."""

from __future__ import annotations

import asyncio
import json
import resource
import signal
import socket
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from heliograph import spans
from heliograph.apps.collect import Batch, Receiver
from heliograph.apps.gateway import Gateway, load
from heliograph.modboss.virtual import Cut, Fault, Garbage, WrongCount
from tests.apps.gateway.fleet import Fleet, Process
from tests.apps.gateway.test_fleet import NAMES, get
from tests.markers import short_timeout
from tests.support.gateway import run_gateway
from tests.support.ports import free_port
from tests.support.timeouts import WAIT_TIMEOUT_S

ME = NAMES[0]


@pytest.fixture
def fleet(tmp_path: Path) -> Iterator[Fleet]:
    with Fleet(tmp_path, devices=2) as made:
        yield made


def alone(fleet: Fleet) -> dict[str, Any]:
    """What a gateway's file holds that waits for nobody."""
    document = fleet.document(ME)
    document["cluster"]["patience"] = 0.1
    document["cluster"]["seeds"] = {}
    return document


def told(process: Process, event: str, **metadata: str) -> list[dict[str, Any]]:
    return [line for line in process.events(event) if metadata.items() <= line["metadata"].items()]


def troubles(fleet: Fleet) -> dict[str, str]:
    """Part -> failure, as the health endpoint has it."""
    status, state = get(fleet.health[ME], "/readyz")
    assert status == 200
    return {each["part"]: each["failure"] for each in state["troubles"]}


def go_on(fleet: Fleet) -> None:
    """All devices are polled, as if nothing were."""
    for device in fleet.plant.values():
        device.wait_for_requests(len(device.requests) + 2, timeout=WAIT_TIMEOUT_S)


@pytest.mark.slow
def test_a_peer_that_cannot_be_reached(fleet: Fleet) -> None:
    document = alone(fleet)
    document["cluster"]["seeds"] = {NAMES[1]: f"127.0.0.1:{fleet.nodes[NAMES[1]]}"}
    process = fleet.begin(ME, document)

    fleet.wait(lambda: bool(told(process, "gateway.part.failing", part="peer")), "told")
    go_on(fleet)
    assert f"could not join {NAMES[1]} at 127.0.0.1:" in troubles(fleet)["peer"]

    fleet.begin(NAMES[1])
    fleet.wait(lambda: bool(told(process, "gateway.part.recovered", part="peer")), "recovered")
    assert len(told(process, "gateway.part.failing", part="peer")) == 1
    assert troubles(fleet) == {}


@pytest.mark.slow
def test_a_port_for_its_health_that_is_taken(fleet: Fleet) -> None:
    document = alone(fleet)
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        fleet.health[ME] = taken.getsockname()[1]
        document["health"] = f"127.0.0.1:{fleet.health[ME]}"
        process = fleet.begin(ME, document)
        fleet.wait(lambda: bool(told(process, "gateway.part.failing", part="health")), "told")
        go_on(fleet)

    fleet.wait(lambda: bool(told(process, "gateway.part.recovered", part="health")), "recovered")
    assert get(fleet.health[ME], "/healthz") == (200, {"alive": True})


@pytest.mark.slow
def test_a_full_disk(fleet: Fleet) -> None:
    document = alone(fleet)
    document["cluster"]["state"] = "membership"
    document["cluster"]["seeds"] = {NAMES[1]: f"127.0.0.1:{fleet.nodes[NAMES[1]]}"}
    process = fleet.begin(ME, document)
    fleet.wait(lambda: len(process.events("gateway.device.taken")) == 2, "taken")

    # Files of this process may not grow any more.
    before = resource.prlimit(process.popen.pid, resource.RLIMIT_FSIZE, (0, -1))
    fleet.begin(NAMES[1])  # a new member is to be written down
    fleet.wait(lambda: bool(told(process, "gateway.part.failing", part="state")), "told")
    go_on(fleet)
    assert "File too large" in troubles(fleet)["state"]

    resource.prlimit(process.popen.pid, resource.RLIMIT_FSIZE, before)
    fleet.wait(lambda: bool(told(process, "gateway.part.recovered", part="state")), "recovered")
    assert (fleet.folder / "membership").stat().st_size > 0
    assert troubles(fleet) == {}
    assert process.end() == 0


@pytest.mark.thorough
def test_a_folder_that_takes_no_readings(fleet: Fleet) -> None:
    (fleet.folder / "taken").write_text("a file")
    document = alone(fleet)
    document["otlp"] = {"endpoint": f"http://127.0.0.1:{free_port()}"}
    document["keep"] = {"folder": "taken"}

    process = fleet.begin(ME, document)

    fleet.wait(lambda: bool(told(process, "gateway.part.failing", part="store")), "told")
    go_on(fleet)
    [(part, failure)] = troubles(fleet).items()
    assert part == "store"
    assert failure.startswith(f"cannot buffer data in {fleet.folder / 'taken'}: ")
    assert process.end() == 0
    lines = [str(each.get("message")) for each in process.lines if each["kind"] == "log"]
    [line] = [each for each in lines if "Cannot buffer data" in each]
    assert line.endswith("Until that is fixed, up to 16 MiB are held in memory.")


@pytest.mark.thorough
def test_a_membership_that_is_none(fleet: Fleet) -> None:
    document = alone(fleet)
    document["cluster"]["state"] = "membership"
    (fleet.folder / "membership").write_text("nonsense")

    process = fleet.begin(ME, document)

    assert process.popen.wait(WAIT_TIMEOUT_S) == 3
    process.end()
    [line] = process.stderr.splitlines()
    assert line.startswith(f"heliograph: {fleet.folder / 'membership'} is not a membership file: ")
    assert line.endswith("; remove it to start over")


@pytest.mark.slow
@pytest.mark.parametrize("content", [b"", b"\0" * 200, None], ids=["empty", "zeros", "half"])
def test_a_membership_that_was_written_in_part(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, content: bytes | None
) -> None:
    file = tmp_path / "members.json"
    cluster = {"name": ME, "listen": "127.0.0.1:0", "state": "members.json"}

    async def main() -> None:
        async with run_gateway(tmp_path, {"devices": {}, "cluster": cluster}) as gateway:
            assert (await gateway.state())["members"] == {ME: "self"}

    asyncio.run(main())
    whole = file.read_bytes()
    damaged = whole[: len(whole) // 2] if content is None else content
    file.write_bytes(damaged)
    assert not caplog.records

    asyncio.run(main())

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


@short_timeout
@pytest.mark.slow
@pytest.mark.parametrize("fault", [Garbage(), WrongCount(1), Cut()], ids=str)
def test_a_device_that_answers_nonsense(fleet: Fleet, fault: Fault) -> None:
    document = alone(fleet)
    document["devices"]["chiller"] |= {"attempts": 1}
    document["devices"]["chiller"]["address"] += "?timeout=0.3"
    process = fleet.begin(ME, document)
    fleet.wait(lambda: len(process.events("gateway.device.taken")) == 2, "taken")

    with fleet.plant["chiller"].inject(fault):
        fleet.wait(lambda: bool(told(process, "gateway.device.failing", device="chiller")), "told")
        boiler = fleet.plant["boiler"]
        boiler.wait_for_requests(len(boiler.requests) + 2)
        state = get(fleet.health[ME], "/readyz")[1]["devices"]
        assert state["chiller"]["state"] == "failing"
        assert len(state["chiller"]["failure"].splitlines()) == 1
    fleet.wait(lambda: bool(told(process, "gateway.device.recovered", device="chiller")), "well")
    assert process.end() == 0
    # All that there is to be said is in the lines.
    assert process.stderr == ""


@pytest.mark.slow
def test_a_device_that_is_not_there(fleet: Fleet) -> None:
    document = alone(fleet)
    document["devices"]["ghost"] = {
        **document["devices"]["chiller"],
        "address": f"tcp://127.0.0.1:{free_port()}",
    }
    process = fleet.begin(ME, document)

    fleet.wait(lambda: bool(told(process, "gateway.device.failing", device="ghost")), "told")

    go_on(fleet)
    # It is asked again and again, which is told once.
    address = document["devices"]["ghost"]["address"]
    [_] = [line for line in process.lines if address in json.dumps(line)]
    assert "no connection" in get(fleet.health[ME], "/readyz")[1]["devices"]["ghost"]["failure"]


@pytest.mark.slow
def test_a_file_that_is_wrong_when_it_is_read_again(fleet: Fleet) -> None:
    document = alone(fleet)
    process = fleet.begin(ME, document)
    fleet.wait(lambda: len(process.events("gateway.device.taken")) == 2, "taken")

    fleet.file(ME).write_text("devices: [")
    process.popen.send_signal(signal.SIGHUP)
    fleet.wait(lambda: bool(process.events("gateway.reload.refused")), "refused")
    go_on(fleet)
    assert f"{fleet.file(ME, document)}:2:1: invalid YAML: " in troubles(fleet)["file"]

    process.popen.send_signal(signal.SIGHUP)
    fleet.wait(lambda: bool(process.events("gateway.reloaded")), "reloaded")
    assert troubles(fleet) == {}


@pytest.mark.slow
def test_handlers_that_cannot_be_attached_are_those_there_were(fleet: Fleet) -> None:
    document = alone(fleet)
    notes = fleet.folder / "notes.jsonl"
    handler = {
        "id": "notes",
        "events": "gateway.reload.refused",
        "handler": "heliograph.handlers:json_line",
        "config": {"path": str(notes)},
    }
    document["handlers"] = [handler]
    process = fleet.begin(ME, document)
    fleet.wait(lambda: len(process.events("gateway.device.taken")) == 2, "taken")

    # The command itself has this id, which only who attaches can know.
    document["handlers"] = [{**handler, "id": "heliograph gateway"}]
    document["devices"].pop("chiller")
    fleet.file(ME, document)
    process.popen.send_signal(signal.SIGHUP)
    fleet.wait(lambda: bool(process.events("gateway.reload.refused")), "refused")

    go_on(fleet)
    assert "is already attached" in troubles(fleet)["file"]
    assert process.end() == 0
    [note] = notes.read_text().splitlines()
    assert json.loads(note)["event"] == "gateway.reload.refused"


@pytest.mark.slow
def test_a_clock_that_jumps(fleet: Fleet, monkeypatch: pytest.MonkeyPatch) -> None:
    jump = 0.0
    wall, wall_ns = time.time, time.time_ns
    monkeypatch.setattr(time, "time", lambda: wall() + jump)
    monkeypatch.setattr(time, "time_ns", lambda: wall_ns() + round(jump * 1e9))
    before = spans.set_sources(time.monotonic_ns, lambda: wall_ns() + round(jump * 1e9), object)
    arrived = asyncio.Event()

    async def main(receiver: Receiver) -> None:
        nonlocal jump
        document = alone(fleet)
        document["otlp"] = {
            "endpoint": f"http://{receiver.http}",
            "metric_interval": 0.2,
            "delay": 0.2,
        }
        gateway = Gateway(load(fleet.file(ME, document)))
        running = asyncio.create_task(gateway.run())
        for seconds in (0.0, 7200.0, -7200.0, 3e8):
            jump = seconds
            await asyncio.to_thread(go_on, fleet)
            for _ in range(3):
                arrived.clear()
                await arrived.wait()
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
    path = fleet.file(ME)
    path.write_text("devices: {boiler: {address: tcp://h\n")
    process = Process(path, fleet.told)
    fleet.processes.append(process)

    assert process.popen.wait(WAIT_TIMEOUT_S) == 3
    process.end()
    [line] = process.stderr.splitlines()
    assert line.startswith(f"heliograph: {path}:")
