# SPDX-License-Identifier: Apache-2.0
"""The display limits never cost a span or a log record the data that explains a failure."""

from __future__ import annotations

import pytest

from heliograph.web._panels.calls import describe_call
from heliograph.web._panels.display_data import failed_code
from tests.support.history_samples import NOW_NS, build_log, build_span, build_worker


def exception(exception_type, message, function):
    return {
        "exception.type": exception_type,
        "exception.message": message,
        "exception.stacktrace": (
            f'  File "/srv/shop/views.py", line 3, in {function}\n{exception_type}: {message}'
        ),
    }


def failed_span(span_id, parent_id, attributes):
    return build_span(
        span_id, parent_id, status="error", events=[(NOW_NS, "exception", attributes)]
    )


def test_exception_after_many_span_events_is_the_failure(history):
    events = [(NOW_NS + number, "item.checked", {}) for number in range(20)]
    events.append((NOW_NS + 20, "exception", exception("KeyError", "'A-17'", "order")))
    request = build_span("a", kind="server", status="error", events=events)

    history.write([("t", request)], [], build_worker())

    stored = history.trace("t")
    assert stored["failure"] == "KeyError: 'A-17'"
    names = [event["name"] for event in stored["spans"][0]["events"]]
    assert names == [*["item.checked"] * 7, "exception", "…"]


def test_status_after_many_attributes_is_stored(history):
    attributes = {f"order.field_{number}": number for number in range(100)}
    attributes |= {"url.path": "/orders", "http.response.status_code": 503}

    history.write(
        [("t", build_span("a", kind="server", attributes=attributes))], [], build_worker()
    )

    assert history.trace("t")["about"] == "/orders 503"


def test_stack_trace_is_that_of_the_failure_and_not_of_a_handled_error_of_its_class():
    request = failed_span("a", None, exception("KeyError", "'price'", "order"))
    handled = failed_span("b", "a", exception("KeyError", "'cache'", "read_cache"))

    lines = failed_code({"spans": [request, handled], "logs": [], "failure": "KeyError: 'price'"})

    assert lines[0].text.endswith("in order")


def test_stack_trace_of_the_failure_is_found_in_a_log_record_that_omits_its_module():
    request = failed_span("a", None, {"exception.type": "shop.SoldOut", "exception.message": "A"})
    handled = failed_span("b", "a", exception("KeyError", "'cache'", "read_cache"))
    log = build_log(attributes=exception("SoldOut", "A", "order"))

    lines = failed_code({"spans": [request, handled], "logs": [log], "failure": "shop.SoldOut: A"})

    assert lines[0].text.endswith("in order")


@pytest.mark.parametrize("table", ["orders", "users"])
def test_apostrophe_in_a_line_comment_does_not_hide_the_statement(table):
    statement = f"-- don't cache\nSELECT id FROM {table} WHERE name = 'x'"

    assert describe_call("client", {"db.statement": statement})["pattern"].endswith(
        f"FROM {table} WHERE name = ?"
    )
