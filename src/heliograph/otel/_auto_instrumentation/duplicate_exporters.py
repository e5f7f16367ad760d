# SPDX-License-Identifier: Apache-2.0
"""Detect duplicate exporters that other code adds to the global providers.

FastAPI adds them if the environment variable FASTAPI_OTEL_AUTO_CONFIGURE is true.
"""

from __future__ import annotations

import logging
from typing import Any, Final

from heliograph.otel._process.hooks import guarded
lazy from heliograph.otel._settings.configuration import Destination, Signal

_log: Final = logging.getLogger("heliograph.otel")
# Exporters set these headers themselves, and they don't select a tenant or an account.
_TRANSPORT_HEADERS: Final = {"content-encoding", "content-type", "user-agent"}

DESTINATIONS: Final[dict[Signal, Destination]] = {}
"""The destination to which the bridge exports each signal of the global providers."""


def is_duplicate_exporter(component: object, signal: Signal) -> bool:
    """Return whether a processor or reader exports to the bridge's destination, and warn if so."""
    destination = DESTINATIONS.get(signal)
    if destination is None:
        return False
    exporter = _exporter(component)
    classes = [type(exporter), type(component)]
    custom = [cls for cls in classes if not cls.__module__.startswith("opentelemetry.")]
    has_endpoint = getattr(exporter, "_endpoint", None) == destination.endpoint
    if not has_endpoint or not _has_headers_of(exporter, destination):
        if (has_endpoint and custom) or _wraps_exporter_to(exporter, destination.endpoint):
            _log.warning(
                "%s sends %s to the same collector as heliograph, whose copies it doesn't filter "
                "or scrub. To send only its own, pass it to configure(exporters=...)",
                (custom or classes)[0].__qualname__,
                signal,
            )
        return False
    if custom:
        _log.warning(
            "Ignoring %s, which would send duplicate %s to %s. Whatever it filters out or scrubs "
            "is still exported. Scrub in a separate processor, or pass an exporter to "
            "configure(exporters=...)",
            custom[0].__qualname__,
            signal,
            destination.shown,
        )
        return True
    _log.warning(
        "Ignoring a second exporter for %s to %s, which would send duplicates. If FastAPI adds "
        "it, unset FASTAPI_OTEL_AUTO_CONFIGURE",
        signal,
        destination.shown,
    )
    return True


def _has_headers_of(exporter: Any, destination: Destination) -> bool:
    """Return whether an OTLP exporter is known to send the same headers as the bridge."""
    with guarded("The detection of duplicate exporters"):
        # The gRPC exporters, and older HTTP exporters, keep the headers themselves.
        headers = exporter._headers if hasattr(exporter, "_headers") else exporter._client._headers
        pairs = {(name.lower(), value) for name, value in dict(headers).items()}
        return all(name in _TRANSPORT_HEADERS for name, _ in pairs ^ destination.headers.items())
    return False  # type: ignore[unreachable, unused-ignore] # `guarded` suppresses errors


def _wraps_exporter_to(exporter: object, endpoint: str) -> bool:
    attributes = getattr(exporter, "__dict__", {}).values()
    wrapped = [value for value in attributes if hasattr(type(value), "export")]
    return any(getattr(value, "_endpoint", None) == endpoint for value in wrapped)


def _exporter(component: Any) -> object:
    """Return the exporter of an SDK processor or reader, which is a private attribute."""
    for holder in (component, getattr(component, "_batch_processor", None)):
        for name in ("span_exporter", "_exporter"):
            if (exporter := getattr(holder, name, None)) is not None:
                return exporter
    return None
