# SPDX-License-Identifier: Apache-2.0
"""Remembers the global providers that `opentelemetry-instrument` (the launcher) has set up.

`otel.configure(auto_instrument=True)` takes over the launcher's providers but not the
application's, and by the time it is called there is no other way to tell them apart.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable
from typing import Final

launcher_providers: Final[list[object]] = []

# The public getters would import the API, and load a provider if an environment variable names one.
_PROVIDER_GLOBALS: Final = {
    "opentelemetry.trace": "_TRACER_PROVIDER",
    "opentelemetry.metrics._internal": "_METER_PROVIDER",
    "opentelemetry._logs._internal": "_LOGGER_PROVIDER",
}


# The private attributes in which the SDK's providers hold their processors and readers.
_COMPONENT_ATTRIBUTES: Final = (
    ("_active_span_processor", "_span_processors"),
    ("_multi_log_record_processor", "_log_record_processors"),
    ("_measurement_consumer", "_reader_storages"),
)
_launcher_components: Final[list[object]] = []


def record_launcher_providers() -> None:
    """Record the current global providers, without importing or changing anything."""
    launcher_providers[:] = _global_providers()
    record_launcher_components(launcher_providers)


def record_launcher_components(providers: Iterable[object]) -> None:
    """Record the providers' current processors and readers as the launcher's."""
    for provider in providers:
        for holder, name in _COMPONENT_ATTRIBUTES:
            _launcher_components.extend(getattr(getattr(provider, holder, None), name, ()))


def is_launcher_component(component: object) -> bool:
    """Return whether the launcher added a processor or reader, as opposed to the application."""
    return any(component is recorded for recorded in _launcher_components)


def _global_providers() -> list[object]:
    providers = (
        getattr(sys.modules.get(path), name, None) for path, name in _PROVIDER_GLOBALS.items()
    )
    return [provider for provider in providers if provider is not None]
