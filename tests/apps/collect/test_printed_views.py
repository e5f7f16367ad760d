# SPDX-License-Identifier: Apache-2.0
"""The text and JSON output of `collect`."""

from __future__ import annotations

import json
import math
import time
import traceback
from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from heliograph.apps.collect import (
    Batch,
    Scope,
    Source,
    SpanEvent,
    SpanLink,
    SummaryPoint,
    decode,
)
from heliograph.apps.collect._printed_views import LineBlock, MetricsTable, Viewer, json_objects
from heliograph.apps.collect._terminal_text import (
    Line,
    log_line,
    metric_row,
    sanitize_for_terminal,
    trace_lines,
)
from heliograph.apps.collect._traces import FlushDelays, Trace
from tests.support.otlp_samples import (
    SOURCE,
    TRACE_ID,
    build_exponential_point,
    build_histogram_point,
    build_log,
    build_metric,
    build_number_point,
    build_span,
    metrics_request,
)

TILL_SOURCE = Source({"service.name": "till"}, "", Scope("till", "1", "", {}))
UNNAMED_SOURCE = Source({}, "", Scope("", "", "", {}))


def text(line: Line) -> str:
    return "".join(piece for piece, _ in line).rstrip()


# -- Traces ----------------------------------------------------------------------------------------


def test_trace_is_a_tree_with_durations_and_bars() -> None:
    trace = Trace(
        TRACE_ID,
        (
            build_span("pay", "checkout", start=6_000_000, end=12_000_000, kind="client"),
            build_span("pick", "checkout", start=0, end=3_000_000, attributes={"shelf": "A 7"}),
            build_span("checkout", start=0, end=12_000_000, kind="server"),
        ),
    )

    assert [text(line) for line in trace_lines(trace)] == [
        f"trace {TRACE_ID}  shop  3 spans  12.0 ms",
        "  checkout  12.0 ms  ━━━━━━━━━━━━  server",
        '  ├─ pick   3.00 ms  ━━━           shelf="A 7"',
        "  └─ pay    6.00 ms        ━━━━━━  client",
    ]


def test_span_line_shows_service_error_lateness_events_and_links() -> None:
    events = (SpanEvent(0, "retry", {}),)
    links = (SpanLink(TRACE_ID, "b", {}), SpanLink(TRACE_ID, "c", {}))
    trace = Trace(
        TRACE_ID,
        (
            build_span("a", "gone", status="error", status_message="no money", source=TILL_SOURCE),
            build_span("b", "a", status="error", events=events, links=links, source=UNNAMED_SOURCE),
        ),
        frozenset({"b"}),
    )

    assert [text(line) for line in trace_lines(trace)] == [
        f"trace {TRACE_ID}  till  2 spans  1.00 ms  again, with 1 more",
        "  a     1.00 ms  ━━━━━━━━━━━━  till  error: no money  parent not received",
        "  └─ b  1.00 ms  ━━━━━━━━━━━━  error  late  1 event  2 links",
    ]


def test_failed_request_shows_its_exception_and_omits_connection_attributes() -> None:
    raised = {"exception.type": "LookupError", "exception.message": "order 7 has no customer"}
    request = build_span(
        "GET /orders/{number}",
        kind="server",
        status="error",
        events=(SpanEvent(0, "exception", {**raised, "exception.stacktrace": "long"}),),
        attributes={
            "http.scheme": "http",
            "http.host": "127.0.0.1:8000",
            "net.host.port": 8000,
            "http.target": "/orders/7",
            "http.user_agent": "curl",
            "http.status_code": 500,
        },
    )

    assert text(trace_lines(Trace(TRACE_ID, (request,)))[1]) == (
        "  GET /orders/{number}  1.00 ms  ━━━━━━━━━━━━  server  "
        "error: LookupError: order 7 has no customer  "
        "http.target=/orders/7  http.status_code=500  … 4 more  1 event"
    )


def test_single_span_without_a_service() -> None:
    trace = Trace(TRACE_ID, (build_span("a", source=UNNAMED_SOURCE, end=0, kind="unspecified"),))

    assert [text(line) for line in trace_lines(trace)] == [
        f"trace {TRACE_ID}  1 span  0 ns",
        "  a  0 ns  ━",
    ]


def test_excess_attributes_are_omitted_and_counted() -> None:
    attributes: dict[str, Any] = {f"key{number}": number for number in range(12)}
    trace = Trace(
        TRACE_ID, (build_span("a", attributes={"exception.stacktrace": "long", **attributes}),)
    )

    line = text(trace_lines(trace)[1])

    assert "key9=9  … 2 more" in line
    assert "stacktrace" not in line


