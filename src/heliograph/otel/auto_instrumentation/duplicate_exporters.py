# SPDX-License-Identifier: Apache-2.0
"""Detect duplicate exporters that other code adds to the global providers.

FastAPI adds them if the environment variable FASTAPI_OTEL_AUTO_CONFIGURE is true.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Any, Final

from heliograph.otel.settings.variable_parsing import without_password

if TYPE_CHECKING:
    from heliograph.otel.settings.configuration import Signal

_log: Final = logging.getLogger("heliograph.otel")

ENDPOINTS: Final[dict[Signal, str]] = {}
"""The endpoint to which the bridge exports each signal of the global providers."""


def is_duplicate_exporter(component: object, signal: Signal) -> bool:
    """Return whether a processor or reader exports to the bridge's endpoint, and warn if so."""
    endpoint = ENDPOINTS.get(signal)
    if endpoint is None:
        return False
    exporter = _exporter(component)
    if getattr(exporter, "_endpoint", None) != endpoint:
        if _wraps_exporter_to(exporter, endpoint):
            _log.warning(
                "%s sends %s to the same collector as heliograph, whose copies it doesn't filter "
                "or scrub. To send only its own, pass it to configure(exporters=...)",
                type(exporter).__qualname__,
                signal,
            )
        return False
    classes = [type(exporter), type(component)]
    if custom := [cls for cls in classes if not cls.__module__.startswith("opentelemetry.")]:
        _log.warning(
            "Ignoring %s, which would send duplicate %s to %s. Whatever it filters out or scrubs "
            "is still exported. Scrub in a separate processor, or pass an exporter to "
            "configure(exporters=...)",
            custom[0].__qualname__,
            signal,
            without_password(endpoint),
        )
        return True
    _log.warning(
        "Ignoring a second exporter for %s to %s, which would send duplicates. If FastAPI adds "
        "it, unset FASTAPI_OTEL_AUTO_CONFIGURE",
        signal,
        without_password(endpoint),
    )
    return True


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
