# SPDX-License-Identifier: Apache-2.0
"""The background threads that send export requests and retry them after failures.

*   Other threads control a sender through a `SimpleQueue`, because its `put` is safe to call from a
    signal handler or a finalizer.
*   In each export round, the sender sends the pending requests one by one. A request that can't be
    delivered stays queued. A `DeliveryPolicy` decides what to send next, and when.
*   A flush waits for the sender with its own deadline and never calls the transport, so an
    unresponsive collector only blocks the sender.
*   A sender is *stalled* while its last attempt has failed or its target hangs, and for the rest of
    a round whose items are slow to encode. Its queue then limits its memory. With a disk buffer,
    the target is the buffer, and not the collector.
*   A sender may only import modules while it holds `import_lock`, which makes a fork wait.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable
from contextvars import Context
from queue import Empty, SimpleQueue
from typing import Final, Protocol

from opentelemetry import context

from heliograph._util.forks.threads import BackgroundThread, forwarding_interrupts
from heliograph._util.loss_logger import LossLogger
from heliograph.otel._delivery.delivery_policy import (
    Action,
    Decision,
    DeliveryPolicy,
    ExportRequest,
    ExportResult,
    ExportStatus,
    RequestSource,
)
from heliograph.otel._delivery.health_reports import Status
from heliograph.otel._process.deadline import Deadline
from heliograph.otel._process.gevent_support import create_inbox
from heliograph.otel._process.lazy_imports import is_importing
lazy from heliograph.otel._delivery.queue_stats import QueueStats
lazy from heliograph.otel._settings.configuration import Signal

_IMPORT_CHECK_INTERVAL_S: Final = 0.5

_loss_log: Final = LossLogger("heliograph.otel")
_THREAD_NAME_PREFIX: Final = "heliograph-otel-"
# Minimum delay before the next round after an unexpected exception.
_UNEXPECTED_ERROR_DELAY_S: Final = 5.0
# A target that hasn't responded for this long counts as hanging. Waiting for the request's timeout
# is not enough, because the SDK's exporters may retry for minutes or have no timeout at all.
_HANG_TIMEOUT_S: Final = 2.0
# A full queue of ordinary items takes a fraction of this time to encode.
_MAX_ENCODING_PER_ROUND_S: Final = 2.0


def _suppress_instrumentation() -> None:
    """Suppress instrumentation for the rest of the current thread's life.

    Otherwise, each export would create a span that triggers another export. OpenTelemetry's
    `suppress_instrumentation` sets the same two keys, but would add 20% to our import time.
    """
    for key in ("suppress_instrumentation", getattr(context, "_SUPPRESS_INSTRUMENTATION_KEY", "")):
        context.attach(context.set_value(key, True))


class Reports:
    """Receives a sender's results. This base class ignores them."""

    def attempted(self, signal: Signal, count: int, duration: int, decision: Decision) -> None:
        """Report an attempt to export `count` items that took `duration` nanoseconds."""

    def round_finished(self, signal: Signal) -> None:
        """Report that an export round has finished."""


class Poster(Protocol):
    """The target of a sender: a collector or the disk buffer."""

    def post(self, request: bytes, items: int) -> ExportResult:
        """Make one attempt to deliver a request that contains `items` items."""

    def close(self) -> None:
        """Abort any attempt in flight and close the connections."""


class FlushRequest:
    """A request for an immediate export round, which the caller can wait for.

    Args:
        until: The deadline at which the round is abandoned.
        last: Whether the sender thread exits after this round.
        after: Another sender's round that has to finish first.
    """

    def __init__(
        self, until: Deadline, *, last: bool = False, after: FlushRequest | None = None
    ) -> None:
        self.until = until
        self.last = last
        self.after = after
        self.done: threading.Event = threading.Event()
        self.outcome: Status = "timed out"

    @property
    def is_expired(self) -> bool:
        return time.monotonic() >= self.until.at

    def wait(self) -> Status:
        """Block until the round finishes or its deadline expires."""
        while not self.done.wait(min(self.until.at - time.monotonic(), _IMPORT_CHECK_INTERVAL_S)):
            if self.is_expired:
                return "timed out"
            # On a slow machine, an import in the sender alone could use up the exit timeout.
            if is_importing():
                self.until.extend()
        return self.outcome

    def sleep_within_deadline(self, seconds: float, stopping: threading.Event) -> bool:
        """Sleep for `seconds`. Return False if the deadline is too close or the sender stops."""
        return time.monotonic() + seconds < self.until.at and not stopping.wait(seconds)


