# SPDX-License-Identifier: Apache-2.0
"""Adapters that write export requests to the disk buffer and read them back."""

from __future__ import annotations

import gzip
import itertools
import time
from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from heliograph._util.otlp_requests import message
from heliograph.otel._delivery.delivery_policy import (
    Action,
    Decision,
    ExportRequest,
    ExportResult,
    ExportStatus,
    RequestSource,
)
from heliograph.otel._delivery.protobuf_fields import read_fields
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


# The numbers of the fields on the path from a request to its items: resources, scopes and items.
# A metric's data points are nested in the message for its type, such as a gauge (5) or a sum (7).
_ITEM_PATHS: Final[Mapping[Signal, tuple[set[int], ...]]] = {
    "traces": ({1}, {2}, {2}),
    "metrics": ({1}, {2}, {2}, {5, 7, 9, 10, 11}, {1}),
    "logs": ({1}, {2}, {2}),
}


def _slice_request(signal: Signal, request: bytes, start: int, stop: int) -> bytes:
    """Return a request with only items `start` to `stop`, and their resources and scopes."""
    indexes = itertools.count()

    def keep_items(content: bytes, path: tuple[set[int], ...]) -> bytes:
        """Return a message without the other items, or nothing if that leaves it no item."""
        parts = []
        has_items = False
        for field in read_fields(content):
            if field.number not in path[0] or isinstance(field.value, int):
                parts.append(field.encoded)
            elif len(path) == 1:
                if start <= next(indexes) < stop:
                    parts.append(field.encoded)
                    has_items = True
            elif child := keep_items(field.value, path[1:]):
                parts.append(message(field.number, child))
                has_items = True
        return b"".join(parts) if has_items else b""

    return keep_items(request, _ITEM_PATHS[signal])
