# SPDX-License-Identifier: Apache-2.0
"""The exporter's self-monitoring: health events, log messages and snapshots.

The events belong to the `heliograph` catalog, so the bridge exports them like any others. They are
emitted by the exporter's own threads, never in `put`. To avoid a feedback loop, the only log record
that a failing export produces is the one for drops, which is rate-limited.
"""

from __future__ import annotations

import logging
import math
import threading
import time
from collections import Counter
from collections.abc import Callable, Mapping
from typing import Final

from heliograph import Error, Ok, Telemetry
from heliograph._util.loss_logger import LossLogger
from heliograph.events import OTEL_DROPPED, OTEL_EXPORT, OTEL_KEPT, OTEL_QUEUE
from heliograph.otel._delivery.delivery_policy import (
    OVERSIZED_RESPONSE,
    Action,
    CollectorState,
    Decision,
    ExportResult,
    ExportStatus,
)
from heliograph.otel._delivery.export_thread import Reports, Sender
from heliograph.otel._delivery.health_reports import SignalHealth
from heliograph.otel._settings.configuration import NO_ENDPOINT, Destination, Signal
lazy from heliograph.store import Store

_log: Final = logging.getLogger("heliograph.otel")
_loss_log: Final = LossLogger("heliograph.otel")
# Minimum interval between drop reports. The first drop is reported after the next round.
_DROP_REPORT_INTERVAL_S: Final = 30.0
# An overloaded collector alternates between rejecting and accepting requests many times a minute.
# Without a rate limit, each change would log another warning.
_OVERLOAD_CODES: Final = frozenset({"http_429", "http_503"})
_WARNING_INTERVAL_S: Final = 60.0
_DEFAULT_HTTP_ENDPOINT: Final = "http://localhost:4318/"
# How a backend responds to a signal that it doesn't store, such as Jaeger to metrics.
_UNSUPPORTED_SIGNAL_CODES: Final = frozenset({"http_405", "http_501", "grpc_unimplemented"})
# How Prometheus rejects an old point: without an out-of-order window, with one that is too short,
# and without one if the point is over an hour old.
_OLD_SAMPLE_PHRASES: Final = ("out of order", "too old sample", "out of bounds")
# How often a snapshot is retried while a sender updates its counters. One retry is normally enough,
# but if the sender's own thread takes the snapshot, the update can't finish.
_MAX_SNAPSHOT_ATTEMPTS: Final = 20
# After this long without a drop, the next one is logged again.
_OVERFLOW_QUIET_PERIOD_S: Final = 60.0
# The other reasons are logged along with their cause, such as the collector's response.
_OVERFLOW_EXPLANATIONS: Final = {
    "queue_full": "their queue is full. Check the collector; for spans and logs, see `queue_size`",
    "store_full": "the disk buffer is full. Check the collector, or raise the buffer's `size`",
    "too_old": "they exceed the disk buffer's `age`. Check the collector, or raise that limit",
}


