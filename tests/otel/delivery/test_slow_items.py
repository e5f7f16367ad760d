# SPDX-License-Identifier: Apache-2.0
"""Items that are slow to encode neither exhaust the memory nor hold up the others at exit.

The real sender, queue and encoder run on a simulated clock, which only encoding advances.
"""

from __future__ import annotations

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest
from opentelemetry import trace
from opentelemetry.logs import LogRecord
from opentelemetry.sdk.logs import ReadableLogRecord
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import ReadableSpan

from heliograph.otel import Backoff
from heliograph.otel._delivery import encoded_items, export_queues, export_thread, protobuf
from heliograph.otel._delivery.batched_requests import Encoder
from heliograph.otel._delivery.delivery_policy import DeliveryPolicy, ExportResult, ExportStatus
from heliograph.otel._delivery.export_queues import Queue
from heliograph.otel._delivery.export_thread import Reports, Sender
from heliograph.otel._delivery.sdk_batches import decode_batch
from heliograph.otel._process import deadline
from heliograph.otel._settings import queueing

RESOURCE = Resource({})
TEXT = "x" * 10_000
SECONDS_PER_TEXT = 0.1
TEXTS_IN_BUDGET = 200


class Export(Reports):
    """Exports items to a healthy collector. Each `TEXT` attribute takes `SECONDS_PER_TEXT`.

    Attributes:
        requests: The numbers of the items in each request that arrived in time.
        on_text: Called for each text that has been encoded, in place of the application's threads.
    """

    def __init__(self, signal: Any) -> None:
        self.now = 0.0
        self.requests: list[list[int]] = []
        self.on_text: Callable[[], object] = lambda: None
        self.queue = Queue(queueing.DEFAULT_QUEUEING[signal], lambda: None)
        self._signal = signal
        self._emitted = 0
        self._flush: export_thread.FlushRequest | None = None
        requests = Encoder(signal, self.queue, 512)
        self._sender = Sender(signal, requests, lambda: self, DeliveryPolicy(Backoff()), self, 5.0)

    def emit(self, count: int, texts: int = 0) -> None:
        for _ in range(count):
            attributes: dict[str, Any] = {f"text.{index}": TEXT for index in range(texts)}
            attributes["number"] = self._emitted
            self._emitted += 1
            if self._signal == "logs":
                self.queue.put(ReadableLogRecord(LogRecord(attributes=attributes), RESOURCE))
            else:
                self.queue.put(span(attributes))

    def run_round(self) -> None:
        self._sender._run_round(None, early=False)

    def begin_exit(self) -> None:
        if self._flush is None:
            until = deadline.Deadline(self.now + 2, grace=2, most=self.now + 8)
            self._flush = self._sender.request_flush(until, last=True)

    def exit(self) -> None:
        self.begin_exit()
        self._sender._run_round(self._flush, early=False)

    def post(self, request: bytes, items: int) -> ExportResult:
        batch = [getattr(item, "log_record", item) for item in decode_batch(self._signal, request)]
        assert len(batch) == items
        if self._flush is None or not self._flush.is_expired:
            self.requests.append([item.attributes["number"] for item in batch])
        return ExportResult(ExportStatus.DELIVERED)

    def close(self) -> None:
        pass

    def delivered(self) -> list[int]:
        return [number for request in self.requests for number in request]


def span(attributes: dict[str, Any]) -> ReadableSpan:
    context = trace.SpanContext(1, 2, False)
    return ReadableSpan(
        "chat", context, resource=RESOURCE, attributes=attributes, start_time=1, end_time=2
    )


@pytest.fixture(params=["traces", "logs"])
def export(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Export:
    monkeypatch.setattr(queueing, "_MIN_QUEUE_BYTES", TEXTS_IN_BUDGET * len(TEXT))
    export = Export(request.param)
    clock = SimpleNamespace(monotonic=lambda: export.now, perf_counter_ns=lambda: export.now * 1e9)
    for module in (deadline, encoded_items, export_queues, export_thread):
        monkeypatch.setattr(module, "time", clock)
    encode_value = protobuf._value

    def encode_slowly(value: Any) -> bytes:
        if value == TEXT:
            export.now += SECONDS_PER_TEXT
            export.on_text()
        return encode_value(value)

    monkeypatch.setattr(protobuf, "_value", encode_slowly)
    return export


def test_slow_items_are_sent_often_enough_to_extend_the_exit(export: Export) -> None:
    export.emit(60, texts=1)

    export.exit()

    assert export.delivered() == list(range(60))


def test_large_item_goes_last_at_exit(export: Export) -> None:
    export.emit(3)
    export.emit(1, texts=120)
    export.emit(3)

    export.exit()

    assert export.requests == [[0, 1, 2, 4, 5, 6]]


def test_exit_interrupts_a_large_item(export: Export) -> None:
    def exit_meanwhile() -> None:
        export.on_text = lambda: None
        export.emit(3)
        export.begin_exit()

    export.emit(3)
    export.emit(1, texts=120)
    export.on_text = exit_meanwhile

    export.run_round()
    export.exit()

    assert export.delivered() == [0, 1, 2, 4, 5, 6]


def test_large_items_are_sent_at_exit_if_there_is_time(export: Export) -> None:
    export.on_text = lambda: setattr(export, "now", 0.0)
    export.emit(1, texts=120)
    export.emit(1, texts=110)
    export.emit(2)

    export.exit()

    assert export.requests == [[2, 3], [1], [0]]


def test_large_item_keeps_its_place_before_the_exit(export: Export) -> None:
    export.emit(1)
    export.emit(1, texts=120)
    export.emit(1)

    export.run_round()

    assert export.requests == [[0], [1], [2]]


@pytest.mark.parametrize(("count", "texts"), [(100, 1), (1, 100)], ids=["many", "one"])
def test_memory_budget_applies_while_encoding_is_slow(export: Export, count, texts) -> None:
    export.emit(count, texts)
    export.on_text = lambda: export.emit(5, texts=1)

    export.run_round()

    assert export.queue.queued() <= TEXTS_IN_BUDGET
    assert export.queue.dropped().keys() == {"queue_full"}


def test_burst_after_a_slow_round_is_not_limited(export: Export) -> None:
    export.emit(30, texts=1)
    export.run_round()

    export.emit(2 * TEXTS_IN_BUDGET, texts=1)

    assert not export.queue.dropped()


def test_burst_during_a_quick_round_is_not_limited(export: Export) -> None:
    export.emit(10, texts=1)
    export.on_text = lambda: export.emit(TEXTS_IN_BUDGET // 4, texts=1)

    export.run_round()

    assert export.queue.queued() > 2 * TEXTS_IN_BUDGET
    assert not export.queue.dropped()


def test_route_of_a_later_request_identifies_a_secret_in_an_earlier_one(monkeypatch) -> None:
    monkeypatch.setattr(encoded_items, "_MAX_ENCODING_TIME_S", 0.0)
    path = "/slow-reset/quince4471"
    server = span({"http.route": "/slow-reset/{token}", "url.path": path})

    body, count = encoded_items.EncodedItems("traces").fill_request([span({"to": path}), server])

    assert count == 1
    assert b"quince4471" not in body
