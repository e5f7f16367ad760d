# SPDX-License-Identifier: Apache-2.0
"""The buffer for readings that the MQTT broker has not received."""

from __future__ import annotations

import asyncio
import errno
import json
import resource
import shutil
from pathlib import Path
from typing import Any

import pytest

from heliograph.apps.gateway import load
from heliograph.apps.gateway.devices.readings import DeviceReading
from heliograph.apps.gateway.mqtt import offline_buffer, publisher
from heliograph.apps.gateway.mqtt.offline_buffer import OfflineBuffer
from heliograph.store import DiskBuffer
from heliograph.testing import capture
from tests.support.mqtt import Broker, Subscriber
from tests.support.virtual_time import virtual_time
from tests.support.waiting import async_wait_until


@virtual_time(timeout=2 * 86400)
async def test_outage_of_a_day_creates_few_files(tmp_path: Path) -> None:
    """Each rotation and each replayed file scans the directory, which blocks polling."""
    buffer = OfflineBuffer(DiskBuffer(tmp_path))
    for energy in range(24 * 6):
        buffer.add("boiler", {"time": "", "values": {"energy": energy}})
        await asyncio.sleep(600)

    assert len(list((tmp_path / "mqtt").iterdir())) <= 4


def test_large_readings_stay_near_the_size_limit(tmp_path: Path) -> None:
    buffer = OfflineBuffer(DiskBuffer(tmp_path, size=2**20))
    for _ in range(300):
        buffer.add("boiler", {"time": "", "values": {"note": "x" * 10_000}})

    size = sum(path.stat().st_size for path in (tmp_path / "mqtt").iterdir())
    assert 0.9 * 2**20 < size < 1.1 * 2**20


def test_corrupt_lines_are_skipped(tmp_path: Path) -> None:
    (tmp_path / "mqtt").mkdir()
    (tmp_path / "mqtt" / "1.jsonl").write_bytes(b'\0\0\n42\n[]\n{"device": "boiler"}\n{"dev')

    assert OfflineBuffer(DiskBuffer(tmp_path)).next()[1] == [("boiler", {})]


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
    resource.setrlimit(resource.RLIMIT_FSIZE, (size + 9, limits[1]))  # only part of a line fits
    try:
        add(4)
        add(5)
        assert (missed.waiting, missed.in_memory) == (5, True)
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    add(6)

    # The gateway is killed before it can save anything, and restarts.
    missed = OfflineBuffer(DiskBuffer(tmp_path))

    # The connection closes before the broker has acknowledged the first file.
    first = missed.next()
    assert first[0] is not None
    missed.keep_unacknowledged(first[0], first[1])
    assert drain(missed) == [1, 2, 3, 4, 5, 6]
    assert not [*(tmp_path / "mqtt").iterdir()]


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
    missed = OfflineBuffer(DiskBuffer(tmp_path))
    for energy in range(3):
        missed.add("boiler", {"time": "", "values": {"energy": energy}})
    path, readings = missed.next()
    missed.keep_unacknowledged(path, readings[1:])  # the broker has acknowledged the first

    shutil.rmtree(tmp_path / "mqtt")
    with capture("gateway.readings.dropped") as events:
        missed.add("boiler", {"time": "", "values": {"energy": 3}})

    [event] = events
    assert event.measurements["readings"] == 2
    assert event.metadata["drop_reason"] == f"{tmp_path / 'mqtt'} was removed"
    assert (missed.waiting, missed.lost, drain(missed)) == (1, 2, [3])


def test_readings_in_a_deleted_file_count_as_dropped_before_the_replay(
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
    assert (drain(restarted), restarted.has_previous_run) == ([2, 3, 4], False)


def test_lost_readings_of_a_previous_run_are_flagged_but_not_counted(tmp_path: Path) -> None:
    for _ in range(2):
        missed = OfflineBuffer(DiskBuffer(tmp_path))
        missed.add("boiler", {"time": "", "values": {"energy": 1}})
    shutil.rmtree(tmp_path / "mqtt")
    missed.save()
    assert (missed.lost, missed.lost_previous_run, missed.has_previous_run) == (1, True, False)


def test_readings_on_a_read_only_disk_are_replayed_once(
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


@pytest.mark.medium
@pytest.mark.parametrize("on_disk", [True, False])
def test_full_buffer_drops_and_counts_the_oldest_readings(tmp_path: Path, *, on_disk: bool) -> None:
    missed = OfflineBuffer(DiskBuffer(tmp_path, size=2**20) if on_disk else None)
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
