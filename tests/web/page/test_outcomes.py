# SPDX-License-Identifier: Apache-2.0
"""A request's own span determines whether it failed, why, and how long it took."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from heliograph.apps.collect._page import ReceivedPage
from heliograph.apps.collect._receiver import Address
from heliograph.web._history import History
from heliograph.web._panels.display_data import failed_code
from tests.apps.demo.browser import Browser
from tests.support.history_samples import NOW_NS, build_log, build_span, build_worker

LIMITS = {"traces": 10, "kept": 0, "logs": 0, "series": 0}
SECOND = 10**9
APPLICATION_FRAME = '  File "/srv/shop/orders.py", line 58, in pay\n    insert(order)\n'
LIBRARY_FRAME = (
    '  File "/srv/site-packages/dbapi/cursor.py", line 880, in execute\n    run(query)\n'
)

Write = Callable[..., History]


def exception_attributes(failure: str, frames: str) -> dict[str, str]:
    kind, _, message = failure.partition(": ")
    stack = f"Traceback (most recent call last):\n{frames}{failure}\n"
    return {"exception.type": kind, "exception.message": message, "exception.stacktrace": stack}


def failing(failure: str, frames: str) -> dict[str, Any]:
    return {
        "status": "error",
        "events": [(NOW_NS, "exception", exception_attributes(failure, frames))],
    }


def request(parent: str | None = None, **overrides: Any) -> dict[str, Any]:
    return build_span("request", parent, name="GET /a", kind="server", **overrides)


def query(failure: str) -> dict[str, Any]:
    return build_span("query", "request", start=NOW_NS + 1, **failing(failure, LIBRARY_FRAME))


@pytest.fixture(params=["together", "request last", "request first"])
def write(request: pytest.FixtureRequest, tmp_path: Path) -> Write:
    """Return a function that writes a trace's items, in each order in which they may arrive."""

    def write_items(*items: dict[str, Any]) -> History:
        history = History(tmp_path / "page.sqlite")
        separate = [(item,) for item in items]
        batches = {"together": [items], "request last": separate, "request first": separate[::-1]}
        for batch in batches[request.param]:
            spans = [("t", item) for item in batch if "id" in item]
            history.write(spans, [item for item in batch if "id" not in item], build_worker())
        return history

    return write_items


def count_failures(history: History) -> int:
    """Return the number of failed requests, and check that all panels agree on it."""
    latest = history.latest(0, LIMITS)
    (count,) = {
        sum(failed for _, _, failed in latest["overview"]["minutes"]),
        sum(row["count"] for row in latest["overview"]["troubles"] if row["failed"]),
        sum(row["failed"] for row in history.routes()),
        sum(row["errors"] > 0 and not row["handled"] for row in latest["traces"]),
    }
    return int(count)


def only_group(history: History) -> dict[str, Any]:
    (group,) = history.latest(0, LIMITS)["overview"]["troubles"]
    return dict(group)


@pytest.mark.parametrize("caller", [None, "gateway"])
def test_handled_error_is_listed_without_failing_the_request(
    write: Write, caller: str | None
) -> None:
    history = write(query("OperationalError: no cache"), request(caller))
    assert count_failures(history) == 0
    group = only_group(history)
    assert (group["handled"], group["failure"]) == (True, "OperationalError: no cache")
    assert group["place"] == ""  # every query has the same library frame


@pytest.mark.parametrize(("kind", "count"), [("server", 0), ("consumer", 1)])
def test_nested_job_fails_the_request_but_a_nested_request_span_does_not(
    write: Write, kind: str, count: int
) -> None:
    assert (
        count_failures(write(build_span("other", "request", kind=kind, status="error"), request()))
        == count
    )


def remote_request(name: str, start: int, end: int, **overrides: Any) -> dict[str, Any]:
    """Return a request that arrived with a `traceparent` header."""
    return build_span(
        name, f"{name}'s caller", kind="server", start=NOW_NS + start, end=NOW_NS + end, **overrides
    )


