# SPDX-License-Identifier: Apache-2.0
"""What the page says about data that is grouped, truncated or old is true, or names its basis."""

from __future__ import annotations

import signal
import sqlite3
import sys
import time
from contextlib import closing
from urllib.request import Request, urlopen

import pytest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

from heliograph.apps.collect import Receiver
from heliograph.apps.collect._page import ReceivedPage
from heliograph.apps.collect._receiver import Address
from heliograph.web._history import Series, Worker
from tests.support.history_samples import NOW_NS, build_log, build_span, build_worker
from tests.support.processes import background_process, read_line
from tests.web.page.layout_checks import text_is_visible, wait_across_reload, wait_for_text

pytestmark = pytest.mark.slow

HOUR_MS = 3_600_000
GAUGE = {"name": "queue", "unit": "1", "about": "", "kind": "gauge", "attributes": {}}
TOKEN = "a-token-for-this-test"
# A service whose only span exceeds the limits of both the SDK and the page. It prints its port.
SERVICE = """
from wsgiref.simple_server import WSGIRequestHandler, make_server

from opentelemetry import trace

from heliograph import otel, web

otel.configure("none", service_name="shop", auto_instrument=True)
app = web.wsgi(page=web.Page(directory="page"))
with trace.get_tracer("shop").start_as_current_span("import") as span:
    span.set_attributes({f"column.{number}": number for number in range(150)})
    for number in range(200):
        span.add_event("row.checked")
        if number == 100:
            span.record_exception(ValueError("invalid row"))
WSGIRequestHandler.log_message = lambda *_: None
with make_server("127.0.0.1", 0, app) as server:
    print(server.server_port)
    server.serve_forever()
"""


@pytest.fixture
def service(chromium, tmp_path):
    """Run `SERVICE`, and yield its process and its page, which shows the span."""
    command = (sys.executable, "-c", SERVICE)
    variables = {"HELIOGRAPH_PAGE_TOKEN": TOKEN}
    with background_process(*command, cwd=tmp_path, **variables) as process:
        lines = iter(lambda: read_line(process), "")
        port = next(int(line) for line in lines if line.strip().isdigit())
        with chromium.page(f"http://127.0.0.1:{port}/#token={TOKEN}") as page:
            wait_across_reload(page, "document.querySelector('#waterfall .span')")
            yield process, page


@pytest.fixture
def received():
    with ReceivedPage(Address("127.0.0.1", 0)) as received_page:
        yield received_page


def build_exception(message, line=5):
    stack = f"""Traceback (most recent call last):
  File "/srv/shop/payments.py", line {line}, in pay
    raise ValueError(reason)
ValueError: {message}
"""
    return {
        "exception.type": "ValueError",
        "exception.message": message,
        "exception.stacktrace": stack,
    }


def build_request(name="GET /pay", start=NOW_NS, **overrides):
    return build_span("a", name=name, kind="server", start=start, end=start + 1000, **overrides)


def build_failure(message, line=5, start=NOW_NS):
    events = [(start, "exception", build_exception(message, line))]
    return build_request(start=start, status="error", events=events)


def execute(history, statement, *parameters):
    with closing(sqlite3.connect(history.file, autocommit=True)) as connection:
        connection.execute(statement, parameters)


def test_group_with_several_messages_says_that_it_shows_the_latest(chromium, received):
    spans = [(f"t{number}", build_failure("card expired")) for number in range(3)]
    spans.append(("t3", build_failure("amount is negative", line=9, start=NOW_NS + 10**9)))
    received.history.write(spans, [], build_worker())
    with chromium.page(received.url) as page:
        wait_for_text(page, "#trouble-list", "4×")
        expected = "ValueError (latest of 2 messages): amount is negative"
        assert page.text("#trouble-list .what") == expected


@pytest.mark.parametrize(
    ("trace_ids", "origin"),
    [
        (["unsampled"], "in a trace that isn't stored"),
        (["t1", None], "outside a request and 1 route"),
        ([None, "t1"], "GET /pay and outside a request"),
    ],
)
def test_logged_exception_names_all_of_its_origins(chromium, received, trace_ids, origin):
    exception = {"severity": 17, "attributes": build_exception("card expired")}
    logs = [
        build_log(time=NOW_NS + index * 60 * 10**9, trace_id=trace_id, **exception)
        for index, trace_id in enumerate(trace_ids)
    ]
    received.history.write([("t1", build_request())], logs, build_worker())
    with chromium.page(received.url) as page:
        wait_for_text(page, "#trouble-list", f"{len(logs)}×")
        assert page.text("#trouble-list .more").endswith(f" · {origin}")


