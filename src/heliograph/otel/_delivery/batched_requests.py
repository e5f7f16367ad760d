# SPDX-License-Identifier: Apache-2.0
"""Builds OTLP export requests from the batches queued in memory."""

from __future__ import annotations

from collections.abc import Callable
from itertools import takewhile
from typing import Any, Final

from heliograph.otel._delivery import sdk_metric_requests
from heliograph.otel._delivery.delivery_policy import (
    REQUEST_BUDGET_BYTES,
    Action,
    Decision,
    ExportRequest,
    ExportResult,
    ExportStatus,
    RequestSource,
)
from heliograph.otel._delivery.encoded_items import EncodedItems
from heliograph.otel._delivery.export_queues import ExportSource, MetricBatch, Queue
from heliograph.otel._delivery.metric_requests import encode_metrics
from heliograph.otel._delivery.protobuf import checkpoint, encode_logs, encode_spans
from heliograph.otel._delivery.transport import import_failure
from heliograph.otel._recording.recorded_span import readable
lazy from heliograph.otel._settings.configuration import Signal

# The same limit as in OpenTelemetry's exporters.
_MAX_REQUEST_BYTES: Final = 64 * 1024 * 1024


class _LastRoundError(Exception):
    """Interrupts the encoding of an item, because the queue must be reordered first."""


class Encoder(RequestSource):
    """Encodes batches from a signal's source as export requests.

    Items stay in the source until they are delivered or dropped, so a request's next part is always
    at the front of the source. Each round builds new requests, because newer metric totals may be
    available by then.

    Large items are slow to redact, so they go last at shutdown, when they could otherwise use up
    the other items' time. Measuring every item in other rounds would slow down the export.
    """

    def __init__(self, signal: Signal, source: ExportSource, batch_size: int) -> None:
        self.source: ExportSource = source
        self._signal: Signal = signal
        self._batch_size = batch_size
        self._reset()

    def _reset(self) -> None:
        self._limit = self._batch_size
        self._can_double_limit = True  # whether twice as many items would fit the budget
        self._round_target = 0
        self._request: ExportRequest | None = None
        # The `id` of the item in flight if it exceeds the budget, and those of deferred items.
        self._oversized_id: int | None = None
        self._deferred_ids: set[int] = set()
        self._encoded = EncodedItems(self._signal)
        self._must_reorder = False
        self._large_ids: set[int] = set()
        self._closed = False
        self._delivered = 0

    def restart(self) -> None:
        self.source.restart()
        self._reset()

    def delivered(self) -> int:
        return self._delivered

    def gather(self, *, early: bool, until: float | None) -> None:
        """Prepare a round that covers the items queued now, but not those that arrive later."""
        self._request = None
        self.source.gather(early=early, until=until)
        self._round_target = self.source.enqueued()

    def finish(self) -> None:
        self.source.finish()

    def next(self, *, live: bool) -> ExportRequest | None:
        """Return the next request. In-memory sources have no backlog."""
        if not live or self.source.released() >= self._round_target:
            return None
        batch = self.source.batch(self._limit)
        if batch is None:
            return None
        content, items = batch
        self._request = ExportRequest(items, content)
        return self._request

    def is_pending(self, request: ExportRequest) -> bool:
        return request is self._request and bool(request.parts)

    def body(self, request: ExportRequest) -> bytes | ExportResult:
        while True:
            if request.part_items < request.items:
                request.content = self.source.front(request.part_items)
            if self._signal == "metrics":
                body = encode(self._signal, request.content)
            else:
                body = _try_encoding(self._signal, self._fill, request)
            size = 0 if isinstance(body, ExportResult) else len(body)
            if not request.split_to_budget(size):
                break
            self._limit = request.part_items  # otherwise, every batch would be encoded twice
        is_full = request.part_items >= self._limit
        self._can_double_limit = is_full and size * 2 < REQUEST_BUDGET_BYTES
        is_oversized = size >= REQUEST_BUDGET_BYTES and isinstance(self.source, Queue)
        self._oversized_id = id(request.content[0]) if is_oversized else None
        request.retry_at = 0.0 if self._oversized_id in self._deferred_ids else None
        return body

    def _fill(self, request: ExportRequest) -> bytes:
        """Encode the spans or log records that fit into one request, and split off the others."""
        assert isinstance(self.source, Queue), "spans and log records are always in a queue"
        if self._must_reorder:
            self._must_reorder = False
            self._large_ids = self.source.move_large_to_back(REQUEST_BUDGET_BYTES)
            if self._large_ids:
                self._encoded = EncodedItems(self._signal)
        if self._large_ids:  # no other item may wait for one of them in the same request
            front = self.source.front(request.part_items)
            others = list(takewhile(lambda item: id(item) not in self._large_ids, front))
            request.content = others or front[:1]
        try:
            with checkpoint.set(self._interrupt_for_last_round):
                body, count = self._encoded.fill_request(request.content)
        except _LastRoundError:
            return self._fill(request)
        request.split_after(count)
        return body

    def _interrupt_for_last_round(self) -> None:
        if self._must_reorder:
            raise _LastRoundError

    def expect_last_round(self) -> None:
        self._must_reorder = True

    def settle(self, request: ExportRequest, decision: Decision) -> None:
        start, stop = decision.part
        items = stop - start
        result = decision.result
        self.postpones_backoff = False
        if decision.action in {Action.DROP, Action.ACKNOWLEDGE}:
            self._deferred_ids.discard(self._oversized_id)
            self._encoded.release(items)
        if decision.action is Action.SPLIT and not result.is_bad_request:
            self._limit = request.part_items
        elif decision.action is Action.DEFER and self._oversized_id is not None:
            assert isinstance(self.source, Queue), "`body` only identifies the items of a queue"
            self.source.move_first_to_back()
            self._encoded.release(1)
            self._deferred_ids.add(self._oversized_id)
            self._request = None
        elif decision.action is Action.DROP:
            self.postpones_backoff = self.source.reject(items, result)
        elif decision.action is Action.ACKNOWLEDGE:
            if self._can_double_limit:
                self._limit = min(self._limit * 2, self._batch_size)
            if self._closed:
                return  # `close` has already counted the items as dropped
            self.source.release(items)
            rejected = min(result.rejected, items)
            self._delivered += items - rejected
            if rejected:
                self.source.drop("rejected", rejected)

    def set_stall_time(self, stall_time: float) -> None:
        if self._signal != "metrics" and isinstance(self.source, Queue):
            self.source.set_stall_time(stall_time)

    def close(self) -> None:
        self._closed = True
        self.source.close()


