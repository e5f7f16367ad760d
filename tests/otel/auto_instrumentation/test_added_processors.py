# SPDX-License-Identifier: Apache-2.0
"""Span processors on heliograph's global provider receive the spans of events."""

from __future__ import annotations

import json

import pytest

from tests.support.exporting import run_script

pytestmark = pytest.mark.thorough

PRELUDE = """
import heliograph
from heliograph import otel
from opentelemetry import trace
from opentelemetry.sdk.trace import ReadableSpan, SpanProcessor

class Printing(SpanProcessor):
    def on_start(self, span, parent_context=None):
        span.set_attribute("parent", getattr(trace.get_current_span(parent_context), "name", ""))

    def on_end(self, span):
        assert isinstance(span, ReadableSpan)
        print(span.to_json(None))

def configure(*endpoint, **options):
    options["disabled_hooks"] = ["instrumentations"]
    otel.configure(*endpoint, auto_instrument=True, exit_timeout=60, **options)

configure()
add = trace.get_tracer_provider().add_span_processor
library_span = trace.get_tracer("library").start_as_current_span
"""


def processed_spans(script, collector):
    completed = run_script(PRELUDE + script, export_to=collector)
    print(completed.stderr)  # pytest shows it if the test fails
    return [json.loads(line) for line in completed.stdout.splitlines()]


def test_processor_receives_a_connected_and_redacted_trace(collector):
    script = """
add(Printing())
with library_span("POST"), heliograph.span("kiosk.checkout", {"password": "hunter2"}):
    url = {"url.full": "https://ann:hunter2@kiosk.example/"}
    trace.get_current_span().set_attributes(url)
    trace.get_current_span().add_event("redirect", url)
    with library_span("INSERT"):
        pass
"""
    insert, checkout, post = processed_spans(script, collector)

    assert insert["parent_id"] == checkout["context"]["span_id"]
    assert checkout["parent_id"] == post["context"]["span_id"]
    assert "hunter2" not in str(checkout)
    assert collector.span("kiosk.checkout").attributes["parent"] == "POST"


def test_processor_receives_each_span_once(collector):
    script = """
with library_span("open"), heliograph.span("kiosk.open"):
    add(Printing())
configure(service_name="replacement")
with heliograph.span("kiosk.replaced"):
    pass
configure("none")
with heliograph.span("kiosk.two_bridges"):
    pass
"""
    names = [span["name"] for span in processed_spans(script, collector)]

    assert names == ["kiosk.open", "open", "kiosk.replaced", "kiosk.two_bridges"]


def test_failing_processor_is_logged_once_and_loses_no_span(collector):
    script = """
class Failing(SpanProcessor):
    def on_start(self, span, parent_context=None):
        raise ValueError
    on_end = on_start

add(Failing())
add(Printing())
with heliograph.span("kiosk.checkout"):
    pass
"""
    completed = run_script(PRELUDE + script, export_to=collector)

    assert json.loads(completed.stdout)["name"] == "kiosk.checkout"
    assert [span.name for span in collector.spans] == ["kiosk.checkout"]
    assert completed.stderr.count("processor Failing failed") == 1
