# SPDX-License-Identifier: Apache-2.0
"""Delivers export requests through one of the SDK's span, metric or log record exporters.

An exporter's methods can't be interrupted, so only the sender thread calls them. One that hangs
therefore can't delay a flush or a shutdown beyond its deadline.
"""

from __future__ import annotations

import gzip
import os
import threading
from functools import partial
from typing import Any, Final
from weakref import WeakValueDictionary

from heliograph._secret_patterns.scanner import redact_text
from heliograph._util.loss_logger import LossLogger
from heliograph.otel._delivery.delivery_policy import (
    DeliveryPolicy,
    ExportResult,
    ExportStatus,
    RequestSource,
)
from heliograph.otel._delivery.export_thread import FlushRequest, Reports, Sender
from heliograph.otel._delivery.health_reports import Status
from heliograph.otel._delivery.sdk_batches import decode_batch
from heliograph.otel._process.forks import restart_after_other_hooks
lazy from heliograph.otel._settings.configuration import Signal
lazy from heliograph.otel._settings.sdk_exporters import SdkExporter

_loss_log: Final = LossLogger("heliograph.otel")
# An exporter must not be called concurrently, but two bridges can share one. The keys are the PID
# and the exporter's `id`, so that a forked child doesn't use a lock that its parent has acquired.
_locks: Final[WeakValueDictionary[tuple[int, int], threading.Lock]] = WeakValueDictionary()
_REJECTION_STATUSES: Final = {
    400: ExportStatus.NON_RETRYABLE,
    413: ExportStatus.UNENCODABLE,
    422: ExportStatus.NON_RETRYABLE,
}


def _http_status(failure: OSError) -> int | None:
    """Return the status code if this is an `HTTPError` of requests or urllib."""
    status = getattr(failure, "code", None)
    if status is None:
        status = getattr(getattr(failure, "response", None), "status_code", None)
    return status if isinstance(status, int) else None


class _SdkPoster:
    """Calls an exporter on behalf of one sender in one process.

    An exporter retries internally and doesn't report why it gave up. A failure is therefore handled
    like HTTP 500: the disk buffer retries the batch, and one in memory is dropped and counted.
    """

    def __init__(self, signal: Signal, exporter: SdkExporter, *, persistent: bool) -> None:
        self._signal: Signal = signal
        self._name = exporter.name
        self._create = exporter.create
        self._persistent = persistent
        needs_new_instance = exporter.create is not None and exporter.pid != os.getpid()
        self._instance: Any = None if needs_new_instance else exporter.instance
        self._lock = _locks.setdefault((os.getpid(), id(exporter.instance)), threading.Lock())

    def post(self, request: bytes, items: int) -> ExportResult:  # noqa: ARG002 - see `Poster`
        try:
            if self._instance is None and self._create is not None:
                self._instance = self._create()
            plain = gzip.decompress(request) if self._persistent else request
            batch = decode_batch(self._signal, plain)
            with self._lock:
                result = self._instance.export(batch)
        except Exception as failure:  # noqa: BLE001 - an exporter may raise anything
            text = redact_text(f"the exporter raised {failure!r}")
            if isinstance(failure, OSError):
                status = _http_status(failure)
                if status not in _REJECTION_STATUSES:
                    return ExportResult(ExportStatus.RETRYABLE, "unreachable", text)
                if not self._persistent:  # split the batch instead of dropping all of it
                    return ExportResult(_REJECTION_STATUSES[status], f"http_{status}", text)
            return ExportResult(ExportStatus.NON_RETRYABLE, "exporter_failed", text)
        # The SDK ignores the result, so some exporters return None.
        if getattr(result, "name", None) == "FAILURE":
            text = "the exporter reported a failure"
            return ExportResult(ExportStatus.NON_RETRYABLE, "exporter_failed", text)
        return ExportResult(ExportStatus.DELIVERED)

    def close(self) -> None:
        """Do nothing, because the sender thread calls `release` when it exits."""

    def flush(self) -> None:
        """Make the exporter send any data that it has buffered."""
        self._call_if_present("force_flush")

    def release(self) -> None:
        """Shut down the exporter, unless the application owns it. Later calls have no effect."""
        if self._create is not None:
            self._call_if_present("shutdown")
        self._instance = None

    def _call_if_present(self, method: str) -> None:
        if hasattr(self._instance, method):
            try:
                with self._lock:
                    getattr(self._instance, method)()
            except Exception as failure:  # noqa: BLE001 - an exporter may raise anything
                _loss_log.warning(
                    "%s.%s() raised %s", self._name, method, redact_text(repr(failure))
                )


class SdkSender(Sender):
    """A sender whose target is an SDK exporter, which it also flushes and shuts down."""

    _poster: _SdkPoster

    def __init__(
        self,
        signal: Signal,
        requests: RequestSource,
        exporter: SdkExporter,
        delivery: DeliveryPolicy,
        reports: Reports,
        delay: float = 0.0,
    ) -> None:
        create_poster = partial(_SdkPoster, signal, exporter, persistent=delivery.persistent)
        super().__init__(signal, requests, create_poster, delivery, reports, delay)
        restart_after_other_hooks()  # the exporter's library may have registered fork hooks

    def _run(self) -> None:
        super()._run()
        self._poster.release()

    def _drain(self, flush: FlushRequest | None) -> tuple[Status, float]:
        result = super()._drain(flush)
        if flush is not None:
            self._begin_wait()
            self._poster.flush()
            self._update_stall_time()
            if flush.last:  # the process may exit as soon as this round has finished
                self._poster.release()
        return result
