# SPDX-License-Identifier: Apache-2.0
"""Process measurements, and how unsupported ones are skipped."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import gc
import mmap
import os
import resource
import sys
import threading
from collections.abc import Mapping
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
import trio

from heliograph import Telemetry, process, stream
from heliograph.poller import THREAD_NAME, Poller
from heliograph.process import (
    GarbageCollection,
    LoopLag,
    add_process_measurements,
    files,
    loop_lag,
    memory,
    threads,
)
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import wait_until

WITHOUT_LOOP = (
    "heliograph.process.memory",
    "heliograph.process.files",
    "heliograph.process.threads",
    "heliograph.process.gc",
)


@pytest.fixture
def seen(telemetry: Telemetry) -> list[tuple[str, Mapping[str, Any], Mapping[str, Any]]]:
    executed: list[tuple[str, Mapping[str, Any], Mapping[str, Any]]] = []
    telemetry.observe(lambda *event: executed.append(event))
    return executed


@pytest.mark.medium
def test_memory_grows_with_an_allocation() -> None:
    before = memory()["rss"]
    # Unlike malloc, a new mapping can't reuse resident memory that earlier tests have freed.
    with mmap.mmap(-1, 64 * 2**20) as held:
        for _ in range(64):
            held.write(b"x" * 2**20)
        assert memory()["rss"] - before > 32 * 2**20


def test_memory_falls_back_to_the_peak_without_proc(monkeypatch: pytest.MonkeyPatch) -> None:
    now = memory()["rss"]
    monkeypatch.setattr(process, "_STATM", Path("/nonexistent/statm"))
    # Linux accounts for the two values slightly differently.
    assert memory()["rss"] > 0.9 * now


@pytest.mark.parametrize(
    ("platform", "unit"), [("darwin", 1), ("linux", 1024), ("freebsd14", 1024)]
)
def test_maxrss_unit_depends_on_the_platform(platform: str, unit: int) -> None:
    assert process._maxrss_unit(platform) == unit


def test_files_reports_open_descriptors_and_the_limit(tmp_path: Path) -> None:
    def counts_two_files() -> bool:
        before = files()
        with (tmp_path / "one").open("w"), (tmp_path / "two").open("w"):
            during = files()
        return during["open"] == before["open"] + 2 and files() == before

    wait_until(counts_two_files)  # a thread of an earlier test may open or close a file meanwhile
    assert files()["limit"] == resource.getrlimit(resource.RLIMIT_NOFILE)[0]


def test_files_omits_an_infinite_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    monkeypatch.setattr(resource, "RLIM_INFINITY", limit)
    assert files().keys() == {"open"}


def test_files_falls_back_to_dev_fd_without_proc(monkeypatch: pytest.MonkeyPatch) -> None:
    def fallback_agrees() -> bool:
        before = files()
        with monkeypatch.context() as patch:
            patch.setattr(process, "_FD_DIRECTORIES", (Path("/nonexistent"), Path("/dev/fd")))
            return files() == before

    wait_until(fallback_agrees)  # a thread of an earlier test may open or close a file meanwhile


def test_threads_excludes_the_pollers_measurement_threads(monkeypatch: pytest.MonkeyPatch) -> None:
    # Hide the threads of earlier tests, such as Trio's idle workers, which may exit at any time.
    enumerate_all = threading.enumerate
    earlier = set(enumerate_all())
    monkeypatch.setattr(threading, "enumerate", lambda: list(set(enumerate_all()) - earlier))
    release = threading.Event()
    before = threads()["count"]
    started = [
        threading.Thread(target=release.wait, name=name)
        for name in ("worker", THREAD_NAME, f"{THREAD_NAME}:a.b")
    ]
    for thread in started:
        thread.start()
    assert threads()["count"] == before + 2
    release.set()
    for thread in started:
        thread.join()
    assert threads()["count"] == before


@pytest.mark.thorough
def test_garbage_collection_counts_from_the_start_and_then_from_the_previous_call() -> None:
    measure = GarbageCollection()
    gc.disable()
    try:
        totals = gc.get_stats()
        first = measure()
        for _ in range(3):
            cycle: list[Any] = []
            cycle.append(cycle)
            del cycle
            gc.collect()
        second = measure()
        third = measure()
    finally:
        gc.enable()
    assert [metadata["generation"] for _, metadata in first] == [0, 1, 2]
    counts = ("collections", "collected", "uncollectable")
    assert [dict(measurements) for measurements, _ in first] == [
        {name: total[name] for name in counts} for total in totals
    ]
    assert second[2][0]["collections"] == 3
    assert second[2][0]["collected"] >= 3
    assert second[0][0] == {"collections": 0, "collected": 0, "uncollectable": 0}
    assert {measurements["collections"] for measurements, _ in third} == {0}


def test_loop_lag_is_the_lateness_of_a_timer() -> None:
    async def main() -> tuple[int, int]:
        free = (await loop_lag())["latency"]
        measuring = asyncio.ensure_future(loop_lag())
        await asyncio.sleep(0)
        threading.Event().wait(0.06)  # blocks the loop
        return free, (await measuring)["latency"]

    free, blocked = asyncio.run(main())
    assert free >= 0
    assert blocked > 40_000_000


def test_asyncio_lag_is_measured_from_another_thread() -> None:
    async def main() -> int:
        loop: Any = asyncio.get_running_loop()
        scheduled, call = threading.Event(), loop.call_soon_threadsafe
        loop.call_soon_threadsafe = lambda *args, **kwargs: (scheduled.set(), call(*args, **kwargs))
        measuring = loop.run_in_executor(None, LoopLag(loop))
        scheduled.wait()
        threading.Event().wait(0.05)
        return (await measuring)["latency"]

    assert asyncio.run(main()) > 10_000_000


def test_trio_lag_is_measured_from_another_thread() -> None:
    async def main() -> int:
        lag = LoopLag(trio.lowlevel.current_trio_token())
        return (await trio.to_thread.run_sync(lag))["latency"]

    assert trio.run(main) >= 0


def test_lag_of_a_closed_loop_raises() -> None:
    loop = asyncio.new_event_loop()
    loop.close()
    with pytest.raises(RuntimeError, match="closed"):
        LoopLag(loop)()


def test_lag_of_an_unresponsive_loop_times_out(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(process, "_LAG_TIMEOUT_S", 0.01)
    loop = asyncio.new_event_loop()
    with pytest.raises(TimeoutError, match=r"not run a callback for 0\.01 s"):
        LoopLag(loop)()
    loop.close()


def test_loop_lag_rejects_a_non_loop() -> None:
    with pytest.raises(TypeError, match="neither an asyncio event loop nor a Trio token"):
        LoopLag("loop")


class TestAdding:
    def test_all_measurements_are_added_in_asyncio(
        self, telemetry: Telemetry, seen: list[tuple[str, Any, Any]]
    ) -> None:
        poller = Poller(telemetry=telemetry)

        async def main() -> Mapping[str, str]:
            assert add_process_measurements(poller, period=30) == (
                *WITHOUT_LOOP,
                "heliograph.process.loop_lag",
            )
            return await poller.poll_async()

        assert set(asyncio.run(main()).values()) == {"ok"}
        assert {info.period for info in poller.measurements()} == {30}
        executed = [event for event, _, _ in seen if event.startswith("heliograph.process.")]
        assert sorted(executed) == sorted(
            [*WITHOUT_LOOP, *["heliograph.process.gc"] * 2, "heliograph.process.loop_lag"]
        )

    def test_loop_lag_is_added_in_trio(self, telemetry: Telemetry) -> None:
        poller = Poller(telemetry=telemetry)

        async def main() -> Mapping[str, str]:
            add_process_measurements(poller)
            return await trio.to_thread.run_sync(poller.poll)

        assert trio.run(main)["heliograph.process.loop_lag"] == "ok"

    def test_measurements_are_added_without_trio_imported(
        self, telemetry: Telemetry, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.delitem(sys.modules, "trio")
        assert add_process_measurements(Poller(telemetry=telemetry)) == WITHOUT_LOOP

    def test_loop_lag_is_skipped_and_logged_without_a_loop(
        self, telemetry: Telemetry, caplog: pytest.LogCaptureFixture
    ) -> None:
        poller = Poller(telemetry=telemetry)
        with caplog.at_level("INFO", logger="heliograph"):
            assert add_process_measurements(poller) == WITHOUT_LOOP
        assert caplog.messages == [
            "heliograph.process.loop_lag is not measured: no event loop is running here"
        ]
        assert set(poller.poll().values()) == {"ok"}

    def test_unsupported_measurements_are_skipped_and_logged(
        self,
        telemetry: Telemetry,
        caplog: pytest.LogCaptureFixture,
        monkeypatch: pytest.MonkeyPatch,
    ) -> None:
        monkeypatch.setattr(process, "_FD_DIRECTORIES", (Path("/nonexistent"),))
        poller = Poller(telemetry=telemetry)
        with caplog.at_level("INFO", logger="heliograph"):
            assert add_process_measurements(poller) == (WITHOUT_LOOP[0], *WITHOUT_LOOP[2:])
        assert caplog.messages[0].startswith("heliograph.process.files is not measured")

    def test_files_error_names_the_missing_directories(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr(
            process, "_FD_DIRECTORIES", (Path("/nonexistent/a"), Path("/nonexistent/b"))
        )
        with pytest.raises(OSError, match="any of /nonexistent/a, /nonexistent/b"):
            files()

    def test_loop_can_be_passed_explicitly(self, telemetry: Telemetry) -> None:
        loop = asyncio.new_event_loop()
        poller = Poller(telemetry=telemetry)
        assert "heliograph.process.loop_lag" in add_process_measurements(poller, loop=loop)
        loop.close()


def test_memory_agrees_with_the_kernel() -> None:
    status = Path("/proc/self/status")
    if not status.exists():
        pytest.skip("there is no /proc here")
    (line,) = [line for line in status.read_text().splitlines() if line.startswith("VmRSS")]
    assert memory()["rss"] == pytest.approx(int(line.split()[1]) * 1024, rel=0.2)
    assert os.sysconf("SC_PAGE_SIZE") > 0


def fail_with_too_many_open_files(_path: Path) -> None:
    raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))


def test_files_reports_the_limit_when_no_descriptor_is_left(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    with monkeypatch.context() as patch:
        patch.setattr(Path, "iterdir", fail_with_too_many_open_files)
        measurements = files()

    assert measurements == {"open": limit, "limit": limit}


def test_memory_does_not_report_the_peak_when_no_descriptor_is_left(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(Path, "read_bytes", fail_with_too_many_open_files)
        with pytest.raises(OSError, match="open files"):
            memory()


@pytest.mark.parametrize("period", [0.02, 0.35], ids=["many runs due", "run due near its end"])
@pytest.mark.parametrize("in_thread", [False, True], ids=["async with", "with"])
def test_loop_lag_reports_a_stall_that_is_longer_than_the_period(
    telemetry: Telemetry, in_thread: bool, period: float
) -> None:
    async def measure_stall() -> None:
        poller = Poller(period=period, jitter=0, telemetry=telemetry)
        add_process_measurements(poller)
        async with contextlib.AsyncExitStack() as stack:
            lags = await stack.enter_async_context(
                stream.events("heliograph.process.loop_lag", telemetry=telemetry)
            )
            if in_thread:
                poller.start()
                stack.push_async_callback(asyncio.to_thread, poller.stop)
            else:
                await stack.enter_async_context(poller)
            await anext(lags)
            threading.Event().wait(0.4)  # blocks the loop
            async with asyncio.timeout(WAIT_TIMEOUT_S):
                while (await anext(lags)).measurements["latency"] < 250_000_000:
                    pass

    asyncio.run(measure_stall())


def test_loop_lag_timer_stops_with_the_poller(telemetry: Telemetry) -> None:
    async def count_timers_after_stopping() -> int:
        poller = Poller(period=0.02, telemetry=telemetry)
        add_process_measurements(poller)
        lags = stream.events("heliograph.process.loop_lag", telemetry=telemetry)
        async with lags, poller:
            await anext(lags)
        loop = asyncio.get_running_loop()
        with mock.patch.object(loop, "call_later", wraps=loop.call_later) as call_later:
            await asyncio.sleep(2 * process._LAG_CHECK_INTERVAL_S)
        return call_later.call_count

    assert asyncio.run(count_timers_after_stopping()) == 1  # the timer of `sleep`
