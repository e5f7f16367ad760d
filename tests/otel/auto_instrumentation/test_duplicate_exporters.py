# SPDX-License-Identifier: Apache-2.0
"""An added exporter is only ignored if it has heliograph's endpoint and headers."""

from __future__ import annotations

import pytest

from tests.support.exporting import run_script
from tests.support.scripted_collector import serve_otlp_grpc, serve_otlp_http, spans_of

pytestmark = pytest.mark.thorough

PRELUDE = """
import importlib, os
from opentelemetry import trace
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
import heliograph
from heliograph import otel

protocol = os.environ.get("OTEL_EXPORTER_OTLP_PROTOCOL", "http").partition("/")[0]
module = importlib.import_module(f"opentelemetry.exporter.otlp.proto.{protocol}.trace_exporter")
Exporter = module.OTLPSpanExporter

def check_out(*exporters, **options):
    hooks = ["instrumentations"]
    otel.configure(auto_instrument=True, exit_timeout=60, disabled_hooks=hooks, **options)
    for exporter in exporters:
        trace.get_tracer_provider().add_span_processor(SimpleSpanProcessor(exporter))
    with heliograph.span("shop.checkout"):
        pass
"""


def tenant_of_each_span(receiver):
    return sorted(
        received.headers.get("x-tenant", "")
        for received in receiver.received
        if received.signal == "traces"
        for _ in spans_of(received.request)
    )


@pytest.mark.parametrize(
    ("protocol", "serve"), [("http/protobuf", serve_otlp_http), ("grpc", serve_otlp_grpc)]
)
def test_each_tenant_receives_a_span_once(protocol, serve):
    script = """
same = Exporter(headers={"X-Tenant" if protocol == "http" else "x-tenant": "team"})
check_out(same, Exporter(headers={"x-tenant": "audit"}), Exporter(), headers={"X-Tenant": "team"})
"""
    with serve() as receiver:
        completed = run_script(
            PRELUDE + script, export_to=receiver, OTEL_EXPORTER_OTLP_PROTOCOL=protocol
        )

    assert tenant_of_each_span(receiver) == ["", "audit", "team"]
    assert completed.stderr.count("second exporter") == 1


def test_exporter_with_the_same_headers_from_the_environment_is_a_duplicate(receiver):
    run_script(
        PRELUDE + "check_out(Exporter())",
        export_to=receiver,
        OTEL_EXPORTER_OTLP_HEADERS="X-Tenant=team%20a, Authorization=Bearer x",
        OTEL_EXPORTER_OTLP_COMPRESSION="gzip",
    )

    assert tenant_of_each_span(receiver) == ["team a"]


def test_custom_exporter_for_another_tenant_is_kept_and_reported(receiver):
    script = """
class Scrubbing(Exporter):
    pass

check_out(Scrubbing(headers={"x-tenant": "audit"}))
"""
    completed = run_script(PRELUDE + script, export_to=receiver)

    assert tenant_of_each_span(receiver) == ["", "audit"]
    assert completed.stderr.count("Scrubbing") == 1


def test_exporter_whose_headers_cannot_be_read_is_kept_and_reported(receiver):
    script = """
renamed = Exporter(headers={"x-tenant": "audit"})
renamed._headers = None
check_out(renamed)
"""
    completed = run_script(PRELUDE + script, export_to=receiver)

    assert tenant_of_each_span(receiver) == ["", "audit"]
    assert "duplicate exporters is unavailable" in completed.stderr
