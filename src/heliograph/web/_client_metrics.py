# SPDX-License-Identifier: Apache-2.0
"""Detects metrics of prometheus_client that no endpoint seems to serve."""

from __future__ import annotations

import sys
from typing import Any, Final

# The collectors that prometheus_client registers itself, and those that expose other libraries.
_IGNORED_MODULES: Final = (
    "prometheus_client.gc_collector",
    "prometheus_client.platform_collector",
    "prometheus_client.process_collector",
    "heliograph.",
    "opentelemetry.",
)


def has_unserved_client_metrics() -> bool:
    """Return whether the global registry has the application's metrics, and nothing serves it."""
    client: Any = sys.modules.get("prometheus_client")
    collectors = getattr(getattr(client, "REGISTRY", None), "_collector_to_names", ())
    if all(type(collector).__module__.startswith(_IGNORED_MODULES) for collector in [*collectors]):
        return False
    # `start_http_server` derives a class from this one.
    server: Any = getattr(client.exposition, "ThreadingWSGIServer", None)
    if server is not None and server.__subclasses__():
        return False
    # These modules need the otel extra, and only matter once they are loaded.
    export = sys.modules.get("heliograph.otel._auto_instrumentation.prometheus_metrics")
    if getattr(getattr(export, "PrometheusMetrics", None), "active", None) is not None:
        return False
    is_enabled = getattr(sys.modules.get("heliograph.otel._process.hooks"), "is_enabled", None)
    return is_enabled is None or bool(is_enabled("prometheus_client"))