class NoOpEncoder(Encoder):
    """Skips encoding, because the requests will be discarded (`endpoint="none"`)."""

    def body(self, request: ExportRequest) -> bytes | ExportResult:  # noqa: ARG002 - an override
        return b""


def encode(signal: Signal, batch: Any) -> bytes | ExportResult:
    """Encode a batch as an OTLP request, or return the error that prevents it."""
    try:
        encode_batch = _import_encoder(signal, batch)
    except Exception as failure:  # noqa: BLE001 - importing runs arbitrary code
        return import_failure(failure)
    return _try_encoding(signal, encode_batch, batch)


def _try_encoding(
    signal: Signal, encode_batch: Callable[[Any], bytes], batch: Any
) -> bytes | ExportResult:
    try:
        request = encode_batch(batch)
    except Exception as failure:  # noqa: BLE001 - items contain arbitrary application values
        return ExportResult(
            ExportStatus.UNENCODABLE, "unencodable", f"{signal} can't be encoded: {failure!r}"
        )
    if len(request) > _MAX_REQUEST_BYTES:
        return ExportResult(
            ExportStatus.UNENCODABLE, "unencodable", f"{signal}: the request exceeds 64 MiB"
        )
    return request


def _import_encoder(signal: Signal, batch: Any) -> Callable[[Any], bytes]:
    """Return the function that encodes a batch."""
    if isinstance(batch, bytes):
        return bytes  # batches of readings are already encoded
    if signal == "traces":
        return lambda spans: encode_spans(readable(spans))
    if signal == "logs":
        return encode_logs
    if isinstance(batch, MetricBatch):
        return encode_metrics
    return sdk_metric_requests.load_encoder()
