# SPDX-License-Identifier: Apache-2.0
"""Tail sampling: decide whether to export a trace after it has finished.

A head sampler decides when a trace starts, so dropping 90% of traces also drops 90% of failures.
`TailSampler` instead buffers a trace's spans until its last local root span (one with a remote
parent or no parent) has ended, and then exports all of them or none. Other processes in the same
trace decide independently.

A background task may fail after its request has ended. Unsampled traces therefore stay in memory
while there is capacity, so that a late failure still exports the whole trace.

Exported spans carry their sampling probability as the `th` (threshold) value in the trace state, as
OpenTelemetry specifies. The threshold is compared with the random part of the trace ID, and it
includes the effect of any earlier sampler. Few samplers report their threshold, though: the SDK's
ratio-based samplers don't, and they keep IDs that `th` would exclude. Behind such a sampler, or a
service that sends no threshold, `TailSampler` samples by a hash of the ID and writes no `th`.
"""

from __future__ import annotations

import logging
from _thread import RLock
from collections import deque
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cache
from hashlib import blake2b
from typing import Any, Final

from opentelemetry.sdk.trace.sampling import (
    ALWAYS_ON,
    Decision,
    ParentBased,
    Sampler,
    SamplingResult,
    TraceIdRatioBased,
)
from opentelemetry.trace import SpanContext, SpanKind, StatusCode, TraceState, get_current_span

from heliograph._util.public_classes import set_module
from heliograph._util.records import FrozenRecord
from heliograph.otel._recording.head_sampling import ObservingSampler
from heliograph.otel._recording.recorded_span import OwnSpan

_log: Final = logging.getLogger("heliograph.otel")

_MAX_BUFFERED_SPANS: Final = 10_000
"""The limit across all traces, about 10 MB. Beyond it, unsampled traces are evicted first, and then
the oldest trace is decided early from the spans it has so far."""
_MAX_TRACKED_TRACES: Final = 10_000
"""The number of traces whose decision is remembered for spans that end late. If all of them are
still open, the oldest is decided early."""
_RANDOMNESS_RANGE: Final = 1 << 56
"""W3C Trace Context Level 2 specifies that the last 56 bits of a trace ID are random."""
_THRESHOLD_HEX_DIGITS: Final = 14
_MAX_TRACE_STATE_ENTRIES: Final = 32
"""The W3C limit for a trace state. The last entries are dropped to stay within it."""
_GRPC_STATUS_OK: Final = 0


@set_module("heliograph.otel")
@dataclass(frozen=True, slots=True, repr=False, eq=False)
class TailSampling(FrozenRecord):
    """Tail sampling settings for `configure`.

        heliograph.otel.configure(tail_sampling=TailSampling(sample_ratio=0.1, slow=1.0))

    Failed and slow traces are always exported. The remaining traces are sampled, and carry
    OpenTelemetry's sampling threshold in their trace state so that backends can extrapolate counts.

    Args:
        sample_ratio: The fraction of the remaining traces to export, from 0 to 1.
        slow: The span duration in seconds at which a trace counts as slow, or None to disable.
        quiet_spans: Names of root spans whose traces are only exported if they fail or are slow.
            If a span's `span_name` has fields, use its event's name.

    Raises:
        ValueError: A value is out of range.
        TypeError: `quiet_spans` is a string instead of a collection.
    """

    sample_ratio: float = 1.0
    slow: float | None = None
    quiet_spans: Collection[str] = field(default=(), kw_only=True)

    def __post_init__(self) -> None:
        if not 0 <= self.sample_ratio <= 1:
            raise ValueError(
                f"TailSampling: sample_ratio must be between 0 and 1, got {self.sample_ratio}"
            )
        if self.slow is not None and not self.slow >= 0:
            raise ValueError(f"TailSampling: slow must be at least 0 seconds, got {self.slow}")
        if isinstance(self.quiet_spans, str):
            raise TypeError(f"TailSampling: quiet_spans must be a list, got {self.quiet_spans!r}")
        object.__setattr__(self, "quiet_spans", tuple(sorted(self.quiet_spans)))


class _Trace:
    __slots__ = ("always_export", "is_health_check", "is_quiet", "open_roots", "spans", "unsampled")

    def __init__(self) -> None:
        self.open_roots = 0
        """The number of open spans that have no parent in this process."""
        self.spans: list[Any] = []
        """Finished spans that await a decision."""
        self.unsampled: list[Any] = []
        """Spans that are only exported if a later span fails or is slow."""
        self.always_export = False
        """Whether a span failed or was slow, so that the whole trace is exported."""
        self.is_health_check = False
        self.is_quiet = False
        """Whether the trace started with one of `TailSampling.quiet_spans`."""


