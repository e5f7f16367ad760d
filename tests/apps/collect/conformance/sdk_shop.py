# SPDX-License-Identifier: Apache-2.0
"""A sample application that uses the official SDK. Its arguments select mistakes to make."""

from __future__ import annotations

import sys

from opentelemetry import metrics, trace
from opentelemetry.exporter.otlp.proto.http.metric_exporter import OTLPMetricExporter
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import PeriodicExportingMetricReader
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor
from opentelemetry.trace import SpanKind

MISTAKES = {
    "undeclared": {"shop.coupon": "X"},
    "misspelt": {"shop.metod": "card"},
    "type": {"shop.weight": "3 kg"},
    "value": {"shop.method": "cash"},
    "sensitive": {"shop.customer": "Ada"},
    "deprecated": {"shop.till": 3},
}


def main(*mistakes: str) -> None:
    """Export three orders, with the named deviations from the catalog."""
    resource = Resource({"service.name": "web"})
    tracer_provider = TracerProvider(resource=resource)
    tracer_provider.add_span_processor(BatchSpanProcessor(OTLPSpanExporter()))
    reader = PeriodicExportingMetricReader(OTLPMetricExporter())
    meter_provider = MeterProvider([reader], resource)
    trace.set_tracer_provider(tracer_provider)
    metrics.set_meter_provider(meter_provider)

    unit = "order" if "unit" in mistakes else "{order}"
    orders = metrics.get_meter("shop").create_counter("shop.orders", unit)
    name = "shop.chekout" if "span" in mistakes else "shop.checkout"
    for number in range(3):
        attributes = {"shop.order.id": f"A-{number}", "shop.weight": 2.5}
        for mistake in mistakes:
            attributes |= MISTAKES.get(mistake, {})
        with trace.get_tracer("shop").start_as_current_span(
            name, kind=SpanKind.SERVER, attributes=attributes
        ):
            orders.add(1, {"shop.order.id": f"A-{number}"} if "series" in mistakes else {})
    tracer_provider.shutdown()
    meter_provider.shutdown()


if __name__ == "__main__":
    main(*sys.argv[1:])
