# SPDX-License-Identifier: Apache-2.0
"""Scheduling, retry and backoff policy for export requests.

This is a sans-I/O state machine: a `Sender` passes in the current time and the result of each
attempt. The policy depends on where the requests are buffered:

*   Requests in the disk buffer (`disk_buffer=`) can be retried indefinitely. *Live* requests, which
    were queued since the last failure, have priority. Older ones form the *backlog*, which is sent
    in between at a limited rate.
*   A rejected request from the disk buffer is bisected to isolate the invalid items. A rejected
    item is only a *suspect* at first, because a collector that has just started to reject
    everything, as after a token is revoked, responds in the same way. The item is dropped if the
    collector accepts other data and then rejects the item again.
*   A server error, which includes any failure of an SDK exporter, doesn't show that the data is
    invalid, so the disk buffer never drops a request for it. If the collector accepts other data,
    the request is *deferred* for a minute, or *requeued* behind the backlog.
*   A *resend* is a request that the disk buffer sends again in case the collector has lost it. If
    it gets HTTP 400, it counts as delivered, because Prometheus rejects old data that it has.
*   Requests in memory use queue capacity that newer data needs, so they are not retained while the
    collector rejects everything. Invalid items are isolated by bisection too, but any other
    rejection drops the request. After two consecutive rejections the collector is the likely cause,
    and the sender backs off before each further request.

In any case, a request is halved after a size error, and a large one after repeated failures of
any kind, because collectors report their size limits in many ways. The latter never shortens the
backoff, and stops at `_LARGE_BODY_BYTES`, so an outage doesn't result in many small requests.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import deque
from enum import Enum
from itertools import pairwise
from math import ceil
from typing import Any, Final, NamedTuple, Protocol

from heliograph._util.backoff import exponential_backoff
lazy from heliograph.otel._delivery.queue_stats import QueueStats
lazy from heliograph.otel._settings.backoff import Backoff

REQUEST_BUDGET_BYTES: Final = 1024 * 1024
"""Requests stay below this size before compression, unless they consist of a single item.

It is nginx's default limit, and a quarter of the default limit of gRPC servers.
"""

TARGET_PART_BYTES: Final = 0.9 * REQUEST_BUDGET_BYTES
"""The size that a full request aims for. It leaves a margin for resources and uneven items."""

# How often a collector that rejects everything is probed with a small request. This is also how
# long a request is deferred if it may have caused a server error.
_PROBE_INTERVAL_S: Final = 60.0
# Bisection stops once the parts of a request have been rejected this many times.
_MAX_REJECTIONS_PER_REQUEST: Final = 64
# After this many consecutive rejections from the disk buffer, the collector may be the cause, so
# the backlog is suspended.
_REJECTIONS_BEFORE_BACKLOG_DELAY: Final = 3
# After this many, a rejected urgent request suspends all export until the next probe.
_REJECTIONS_BEFORE_SUSPENSION: Final = 6
# How many consecutive in-memory requests are rejected and dropped before the sender backs off.
_DROPS_BEFORE_BACKOFF: Final = 2
# Once this many consecutive in-memory items have been rejected, a request is only bisected if the
# collector accepts its first item.
_MAX_CONSECUTIVE_REJECTED_ITEMS: Final = 32
# A body of at least this size may be the cause of a failure that looks transient: collectors also
# respond to large requests with HTTP 429 or 500, close the connection, or time out.
_LARGE_BODY_BYTES: Final = 32 * 1024
# A request that may be the cause of its failures is halved each time it has failed this often.
_FAILURES_PER_SPLIT: Final = 2
# How long the backlog is suspended so that a live request can show whether the collector accepts
# anything. The delay doubles with each consecutive rejection, including the first.
_BACKLOG_BASE_DELAY_S: Final = 0.5
# Server errors only defer a request while fewer than this many are already deferred, because
# their retries precede all other requests. Further ones are requeued.
_MAX_DEFERRED_REQUESTS: Final = 20
# Limits the memory for tracking requeued requests. Their payloads stay on disk.
_MAX_REQUEUED_REQUESTS: Final = 10_000
# If the order matters, a request is only overtaken after this many consecutive server errors, which
# takes about a minute with the default backoff.
_SERVER_ERRORS_BEFORE_REORDERING: Final = 16
# How long the sender sleeps when nothing is scheduled. A new request wakes it up early.
_IDLE_TIMEOUT_S: Final = 3600.0

# The collector considers the request's content invalid.
_BAD_REQUEST_CODES: Final = frozenset({"http_400", "http_422", "grpc_invalid_argument"})
_CREDENTIAL_CODES: Final = frozenset(
    {"http_401", "http_403", "grpc_unauthenticated", "grpc_permission_denied"}
)
# The endpoint or the credentials are wrong, so every other request would fail too.
_MISCONFIGURATION_CODES: Final = frozenset(
    {"grpc_unauthenticated", "grpc_permission_denied", "grpc_unimplemented", "grpc_not_found"}
)
# Internal errors in the collector, which this particular request may have triggered.
_SERVER_ERROR_CODES: Final = frozenset(
    {"http_500", "grpc_internal", "grpc_unknown", "exporter_failed"}
)


class ExportStatus(Enum):
    """How an export attempt ended. `DeliveryPolicy` decides what to do about it."""

    DELIVERED = "delivered"
    RETRYABLE = "retryable"
    """The failure is transient, such as a timeout or HTTP 503."""
    NON_RETRYABLE = "non_retryable"
    """The failure is not known to be transient. Only the disk buffer may still retry the batch."""
    UNENCODABLE = "unencodable"
    """The batch is too large or contains an item that can't be encoded. A smaller one may work."""