class Sender:
    """A daemon thread that moves one signal's requests from their source to their target.

    Without a disk buffer, a single sender encodes and sends. With one, a first sender encodes into
    the buffer and a second one sends from it.

    `delay` is the interval between rounds in seconds, or 0 if every new request nudges the sender.
    `counts_version` works like a seqlock: it is odd while queued items are being moved to the
    exported or dropped count, so readers can detect an inconsistent snapshot.
    """

    def __init__(
        self,
        signal: Signal,
        requests: RequestSource,
        create_poster: Callable[[], Poster],
        delivery: DeliveryPolicy,
        reports: Reports,
        delay: float = 0.0,
    ) -> None:
        self._signal: Signal = signal
        self.requests: RequestSource = requests
        self.source: QueueStats = requests.source
        self._create_poster = create_poster
        self.delivery: DeliveryPolicy = delivery
        self._reports = reports
        self._delay = delay
        self._name = f"{_THREAD_NAME_PREFIX}{signal}{'-delivery' if delivery.persistent else ''}"
        self.has_successor: bool = False
        """Whether another sender takes over the queue, possibly with newer credentials."""
        self.follow(int)
        self._reset()

    def _reset(self) -> None:
        self._poster = self._create_poster()
        self._inbox: SimpleQueue[FlushRequest | None] = create_inbox()
        self._nudged = False
        self._round_encoding_s = 0.0
        self._flush_deadline: Deadline | None = None
        self._stopping = threading.Event()
        self.counts_version: int = 0
        self.error: str | None = None
        self._thread = BackgroundThread(target=self._run, name=self._name, daemon=True)

    def start(self) -> None:
        # On free-threaded builds, the thread would inherit the caller's context and current span.
        Context().run(self._thread.start)

    def restart(self) -> None:
        """Restart in a forked child, with new connections."""
        # The inherited connections stay open, because closing them could break the parent's.
        self.requests.restart()
        self.delivery.restart()
        self._reset()
        self.start()

    # -- Called from other threads ----------------------------------------------------------------

    def follow(self, count: Callable[[], int]) -> None:
        """Track in `settled` the value that `count` had when the last complete round started."""
        self._count = count
        self.settled: int = count()

    def nudge(self) -> None:
        """Wake the sender because a full batch is ready. This never blocks."""
        if not self._nudged:
            self._nudged = True
            self._inbox.put(None)

    def request_flush(
        self, deadline: Deadline, *, last: bool = False, after: FlushRequest | None = None
    ) -> FlushRequest:
        """Request an immediate export round. See `FlushRequest` for the arguments."""
        flush = FlushRequest(deadline, last=last, after=after)
        self._flush_deadline = deadline
        if last:
            self.requests.expect_last_round()
        self._inbox.put(flush)
        return flush

    def stop(self, grace: float = 0.0) -> None:
        """Stop the thread, and drop the data queued in memory.

        An attempt in flight is aborted after `grace` seconds.
        """
        self._stopping.set()
        self._inbox.put(None)
        if grace:
            self.join(grace)
        self._poster.close()
        self.requests.close()

    def join(self, timeout: float) -> None:
        """Wait up to `timeout` seconds for the thread to exit, if it is running."""
        if self._thread.is_alive() and self._thread is not threading.current_thread():
            self._thread.join(timeout)

    @property
    def is_delivering(self) -> bool:
        """Whether the current thread may block until this sender frees queue capacity.

        Sender threads emit events too, but they must never block, because a sender that waits for
        itself or for another sender could deadlock.
        """
        if self.delivery.is_failing or self._stopping.is_set() or not self._thread.is_alive():
            return False
        return not threading.current_thread().name.startswith(_THREAD_NAME_PREFIX)

    # -- Called in the sender thread --------------------------------------------------------------

    def _run(self) -> None:
        _suppress_instrumentation()
        due = time.monotonic() + self._delay
        last = False
        while not (last or self._stopping.is_set()):
            flush = self._wait_for_flush(due)
            if flush is None and self.delivery.is_failing and time.monotonic() < due:
                continue  # a full batch must not cut the backoff short
            self._nudged = False
            early = flush is None and time.monotonic() < due
            delay = 0.0
            with forwarding_interrupts():
                delay = self._run_round(flush, early=early)
            if early and self._signal == "metrics" and not self.delivery.is_failing:
                delay = min(delay, due - time.monotonic())  # the totals have yet to be collected
            due = max(time.monotonic() + delay, self.delivery.throttled_until)
            last = flush is not None and flush.last

    def _wait_for_flush(self, due: float) -> FlushRequest | None:
        try:
            return self._inbox.get(timeout=max(0.0, due - time.monotonic()))
        except Empty:
            return None

    def _run_round(self, flush: FlushRequest | None, *, early: bool) -> float:
        """Run one export round, and return the delay until the next one in seconds."""
        outcome: Status = "failed"
        delay = max(self._delay, _UNEXPECTED_ERROR_DELAY_S)
        count = self._count()
        # A metrics round that is early or follows a failure may skip collecting the latest values.
        collects_all = self._signal != "metrics" or not (early or self.delivery.is_failing)
        try:
            if flush is not None and flush.after is not None:
                flush.after.wait()
            until = None if flush is None else flush.until.at
            self.requests.gather(early=early, until=until)
            outcome, delay = self._drain(flush)
            if outcome == "ok" and collects_all:
                self.settled = count
            self._reports.round_finished(self._signal)
        except Exception:  # noqa: BLE001 - an observer of our events may raise anything
            _loss_log.exception("exporting %s failed unexpectedly", self._signal)
        finally:
            self.requests.finish()
            self._round_encoding_s = 0.0
            self._update_stall_time()
            if flush is not None:
                flush.outcome = outcome
                flush.done.set()
        return delay

    def _drain(self, flush: FlushRequest | None) -> tuple[Status, float]:
        """Send the requests that are due. Return the outcome and the delay until the next round."""
        delivery = self.delivery
        complete = True
        now = 0.0
        if flush is not None and flush.last and not delivery.persistent:
            # Queued data is lost after this round, so make at least one attempt.
            delivery.throttled_until = 0.0
        while not self._stopping.is_set():
            if flush is not None and flush.is_expired:
                return "timed out", self._delay
            if flush is None and delivery.persistent and not self._inbox.empty():
                return "ok", 0.0  # a flush was requested, or a live request has arrived
            now = time.monotonic()
            request = delivery.choose(self.requests, now, flushing=flush is not None)
            if request is None:
                break
            if (remaining := delivery.throttled_until - now) > 0:
                if flush is None or not flush.sleep_within_deadline(remaining, self._stopping):
                    return "failed", remaining
                continue
            decision = self._attempt(request)
            has_dropped = decision.action is Action.DROP or decision.result.rejected
            if has_dropped and not delivery.persistent:
                complete = False
            # `now` predates the attempt, because a short `Retry-After` may have expired by now.
            backs_off = now >= delivery.throttled_until and not self.requests.postpones_backoff
            if decision.delay is not None and backs_off:
                return "failed", decision.delay
        if flush is not None and delivery.has_deferred(self.requests):
            complete = False
        elif flush is not None and (reason := self.requests.hold_reason()):
            self.error = reason
            complete = False
        # Use the `now` of the last choice, or a backlog that became due since would wait an hour.
        return "ok" if complete else "failed", self._delay or delivery.idle_timeout(now)

    def _attempt(self, request: ExportRequest) -> Decision:
        delivery = self.delivery
        started = time.perf_counter_ns()
        self._update_stall_time(_MAX_ENCODING_PER_ROUND_S - self._round_encoding_s)
        body = self.requests.body(request)
        self._round_encoding_s += (time.perf_counter_ns() - started) / 1e9
        start, stop = request.parts[-1]  # `body` may have split the part
        self._begin_wait()
        result = body if isinstance(body, ExportResult) else self._poster.post(body, stop - start)
        duration = time.perf_counter_ns() - started
        if self.has_successor and result.blames_credentials:
            result = result._replace(status=ExportStatus.RETRYABLE)
        delivered = result.status is ExportStatus.DELIVERED
        if self._stopping.is_set() and not delivered:
            return Decision((start, stop), result, Action.RETRY)  # already counted
        if delivered and self._flush_deadline is not None and not delivery.persistent:
            self._flush_deadline.extend()  # even if this round started before the flush
        size = 0 if isinstance(body, ExportResult) else self.requests.uncompressed_size(body)
        self.counts_version += 1
        decision = delivery.handle_result(
            request, result, size=size, took=duration / 1e9, now=time.monotonic()
        )
        self.requests.settle(request, decision)
        self.counts_version += 1
        self._update_stall_time()
        if result.rejected or decision.action is not Action.ACKNOWLEDGE:
            self.error = result.text or "the collector rejected part of a batch"
        self._reports.attempted(self._signal, stop - start, duration, decision)
        return decision

    def _update_stall_time(self, timeout_s: float = math.inf) -> None:
        """Tell the source that the sender is stalled, or will be if its next step times out."""
        if self.delivery.is_failing or self._round_encoding_s >= _MAX_ENCODING_PER_ROUND_S:
            self.requests.set_stall_time(-math.inf)
        else:
            self.requests.set_stall_time(time.monotonic() + timeout_s)

    def _begin_wait(self) -> None:
        """Note that the sender is about to call its target, which may hang."""
        self._update_stall_time(_HANG_TIMEOUT_S)