class TailSampler(ObservingSampler):
    """Buffers finished spans ahead of the export queue, and acts as a sampler to see traces start.

    Args:
        sampler: The head sampler, which decides whether a trace is recorded at all.
        put: Receives the spans of sampled traces.
        rule: The tail sampling settings.
        health_checks: Paths whose successful requests are dropped, along with their child spans.
    """

    def __init__(
        self,
        sampler: Sampler,
        put: Callable[[Any], object],
        rule: TailSampling,
        health_checks: Collection[str] = (),
    ) -> None:
        self.head_sampler: Sampler = sampler
        self._put = put
        self._rule = rule
        self._health_checks = frozenset(health_checks)
        self._slow_ns = float("inf") if rule.slow is None else rule.slow * 1e9
        self._reset()

    def _reset(self) -> None:
        self._lock = RLock()
        self._updates: deque[tuple[Callable[[Any], list[Any]], object]] = deque()
        self._is_updating = False
        self._traces: dict[int, _Trace] = {}
        self._finished: dict[int, None] = {}  # the traces without open roots, oldest first
        self._unsampled: dict[int, _Trace] = {}
        self._buffered_count = 0

    def restart(self) -> None:
        """Reset the state in a forked child, because the buffered spans belong to the parent."""
        self._reset()

    def get_description(self) -> str:
        """Return the sampler's description."""
        return f"TailSampler({self.head_sampler.get_description()})"

    def should_sample(
        self,
        parent_context: Any,
        trace_id: int,
        name: str,
        kind: SpanKind | None = None,
        *args: Any,
        **options: Any,
    ) -> Any:
        """Delegate to the head sampler, and count the local root spans that start."""
        result = self.head_sampler.should_sample(
            parent_context, trace_id, name, kind, *args, **options
        )
        parent = get_current_span(parent_context).get_span_context()
        if result.decision is not Decision.RECORD_AND_SAMPLE or not _is_remote_or_absent(parent):
            return result
        is_quiet = not parent.is_valid and name in self._rule.quiet_spans
        self._update(self._open_root, (trace_id, kind, is_quiet))
        if self._rule.sample_ratio == 1:  # the sampling probability is unchanged
            return result
        state = result.trace_state
        threshold = _threshold_of(self.head_sampler, parent, result)
        if threshold is not None and _random_part(trace_id, state) < threshold:
            threshold = None  # the sampler did not apply this threshold
        # Child spans and downstream services inherit this trace state.
        return SamplingResult(result.decision, result.attributes, _with_threshold(state, threshold))

    def take(self, span: Any) -> None:
        """Buffer a finished span, and export its trace if the trace is now sampled."""
        self._update(self._buffer_span, span)

    def release(self) -> None:
        """Decide all pending traces immediately, at shutdown."""
        self._update(self._decide_all, None)

    def _update(self, update: Callable[[Any], list[Any]], argument: object) -> None:
        """Call `update` under the lock, and export the spans that it returns.

        A finalizer or signal handler can start or end a span while its own thread is in the middle
        of an update. That update is queued, and runs after the interrupted one.
        """
        ready: list[Any] = []
        with self._lock:
            self._updates.append((update, argument))
            while self._updates and not self._is_updating:
                self._is_updating = True
                try:
                    update, argument = self._updates.popleft()
                    ready += update(argument)
                finally:
                    self._is_updating = False
        for span in ready:
            self._put(span)

    def _open_root(self, root: tuple[int, SpanKind | None, bool]) -> list[Any]:
        trace_id, kind, is_quiet = root
        ready = self._track(trace_id)
        trace = self._traces[trace_id]
        trace.open_roots += 1
        trace.is_health_check = False
        self._finished.pop(trace_id, None)
        trace.is_quiet = trace.is_quiet or is_quiet
        may_be_omitted = trace.is_quiet or (kind is SpanKind.SERVER and bool(self._health_checks))
        if self._rule.sample_ratio == 1 and not may_be_omitted and not trace.spans:
            trace.always_export = True  # so that its spans aren't buffered
        return ready

    def _buffer_span(self, span: Any) -> list[Any]:
        trace_id = span.context.trace_id
        trace = self._traces.get(trace_id)
        ready = []
        if trace is None:
            ready = self._track(trace_id)
            trace = self._traces[trace_id]
        if trace.open_roots and _is_remote_or_absent(span.parent):
            trace.open_roots -= 1
        if not trace.open_roots:
            self._finished[trace_id] = None
        if trace.always_export:
            ready.append(span)
        elif self._is_failed_or_slow(span):
            ready += self._export_whole_trace(trace_id, trace, span)
        else:
            trace.spans.append(span)
            self._buffered_count += 1
            if not trace.open_roots:
                ready += self._decide(trace_id, trace)
            if self._buffered_count > _MAX_BUFFERED_SPANS:
                ready += self._evict_spans()
        return ready

    def _decide_all(self, _: None) -> list[Any]:
        for trace in self._traces.values():
            trace.open_roots = 0  # a root may end in the bridge that replaces this one
        return [
            span
            for trace_id, trace in self._traces.items()
            if trace.spans
            for span in self._decide(trace_id, trace)
        ]

    def _track(self, trace_id: int) -> list[Any]:
        """Start tracking a trace if it is new, and return the spans that this forces out."""
        if trace_id in self._traces:
            return []
        ready = self._evict_oldest_trace() if len(self._traces) >= _MAX_TRACKED_TRACES else []
        self._traces[trace_id] = _Trace()
        return ready

    def _evict_spans(self) -> list[Any]:
        ready: list[Any] = []
        if not self._unsampled:
            trace_id = next(trace_id for trace_id, trace in self._traces.items() if trace.spans)
            ready = self._decide(trace_id, self._traces[trace_id])
        if self._unsampled:
            trace = self._unsampled.pop(next(iter(self._unsampled)))
            self._buffered_count -= len(trace.unsampled)
            trace.unsampled = []
        return ready

    def _evict_oldest_trace(self) -> list[Any]:
        """Evict the oldest finished trace, or else the oldest open one, which may never end."""
        trace_id = next(iter(self._finished or self._traces))
        trace = self._traces.pop(trace_id)
        ready = self._decide(trace_id, trace) if trace.spans else []
        self._buffered_count -= len(trace.unsampled)
        self._finished.pop(trace_id, None)
        self._unsampled.pop(trace_id, None)
        return ready

    def _export_whole_trace(self, trace_id: int, trace: _Trace, failed: Any) -> list[Any]:
        """Mark a failed or slow trace for export, and return all of its buffered spans."""
        earlier, spans = trace.unsampled, trace.spans
        self._buffered_count -= len(earlier) + len(spans)
        self._unsampled.pop(trace_id, None)
        trace.always_export, trace.unsampled, trace.spans = True, [], []
        for span in earlier:
            # Sampled traces already account for this span, so it must not be extrapolated.
            _set_threshold(span, None)
        return [*earlier, *spans, failed]

    def _decide(self, trace_id: int, trace: _Trace) -> list[Any]:
        """Sample a trace that is neither failed nor slow, and return the spans to export."""
        spans, trace.spans = trace.spans, []
        trace.is_health_check = trace.is_health_check or self._has_only_health_checks(spans)
        is_omitted = trace.is_health_check or trace.is_quiet
        if is_omitted or self._rule.sample_ratio == 1:
            self._buffered_count -= len(spans)
            return [] if is_omitted else spans
        state = spans[-1].context.trace_state
        before = _threshold_in(state)
        passing = round((_RANDOMNESS_RANGE - (before or 0)) * self._rule.sample_ratio)
        threshold = _RANDOMNESS_RANGE - passing
        randomness = _hash(trace_id) if before is None else _random_part(trace_id, state)
        if randomness >= threshold:
            self._buffered_count -= len(spans)
            for span in spans:
                _set_threshold(span, None if before is None else threshold)
            return spans
        trace.unsampled += spans
        self._unsampled[trace_id] = trace
        return []

    def _is_failed_or_slow(self, span: Any) -> bool:
        failed = span.status.status_code is StatusCode.ERROR
        return failed or span.end_time - span.start_time >= self._slow_ns

    def _has_only_health_checks(self, spans: list[Any]) -> bool:
        """Return whether the spans include a health check, and no request that it didn't cause.

        A caller may send a health check and another request concurrently, in the same trace.
        """
        if not any(map(self._is_health_check, spans)):
            return False
        span_ids = {span.context.span_id for span in spans}
        return all(
            self._is_health_check(span)
            for span in spans
            if span.kind is SpanKind.SERVER
            and _is_remote_or_absent(span.parent)
            and (span.parent is None or span.parent.span_id not in span_ids)
        )

    def _is_health_check(self, span: Any) -> bool:
        if span.kind is not SpanKind.SERVER or not self._health_checks:
            return False
        attributes = span.attributes
        if attributes.get("rpc.grpc.status_code") == _GRPC_STATUS_OK:
            return span.name in self._health_checks  # a call is named after its method's path
        status = (
            attributes.get("http.response.status_code") or attributes.get("http.status_code") or 200
        )
        # Some instrumentations report the status as a string.
        is_successful = str(status).startswith(("1", "2", "3"))
        return is_successful and not self._health_checks.isdisjoint(_request_paths(attributes))


