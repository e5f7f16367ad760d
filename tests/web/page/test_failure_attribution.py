# SPDX-License-Identifier: Apache-2.0
"""Which error the page names for a failed request, and whether it calls that error a guess."""

from __future__ import annotations

import itertools
import json

import pytest

from heliograph.apps.collect._page import ReceivedPage
from heliograph.apps.collect._receiver import Address
from heliograph.web._history import History, Worker
from heliograph.web._page.page_routes import page_routes
from heliograph.web._routes import WebRequest
from tests.support.history_samples import NOW_NS, build_log, build_span, build_worker
from tests.web.page.layout_checks import text_is_visible

LIMITS = {"traces": 10, "kept": 0, "logs": 0, "series": 0}
NS_PER_MS = 1_000_000


def exception(text, function):
    kind, _, message = text.partition(": ")
    frame = f'  File "/srv/shop/orders.py", line 58, in {function}\n    run()\n'
    return {
        "exception.type": kind,
        "exception.message": message,
        "exception.stacktrace": f"Traceback (most recent call last):\n{frame}{text}\n",
    }


def failed_span(name, parent, start_ms, end_ms, error, **options):
    """Return a span that failed with an HTTP status, or with an exception in function `name`."""
    if isinstance(error, int):
        options["attributes"] = {"http.status_code": error}
    else:
        options["events"] = [(NOW_NS, "exception", exception(error, name))]
    start = NOW_NS + start_ms * NS_PER_MS
    end = NOW_NS + end_ms * NS_PER_MS
    return build_span(name, parent, start=start, end=end, status="error", **options)


def request(error=503):
    return failed_span("order", None, 0, 100, error, kind="server")


def logged(at_ms, text):
    attributes = exception(text, "handler")
    time = NOW_NS + at_ms * NS_PER_MS
    return build_log(time=time, severity=17, trace_id="t", attributes=attributes)


HANDLED = failed_span("insert", "order", 10, 20, "ValueError: a long text about a duplicate key")
CALL = failed_span("call", "order", 30, 60, 502, kind="client")
DOWNSTREAM = failed_span("stock", "call", 40, 50, "KeyError: sku", kind="server", sender="stock:2")
SEND = failed_span("http send", "order", 90, 95, 503)
BACKGROUND = failed_span("mail", "order", 110, 120, "OSError: no mail server")
JOB = failed_span("receipt", "order", 110, 120, "LookupError: no order", kind="consumer")
# An undeclared span only reports the class of its exception.
UNDECLARED = build_span("order", status="error", message="ValueError", end=NOW_NS + 100 * NS_PER_MS)
CHARGE = failed_span("charge", "order", 10, 60, "TimeoutError: bank")
TIMED_OUT = failed_span("cache", "order", 10, 20, "TimeoutError: ")
QUERY = failed_span(
    "query", "order", 10, 20, "KeyError: a", kind="client", attributes={"db.system": "sqlite"}
)
# If one task of `asyncio.gather` fails the request, the others keep running.
OUTLASTING = failed_span("sibling", "order", 10, 120, "TimeoutError: ")


def write(history, items):
    spans = [("t", item) for item in items if "id" in item]
    history.write(spans, [item for item in items if "id" not in item], build_worker())


def displayed_failure(history):
    """Return the failure, its function and whether it is a guess. All views must agree."""
    latest = history.latest(0, LIMITS)
    (group,) = [group for group in latest["overview"]["troubles"] if group["failed"]]
    views = (group, latest["traces"][0], history.trace("t"))
    ((failure, is_guess),) = {(view["failure"], view["possible_cause"]) for view in views}
    return failure, group["place"].rpartition(" ")[2], is_guess


@pytest.mark.parametrize("in_one_batch", [True, False])
@pytest.mark.parametrize(
    ("items", "expected"),
    [
        ([request()], ("503", "", False)),
        ([HANDLED, request("ValueError: no")], ("ValueError: no", "order", False)),
        ([HANDLED, CALL, request()], ("502", "", True)),
        ([QUERY, CALL, request()], ("502", "", True)),
        ([request("TimeoutError: "), OUTLASTING], ("TimeoutError: ", "order", False)),
        ([request("KeyError: a"), JOB], ("KeyError: a", "order", False)),
        ([JOB, request("KeyError: a")], ("KeyError: a", "order", False)),
        ([JOB, request()], ("503", "", False)),
        ([SEND, request()], ("503", "", False)),
        ([CALL, SEND, request()], ("502", "", True)),
        ([request(), BACKGROUND], ("503", "", False)),
        ([CALL, request(), BACKGROUND], ("502", "", True)),
        ([HANDLED, logged(70, "OSError: full"), request()], ("OSError: full", "handler", True)),
        ([logged(5, "OSError: no cache"), CALL, request()], ("502", "", True)),
        ([logged(20, "OSError: full"), CHARGE, request()], ("TimeoutError: bank", "charge", True)),
        (
            [request(), logged(20, "OSError: full"), logged(30, "KeyError: a")],
            ("KeyError: a", "handler", True),
        ),
        ([request(), logged(20, "OSError: full"), CHARGE], ("TimeoutError: bank", "charge", True)),
        ([logged(5, "OSError: no cache"), request("KeyError: a")], ("KeyError: a", "order", False)),
        ([HANDLED, request("ValueError: ")], ("ValueError: ", "order", False)),
        ([HANDLED, request("ValueError: a long")], ("ValueError: a long", "order", False)),
        ([TIMED_OUT, request("TimeoutError: bank")], ("TimeoutError: bank", "order", False)),
        ([TIMED_OUT, request("TimeoutError: ")], ("TimeoutError: ", "order", False)),
        ([HANDLED, UNDECLARED], ("ValueError: a long text about a duplicate key", "insert", False)),
        ([logged(5, "OSError: no cache"), UNDECLARED], ("ValueError", "", False)),
        (
            [logged(5, "ValueError: no"), logged(9, "OSError: no cache"), UNDECLARED],
            ("ValueError: no", "handler", False),
        ),
    ],
)
def test_own_exception_is_the_cause_and_the_last_error_is_a_guess(
    history, items, expected, in_one_batch
):
    for batch in [items] if in_one_batch else [[item] for item in items]:
        write(history, batch)
    assert displayed_failure(history) == expected


