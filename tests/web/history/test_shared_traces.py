# SPDX-License-Identifier: Apache-2.0
"""The requests and jobs of one trace are stored separately, in whichever order they arrive."""

from __future__ import annotations

import random
import sqlite3
from contextlib import closing

import pytest

from heliograph.web._history.database import connected
from heliograph.web._history.pruning import prune
from tests.support.history_samples import NOW_NS, build_log, build_span, build_worker

TRACE_ID = "4bf92f3577b34da6a3ce929d0e0e4736"
LIMITS = {"traces": 100, "kept": 100, "logs": 100, "series": 0}


def build_request(number, *, failed=False, kind="server"):
    """Return the log record and the spans of a request for an order, in the order they end."""
    attributes = {
        "url.path": f"/orders/{number}",
        "http.response.status_code": 500 if failed else 200,
        "tenant": f"tenant{number}",
    }
    outcome = {"status": "error", "message": f"no order {number}"} if failed else {}
    return [
        build_log(body=f"looking up #{number}", trace_id=TRACE_ID, span_id=f"query{number}"),
        build_span(f"query{number}", f"view{number}", start=NOW_NS + 20, **outcome),
        build_span(f"view{number}", f"request{number}", start=NOW_NS + 10),
        build_span(
            f"request{number}",
            f"{number:016x}",
            name="GET /orders/{id}",
            kind=kind,
            start=NOW_NS + number % 10,
            attributes=attributes,
            **outcome,
        ),
    ]


def write(history, items):
    spans = [(TRACE_ID, item) for item in items if "id" in item]
    history.write(spans, [item for item in items if "id" not in item], build_worker())


def write_shuffled(history, items, seed):
    generator = random.Random(seed)
    generator.shuffle(items)
    while items:
        size = generator.choice([1, 2, 5, 50])
        write(history, items[:size])
        del items[:size]


def count_requests(history):
    minutes = history.latest(0, LIMITS)["overview"]["minutes"]
    return sum(count for _, count, _ in minutes), sum(failed for _, _, failed in minutes)


@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(seed, marks=pytest.mark.medium) for seed in range(1, 10))]
)
def test_each_request_has_its_own_outcome_spans_and_logs(history, seed):
    failures = {4701: False, 4702: True, 4703: False, 4704: True}
    kind = "consumer" if seed % 2 else "server"
    requests = [build_request(number, failed=bad, kind=kind) for number, bad in failures.items()]
    write_shuffled(history, [item for request in requests for item in request], seed)

    assert count_requests(history) == (4, 2)
    assert [(route["count"], route["failed"]) for route in history.routes()] == [(4, 2)]
    assert len(history.latest(0, LIMITS)["traces"]) == 4
    for number, failed in failures.items():
        (summary,) = history.search(str(number))["traces"]
        request = history.trace(summary["id"])
        assert request["about"] == f"/orders/{number} {500 if failed else 200}"
        assert request["failure"] == (f"no order {number}" if failed else "")
        assert request["count"] == 3
        assert [log["body"] for log in request["logs"]] == [f"looking up #{number}"]
        assert len(history.latest(0, LIMITS, {"tenant": f"tenant{number}"})["logs"]) == 1
    with connected(history.file) as connection:
        tallies = connection.execute("SELECT times FROM tally WHERE hour = 0").fetchall()
    assert sum(int(times.strip("}").split()[1]) for (times,) in tallies) == 4


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(4))
def test_request_shows_the_requests_that_it_has_caused(history, seed):
    calls = [build_span(f"{number:016x}", "cart", kind="client") for number in (1, 2)]
    cart = build_span("cart", kind="server")
    write_shuffled(history, [*build_request(1), *build_request(2, failed=True), *calls, cart], seed)

    assert count_requests(history) == (3, 1)
    whole = history.trace(TRACE_ID)
    assert (whole["name"], whole["count"], whole["log_count"]) == ("cart", 9, 2)
    assert history.trace(f"{TRACE_ID}.query2")["about"] == "/orders/2 500"


@pytest.mark.medium
@pytest.mark.parametrize("is_one_batch", [False, True])
def test_request_that_is_instrumented_twice_counts_once(history, is_one_batch):
    for number in (1, 2, 3):
        *contents, inner = build_request(number)
        outer = build_span(inner["parent"], f"caller{number}", kind="server")
        if is_one_batch:
            write(history, [*contents, inner, outer])
        else:
            write(history, [*contents, inner])
            write(history, [outer])

    assert count_requests(history) == (3, 0)
    request = history.trace(f"{TRACE_ID}.request3")
    assert (request["count"], request["log_count"]) == (4, 1)


def test_unfinished_request_is_not_listed_or_counted(history):
    write(history, [*build_request(1), *build_request(2), *build_request(3)[:-1]])
    assert count_requests(history) == (2, 0)
    assert len(history.latest(0, LIMITS)["traces"]) == 2


@pytest.mark.medium
def test_spans_whose_parents_form_a_cycle_are_stored(history):
    cycle = [build_span("a", "b"), build_span("b", "a")]
    write(history, [*build_request(1), *build_request(2), *cycle])
    assert history.trace(f"{TRACE_ID}.b")["count"] == 2


@pytest.mark.medium
def test_traceparent_finds_its_request_and_the_trace_id_finds_all(history):
    write(history, [*build_request(1), *build_request(2)])
    (found,) = history.search(f"traceparent: 00-{TRACE_ID}-{2:016x}-01")["traces"]
    assert found["about"] == "/orders/2 200"
    assert len(history.search(TRACE_ID)["traces"]) == 2


@pytest.mark.medium
def test_span_index_is_deleted_with_its_requests(history):
    write(history, [*build_request(1), *build_request(2)])
    with connected(history.file, 1000) as connection:
        prune(connection, 0, 1)  # a limit of one page evicts everything
        assert connection.execute("SELECT * FROM request_span").fetchall() == []


@pytest.mark.medium
def test_database_without_the_span_index_opens(history):
    write(history, build_request(1, failed=True))
    with closing(sqlite3.connect(history.file)) as connection:
        connection.executescript("DROP TRIGGER forget_request_spans; DROP TABLE request_span")
    assert history.trace(TRACE_ID)["failure"] == "no order 1"
    write(history, build_request(2))
    assert count_requests(history) == (2, 1)
