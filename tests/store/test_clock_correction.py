# SPDX-License-Identifier: Apache-2.0
"""Clocks that are set late: what was read before has the right time in the end."""

from __future__ import annotations

import gzip
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsServiceRequest
from opentelemetry.proto.collector.metrics.v1.metrics_service_pb2 import (
    ExportMetricsServiceRequest,
)
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

from heliograph.store import Keep, Store
from heliograph.store import clock_correction as clock
from heliograph.store.inspection import requests
from tests.store.test_journal import FRAME, head, item, points

YEAR = 365 * 86400 * 10**9


class Clock:
    """A clock that is behind until it is set."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.behind = 50 * YEAR
        right = time.time_ns
        monkeypatch.setattr(time, "time_ns", lambda: right() - self.behind)
        monkeypatch.setattr(clock, "_is_synchronized", lambda: self.behind == 0)


@pytest.fixture
def clock_offset(monkeypatch: pytest.MonkeyPatch) -> Clock:
    return Clock(monkeypatch)


@pytest.fixture
def keep(tmp_path: Path) -> Keep:
    return Keep(tmp_path / "kept", batch=60, journal=tmp_path / "memory")


def read(store: Store, *numbers: int) -> None:
    """Readings of now, by the clock."""
    series = store.journal.series(FRAME, head("pump"))
    for number in numbers:
        store.journal.add(series, item(time.time_ns(), number))


def drain(store: Store) -> Iterator[tuple[int, float]]:
    for live in (True, False):
        while (next_ := store.next("metrics", live=live)) is not None:
            entry, request = next_
            store.done("metrics", entry, entry.items)
            for _, at, value in points(gzip.decompress(request)):
                yield int(value), at


@pytest.mark.parametrize("killed", [False, True])
@pytest.mark.parametrize("behind", [50 * YEAR, 3600 * 10**9])
def test_readings_from_before_the_clock_was_set_get_their_time(
    behind: int, killed: bool, keep: Keep, clock_offset: Clock, caplog: Any
) -> None:
    began, clock_offset.behind = time.time_ns() + clock_offset.behind, behind
    store = Store(keep)
    read(store, 1)
    store.commit()
    read(store, 2)  # is in no request yet when the clock is set
    clock_offset.behind = 0
    read(store, 3)
    store.commit()
    read(store, 4)
    store.commit()
    if killed:
        store.places.claim.release()
        store = Store(keep)
    exported = [points(each) for each in requests(keep.folder, "metrics", keep.journal)]
    found = dict(drain(store))
    store.close()

    assert sorted(found) == [1, 2, 3, 4]
    assert all(began <= each <= time.time_ns() for each in found.values())
    assert {at for each in exported for _, at, _ in each} == set(found.values())
    assert "The clock was set. The timestamps of buffered data are corrected." in caplog.messages


def test_data_is_held_back_while_the_clock_says_1970(keep: Keep, clock_offset: Clock) -> None:
    store = Store(keep)
    nudged: list[None] = []
    store.on_put("metrics", lambda: nudged.append(None))
    read(store, 1)
    store.commit()
    assert store.next("metrics", live=True) is None
    assert str(store.problem).startswith("the system clock reads 19")
    assert nudged == [None]

    clock_offset.behind = 0
    store.commit()

    assert nudged == [None, None]
    assert store.problem is None
    assert [value for value, _ in drain(store)] == [1]
    store.close()


def test_times_that_nothing_can_correct_are_reported(
    keep: Keep, clock_offset: Clock, monkeypatch: pytest.MonkeyPatch, caplog: Any
) -> None:
    store = Store(keep)
    read(store, 1)
    store.close()
    monkeypatch.setattr(clock, "BOOT_ID", b"the next")
    clock_offset.behind = 0

    store = Store(keep)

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
