# SPDX-License-Identifier: Apache-2.0
"""Adapters that write export requests to the disk buffer and read them back."""

from __future__ import annotations

import gzip
import time
from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

from heliograph.otel._delivery.delivery_policy import (
    Action,
    Decision,
    ExportRequest,
    ExportResult,
    ExportStatus,
    RequestSource,
)
from heliograph.otel._process.lazy_imports import import_lock
lazy from heliograph.otel._delivery.export_queues import ExportSource
lazy from heliograph.otel._settings.configuration import Signal
lazy from heliograph.store import Store


class DiskBufferWriter:
    """Writes requests to the disk buffer. It replaces the transport for the encoding sender."""

    def __init__(self, signal: Signal, store: Store) -> None:
        self._signal: Signal = signal
        self._store = store

    def post(self, request: bytes, items: int) -> ExportResult:
        self._store.put(self._signal, request, items, time.time_ns())
        return ExportResult(ExportStatus.DELIVERED)

    def close(self) -> None:
        """Do nothing, because the pipeline closes the store."""


class DiskBufferRequests(RequestSource):
    """One signal's requests in the disk buffer, as the source of the delivering sender."""

    capacity = 0

    def __init__(self, signal: Signal, store: Store, source: ExportSource) -> None:
        self._signal: Signal = signal
        self._store = store
        self._source = source
        self.source: DiskBufferRequests = self

    def delivered(self) -> int:
        return self._store.delivered(self._signal)

    def queued(self) -> int:
        """Return the number of items in the disk buffer or queued to be written to it."""
        return self._source.queued() + self._store.waiting(self._signal).items

    def dropped(self) -> Mapping[str, int]:
        return Counter(self._source.dropped()) + Counter(self._store.dropped(self._signal))

    def gather(self, *, early: bool, until: float | None) -> None:  # noqa: ARG002 - see `RequestSource`
        """For a flush, add the journaled readings and the backlog of exited processes."""
        if until is not None:
            with suppress(OSError):  # the store's thread retries it and logs the failure
                # Workers that stop together would otherwise pile their backlogs onto the last one.
                self._store.inherit(only_if_it_fits=True)
            self._store.commit()

    def next(self, *, live: bool) -> ExportRequest | None:
        stored = self._store.next(self._signal, live=live)
        if stored is None:
            return None
        entry, compressed = stored
        is_resend = entry.segment.is_resend(entry)
        return ExportRequest(entry.items, compressed, entry, urgent=live, is_resend=is_resend)

    def hold_reason(self) -> str | None:
        return self._store.problem if self._store.waiting(self._signal).size else None

    def is_pending(self, request: ExportRequest) -> bool:
        return self._store.holds(self._signal, request.entry)

    def body(self, request: ExportRequest) -> bytes | ExportResult:
        if request.content is None:
            request.content = self._store.read(self._signal, request.entry)
        if request.content is None:
            text = "a request could not be read from the disk buffer"
            return ExportResult(ExportStatus.RETRYABLE, "unreadable", text)
        body: bytes = request.content
        is_whole = request.part_items == request.items
        if is_whole and not request.split_to_budget(self.uncompressed_size(body)):
            return body
        while True:
            part = self._part(request, *request.parts[-1])
            if not request.split_to_budget(len(part)):
                return gzip.compress(part, 1)

    def uncompressed_size(self, body: bytes) -> int:
        return int.from_bytes(body[-4:], "little")  # gzip's ISIZE field (RFC 1952)

    def _part(self, request: ExportRequest, start: int, stop: int) -> bytes:
        return _slice_request(self._signal, gzip.decompress(request.content), start, stop)

    def settle(self, request: ExportRequest, decision: Decision) -> None:
        store = self._store
        signal = self._signal
        start, stop = decision.part
        # Live requests must not end up behind a backlog that the collector rejects.
        if decision.delay is not None and not decision.defers_server_error:
            store.interrupt(signal, broken=decision.result.is_connection_error)
        if decision.action is Action.ACKNOWLEDGE:
            store.resume(signal)
            if decision.result.rejected:
                store.drop(signal, "rejected", min(decision.result.rejected, stop - start))
        elif decision.action is Action.DROP:
            store.set_aside(signal, self._part(request, start, stop), stop - start)
            store.drop(signal, "refused", stop - start)
        elif decision.action is Action.DEFER:
            store.put_off(signal, request.entry)
            if decision.delay is not None:
                request.content = None  # thousands may be waiting, so `body` reads it again
        if not request.parts:
            store.done(signal, request.entry, request.delivered)


# -- Splitting a rejected request -----------------------------------------------------------------


# The repeated fields on the path from a request to its items. A metric's data points are nested in
# the message for its type.
_ITEM_PATHS: Final[Mapping[Signal, tuple[str, ...]]] = {
    "traces": ("resource_spans", "scope_spans", "spans"),
    "metrics": ("resource_metrics", "scope_metrics", "metrics", "data_points"),
    "logs": ("resource_logs", "scope_logs", "log_records"),
}


def _slice_request(signal: Signal, request: bytes, start: int, stop: int) -> bytes:
    """Return a request with only items `start` to `stop`, and their resources and scopes."""
    with import_lock:  # few processes ever split a request, and protobuf takes time and memory
        from heliograph.otel._delivery.otlp_messages import REQUESTS

    parsed = REQUESTS[signal].FromString(request)
    _slice_message(parsed, _ITEM_PATHS[signal], start, stop)
    encoded: bytes = parsed.SerializeToString()
    return encoded


def _slice_message(message: Any, path: tuple[str, ...], start: int, stop: int) -> int:
    """Remove a message's items outside `start` to `stop`, and the messages that this leaves empty.

    Returns:
        The number of items that the message contained before.
    """
    children = _repeated_field(message, path[0])
    if len(path) == 1:
        count = len(children)
        del children[max(0, stop) :]
        del children[: max(0, start)]
        return count
    count = 0
    for child in children:
        count += _slice_message(child, path[1:], start - count, stop - count)
    for index in reversed(range(len(children))):
        if not _repeated_field(children[index], path[1]):
            del children[index]
    return count


def _repeated_field(message: Any, name: str) -> Any:
    if name != "data_points":
        return getattr(message, name)
    metric_type = message.WhichOneof("data")
    return [] if metric_type is None else getattr(message, metric_type).data_points
