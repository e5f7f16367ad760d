# SPDX-License-Identifier: Apache-2.0
"""A poller's measurements, and the conversion of their results to events."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from types import CoroutineType
from typing import Any, Final, Literal, NamedTuple, TypeAlias

from heliograph import EMPTY, Event
from heliograph._argument_checks import COROUTINE, code_flags
from heliograph._util.gauge_owners import GaugeOwner
from heliograph._util.public_classes import set_module
from heliograph.poller._per_process import PerProcess

FAILURES_UNTIL_STALE: Final = 3
"""Consecutive failures that end a measurement's gauges. A single timeout is typical of an overload,
during which a gap would resolve alerts."""

type _Pair = tuple[Mapping[str, Any], Mapping[str, Any]]
type Measured = Mapping[str, Any] | _Pair | Sequence[Mapping[str, Any] | _Pair] | None
"""The result of a measurement function: a mapping of measurements, a `(measurements, metadata)`
pair, a list of either for several events, or None if the function emits its own events."""

Measure: TypeAlias = Callable[[], Measured] | Callable[[], Awaitable[Measured]]
"""A measurement function, which may be a coroutine function."""

type OnFailure = Literal["keep", "remove"]
"""What the poller does with a measurement that failed."""


class CallResult(NamedTuple):
    """What a measurement function returned or raised."""

    value: object = None
    failure: BaseException | None = None


type ResultFuture = asyncio.Future[CallResult]
"""Completes when the measurement function returns, even if that is after the timeout."""


@set_module("heliograph.poller")
@dataclass(frozen=True, slots=True)
class MeasurementInfo:
    """A snapshot of one measurement, as returned by `Poller.measurements`.

    Attributes:
        name: The name, which is unique within the poller.
        event: Name of the event that is emitted with the result.
        measure: The measurement function.
        metadata: The metadata that is added to each event.
        period: Interval between runs in seconds.
        timeout: Maximum duration of a run in seconds, or `math.inf`.
        on_failure: `"keep"` or `"remove"`.
        running: Whether a run is in progress.
    """

    name: str
    event: str
    measure: Measure
    metadata: Mapping[str, Any]
    period: float
    timeout: float
    on_failure: OnFailure
    running: bool


@dataclass(slots=True, eq=False, kw_only=True)
class Measurement:
    """A registered measurement and its state."""

    name: str
    event: Event[Any, Any]
    measure: Callable[[], Any]
    metadata: Mapping[str, Any]
    period_ns: int
    timeout_ns: int | None
    on_failure: OnFailure
    is_async: bool = field(init=False)
    busy: PerProcess[ResultFuture] = field(default_factory=PerProcess)
    """The future of the call in progress. Claiming it keeps calls from overlapping."""
    consecutive_failures: int = 0
    results: GaugeOwner = field(default_factory=GaugeOwner)
    """Owns the gauges that the function's results have set."""
    last_success: GaugeOwner = field(default_factory=GaugeOwner)
    """Owns those that the last successful call has set itself. A failed call's gauges never end,
    because they may report that failure."""

    def __post_init__(self) -> None:
        self.is_async = bool(code_flags(self.measure) & COROUTINE)

    def describe(self) -> MeasurementInfo:
        return MeasurementInfo(
            name=self.name,
            event=self.event.name,
            measure=self.measure,
            metadata=self.metadata,
            period=self.period_ns / 1e9,
            timeout=math.inf if self.timeout_ns is None else self.timeout_ns / 1e9,
            on_failure=self.on_failure,
            running=self.busy.get() is not None,
        )

    def emit_result(self, result: object) -> TypeError | None:
        """Emit the events for a result. If any part is invalid, only return the error."""
        if result is None:
            return None
        items = result if isinstance(result, list) else [result]
        try:
            pairs = [self._to_pair(item) for item in items]
        except TypeError as failure:
            return failure
        with self.results.claiming(self.event.name):
            for measurements, metadata in pairs:
                merged = {**self.metadata, **metadata} if metadata else self.metadata
                self.event.execute(measurements, merged)
        return None

    def count_failure(self) -> None:
        """Count a failed or skipped run, and end the gauges once they are stale."""
        self.consecutive_failures += 1
        if self.consecutive_failures == FAILURES_UNTIL_STALE or self.on_failure == "remove":
            self.end_gauges()

    def end_gauges(self) -> None:
        """End the gauge series whose latest value is this measurement's."""
        self.results.end_series()
        self.last_success.end_series()

    def _to_pair(self, item: object) -> _Pair:
        """Return the measurements and metadata of one event in a result."""
        match item:
            case Mapping():
                return item, EMPTY
            case (Mapping() as measurements, Mapping() as metadata):
                return measurements, metadata
            case CoroutineType():
                item.close()
                raise TypeError(
                    f"measurement {self.name!r} returned a coroutine; "
                    "add the coroutine function itself"
                )
            case _:
                raise TypeError(
                    f"measurement {self.name!r} returned {type(item).__name__}; return a mapping "
                    "of measurements, a pair of measurements and metadata, a list of these, or None"
                )