class ExportReporter(Reports):
    """Emits the pipeline's health events, and logs the start and the end of each outage."""

    def __init__(
        self,
        telemetry: Telemetry,
        senders: Mapping[Signal, Sender],
        destinations: Mapping[Signal, Destination],
        after_round: Callable[[], None],
        store: Store | None = None,
    ) -> None:
        self._senders = senders
        self._destinations = destinations
        self._after_round = after_round
        self._store = store
        # The generated handles belong to the default dispatcher, so get this dispatcher's own.
        self._export = telemetry.event(OTEL_EXPORT.name)
        self._dropped = telemetry.event(OTEL_DROPPED.name)
        self._queue = telemetry.event(OTEL_QUEUE.name)
        self._kept = telemetry.event(OTEL_KEPT.name)
        self.restart()

    def restart(self) -> None:
        self._lock = threading.RLock()
        self._reported: Counter[tuple[Signal, str]] = Counter()
        self._reported_at: dict[Signal, float] = {}
        # For each failing signal, the causes that were logged. See `_record_failure`.
        self._failing: dict[Signal, set[str]] = {}
        self._last_errors: dict[Signal, str] = {}  # the most recent one is last
        self._outage_started_at = 0.0
        self._quiet_until = 0.0
        self._next_warning_at: dict[tuple[Signal, str], float] = {}
        self._overflow_warnings = {
            signal: OverflowWarning(signal, destination.shown)
            for signal, destination in self._destinations.items()
            if destination.endpoint != NO_ENDPOINT
        }

    # -- Attempts ---------------------------------------------------------------------------------

    def attempted(self, signal: Signal, count: int, duration: int, decision: Decision) -> None:
        self.warn_of_overflow(signal)
        result = decision.result
        delivered = result.status is ExportStatus.DELIVERED
        if self._export.handlers and self._destinations[signal].endpoint != NO_ENDPOINT:
            self._export.execute(
                {"count": count, "duration": duration},
                {"signal": signal, "result": Ok(None) if delivered else Error(result.code)},
            )
        if decision.action is Action.ACKNOWLEDGE and not delivered:
            if self._may_warn((signal, "resent")):
                _log.info(
                    "The collector rejects %s that it already accepted: %s", signal, result.text
                )
            return
        if result.rejected or not delivered:
            self._last_errors.pop(signal, None)
            self._last_errors[signal] = self._senders[signal].error or ""
        if delivered and (result.rejected or result.text):
            self._warn_of_partial_success(signal, count, result)
        if decision.action is Action.DROP and self._is_caused_by_items(signal, result):
            self.warn_of_dropped_items(signal, result)
            return
        # It isn't an outage yet if the sender continues with a smaller or a different request.
        if decision.action is Action.SPLIT and decision.delay is None:
            return
        # A rejection that suspends the backlog is one. Its warning is rate-limited, because each
        # live request that is accepted in between ends the outage.
        is_deferred = decision.action is Action.DEFER and decision.delay is None
        if (is_deferred or decision.defers_server_error) and (
            self._is_caused_by_items(signal, result) or not self._may_warn((signal, "deferred"))
        ):
            return
        with self._lock:
            if delivered:
                self._record_success(signal)
            else:
                self._record_failure(signal, result)

    def _is_caused_by_items(self, signal: Signal, result: ExportResult) -> bool:
        """Return whether dropped items are at fault, as opposed to the collector or a setting."""
        # The policy only drops an item after a transient failure if other items were accepted.
        if not result.was_sent or result.status is ExportStatus.RETRYABLE:
            return True
        accepting = self._senders[signal].delivery.collector is CollectorState.ACCEPTING
        return accepting and result.blames_content

    def _may_warn(self, kind: tuple[Signal, str]) -> bool:
        """Rate-limit a kind of warning, which would otherwise be logged for almost every batch."""
        now = time.monotonic()
        if now < self._next_warning_at.get(kind, now):
            return False
        self._next_warning_at[kind] = now + _WARNING_INTERVAL_S
        return True

    def warn_of_overflow(self, signal: Signal) -> None:
        """Log if a signal's queue or the disk buffer has started to drop items."""
        if warning := self._overflow_warnings.get(signal):
            warning.update(self._senders[signal].source.dropped())

    def warn_of_dropped_items(self, signal: Signal, result: ExportResult) -> None:
        """Log that some items are dropped because they can't be encoded or are rejected."""
        if not self._may_warn((signal, "refused")):  # a backlog may be rejected for hours
            return
        if not result.was_sent:
            _loss_log.warning("Some %ss are dropped: %s", _ITEM_NOUNS[signal], result.text)
            return
        fix = _suggest_fix(signal, result)
        _loss_log.warning(
            "The collector accepts other %s but rejects some, which are dropped: %s",
            signal,
            f"{result.text}. {fix}" if fix else result.text,
        )

    def _warn_of_partial_success(self, signal: Signal, count: int, result: ExportResult) -> None:
        """Log the collector's partial success response or warning."""
        if not self._may_warn((signal, "taken")):
            return
        if result.rejected:
            _loss_log.warning(
                "The collector rejected %d of %d items of %s: %s",
                result.rejected,
                count,
                signal,
                result.text or "no reason given",
            )
        else:
            accepted = _format_count(signal, count)
            _log.warning("The collector accepted %s with a warning: %s", accepted, result.text)

    def _record_failure(self, signal: Signal, result: ExportResult) -> None:
        # Transient errors all count as one cause, because they alternate during an outage.
        is_transient = result.status is ExportStatus.RETRYABLE
        cause = "" if is_transient else _suggest_fix(signal, result) or result.code
        now = time.monotonic()
        if not self._failing:
            self._outage_started_at = now
        logged = self._failing.setdefault(signal, set())
        quiet = result.code in _OVERLOAD_CODES and now < self._quiet_until
        # Log again if the cause changes, as when a recovered collector rejects the token.
        is_new = not any(cause in causes for causes in self._failing.values())
        if is_new and (cause or not (logged or quiet)):
            logged.add(cause)
            self._quiet_until = now + _WARNING_INTERVAL_S
            where = self._destinations[signal].shown
            _loss_log.warning(
                "Cannot send %s to %s: %s", signal, where, self._describe_failure(signal, result)
            )
        elif not is_new:
            logged.add(cause)  # the warning about another signal covers this one too

    def _describe_failure(self, signal: Signal, result: ExportResult) -> str:
        problem = f"{result.text}. {_suggest_fix(signal, result)}".rstrip()
        if self._store is not None and result.code != OVERSIZED_RESPONSE.code:
            return f"{problem} All data is buffered in {self._store.settings.directory}."
        if result.code == "exporter_failed":
            return f"{problem} The batch is dropped. To have it retried, enable the disk buffer."
        if result.status is not ExportStatus.RETRYABLE:
            return f"{problem} Rejected data is dropped, because a retry would fail too."
        is_absent = result.code in {"timeout", "unreachable"} or result.text == "connection refused"
        question = " Is a collector running?" if is_absent else ""
        if is_absent and self._destinations[signal].endpoint.startswith(_DEFAULT_HTTP_ENDPOINT):
            # The SDK's launcher defaults to gRPC, so a migrated service may not have chosen HTTP.
            question += " If it only accepts gRPC, set OTEL_EXPORTER_OTLP_PROTOCOL=grpc."
        capacity = self._senders[signal].source.capacity
        buffering = (
            f"Up to {capacity:,} items are buffered." if capacity else "Metrics are buffered."
        )
        return f"{result.text}.{question} {buffering}"

    def ended(self, dropped: Mapping[Signal, int]) -> None:
        """Log the total number of dropped items at shutdown."""
        lost = [_format_count(signal, count) for signal, count in dropped.items() if count]
        if lost:
            errors = self._last_errors.copy()
            # A signal that has lost nothing has recovered from its last error.
            last = next(
                (error for signal, error in reversed(errors.items()) if dropped[signal]),
                "",
            )
            _loss_log.warning(
                "Exporter shut down; dropped %s. %s", ", ".join(lost), _format_last_error(last)
            )

    def _record_success(self, signal: Signal) -> None:
        if signal not in self._failing:
            return
        del self._failing[signal]
        if not self._failing:
            dropped = sum(
                sum(sender.source.dropped().values()) for sender in self._senders.values()
            )
            _log.info(
                "Export resumed after %.1f s; %d items queued, %d dropped so far.",
                time.monotonic() - self._outage_started_at,
                sum(sender.source.queued() for sender in self._senders.values()),
                dropped,
            )

    def round_finished(self, signal: Signal) -> None:
        self._after_round()
        now = time.monotonic()
        reported_at = self._reported_at.get(signal)
        if reported_at is None or now - reported_at >= _DROP_REPORT_INTERVAL_S:
            self.report_drops(signal, now)

    def report_drops(self, signal: Signal, now: float) -> None:
        """Emit an event for each reason for which items were dropped since the last report."""
        self.warn_of_overflow(signal)
        with self._lock:
            new_drops = []
            for reason, count in self._senders[signal].source.dropped().items():
                unreported = count - self._reported[signal, reason]
                if unreported > 0:
                    new_drops.append((reason, unreported))
                    self._reported[signal, reason] = count
                    self._reported_at[signal] = now
        for reason, unreported in new_drops:
            self._dropped.execute({"count": unreported}, {"signal": signal, "reason": reason})

    # -- State ------------------------------------------------------------------------------------

    def report(self) -> None:
        """Emit events for the current state and for any losses that are not reported yet."""
        now = time.monotonic()
        for signal, sender in self._senders.items():
            self.report_drops(signal, now)
            size = sender.source.queued()
            capacity = sender.source.capacity
            if capacity:
                self._queue.execute({"size": size, "capacity": capacity}, {"signal": signal})
        if self._store is not None:
            self._report_store(self._store)

    def _report_store(self, store: Store) -> None:
        for signal in self._senders:
            waiting = store.waiting(signal)
            self._kept.execute(
                {
                    "items": waiting.items,
                    "size": waiting.size,
                    "age": max(0, time.time_ns() - waiting.since) if waiting.since else 0,
                    "failing": int(store.problem is not None),
                },
                {"signal": signal},
            )

    def snapshot(self) -> dict[Signal, SignalHealth]:
        return {signal: self._signal_health(signal) for signal in self._senders}

    def _signal_health(self, signal: Signal) -> SignalHealth:
        """Return a consistent snapshot of a signal, in which each item is counted exactly once."""
        sender = self._senders[signal]
        for _ in range(_MAX_SNAPSHOT_ATTEMPTS):
            counts_version = sender.counts_version
            state = SignalHealth(
                queued=sender.source.queued(),
                exported=sender.requests.delivered(),
                dropped=sender.source.dropped(),
                error=sender.error,
                unavailable=sender.delivery.is_failing,
                on_disk=None if self._store is None else self._store.waiting(signal),
                retry_after=max(0.0, sender.delivery.throttled_until - time.monotonic()),
            )
            if counts_version % 2 == 0 and counts_version == sender.counts_version:
                break
            time.sleep(0.001)
        return state


