# SPDX-License-Identifier: Apache-2.0
"""Adapters that write export requests to the disk buffer and read them back."""

from __future__ import annotations

import gzip
import time
from collections import Counter
from typing import TYPE_CHECKING, Any, Final

from heliograph.otel.delivery.delivery_policy import (
    Action,
    ExportRequest,
    ExportResult,
    ExportStatus,
    RequestSource,
)
from heliograph.otel.delivery.protobuf import REQUESTS

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from heliograph.otel.delivery.delivery_policy import Decision
    from heliograph.otel.delivery.export_queues import ExportSource
    from heliograph.otel.settings.configuration import Signal
    from heliograph.store import Store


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
        """Batch any journaled readings into requests if a flush is waiting for them."""
        if until is not None:
            self._store.commit()

    def next(self, *, live: bool) -> ExportRequest | None:
        found = self._store.next(self._signal, live=live)
        if found is None:
            return None
        entry, compressed = found
        return ExportRequest(entry.items, compressed, entry, urgent=live)

    def is_pending(self, request: ExportRequest) -> bool:
        return self._store.holds(self._signal, request.entry)

    def body(self, request: ExportRequest) -> bytes:
        start, stop = request.parts[-1]
        if stop - start == request.items:
            return request.content  # type: ignore[no-any-return] # `next` stores bytes
        return gzip.compress(self._part(request, start, stop), 1)

    def _part(self, request: ExportRequest, start: int, stop: int) -> bytes:
        return _slice_request(self._signal, gzip.decompress(request.content), start, stop)

    def settle(self, request: ExportRequest, decision: Decision) -> None:
        store, signal, (start, stop) = self._store, self._signal, decision.part
        if decision.delay is not None:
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
        if not request.parts:
            store.done(signal, request.entry, request.delivered)


# -- Splitting a rejected request -----------------------------------------------------------------


def _item_lists(signal: Signal, request: Any) -> Iterator[Any]:
    """Yield the repeated protobuf fields that hold a request's items."""
    for resource in getattr(request, f"resource_{'spans' if signal == 'traces' else signal}"):
        for scope in getattr(resource, f"scope_{'spans' if signal == 'traces' else signal}"):
            if signal == "traces":
                yield scope.spans
            elif signal == "logs":
                yield scope.log_records
            else:
                for metric in scope.metrics:
                    kind = metric.WhichOneof("data")
                    if kind is not None:
                        yield getattr(metric, kind).data_points


def _slice_request(signal: Signal, request: bytes, start: int, stop: int) -> bytes:
    """Return a request with only items `start` to `stop`, and their resources and scopes."""
    parsed = REQUESTS[signal].FromString(request)
    offset = 0
    for items in _item_lists(signal, parsed):
        size = len(items)
        del items[max(0, stop - offset) :]
        del items[: max(0, start - offset)]
        offset += size
    _prune(signal, parsed)
    encoded: bytes = parsed.SerializeToString()
    return encoded


def _prune(signal: Signal, request: Any) -> None:
    """Remove the metrics, scopes and resources that no longer contain any items."""
    name = "spans" if signal == "traces" else signal
    resources = getattr(request, f"resource_{name}")
    for resource in resources:
        scopes = getattr(resource, f"scope_{name}")
        for scope in scopes:
            if signal == "metrics":
                _filter_in_place(scope.metrics, lambda metric: bool(_data_points(metric)))
        _filter_in_place(scopes, lambda scope: bool(getattr(scope, _ITEM_FIELDS[signal])))
    _filter_in_place(resources, lambda resource: bool(getattr(resource, f"scope_{name}")))


_ITEM_FIELDS: Final[Mapping[Signal, str]] = {
    "traces": "spans",
    "metrics": "metrics",
    "logs": "log_records",
}


def _data_points(metric: Any) -> Any:
    kind = metric.WhichOneof("data")
    return () if kind is None else getattr(metric, kind).data_points


def _filter_in_place(items: Any, predicate: Any) -> None:
    for position in range(len(items) - 1, -1, -1):
        if not predicate(items[position]):
            del items[position]