class ExportResult(NamedTuple):
    """The result of one export attempt."""

    status: ExportStatus
    code: str = ""
    """A short error code, such as `timeout`, `http_503` or `grpc_unavailable`."""
    text: str = ""
    retry_after: float | None = None
    rejected: int = 0
    """The number of items that the collector rejected in an OTLP partial success response."""

    @property
    def is_connection_error(self) -> bool:
        """Whether the connection failed, in which case earlier requests may have been lost too."""
        return self.code in {"unreachable", "timeout", "grpc_unavailable"}

    @property
    def is_server_error(self) -> bool:
        """Whether the cause may be either an outage or this particular request."""
        return self.code in _SERVER_ERROR_CODES

    @property
    def is_bad_request(self) -> bool:
        """Whether the collector considers the request's content invalid."""
        # Prometheus responds with 500 if it can't translate an attribute's name.
        is_invalid_label = self.code == "http_500" and "label name" in self.text
        return is_invalid_label or self.code in _BAD_REQUEST_CODES

    @property
    def blames_content(self) -> bool:
        """Whether the request is invalid or too large, so that other requests may succeed."""
        return self.is_bad_request or self.status is ExportStatus.UNENCODABLE

    @property
    def blames_credentials(self) -> bool:
        """Whether the collector rejected the API key or other credentials."""
        return self.code in _CREDENTIAL_CODES

    @property
    def may_be_transient(self) -> bool:
        """Whether a failure that OTLP defines as non-retryable could still go away."""
        if self.blames_content or self.code in _MISCONFIGURATION_CODES:
            return False
        return self.code.startswith(("http_5", "http_408", "http_425", "grpc_", "exporter_failed"))

    @property
    def was_sent(self) -> bool:
        """Whether the batch reached the transport, as opposed to failing during encoding."""
        return self.code != "unencodable"


class Exporter(Protocol):
    """A client for one of the OTLP protocols."""

    def export(self, request: bytes) -> ExportResult:
        """Make one attempt to send a request, exactly as given. This may raise any exception."""

    def close(self) -> None:
        """Abort any attempt in flight and close the connections. Any thread may call this."""


OVERSIZED_RESPONSE: Final = ExportResult(
    ExportStatus.NON_RETRYABLE, "oversized_response", "the response exceeds 4 MiB"
)
"""OTLP defines this as a failure. The collector may have kept the data, so it is never resent."""