def test_downstream_failure_is_its_own_group_and_part_of_the_callers_trace(history):
    write(history, [DOWNSTREAM, CALL, request()])
    groups = history.latest(0, LIMITS)["overview"]["troubles"]
    assert {(group["name"], group["failure"]) for group in groups} == {
        ("order", "502"),
        ("stock", "KeyError: sku"),
    }
    assert [span["name"] for span in history.trace("t")["spans"]] == ["order", "call", "stock"]


@pytest.mark.medium
def test_last_error_is_chosen_in_any_order_of_arrival(tmp_path):
    for number, spans in enumerate(itertools.permutations([HANDLED, CALL, request()])):
        history = History(tmp_path / f"{number}.sqlite")
        for span in spans:
            write(history, [span])
        assert displayed_failure(history) == ("502", "", True)


@pytest.mark.medium
@pytest.mark.parametrize(
    "items", [[HANDLED, CALL, request()], [logged(5, "OSError: no cache"), UNDECLARED]]
)
def test_stack_trace_of_an_earlier_error_is_not_shown_as_the_failed_code(history, items):
    write(history, items)
    response = page_routes(history, dict)["trace"](WebRequest("GET", "/trace", query={"id": "t"}))
    assert not json.loads(response.body).get("code")


@pytest.mark.parametrize("handled", [HANDLED, failed_span("a", "order", 10, 20, "ValueError: ")])
def test_failed_code_is_that_of_an_exception_without_a_message(history, handled):
    write(history, [handled, request("ValueError: ")])
    response = page_routes(history, dict)["trace"](WebRequest("GET", "/trace", query={"id": "t"}))
    (_, location), *_ = json.loads(response.body)["code"]
    assert location.endswith("in order")


@pytest.mark.medium
def test_failed_code_is_not_that_of_a_task_that_outlasts_the_request(history):
    write(history, [request("TimeoutError: "), OUTLASTING])
    response = page_routes(history, dict)["trace"](WebRequest("GET", "/trace", query={"id": "t"}))
    (_, location), *_ = json.loads(response.body)["code"]
    assert location.endswith("in order")


@pytest.mark.medium
def test_task_that_outlasts_the_request_does_not_make_its_failure_new(history):
    failed = request("TimeoutError: ")
    history.write([("t1", failed)], [], Worker("old", "shop:1", 0, version="1"))
    history.write([("t2", failed), ("t2", OUTLASTING)], [], Worker("new", "shop:2", 0, version="2"))
    assert [service["changes"] for service in history.changes()] == [[]]


def test_new_failure_after_a_deploy_is_labeled_as_a_guess(history):
    history.write([("ok", build_span("order"))], [], Worker("old", "shop:1", 0, version="1"))
    history.write([("t", CALL), ("t", request())], [], Worker("new", "shop:2", 0, version="2"))
    ((change,),) = [service["changes"] for service in history.changes()]
    assert (change["text"], change["possible_cause"]) == ("502", True)


def test_common_values_come_from_the_request_span_despite_background_work(history):
    for number in range(8):
        has_failed = number % 2 == 1
        attributes = {"http.request.method": "POST", "tenant": "acme" if has_failed else "other"}
        attributes["celery.state"] = "FAILURE" if has_failed else "SUCCESS"  # only the outcome
        span = build_span("order", status="error" if has_failed else "ok", attributes=attributes)
        history.write([(f"t{number}", span)], [], build_worker())
        if not has_failed:
            history.write([(f"t{number}", build_span("mail", "order"))], [], build_worker())
    assert [(value["name"], value["value"]) for value in history.in_common("t1")] == [
        ("tenant", "acme")
    ]


@pytest.mark.slow
def test_page_labels_a_possible_cause(chromium):
    with ReceivedPage(Address("127.0.0.1", 0)) as received:
        write(received.history, [HANDLED, CALL, request()])
        with chromium.page(received.url) as page:
            for panel in ("#trouble-list", "#trace-list", "#waterfall"):
                page.wait(text_is_visible(panel, "possible cause: HTTP 502"))
            assert page.errors == []
