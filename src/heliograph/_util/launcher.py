# SPDX-License-Identifier: Apache-2.0
"""Remembers the global providers that `opentelemetry-instrument` (the launcher) has set up.

`otel.configure(everything=True)` takes over the launcher's providers but not the application's, and
by the time it is called there is no other way to tell them apart.
"""

from __future__ import annotations

import sys
from typing import Final

launcher_providers: Final[list[object]] = []

# The public getters would import the API, and load a provider if an environment variable names one.
_PROVIDER_GLOBALS: Final = {
    "opentelemetry.trace": "_TRACER_PROVIDER",
    "opentelemetry.metrics._internal": "_METER_PROVIDER",
    "opentelemetry._logs._internal": "_LOGGER_PROVIDER",
}


def record_launcher_providers() -> None:
    """Record the current global providers, without importing or changing anything."""
    providers = (
        getattr(sys.modules.get(path), name, None) for path, name in _PROVIDER_GLOBALS.items()
    )
    launcher_providers[:] = [provider for provider in providers if provider is not None]
