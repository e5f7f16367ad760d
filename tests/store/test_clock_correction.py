# SPDX-License-Identifier: Apache-2.0
"""Correction of timestamps that were taken before the system clock was set."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsServiceRequest
from opentelemetry.proto.collector.metrics.v1.metrics_service_pb2 import (
    ExportMetricsServiceRequest,
)
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

from heliograph.store import DiskBuffer, Store
from heliograph.store import _clock_correction as clock
from heliograph.store._inspection import requests
from heliograph.testing import FrozenClock
from tests.store.gauge_points import GAUGE_FRAME, decode_points, encode_attributes, encode_point
from tests.store.support import deliver_requests
from tests.support.system_clock import CLOCK_STEPS, DAY_S, SystemClock

YEAR = 365 * 86400 * 10**9


class SkewedWallClock:
    """Makes the system's wall clock lag by `behind_ns`, as it does until it is synchronized.

    The uptime and the correct time come from a `FrozenClock` that ticks with each read, so that
    the store measures the same step even if the process stalls between reading the two.
    """

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.behind_ns = 50 * YEAR
        self._clock = FrozenClock(monotonic_ns=1_000 * 10**9, time_ns=time.time_ns(), step_ns=1_000)
        monkeypatch.setattr(time, "time_ns", self._time_ns)
        monkeypatch.setattr(clock, "uptime", lambda: self._clock.monotonic_ns() / 1e9)
        monkeypatch.setattr(clock, "_is_synchronized", lambda: self.behind_ns == 0)

    def _time_ns(self) -> int:
        self._clock.advance(ns=self._clock.step_ns)
        return self._clock.time_ns() - self.behind_ns


@pytest.fixture
def wall_clock(monkeypatch: pytest.MonkeyPatch) -> SkewedWallClock:
    return SkewedWallClock(monkeypatch)


@pytest.fixture
def disk_buffer(tmp_path: Path) -> DiskBuffer:
    return DiskBuffer(tmp_path / "buffer", batch=60, journal=tmp_path / "memory")


def read(store: Store, *numbers: int) -> None:
    """Add one reading for each number, stamped with the wall clock."""
    series = store.journal.series(GAUGE_FRAME, encode_attributes("pump"))
    for number in numbers:
        store.journal.extend([(series, encode_point(time.time_ns(), number))])


def drain(store: Store) -> Iterator[tuple[int, float]]:
    for live in (True, False):
        for request in deliver_requests(store, live=live):
            for _, time_ns, value in decode_points(request):
                yield int(value), time_ns


@pytest.mark.parametrize("killed", [False, True])
@pytest.mark.parametrize("behind", [50 * YEAR, 3600 * 10**9])
def test_timestamps_from_before_the_clock_was_set_are_corrected(
    behind: int, killed: bool, disk_buffer: DiskBuffer, wall_clock: SkewedWallClock, caplog: Any
) -> None:
    started_ns, wall_clock.behind_ns = time.time_ns() + wall_clock.behind_ns, behind
    store = Store(disk_buffer)
    read(store, 1)
    store.commit()
    read(store, 2)  # still in the journal when the clock is set
    wall_clock.behind_ns = 0
    read(store, 3)
    store.commit()
    read(store, 4)
    store.commit()
    if killed:
        store.places.claim.release()
        store = Store(disk_buffer)
    exported = [
        decode_points(item)
        for item in requests(disk_buffer.directory, "metrics", disk_buffer.journal)
    ]
    delivered = dict(drain(store))
    store.close()

    assert sorted(delivered) == [1, 2, 3, 4]
    assert all(started_ns <= item <= time.time_ns() for item in delivered.values())
    assert {time_ns for item in exported for _, time_ns, _ in item} == set(delivered.values())
    assert "The clock was set. Buffered OTLP timestamps are corrected." in caplog.messages


@pytest.mark.medium
@pytest.mark.parametrize("restarted", [False, True])
@pytest.mark.parametrize("behind_ns", [50 * YEAR, 3600 * 10**9])
def test_timestamp_from_a_correct_source_is_kept(behind_ns, restarted, disk_buffer, wall_clock):
    wall_clock.behind_ns = behind_ns
    correct_ns = time.time_ns() + behind_ns
    store = Store(disk_buffer)
    series = store.journal.series(GAUGE_FRAME, encode_attributes("gps"))
    store.journal.extend([(series, encode_point(correct_ns, 1))])
    read(store, 2)
    store.commit()

    wall_clock.behind_ns = 0
    if restarted:
        store.close()
        store = Store(disk_buffer)
    (exported,) = requests(disk_buffer.directory, "metrics", disk_buffer.journal)
    delivered = dict(drain(store))
    store.close()

    assert delivered[1] == correct_ns
    assert correct_ns < delivered[2] < time.time_ns()
    assert {time_ns for _, time_ns, _ in decode_points(exported)} == set(delivered.values())


def test_data_is_held_back_while_the_clock_is_unset(
    disk_buffer: DiskBuffer, wall_clock: SkewedWallClock
) -> None:
    store = Store(disk_buffer)
    notifications: list[None] = []
    store.on_put("metrics", lambda: notifications.append(None))
    read(store, 1)
    store.commit()
    assert store.next("metrics", live=True) is None
    assert str(store.problem).startswith("the system clock reads 19")
    assert notifications == [None]

    wall_clock.behind_ns = 0
    store.commit()

    assert notifications == [None, None]
    assert store.problem is None
    assert [value for value, _ in drain(store)] == [1]
    store.close()


@pytest.mark.medium
def test_uncorrectable_timestamps_are_reported(
    disk_buffer: DiskBuffer,
    wall_clock: SkewedWallClock,
    monkeypatch: pytest.MonkeyPatch,
    caplog: Any,
) -> None:
    store = Store(disk_buffer)
    read(store, 1)
    store.close()
    monkeypatch.setattr(clock, "BOOT_ID", b"the next")
    wall_clock.behind_ns = 0

    store = Store(disk_buffer)

    (line,) = caplog.messages
    assert line.endswith(
        "has wrong timestamps that can't be corrected, because the system shut down "
        "before its clock was set."
    )
    assert [value for value, _ in drain(store)] == [1]
    store.close()


def test_shifting_a_request_changes_only_its_timestamps() -> None:
    metrics = ExportMetricsServiceRequest()
    metric = metrics.resource_metrics.add().scope_metrics.add().metrics
    for kind in ("gauge", "sum", "histogram", "exponential_histogram", "summary"):
        point = getattr(metric.add(name=kind), kind).data_points.add(
            start_time_unix_nano=100, time_unix_nano=200
        )
        if kind != "summary":
            point.exemplars.add(time_unix_nano=150, as_double=1.5, trace_id=b"\x11" * 16)
    traces = ExportTraceServiceRequest()
    span = (
        traces.resource_spans.add()
        .scope_spans.add()
        .spans.add(name="read", start_time_unix_nano=100, end_time_unix_nano=200, flags=257)
    )
    span.events.add(time_unix_nano=150, name="retried")
    logs = ExportLogsServiceRequest()
    logs.resource_logs.add().scope_logs.add().log_records.add(
        time_unix_nano=100, observed_time_unix_nano=200, severity_number=9
    )
    for signal, request in (("metrics", metrics), ("traces", traces), ("logs", logs)):
        shifted = clock.shifted(signal, request.SerializeToString(), 1000)
        text = str(request)
        for before in (100, 150, 200):
            text = text.replace(f"unix_nano: {before}\n", f"unix_nano: {before + 1000}\n")
        assert str(type(request).FromString(shifted)) == text
        assert clock.shifted(signal, shifted, -1000) == request.SerializeToString()


@pytest.mark.parametrize("saved", [False, True])
def test_age_of_pending_data_is_corrected(saved, disk_buffer, wall_clock):
    started_ns = time.time_ns() + wall_clock.behind_ns
    store = Store(disk_buffer)
    read(store, 1)
    store.commit()
    wall_clock.behind_ns = 0
    if saved:
        store.close()
        store = Store(disk_buffer)

    assert store.waiting("metrics").since == pytest.approx(started_ns, abs=10**9)
    store.close()


@pytest.mark.medium
@pytest.mark.parametrize("batched", [False, True])
def test_correct_timestamps_from_before_a_reboot_are_not_shifted(
    batched, tmp_path, wall_clock, monkeypatch
):
    disk_buffer = DiskBuffer(tmp_path / "buffer", batch=60, sync=60, journal=tmp_path / "memory")
    wall_clock.behind_ns = 0
    started_ns = time.time_ns()
    store = Store(disk_buffer)
    read(store, 1)
    if batched:
        store.commit()
    store.places.claim.release()  # as after a power failure
    monkeypatch.setattr(clock, "BOOT_ID", b"the next")
    wall_clock.behind_ns = 50 * YEAR

    store = Store(disk_buffer)
    store.commit()
    read(store, 2)
    store.close()
    wall_clock.behind_ns = 0
    store = Store(disk_buffer)
    delivered = dict(drain(store))
    store.close()

    assert delivered == pytest.approx({1: started_ns, 2: started_ns}, abs=10**9)


# -- Expiry ----------------------------------------------------------------------------------------


@pytest.mark.parametrize("interruption", ["none", "restart", "reboot"])
@pytest.mark.parametrize(("error_before_s", "error_after_s"), CLOCK_STEPS)
def test_setting_the_clock_expires_no_reading(
    error_before_s, error_after_s, interruption, disk_buffer, monkeypatch
):
    system = SystemClock(monkeypatch, error_before_s)
    store = Store(disk_buffer)
    read(store, 1)
    store.commit()
    if interruption != "none":
        store.close()
    system.error_s = error_after_s
    if interruption == "reboot":
        system.reboot()
    if interruption != "none":
        store = Store(disk_buffer)

    with closing(store):
        read(store, 2)
        store.commit()
        store._expire()
        assert sorted(value for value, _ in drain(store)) == [1, 2]


@pytest.mark.parametrize(
    ("error_s", "downtime_days", "uptime_days", "expected"),
    [(0, 29, 0, [1]), (0, 31, 0, []), (1, 31, 29, [1]), (1, 0, 31, [])],
)
def test_reading_from_an_earlier_boot_expires_once_it_is_certainly_too_old(
    error_s, downtime_days, uptime_days, expected, disk_buffer, monkeypatch
):
    system = SystemClock(monkeypatch, error_s)
    with closing(Store(disk_buffer)) as store:
        read(store, 1)
    system.reboot(downtime_days * DAY_S)
    system.advance(uptime_days * DAY_S)

    with closing(Store(disk_buffer)) as store:
        store._expire()
        assert [value for value, _ in drain(store)] == expected


def test_backlog_from_1970_is_left_to_a_process_that_sends_its_signal(disk_buffer, tmp_path):
    with closing(Store(disk_buffer)) as store:
        read(store, 1)
    for path in tmp_path.glob("buffer/1/*"):
        os.utime(path, (30, 30))

    with closing(Store(disk_buffer, signals=["logs"])) as store:
        store.inherit()
        assert store.waiting("metrics").items == 0
