# SPDX-License-Identifier: Apache-2.0
"""The buffer for readings that the MQTT broker has not received."""

from __future__ import annotations

import asyncio
import errno
import json
import resource
import shutil
import time
from pathlib import Path
from typing import Any

import pytest

from heliograph._util.files.appending import lock
from heliograph.apps.gateway import load
from heliograph.apps.gateway._devices.readings import DeviceReading
from heliograph.apps.gateway._mqtt import offline_buffer, publisher
from heliograph.apps.gateway._mqtt.offline_buffer import OfflineBuffer
from heliograph.store import DiskBuffer
from heliograph.testing import capture
from tests.support.mqtt import Broker, Subscriber
from tests.support.system_clock import CLOCK_STEPS, DAY_S, UNSET_S, SystemClock
from tests.support.virtual_time import real_time, virtual_time
from tests.support.waiting import async_wait_until


def open_buffer(directory: Path, gateway: str = "gateway", **limits: Any) -> OfflineBuffer:
    return OfflineBuffer(DiskBuffer(directory, **limits), own_directory(directory, gateway))


def own_directory(directory: Path, gateway: str = "gateway") -> Path:
    return directory / "mqtt" / f"{gateway}-{gateway}-devices"


@virtual_time(timeout=2 * 86400)
async def test_outage_of_a_day_creates_few_files(tmp_path: Path) -> None:
    """Each rotation and each replayed file scans the directory, which blocks polling."""
    buffer = open_buffer(tmp_path)
    for energy in range(24 * 6):
        buffer.add("boiler", {"time": "", "values": {"energy": energy}})
        await asyncio.sleep(600)

    assert len(list(own_directory(tmp_path).iterdir())) <= 4


@pytest.mark.medium
def test_large_readings_stay_near_the_size_limit(tmp_path: Path) -> None:
    buffer = open_buffer(tmp_path, size=2**20)
    for _ in range(300):
        buffer.add("boiler", {"time": "", "values": {"note": "x" * 10_000}})

    size = sum(path.stat().st_size for path in own_directory(tmp_path).iterdir())
    assert 0.9 * 2**20 < size < 1.1 * 2**20


def test_corrupt_lines_are_skipped(tmp_path: Path) -> None:
    own_directory(tmp_path).mkdir(parents=True)
    (own_directory(tmp_path) / "1.jsonl").write_bytes(b'\0\0\n42\n[]\n{"device": "boiler"}\n{"dev')

    assert open_buffer(tmp_path).next()[1] == [("boiler", {})]


def drain(missed: OfflineBuffer) -> list[int]:
    """Remove all buffered readings, and return their energy values in order."""
    energies = []
    while (batch := missed.next())[1]:
        energies += [item["values"]["energy"] for _, item in batch[1]]
        missed.keep_unacknowledged(batch[0], [])
    return energies


