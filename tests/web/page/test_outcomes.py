# SPDX-License-Identifier: Apache-2.0
"""A request's own span says whether it failed, why, and how long it took."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from heliograph.apps.collect.receiver import Address
from heliograph.apps.page import ReceivedPage
from heliograph.web.history import History
from heliograph.web.panels.display_data import failed_code
from tests.apps.demo.browser import Browser
from tests.support.history_samples import NOW_NS, build_log, build_span, build_worker

MOST = {"traces": 10, "kept": 0, "logs": 0, "series": 0}
SECOND = 10**9
OWN = '  File "/srv/shop/orders.py", line 58, in pay\n    insert(order)\n'
LIBRARY = '  File "/srv/site-packages/dbapi/cursor.py", line 880, in execute\n    run(query)\n'

Write = Callable[..., History]


def raised(failure: str, frames: str) -> dict[str, str]:
    kind, _, message = failure.partition(": ")
    stack = f"Traceback (most recent call last):\n{frames}{failure}\n"
    return {"exception.type": kind, "exception.message": message, "exception.stacktrace": stack}


def failing(failure: str, frames: str) -> dict[str, Any]:
    return {"status": "error", "events": [(NOW_NS, "exception", raised(failure, frames))]}


def request(parent: str | None = None, **given: Any) -> dict[str, Any]:
    return build_span("request", parent, name="GET /a", kind="server", **given)


def query(failure: str) -> dict[str, Any]:
    return build_span("query", "request", start=NOW_NS + 1, **failing(failure, LIBRARY))


@pytest.fixture(params=["together", "request last", "request first"])
def write(request: pytest.FixtureRequest, tmp_path: Path) -> Write:
    """Writes the spans and log records of a trace, in batches as they may come."""

    def written(*items: dict[str, Any]) -> History:
        history = History(tmp_path / "page.sqlite")
        apart = [(each,) for each in items]
        batches = {"together": [items], "request last": apart, "request first": apart[::-1]}
        for batch in batches[request.param]:
            spans = [("t", each) for each in batch if "id" in each]
            history.write(spans, [each for each in batch if "id" not in each], build_worker())
        return history

    return written


def failures(history: History) -> int:
    """Return the failed requests, on which all parts of the page have to agree."""
    found = history.latest(0, MOST)
    (count,) = {
        sum(failed for _, _, failed in found["overview"]["minutes"]),
        sum(each["count"] for each in found["overview"]["troubles"] if each["failed"]),
        sum(each["failed"] for each in history.routes()),
        sum(each["errors"] > 0 and not each["handled"] for each in found["traces"]),
    }
    return int(count)


def trouble(history: History) -> dict[str, Any]:
    (found,) = history.latest(0, MOST)["overview"]["troubles"]
    return dict(found)


@pytest.mark.parametrize("caller", [None, "gateway"])
def test_a_handled_error_is_listed_but_fails_no_request(write: Write, caller: str | None) -> None:
    history = write(query("OperationalError: no cache"), request(caller))
    assert failures(history) == 0
    found = trouble(history)
    assert (found["handled"], found["failure"]) == (True, "OperationalError: no cache")
    assert found["place"] == ""  # the library's line would be that of every query


@pytest.mark.parametrize(("kind", "count"), [("server", 0), ("consumer", 1)])
def test_a_failed_job_counts_and_a_failed_call_does_not(
    write: Write, kind: str, count: int
) -> None:
    assert (
        failures(write(build_span("other", "request", kind=kind, status="error"), request()))
        == count
    )


def called(name: str, start: int, end: int, **given: Any) -> dict[str, Any]:
    """Return a request that has come with a `traceparent`."""
    return build_span(
        name, f"{name}'s caller", kind="server", start=NOW_NS + start, end=NOW_NS + end, **given
    )


@pytest.mark.parametrize(("status", "count"), [("unset", 0), ("error", 1)])
def test_behind_a_caller_the_first_service_decides(write: Write, status: str, count: int) -> None:
    inner = called("GET /stock", 2, 4, sender="stock:2", status="error")
    history = write(inner, called("GET /a", 0, 9, status=status))
    assert failures(history) == count
    assert [(each["name"], each["under"]) for each in history.routes()] == [("GET /a", 9)]


@pytest.mark.parametrize(("start", "sender"), [(2, "shop:2"), (20, "stock:2")])
def test_of_requests_with_one_trace_id_the_failed_one_has_the_failure(
    write: Write, start: int, sender: str
) -> None:
    told = {"http.target": "/b", "http.status_code": 500}
    failed = called("GET /b", start, start + 2, sender=sender, status="error", attributes=told)
    history = write(called("GET /a", 0, 9), failed, called("GET /c", 30, 90))
    assert failures(history) == 1
    assert [each["name"] for each in history.routes()] == ["GET /b"]
    (listed,) = history.latest(0, MOST)["traces"]
    assert (listed["about"], listed["from"]) == ("/b 500", sender)
    assert (history.trace("t") or {})["name"] == "GET /b"


def test_different_statuses_are_different_reasons(tmp_path: Path) -> None:
    history = History(tmp_path / "page.sqlite")
    for number, status in enumerate((502, 503, 503)):
        failed = request(status="error", attributes={"http.status_code": status})
        history.write([(f"t{number}", failed)], [], build_worker())
    troubles = history.latest(0, MOST)["overview"]["troubles"]
    assert [(each["failure"], each["count"]) for each in troubles] == [("503", 2), ("502", 1)]


def test_a_file_with_an_earlier_table_of_outcomes_is_used(tmp_path: Path) -> None:
    history = History(tmp_path / "page.sqlite")
    history.write([("old", request(status="error"))], [], build_worker())
    with closing(sqlite3.connect(history.file)) as connection:
        connection.executescript(
            "DROP TRIGGER forget_verdict; DROP TABLE verdict;"
            "CREATE TABLE outcome (deploy, name, failure, times, trace)"
        )
    history.write([("new", request(status="error"))], [], build_worker())
    assert failures(history) == 2


def test_a_route_s_time_ends_with_the_answer(write: Write) -> None:
    history = write(build_span("mail", "request", end=NOW_NS + SECOND), request(end=NOW_NS + 5))
    assert [each["under"] for each in history.routes()] == [5]


@pytest.mark.parametrize("of_query", ["IntegrityError: twice", "OperationalError: " + "long " * 9])
def test_the_exception_that_ended_it_leads_to_the_own_line(write: Write, of_query: str) -> None:
    history = write(query(of_query), request(**failing("IntegrityError: twice", OWN + LIBRARY)))
    assert failures(history) == 1
    found = trouble(history)
    assert found["failure"] == "IntegrityError: twice"
    assert found["place"] == "shop/orders.py:58 in pay"
    assert failed_code(history.trace("t") or {})[1] == ("code", "insert(order)")


def test_a_logged_exception_is_the_reason_of_a_bare_status(write: Write) -> None:
    said = build_log(severity=17, trace_id="t", attributes=raised("KeyError: carrier", OWN))
    found = trouble(write(said, request(status="error", attributes={"http.status_code": 503})))
    assert (found["failure"], found["place"]) == ("KeyError: carrier", "shop/orders.py:58 in pay")


@pytest.mark.parametrize(("answer", "count"), [({}, 1), ({"http.status_code": 200}, 0)])
def test_a_slow_request_without_an_answer_failed(
    tmp_path: Path, answer: dict[str, int], count: int
) -> None:
    history = History(tmp_path / "page.sqlite")
    slow = request(end=NOW_NS + 30 * SECOND, attributes={"http.method": "GET", **answer})
    history.write([("t", slow)], [], build_worker())
    assert failures(history) == count


@pytest.mark.slow
def test_the_page_tells_a_handled_error_from_a_failure(chromium: Browser) -> None:
    with ReceivedPage(Address("127.0.0.1", 0)) as received:
        spans = [("t", query("OperationalError: no cache")), ("t", request())]
        received.history.write(spans, [], build_worker())
        with chromium.page(received.url) as page:
            page.wait("document.querySelector('#trouble-list button')")
            assert page.text("#overview-title") == "0 of 1 request failed"
            assert "succeeded despite OperationalError: no cache" in page.text("#trouble-list")
            assert page.errors == []


def counted(history):
    return sum(count for _, count, _ in history.latest(0, MOST)["overview"]["minutes"])


def test_logged_exception_is_listed_and_marks_its_request(write):
    logged = build_log(severity=17, trace_id="t", attributes=raised("OSError: no mail", OWN))
    history = write(logged, request())
    found = trouble(history)
    assert failures(history) == 0
    assert (found["logged"], found["trace"], found["name"]) == (True, "t", "GET /a")
    assert found["place"] == "shop/orders.py:58 in pay"
    assert history.latest(0, MOST)["traces"][0]["logged"] == "OSError: no mail"
    assert history.latest(0, MOST, {"service": "other"})["overview"]["troubles"] == []


def test_logged_exceptions_are_grouped_and_deleted_with_their_records(write):
    records = [build_log(severity=17, attributes=raised(f"OSError: {each}", OWN)) for each in "ab"]
    history = write(*records, build_log(severity=13, attributes=raised("KeyError: a warning", OWN)))
    assert (trouble(history)["count"], trouble(history)["trace"]) == (2, "")
    with closing(sqlite3.connect(history.file)) as connection:
        connection.execute("DELETE FROM log")
        assert connection.execute("SELECT * FROM logged_exception").fetchall() == []


@pytest.mark.parametrize("trace_id", ["t", None])
def test_exception_that_the_server_also_logs_is_listed_once(write, trace_id):
    logged = build_log(severity=17, trace_id=trace_id, attributes=raised("Refused: no", OWN))
    found = trouble(write(request(**failing("shop.Refused: no", OWN)), logged))
    assert (found["failed"], found["count"]) == (True, 1)


@pytest.mark.parametrize(("code", "count"), [(200, 0), (500, 1), (None, 1)])
def test_cancelled_request_only_fails_without_a_successful_response(write, code, count):
    attributes = {"http.method": "GET"} | ({"http.status_code": code} if code else {})
    cancelled = failing("asyncio.exceptions.CancelledError: ", OWN)
    history = write(request(end=NOW_NS + 9 * SECOND, attributes=attributes, **cancelled))
    assert failures(history) == count


def test_websocket_is_neither_a_request_nor_slow(write):
    attributes = {"url.scheme": "wss", "http.request.method": "GET"}
    call = build_span("query", "request", kind="client", attributes={"db.system": "sqlite"})
    history = write(call, request(end=NOW_NS + 60 * SECOND, attributes=attributes))
    assert history.latest(0, MOST)["overview"] == {"minutes": [], "troubles": []}
    assert history.routes() == []


def test_websocket_that_its_client_closes_is_not_a_failure(write):
    closed = failing("starlette.websockets.WebSocketDisconnect: (1000, '')", OWN)
    history = write(request(attributes={"http.scheme": "ws", "http.status_code": 200}, **closed))
    assert failures(history) == 0


def test_root_span_only_counts_in_a_service_without_requests(tmp_path):
    history = History(tmp_path / "page.sqlite")
    roots = [("pool", build_span("resize")), ("script", build_span("backup", sender="cron:2"))]
    history.write(roots, [], build_worker())
    assert counted(history) == 2
    history.write([("t", request())], [], build_worker())
    assert {each["name"] for each in history.routes()} == {"backup", "GET /a"}


def test_job_counts_although_a_scheduler_started_its_trace(write):
    assert (
        counted(
            write(build_span("run", "beat", kind="consumer"), build_span("beat", kind="producer"))
        )
        == 1
    )


def test_redis_commands_of_a_worker_are_not_requests(tmp_path):
    history = History(tmp_path / "page.sqlite")
    command = {"kind": "client", "attributes": {"db.system": "redis"}}
    failed = build_span("EVALSHA", **command, **failing("NoScriptError: unknown", LIBRARY))
    history.write([("t1", build_span("PUBLISH", **command)), ("t2", failed)], [], build_worker())
    assert (counted(history), failures(history)) == (0, 0)
    history.write([("t3", build_span("run", kind="consumer"))], [], build_worker())
    assert [each["name"] for each in history.latest(0, MOST)["traces"]] == ["run"]
    assert len(history.search("publish")["traces"]) == 1


@pytest.mark.slow
def test_logged_exception_without_a_trace_opens_its_log_record(chromium):
    records = [build_log(severity=17, body="lost", attributes=raised("OSError: no", OWN + LIBRARY))]
    with ReceivedPage(Address("127.0.0.1", 0)) as received:
        received.history.write([], [*records, build_log(body="other")], build_worker())
        with chromium.page(received.url) as page:
            page.wait("document.querySelector('#trouble-list button')")
            assert "logged OSError: no" in page.text("#trouble-list")
            page.do("document.querySelector('#trouble-list button').click()")
            page.wait("document.querySelector('#event-list').innerText.includes('lost')")
            page.wait("document.querySelectorAll('#event-list > details').length === 1")
            page.do("document.querySelector('#event-list summary').click()")
            page.wait("document.querySelector('#event-list .library')")
            assert "cursor.py" not in page.text("#event-list")
            page.do("document.querySelector('#event-list .library summary').click()")
            assert "dbapi/cursor.py:880 in execute" in page.text("#event-list")
            assert page.errors == []


@pytest.mark.parametrize("parent", [None, "a running request"])
def test_a_query_alone_counts_only_on_a_page_without_requests(
    tmp_path: Path, parent: str | None
) -> None:
    history = History(tmp_path / "page.sqlite")
    alone = build_span("select", parent, kind="client", attributes={"db.system": "sqlite"})
    for trace_id, made in (("t1", alone), ("t2", request())):
        history.write([(trace_id, made)], [], build_worker())
        assert [each["name"] for each in history.routes()] == [made["name"]]
        assert sum(count for _, count, _ in history.latest(0, MOST)["overview"]["minutes"]) == 1
