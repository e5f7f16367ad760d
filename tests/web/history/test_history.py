# SPDX-License-Identifier: Apache-2.0
"""Writing to the live page's history, and querying, pruning and searching it."""

from __future__ import annotations

import gc
import hashlib
import re
import sqlite3
import threading
import time
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from opentelemetry.instrumentation import dbapi
from opentelemetry.instrumentation.sqlite3 import SQLite3Instrumentor
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from heliograph.otel._auto_instrumentation.statement_spans import trace_sqlite_shortcuts
from heliograph.web._history import History, Series
from heliograph.web._history.database import connected
from heliograph.web._history.packing import expand_outline, outline_spans, pack_spans
from heliograph.web._history.pruning import FAILURE_RETENTION_MS, RETENTION_MS, prune
from tests.support.history_samples import NOW_NS, build_log, build_span, build_worker
from tests.support.timeouts import WAIT_TIMEOUT_S

LIMITS = {"traces": 100, "kept": 100, "logs": 100, "series": 100}


def set_clock(monkeypatch: pytest.MonkeyPatch, milliseconds: int) -> None:
    monkeypatch.setattr(time, "time_ns", lambda: milliseconds * 1_000_000)


def trace_names(history: History, section: str = "traces") -> list[str]:
    return [summary["name"] for summary in history.latest(0, LIMITS)[section]]


def test_spans_from_two_workers_form_one_trace(history: History) -> None:
    inner = build_span("b", "a", name="charge", sender="pay:2", start=NOW_NS + 100, status="error")
    history.write(
        [("t1", inner)], [build_log(trace_id="t1", span_id="b", body="no money")], build_worker("2")
    )
    history.write(
        [("t1", build_span("a", name="order", end=NOW_NS + 5_000_000))], [], build_worker("1")
    )

    (listed,) = history.latest(0, LIMITS)["traces"]
    assert (listed["name"], listed["from"], listed["took"]) == ("order", "shop:1", 5_000_000)
    assert (listed["errors"], listed["count"], listed["kept"]) == (1, 2, 1)
    trace = history.trace("t1")
    assert trace is not None
    assert [(span["id"], span["start"]) for span in trace["spans"]] == [("a", 0), ("b", 100)]
    assert trace["logs"][0]["body"] == "no money"
    assert history.trace("t2") is None


def test_span_that_an_exporter_resends_is_counted_once(history: History) -> None:
    sender = build_worker()
    sender.is_local = False
    failed = ("t1", build_span("a", name="order", status="error"))

    history.write([failed], [], sender)
    history.write([failed, ("t1", build_span("b", "a"))], [], sender)

    (listed,) = history.latest(0, LIMITS)["traces"]
    assert (listed["errors"], listed["count"]) == (1, 2)


@pytest.mark.medium
def test_history_queries_create_no_spans(history: History, monkeypatch: pytest.MonkeyPatch) -> None:
    """Such spans would be written too, which would create more of them."""
    provider, exporter = TracerProvider(), InMemorySpanExporter()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    observe = dbapi.get_traced_connection_proxy
    monkeypatch.setattr(dbapi, "get_traced_connection_proxy", observe)  # restores it after the test
    trace_sqlite_shortcuts()
    SQLite3Instrumentor().uninstrument()  # another test may have left it on
    SQLite3Instrumentor().instrument(tracer_provider=provider)
    try:
        history.write(
            [("t1", build_span("a", name="order"))], [build_log(name="one")], build_worker()
        )
        history.prune()
        assert trace_names(history) == ["order"]
        assert not exporter.get_finished_spans()
        with closing(sqlite3.connect(history.file)) as connection:  # as the application would
            connection.execute("SELECT 1")
        assert len(exporter.get_finished_spans()) == 1
    finally:
        SQLite3Instrumentor().uninstrument()