def test_readings_are_replayed_once_and_in_order(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    missed = open_buffer(tmp_path)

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
    [size] = {path.stat().st_size for path in own_directory(tmp_path).glob("*5001-*.jsonl")}
    resource.setrlimit(resource.RLIMIT_FSIZE, (size + 9, limits[1]))  # only part of a line fits
    try:
        add(4)
        add(5)
        assert (missed.waiting, missed.in_memory) == (5, True)
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    add(6)

    # The gateway is killed before it can save anything, and restarts.
    missed = open_buffer(tmp_path)

    # The connection closes before the broker has acknowledged the first file.
    first = missed.next()
    assert first[0] is not None
    missed.keep_unacknowledged(first[0], first[1])
    assert drain(missed) == [1, 2, 3, 4, 5, 6]
    assert not [*own_directory(tmp_path).iterdir()]


@pytest.mark.medium
@pytest.mark.parametrize("disk_buffer", [True, False])
def test_disconnect_during_replay_keeps_the_unacknowledged_readings(
    tmp_path: Path, foreign_tool: Any, monkeypatch: pytest.MonkeyPatch, *, disk_buffer: bool
) -> None:
    monkeypatch.setattr(publisher, "_REPLAY_DELAY_S", 0)
    monkeypatch.setattr(publisher, "_MAX_REPLAY_IN_FLIGHT", 0)
    # The broker closes the connection at the third reading, which is too large for it.
    settings = "allow_anonymous true\nmax_packet_size 1000"
    broker = Broker(foreign_tool("mosquitto", "mosquitto"), tmp_path, settings)
    config_file = tmp_path / "gateway.yaml"
    config_file.write_text(
        json.dumps({"devices": {}, "disk_buffer": disk_buffer, "mqtt": {"broker": broker.url}})
    )
    config = load(config_file)

    async def main(subscriber: Subscriber) -> None:
        instance = publisher.Publisher(config.mqtt, lambda: config, None, lambda _: {})
        for energy, note in enumerate(("", "", "x" * 1000, ""), 1):
            instance.take(DeviceReading("boiler", energy, {"energy": energy, "note": note}))
        task = asyncio.create_task(instance.run())
        await async_wait_until(lambda: instance.failure is not None)
        task.cancel()
        await asyncio.wait({task})
        assert drain(instance._offline_buffer) == [3, 4]
        await async_wait_until(lambda: len(subscriber.payloads(topic)) >= 2)
        assert [payload["values"]["energy"] for payload in subscriber.payloads(topic)] == [1, 2]

    topic = "heliograph/boiler/missed"
    try:
        with Subscriber(broker) as subscriber:
            asyncio.run(main(subscriber))
    finally:
        broker.stop()


def test_readings_in_a_deleted_directory_count_as_dropped(tmp_path: Path) -> None:
    missed = open_buffer(tmp_path)
    for energy in range(3):
        missed.add("boiler", {"time": "", "values": {"energy": energy}})
    path, readings = missed.next()
    missed.keep_unacknowledged(path, readings[1:])  # the broker has acknowledged the first

    shutil.rmtree(tmp_path / "mqtt")
    with capture("gateway.readings.dropped") as events:
        missed.add("boiler", {"time": "", "values": {"energy": 3}})

    [event] = events
    assert event.measurements["readings"] == 2
    assert event.metadata["drop_reason"] == f"{own_directory(tmp_path)} was removed"
    assert (missed.waiting, missed.lost, drain(missed)) == (1, 2, [3])


def test_readings_in_a_deleted_file_count_as_dropped_before_the_replay(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("heliograph.apps.gateway._mqtt.offline_buffer._MAX_FILE_READINGS", 2)
    missed = open_buffer(tmp_path)
    for energy in range(5):
        if energy == 4:
            min(own_directory(tmp_path).iterdir()).unlink()
        missed.add("boiler", {"time": "", "values": {"energy": energy}})
    assert (missed.waiting, missed.lost, missed.has_previous_run) == (3, 2, False)

    restarted = open_buffer(tmp_path)
    assert restarted.has_previous_run
    assert (drain(restarted), restarted.has_previous_run) == ([2, 3, 4], False)


def test_lost_readings_of_a_previous_run_are_flagged_but_not_counted(tmp_path: Path) -> None:
    for _ in range(2):
        missed = open_buffer(tmp_path)
        missed.add("boiler", {"time": "", "values": {"energy": 1}})
    shutil.rmtree(tmp_path / "mqtt")
    missed.save()
    assert (missed.lost, missed.lost_previous_run, missed.has_previous_run) == (1, True, False)


def test_readings_on_a_read_only_disk_are_replayed_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(_: Path) -> None:
        raise OSError(errno.EROFS, "Read-only file system")

    missed = open_buffer(tmp_path)
    missed.add("boiler", {"time": "", "values": {"energy": 1}})
    path, readings = missed.next()
    with monkeypatch.context() as patched:
        patched.setattr(Path, "unlink", refuse)
        missed.keep_unacknowledged(path, [])
    assert (len(readings), missed.next()) == (1, (None, []))


@pytest.mark.medium
@pytest.mark.parametrize("on_disk", [True, False])
def test_full_buffer_drops_and_counts_the_oldest_readings(tmp_path: Path, *, on_disk: bool) -> None:
    missed = open_buffer(tmp_path, size=2**20) if on_disk else OfflineBuffer(None, None)
    padding = "x" * 200

    with capture("gateway.readings.dropped") as events:
        for number in range(10_000):
            missed.add("boiler", {"time": padding, "values": {"energy": number}})

    counted = missed.waiting, missed.lost, missed.in_memory
    remaining = []
    while (batch := missed.next())[1]:
        remaining += [item["values"]["energy"] for _, item in batch[1]]
        if batch[0] is not None:
            batch[0].unlink()
    dropped = sum(event.measurements["readings"] for event in events)
    assert remaining == [*range(dropped, 10_000)]
    assert 0 < dropped < 10_000
    assert counted == (len(remaining), dropped, not on_disk)


def create_publisher(path: Path, device: str = "meter", **mqtt: str) -> publisher.Publisher:
    """Write and load a gateway file. The files of one directory share a disk buffer."""
    settings = {
        "devices": {device: {"address": "tcp://127.0.0.1:1", "schema": "sunspec"}},
        "disk_buffer": {"directory": "buffer"},
        "mqtt": {"broker": "mqtt://127.0.0.1:1", **mqtt},
    }
    path.write_text(json.dumps(settings))
    config = load(path)
    return publisher.Publisher(config.mqtt, lambda: config, None, lambda _: {})


async def replay(instance: publisher.Publisher, device: str = "meter") -> list[int]:
    await instance.missed.prepare_replay([device])
    return drain(instance.missed)


@pytest.mark.medium
@virtual_time
async def test_gateways_that_share_a_directory_replay_only_their_own_readings(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    def start(name: str) -> publisher.Publisher:
        return create_publisher(tmp_path / f"{name}.yaml", topic=name)

    for energy, name in enumerate(("north", "south")):
        start(name).take(DeviceReading("meter", 0, {"energy": energy}))

    assert await replay(start("south")) == [1]
    assert "another gateway" in caplog.text
    assert await replay(start("north")) == [0]


@pytest.mark.medium
@virtual_time
async def test_readings_survive_corrected_settings_and_a_moved_installation(tmp_path: Path) -> None:
    site = tmp_path / "site"
    site.mkdir()
    create_publisher(site / "gateway.yaml").take(DeviceReading("meter", 0, {"energy": 7}))
    path = site.rename(tmp_path / "moved") / "gateway.yaml"

    assert await replay(create_publisher(path, broker="mqtt://127.0.0.1:2", topic="north")) == [7]


@pytest.mark.medium
@virtual_time
async def test_readings_survive_a_renamed_gateway_file(tmp_path: Path) -> None:
    for version in (1, 2):
        reading = DeviceReading("meter", 0, {"energy": version})
        create_publisher(tmp_path / f"v{version}.yaml").take(reading)
        await asyncio.sleep(1)

    assert await replay(create_publisher(tmp_path / "v3.yaml")) == [1, 2]


@virtual_time
async def test_readings_of_a_renamed_device_keep_its_former_name(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    path = tmp_path / "gateway.yaml"
    create_publisher(path, "meter").take(DeviceReading("meter", 0, {"energy": 7}))
    buffer = create_publisher(path, "tank").missed

    await buffer.prepare_replay(["tank"])

    _, [(device, reading)] = buffer.next()
    assert (device, reading["values"]) == ("meter", {"energy": 7})
    assert "another gateway" not in caplog.text


@pytest.mark.medium
@virtual_time
async def test_containers_with_identical_paths_keep_their_own_readings(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "gateway.yaml"
    north = create_publisher(path, topic="north")
    north.take(DeviceReading("meter", 0, {"energy": 7}))
    monkeypatch.setattr(north, "_connect_and_publish", asyncio.Event().wait)  # an outage
    assert await replay(create_publisher(path, "pump", topic="south"), "pump") == []

    running = asyncio.create_task(north.run())
    await asyncio.sleep(1)
    assert await replay(create_publisher(path, "pump", topic="north"), "pump") == []
    assert await replay(create_publisher(path, topic="south")) == []
    assert await replay(north) == [7]
    running.cancel()
    await asyncio.wait({running})


def write_legacy_file(directory: Path, *devices: str) -> Path:
    """Store one reading per device as version 0.3.0 did. Its energy is the device's position."""
    path = directory / "mqtt" / f"{time.time_ns():020}.jsonl"
    path.parent.mkdir(exist_ok=True)
    with path.open("w") as file:
        for energy, device in enumerate(devices):
            print(json.dumps({"device": device, "values": {"energy": energy}}), file=file)
    return path


@virtual_time
async def test_legacy_readings_are_replayed_by_the_gateway_of_their_device(tmp_path: Path) -> None:
    path = write_legacy_file(tmp_path, "meter", "meter2", "meter", "Zähler")
    north = open_buffer(tmp_path, "north")
    north.add("meter", {"values": {"energy": 9}})
    await north.prepare_replay(["meter"])
    assert drain(north) == [0, 2, 9]

    south = open_buffer(tmp_path, "south")
    await south.prepare_replay(["meter2"])
    await south.prepare_replay(["meter2", "Zähler"])  # a reload has added a device
    assert sorted(drain(south)) == [1, 3]
    assert not path.exists()


@virtual_time
async def test_legacy_readings_are_adopted_once_and_under_a_lock(tmp_path: Path) -> None:
    path = write_legacy_file(tmp_path, "meter")
    buffers = [open_buffer(tmp_path, gateway) for gateway in ("north", "south")]
    with (tmp_path / "mqtt.lock").open("ab") as lock_file:
        assert lock(lock_file.fileno())
        adoptions = asyncio.gather(*(buffer.prepare_replay(["meter"]) for buffer in buffers))
        await asyncio.sleep(5)
        assert path.exists()
    await adoptions

    assert sorted(map(drain, buffers)) == [[], [0]]


@pytest.mark.parametrize(("size", "expected"), [(-5, [0]), (5, []), (0, [])])
@virtual_time
async def test_truncated_line_is_not_reported_as_another_gateways_reading(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, size: int, expected: list[int]
) -> None:
    path = write_legacy_file(tmp_path, "meter", "meter")
    path.write_bytes(path.read_bytes()[:size])  # as after a power failure
    buffer = open_buffer(tmp_path)
    await buffer.prepare_replay(["meter"])

    assert drain(buffer) == expected
    assert not path.exists()
    assert "another gateway" not in caplog.text


@virtual_time
async def test_unreadable_legacy_file_is_reported_and_skipped(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    write_legacy_file(tmp_path, "meter").with_name("0.jsonl").mkdir()
    buffer = open_buffer(tmp_path)
    await buffer.prepare_replay(["meter"])

    assert drain(buffer) == [0]
    assert "0.jsonl" in caplog.text


@virtual_time
async def test_expired_readings_are_not_replayed_after_a_restart(tmp_path: Path) -> None:
    open_buffer(tmp_path).add("meter", {"values": {"energy": 1}})
    await asyncio.sleep(601)
    buffer = open_buffer(tmp_path, age=600)
    await buffer.prepare_replay(["meter"])

    assert (drain(buffer), buffer.lost) == ([], 1)


@virtual_time
async def test_unusable_lock_file_is_reported_and_own_readings_are_replayed(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    write_legacy_file(tmp_path, "meter")
    (tmp_path / "mqtt.lock").mkdir()
    buffer = open_buffer(tmp_path)
    buffer.add("meter", {"values": {"energy": 9}})
    await buffer.prepare_replay(["meter"])

    assert drain(buffer) == [9]
    assert "mqtt.lock" in caplog.text


@pytest.mark.medium
@pytest.mark.parametrize("is_adopted", [False, True])
@virtual_time
async def test_truncated_file_loses_only_its_incomplete_readings(
    tmp_path: Path, *, is_adopted: bool
) -> None:
    path = write_legacy_file(tmp_path, "meter", "meter", "meter")
    content = path.read_bytes()
    path.unlink()
    if not is_adopted:
        path = own_directory(tmp_path) / path.name
        path.parent.mkdir()
    ends = [offset for offset, byte in enumerate(content) if byte == ord("\n")]

    for length in range(len(content) + 1):
        path.write_bytes(content[:length])
        buffer = open_buffer(tmp_path)
        buffer.add("meter", {"values": {"energy": 9}})
        await buffer.prepare_replay(["meter"])

        complete = [energy for energy, end in enumerate(ends) if end <= length]
        assert drain(buffer) == [*complete, 9], length
        assert not open_buffer(tmp_path).has_previous_run, length


# -- Setting the clock -----------------------------------------------------------------------------


@pytest.mark.parametrize("interruption", ["none", "restart", "reboot"])
@pytest.mark.parametrize(("error_before_s", "error_after_s"), CLOCK_STEPS)
@real_time
async def test_setting_the_clock_neither_drops_nor_reorders_readings(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    error_before_s: float,
    error_after_s: float,
    interruption: str,
) -> None:
    system = SystemClock(monkeypatch, error_before_s)
    buffer = open_buffer(tmp_path)
    buffer.add("meter", {"values": {"energy": 1}})
    system.error_s = error_after_s
    buffer.add("meter", {"values": {"energy": 2}})
    if interruption == "reboot":
        system.reboot()
    if interruption != "none":
        buffer = open_buffer(tmp_path)
    buffer.add("meter", {"values": {"energy": 3}})
    await buffer.prepare_replay(["meter"])

    assert (drain(buffer), buffer.lost) == ([1, 2, 3], 0)


@pytest.mark.parametrize(("error_before_s", "error_after_s"), CLOCK_STEPS)
@real_time
async def test_readings_expire_on_time_after_the_clock_was_set(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, error_before_s: float, error_after_s: float
) -> None:
    system = SystemClock(monkeypatch, error_before_s)
    for energy in (1, 2):
        open_buffer(tmp_path).add("meter", {"values": {"energy": energy}})
        system.error_s = error_after_s
        system.advance(16 * DAY_S)
    buffer = open_buffer(tmp_path)
    await buffer.prepare_replay(["meter"])

    assert (drain(buffer), buffer.lost) == ([2], 1)


@pytest.mark.parametrize("is_legacy", [False, True])
@pytest.mark.parametrize(
    ("error_s", "downtime_days", "uptime_days", "expected"),
    [(0, 29, 0, [0]), (0, 31, 0, []), (1, 31, 29, [0]), (1, 0, 31, [])],
)
@real_time
async def test_reading_from_an_earlier_boot_expires_once_it_is_certainly_too_old(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    error_s: float,
    downtime_days: int,
    uptime_days: int,
    expected: list[int],
    *,
    is_legacy: bool,
) -> None:
    system = SystemClock(monkeypatch, error_s)
    if is_legacy:
        write_legacy_file(tmp_path, "meter")
    else:
        open_buffer(tmp_path).add("meter", {"values": {"energy": 0}})
    system.reboot(downtime_days * DAY_S)
    system.advance(uptime_days * DAY_S)
    buffer = open_buffer(tmp_path)
    await buffer.prepare_replay(["meter"])

    assert drain(buffer) == expected


@pytest.mark.parametrize("name", [f"{30 * 10**9:020}.jsonl", "copy.jsonl"], ids=["1970", "no time"])
@real_time
async def test_file_of_unknown_age_is_replayed(tmp_path: Path, name: str) -> None:
    path = write_legacy_file(tmp_path, "meter")
    path.rename(path.with_name(name))
    buffer = open_buffer(tmp_path)
    await buffer.prepare_replay(["meter"])

    assert drain(buffer) == [0]


@pytest.mark.medium
@real_time
async def test_backlog_reaches_the_broker_after_the_clock_was_set(
    tmp_path: Path, broker: Broker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(publisher, "_REPLAY_DELAY_S", 0)
    system = SystemClock(monkeypatch, UNSET_S)
    instance = create_publisher(tmp_path / "gateway.yaml", broker=broker.url)
    for energy in range(75):
        if energy == 30:
            system.error_s = 0
        instance.take(DeviceReading("meter", time.time_ns(), {"energy": energy}))

    topic = "heliograph/meter/missed"
    with Subscriber(broker) as subscriber:
        task = asyncio.create_task(instance.run())
        await async_wait_until(lambda: len(subscriber.payloads(topic)) >= 75)
        task.cancel()
        await asyncio.wait({task})

    assert [payload["values"]["energy"] for payload in subscriber.payloads(topic)] == [*range(75)]
