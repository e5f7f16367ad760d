# SPDX-License-Identifier: Apache-2.0
"""The background writer, which never blocks the application and counts what it drops."""

from __future__ import annotations

import sqlite3
import uuid
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from opentelemetry.sdk.trace import TracerProvider

from heliograph import Telemetry, otel
from heliograph.catalog import Catalog, load_text
from heliograph.web._history import History, Series, recorder
from heliograph.web._history.recorder import Recorder
from heliograph.web._page import live_page as live
from heliograph.web._page.settings import Page
from heliograph.web._routes import WebRequest
from tests.support.history_samples import build_log, build_span, build_worker
from tests.support.ports import free_port
from tests.support.processes import run_in_child
from tests.support.threads import run_concurrently
from tests.support.waiting import wait_until

LIMITS = {"traces": 100, "kept": 100, "logs": 100, "series": 0}
CATALOG = """
catalog: shop
version: 1.0.0
brief: A shop
fields:
  order: {type: int, brief: The order, attribute: shop.order}
spans:
  shop.buy: {brief: An order is placed, start: {metadata: [order]}}
"""


@pytest.fixture(autouse=True)
def short_write_interval(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(recorder, "_WRITE_INTERVAL_S", 0.02)


@pytest.fixture
def recording(history: History) -> Iterator[Recorder]:
    instance = Recorder(history)
    yield instance
    instance.close()


@pytest.fixture
def buy() -> Iterator[Callable[[int], None]]:
    """Yield a function that emits a span, whose collector is unreachable."""
    telemetry = Telemetry()
    catalog = Catalog([load_text(CATALOG, "shop.yaml")])
    bridge = otel.configure(
        f"http://127.0.0.1:{free_port()}",
        catalogs=catalog,
        telemetry=telemetry,
        queue_size=1,
        batch_size=1,
    )

    def buy(order: int) -> None:
        with telemetry.span("shop.buy", {"order": order}):
            pass

    with bridge:
        yield buy


def traces(history: History) -> list[dict[str, Any]]:
    summaries: list[dict[str, Any]] = history.latest(0, LIMITS)["traces"]
    return summaries


@pytest.mark.medium
def test_spans_are_recorded_while_the_export_queue_is_full(
    history: History, recording: Recorder, buy: Callable[[int], None]
) -> None:
    for order in range(20):
        buy(order)
    wait_until(lambda: len(traces(history)) == 20)
    assert {trace["name"] for trace in traces(history)} == {"shop.buy"}


@pytest.mark.medium
def test_locked_database_never_blocks_and_drops_are_counted(
    history: History,
    recording: Recorder,
    buy: Callable[[int], None],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    buy(1)
    wait_until(lambda: traces(history))
    monkeypatch.setattr(recorder, "_MAX_QUEUE_SIZE", 10)
    connection = sqlite3.connect(history.file, isolation_level=None)
    connection.execute("BEGIN IMMEDIATE")
    buy(2)
    wait_until(lambda: not recording._items)  # the writer is now waiting for the lock
    for order in range(30):
        buy(order)  # returns even though the writer is blocked
    connection.execute("COMMIT")
    connection.close()

    monkeypatch.setattr(recorder, "_MAX_QUEUE_SIZE", 1000)
    buy(3)
    wait_until(lambda: history.latest(0, LIMITS)["workers"][0]["dropped"] == 20)


def test_corrupt_database_is_recreated(
    history: History,
    buy: Callable[[int], None],
    caplog: pytest.LogCaptureFixture,
) -> None:
    history.file.write_bytes(b"no database" * 1000)
    recording = Recorder(history)
    buy(1)
    wait_until(lambda: "The live page is missing data" in caplog.text)
    buy(2)

    def is_recreated() -> bool:
        with suppress(sqlite3.DatabaseError):  # until the corrupt file is deleted
            return history.file.exists() and bool(traces(history))
        return False

    wait_until(is_recreated)
    recording.close()


@pytest.mark.medium
def test_close_writes_the_final_batch(
    history: History, buy: Callable[[int], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(recorder, "_WRITE_INTERVAL_S", 3600)
    recording = Recorder(history)
    buy(1)
    recording.close()
    assert len(traces(history)) == 1
    assert history.latest(0, LIMITS)["workers"][0]["ended"] == 1
    buy(2)
    assert not recording._items


@pytest.mark.medium
def test_ignored_traces_stay_bounded_under_concurrency(
    recording: Recorder, frequent_thread_switches: None
) -> None:
    def ignore_traces() -> None:
        for _ in range(2_000):
            recording.ignore(uuid.uuid4().int)

    run_concurrently(ignore_traces, ignore_traces, ignore_traces, ignore_traces)
    assert len(recording._ignored) == recorder._MAX_IGNORED_TRACES


@pytest.mark.medium
def test_forked_child_records_its_own_spans(
    history: History, recording: Recorder, buy: Callable[[int], None]
) -> None:
    buy(1)
    wait_until(lambda: traces(history))

    def buy_in_child() -> None:
        buy(2)
        wait_until(lambda: len(traces(history)) == 2)

    assert run_in_child(buy_in_child) == 0
    buy(3)
    wait_until(lambda: len(traces(history)) == 3)
    assert len({trace["from"] for trace in traces(history)}) == 2


@pytest.mark.medium
def test_undeclared_spans_are_recorded(history: History, recording: Recorder) -> None:
    telemetry = Telemetry()
    with (
        otel.configure("none", telemetry=telemetry, undeclared="export"),
        telemetry.span("stall.pay", {"order_id": 17}),
    ):
        pass
    (trace,) = wait_until(lambda: traces(history))
    assert trace["name"] == "stall.pay"


@pytest.mark.medium
def test_redirect_to_the_page_is_not_recorded(tmp_path: Path) -> None:
    routes = live.live_page(Page(directory=tmp_path, authenticated=True))
    history, recording = live._recorders[tmp_path.resolve()]
    routes["latest"](WebRequest("GET", "/latest", "/telemetry"))
    tracer = TracerProvider(shutdown_on_exit=False).get_tracer("framework")
    for path in ("/telemetry", "/orders"):
        span = tracer.start_span("GET", attributes={"http.target": path, "http.status_code": 307})
        span.end()
        recording.put(span)
    assert [trace["about"] for trace in wait_until(lambda: traces(history))] == ["/orders 307"]


@pytest.mark.medium
def test_second_page_adds_its_fields_and_warns_about_another_threshold(tmp_path, caplog):
    live.live_page(Page(directory=tmp_path, fields=["db.system"]))
    live.live_page(Page(directory=tmp_path, fields=["db.namespace"], slow=5))
    history, _ = live._recorders[tmp_path.resolve()]

    query = build_span("SELECT", attributes={"db.system": "sqlite", "db.namespace": "orders"})
    history.write([("t", query)], [], build_worker())

    assert {choice["name"] for choice in history.choices()} == {"db.system", "db.namespace"}
    assert "Ignoring slow=5" in caplog.text


def record(recording, name, **options):
    span = TracerProvider(shutdown_on_exit=False).get_tracer("shop").start_span(name, **options)
    span.end()
    recording.put(span)


@pytest.mark.medium
@pytest.mark.parametrize("invalid", [{"name": 17}, {"name": "late", "start_time": 2**64}])
def test_invalid_span_is_counted_and_the_rest_of_its_batch_is_stored(
    history, monkeypatch, caplog, invalid
):
    monkeypatch.setattr(recorder, "_WRITE_INTERVAL_S", 3600)
    recording = Recorder(history)
    for _ in range(2):
        record(recording, "valid")
        record(recording, **invalid)
        record(recording, "valid")
    recording.close()

    assert [trace["name"] for trace in traces(history)] == ["valid"] * 4
    (worker,) = history.latest(0, LIMITS)["workers"]
    assert (worker["taken"], worker["dropped"]) == (4, 2)
    assert caplog.text.count("dropped an item") == 1


@pytest.mark.medium
def test_invalid_log_record_and_series_only_affect_themselves(history):
    logs = [build_log(body="a"), build_log(severity=2**64), build_log(body="b")]
    series = [
        Series({"name": name, "from": "1", "attributes": {}, "value": value}, None)
        for name, value in (("invalid", float("nan")), ("valid", 1.0))
    ]
    history.write([("t", build_span("order"))], logs, build_worker(), series)

    latest = history.latest(0, {**LIMITS, "series": 10})
    assert [trace["count"] for trace in latest["traces"]] == [1]
    assert [log["body"] for _, log in latest["logs"]] == ["a", "b"]
    assert [data["name"] for _, data in latest["series"]] == ["valid"]
    assert latest["workers"][0]["dropped"] == 2


def test_lone_surrogates_are_stored_as_escapes(history):
    text = "cake \ud83c"
    raised = {"exception.type": "ValueError", "exception.stacktrace": f"ValueError: {text}"}
    span = build_span("a", name=text, status="error", message=text, events=[(0, text, raised)])
    history.write([("t", span)], [build_log(name=text, trace_id="t")], build_worker())

    trace = history.trace("t")
    assert trace["name"] == trace["spans"][0]["message"] == r"cake \ud83c"
    assert trace["logs"][0]["name"] == r"cake \ud83c"
    assert history.latest(0, LIMITS)["workers"][0]["dropped"] == 0