def test_overview_says_what_its_groups_omit(chromium, received):
    spans = [
        (f"t{number}", build_request(f"GET /route{number % 25}", status="error"))
        for number in range(3100)
    ]
    received.history.write(spans, [], build_worker())
    with chromium.page(received.url) as page:
        wait_for_text(page, "#overview-title", "3100 of 3100")
        assert "the latest 3000 are grouped" in page.text("#overview")
        assert "5 more groups not shown" in page.text("#overview")
        assert page.text("#routes-title") == "Busiest routes"


def test_overview_does_not_claim_an_hour_after_an_eviction(chromium, received):
    received.history.write([("t1", build_request())], [], build_worker())
    execute(received.history, "INSERT INTO eviction SELECT 1, number - 60000 FROM state")
    with chromium.page(received.url) as page:
        wait_for_text(page, "#overview-title", "1 request")
        assert "counted since" in page.text("#overview .title")


def test_distinguishing_attribute_names_the_size_of_its_sample(chromium, received):
    failure = build_request(status="error", attributes={"tenant": "acme"})
    spans = [(f"ok{number}", build_request()) for number in range(150)]
    spans += [(f"t{number}", failure) for number in range(3)]
    received.history.write(spans, [], build_worker())
    with chromium.page(f"{received.url}#trace=t0") as page:
        wait_for_text(page, "#waterfall", "tenant = acme")
        assert "none of 100 successful requests" in page.text("#waterfall .common")


def test_deploy_does_not_vouch_for_a_route_with_too_few_requests(chromium, received):
    now_ms = time.time_ns() // 10**6
    for version, duration_ns in ((1, 10**6), (2, 10**9)):
        worker = Worker(f"w{version}", f"shop:w{version}", now_ms + version, version=str(version))
        span = build_span("a", name="GET /pay", kind="server", end=NOW_NS + duration_ns)
        received.history.write([(f"t{version}", span)], [], worker)
    with chromium.page(received.url) as page:
        wait_for_text(page, "#changes", "No new failures")
        assert "enough requests to compare" in page.text("#changes")


def test_long_request_log_shows_its_errors_its_end_and_the_omitted_count(chromium, received):
    def write_logs(bodies, severity=9):
        logs = [build_log(body=body, severity=severity, trace_id="t1") for body in bodies]
        received.history.write([], logs, build_worker())

    write_logs(["the cache is cold"], severity=17)
    write_logs(f"line {number}" for number in range(600))
    received.history.write([("t1", build_request())], [], build_worker())
    with chromium.page(received.url) as page:
        wait_for_text(page, "#waterfall", "GET /pay")
        assert "101 earlier log events not shown" in page.text("#waterfall")
        assert "the cache is cold" in page.text("#waterfall")
        assert "line 599" in page.text("#waterfall")

        write_logs(["the import failed"], severity=17)
        wait_for_text(page, "#waterfall", "the import failed")

        page.do("void (document.oncopy = () => (window.copied = document.activeElement.value))")
        page.click("#waterfall .links button:nth-child(2)")
        assert "102 earlier log events omitted" in page.wait("window.copied")


def test_span_counts_its_omitted_attributes_and_events(service):
    _, page = service
    page.click("#waterfall .span summary")
    details = page.text("#waterfall .span .about")
    assert "…\n22 more" in details
    assert "invalid row" in details
    assert details.endswith("193 more events not shown")

    page.do("void (document.oncopy = () => (window.copied = document.activeElement.value))")
    page.click("#waterfall .links button:nth-child(2)")
    assert "193 more events not shown" in page.wait("window.copied")


def test_received_span_counts_what_its_sender_dropped(chromium, received):
    request = ExportTraceServiceRequest()
    spans = request.resource_spans.add().scope_spans.add().spans
    span = spans.add(trace_id=b"t" * 16, span_id=b"s" * 8, name="import")
    span.dropped_attributes_count = 5
    span.dropped_events_count = 1
    for number in range(130):
        span.attributes.add(key=f"column.{number}").value.int_value = number
    with Receiver(received.take) as receiver:
        exporter_url = f"http://{receiver.http}/v1/traces"
        headers = {"Content-Type": "application/x-protobuf"}
        urlopen(Request(exporter_url, request.SerializeToString(), headers)).close()
    with chromium.page(received.url) as page:
        wait_for_text(page, "#waterfall .span", "1 more event not shown")
        assert "…7 more" in page.do("document.querySelector('#waterfall .span').textContent")


