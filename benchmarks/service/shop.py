# SPDX-License-Identifier: Apache-2.0
"""The FastAPI service under test: `shop.py KIND PORT DATABASE`.

Each request executes one SQL statement and logs one line. KIND selects the telemetry setup, which
follows that library's documentation. The export destination comes from the `OTEL_*` environment
variables, or from `SENTRY_DSN`.
"""

from __future__ import annotations

import logging
import os
import sys
from typing import Any


def heliograph() -> None:
    """Set up heliograph with auto-instrumentation."""
    from heliograph import otel

    otel.configure(auto_instrument=True)


def manual_sdk() -> None:
    """Set up the OpenTelemetry SDK and three instrumentations manually."""
    from opentelemetry import logs, metrics, trace
    from opentelemetry.exporter.otlp.proto.http.log_exporter import OTLPLogExporter
    from opentelemetry.exporter.otlp.proto.http.metric_exporter import OTLPMetricExporter
    from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
    from opentelemetry.instrumentation.fastapi import FastAPIInstrumentor
    from opentelemetry.instrumentation.logging import LoggingInstrumentor
    from opentelemetry.instrumentation.sqlalchemy import SQLAlchemyInstrumentor
    from opentelemetry.sdk.logs import LoggerProvider
    from opentelemetry.sdk.logs.export import BatchLogRecordProcessor
    from opentelemetry.sdk.metrics import MeterProvider
    from opentelemetry.sdk.metrics.export import PeriodicExportingMetricReader
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.sdk.trace.export import BatchSpanProcessor

    tracers, loggers = TracerProvider(), LoggerProvider()
    tracers.add_span_processor(BatchSpanProcessor(OTLPSpanExporter()))
    loggers.add_log_record_processor(BatchLogRecordProcessor(OTLPLogExporter()))
    trace.set_tracer_provider(tracers)
    logs.set_logger_provider(loggers)
    metrics.set_meter_provider(MeterProvider([PeriodicExportingMetricReader(OTLPMetricExporter())]))
    for instrumentor in (FastAPIInstrumentor, LoggingInstrumentor, SQLAlchemyInstrumentor):
        instrumentor().instrument()


def logfire() -> None:
    """Set up Logfire without its hosted backend. FastAPI itself creates the request spans."""
    import logfire

    logfire.configure(send_to_logfire=False, console=False)
    logfire.instrument_sqlalchemy()
    logging.getLogger().addHandler(logfire.LogfireLoggingHandler())


def sentry() -> None:
    """Set up Sentry to send every trace to the benchmark's receiver in SENTRY_DSN."""
    import sentry_sdk

    sentry_sdk.init(dsn=os.environ["SENTRY_DSN"], traces_sample_rate=1.0)


MANUAL_SDK = "OpenTelemetry SDK, manual setup"
PAGE = "heliograph with its page"
PAGE_TOKEN = "the-benchmarks-token"
STABLE_HTTP = "heliograph with the stable HTTP conventions"
KINDS = {
    "heliograph": heliograph,
    PAGE: heliograph,
    STABLE_HTTP: heliograph,
    MANUAL_SDK: manual_sdk,
    "logfire": logfire,
    "sentry-sdk": sentry,
}
"""The setup function for each kind. Other kinds need no setup in the application."""


def application(database: str) -> Any:
    """Create the FastAPI application."""
    import fastapi
    import sqlalchemy

    log = logging.getLogger("shop")
    engine = sqlalchemy.create_engine(f"sqlite:///{database}")
    with engine.begin() as connection:
        connection.execute(sqlalchemy.text("CREATE TABLE IF NOT EXISTS orders (id INT, item TEXT)"))
    statement = sqlalchemy.text("SELECT count(*) FROM orders WHERE id = :order")
    app = fastapi.FastAPI()

    @app.get("/orders/{order}")
    def read(order: int) -> dict[str, int]:
        with engine.connect() as connection:
            found = connection.execute(statement, {"order": order}).scalar_one()
        log.info("looked for order %d", order)
        return {"found": found}

    return app


def with_page(app: Any, database: str) -> Any:
    """Mount the live page, and add a route that creates 5,000 spans and fails in the last one."""
    from pathlib import Path

    from opentelemetry import trace

    from heliograph import web

    page = web.Page(directory=Path(database).with_name("page"), token=PAGE_TOKEN)
    app.mount("/telemetry", web.asgi(page=page))
    tracer = trace.get_tracer("shop")

    def put_prices() -> None:
        for article in range(5000):
            with tracer.start_as_current_span("price.put", attributes={"shop.article": article}):
                if article == 4999:
                    raise LookupError(f"article {article} has no price")

    app.get("/prices")(put_prices)
    return app


def main(kind: str, port: str, database: str) -> None:
    """Serve until the process is terminated."""
    import uvicorn

    logging.basicConfig(level=logging.INFO)
    KINDS.get(kind, lambda: None)()
    app = application(database)
    uvicorn.run(
        with_page(app, database) if kind == PAGE else app,
        port=int(port),
        access_log=False,
        log_level="warning",
        timeout_keep_alive=600,  # keep the connection while the other setups are measured
    )


if __name__ == "__main__":
    main(*sys.argv[1:])
