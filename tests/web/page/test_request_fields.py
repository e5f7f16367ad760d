# SPDX-License-Identifier: Apache-2.0
"""Filtering requests by service, process or an application-defined field."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from heliograph.apps.collect._page import ReceivedPage
from heliograph.apps.collect._receiver import Address
from heliograph.web import Page
from heliograph.web._history import History
from heliograph.web._history.database import connected
from heliograph.web._page.live_page import _recorders, live_page
from tests.apps.demo.browser import Browser
from tests.support.history_samples import build_log, build_span, build_worker

LIMITS = {"traces": 100, "kept": 100, "logs": 100, "series": 0}


def fill(history: History) -> None:
    """Write four requests from two services for three tenants. The second one fails."""
    for number, (sender, tenant) in enumerate(
        [("shop:1", "nordwind"), ("shop:2", "nordwind"), ("shop:2", "albers"), ("bank:3", "kranz")]
    ):
        attributes = {"tenant": tenant, "http.route": "/orders", "url.path": f"/orders/{number}"}
        status = "error" if number == 1 else "unset"
        request = build_span(
            "a",
            name="GET /orders",
            kind="server",
            sender=sender,
            attributes=attributes,
            status=status,
        )
        query = build_span("b", "a", name="SELECT", kind="client", attributes={"row": number})
        record = build_log(name=f"said.{tenant}", trace_id=f"t{number}", span_id="a")
        history.write(
            [(f"t{number}", span) for span in (request, query)], [record], build_worker(sender)
        )


def filtered_ids(history: History, **only: str) -> list[str]:
    return sorted(trace["id"] for trace in history.latest(0, LIMITS, only)["traces"])


def test_filters_apply_to_lists_overview_routes_and_search(tmp_path: Path) -> None:
    history = History(tmp_path / "page.sqlite")
    fill(history)
    assert {row["name"]: dict(row["values"]) for row in history.choices()} == {
        "service": {"bank": 1, "shop": 3},
        "process": {"bank:3": 1, "shop:1": 1, "shop:2": 2},
        "tenant": {"albers": 1, "kranz": 1, "nordwind": 2},
    }
    assert filtered_ids(history, service="shop") == ["t0", "t1", "t2"]
    assert filtered_ids(history, process="shop:2") == ["t1", "t2"]
    assert filtered_ids(history, tenant="nordwind") == ["t0", "t1"]
    assert filtered_ids(history, process="shop:2", tenant="nordwind") == ["t1"]
    assert filtered_ids(history, tenant="it's gone") == []

    latest = history.latest(0, LIMITS, {"tenant": "nordwind"})
    assert sum(count for _, count, _ in latest["overview"]["minutes"]) == 2
    assert {row["name"] for _, row in latest["logs"]} == {"said.nordwind"}
    assert [row["count"] for row in history.routes({"tenant": "albers"})] == [1]
    results = history.search("orders", only={"tenant": "albers"})
    assert [row["id"] for row in results["traces"]] == ["t2"]


@pytest.mark.medium
def test_high_cardinality_field_is_not_offered(tmp_path: Path) -> None:
    history = History(tmp_path / "page.sqlite")
    orders = [
        (f"t{n}", build_span("a", attributes={"order": n, "country": "no"})) for n in range(201)
    ]
    history.write(orders, [], build_worker())
    assert [choice["name"] for choice in history.choices()] == ["country"]


def test_celery_attributes_are_not_offered_as_filters(tmp_path):
    history = History(tmp_path / "page.sqlite")
    job = build_span(
        "a", kind="consumer", attributes={"celery.reply_to": "x", "shop.tenant": "kranz"}
    )
    history.write([("t", job)], [], build_worker())
    assert [choice["name"] for choice in history.choices()] == ["shop.tenant"]


@pytest.mark.medium
def test_fields_option_adds_filters(tmp_path: Path) -> None:
    live_page(Page(directory=tmp_path, fields=["http.route", "row", "absent"]))
    history, _ = _recorders[tmp_path.resolve()]
    fill(history)
    names = {choice["name"] for choice in history.choices()}
    assert names == {"service", "process", "tenant", "http.route", "row"}
    assert filtered_ids(history, row="2") == ["t2"]


@pytest.mark.parametrize("fields", ["tenant", None, [7]])
def test_fields_option_must_be_a_list_of_strings(fields: Any) -> None:
    with pytest.raises(TypeError, match=r'fields must be a list of names, such as \["tenant"\]'):
        Page(fields=fields)


@pytest.mark.medium
def test_database_of_an_earlier_release_opens(tmp_path: Path) -> None:
    history = History(tmp_path / "page.sqlite")
    fill(history)
    with connected(history.file) as connection:  # restore the schema of 0.1.0
        connection.executescript(
            "DROP TRIGGER forget_fields; DROP TABLE request_field;"
            "DROP TABLE deploy; DROP TABLE member; DROP TABLE tally;"
            "DROP TRIGGER forget_failure; DROP TABLE cause; DROP TABLE folded;"
            "DROP TRIGGER forget_verdict; DROP TABLE verdict"
        )
    assert filtered_ids(history) == ["t0", "t1", "t2", "t3"]
    assert filtered_ids(history, service="bank") == ["t3"]
    assert (history.trace("t1") or {})["errors"] == (history.among_equal("t1") or {})["count"] == 1
    assert history.changes() == []
    fill(history)
    assert filtered_ids(history, tenant="kranz") == ["t3"]


@pytest.mark.medium
def test_fields_are_deleted_with_their_requests(tmp_path: Path) -> None:
    history = History(tmp_path / "page.sqlite")
    fill(history)
    with connected(history.file) as connection:
        connection.execute("DELETE FROM trace WHERE id != 't3'")
    assert [dict(choice["values"]) for choice in history.choices()] == [{"kranz": 1}]


@pytest.mark.thorough
def test_page_filters_by_tenant_and_stores_the_filter_in_its_url(chromium: Browser) -> None:
    def listed(count: int) -> str:
        return f"document.querySelectorAll('#trace-list button').length === {count}"

    def select(name: str) -> str:
        labels = "[...document.querySelectorAll('#filters label')]"
        return f"{labels}.find((each) => each.textContent.startsWith('{name}')).control"

    def choose(page: Any, name: str, value: str) -> None:
        # This is one script, because a redraw before the event would reset the value.
        element = select(name)
        page.do(f"{element}.value = '{value}'; {element}.dispatchEvent(new Event('change'))")

    with ReceivedPage(Address("127.0.0.1", 0)) as received:
        fill(received.history)
        with chromium.page(received.url) as page:
            page.wait(listed(4))
            # All words must match, in any order, and field values count.
            page.write("#trace-name", "nordwind shop:2")
            page.wait(listed(1))
            page.write("#trace-name", "")
            page.wait(listed(4))

            page.wait(f"{select('tenant')}.options.length === 4")
            choose(page, "tenant", "nordwind")
            page.wait(listed(2))
            page.wait(
                "document.querySelector('#overview-title').textContent.includes('2 requests')"
            )
            choose(page, "process", "shop:1")
            page.wait(listed(1))
            url = page.do("location.href")
            choose(page, "process", "")
            page.wait(listed(2))
            assert page.errors == []
        with chromium.page(url) as page:
            page.wait(listed(1))
            page.wait(f"{select('tenant')}.value === 'nordwind'")


@pytest.mark.medium
@pytest.mark.parametrize("field", ["service", "process"])
def test_field_named_like_a_built_in_filter_gets_its_own_filter(history, field):
    fill(history)
    history.write([("booking", build_span("a", attributes={field: "shop"}))], [], build_worker())

    choices = {choice["name"]: choice["values"] for choice in history.choices()}
    assert choices[f"{field} (field)"] == [("shop", 1)]
    for name, values in choices.items():
        for value, count in values:
            assert len(filtered_ids(history, **{name: value})) == count


@pytest.mark.medium
def test_filtered_page_receives_logs_that_were_written_before_their_request_ended(history):
    only = {"tenant": "albers"}
    history.write([], [build_log(body="started", trace_id="t")], build_worker())
    seen = history.latest(0, LIMITS, only)["number"]
    history.write([("t", build_span("a", kind="server", attributes=only))], [], build_worker())

    update = history.latest(seen, LIMITS, only)
    assert [log["body"] for _, log in update["logs"]] == ["started"]
    assert history.latest(update["number"], LIMITS, only)["logs"] == []