def test_lists_say_that_they_only_have_recent_items(chromium, received):
    spans = [(f"t{number}", build_request()) for number in range(250)]
    logs = [build_log(body=f"line {number}") for number in range(350)]
    received.history.write(spans, logs, build_worker())
    with chromium.page(f"{received.url}#events") as page:
        wait_for_text(page, "#events-status", "300 of the latest 300")
        assert page.count("#event-list details") == 300
        assert page.text("#traces-status") == "200 of 200 recent traces"

        page.write("#search-text", "349")
        wait_for_text(page, "#events-status", "1 of 1 event found")


def test_old_failures_have_dates_and_no_checklist(chromium, received):
    start = time.time_ns() - 26 * HOUR_MS * 10**6  # another date at any time of day
    spans = [("t1", build_failure("card expired", start=start))]
    received.history.write(spans, [build_log(time=start, severity=17)], build_worker())
    execute(received.history, "UPDATE trace SET changed = changed - ?", 14 * HOUR_MS)
    local_time = time.localtime(start / 1e9)
    date = f"{time.strftime('%b', local_time)} {local_time.tm_mday} "
    with chromium.page(received.url) as page:
        wait_for_text(page, "#waterfall", "card expired")
        assert page.do("document.querySelector('#checklist').hidden")
        assert page.text("#overview-title") == "No recent requests"
        for selector in ("#trace-list .at", "#event-list .at", "#waterfall .whole"):
            assert date in page.text(selector)


def test_gauge_of_a_stopped_process_is_not_shown_as_current(chromium, received):
    def report(sender, value):
        series = Series(GAUGE | {"from": sender, "value": value}, value)
        received.history.write([], [], build_worker(sender), [series])

    report("shop:old", 900)
    execute(received.history, "UPDATE worker SET seen = seen - 600000")
    with chromium.page(f"{received.url}#metrics") as page:
        wait_for_text(page, "#metric-list", "900")
        assert page.text("#metric-list .number") == "900 (no longer reported)"

        report("shop:new", 7)
        wait_for_text(page, "#metric-list", "2 series")
        assert page.text("#metric-list .number") == "7"
        assert "1 process seen recently" in page.text("#recording-status")
        page.click("#metric-list summary")
        wait_for_text(page, "#metric-list table", "900 (no longer reported)")


def test_metrics_warn_that_totals_lack_series(chromium, received):
    counter = GAUGE | {"kind": "counter", "from": "shop:1", "value": 1}
    series = [Series(counter | {"attributes": {"item": item}}, 1) for item in range(1100)]
    received.history.write([], [], build_worker(), series)
    with chromium.page(f"{received.url}#metrics") as page:
        wait_for_text(page, "#metrics-status", "1000 series")
        assert "totals may be too low" in page.text("#metrics-status")


def test_scrolled_phone_shows_that_the_server_is_down(chromium):
    with chromium.page("about:blank", width=360, height=700) as page:
        with ReceivedPage(Address("127.0.0.1", 0)) as received:
            spans = [("t1", build_request()), ("t2", build_failure("card expired"))]
            received.history.write(spans, [], build_worker())
            page.call("Page.navigate", {"url": received.url})
            wait_across_reload(page, "document.querySelector('#waterfall .whole')")
            page.do("document.querySelector('#traces').scrollIntoView()")

        page.wait(text_is_visible("#stream", "no response since"))
        assert "now" not in page.text("#minutes")
        assert "last hour" not in page.text("#overview .title")
        page.click("#trace-list [data-id=t1]")
        page.wait("document.querySelector('#waterfall .empty')")
        assert page.text("#waterfall") == "The server isn't responding."


def test_hung_server_is_not_shown_as_live_until_the_request_times_out(service):
    process, page = service
    page.wait("document.querySelector('#stream.live')")
    page.do(
        """void (fetch = ((send) => (...request) => send(...request).catch((error) => {
            window.hasTimedOut = true;
            throw error;
        }))(fetch))"""
    )
    process.send_signal(signal.SIGSTOP)
    try:
        wait_for_text(page, "#stream", "no response since")
        assert not page.do("window.hasTimedOut")
        assert page.text("#overview-title") == "Current status unknown"
    finally:
        process.send_signal(signal.SIGCONT)
    page.wait("document.querySelector('#stream.live')")
    wait_for_text(page, "#minutes", "now")


def test_tabs_are_large_enough_to_tap(chromium, received):
    with chromium.page(received.url, width=360) as page:
        assert page.wait("document.querySelector('nav [aria-current]').offsetHeight") >= 44