def _request_paths(attributes: Mapping[str, Any]) -> tuple[str, str]:
    """Return a request's path, and its route, which lacks the prefix that a proxy has removed."""
    target = attributes.get("url.path") or attributes.get("http.target", "")
    if not target and "http.url" in attributes:  # as under granian's WSGI interface
        target = "/" + str(attributes["http.url"]).partition("://")[2].partition("/")[2]
    return str(target).partition("?")[0], str(attributes.get("http.route", ""))


def _is_remote_or_absent(parent: SpanContext | None) -> bool:
    return parent is None or not parent.is_valid or parent.is_remote


# -- Sampling thresholds ---------------------------------------------------------------------------


def _threshold_of(sampler: Sampler, parent: SpanContext, result: SamplingResult) -> int | None:
    """Return the threshold that a sampler applied to a trace, or None if it is unknown."""
    before = _threshold_in(parent.trace_state)
    if isinstance(sampler, ParentBased):
        if parent.is_valid:
            follows = getattr(sampler, "_remote_parent_sampled", None) is ALWAYS_ON
            return before if follows and parent.trace_flags.sampled else None
        sampler = getattr(sampler, "_root", sampler)
    if sampler is ALWAYS_ON or (isinstance(sampler, TraceIdRatioBased) and sampler.rate == 1):
        return 0
    # Other samplers either pass the trace state through or write their own threshold into it.
    written = _threshold_in(result.trace_state)
    return written if written != before else None