@pytest.mark.medium
@given(
    st.lists(
        st.tuples(st.text(max_size=5), st.integers(0, 2**63), st.integers(0, 2**63)), min_size=1
    )
)
def test_arbitrary_spans_give_one_printable_line_each(parts: list[tuple[str, int, int]]) -> None:
    spans = tuple(
        build_span(str(index), name=name, start=start, end=end, attributes={name: name})
        for index, (name, start, end) in enumerate(parts)
    )

    lines = [text(line) for line in trace_lines(Trace(TRACE_ID, spans))]

    assert len(lines) == len(spans) + 1
    assert all(line.isprintable() for line in lines)


# -- Log records -----------------------------------------------------------------------------------


@pytest.fixture
def in_utc(monkeypatch: pytest.MonkeyPatch) -> Any:
    monkeypatch.setenv("TZ", "UTC")
    time.tzset()
    yield
    monkeypatch.undo()
    time.tzset()


@pytest.mark.usefixtures("in_utc")
@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({}, "22:13:20.123  INFO   shop.order.placed  shop"),
        (
            {"attributes": {"count": 3}, "trace_id": TRACE_ID, "severity": 24},
            "22:13:20.123  FATAL  shop.order.placed  count=3  shop  trace 0af76519",
        ),
        ({"severity": 1}, "22:13:20.123  TRACE  shop.order.placed  shop"),
        ({"severity": 13}, "22:13:20.123  WARN   shop.order.placed  shop"),
        ({"severity": 99}, "22:13:20.123  FATAL  shop.order.placed  shop"),
        (
            {
                "event_name": "",
                "body": "a plain\x1b[31m message",
                "severity": 0,
                "severity_text": "",
            },
            '22:13:20.123         "a plain\\u001b[31m message"  shop',
        ),
        (
            {"event_name": "", "body": {"a": [1, b"\x00"]}, "source": UNNAMED_SOURCE},
            '22:13:20.123  INFO   {"a":[1,"00"]}',
        ),
        ({"time": 0, "observed": 1_000_000}, "00:00:00.001  INFO   shop.order.placed  shop"),
        ({"time": 0}, "              INFO   shop.order.placed  shop"),
        ({"time": 2**64 - 1}, "23:34:33.709  INFO   shop.order.placed  shop"),
    ],
)
def test_log_record_is_one_line(fields: dict[str, Any], expected: str) -> None:
    assert text(log_line(build_log(**fields))) == expected


OWN_FRAMES = (
    '  File "/srv/shop/app.py", line 7, in main\n  File "/srv/shop/pay.py", line 12, in pay\n'
)
CAUSES = (
    'Caused by shop.Declined\n  File "/srv/shop/card.py", line 3, in charge\n'
    'Caused by bank.open.<locals>.Closed\n  File "/srv/bank.py", line 40, in open\n'
)


def printed_origin(stacktrace: object, code: dict[str, object] | None = None) -> str:
    """Return what `collect` prints between a failure's event name and its service."""
    log = build_log(attributes={"exception.stacktrace": stacktrace, **(code or {})})
    (block,) = Viewer().add(Batch((), (), (log,)), 0)
    assert isinstance(block, LineBlock)
    return text(block.lines[0]).partition("shop.order.placed")[2].removesuffix("shop").strip()


@pytest.mark.parametrize(
    ("stacktrace", "expected"),
    [
        (OWN_FRAMES, "pay.py:12"),
        (OWN_FRAMES + CAUSES, "caused by bank.open.<locals>.Closed  bank.py:40"),
        (OWN_FRAMES + "Caused by KeyError\n", "caused by KeyError  pay.py:12"),
        (OWN_FRAMES + 'OSError: see File "a.py", line 1, in f (Caused by Timeout)', "pay.py:12"),
        (OWN_FRAMES + '  File "/srv/rules.py", line 2\n    if\nSyntaxError: no', "rules.py:2"),
        ('  File "a\x1b[2J.py", line 1, in f', '"a\\u001b[2J.py":1'),
        ("a.Failure\n\tat a.Shop.pay(Shop.java:3)\nCaused by: a.Closed", ""),
        (7, ""),
    ],
    ids=["frames", "causes", "unraised cause", "message", "syntax", "escape", "Java", "number"],
)
def test_failure_shows_its_last_cause_and_frame(stacktrace: object, expected: str) -> None:
    assert printed_origin(stacktrace) == expected


