# SPDX-License-Identifier: Apache-2.0
"""`configure(multiprocess_dir=...)`: one worker exports the metrics of all, as one service."""

from __future__ import annotations

import json
import os
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from heliograph import Telemetry, catalog
from heliograph.events import PROCESS_MEMORY
from heliograph.metrics import Aggregate, from_catalog
from heliograph.metrics._shared.workers import Workers
from heliograph.otel import Bridge, ConfigurationError, configure
from heliograph.otel._delivery.service_totals import ServiceMetricsSource
from heliograph.otel._process.worker_reports import WorkerUpkeep
from tests.support.processes import fork_child, kill_child, wait_for_child
from tests.support.scripted_collector import ScriptedCollector, is_first_zero
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import wait_until

SHOP = Path(__file__).with_name("shop.yaml")
Start = Callable[..., Bridge]


@pytest.fixture
def frequent_elections(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let workers compete for the export every 20 ms instead of every second."""
    monkeypatch.setattr("heliograph.otel._backends.pipeline_metrics._ELECTION_INTERVAL_S", 0.02)


@pytest.fixture
def start(start_export: Start, receiver: ScriptedCollector) -> Start:
    """Export the shop's events to `receiver`."""
    return partial(start_export, receiver, SHOP)


def sell(bridge: Bridge) -> None:
    with bridge._telemetry.span("shop.checkout", {"order": "1"}):
        bridge._telemetry.execute("shop.order.placed", {"count": 2}, {"order": "1"})


def resource(receiver: ScriptedCollector, signal_: str) -> dict[str, str]:
    request = receiver.requests(signal_)[0].request
    [found] = request.resource_metrics if signal_ == "metrics" else request.resource_spans
    return {each.key: each.value.string_value for each in found.resource.attributes}


def orders(receiver: ScriptedCollector) -> list[int]:
    return [
        point.as_int
        for metric in receiver.accepted("metrics")
        if metric.name == "shop.orders" and not is_first_zero(metric)
        for point in metric.sum.data_points
    ]


def test_metrics_use_the_service_resource_and_spans_the_process_resource(
    start: Start, receiver: ScriptedCollector, tmp_path: Path
) -> None:
    bridge = start(service_name="shop", multiprocess_dir=tmp_path)
    sell(bridge)
    assert bridge.flush(WAIT_TIMEOUT_S)

    of_metrics, of_spans = resource(receiver, "metrics"), resource(receiver, "traces")
    written = json.loads((tmp_path / "service.json").read_text())
    assert of_metrics["service.instance.id"] == written["instance"]
    assert of_spans["service.instance.id"] != written["instance"]
    assert of_metrics["service.name"] == of_spans["service.name"] == written["service"] == "shop"
    assert not [name for name in of_metrics if name.startswith("process.")]


@pytest.mark.medium
def test_configured_instance_id_is_preserved(
    start: Start, receiver: ScriptedCollector, tmp_path: Path
) -> None:
    bridge = start(multiprocess_dir=tmp_path, resource_attributes={"service.instance.id": "till-1"})
    sell(bridge)
    assert bridge.flush(WAIT_TIMEOUT_S)

    assert resource(receiver, "metrics")["service.instance.id"] == "till-1"


@contextmanager
def another_worker(task: Callable[[], object]) -> Iterator[Callable[[], None]]:
    """Run `task` in a child that then waits, and yield a function that kills the child."""
    reading, writing = os.pipe()

    def work_and_wait() -> None:
        is_ready = False
        try:
            is_ready = bool(task())
        finally:
            os.write(writing, b"y" if is_ready else b"n")
        signal.pause()

    living = [fork_child(work_and_wait)]

    def kill() -> None:
        while living:
            kill_child(living.pop())

    try:
        assert os.read(reading, 1) == b"y"
        yield kill
    finally:
        kill()
        os.close(reading)
        os.close(writing)


@pytest.mark.medium
@pytest.mark.usefixtures("frequent_elections")
def test_killed_leader_is_replaced_immediately(
    start: Start, receiver: ScriptedCollector, tmp_path: Path
) -> None:
    with another_worker(lambda: Workers(tmp_path, "shop").exports()) as kill:
        bridge = start(service_name="shop", multiprocess_dir=tmp_path)
        sell(bridge)
        before = orders(receiver)
        kill()
        receiver.wait_until(lambda: bool(orders(receiver)))

    assert (before, orders(receiver)[0]) == ([], 2)


@pytest.mark.medium
@pytest.mark.usefixtures("frequent_elections")
def test_only_one_worker_exports_per_interval(
    start: Start, receiver: ScriptedCollector, tmp_path: Path
) -> None:
    telemetry, rounds = Telemetry(), threading.Semaphore(0)
    telemetry.attach("rounds", PROCESS_MEMORY.name, lambda *_: rounds.release())
    with another_worker(lambda: Workers(tmp_path, "shop").exports()) as kill:
        sell(
            start(
                multiprocess_dir=tmp_path,
                service_name="shop",
                telemetry=telemetry,
                metric_interval=0.1,
            )
        )
        for _ in range(3):
            assert rounds.acquire(timeout=WAIT_TIMEOUT_S)
        meanwhile = orders(receiver)
        kill()
        receiver.wait_until(lambda: len(orders(receiver)) > 3)

    assert (meanwhile, set(orders(receiver))) == ([], {2})


@pytest.mark.thorough
@pytest.mark.usefixtures("frequent_elections")
def test_worker_takes_over_when_a_preloading_master_dies(
    start: Start, receiver: ScriptedCollector, tmp_path: Path
) -> None:
    reading, writing = os.pipe()

    def master() -> bool:  # pragma: no cover - runs in a child
        bridge = start(service_name="shop", multiprocess_dir=tmp_path)
        sell(bridge)
        ticker: Any = bridge._backend._ticker
        wait_until(lambda: ticker._task._leader_pid)  # it exports once it has become the leader
        assert bridge.flush(WAIT_TIMEOUT_S)
        worker = os.fork()
        if not worker:
            signal.pause()
        os.write(writing, f"{worker}".encode())
        return True

    with another_worker(master) as kill:
        worker = int(os.read(reading, 20))
        try:
            known = len(orders(receiver))
            kill()
            receiver.wait_until(lambda: len(orders(receiver)) > known)
        finally:
            os.kill(worker, signal.SIGKILL)
            os.close(reading)
            os.close(writing)

    assert set(orders(receiver)) == {2}


@pytest.mark.medium
@pytest.mark.usefixtures("frequent_elections")
def test_directory_is_created_by_workers_and_not_by_the_master(
    start: Start, tmp_path: Path
) -> None:
    """The master may run as another user, such as root."""
    directory = tmp_path / "metrics"
    bridge = start(service_name="shop", multiprocess_dir=directory)
    ticker: Any = bridge._backend._ticker
    ticker._task()
    assert bridge.flush(WAIT_TIMEOUT_S)
    assert not directory.exists()

    with another_worker(lambda: True):
        wait_until((directory / "0.cells").exists)


@pytest.mark.medium
def test_worker_without_an_endpoint_does_not_become_leader(tmp_path: Path) -> None:
    options: Any = {"catalogs": SHOP, "telemetry": Telemetry(), "multiprocess_dir": tmp_path}
    with configure("none", service_name="shop", **options) as bridge:
        sell(bridge)
        ticker: Any = bridge._backend._ticker
        ticker._task()
        assert bridge.flush(WAIT_TIMEOUT_S)
        with another_worker(lambda: Workers(tmp_path, "shop").exports()):
            pass


@pytest.mark.medium
def test_only_the_senders_thread_ends_its_turn(start, tmp_path, monkeypatch):
    threads = set()
    finish = ServiceMetricsSource.finish

    def note_thread_and_finish(source):
        threads.add(threading.current_thread())
        finish(source)

    monkeypatch.setattr(ServiceMetricsSource, "finish", note_thread_and_finish)
    bridge = start(multiprocess_dir=tmp_path)
    sell(bridge)
    bridge.shutdown()

    assert len(threads) == 1
    assert threading.current_thread() not in threads


@pytest.mark.medium
def test_follower_exports_on_flush_and_shutdown(
    start: Start, receiver: ScriptedCollector, tmp_path: Path
) -> None:
    with another_worker(lambda: Workers(tmp_path, "shop").exports()):
        bridge = start(service_name="shop", multiprocess_dir=tmp_path)
        sell(bridge)
        assert bridge.flush(WAIT_TIMEOUT_S)
        flushed = orders(receiver)
        sell(bridge)
        assert bridge.shutdown(WAIT_TIMEOUT_S)

    assert (flushed, orders(receiver)) == ([2], [2, 4])


@pytest.mark.medium
def test_flush_waits_while_another_worker_exports(
    start: Start, receiver: ScriptedCollector, tmp_path: Path
) -> None:
    with another_worker(lambda: Workers(tmp_path, "shop").take_turn(0)) as kill:
        bridge = start(service_name="shop", multiprocess_dir=tmp_path)
        sell(bridge)
        assert bridge.flush(0.2).status == "timed out"
        assert orders(receiver) == []
        kill()
        assert bridge.flush(WAIT_TIMEOUT_S)

    assert set(orders(receiver)) == {2}


@pytest.mark.medium
def test_totals_are_monotonic_across_exporting_workers(
    start: Start, receiver: ScriptedCollector, tmp_path: Path
) -> None:
    bridge = start(service_name="shop", multiprocess_dir=tmp_path)

    def work() -> None:  # pragma: no cover - runs in a child
        for _ in range(10):
            sell(bridge)
            assert bridge.flush(WAIT_TIMEOUT_S)
        assert bridge.shutdown(WAIT_TIMEOUT_S)

    children = [fork_child(work) for _ in range(3)]
    assert [wait_for_child(child) for child in children] == [0, 0, 0]
    found = [
        (point.time_unix_nano, point.as_int)
        for metric in receiver.accepted("metrics")
        if metric.name == "shop.orders"
        for point in metric.sum.data_points
    ]

    assert found == sorted(found, key=lambda each: each[0])
    assert found == sorted(found, key=lambda each: each[1])
    assert found[-1][1] == 60


@pytest.mark.medium
def test_unusable_directory_falls_back_to_process_metrics(
    start: Start, receiver: ScriptedCollector, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    (tmp_path / "file").touch()
    bridge = start(multiprocess_dir=tmp_path / "file")
    sell(bridge)
    assert bridge.flush(WAIT_TIMEOUT_S)

    assert set(orders(receiver)) == {2}
    assert resource(receiver, "metrics") == resource(receiver, "traces")
    assert "use a directory that the service's user can write to" in caplog.text


def test_environment_variable_selects_the_directory(
    start: Start, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Metrics are aggregated even if they are only scraped and not exported."""
    monkeypatch.setenv("HELIOGRAPH_MULTIPROCESS_DIR", str(tmp_path / "metrics"))
    bridge = start(signals=["traces"])
    sell(bridge)

    aggregate = bridge._parts.aggregate
    assert aggregate is not None
    assert [metric.points[0].value for metric in aggregate.collect()] == [2]
    assert (tmp_path / "metrics" / "0.cells").exists()


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (
            {"multiprocess_dir": ""},
            "multiprocess_dir is ''; specify a directory, such as '/run/shop'",
        ),
        (
            {"multiprocess_dir": 3},
            "multiprocess_dir is 3; specify a directory, such as '/run/shop'",
        ),
        (
            {"multiprocess_dir": "/run/shop", "temporality": "delta"},
            "multiprocess_dir requires cumulative temporality, but delta temporality is selected;",
        ),
    ],
)
def test_invalid_workers_settings_are_rejected(options: Any, message: str, start: Start) -> None:
    with pytest.raises(ConfigurationError) as failure:
        start(**options)

    assert message in str(failure.value)


def test_worker_report_measures_the_process(tmp_path: Path) -> None:
    telemetry = Telemetry()
    definitions = [
        each
        for each in from_catalog(catalog.load("heliograph"))
        if each.name.startswith("heliograph.process.")
    ]
    with Aggregate(definitions, telemetry=telemetry, workers=Workers(tmp_path)) as aggregate:
        maintenance_runs = []
        upkeep = WorkerUpkeep(aggregate, telemetry, lambda: maintenance_runs.append(None))
        upkeep()
        upkeep()
        assert len(maintenance_runs) == 2
        found = {metric.name: metric.points[0].value for metric in aggregate.collect()}

    assert found.keys() == {"heliograph.process.memory.usage", "heliograph.process.cpu.time"}
    assert found["heliograph.process.memory.usage"] > 1_000_000
    assert 0 < found["heliograph.process.cpu.time"] < 3600
