# SPDX-License-Identifier: Apache-2.0
"""The delivery rules hold for random sequences of responses, in memory and with the disk buffer.

The real sender, queue, encoder and store run on a simulated clock, without a sender thread.
"""

from __future__ import annotations

import gzip
import random
import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace

import pytest

from heliograph._util.randomness import rng
from heliograph.otel import Backoff
from heliograph.otel._delivery import export_thread, protobuf
from heliograph.otel._delivery.batched_requests import Encoder, encode
from heliograph.otel._delivery.delivery_policy import (
    REQUEST_BUDGET_BYTES,
    DeliveryPolicy,
    ExportResult,
    ExportStatus,
    RequestSource,
)
from heliograph.otel._delivery.disk_buffer_requests import DiskBufferRequests
from heliograph.otel._delivery.export_queues import Queue
from heliograph.otel._delivery.export_thread import Reports, Sender
from heliograph.otel._settings.queueing import Queueing
from heliograph.store import DiskBuffer, Store
from tests.support.scripted_collector import REQUEST_TYPES, records_of

ACCEPTED = ExportResult(ExportStatus.DELIVERED)
OUTAGE = ExportResult(ExportStatus.RETRYABLE, "unreachable", "connection refused")
RATE_LIMIT = ExportResult(ExportStatus.RETRYABLE, "http_429", "slow down")
RETRY_AFTER = ExportResult(ExportStatus.RETRYABLE, "http_429", "slow down", retry_after=7.0)
UNAUTHORIZED = ExportResult(ExportStatus.NON_RETRYABLE, "http_401", "invalid token")
BAD_REQUEST = ExportResult(ExportStatus.NON_RETRYABLE, "http_400", "invalid record")
SERVER_ERROR = ExportResult(ExportStatus.NON_RETRYABLE, "http_500", "internal error")
TOO_LARGE = ExportResult(ExportStatus.UNENCODABLE, "http_413", "too large")
TRANSIENT_FAILURES = (OUTAGE, RATE_LIMIT, RETRY_AFTER)
BATCH_SIZE = 64
CHUNK_BYTES = 50_000
RESOURCE = SimpleNamespace(attributes={}, schema_url="")


@dataclass
class Attempt:
    numbers: list[int]
    size: int
    result: ExportResult
    was_healthy: bool


class Simulation:
    """Exports numbered log records to a collector whose responses the test controls.

    Attributes:
        failure: The response to every request, or None while the collector is healthy.
        poison: The numbers of the records that get `poison_response`.
        size_limit: The size in bytes above which a request gets `size_response`.
    """

    def __init__(self, store: Store | None) -> None:
        self.now = 0.0
        self.failure: ExportResult | None = None
        self.poison: set[int] = set()
        self.poison_response = BAD_REQUEST
        self.size_limit = 4 * REQUEST_BUDGET_BYTES
        self.size_response = TOO_LARGE
        self.attempts: list[Attempt] = []
        self.emitted = 0
        self._due = 0.0
        self._store = store
        self._queue = Queue(Queueing(100_000, BATCH_SIZE, 1.0), lambda: None)
        requests: RequestSource = Encoder("logs", self._queue, BATCH_SIZE)
        if store is not None:
            requests = DiskBufferRequests("logs", store, self._queue)
        policy = DeliveryPolicy(Backoff(), persistent=store is not None)
        delay = 1.0 if store is None else 0.0
        self.sender = Sender("logs", requests, lambda: self, policy, Reports(), delay)

    def emit(self, count: int, size: int = 10) -> range:
        """Emit a batch of records with `size` bytes of text, and return their numbers."""
        numbers = range(self.emitted + 1, self.emitted + 1 + count)
        self.emitted += count
        records = [log_record(number, size) for number in numbers]
        if self._store is None:
            for record in records:
                self._queue.put(record)
        else:
            request = encode("logs", records)
            assert isinstance(request, bytes)
            self._store.put("logs", request, count, time.time_ns())
        if not self.sender.delivery.is_failing:
            self._due = self.now
        return numbers

    def run(self, seconds: float) -> None:
        end = self.now + seconds
        while self._due < end:
            self.now = max(self.now, self._due)
            delay = self.sender._run_round(None, early=False)
            self._due = max(self.now + delay, self.sender.delivery.throttled_until)
        self.now = max(self.now, end)

    def recover(self) -> None:
        """Run with a healthy collector and a trickle of new records until the backlog is sent."""
        self.failure = None
        for _ in range(60):
            self.emit(1)
            self.run(30)
            if not self.sender.source.queued():
                break

    def post(self, request: bytes, items: int) -> ExportResult:
        body = request if self._store is None else gzip.decompress(request)
        records = records_of(REQUEST_TYPES["logs"].FromString(body))
        numbers = [record.time_unix_nano for record in records]
        result = ACCEPTED
        if self.failure is not None:
            result = self.failure
        elif len(body) > self.size_limit:
            result = self.size_response
        elif self.poison.intersection(numbers):
            result = self.poison_response
        self.attempts.append(Attempt(numbers, len(body), result, self.failure is None))
        self.now += 0.01
        return result

    def close(self) -> None:
        pass

    def accepted(self) -> list[int]:
        return [
            number
            for attempt in self.attempts
            if attempt.result is ACCEPTED
            for number in attempt.numbers
        ]

    def missing(self) -> set[int]:
        return set(range(1, self.emitted + 1)) - set(self.accepted())