def test_code_location_takes_precedence_over_the_stack_trace() -> None:
    code: dict[str, object] = {"code.file.path": "/srv/views.py", "code.line.number": 5}

    assert printed_origin(OWN_FRAMES, code) == "views.py:5"
    assert printed_origin(OWN_FRAMES + CAUSES, code).endswith("Closed  views.py:5")
    assert printed_origin(OWN_FRAMES, {"code.file.path": "/srv/views.py"}) == "pay.py:12"


@pytest.mark.parametrize(
    ("statement", "expected"),
    [
        ("raise", "pay.py:2"),
        ("raise OSError from error", "pay.py:4"),
        ("raise ExceptionGroup('tasks', [error]) from None", "pay.py:2"),
    ],
)
def test_python_traceback_shows_where_its_last_exception_was_raised(
    statement: str, expected: str
) -> None:
    source = f"try:\n    1 / 0\nexcept Exception as error:\n    {statement}"
    with pytest.raises((ZeroDivisionError, OSError, ExceptionGroup)) as raised:
        exec(compile(source, "/srv/pay.py", "exec"), {})

    assert printed_origin("".join(traceback.format_exception(raised.value))) == expected


def test_out_of_range_timestamp_is_omitted() -> None:
    assert text(log_line(build_log(time=10**30))) == "              INFO   shop.order.placed  shop"


def test_text_is_truncated_and_escaped() -> None:
    assert sanitize_for_terminal("abc", 3) == "abc"
    assert sanitize_for_terminal("abcd", 3) == "ab…"
    assert sanitize_for_terminal("\x1b[2J") == '"\\u001b[2J"'
    assert sanitize_for_terminal("a\u202eb") == '"a\\u202eb"'


# -- Metrics ---------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("row", "expected"),
    [
        (
            metric_row(build_metric(), build_number_point(3, shop="A", plan="B")),
            ("shop.orders", "shop=A  plan=B", "3", "{order}", "counter"),
        ),
        (
            metric_row(
                build_metric(monotonic=False, temporality="delta"), build_number_point(0.123456)
            ),
            ("shop.orders", "", "0.1235", "{order}", "up-down counter, delta"),
        ),
        (
            metric_row(build_metric(kind="gauge", temporality=None), build_number_point(None)),
            ("shop.orders", "", "none", "{order}", "gauge"),
        ),
        (
            metric_row(
                build_metric(kind="histogram"),
                build_histogram_point((0, 4, 0), (1.0, 3.0), sum=8.0, max=3.0),
            ),
            (
                "shop.orders",
                "",
                "count 4  sum 8  p50 ≈2  p95 ≈2.9  p99 ≈2.98  max 3",
                "{order}",
                "histogram",
            ),
        ),
        (
            metric_row(build_metric(kind="exponential_histogram"), build_exponential_point()),
            ("shop.orders", "", "count 0", "{order}", "exponential histogram"),
        ),
        (
            metric_row(
                build_metric(kind="summary", temporality=None),
                SummaryPoint({}, 0, 0, 2, 3.0, ((0.5, 1.5), (0.999, 2.0))),
            ),
            ("shop.orders", "", "count 2  sum 3  p50 1.5  p99.9 2", "{order}", "summary"),
        ),
    ],
)
def test_series_is_one_row(row: tuple[str, ...], expected: tuple[str, ...]) -> None:
    assert row == expected


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        (1234.5, "1234.5"),
        (230.4499969482422, "230.45"),  # 230.45 as a float32
        (-123456.78, "-123456.8"),
        (0.1 + 0.2, "0.3"),
        (9999999.6, "10000000"),
        (123456789.4, "123456789"),
        (2**60, "1152921504606846976"),
        (float("nan"), "nan"),
    ],
)
def test_gauge_has_seven_significant_digits(value: float, expected: str) -> None:
    gauge = build_metric(kind="gauge", temporality=None)

    _, _, printed, _, _ = metric_row(gauge, build_number_point(value))

    assert printed == expected


# -- Buffering -------------------------------------------------------------------------------------

DELAYS = FlushDelays(quiet=1, rootless_idle_s=5, max_delay_s=10)


def test_log_records_are_shown_immediately() -> None:
    viewer = Viewer(DELAYS)

    (view,) = viewer.add(Batch(logs=(build_log(), build_log())), 0)

    assert isinstance(view, LineBlock)
    assert len(view.lines) == 2
    assert viewer.next_due() is None