@pytest.mark.parametrize(("status", "count"), [("unset", 1), ("error", 2)])
def test_each_service_has_its_own_outcome(write: Write, status: str, count: int) -> None:
    inner = remote_request("GET /stock", 2, 4, sender="stock:2", status="error")
    history = write(inner, remote_request("GET /a", 0, 9, status=status))
    assert count_failures(history) == count
    assert [(route["name"], route["under"]) for route in history.routes({"service": "shop"})] == [
        ("GET /a", 9)
    ]


def test_different_statuses_are_separate_groups(tmp_path: Path) -> None:
    history = History(tmp_path / "page.sqlite")
    for number, status in enumerate((502, 503, 503)):
        failed = request(status="error", attributes={"http.status_code": status})
        history.write([(f"t{number}", failed)], [], build_worker())
    troubles = history.latest(0, LIMITS)["overview"]["troubles"]
    assert [(group["failure"], group["count"]) for group in troubles] == [("503", 2), ("502", 1)]


def test_database_with_the_former_outcome_table_opens(tmp_path: Path) -> None:
    history = History(tmp_path / "page.sqlite")
    history.write([("old", request(status="error"))], [], build_worker())
    with closing(sqlite3.connect(history.file)) as connection:
        connection.executescript(
            "DROP TRIGGER forget_verdict; DROP TABLE verdict;"
            "CREATE TABLE outcome (deploy, name, failure, times, trace)"
        )
    history.write([("new", request(status="error"))], [], build_worker())
    assert count_failures(history) == 2


def test_route_latency_excludes_background_work(write: Write) -> None:
    history = write(build_span("mail", "request", end=NOW_NS + SECOND), request(end=NOW_NS + 5))
    assert [route["under"] for route in history.routes()] == [5]


@pytest.mark.parametrize(
    "query_error", ["IntegrityError: twice", "OperationalError: " + "long " * 9]
)
def test_request_exception_is_located_in_application_code(write: Write, query_error: str) -> None:
    history = write(
        query(query_error),
        request(**failing("IntegrityError: twice", APPLICATION_FRAME + LIBRARY_FRAME)),
    )
    assert count_failures(history) == 1
    group = only_group(history)
    assert group["failure"] == "IntegrityError: twice"
    assert group["place"] == "shop/orders.py:58 in pay"
    assert failed_code(history.trace("t") or {})[1] == ("code", "insert(order)")


def test_logged_exception_explains_a_bare_status(write: Write) -> None:
    record = build_log(
        severity=17,
        trace_id="t",
        attributes=exception_attributes("KeyError: carrier", APPLICATION_FRAME),
    )
    group = only_group(write(record, request(status="error", attributes={"http.status_code": 503})))
    assert (group["failure"], group["place"]) == ("KeyError: carrier", "shop/orders.py:58 in pay")


@pytest.mark.parametrize(("response", "count"), [({}, 1), ({"http.status_code": 200}, 0)])
def test_slow_request_without_a_status_is_a_failure(
    tmp_path: Path, response: dict[str, int], count: int
) -> None:
    history = History(tmp_path / "page.sqlite")
    slow = request(end=NOW_NS + 30 * SECOND, attributes={"http.method": "GET", **response})
    history.write([("t", slow)], [], build_worker())
    assert count_failures(history) == count


@pytest.mark.slow
def test_page_distinguishes_a_handled_error_from_a_failure(chromium: Browser) -> None:
    with ReceivedPage(Address("127.0.0.1", 0)) as received:
        spans = [("t", query("OperationalError: no cache")), ("t", request())]
        received.history.write(spans, [], build_worker())
        with chromium.page(received.url) as page:
            page.wait("document.querySelector('#trouble-list button')")
            assert page.text("#overview-title") == "0 of 1 request failed"
            assert "succeeded despite OperationalError: no cache" in page.text("#trouble-list")
            assert page.errors == []


def count_requests(history):
    return sum(count for _, count, _ in history.latest(0, LIMITS)["overview"]["minutes"])


