# SPDX-License-Identifier: Apache-2.0
"""A search ranks matches in paths and IDs first, and accepts IDs as people paste them."""

from __future__ import annotations

import pytest

from heliograph.web._history.search import Rank
from tests.support.history_samples import build_log, build_span, build_worker

pytestmark = pytest.mark.medium

TRACE_ID = "4bf92f3577b34da6a3ce929d0e0e4736"
SPAN_ID = "00f067aa0ba902b7"


@pytest.mark.parametrize(
    ("attributes", "rank"),
    [
        ({"url.path": "/orders/45678"}, Rank.PATH_OR_ID),
        ({"url.query": "order=45678"}, Rank.PATH_OR_ID),
        ({"url.full": "http://stock:80/orders/A-45678/items"}, Rank.PATH_OR_ID),
        ({"order.id": 45678}, Rank.PATH_OR_ID),
        ({"order_id": "45678"}, Rank.PATH_OR_ID),
        ({"line": '127.0.0.1:50000 - "GET /orders/45678 HTTP/1.1" 200'}, Rank.PATH_OR_ID),
        ({"line": '127.0.0.1:45678 - "GET /orders/3 HTTP/1.1" 200'}, Rank.WHOLE_WORDS),
        ({"line": 'File "/srv/shop.py", line 45678'}, Rank.WHOLE_WORDS),
        ({"url.full": "http://stock:45678/orders/3"}, Rank.WHOLE_WORDS),
        ({"paid": 45678, "process.pid": 45678}, Rank.WHOLE_WORDS),
        ({"url.path": "/orders/456789"}, Rank.PARTIAL),
    ],
)
def test_rank_depends_on_where_the_word_is(history, attributes, rank):
    span = build_span("a", attributes=attributes)
    history.write([("t", span)], [build_log(attributes=attributes)], build_worker())
    result = history.search("45678")
    assert [trace["rank"] for trace in result["traces"]] == [rank]
    assert [log["rank"] for _, log in result["logs"]] == [rank]


@pytest.mark.parametrize(
    "query",
    [
        "#4711",
        f"trace_id={TRACE_ID}",
        f"Trace ID: {TRACE_ID.upper()}",
        f'"trace_id": "0x{TRACE_ID}",',
        f"0x{TRACE_ID}",
        f"span_id=0x{SPAN_ID}",
        f"00-{TRACE_ID}-b7ad6b7169203331-01",
        f"traceparent: 00-{TRACE_ID}-b7ad6b7169203331-01",
        f"https://shop.example/telemetry/#trace={TRACE_ID}",
    ],
)
def test_pasted_id_finds_the_request_and_its_log_record(history, query):
    spans = [(TRACE_ID, build_span(SPAN_ID)), ("other", build_span("a"))]
    record = build_log(body="order 4711", trace_id=TRACE_ID, span_id=SPAN_ID)
    history.write(spans, [record, build_log(body="other")], build_worker())
    result = history.search(query)
    assert [trace["id"] for trace in result["traces"]] == [TRACE_ID]
    assert len(result["logs"]) == 1
