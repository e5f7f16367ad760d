# SPDX-License-Identifier: Apache-2.0
"""The page counts, lists and opens each request, even if several belong to one trace."""

from __future__ import annotations

import json
from contextlib import ExitStack

import pytest

from heliograph.apps.collect._page import ReceivedPage
from heliograph.apps.collect._receiver import Address
from tests.support.history_samples import build_log, build_span, build_worker
from tests.web.page.layout_checks import wait_for_text
from tests.web.page.page_server import PageServer

pytestmark = pytest.mark.slow

TRACE_ID = "4bf92f3577b34da6a3ce929d0e0e4736"


def write_request(history, number, status_code):
    span = build_span(
        f"{number:016x}",
        f"caller{number}",
        name="GET /orders/{id}",
        kind="server",
        status="error" if status_code == 500 else "unset",
        attributes={"url.path": f"/orders/{number}", "http.response.status_code": status_code},
    )
    log = build_log(body=f"order {number}", trace_id=TRACE_ID, span_id=span["id"])
    history.write([(TRACE_ID, span)], [log], build_worker())


def test_open_page_lists_each_request_once_when_a_trace_gains_more(chromium):
    with ReceivedPage(Address("127.0.0.1", 0)) as received:
        write_request(received.history, 4700, 500)
        with chromium.page(received.url) as page:
            wait_for_text(page, "#waterfall .whole", "/orders/4700 500")
            page.click("#waterfall .span summary")

            for number in range(4701, 4705):
                write_request(received.history, number, 200)
            wait_for_text(page, "#overview-title", "1 of 5 requests failed")
            wait_for_text(page, "#traces-status", "5 of 5")
            wait_for_text(page, "#trace-list [aria-current]", "/orders/4700 500")

            page.click("nav a[href='#events']")
            page.write("#event-name", "4703")
            page.click("#event-list summary")
            page.wait("document.querySelector('#event-list button')")
            page.click("#event-list button")
            wait_for_text(page, "#waterfall .whole", "/orders/4703 200")
            assert page.text("#waterfall .whole code") == TRACE_ID

            page.write("#search-text", "4702")
            wait_for_text(page, "#waterfall .whole", "/orders/4702 200")
            assert page.errors == []


@pytest.fixture
def services(tmp_path):
    """Two services by data directory, which sample half of the traces that they start."""
    command = ["uvicorn", "tests.web.page.relay:app", "--workers", "2", "--port", "0"]
    with ExitStack() as stack:
        servers = {}
        for name in ("shop", "stock"):
            (tmp_path / name).mkdir()
            server = PageServer(
                tmp_path / name,
                command,
                "Application startup complete",
                "/telemetry/",
                OTEL_SERVICE_NAME=name,
                OTEL_TRACES_SAMPLER="parentbased_traceidratio",
                OTEL_TRACES_SAMPLER_ARG="0.5",
            )
            servers[tmp_path / name] = stack.enter_context(server)
        yield servers


def read_ledger(directory):
    return [json.loads(line) for line in (directory / "ledger").read_text("utf-8").splitlines()]


def find_request(service, number):
    """Return the only request that has an order's number in a path."""
    matches = []
    cursor = ""
    while cursor is not None:
        page = json.loads(service.get_from_page(f"search?text={number}&rank=2&rest={cursor}"))
        matches += page["traces"]
        cursor = page["rest"]
    (key,) = {match["id"] for match in matches}
    return json.loads(service.get_from_page(f"trace?id={key}"))


def test_services_that_call_each_other_agree_with_their_ledgers(chromium, services):
    shop, stock = services.values()
    for number in range(301, 331):  # each calls the peer five times, which calls back once
        caller, peer = (shop, stock) if number % 3 else (stock, shop)
        caller.get(f"/orders/{number}?peer={peer.base_url}&calls=5")

    for directory, service in services.items():
        ledger = read_ledger(directory)
        sampled = {entry["number"]: entry["failed"] for entry in ledger if entry["sampled"]}
        failure_count = sum(sampled.values())
        assert 0 < len(sampled) < len(ledger)
        with service.open_page(chromium) as page:
            wait_for_text(page, "#overview-title", f"{failure_count} of {len(sampled)} requests")
            assert "except unsampled requests" in page.text("#overview-period")
            assert "dropped" not in page.text("header")
        (route,) = json.loads(service.get_from_page("routes"))
        assert (route["count"], route["failed"]) == (len(sampled), failure_count)
        for number, has_failed in sampled.items():
            request = find_request(service, number)
            assert request["about"].startswith(f"/orders/{number}?")
            assert request["about"].endswith(" 500" if has_failed else " 200")
            assert (f"order {number} has no" in request["failure"]) == has_failed
            messages = [log["body"] for log in request["logs"] if "handling" in str(log["body"])]
            assert messages == [f"handling order {number}"]
