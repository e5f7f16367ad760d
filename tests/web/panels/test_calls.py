# SPDX-License-Identifier: Apache-2.0
"""The page shows a request's queries and outgoing calls, and reveals N+1 problems."""

from __future__ import annotations

import json

import pytest

from heliograph.apps.collect._page import ReceivedPage
from heliograph.apps.collect._receiver import Address
from heliograph.web._history import History
from heliograph.web._panels.calls import describe_call
from tests.support.history_samples import NOW_NS, build_span, build_worker
from tests.web.page.layout_checks import assert_no_overflow, assert_sufficient_contrast

COLUMNS = ", ".join(f'"book"."column_{number}"' for number in range(200))
MARKUP = "SELECT <img src=x>"


def call(number, attributes):
    start = NOW_NS + number * 1000
    return build_span(
        f"s{number}", "request", name="SELECT", kind="client", start=start, end=start + 500,
        attributes=attributes,
    )  # fmt: skip


def write_loop(history, repetitions):
    """Write a request that alternates between two queries and an HTTP call."""
    calls = [{"db.statement": MARKUP}]
    for number in range(repetitions):
        calls += [
            {"db.query.text": f'SELECT {COLUMNS} FROM "book" WHERE "book"."id" = {number}'},
            {"db.statement": "SELECT name FROM author WHERE id = %s"},
            {"http.method": "GET", "http.url": f"http://stock/books/{number}"},
        ]
    spans = [build_span("request", kind="server"), *(call(*each) for each in enumerate(calls))]
    history.write([("t", each) for each in spans], [], build_worker())


@pytest.mark.parametrize(
    ("statement", "label"),
    [
        ("SELECT a1\n  FROM t2 WHERE b = 'it''s' AND c > 1.5",
         "SELECT a1 FROM t2 WHERE b = ? AND c > ?"),
        ("DELETE FROM t WHERE id IN ($1, $2,$3) /*traceparent='00'*/",
         "DELETE FROM t WHERE id IN (?)"),
        ("INSERT INTO `t` VALUES (%(a)s, :b), (%s, ?)", "INSERT INTO t VALUES (?)"),
        ("SELECT a::text FROM t WHERE b = 'truncated…", "SELECT a::text FROM t WHERE b = ?"),
        (f'SELECT DISTINCT {COLUMNS} FROM "book" JOIN ebook ON ebook.id = "book"."id"',
         "SELECT DISTINCT … FROM book JOIN ebook ON ebook.id = id"),
    ],
    ids=["literals", "list", "rows", "truncated", "columns"],
)  # fmt: skip
def test_statement_is_normalized(statement, label):
    assert describe_call("client", {"db.statement": statement})["label"] == label


def test_quoting_queries_of_django_are_not_counted():
    assert not describe_call("client", {"db.statement": "SELECT QUOTE(?), QUOTE(?)"})["query"]


def test_statements_and_urls_are_redacted(tmp_path):
    url = "https://ann:hunter2@bank.test:8443/reset/hunter2hunter2hunter2hunter2?token=hunter2"
    spans = [
        build_span("request", attributes={"url.path": "/a", "url.query": "page=2&token=hunter2"}),
        call(1, {"db.statement": f'SELECT {COLUMNS} FROM a WHERE password = "hunter2"'}),
        call(2, {"http.request.method": "POST", "url.full": url}),
    ]
    history = History(tmp_path / "page.sqlite")
    history.write([("t", each) for each in spans], [], build_worker())

    trace = history.trace("t")

    assert "hunter2" not in json.dumps(trace)
    assert trace["about"] == "/a?page=2&token=***"
    assert [each["label"] for each in trace["spans"][1:]] == [
        "SELECT … FROM a WHERE password = ***",
        "POST bank.test:8443/reset/***",
    ]


@pytest.mark.medium
def test_query_summary_includes_spans_that_are_not_displayed(tmp_path):
    history = History(tmp_path / "page.sqlite")
    write_loop(history, 100)

    trace = history.trace("t")

    label = "SELECT … FROM book WHERE id = ?"
    assert trace["queries"] == {"count": 201, "took": 100_500, "identical": 100, "label": label}
    assert [each["more"]["count"] for each in trace["spans"] if "more" in each] == [34, 34, 34]


@pytest.mark.slow
def test_rows_are_folded_by_statement_and_fill_the_window(chromium):
    with ReceivedPage(Address("127.0.0.1", 0)) as received:
        write_loop(received.history, 100)
        with chromium.page(received.url, width=1920, height=1080) as page:
            page.wait("document.querySelector('#waterfall .span')")
            labels = "[...document.querySelectorAll('#waterfall .label')].map((e) => e.innerText)"
            assert page.do(labels)[1:] == [
                MARKUP,
                "100 × SELECT … FROM book WHERE id = ?",
                "100 × SELECT name FROM author WHERE id = ?",
                "100 × GET stock/books/?",
            ]
            assert page.count("main img") == 0
            assert page.count("#waterfall .span:has(> summary .bar)") == 5
            assert "201 queries in 101 µs, 100 of them identical" in page.text(".queries")
            bottom = page.do("document.querySelector('#traces').getBoundingClientRect().bottom")
            assert 1050 < bottom <= 1080
            assert_no_overflow(page)
            assert_sufficient_contrast(page)
            assert page.errors == []


def test_statements_that_differ_in_a_sign_or_a_boolean_are_identical():
    statements = ["UPDATE t SET a=-1, b=true, c=c-1", "UPDATE t SET a=2, b=FALSE, c=c-2"]

    patterns = {describe_call("client", {"db.statement": text})["pattern"] for text in statements}

    assert patterns == {"UPDATE t SET a=?, b=?, c=c-?"}