def test_logged_exception_is_listed_and_marks_its_request(write):
    logged = build_log(
        severity=17,
        trace_id="t",
        attributes=exception_attributes("OSError: no mail", APPLICATION_FRAME),
    )
    history = write(logged, request())
    group = only_group(history)
    assert count_failures(history) == 0
    assert (group["logged"], group["trace"], group["name"]) == (True, "t", "GET /a")
    assert group["place"] == "shop/orders.py:58 in pay"
    assert history.latest(0, LIMITS)["traces"][0]["logged"] == "OSError: no mail"
    assert history.latest(0, LIMITS, {"service": "other"})["overview"]["troubles"] == []


def test_logged_exceptions_are_grouped_and_deleted_with_their_records(write):
    records = [
        build_log(
            severity=17, attributes=exception_attributes(f"OSError: {message}", APPLICATION_FRAME)
        )
        for message in "ab"
    ]
    history = write(
        *records,
        build_log(
            severity=13, attributes=exception_attributes("KeyError: a warning", APPLICATION_FRAME)
        ),
    )
    assert (only_group(history)["count"], only_group(history)["trace"]) == (2, "")
    with closing(sqlite3.connect(history.file)) as connection:
        connection.execute("DELETE FROM log")
        assert connection.execute("SELECT * FROM logged_exception").fetchall() == []


@pytest.mark.parametrize("trace_id", ["t", None])
def test_exception_that_the_server_also_logs_is_listed_once(write, trace_id):
    logged = build_log(
        severity=17,
        trace_id=trace_id,
        attributes=exception_attributes("Refused: no", APPLICATION_FRAME),
    )
    group = only_group(write(request(**failing("shop.Refused: no", APPLICATION_FRAME)), logged))
    assert (group["failed"], group["count"]) == (True, 1)


@pytest.mark.parametrize(("code", "count"), [(200, 0), (500, 1), (None, 1)])
def test_cancelled_request_only_fails_without_a_successful_response(write, code, count):
    attributes = {"http.method": "GET"} | ({"http.status_code": code} if code else {})
    cancelled = failing("asyncio.exceptions.CancelledError: ", APPLICATION_FRAME)
    history = write(request(end=NOW_NS + 9 * SECOND, attributes=attributes, **cancelled))
    assert count_failures(history) == count


def test_websocket_is_neither_a_request_nor_slow(write):
    attributes = {"url.scheme": "wss", "http.request.method": "GET"}
    call = build_span("query", "request", kind="client", attributes={"db.system": "sqlite"})
    history = write(call, request(end=NOW_NS + 60 * SECOND, attributes=attributes))
    overview = history.latest(0, LIMITS)["overview"]
    assert overview["minutes"] == []
    assert overview["troubles"] == []
    assert history.routes() == []


def test_websocket_that_its_client_closes_is_not_a_failure(write):
    closed = failing("starlette.websockets.WebSocketDisconnect: (1000, '')", APPLICATION_FRAME)
    history = write(request(attributes={"http.scheme": "ws", "http.status_code": 200}, **closed))
    assert count_failures(history) == 0


def test_root_span_only_counts_in_a_service_without_requests(tmp_path):
    history = History(tmp_path / "page.sqlite")
    roots = [("pool", build_span("resize")), ("script", build_span("backup", sender="cron:2"))]
    history.write(roots, [], build_worker())
    assert count_requests(history) == 2
    history.write([("t", request())], [], build_worker())
    assert {route["name"] for route in history.routes()} == {"backup", "GET /a"}


def test_job_counts_although_a_scheduler_started_its_trace(write):
    assert (
        count_requests(
            write(build_span("run", "beat", kind="consumer"), build_span("beat", kind="producer"))
        )
        == 1
    )