def test_traces_and_metrics_are_shown_after_the_idle_delay() -> None:
    viewer = Viewer(DELAYS)

    assert viewer.add(Batch(spans=(build_span("root"),)), 0) == []
    assert (
        viewer.add(
            Batch(metrics=(build_metric(build_number_point(1), build_number_point(2, shop="A")),)),
            0.5,
        )
        == []
    )
    assert viewer.next_due() == 1
    assert viewer.due(0.9) == []
    (trace,) = viewer.due(1)
    assert isinstance(trace, LineBlock)
    assert viewer.next_due() == 1.5
    (table,) = viewer.due(1.5)
    assert isinstance(table, MetricsTable)
    assert (table.service, len(table.rows)) == ("shop", 2)
    assert viewer.next_due() is None


def test_each_service_has_a_table_with_its_latest_values() -> None:
    viewer = Viewer(DELAYS)
    viewer.add(Batch(metrics=(build_metric(build_number_point(1)),)), 0)
    viewer.add(
        Batch(
            metrics=(
                build_metric(build_number_point(2)),
                build_metric(build_number_point(5), source=TILL_SOURCE),
            )
        ),
        0,
    )

    views = viewer.rest()

    assert [
        (view.service, [row[2] for row in view.rows])
        for view in views
        if isinstance(view, MetricsTable)
    ] == [
        ("shop", ["2"]),
        ("till", ["5"]),
    ]
    assert viewer.rest() == []


def printed_values(*metrics):
    """Receive each metric in a separate batch, and return the values in the table."""
    viewer = Viewer()
    for metric in metrics:
        viewer.add(Batch(metrics=(metric,)), 0)
    return [row[2] for table in viewer.rest() for row in table.rows]


def test_every_delta_of_a_series_is_printed():
    first = build_metric(replace(build_number_point(5), time=1), temporality="delta")
    second = build_metric(replace(build_number_point(7), time=2), temporality="delta")

    assert printed_values(first, second) == ["5", "7"]


def test_totals_of_workers_with_the_same_resource_are_all_printed():
    first = build_metric(replace(build_number_point(5), start=1))
    second = build_metric(replace(build_number_point(7), start=2))

    assert printed_values(first, second) == ["5", "7"]


def test_series_that_only_differ_in_a_redacted_value_are_all_printed():
    metric = build_metric(build_number_point(5, token="a"), build_number_point(7, token="b"))

    assert printed_values(metric) == ["5", "7"]


@pytest.mark.parametrize(
    ("value", "expected"),
    [(123456.0, "123456"), (-9999.7, "-10000"), (12.3456, "12.35"), (1e300, "1e+300")],
)
def test_float_keeps_all_digits_before_the_decimal_point(value, expected):
    assert printed_values(build_metric(build_number_point(value))) == [expected]


def test_histogram_with_an_invalid_scale_is_printed_without_quantiles():
    point = replace(build_exponential_point(), scale=-2000)

    assert printed_values(build_metric(point, kind="exponential_histogram")) == ["count 0"]


def test_continuous_metrics_are_shown_after_the_maximum_delay() -> None:
    viewer = Viewer(DELAYS)
    for moment in range(20):
        viewer.add(Batch(metrics=(build_metric(build_number_point(moment)),)), moment / 2)

    assert viewer.next_due() == 10
    assert len(viewer.due(10)) == 1


def test_table_is_flushed_at_capacity() -> None:
    viewer = Viewer(DELAYS, capacity=2)

    views = viewer.add(
        Batch(metrics=(build_metric(*(build_number_point(1, shop=n) for n in range(3))),)), 0
    )

    assert [len(view.rows) for view in views if isinstance(view, MetricsTable)] == [2]
    assert len(viewer.rest()) == 1


def test_pending_data_is_shown_at_the_end() -> None:
    viewer = Viewer(DELAYS)
    viewer.add(Batch(spans=(build_span("child", "root"),)), 0)

    assert len(viewer.rest()) == 1


# -- JSON ------------------------------------------------------------------------------------------


def test_span_json_has_all_fields() -> None:
    span = build_span(
        "a",
        "b",
        attributes={"octets": b"\x00", "list": [math.inf, {"deep": math.nan}]},
        events=(SpanEvent(1, "retry", {"least": -math.inf}),),
        links=(SpanLink(TRACE_ID, "c", {}),),
    )

    (printed,) = json_objects(Batch(spans=(span,)), set())

    assert printed == {
        "kind": "span",
        "trace_id": TRACE_ID,
        "span_id": "a",
        "parent_id": "b",
        "name": "a",
        "span_kind": "internal",
        "start": 0,
        "end": 1_000_000,
        "duration": 1_000_000,
        "status": "unset",
        "status_message": "",
        "attributes": {"octets": "00", "list": ["Infinity", {"deep": "NaN"}]},
        "events": [{"time": 1, "name": "retry", "attributes": {"least": "-Infinity"}}],
        "links": [{"trace_id": TRACE_ID, "span_id": "c", "attributes": {}}],
        "trace_state": "",
        "dropped_attributes": 0,
        "dropped_events": 0,
        "flags": 1,
        "resource": {"service.name": "shop"},
        "scope": {
            "name": "shop",
            "version": "1.0.0",
            "schema_url": "https://shop.example/1",
            "attributes": {},
        },
    }


