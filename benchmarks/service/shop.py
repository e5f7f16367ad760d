# SPDX-License-Identifier: Apache-2.0
"""A service with a statement and a log line for each request: `shop.py KIND PORT DATABASE`.

KIND says what observes it. Each kind is set up as its manual says, and exports to where
OpenTelemetry's variables say.
"""

from __future__ import annotations

import logging
import os
import sys
from typing import Any


def heliograph() -> None:
    """All that one call turns on."""
    from heliograph import otel

    otel.configure(everything=True)


def sdk_by_hand() -> None:
    """OpenTelemetry's SDK and three of its instrumentations, set up in the program."""
    from opentelemetry import _logs, metrics, trace
    from opentelemetry.exporter.otlp.proto.http._log_exporter import OTLPLogExporter
    from opentelemetry.exporter.otlp.proto.http.metric_exporter import OTLPMetricExporter
    from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
    from opentelemetry.instrumentation.fastapi import FastAPIInstrumentor
    from opentelemetry.instrumentation.logging import LoggingInstrumentor
    from opentelemetry.instrumentation.sqlalchemy import SQLAlchemyInstrumentor
    from opentelemetry.sdk._logs import LoggerProvider
    from opentelemetry.sdk._logs.export import BatchLogRecordProcessor
    from opentelemetry.sdk.metrics import MeterProvider
    from opentelemetry.sdk.metrics.export import PeriodicExportingMetricReader
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.sdk.trace.export import BatchSpanProcessor

    tracers, loggers = TracerProvider(), LoggerProvider()
    tracers.add_span_processor(BatchSpanProcessor(OTLPSpanExporter()))
    loggers.add_log_record_processor(BatchLogRecordProcessor(OTLPLogExporter()))
    trace.set_tracer_provider(tracers)
    _logs.set_logger_provider(loggers)
    metrics.set_meter_provider(MeterProvider([PeriodicExportingMetricReader(OTLPMetricExporter())]))
    for instrumentor in (FastAPIInstrumentor, LoggingInstrumentor, SQLAlchemyInstrumentor):
        instrumentor().instrument()


def logfire() -> None:
    """Logfire, which sends nothing to its makers. FastAPI makes the spans of requests."""
    import logfire

    logfire.configure(send_to_logfire=False, console=False)
    logfire.instrument_sqlalchemy()
    logging.getLogger().addHandler(logfire.LogfireLoggingHandler())


def sentry() -> None:
    """Sentry with every trace sampled, sending to the benchmark's receiver in SENTRY_DSN."""
    import sentry_sdk

    sentry_sdk.init(dsn=os.environ["SENTRY_DSN"], traces_sample_rate=1.0)


MANUAL_SDK = "OpenTelemetry SDK, manual setup"
PAGE = "heliograph with its page"
KINDS = {
    "heliograph": heliograph,
    PAGE: heliograph,
    MANUAL_SDK: sdk_by_hand,
    "logfire": logfire,
    "sentry-sdk": sentry,
}
"""What the program itself turns on; with any other kind, nothing."""


def application(database: str) -> Any:
    """Make the application."""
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
    """Add the live page, and a request of which one of 5,000 steps fails."""
    from pathlib import Path

    from opentelemetry import trace

    from heliograph import web

    app.mount("/telemetry", web.asgi(page=web.Page(folder=Path(database).with_name("page"))))
    tracer = trace.get_tracer("shop")

    def put_prices() -> None:
        for article in range(5000):
            with tracer.start_as_current_span("price.put", attributes={"shop.article": article}):
                if article == 4999:
                    raise LookupError(f"article {article} has no price")

    app.get("/prices")(put_prices)
    return app


def main(kind: str, port: str, database: str) -> None:
    """Serve until the process is told to end."""
    import uvicorn

    logging.basicConfig(level=logging.INFO)
    KINDS.get(kind, lambda: None)()
    app = application(database)
    uvicorn.run(
        with_page(app, database) if kind == PAGE else app,
        port=int(port),
        access_log=False,
        log_level="warning",
        timeout_keep_alive=600,  # other services have their turns meanwhile
    )


if __name__ == "__main__":
    main(*sys.argv[1:])