class OverflowWarning:
    """Logs when one destination starts to lose a signal's data, but not while that continues.

    Export threads call `update` after each attempt. The thread that drops an item can't log,
    because it may be in a log handler or a signal handler, or hold a lock that a handler needs.
    """

    def __init__(self, signal: str, destination: str) -> None:
        self._signal = signal
        self._destination = destination
        self._seen: dict[str, int] = {}
        self._logged: set[str] = set()
        self._last_drop_at = -math.inf

    def update(self, dropped: Mapping[str, int]) -> None:
        """Take the current totals of dropped items by reason."""
        now = time.monotonic()
        for reason, explanation in _OVERFLOW_EXPLANATIONS.items():
            if dropped.get(reason, 0) > self._seen.get(reason, 0):
                self._seen[reason] = dropped[reason]
                self._last_drop_at = now
                if reason not in self._logged:
                    self._logged.add(reason)
                    _loss_log.warning(
                        "Dropping %s for %s, because %s.",
                        self._signal,
                        self._destination,
                        explanation,
                    )
        if now - self._last_drop_at >= _OVERFLOW_QUIET_PERIOD_S:
            self._logged.clear()


class EncodingReports(Reports):
    """Logs the items that are dropped before they reach the disk buffer."""

    def __init__(self, reports: ExportReporter) -> None:
        self._reports: ExportReporter = reports

    def attempted(self, signal: Signal, count: int, duration: int, decision: Decision) -> None:  # noqa: ARG002 - an override
        self._reports.warn_of_overflow(signal)
        if decision.action is Action.DROP:
            self._reports.warn_of_dropped_items(signal, decision.result)


