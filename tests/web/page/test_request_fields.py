# SPDX-License-Identifier: Apache-2.0
"""Requests of one service, process, customer or tenant, and no others."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from heliograph.apps.collect.receiver import Address
from heliograph.apps.page import ReceivedPage
from heliograph.web import Page
from heliograph.web.history import History
from heliograph.web.history.database import connected
from heliograph.web.page.live_page import _recorders, live_page
from tests.apps.demo.browser import Browser
from tests.support.history_samples import build_log, build_span, build_worker

MOST = {"traces": 100, "kept": 100, "logs": 100, "series": 0}


def fill(history: History) -> None:
    """Four requests of two services, for three tenants, of which one has a query."""
    for number, (sender, tenant) in enumerate(
        [("shop:1", "nordwind"), ("shop:2", "nordwind"), ("shop:2", "albers"), ("bank:3", "kranz")]
    ):
        about = {"tenant": tenant, "http.route": "/orders", "url.path": f"/orders/{number}"}
        failed = "error" if number == 1 else "unset"
        request = build_span(
            "a", name="GET /orders", kind="server", sender=sender, attributes=about, status=failed
        )
        query = build_span("b", "a", name="SELECT", kind="client", attributes={"row": number})
        said = build_log(name=f"said.{tenant}", trace_id=f"t{number}", span_id="a")
        history.write(
            [(f"t{number}", each) for each in (request, query)], [said], build_worker(sender)
        )


def asked(history: History, **only: str) -> list[str]:
    return sorted(each["id"] for each in history.latest(0, MOST, only)["traces"])


def test_requests_are_chosen_by_what_they_were_for(tmp_path: Path) -> None:
    history = History(tmp_path / "page.sqlite")
    fill(history)
    assert {each["name"]: dict(each["values"]) for each in history.choices()} == {
        "service": {"bank": 1, "shop": 3},
        "process": {"bank:3": 1, "shop:1": 1, "shop:2": 2},
        "tenant": {"albers": 1, "kranz": 1, "nordwind": 2},
    }
    assert asked(history, service="shop") == ["t0", "t1", "t2"]
    assert asked(history, process="shop:2") == ["t1", "t2"]
    assert asked(history, tenant="nordwind") == ["t0", "t1"]
    assert asked(history, process="shop:2", tenant="nordwind") == ["t1"]
    assert asked(history, tenant="it's gone") == []

    found = history.latest(0, MOST, {"tenant": "nordwind"})
    assert [count for _, count, _ in found["overview"]["minutes"]] == [2]
    assert {each["name"] for _, each in found["logs"]} == {"said.nordwind"}
    assert [each["count"] for each in history.routes({"tenant": "albers"})] == [1]
    chosen = history.search("orders", only={"tenant": "albers"})
    assert [each["id"] for each in chosen["traces"]] == ["t2"]


def test_a_field_with_countless_values_is_no_choice(tmp_path: Path) -> None:
    history = History(tmp_path / "page.sqlite")
    orders = [
        (f"t{n}", build_span("a", attributes={"order": n, "country": "no"})) for n in range(201)
    ]
    history.write(orders, [], build_worker())
    assert [each["name"] for each in history.choices()] == ["country"]


def test_celery_attributes_are_not_offered_as_filters(tmp_path):
    history = History(tmp_path / "page.sqlite")
    job = build_span(
        "a", kind="consumer", attributes={"celery.reply_to": "x", "shop.tenant": "kranz"}
    )
    history.write([("t", job)], [], build_worker())
    assert [each["name"] for each in history.choices()] == ["shop.tenant"]


def test_a_page_names_further_fields(tmp_path: Path) -> None:
    live_page(Page(directory=tmp_path, fields=["http.route", "row", "absent"]))
    history, _ = _recorders[tmp_path.resolve()]
    fill(history)
    names = {each["name"] for each in history.choices()}
    assert names == {"service", "process", "tenant", "http.route", "row"}
    assert asked(history, row="2") == ["t2"]


@pytest.mark.parametrize("fields", ["tenant", None, [7]])
def test_fields_are_a_list_of_names(fields: Any) -> None:
    with pytest.raises(TypeError, match=r'fields must be a list of names, such as \["tenant"\]'):
        Page(fields=fields)


def test_a_file_of_an_earlier_release_opens(tmp_path: Path) -> None:
    history = History(tmp_path / "page.sqlite")
    fill(history)
    with connected(history.file) as connection:  # as 0.1.0 has written it
        connection.executescript(
            "DROP TRIGGER forget_fields; DROP TABLE request_field;"
            "DROP TABLE deploy; DROP TABLE member; DROP TABLE tally;"
            "DROP TRIGGER forget_failure; DROP TABLE cause; DROP TABLE folded;"
            "DROP TRIGGER forget_verdict; DROP TABLE verdict"
        )
    assert asked(history) == ["t0", "t1", "t2", "t3"]
    assert asked(history, service="bank") == ["t3"]
    assert (history.trace("t1") or {})["errors"] == (history.among_equal("t1") or {})["count"] == 1
    assert history.changes() == []
    fill(history)
    assert asked(history, tenant="kranz") == ["t3"]


def test_fields_are_forgotten_with_their_requests(tmp_path: Path) -> None:
    history = History(tmp_path / "page.sqlite")
    fill(history)
    with connected(history.file) as connection:
        connection.execute("DELETE FROM trace WHERE id != 't3'")
    assert [dict(each["values"]) for each in history.choices()] == [{"kranz": 1}]


@pytest.mark.thorough
def test_the_page_shows_one_tenant_and_its_address_keeps_it(chromium: Browser) -> None:
    def listed(count: int) -> str:
        return f"document.querySelectorAll('#trace-list button').length === {count}"

    def select(name: str) -> str:
        labels = "[...document.querySelectorAll('#filters label')]"
        return f"{labels}.find((each) => each.textContent.startsWith('{name}')).control"

    def choose(page: Any, name: str, value: str) -> None:
        page.do(f"{select(name)}.value = '{value}'")
        page.do(f"{select(name)}.dispatchEvent(new Event('change'))")

    with ReceivedPage(Address("127.0.0.1", 0)) as received:
        fill(received.history)
        with chromium.page(received.url) as page:
            page.wait(listed(4))
            # All words must be there, in whatever order; a customer's name is one.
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
            address = page.do("location.href")
            choose(page, "process", "")
            page.wait(listed(2))
            assert page.errors == []
        with chromium.page(address) as page:
            page.wait(listed(1))
            page.wait(f"{select('tenant')}.value === 'nordwind'")


@pytest.mark.parametrize("field", ["service", "process"])
def test_field_named_like_a_built_in_filter_gets_its_own_filter(history, field):
    fill(history)
    history.write([("booking", build_span("a", attributes={field: "shop"}))], [], build_worker())

    choices = {choice["name"]: choice["values"] for choice in history.choices()}
    assert choices[f"{field} (field)"] == [("shop", 1)]
    for name, values in choices.items():
        for value, count in values:
            assert len(asked(history, **{name: value})) == count