def test_point_json_has_the_fields_of_its_kind() -> None:
    batch = decode("metrics", metrics_request().SerializeToString(), "protobuf")

    points = list(json_objects(batch, set()))

    common = {"kind", "name", "unit", "description", "metric_kind", "temporality", "monotonic"}
    common |= {"attributes", "start", "time", "resource", "scope"}
    specific_fields = [
        {key: value for key, value in point.items() if key not in common} for point in points
    ]
    assert specific_fields[0] == {"value": 20.5}
    assert specific_fields[2] == {"value": 3}
    totals = {"count": 3, "sum": 6.0, "min": 1.0, "max": 3.0}
    assert specific_fields[3] == totals | {"bounds": [2.0], "bucket_counts": [1, 2]}
    assert specific_fields[5] == {
        "count": 3,
        "sum": 1.0,
        "min": -1.0,
        "max": 2.0,
        "scale": 1,
        "zero_count": 1,
        "positive": {"offset": 2, "bucket_counts": [1]},
        "negative": {"offset": -1, "bucket_counts": [1]},
    }
    assert specific_fields[7] == {
        "count": 2,
        "sum": 3.0,
        "quantiles": [{"quantile": 0.5, "value": 1.5}],
    }
    assert (points[2]["metric_kind"], points[2]["temporality"], points[2]["monotonic"]) == (
        "sum",
        "delta",
        True,
    )


def test_log_json_has_its_body_ids_and_scope() -> None:
    (printed,) = json_objects(Batch(logs=(build_log(body=b"\xff", trace_id=TRACE_ID),)), set())

    assert printed["kind"] == "log"
    assert (printed["body"], printed["trace_id"], printed["span_id"]) == ("ff", TRACE_ID, None)
    assert printed["scope"]["name"] == SOURCE.scope.name
    assert json.dumps(printed, allow_nan=False)


def test_scope_event_name_and_structured_body_are_redacted() -> None:
    log = build_log(
        source=Source({}, "", Scope("auth", "", "", {"api_key": "hunter2"})),
        event_name="login password=hunter2",
        body={"password": "hunter2", "users": [{"name": "Ada", "token": "hunter2"}]},
    )

    (printed,) = json_objects(Batch(logs=(log,)), set())

    assert "hunter2" not in str(printed)
    assert "api_key" in str(printed)
    mask = "[arrived unmasked] ***"
    assert printed["body"] == {"password": mask, "users": [{"name": "Ada", "token": mask}]}


@pytest.mark.security
def test_printed_output_is_redacted() -> None:
    attributes = {"http.route": "/join/{token}", "url.path": "/join/hunter2", "cookie": "hunter2"}
    batch = Batch(
        spans=(
            build_span("root", attributes=attributes, status_message="[parameters: ('hunter2',)]"),
        ),
        metrics=(build_metric(build_number_point(1, token="hunter2")),),
        logs=(build_log(body="GET /join/hunter2"),),
    )
    viewer = Viewer(DELAYS)

    printed = [*json_objects(batch, set())]

    assert printed[0]["attributes"] == attributes | {
        "url.path": "[arrived unmasked] /join/***",
        "cookie": "[arrived unmasked] ***",
    }
    assert "hunter2" not in str([printed, viewer.add(batch, 0), viewer.rest()])


@pytest.mark.parametrize(
    "difference",
    [
        {"unit": "other"},
        {"source": replace(SOURCE, scope=replace(SOURCE.scope, attributes={"pool": "b"}))},
    ],
)
def test_different_metrics_with_one_name_are_all_printed(difference):
    first = build_metric(build_number_point(5))
    second = replace(build_metric(build_number_point(7)), **difference)

    assert printed_values(first, second) == ["5", "7"]


def test_older_point_that_arrives_late_does_not_replace_the_newer_one():
    newer = build_metric(replace(build_number_point(7), time=2))
    older = build_metric(replace(build_number_point(5), time=1))

    assert printed_values(newer, older) == ["7"]


def test_severity_text_is_shown_if_there_is_no_severity_number():
    assert "  error  " in text(log_line(build_log(severity=0, severity_text="error")))