_ITEM_NOUNS: Final[Mapping[Signal, str]] = {
    "traces": "span",
    "logs": "log record",
    "metrics": "metric point",
}


def _suggest_fix(signal: Signal, result: ExportResult) -> str:
    """Return advice for an export failure, or "" if the error message is all that is known."""
    code = result.code
    if result.status is ExportStatus.RETRYABLE:
        return ""
    if result.status is ExportStatus.UNENCODABLE:
        return "Raise the size limit of the collector or its proxy."
    if result.blames_credentials:
        return "Check the token in `headers`."
    if code == "http_407":
        return "Check the credentials in the proxy's URL."
    if code == "http_415":
        return "Try another `compression`."
    if code in _UNSUPPORTED_SIGNAL_CODES:
        return f"If the backend doesn't accept {signal}, omit them from `signals`."
    if code in {"http_404", "grpc_not_found"}:
        return f"Check the endpoint, or omit {signal} from `signals` if it doesn't accept them."
    if code == "garbage" or code.startswith("http_3"):
        return "Check the endpoint: is that a collector?"
    # These are the terms in Prometheus's error messages.
    if signal == "metrics" and "temporality" in result.text:
        return "Try another `temporality`."
    if signal == "metrics" and any(phrase in result.text for phrase in _OLD_SAMPLE_PHRASES):
        return "In Prometheus, set `out_of_order_time_window` to cover the longest outage."
    return ""


def _format_count(signal: Signal, count: int) -> str:
    return f"{count:,} {_ITEM_NOUNS[signal]}{'' if count == 1 else 's'}"


def _format_last_error(failure: str) -> str:
    return f"Last error: {failure}." if failure else ""
