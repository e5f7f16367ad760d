# SPDX-License-Identifier: Apache-2.0
"""The gateway's baseline: the same polling, hand-written with pymodbus and the OpenTelemetry SDK.

Usage: `python -m benchmarks.gateway.baseline ENDPOINT VALUES PORT...`

The baseline reads each device once per second, records the same two spans per poll as the gateway,
records the response time, and sets a gauge for each value. It does less work than the gateway: the
SDK exports only the last value of each 10-second interval, and there is no disk buffer.
"""

from __future__ import annotations

import asyncio
import sys
import time

from opentelemetry.exporter.otlp.proto.http.metric_exporter import OTLPMetricExporter
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import PeriodicExportingMetricReader
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor
from pymodbus.client import AsyncModbusTcpClient

_METRIC_INTERVAL_MS = 10_000
_RESPONSE_BUCKETS_S = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10)
_SLOT_COUNT = 10  # as in the gateway, which staggers the devices over each second


async def poll_devices(endpoint: str, values: int, ports: list[int]) -> None:
    """Poll until the process is terminated. Print a line when all devices have responded."""
    tracer_provider = TracerProvider()
    tracer_provider.add_span_processor(
        BatchSpanProcessor(OTLPSpanExporter(f"{endpoint}/v1/traces"))
    )
    reader = PeriodicExportingMetricReader(
        OTLPMetricExporter(f"{endpoint}/v1/metrics"), _METRIC_INTERVAL_MS
    )
    tracer = tracer_provider.get_tracer("baseline")
    meter = MeterProvider([reader]).get_meter("baseline")
    gauge = meter.create_gauge("device.value")
    response_duration = meter.create_histogram(
        "response.duration", "s", explicit_bucket_boundaries_advisory=_RESPONSE_BUCKETS_S
    )
    pending, start = set(ports), time.monotonic()

    async def poll(number: int, port: int) -> None:
        client = AsyncModbusTcpClient("127.0.0.1", port=port)
        await client.connect()
        server = {"server.address": "127.0.0.1", "server.port": port}
        unit = {**server, "modbus.unit.id": 1}
        series = [
            {"device": f"meter-{number:03}", "mapping": f"value_{each:02}", "unit": "Cel"}
            for each in range(values)
        ]
        while True:
            await asyncio.sleep((start + number % _SLOT_COUNT / _SLOT_COUNT - time.monotonic()) % 1)
            with tracer.start_as_current_span("read", attributes=server):
                with tracer.start_as_current_span("request", attributes=server) as request:
                    sent_at = time.monotonic()
                    response = await client.read_holding_registers(0, count=values)
                    response_duration.record(time.monotonic() - sent_at, unit)
                    request.set_attribute("modboss.link.queue_wait", 0)
                numbers = [register / 10 for register in response.registers]
            for value, attributes in zip(numbers, series, strict=True):
                gauge.set(value, attributes)
            if port in pending:
                pending.remove(port)
                if not pending:
                    print("polling", flush=True)

    await asyncio.gather(*(poll(number, port) for number, port in enumerate(ports)))


if __name__ == "__main__":
    asyncio.run(poll_devices(sys.argv[1], int(sys.argv[2]), [int(each) for each in sys.argv[3:]]))