def _random_part(trace_id: int, state: TraceState | None) -> int:
    """Return the trace's randomness: `rv` from the trace state, or else the low bits of the ID."""
    text = _ot_entries(state).get("rv", "")
    with suppress(ValueError):
        if len(text) == _THRESHOLD_HEX_DIGITS:
            return int(text, 16)
    return trace_id % _RANDOMNESS_RANGE


def _hash(trace_id: int) -> int:
    """Hash the whole ID, so that the result is independent of samplers that use a part of it."""
    return int.from_bytes(blake2b(trace_id.to_bytes(16), digest_size=7).digest())


def _threshold_in(state: TraceState | None) -> int | None:
    text = _ot_entries(state).get("th", "")
    with suppress(ValueError):
        if 0 < len(text) <= _THRESHOLD_HEX_DIGITS:
            return int(text.ljust(_THRESHOLD_HEX_DIGITS, "0"), 16)
    return None


def _ot_entries(state: TraceState | None) -> dict[str, str]:
    """Parse the `ot` entry of a trace state."""
    if not state:
        return {}
    parts = (entry.partition(":") for entry in state.get("ot", "").split(";") if entry)
    return {name: value for name, _, value in parts}


def _with_threshold(state: TraceState | None, threshold: int | None) -> TraceState | None:
    """Return the trace state with its threshold replaced, or removed if `threshold` is None."""
    entries = _ot_entries(state)
    before = entries.pop("th", None)
    text = (
        None if threshold is None else f"{threshold:0{_THRESHOLD_HEX_DIGITS}x}".rstrip("0") or "0"
    )
    if text == before:
        return state
    if text is not None:
        entries = {"th": text, **entries}
    others = [(key, value) for key, value in (state or {}).items() if key != "ot"]
    if entries:
        ours = ";".join(f"{name}:{value}" for name, value in entries.items())
        others = [("ot", ours), *others][:_MAX_TRACE_STATE_ENTRIES]
    return TraceState(others)


def _set_threshold(span: Any, threshold: int | None) -> None:
    context = span.context
    state = _with_threshold(context.trace_state, threshold)
    if state is context.trace_state:
        return
    exported = SpanContext(
        context.trace_id, context.span_id, context.is_remote, context.trace_flags, state
    )
    if isinstance(span, OwnSpan):
        span.exported_context = exported
    else:  # the SDK passes processors a copy of its span
        span._context = exported
        if span.context is not exported:
            _warn_threshold_unsupported()


@cache  # log once instead of for every span
def _warn_threshold_unsupported() -> None:
    _log.warning(
        "Tail sampling cannot update the sampling probability of SDK spans, because this version "
        "of the OpenTelemetry SDK has no ReadableSpan._context. Sampling still works, but counts "
        "that a backend estimates from these spans will be too low."
    )