@pytest.mark.medium
def test_latest_only_returns_later_changes(history: History) -> None:
    history.write([("t1", build_span("a", name="first"))], [build_log(name="one")], build_worker())
    seen = history.latest(0, LIMITS)["number"]
    assert history.latest(seen, LIMITS)["traces"] == []

    history.write([("t2", build_span("b", name="second"))], [build_log(name="two")], build_worker())
    update = history.latest(seen, LIMITS)
    assert [item["name"] for item in update["traces"]] == ["second"]
    assert [item["name"] for _, item in update["logs"]] == ["two"]


@pytest.mark.medium
def test_concurrent_writes_are_all_returned(
    history: History, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Polling by change number misses nothing while other workers write."""
    # SQLite's lock is not fair, so one writer may have to wait until all others have finished.
    monkeypatch.setattr("heliograph.web._history.database._BUSY_TIMEOUT_S", WAIT_TIMEOUT_S)

    def write(number: int) -> None:
        for item in range(50):
            history.write([(f"{number}-{item}", build_span("a"))], [], build_worker(str(number)))

    threads = [threading.Thread(target=write, args=(number,)) for number in range(4)]
    seen: set[str] = set()
    last = 0

    def read() -> None:
        nonlocal last
        update = history.latest(last, {**LIMITS, "traces": 1000})
        last = update["number"]
        seen.update(item["id"] for item in update["traces"])

    for thread in threads:
        thread.start()
    while any(thread.is_alive() for thread in threads):
        read()
    read()
    assert len(seen) == 200


def test_summary_has_the_path_status_and_failure(history: History) -> None:
    attributes = {"url.path": "/orders/7", "http.response.status_code": 500}
    raised = {"exception.type": "KeyError", "exception.message": "'customer'"}
    history.write(
        [
            ("t1", build_span("a", attributes=attributes, status="error")),
            ("t1", build_span("b", "a", status="error", events=[(NOW_NS, "exception", raised)])),
            ("t2", build_span("c", status="error", message="gone")),
            ("t3", build_span("d")),
            ("t4", build_span("e", attributes={"http.url": "http://shop.test/orders/8?x=1"})),
        ],
        [],
        build_worker(),
    )
    summaries = {summary["id"]: summary for summary in history.latest(0, LIMITS)["traces"]}
    assert summaries["t1"]["about"] == "/orders/7 500"
    assert summaries["t1"]["failure"] == "KeyError: 'customer'"
    assert summaries["t2"]["failure"] == "gone"
    assert (summaries["t3"]["about"], summaries["t3"]["failure"]) == ("", "")
    assert summaries["t4"]["about"] == "/orders/8?x=1"


def test_trace_logs_are_sorted_by_time(history: History) -> None:
    records = [
        build_log(trace_id="t1", body=entry, time=NOW_NS + offset_ms * 10**6)
        for entry, offset_ms in (("b", 2), ("a", 1))
    ]
    history.write([("t1", build_span("a"))], records, build_worker())
    trace = history.trace("t1")
    assert trace is not None
    assert [entry["body"] for entry in trace["logs"]] == ["a", "b"]


def test_failures_that_only_differ_in_numbers_are_grouped(history: History) -> None:
    failed = [
        (f"t{n}", build_span("a", name="order", status="error", message=f"order {n} is gone"))
        for n in range(3)
    ]
    slow = ("t8", build_span("a", name="report", end=NOW_NS + 3 * 10**9))
    history.write([*failed, slow, ("t9", build_span("a", name="usual"))], [], build_worker())
    overview = history.latest(0, LIMITS)["overview"]
    ((_, count, failed_count),) = overview["minutes"]
    assert (count, failed_count) == (5, 3)
    first, second = overview["troubles"]
    assert (first["name"], first["count"], first["failed"]) == ("order", 3, True)
    assert first["failure"].startswith("order ")
    assert (second["name"], second["took"], second["failed"]) == ("report", 3 * 10**9, False)


@pytest.mark.medium
def test_failure_text_is_independent_of_span_order(history: History) -> None:
    def raised(**more: str) -> dict[str, Any]:
        about = {"exception.type": "KeyError", **more}
        return {"status": "error", "events": [(NOW_NS, "exception", about)]}

    inner = build_span("b", "a", **raised())
    path = {"url.path": "/orders/7"}
    outer = build_span("a", attributes=path, **raised(**{"exception.message": "'customer'"}))
    history.write([("t1", inner)], [], build_worker())
    history.write([("t1", outer)], [], build_worker())
    history.write([("t2", outer), ("t2", inner)], [], build_worker())
    (line,) = history.latest(0, LIMITS)["overview"]["troubles"]
    assert (line["count"], line["failure"]) == (2, "KeyError: 'customer'")
    # The details repeat the summary, because the request may no longer be listed.
    trace = history.trace("t1")
    assert trace is not None
    assert (trace["about"], trace["failure"]) == ("/orders/7", "KeyError: 'customer'")


@pytest.mark.medium
def test_common_values_of_old_failures_are_found(history: History) -> None:
    def failed(number: int, tenant: str, message: str) -> tuple[str, dict[str, Any]]:
        options = {"status": "error", "message": message, "attributes": {"tenant": tenant}}
        return f"t{number}", build_span("a", name="GET", **options)

    history.write([failed(n, "nordwind", "gone") for n in range(5)], [], build_worker())
    history.write([failed(n, "other", "late") for n in range(5, 200)], [], build_worker())
    history.write(
        [(f"t{n}", build_span("a", name="GET")) for n in range(200, 210)], [], build_worker()
    )
    (common,) = history.in_common("t3")
    assert (common["value"], common["failed"], common["all_failed"]) == ("nordwind", 5, 5)


@pytest.mark.medium
def test_routes_report_failures_and_slowest_request(history: History) -> None:
    successful = [
        (f"t{n}", build_span("a", name="GET /", end=NOW_NS + n * 10**6)) for n in range(1, 101)
    ]
    failed = ("t0", build_span("a", name="POST /", status="error"))
    history.write([*successful, failed], [], build_worker())
    first, second = history.routes()
    assert (first["name"], first["count"], first["failed"]) == ("GET /", 100, 0)
    assert (first["under"], first["slowest"]) == (95 * 10**6, "t100")
    assert (second["name"], second["failed"], second["under"]) == ("POST /", 1, 10**6)


@pytest.mark.medium
def test_common_values_of_failed_requests_are_reported(history: History) -> None:
    def request(number: int, tenant: str, **options: Any) -> tuple[str, dict[str, Any]]:
        attributes = {"shop.tenant": tenant, "url.path": f"/orders/{number}", "http.route": "/o"}
        attributes |= {"http.response.status_code": 500} if options else {}
        return f"t{number}", build_span("a", name="GET", attributes=attributes, **options)

    failure = {"status": "error", "message": "order 7 is gone"}
    history.write(
        [
            *(request(n, "nordwind", **failure) for n in range(9)),
            request(9, "other", **failure),
            *(request(n, "nordwind" if n < 12 else "other") for n in range(10, 30)),
        ],
        [],
        build_worker(),
    )
    assert history.in_common("t3") == [
        {
            "name": "shop.tenant",
            "value": "nordwind",
            "failed": 9,
            "all_failed": 10,
            "others": 2,
            "all_others": 20,
        }
    ]
    assert history.in_common("no such trace") == []


# -- Retention -------------------------------------------------------------------------------------


@pytest.mark.medium
def test_failed_and_slow_traces_are_retained_longer(
    history: History, monkeypatch: pytest.MonkeyPatch
) -> None:
    begin = NOW_NS // 1_000_000
    set_clock(monkeypatch, begin)
    history.write(
        [
            ("t1", build_span("a", name="usual")),
            ("t2", build_span("b", name="failed", status="error")),
            ("t3", build_span("c", name="slow", end=NOW_NS + 2 * 10**9)),
        ],
        [build_log(name="usual", trace_id="t1"), build_log(name="of the failed", trace_id="t2")],
        build_worker(),
    )
    set_clock(monkeypatch, begin + RETENTION_MS + 1)
    history.prune()
    assert sorted(trace_names(history)) == ["failed", "slow"]
    assert [log["name"] for _, log in history.latest(0, LIMITS)["logs"]] == ["of the failed"]
    assert history.trace("t1") is None

    set_clock(monkeypatch, begin + FAILURE_RETENTION_MS + 1)
    history.prune()
    assert trace_names(history) == []
    assert history.latest(0, LIMITS)["logs"] == []


@pytest.mark.thorough
def test_database_stays_within_its_size_limit(tmp_path: Path) -> None:
    """The oldest traces are evicted first, and failed ones last."""
    history = History(tmp_path / "page.sqlite", size=2**20)
    noise = {str(number): f"{number * 7919:050}" for number in range(20)}
    history.write([("t", build_span("a", name="failed", status="error"))], [], build_worker())
    for batch in range(60):
        spans = [(f"{batch}-{n}", build_span(f"{batch}-{n}", attributes=noise)) for n in range(40)]
        history.write(spans, [build_log(body="x" * 300) for _ in range(40)], build_worker())
        history.prune()
        assert (tmp_path / "page.sqlite").stat().st_size <= 2**20

    stored = trace_names(history)
    assert "59-39" in stored
    assert "0-0" not in stored
    assert trace_names(history, "kept") == ["failed"]


@pytest.mark.medium
def test_batch_larger_than_the_database_is_rejected(tmp_path: Path) -> None:
    history = History(tmp_path / "page.sqlite", size=2**20)
    logs = [build_log(body=f"{number}" * 80) for number in range(9000)]
    with pytest.raises(sqlite3.OperationalError, match="full"):
        history.write([], logs, build_worker())
    history.write([("t", build_span("a"))], [], build_worker())
    assert trace_names(history) == ["a"]


@pytest.mark.medium
def test_workers_take_turns_pruning(history: History, monkeypatch: pytest.MonkeyPatch) -> None:
    begin = NOW_NS // 1_000_000
    set_clock(monkeypatch, begin)
    history.write([("t1", build_span("a"))], [], build_worker())
    set_clock(monkeypatch, begin + RETENTION_MS - 1000)
    history.prune(every=10)
    set_clock(monkeypatch, begin + RETENTION_MS + 1000)
    history.prune(every=10)
    assert trace_names(history) == ["a"]

    set_clock(monkeypatch, begin + RETENTION_MS + 9001)
    history.prune(every=10)
    assert trace_names(history) == []


# -- Search ----------------------------------------------------------------------------------------


def search_ids(history: History, text: str, **options: Any) -> list[str]:
    return [summary["id"] for summary in history.search(text, **options)["traces"]]


@pytest.mark.medium
def test_search_finds_all_terms_in_any_field(history: History) -> None:
    history.write(
        [
            ("t1", build_span("a", attributes={"order.id": 4711, "customer": "Ångström"})),
            ("t2", build_span("b", attributes={"order.id": 47112, "note": 'he said "no"'})),
            ("t3", build_span("c", name="GET /orders")),
        ],
        [
            build_log(trace_id="t3", body="order 4711 is late"),
            build_log(body="4711, without a trace"),
        ],
        build_worker(),
    )
    assert search_ids(history, "4711") == ["t2", "t1", "t3"]
    assert search_ids(history, "order.id=4711") == ["t1"]
    assert search_ids(history, "ORDER.ID 4711 Ångström") == ["t1"]
    assert search_ids(history, 'said "no"') == ["t2"]
    assert search_ids(history, "4711 late") == ["t3"]
    assert search_ids(history, "status") == []
    logs = history.search("4711")["logs"]
    assert [log["body"] for _, log in logs] == ["4711, without a trace", "order 4711 is late"]


@pytest.mark.medium
def test_short_number_does_not_match_ids_timestamps_or_pids(history: History) -> None:
    """A four-digit order number would otherwise match many traces by chance."""
    trace_id, span_id = f"{4711:032x}", "4711471147114711"
    span = build_span(span_id, "4711", sender="shop:4711", start=4711, end=9422, name="GET")
    record = build_log(time=4711 * 10**6, sender="shop:4711", trace_id=trace_id, span_id=span_id)
    history.write([(trace_id, span)], [record], build_worker())
    assert history.search("4711")["traces"] == history.search("4711")["logs"] == []
    assert search_ids(history, span_id) == [trace_id]
    history.write([("ab" * 16, build_span("a"))], [], build_worker())
    assert search_ids(history, "ab" * 16) == ["ab" * 16]


@pytest.mark.medium
def test_timed_out_search_resumes_from_its_cursor(history: History) -> None:
    spans = [(f"t{number}", build_span("a", attributes={"n": number})) for number in range(700)]
    history.write(spans, [build_log(body="nothing") for _ in range(300)], build_worker())
    seen: list[str] = []
    rest: str | None = ""
    call_count = 0
    while rest is not None:
        part = history.search("n=5", begin=rest, seconds=0.0)
        seen += [summary["id"] for summary in part["traces"]]
        rest, call_count = part["rest"], call_count + 1
    assert seen == ["t5"]
    assert call_count > 2


def test_search_stops_at_its_limit_and_can_be_resumed(history: History) -> None:
    history.write([(f"t{n}", build_span("word")) for n in range(9)], [], build_worker())
    first = history.search("word", most=5)
    assert [summary["id"] for summary in first["traces"]] == ["t8", "t7", "t6", "t5", "t4"]
    rest = history.search("word", begin=first["rest"], most=5, seconds=WAIT_TIMEOUT_S)
    assert [summary["id"] for summary in rest["traces"]] == ["t3", "t2", "t1", "t0"]
    assert rest["rest"] is None


NEWER_SYNTAX = re.compile(
    r"\b(iif|concat|format|unixepoch|string_agg|filter)\s*\(|\breturning\b|\bnulls (first|last)\b"
    r"|\bmaterialized\b|\bstrict\b|\bdistinct from\b|\b(right|full) (outer )?join\b|->",
    re.IGNORECASE,
)
"""Syntax added after SQLite 3.26, the version in Red Hat Enterprise Linux 8."""


@pytest.mark.medium
def test_statements_avoid_syntax_newer_than_sqlite_3_26(
    history: History, monkeypatch: pytest.MonkeyPatch
) -> None:
    statements: list[str] = []
    connect = sqlite3.Connection

    def traced(*args: Any, **options: Any) -> sqlite3.Connection:
        connection = connect(*args, **options)
        connection.set_trace_callback(statements.append)
        return connection

    monkeypatch.setattr(sqlite3, "Connection", traced)
    number = Series({"name": "shop.load", "from": "1", "attributes": {}}, 1.0)
    for _ in range(2):
        history.write(
            [("t1", build_span("a", status="error"))],
            [build_log(body="late")],
            build_worker(),
            [number],
        )
    assert len(history.latest(0, LIMITS)["traces"]) == len(history.metric("shop.load")) == 1
    assert history.search("late")["logs"]
    assert history.trace("t1") is not None
    history.prune()
    with connected(history.file, 1000) as connection:
        prune(connection, NOW_NS // 1_000_000, 1)  # a limit of one page evicts everything
    assert history.latest(0, LIMITS)["traces"] == []

    assert len(set(statements)) > 20
    assert [statement for statement in statements if NEWER_SYNTAX.search(statement)] == []


@pytest.mark.medium
def test_large_trace_shows_its_failed_span_and_ancestors(history: History) -> None:
    steps = [build_span(f"s{number}", "job", start=NOW_NS + number) for number in range(5000)]
    failed = build_span("failed", "s4000", start=NOW_NS + 4001, status="error")
    history.write(
        [("t1", span) for span in (build_span("job"), *steps, failed)], [], build_worker()
    )

    trace = history.trace("t1")

    assert trace is not None
    shown = [span["id"] for span in trace["spans"]]
    assert (trace["count"], len(shown)) == (5002, 200)
    assert {"job", "s4000", "failed"} <= {*shown}
    assert shown[:3] == ["job", "s0", "s1"]


@pytest.mark.medium
def test_large_failed_request_is_cached_until_it_changes(history: History) -> None:
    steps = [
        build_span(f"s{number}", "job", name="put", start=NOW_NS + number) for number in range(300)
    ]
    history.write([("t1", span) for span in steps], [], build_worker())
    history.write([("t1", build_span("job", status="error"))], [], build_worker())
    with connected(history.file) as connection:
        assert connection.execute("SELECT trace, count FROM folded").fetchall() == [("t1", 301)]
    folded = history.trace("t1")

    history.write([("t1", build_span("late", "job", status="error"))], [], build_worker())
    assert (history.trace("t1") or {})["errors"] == 2
    with connected(history.file) as connection:
        connection.execute("DELETE FROM spans WHERE id = 3")
        assert history.trace("t1") == folded
        connection.execute("DELETE FROM trace")
        assert connection.execute("SELECT * FROM folded").fetchall() == []


def test_span_outlines_hold_no_gc_tracked_objects() -> None:
    """Thousands of tracked objects would trigger a collection, which pauses the service."""
    packed = pack_spans([build_span("a", attributes={"n": [1]}, events=[(NOW_NS, "late", {})])])
    (outline,) = outline_spans(packed)
    assert not any(map(gc.is_tracked, outline.values()))
    assert expand_outline(outline)["events"] == [{"at": NOW_NS, "name": "late", "attributes": {}}]


@pytest.mark.medium
def test_repeated_siblings_are_collapsed_before_other_spans(history: History) -> None:
    spans = [
        build_span(f"s{n}", "job", name="put", start=NOW_NS + n, end=NOW_NS + n + 2)
        for n in range(900)
    ]
    spans += [
        build_span(f"q{n}", f"s{n}", name="query", start=NOW_NS + n + 1) for n in range(500, 900)
    ]
    spans += [build_span("job"), build_span("commit", "job", start=NOW_NS + 1000)]
    history.write([("t1", span) for span in spans], [], build_worker())

    trace = history.trace("t1")

    assert trace is not None
    *_, last, commit = trace["spans"]
    assert (last["id"], commit["id"]) == ("s197", "commit")
    assert last["more"] == {"count": 702, "took": 1404, "until": 704}


def test_unmatched_urls_are_not_listed_as_routes(history: History) -> None:
    """FastAPI's instrumentation names such a request by its method, Flask's by its path."""
    requests = [
        ("GET", "/wp-login.php", 404),
        ("GET", "/telemetry", 307),
        ("GET /wp-admin", "/wp-admin", 404),
        ("GET /orders/{id}", "/orders/9", 404),
        ("POST", "/rpc", 200),  # from a framework without routes
        ("POST", "/rpd", 404),
    ]
    spans = [
        (
            f"t{number}",
            build_span("a", name=name, attributes={"url.path": path, "http.status_code": code}),
        )
        for number, (name, path, code) in enumerate(requests)
    ]
    history.write(spans, [], build_worker())
    assert {route["name"]: route["count"] for route in history.routes()} == {
        "GET /orders/{id}": 1,
        "POST": 2,
    }


@pytest.mark.medium
@pytest.mark.parametrize(
    ("outer", "inner", "expected"),
    [
        ("", "orders/<id>", "/orders/<id>"),
        ("/shop", "orders/<id>", "/shop/orders/<id>"),
        ("/shop/{path}", "/orders", "/shop/orders"),
        ("/shop", "/shop/orders", "/shop/orders"),
        ("/shop/orders", "/orders", "/shop/orders"),
    ],
)
def test_mounted_application_route_is_joined_with_its_mount_path(
    history: History, outer: str, inner: str, expected: str
) -> None:
    history.write(
        [("t1", build_span("b", "a", attributes={"http.route": inner}))], [], build_worker()
    )
    request = build_span("a", name=f"GET {outer}", kind="server", attributes={"http.route": outer})
    history.write([("t1", request)], [], build_worker())
    assert trace_names(history) == [f"GET {expected}"]


def test_new_database_waits_for_a_worker_that_is_creating_it(history: History) -> None:
    other = sqlite3.connect(history.file, isolation_level=None, check_same_thread=False)
    other.execute("BEGIN IMMEDIATE")
    release_lock = threading.Timer(0.1, other.close)
    release_lock.start()

    try:
        history.write([("trace", build_span("checkout"))], [], build_worker())
    finally:
        release_lock.join()

    assert trace_names(history) == ["checkout"]


@pytest.mark.medium
def test_exception_logged_after_a_large_failed_request_duplicates_nothing(history):
    steps = [("large", build_span(f"step{number}", "job")) for number in range(300)]
    history.write([*steps, ("large", build_span("job", status="error"))], [], build_worker())

    late = build_log(severity=17, trace_id="large", attributes={"exception.type": "KeyError"})
    history.write([("other", build_span("other"))], [late], build_worker())

    latest = history.latest(0, LIMITS)
    assert {trace["id"]: trace["count"] for trace in latest["traces"]} == {"large": 301, "other": 1}
    assert len(latest["logs"]) == 1
    assert latest["workers"][0]["dropped"] == 0


@pytest.mark.medium
def test_search_terms_may_be_in_different_batches_and_log_records(history):
    history.write([("t1", build_span("query", "request", name="SELECT"))], [], build_worker())
    request = build_span("request", attributes={"tenant": "acme"})
    logs = [build_log(trace_id="t1", body="declined"), build_log(trace_id="t1", body="retrying")]
    history.write([("t1", request), ("t2", request)], logs, build_worker())

    for query in ("tenant=acme select", "tenant=acme declined", "retrying declined", "acme retry"):
        assert search_ids(history, query) == ["t1"]
        assert history.search(query)["logs"] == []
    assert search_ids(history, "tenant=acme declined missing") == []


@pytest.mark.parametrize(
    "query", ["order=4711", "page=2", r"file=C:\orders", "ärger", "ÄRGER", "city=århus"]
)
def test_search_matches_equals_signs_backslashes_and_non_ascii_letters(history, query):
    attributes = {"url.query": "sort=name&page=2", "file": r"C:\orders", "city": "Århus"}
    log = build_log(trace_id="t1", body="Ärger mit order=4711")
    history.write([("t1", build_span("a", attributes=attributes))], [log], build_worker())

    assert search_ids(history, query) == ["t1"]


def test_search_requires_every_term_of_a_long_query(history):
    history.write([("t1", build_span("a", name="a b c d e f g h"))], [], build_worker())

    assert search_ids(history, "a b c d e f g h missing") == []


def test_filtered_out_requests_do_not_count_toward_the_search_limit(history):
    spans = [
        (f"t{number}", build_span("order", attributes={"tenant": "other" if number else "acme"}))
        for number in range(10)
    ]
    history.write(spans, [], build_worker())

    assert search_ids(history, "order", most=5, only={"tenant": "acme"}) == ["t0"]


def write_requests(history, batch, failure_count, logs=()):
    """Write 40 requests of about 600 bytes each, of which the first `failure_count` fail."""
    spans = []
    for number in range(40):
        trace_id = f"{batch}-{number}"
        padding = hashlib.shake_128(trace_id.encode()).hexdigest(200)
        status = "error" if number < failure_count else "unset"
        span = build_span("a", status=status, attributes={"url.full": padding})
        spans.append((trace_id, span))
    history.write(spans, logs, build_worker())
    history.prune()


@pytest.mark.medium
def test_full_database_keeps_recent_logs_and_those_of_failures(tmp_path):
    history = History(tmp_path / "page.sqlite", size=2**20)
    early = [build_log(body="of a failure", trace_id="0-0"), build_log(body="error", severity=17)]
    write_requests(history, 0, 1, early)
    for batch in range(1, 60):
        write_requests(history, batch, 0, [build_log(body=f"turn {batch}", trace_id=f"{batch}-0")])

    stored_turns = [batch for batch in range(1, 60) if history.trace(f"{batch}-0")]
    assert 1 < stored_turns[0] < 55
    assert [log["body"] for _, log in history.latest(0, LIMITS)["logs"]] == [
        "of a failure",
        "error",
        *(f"turn {batch}" for batch in stored_turns),
    ]


@pytest.mark.medium
def test_log_flood_does_not_evict_recent_requests(tmp_path):
    history = History(tmp_path / "page.sqlite", size=2**20)
    for batch in range(40):
        logs = [build_log(body="x" * 300)] * 100
        history.write([(f"t{batch}", build_span("a"))], logs, build_worker())
        history.prune()
        assert history.trace(f"t{max(0, batch - 3)}") is not None


@pytest.mark.medium
@pytest.mark.parametrize("failure_count", [4, 36])
def test_eviction_does_not_change_the_error_rate(tmp_path, failure_count):
    history = History(tmp_path / "page.sqlite", size=2**20)
    for batch in range(60):
        write_requests(history, batch, failure_count)

    minutes = history.latest(0, LIMITS)["overview"]["minutes"]
    total = sum(count for _, count, _ in minutes)
    assert 0 < total < 60 * 40
    assert sum(failed for _, _, failed in minutes) / total == failure_count / 40
    (route,) = history.routes()
    assert route["failed"] / route["count"] == failure_count / 40


@pytest.mark.medium
def test_blocking_redis_command_of_an_idle_worker_is_not_slow(history):
    blocking = {"kind": "client", "attributes": {"db.system": "redis"}, "end": NOW_NS + 5 * 10**9}
    idle = build_span("BRPOP", **blocking)
    in_request = build_span("BLPOP", "request", **blocking)
    history.write([("idle", idle), ("request", in_request)], [], build_worker())

    assert trace_names(history, "kept") == ["BLPOP"]
    assert [row["name"] for row in history.latest(0, LIMITS)["overview"]["troubles"]] == ["BLPOP"]


def test_search_matches_an_attribute_whose_value_has_several_words(history):
    spans = [
        (customer, build_span("a", attributes={"customer": customer}))
        for customer in ("Acme Corp", "Acme Labs", "Acmex Corp")
    ]
    history.write(spans, [], build_worker())

    assert search_ids(history, "customer=Acme Corp") == ["Acme Corp"]


@pytest.mark.parametrize(
    "query",
    [
        '"connection refused"',
        'customer="Acme Corp"',
        "/orders?page=2",
        '"/orders?page=2"',
        '{"id":7}',
        '"T1"',
    ],
)
def test_search_accepts_quotes_and_a_path_with_its_query(history, query):
    attributes = {"url.path": "/orders", "url.query": "page=2", "customer": "Acme Corp"}
    other = {"url.path": "/orders", "url.query": "page=3", "customer": "Acme Labs"}
    history.write(
        [("t1", build_span("a", attributes=attributes)), ("t2", build_span("b", attributes=other))],
        [build_log(trace_id="t1", body='connection refused for {"id":7}')],
        build_worker(),
    )

    assert search_ids(history, query) == ["t1"]


@pytest.mark.medium
def test_filter_matches_every_value_that_the_spans_of_a_request_have(tmp_path):
    history = History(tmp_path / "page.sqlite", fields=["db.namespace"])
    for batch in (["orders", "users"], ["stock"]):
        spans = [("t0", build_span("SELECT", attributes={"db.namespace": name})) for name in batch]
        history.write(spans, [], build_worker())

    (choice,) = history.choices()
    assert choice["values"] == [("orders", 1), ("stock", 1), ("users", 1)]
    for name in ("orders", "users", "stock"):
        assert search_ids(history, "SELECT", only={"db.namespace": name}) == ["t0"]
    assert search_ids(history, "SELECT", only={"db.namespace": "other"}) == []


def test_full_database_of_an_earlier_release_gets_the_new_tables(tmp_path):
    file = tmp_path / "page.sqlite"
    with connected(file) as connection:
        connection.executescript("DROP TRIGGER forget_span_fields; DROP TABLE span_field; VACUUM")
        ((pages,),) = connection.execute("PRAGMA page_count")

    with connected(file, pages) as connection:
        assert connection.execute("SELECT * FROM span_field").fetchall() == []
