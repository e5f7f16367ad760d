# SPDX-License-Identifier: Apache-2.0
"""Passes heliograph's own spans and log records to the processors on the global providers."""

from __future__ import annotations

import logging
from contextvars import ContextVar
from typing import Any, Final

from opentelemetry.context import Context
from opentelemetry.sdk.trace import ReadableSpan, SpanProcessor

from heliograph.catalog.redaction import redacted_urls
from heliograph.otel.recording.ending_hooks import ending_hooks
from heliograph.otel.recording.sdk_names import LogRecordProcessor, ReadWriteLogRecord

_log: Final = logging.getLogger("heliograph.otel")


class _GuardedProcessor:
    """Keeps the errors of an application's processor from the emitting code."""

    def __init__(self, processor: Any) -> None:
        self._processor = processor
        self._has_failed = False

    def _log_failure(self) -> None:
        if not self._has_failed:
            self._has_failed = True
            name = type(self._processor).__qualname__
            _log.exception("The processor %s failed. Further failures are not logged", name)


class AddedLogProcessor(_GuardedProcessor):
    """Wraps an application's log record processor.

    The SDK's provider still flushes it and shuts it down, but records arrive through `process`,
    because those of events and of `logging` never pass through the provider.
    """

    def __init__(self, processor: LogRecordProcessor) -> None:
        super().__init__(processor)
        self._is_running = ContextVar("heliograph_log_processor_is_running", default=False)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._processor, name)  # the other methods vary with the SDK's version

    def on_emit(self, log_record: ReadWriteLogRecord) -> None:
        """Ignore the provider's call, which only comes after the record has been queued."""

    def process(self, log_record: ReadWriteLogRecord) -> None:
        """Pass on a record, unless the processor itself has logged it, which would recurse."""
        if self._is_running.get():
            return
        token = self._is_running.set(True)
        try:
            self._processor.on_emit(log_record)
        except Exception:  # noqa: BLE001 - a processor may raise anything
            self._log_failure()
        finally:
            self._is_running.reset(token)


class AddedProcessor(_GuardedProcessor, SpanProcessor):
    """Wraps an application's span processor, for heliograph's lightweight spans."""

    def __init__(self, processor: SpanProcessor) -> None:
        super().__init__(processor)
        self._ending_hooks = ending_hooks(processor)

    def on_start(self, span: Any, parent_context: Context | None = None) -> None:
        """Pass on the open span itself, so that the processor can add attributes."""
        try:
            span.set_attributes(redacted_urls(span.attributes))
            self._processor.on_start(span, parent_context=parent_context)
        except Exception:  # noqa: BLE001 - a processor may raise anything
            self._log_failure()

    def _on_ending(self, span: Any) -> None:
        """Pass on the complete span while it is still writable (the specification's OnEnding)."""
        try:
            span.redact_urls()
            for hook in self._ending_hooks:
                hook(span)
        except Exception:  # noqa: BLE001 - a processor may raise anything
            self._log_failure()

    def on_end(self, span: ReadableSpan) -> None:
        """Pass on the finished span."""
        try:
            self._processor.on_end(span)
        except Exception:  # noqa: BLE001 - a processor may raise anything
            self._log_failure()