class CollectorState(Enum):
    """The state of the collector, as inferred from recent export results."""

    UNKNOWN = "unknown"
    """The collector has not accepted a request yet, or a rejection has an unknown cause."""
    ACCEPTING = "accepting"
    UNAVAILABLE = "unavailable"
    """The collector is unreachable or overloaded."""
    REJECTING = "rejecting"
    """The collector rejects everything. Export is suspended, except for one probe per minute."""


class ExportRequest:
    """A pending export request, which may be split into parts that are sent separately."""

    def __init__(
        self,
        items: int,
        content: Any = None,
        entry: Any = None,
        *,
        urgent: bool = True,
        is_resend: bool = False,
    ) -> None:
        self.items = items
        self.content = content
        """The payload, which is opaque to everything except the request's source."""
        self.entry = entry
        """The request's record in the disk buffer, if it is stored there."""
        self.urgent = urgent
        """Whether the request is live or being flushed, and so bypasses the backlog rate limit."""
        self.parts = [(0, items)]
        """A stack of the remaining `(start, stop)` item ranges. The last one is sent next."""
        self.delivered = 0
        self.rejections = 0
        self.suspects: dict[tuple[int, int], int] = {}
        """The parts that may be invalid, each with the number of successes before its rejection."""
        self.failures = 0
        """The number of transient failures since a part was last delivered."""
        self.retry_at: float | None = None
        """When the request is due again, or None if it has never been deferred."""
        self.is_resend = is_resend
        """Whether the request was already delivered once."""

    @property
    def is_intact(self) -> bool:
        """Whether no part of the request has been delivered or rejected as invalid."""
        return not self.delivered and not self.rejections

    @property
    def part_items(self) -> int:
        """The number of items in the next part."""
        start, stop = self.parts[-1]
        return stop - start

    def split_off_probe(self) -> None:
        """Split off the first item to be sent as a probe, if the request is still intact."""
        if self.items > 1 and self.is_intact:
            self.parts = [(1, self.items), (0, 1)]

    def split_after(self, count: int) -> None:
        """Limit the next part to `count` items. Any others form the part that follows it."""
        start, stop = self.parts[-1]
        if start + count < stop:
            self.parts[-1:] = [(start + count, stop), (start, start + count)]

    def halve(self) -> bool:
        """Split the next part in half, and return whether that was possible."""
        return self._split(2)

    def split_to_budget(self, size: int) -> bool:
        """Split the next part if its `size` in bytes exceeds the budget. Return whether it did."""
        return size >= REQUEST_BUDGET_BYTES and self._split(ceil(size / TARGET_PART_BYTES))

    def _split(self, count: int) -> bool:
        start, stop = self.parts[-1]
        count = min(count, stop - start)
        bounds = [start + (stop - start) * index // count for index in range(count + 1)]
        self.parts[-1:] = reversed(list(pairwise(bounds)))
        return count > 1

    def postpone_part(self) -> None:
        """Move the next part behind the others, so that it can't block them."""
        self.parts.insert(0, self.parts.pop())


class Action(Enum):
    """What to do with the part of a request that was just attempted."""

    ACKNOWLEDGE = "acknowledge"
    RETRY = "retry"
    SPLIT = "split"
    """Send the two halves of the part next."""
    DEFER = "defer"
    """Send other requests first, and retry this one later."""
    DROP = "drop"


class Decision(NamedTuple):
    """The policy's decision after an export attempt."""

    part: tuple[int, int]
    result: ExportResult
    action: Action
    delay: float | None = None
    """Seconds to back off before sending any request, or None to continue immediately."""

    @property
    def defers_server_error(self) -> bool:
        """Whether a server error is attributed to the request, as opposed to an outage."""
        return self.action is Action.DEFER and self.result.is_server_error


class RequestSource(ABC):
    """The pending requests of one signal, in memory or in the disk buffer."""

    source: QueueStats
    postpones_backoff: bool = False
    """Whether the last request was set aside, so that the next one must still be attempted."""

    @abstractmethod
    def delivered(self) -> int:
        """Return the total number of delivered items."""

    def restart(self) -> None:  # noqa: B027 - optional hook
        """Reset the state in a forked child process."""

    @abstractmethod
    def gather(self, *, early: bool, until: float | None) -> None:
        """Prepare the requests for an export round.

        Args:
            early: Whether a full batch triggered the round ahead of schedule.
            until: The monotonic deadline of the caller waiting for this round, if there is one.
        """

    def finish(self) -> None:  # noqa: B027 - optional hook
        """Finish the round that `gather` started."""

    @abstractmethod
    def next(self, *, live: bool) -> ExportRequest | None:
        """Return the next live request, or the oldest one in the backlog, without removing it."""

    def hold_reason(self) -> str | None:
        """Return why `next` withholds pending requests, or None if it doesn't."""
        return None

    @abstractmethod
    def is_pending(self, request: ExportRequest) -> bool:
        """Return whether `request` is still queued unchanged. If not, it has to be rebuilt."""

    @abstractmethod
    def body(self, request: ExportRequest) -> bytes | ExportResult:
        """Return the encoded body of the request's next part, or the error that prevents it.

        A part that exceeds `REQUEST_BUDGET_BYTES` is split first.
        """

    def uncompressed_size(self, body: bytes) -> int:
        """Return the size of a body before compression, in bytes."""
        return len(body)

    @abstractmethod
    def settle(self, request: ExportRequest, decision: Decision) -> None:
        """Apply the policy's decision to a request."""

    def set_stall_time(self, stall_time: float) -> None:  # noqa: B027 - optional hook
        """Note from when the sender counts as stalled, unless it calls this method again."""

    def expect_last_round(self) -> None:  # noqa: B027 - optional hook
        """Note that the remaining time is limited. Any thread may call this."""

    def close(self) -> None:  # noqa: B027 - optional hook
        """Stop accepting new items."""


class DeliveryPolicy:
    """Schedules and retries one signal's requests according to the state of their collector.

    All times are in seconds, and `now` refers to the monotonic clock.

    Args:
        backoff: The delay between failed attempts.
        persistent: Whether the requests are in the disk buffer and can be retried indefinitely.
        rate: Maximum backlog throughput in items per second. If None, each backlog request is
            followed by an equally long delay, so the backlog uses half of the collector's time.
        in_order: Whether the collector may reject a request that newer ones have overtaken.
    """

    def __init__(
        self,
        backoff: Backoff,
        *,
        persistent: bool = False,
        rate: float | None = None,
        in_order: bool = False,
    ) -> None:
        self._backoff = backoff
        self.persistent: bool = persistent
        self._rate = rate
        self._in_order = in_order
        self.restart()

    def restart(self) -> None:
        self.collector: CollectorState = CollectorState.UNKNOWN
        self.failures: int = 0
        self.throttled_until: float = 0.0
        self._successes = 0
        self._consecutive_server_errors = 0
        self._consecutive_rejections = 0
        self._consecutive_rejected_items = 0
        self._backlog_due_at = 0.0
        self._current: ExportRequest | None = None
        self._deferred: list[ExportRequest] = []
        self._requeued: deque[ExportRequest] = deque()
        # Whether the only failures since the last success were server errors for old requests.
        self._accepts_new_data = False

    @property
    def is_failing(self) -> bool:
        return self.failures > 0

    @property
    def _rejects_everything(self) -> bool:
        return (
            self.collector is CollectorState.REJECTING
            or self._consecutive_rejected_items >= _MAX_CONSECUTIVE_REJECTED_ITEMS
        )

    def choose(
        self, requests: RequestSource, now: float, *, flushing: bool = False
    ) -> ExportRequest | None:
        """Return the next request to send, or None if none is due.

        While `flushing`, the backlog rate limit does not apply.
        """
        request = self._current
        if request is None or not requests.is_pending(request):
            request = self._next_request(requests, now, flushing=flushing)
            if request is not None and self._rejects_everything:
                request.split_off_probe()
        self._current = request
        if request is not None and flushing:
            request.urgent = True
        return request

    def _next_request(
        self, requests: RequestSource, now: float, *, flushing: bool
    ) -> ExportRequest | None:
        accepting = self.collector is CollectorState.ACCEPTING
        if accepting and (request := self._pop_deferred(requests, now)):
            return request
        if request := requests.next(live=True):
            self._accepts_new_data = False  # until this request succeeds
            return request
        if not flushing and now < self._backlog_due_at:
            return None
        while self._requeued and not requests.is_pending(self._requeued[0]):
            self._requeued.popleft()
        if request := requests.next(live=False):
            return request
        if self._requeued:
            return self._requeued.popleft()
        # With nothing else to send, retry a deferred request even if it is not due yet.
        return None if accepting else self._pop_deferred(requests)

    def _pop_deferred(
        self, requests: RequestSource, now: float = float("inf")
    ) -> ExportRequest | None:
        """Remove and return the first deferred request that is due and still pending."""
        due = [request for request in self._deferred if now >= (request.retry_at or 0.0)]
        for request in due:
            self._deferred.remove(request)
            if requests.is_pending(request):
                return request
        return None

    def has_deferred(self, requests: RequestSource) -> bool:
        """Return whether a pending request has been set aside for a later attempt."""
        return any(requests.is_pending(request) for request in self._deferred)

    def idle_timeout(self, now: float) -> float:
        """Return how long the sender can sleep unless a new request arrives."""
        due_times = [self._backlog_due_at, *(request.retry_at or 0.0 for request in self._deferred)]
        return min((due - now for due in due_times if due > now), default=_IDLE_TIMEOUT_S)

    def handle_result(
        self, request: ExportRequest, result: ExportResult, *, size: int, took: float, now: float
    ) -> Decision:
        """Record the result of sending a request's next part, and decide how to proceed.

        Args:
            request: The request that the part belongs to.
            result: The result of the attempt.
            size: The size of the body before compression, in bytes.
            took: The duration of the attempt.
            now: The time at which the attempt ended.
        """
        part = request.parts[-1]
        action, delay = self._decide(request, result, size, took, now)
        return Decision(part, result, action, delay)

    def _decide(
        self, request: ExportRequest, result: ExportResult, size: int, took: float, now: float
    ) -> tuple[Action, float | None]:
        if result.status is ExportStatus.DELIVERED:
            return self._handle_success(request, result, took, now)
        if not result.is_server_error:
            self._accepts_new_data = False
        if result.status is ExportStatus.RETRYABLE:
            return self._schedule_retry(request, result, size, now)
        if not self.persistent or result.code == OVERSIZED_RESPONSE.code:
            return self._split_or_drop(request, result)
        if request.is_resend and result.code == "http_400":
            # This doesn't show whether the collector accepts other data, so its state is unchanged.
            return self._acknowledge(request, result, took, now)
        # With a disk buffer, any failure that might be transient is worth retrying.
        if result.may_be_transient:
            return self._schedule_retry(request, result, size, now)
        if result.blames_content and self.collector is not CollectorState.REJECTING:
            return self._isolate_invalid_items(request, result, now)
        # The probed item may really be invalid, so the next probe must come from another request.
        # Live requests provide that anyway, but the oldest one in the backlog stays the same.
        if result.blames_content and not request.urgent:
            self._suspend_export(None)
            request.postpone_part()
            return self._defer(request), _PROBE_INTERVAL_S
        return self._suspend_export(request)

    def _handle_success(
        self, request: ExportRequest, result: ExportResult, took: float, now: float
    ) -> tuple[Action, float | None]:
        self._successes += 1
        if request.parts[-1] in request.suspects:
            # The part was valid, so the rejections say nothing about the other parts either.
            request.suspects.clear()
            request.rejections = 0
        if self.collector is not CollectorState.ACCEPTING:
            self._backlog_due_at = 0.0
        self.collector = CollectorState.ACCEPTING
        self._accepts_new_data = True
        self._consecutive_rejections = self._consecutive_rejected_items = 0
        self._consecutive_server_errors = 0
        return self._acknowledge(request, result, took, now)

    def _acknowledge(
        self, request: ExportRequest, result: ExportResult, took: float, now: float
    ) -> tuple[Action, float | None]:
        """Count the attempted part as delivered, and end the backoff."""
        start, stop = request.parts.pop()
        request.delivered += stop - start - min(result.rejected, stop - start)
        self.failures = request.failures = 0
        if not request.urgent:
            self._backlog_due_at = now + (
                took if self._rate is None else (stop - start) / self._rate
            )
        if not request.parts:
            self._current = None
        return Action.ACKNOWLEDGE, None

    def _schedule_retry(
        self, request: ExportRequest, result: ExportResult, size: int, now: float
    ) -> tuple[Action, float | None]:
        """Back off after a failure that may be transient."""
        self.failures += 1
        request.failures += 1
        if self.persistent:
            action = self._retry_from_disk(request, result, size, now)
        else:
            action = self._retry_from_memory(request, size)
        if self.collector is not CollectorState.REJECTING:
            self.collector = CollectorState.UNAVAILABLE
        delay = self._backoff.after(self.failures, result.retry_after)
        if result.retry_after is not None:
            self.throttled_until = now + delay
        return action, delay

    def _retry_from_memory(self, request: ExportRequest, size: int) -> Action:
        if size >= REQUEST_BUDGET_BYTES:
            # Only a single item can exceed the budget, and the collector may never accept it.
            if request.retry_at is None or self.collector is not CollectorState.ACCEPTING:
                return Action.DEFER
            request.parts.pop()
            return Action.DROP
        # The request is rebuilt for each retry, so it can't count its failures.
        keeps_failing = self.failures % _FAILURES_PER_SPLIT == 0
        if keeps_failing and size >= _LARGE_BODY_BYTES and request.halve():
            return Action.SPLIT
        return Action.RETRY

    def _retry_from_disk(
        self, request: ExportRequest, result: ExportResult, size: int, now: float
    ) -> Action:
        is_large = size >= _LARGE_BODY_BYTES
        caused_server_error = False
        if result.is_server_error:
            if request.retry_at is None:
                self._consecutive_server_errors += 1
            caused_server_error = self._is_suspected_of_server_error(request)
        if request.failures % _FAILURES_PER_SPLIT == 0 and (is_large or caused_server_error):
            request.halve()
        may_be_the_cause = caused_server_error or size >= REQUEST_BUDGET_BYTES
        can_defer = len(self._deferred) < _MAX_DEFERRED_REQUESTS
        if may_be_the_cause and can_defer:
            # This part may never be accepted, so it must not block the others.
            request.postpone_part()
            return self._defer(request, now + _PROBE_INTERVAL_S)
        if request.retry_at is not None:
            # The source skips a request that was deferred before, so it has to be tracked here.
            return self._defer(request, now) if can_defer else self._requeue(request)
        # During an outage, the backlog keeps its order.
        blocks_others = caused_server_error or (self._accepts_new_data and not self._in_order)
        if blocks_others and len(self._requeued) < _MAX_REQUEUED_REQUESTS:
            return self._requeue(request)
        if request.is_intact and (may_be_the_cause or not is_large):
            self._current = None  # there may be newer data to send by the next attempt
        return Action.RETRY

    def _is_suspected_of_server_error(self, request: ExportRequest) -> bool:
        if self._in_order and request.retry_at is None:
            return self._consecutive_server_errors == _SERVER_ERRORS_BEFORE_REORDERING
        return self.collector is CollectorState.ACCEPTING

    def _split_or_drop(
        self, request: ExportRequest, result: ExportResult
    ) -> tuple[Action, float | None]:
        """Handle a non-retryable failure of an in-memory request, which must not hog the queue."""
        is_futile = result.is_bad_request and self._rejects_everything
        if not is_futile and _bisect(request, result):
            return Action.SPLIT, None
        start, stop = request.parts.pop()
        if not result.was_sent:
            return Action.DROP, None
        if result.is_bad_request:
            request.rejections += 1
            self._consecutive_rejected_items += stop - start
            if request.parts:
                return Action.DROP, None  # the other parts show whether the collector is the cause
        self.failures += 1
        self._consecutive_rejections += 1
        if self._consecutive_rejections < _DROPS_BEFORE_BACKOFF:
            return Action.DROP, None
        self.collector = CollectorState.UNKNOWN
        return Action.DROP, self._backoff.after(self.failures)

    def _isolate_invalid_items(
        self, request: ExportRequest, result: ExportResult, now: float
    ) -> tuple[Action, float | None]:
        """Bisect a rejected request from the disk buffer, so that only invalid items are lost."""
        accepting = self.collector is CollectorState.ACCEPTING
        # While nothing is accepted, bisecting a request again would only fragment it.
        if (accepting or request.retry_at is None) and _bisect(request, result):
            return Action.SPLIT, None
        part = request.parts[-1]
        is_new_suspect = part not in request.suspects
        is_confirmed = request.suspects.setdefault(part, self._successes) < self._successes
        if accepting and (is_new_suspect or is_confirmed):
            # A request that was partly delivered may contain a long run of invalid items.
            if not request.delivered or len(request.suspects) > _MAX_REJECTIONS_PER_REQUEST:
                self._consecutive_rejections += 1
            if self._consecutive_rejections <= _REJECTIONS_BEFORE_BACKLOG_DELAY:
                request.rejections += 1
                if is_confirmed:
                    return self._drop_part(request), None
                request.postpone_part()
                return self._defer(request), None
        else:
            self._consecutive_rejections += 1
        return self._wait_for_other_data(request, now)

    def _drop_part(self, request: ExportRequest) -> Action:
        del request.suspects[request.parts.pop()]
        if not request.parts:
            self._current = None
        return Action.DROP

    def _wait_for_other_data(
        self, request: ExportRequest, now: float
    ) -> tuple[Action, float | None]:
        """Defer a rejected request until the collector has shown whether it accepts anything."""
        request.postpone_part()
        # Live requests are the better test, because a database may reject the entire backlog and
        # still accept recent data.
        self.collector = CollectorState.UNKNOWN
        self._backlog_due_at = now + exponential_backoff(
            _BACKLOG_BASE_DELAY_S, self._consecutive_rejections, _PROBE_INTERVAL_S
        )
        self._defer(request)
        if request.urgent and self._consecutive_rejections > _REJECTIONS_BEFORE_SUSPENSION:
            self._suspend_export(None)
            return Action.DEFER, _PROBE_INTERVAL_S
        return Action.DEFER, None

    def _suspend_export(self, request: ExportRequest | None) -> tuple[Action, float | None]:
        """Suspend export until the next probe, because the collector rejects everything."""
        self.failures += 1
        self._consecutive_rejections = 0
        self.collector = CollectorState.REJECTING
        self._current = None
        if request is None or (request.retry_at is None and request.is_intact):
            return Action.RETRY, _PROBE_INTERVAL_S
        return self._defer(request), _PROBE_INTERVAL_S

    def _defer(self, request: ExportRequest, retry_at: float = 0.0) -> Action:
        """Set a request aside until `retry_at`, so that other requests can be sent first."""
        request.retry_at = retry_at
        self._deferred.append(request)
        self._current = None
        return Action.DEFER

    def _requeue(self, request: ExportRequest) -> Action:
        """Move a request behind the backlog and the requests that were requeued before it."""
        request.postpone_part()
        request.retry_at = 0.0
        self._requeued.append(request)
        self._current = None
        return Action.DEFER


def _bisect(request: ExportRequest, result: ExportResult) -> bool:
    """Halve the part that was rejected if a smaller one may succeed. Return whether it did."""
    if result.status is ExportStatus.UNENCODABLE:
        return request.halve()
    if not result.is_bad_request or request.rejections >= _MAX_REJECTIONS_PER_REQUEST:
        return False
    halved = request.halve()
    if halved:
        request.rejections += 1
    return halved