def log_record(number: int, size: int) -> SimpleNamespace:
    # A single string would be truncated at the default length limit.
    full_chunks, remainder = divmod(size, CHUNK_BYTES)
    record = SimpleNamespace(
        timestamp=number,
        observed_timestamp=None,
        body="x" * remainder,
        severity_number=None,
        severity_text=None,
        attributes={f"chunk.{index}": "x" * CHUNK_BYTES for index in range(full_chunks)},
        trace_id=0,
        trace_flags=0,
        event_name=None,
    )
    return SimpleNamespace(
        log_record=record, resource=RESOURCE, instrumentation_scope=None, dropped_attributes=0
    )


@pytest.fixture(params=["memory", "disk"])
def buffer(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture
def simulation(
    buffer: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> Iterator[Simulation]:
    store = None
    if buffer == "disk":
        store = Store(DiskBuffer(tmp_path / "buffer", journal=tmp_path / "journal"))
    simulation = Simulation(store)
    clock = SimpleNamespace(monotonic=lambda: simulation.now, perf_counter_ns=lambda: 0)
    monkeypatch.setattr(export_thread, "time", clock)
    monkeypatch.setattr("heliograph.otel._process.deadline.time", clock)
    monkeypatch.setattr(rng, "uniform", random.Random(0).uniform)  # the backoff's jitter
    yield simulation
    if store is not None:
        store.close()
    assert not [record for record in caplog.get_records("call") if record.exc_info]


def emit_random_batch(simulation: Simulation, choose: random.Random) -> None:
    size = choose.choices([10, 2000, 30_000], [12, 4, 1])[0]
    numbers = simulation.emit(choose.randint(1, BATCH_SIZE), size)
    if choose.random() < 0.2:
        simulation.poison.add(choose.choice(numbers))


@pytest.mark.thorough
@pytest.mark.parametrize("seed", range(25))
def test_random_responses_lose_only_what_the_rules_allow(simulation, buffer, seed):
    choose = random.Random(seed)
    simulation.size_limit = choose.choice([100_000, REQUEST_BUDGET_BYTES])
    failures = [*TRANSIENT_FAILURES, UNAUTHORIZED, BAD_REQUEST, TOO_LARGE, None, None, None]
    phases = choose.choices(failures, k=8)
    batches = 0
    for failure in phases:
        simulation.failure = failure
        first_attempt = len(simulation.attempts)
        started = simulation.now
        for _ in range(choose.randint(1, 5)):
            batches += 1
            emit_random_batch(simulation, choose)
            simulation.run(choose.choice([0.1, 2, 20]))
        if failure is not None:
            # Only an error that blames the content may start a bisection.
            allowance = 100 if failure.blames_content else 5
            attempts = len(simulation.attempts) - first_attempt
            assert attempts <= allowance + (simulation.now - started) / 2
    simulation.recover()

    accepted = simulation.accepted()
    missing = simulation.missing()
    assert len(accepted) == len(set(accepted))
    assert simulation.sender.source.queued() == 0
    assert simulation.sender.requests.delivered() == len(accepted)
    assert sum(simulation.sender.source.dropped().values()) == len(missing)
    assert max(attempt.size for attempt in simulation.attempts) < REQUEST_BUDGET_BYTES

    last_attempts = {
        number: attempt for attempt in simulation.attempts for number in attempt.numbers
    }
    for number in missing - simulation.poison:
        attempt = last_attempts[number]
        assert not attempt.was_healthy
        assert attempt.result not in TRANSIENT_FAILURES
    if buffer == "disk":
        assert missing == simulation.poison

    # Isolating an item, or recovering from a failure, takes a logarithmic number of requests.
    sizes = [attempt.size for attempt in simulation.attempts if attempt.result is ACCEPTED]
    needed = batches + 3 * sum(sizes) // simulation.size_limit
    incidents = len(simulation.poison) + len(phases) - phases.count(None)
    assert len(sizes) <= needed + 8 * incidents


@pytest.mark.medium
@pytest.mark.parametrize("failure", TRANSIENT_FAILURES, ids=["outage", "429", "retry-after"])
def test_long_outage_does_not_fragment_the_backlog(simulation, failure):
    simulation.failure = failure
    for _ in range(10):
        simulation.emit(BATCH_SIZE, 2000)
        simulation.run(30)
    simulation.recover()

    assert not simulation.missing()
    assert Counter(attempt.result for attempt in simulation.attempts)[ACCEPTED] <= 10 + 6


@pytest.mark.medium
@pytest.mark.parametrize("response", [TOO_LARGE, BAD_REQUEST, RATE_LIMIT, RETRY_AFTER, OUTAGE])
def test_size_limit_is_found_however_it_is_reported(simulation, response):
    simulation.size_limit = 100_000
    simulation.size_response = response
    simulation.emit(BATCH_SIZE, 10_000)
    simulation.recover()

    assert not simulation.missing()


@pytest.mark.medium
def test_item_above_the_budget_is_sent_alone(simulation):
    simulation.emit(5)
    (oversized,) = simulation.emit(1, 2 * REQUEST_BUDGET_BYTES)
    simulation.emit(5)
    simulation.run(5)

    assert not simulation.missing()
    large = [attempt for attempt in simulation.attempts if attempt.size > REQUEST_BUDGET_BYTES]
    assert [attempt.numbers for attempt in large] == [[oversized]]


@pytest.mark.medium
@pytest.mark.parametrize("buffer", ["memory"])
@pytest.mark.parametrize("failure", [None, OUTAGE], ids=["healthy", "outage"])
def test_each_item_is_encoded_once(simulation, monkeypatch, failure):
    encoded = []
    encode_record = protobuf._log_record

    def counting_encode(item, *arguments):
        encoded.append(item.log_record.timestamp)
        return encode_record(item, *arguments)

    monkeypatch.setattr(protobuf, "_log_record", counting_encode)
    simulation.failure = failure
    simulation.emit(3 * BATCH_SIZE + 1, REQUEST_BUDGET_BYTES // 40)
    simulation.run(5)
    simulation.recover()

    assert simulation.accepted() == encoded == list(range(1, simulation.emitted + 1))


@pytest.mark.medium
@pytest.mark.parametrize("buffer", ["memory"])
@pytest.mark.parametrize(("count", "size"), [(1, 2 * REQUEST_BUDGET_BYTES), (BATCH_SIZE, 100_000)])
def test_batch_size_recovers_after_large_items(simulation, count, size):
    simulation.emit(5)
    simulation.emit(count, size)
    simulation.run(5)
    simulation.emit(4 * BATCH_SIZE)
    simulation.run(5)
    simulation.emit(BATCH_SIZE)
    simulation.run(5)

    assert not simulation.missing()
    assert len(simulation.attempts[-1].numbers) == BATCH_SIZE


@pytest.mark.medium
@pytest.mark.parametrize("response", [TOO_LARGE, RATE_LIMIT, OUTAGE])
def test_item_that_is_never_accepted_blocks_no_others(simulation, buffer, response):
    simulation.size_limit = REQUEST_BUDGET_BYTES
    simulation.size_response = response
    (oversized,) = simulation.emit(1, REQUEST_BUDGET_BYTES)
    for _ in range(5):
        simulation.emit(5)
        simulation.run(20)

    assert simulation.missing() == {oversized}
    is_retained = buffer == "disk" and response is not TOO_LARGE
    assert simulation.sender.source.queued() == int(is_retained)


@pytest.mark.medium
def test_item_above_the_budget_survives_an_outage(simulation):
    simulation.failure = OUTAGE
    simulation.emit(1, REQUEST_BUDGET_BYTES)
    simulation.emit(5)
    simulation.run(30)
    simulation.recover()

    assert not simulation.missing()


def test_invalid_first_item_does_not_hold_back_its_batch(simulation):
    simulation.poison = {1}
    simulation.emit(8)
    simulation.run(10)

    assert simulation.missing() == {1}
    assert simulation.sender.source.dropped() == {"refused": 1}


@pytest.mark.medium
@pytest.mark.parametrize("buffer", ["disk"])
def test_item_that_causes_server_errors_is_isolated_and_retained(simulation):
    simulation.emit(1)
    simulation.poison = {simulation.emit(8)[3]}
    simulation.poison_response = SERVER_ERROR
    simulation.recover()

    assert simulation.missing() == simulation.poison
    assert not simulation.sender.source.dropped()


@pytest.mark.parametrize("buffer", ["memory"])
def test_bisection_stops_if_everything_is_rejected(simulation):
    simulation.failure = BAD_REQUEST
    simulation.emit(10 * BATCH_SIZE)
    simulation.run(60)

    assert simulation.sender.source.queued() == 0
    assert len(simulation.attempts) <= 64 + 6 + 2 * 10
