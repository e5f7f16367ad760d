# SPDX-License-Identifier: Apache-2.0
"""OpenTelemetry's own exporters, and the events of the Modbus and cluster catalogs to send."""

from __future__ import annotations

from contextvars import copy_context
from functools import partial
from importlib.metadata import entry_points
from typing import Any

from heliograph import Telemetry, default
from heliograph.catalog import load
from heliograph.otel._settings.configuration import SIGNALS
from tests.otel.delivery.weaver_conformance import execute_everything

CATALOGS = ["modboss", "partisan"]


def exporter_class(signal: str, name: str) -> Any:
    """Load a signal's exporter by the name of its entry point."""
    return entry_points(group=f"opentelemetry_{signal}_exporter")[name].load()


def otlp_factories(protocol: str, url: str) -> dict[Any, Any]:
    """Return a factory of the official OTLP exporter for each signal."""
    name = "otlp_proto_grpc" if protocol == "grpc" else "otlp_proto_http"
    return {
        signal: partial(
            exporter_class(signal, name),
            endpoint=url if protocol == "grpc" else f"{url}/v1/{signal}",
        )
        for signal in SIGNALS
    }


def emit_both_catalogs(telemetry: Telemetry | None = None) -> None:
    for document in load(*CATALOGS).documents:
        # Some spans are never finished, and must not stay current.
        copy_context().run(execute_everything, document, telemetry or default())