def test_redis_commands_of_a_worker_are_not_requests(tmp_path):
    history = History(tmp_path / "page.sqlite")
    command = {"kind": "client", "attributes": {"db.system": "redis"}}
    failed = build_span("EVALSHA", **command, **failing("NoScriptError: unknown", LIBRARY_FRAME))
    history.write([("t1", build_span("PUBLISH", **command)), ("t2", failed)], [], build_worker())
    assert (count_requests(history), count_failures(history)) == (0, 0)
    history.write([("t3", build_span("run", kind="consumer"))], [], build_worker())
    assert [trace["name"] for trace in history.latest(0, LIMITS)["traces"]] == ["run"]
    assert len(history.search("publish")["traces"]) == 1


@pytest.mark.slow
def test_logged_exception_without_a_trace_opens_its_log_record(chromium):
    records = [
        build_log(
            severity=17,
            body="lost",
            attributes=exception_attributes("OSError: no", APPLICATION_FRAME + LIBRARY_FRAME),
        )
    ]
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
def test_standalone_query_only_counts_if_there_are_no_requests(
    tmp_path: Path, parent: str | None
) -> None:
    history = History(tmp_path / "page.sqlite")
    standalone = build_span("select", parent, kind="client", attributes={"db.system": "sqlite"})
    for trace_id, span in (("t1", standalone), ("t2", request())):
        history.write([(trace_id, span)], [], build_worker())
        assert [route["name"] for route in history.routes()] == [span["name"]]
        assert sum(count for _, count, _ in history.latest(0, LIMITS)["overview"]["minutes"]) == 1


def list_groups(history):
    groups = history.latest(0, LIMITS)["overview"]["troubles"]
    return [(group["failure"], group["logged"], group["count"]) for group in groups]


def test_logged_exception_is_listed_if_a_successful_span_also_records_it(write):
    attributes = exception_attributes("OSError: no cache", APPLICATION_FRAME)
    logged = build_log(severity=17, trace_id="t", attributes=attributes)
    history = write(logged, request(events=[(NOW_NS, "exception", attributes)]))
    assert list_groups(history) == [("OSError: no cache", True, 1)]


def test_logged_exception_is_listed_if_another_of_its_class_fails_the_request(write):
    attributes = exception_attributes("KeyError: theme", APPLICATION_FRAME.replace("58", "12"))
    logged = build_log(severity=17, trace_id="t", attributes=attributes)
    history = write(logged, request(**failing("KeyError: user", APPLICATION_FRAME)))
    assert list_groups(history) == [("KeyError: user", False, 1), ("KeyError: theme", True, 1)]


def test_failure_that_a_library_logs_without_application_frames_is_listed_once(write):
    attributes = exception_attributes("OSError: no", LIBRARY_FRAME)
    logged = build_log(severity=17, trace_id="t", attributes=attributes)
    history = write(logged, request(**failing("OSError: no", APPLICATION_FRAME + LIBRARY_FRAME)))
    assert list_groups(history) == [("OSError: no", False, 1)]


def test_failures_on_two_lines_of_a_function_are_not_also_listed_as_logged(history):
    for line in ("58", "59"):
        frame = APPLICATION_FRAME.replace("58", line)
        logged = build_log(severity=17, attributes=exception_attributes("OSError: no", frame))
        history.write([(line, request(**failing("OSError: no", frame)))], [logged], build_worker())
    assert list_groups(history) == [("OSError: no", False, 2)]


def test_spans_of_an_unfinished_request_or_websocket_are_not_a_route(history):
    spans = [("finished", request()), ("open", build_span("message", "websocket"))]
    history.write(spans, [], build_worker())
    assert count_requests(history) == 1
    assert [route["name"] for route in history.routes()] == ["GET /a"]


def test_route_latency_excludes_a_failed_job(write):
    times = {"start": NOW_NS + 10, "end": NOW_NS + 30 * SECOND}
    job = build_span("job", "request", kind="consumer", status="error", **times)
    history = write(job, request(end=NOW_NS + 5))
    history.write([("other", request(end=NOW_NS + 5))], [], build_worker())
    (route,) = history.routes()
    assert (route["count"], route["failed"], route["under"]) == (2, 1, 5)
