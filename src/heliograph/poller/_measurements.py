# SPDX-License-Identifier: Apache-2.0
"""A poller's measurements, and the conversion of their results to events."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from types import CoroutineType
from typing import Any, Literal, NamedTuple, TypeAlias

from heliograph import EMPTY, Event
from heliograph._argument_checks import COROUTINE, code_flags
from heliograph._util.public_classes import set_module
from heliograph.poller._per_process import PerProcess

_Pair: TypeAlias = tuple[Mapping[str, Any], Mapping[str, Any]]
Measured: TypeAlias = Mapping[str, Any] | _Pair | Sequence[Mapping[str, Any] | _Pair] | None
"""The result of a measurement function: a mapping of measurements, a `(measurements, metadata)`
pair, a list of either for several events, or None if the function emits its own events."""

Measure: TypeAlias = Callable[[], Measured] | Callable[[], Awaitable[Measured]]
"""A measurement function, which may be a coroutine function."""

OnFailure: TypeAlias = Literal["keep", "remove"]
"""What the poller does with a measurement that failed."""


class CallResult(NamedTuple):
    """What a measurement function returned or raised."""

    value: object = None
    failure: BaseException | None = None


ResultFuture: TypeAlias = asyncio.Future[CallResult]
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
    last_run_failed: bool = False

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
        for measurements, metadata in pairs:
            merged = {**self.metadata, **metadata} if metadata else self.metadata
            self.event.execute(measurements, merged)
        return None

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
