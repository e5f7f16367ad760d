# SPDX-License-Identifier: Apache-2.0
"""Passes heliograph's lightweight spans to the span processors on the global provider."""

from __future__ import annotations

import logging
from typing import Any, Final

from opentelemetry.context import Context
from opentelemetry.sdk.trace import SpanProcessor

from heliograph.catalog.redaction import redacted_urls
from heliograph.otel.recording.recorded_span import readable

_log: Final = logging.getLogger("heliograph.otel")


class AddedProcessor(SpanProcessor):
    """Redacts spans for an application's processor, and keeps its errors from the emitting code."""

    def __init__(self, processor: SpanProcessor) -> None:
        self._processor = processor
        self._has_failed = False

    def on_start(self, span: Any, parent_context: Context | None = None) -> None:
        """Pass on the open span itself, so that the processor can add attributes."""
        try:
            span.set_attributes(redacted_urls(span.attributes))
            self._processor.on_start(span, parent_context=parent_context)
        except Exception:  # noqa: BLE001 - a processor may raise anything
            self._log_failure()

    def on_end(self, span: Any) -> None:
        """Pass on the span as an SDK `ReadableSpan`."""
        try:
            redacted: Any = readable([span.readable()])[0]
            self._processor.on_end(redacted)
        except Exception:  # noqa: BLE001 - a processor may raise anything
            self._log_failure()

    def _log_failure(self) -> None:
        if not self._has_failed:
            self._has_failed = True
            name = type(self._processor).__qualname__
            _log.exception("The span processor %s failed. Further failures are not logged", name)
