# SPDX-License-Identifier: Apache-2.0
"""The frameworks guide's streaming response, on FastAPI and uvicorn."""

from __future__ import annotations

from contextlib import contextmanager
from http.client import IncompleteRead
from urllib.request import urlopen

import pytest

from tests.docs.page_runner import write_program
from tests.support.exporting import running_app

pytestmark = pytest.mark.slow

EXPECT = ".expect(asyncio.CancelledError)"
QUERY = "await asyncio.sleep(0.1)"
# The disconnect must find the generator inside its inner span, on a machine of any speed.
SECOND_PAGE_HANGS = {QUERY: "await asyncio.sleep(600 * page)"}


@pytest.fixture
def serve(tmp_path, collector):
    """Run the recipe with some of its text replaced, and stop it after the block."""

    @contextmanager
    def serve(replacements):
        write_program("opentelemetry/frameworks.md", "streaming.py", tmp_path)
        path = tmp_path / "streaming.py"
        for old, new in replacements.items():
            assert old in path.read_text("utf-8")
            path.write_text(path.read_text("utf-8").replace(old, new), "utf-8")
        command = "uvicorn streaming:app --port {port}"
        with running_app(command, cwd=tmp_path, export_to=collector) as app:
            yield app
            collector.span("GET /report")
            app.stop()

    return serve


def read_first_page_and_disconnect(app):
    with urlopen(f"http://127.0.0.1:{app.port}/report?pages=3") as response:
        assert response.readline() == b"page 0\n"


def count_children(collector):
    report = collector.span("shop.report")
    return sum(span.parent_id == report.span_id for span in collector.spans)


def failed_spans(collector):
    return sorted(span.name for span in collector.spans if span.status == "error")


def test_async_generator_keeps_its_children(serve, collector):
    with serve({}) as app:
        assert app.request("/report?pages=3") == "page 0\npage 1\npage 2\n"

    assert count_children(collector) == 3
    assert collector.span("shop.report").parent_id == collector.span("GET /report").span_id


def test_synchronous_generator_keeps_its_children(serve, collector):
    with serve({"async def generate_report": "def generate_report", QUERY: "pass"}) as app:
        app.request("/report?pages=3")

    assert count_children(collector) == 3


def test_disconnect_is_not_a_failure(serve, collector):
    with serve(SECOND_PAGE_HANGS) as app:
        read_first_page_and_disconnect(app)

    assert count_children(collector) == 2
    assert failed_spans(collector) == []
    assert [log.event_name for log in collector.logs if log.event_name] == []


def test_disconnect_fails_the_open_spans_without_expect(serve, collector):
    with serve(SECOND_PAGE_HANGS | {EXPECT: ""}) as app:
        read_first_page_and_disconnect(app)

    assert failed_spans(collector) == ["shop.page", "shop.report"]


def test_timeout_only_fails_the_spans_around_it(serve, collector):
    """The timeout is inside the report's span, and around that of the page."""
    page_span = f'with heliograph.span("shop.page"){EXPECT}:\n'
    replacements = {page_span: f"async with asyncio.timeout(0):\n            {page_span}    "}
    with serve(replacements) as app, pytest.raises(IncompleteRead):
        app.request("/report?pages=1")

    assert collector.span("shop.page").status == "unset"
    assert collector.span("shop.report").attributes["error.type"] == "TimeoutError"
