# SPDX-License-Identifier: Apache-2.0
"""The instrumentor for auto-instrumentation with `opentelemetry-instrument` (the launcher).

It exports events through the launcher's own providers. `heliograph._entry_points` imports this
module only if an environment variable opts in.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from opentelemetry.instrumentation.instrumentor import BaseInstrumentor

from heliograph.otel._bridge import Bridge
from heliograph.otel._setup import instrument


class HeliographInstrumentor(BaseInstrumentor):
    """Starts and stops the bridge. It takes the keyword arguments of `otel.instrument`."""

    _bridge: Bridge | None = None

    def instrumentation_dependencies(self) -> Collection[str]:
        """Return no requirements, because no third-party library is instrumented."""
        return ()

    def _instrument(self, **kwargs: Any) -> None:
        self._bridge = instrument(**kwargs)
        self._bridge.launched = True

    def _uninstrument(self, **kwargs: Any) -> None:  # noqa: ARG002 - the base class's signature
        bridge, self._bridge = self._bridge, None
        if bridge is not None:
            bridge.detach()
