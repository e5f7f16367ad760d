# SPDX-License-Identifier: Apache-2.0
"""Track how much of prometheus_client's totals has already been counted.

The totals outlive a bridge, and a forked child inherits them. Without the `ledger`, a later bridge
or a child would export them again.
"""

from __future__ import annotations

import time
import weakref
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from copy import copy
from importlib import import_module
from itertools import accumulate, pairwise
from math import isfinite
from typing import Any, Final, Literal, NamedTuple, get_args

from heliograph.metrics import MetricPoints
from heliograph.otel._auto_instrumentation.prometheus.collectors import report
from heliograph.otel._auto_instrumentation.prometheus.families import (
    points_of,
    series_of,
    value_of,
    with_standard_names,
)
from heliograph.otel._auto_instrumentation.prometheus.internals import (
    CUMULATIVE_TYPES,
    cells_of,
    labels_of,
)
from heliograph.otel._process.hooks import guarded

type _Key = tuple[str, str]

_Destination = Literal["cumulative", "delta", "shared"]
"""Where totals are counted: in an export with that temporality, or in the shared directory."""

FORK_FEATURE: Final = "Excluding inherited prometheus_client totals in a forked child"
_COUNT_SUFFIXES: Final = frozenset({"_total", "_count", "_bucket"})
_MAX_ABSENT_SAMPLES: Final = 100_000
"""The number of vanished samples whose exported total is remembered."""


class Totals(NamedTuple):
    """The values of one child of a counter, histogram or summary at some point in time."""

    child: Any
    numbers: Sequence[float]
    """The child's values, in the order of `cells_of`."""
    created: float

    @classmethod
    def of(cls, child: Any) -> Totals:
        """Read a child's values. This takes no lock, unless prometheus_client shares them."""
        numbers = [cell.get() if cell._multiprocess else cell._value for cell in cells_of(child)]
        return cls(child, numbers, child._created)

    def key(self, suffix: str, **extra_labels: str) -> _Key:
        """Return the key of one of the child's samples."""
        return _key(f"{self.child._name}{suffix}", {**labels_of(self.child), **extra_labels})

    def bucket_keys(self) -> list[_Key]:
        """Return the keys of a histogram's buckets."""
        format_bound = import_module("prometheus_client.utils").floatToGoString
        return [self.key("_bucket", le=format_bound(bound)) for bound in self.child._upper_bounds]

    def samples(self) -> Iterable[tuple[_Key, float]]:
        """Yield the key and value of each sample that prometheus_client would have reported."""
        yield self.key("_created"), self.created
        if self.child._type == "counter":
            yield self.key("_total"), self.numbers[0]
            return
        *counts, total = self.numbers
        yield self.key("_count"), sum(counts)
        yield self.key("_sum"), total if isfinite(total) else 0
        if self.child._type == "histogram":
            yield from zip(self.bucket_keys(), accumulate(counts), strict=True)


class Baseline:
    """The value up to which each cumulative sample has been counted in one destination."""

    def __init__(self, since_ns: int) -> None:
        self.since_ns: int = since_ns
        """The start of the period that has not been counted yet."""
        self._values: dict[_Key, float] = {}

    def increase(self, families: Iterable[Any]) -> list[MetricPoints]:
        """Return the points of these families, minus what has been counted."""
        now = time.time_ns()
        start = min(self.since_ns, now)
        metrics = []
        for family in families:
            try:
                uncounted = _subtract_baseline(
                    with_standard_names(family), self._values, self.since_ns
                )
                metric = points_of(uncounted, start, now, since_start=bool(self._values))
            except Exception as failure:  # noqa: BLE001 - a collector can return anything
                report(f"metric {getattr(family, 'name', family)}", failure)
            else:
                if metric is not None:
                    metrics.append(metric)
        return metrics

    def advance(self, families: Sequence[Any]) -> list[MetricPoints]:
        """Return the `increase`, and mark it as counted."""
        metrics = self.increase(families)
        present: dict[_Key, float] = {}
        for family in families:
            with suppress(Exception):  # `increase` has logged why it can't be read
                present.update(_cumulative_samples(with_standard_names(family)))
        # Keep the values of missing samples, because a collector that failed may return them later.
        absent = [item for item in self._values.copy().items() if item[0] not in present]
        self._values = dict(absent[-_MAX_ABSENT_SAMPLES:]) | present
        self.since_ns = time.time_ns()
        return metrics

    def mark_counted(self, totals: Iterable[Totals]) -> None:
        """Mark totals as counted, because they were written through or belong to the parent."""
        for child_totals in totals:
            self._values.update(child_totals.samples())

    def uncounted(self, totals: Totals) -> Sequence[float]:
        """Return a child's numbers, minus what has been counted unless it was recreated since."""
        values = self._values
        if values.get(totals.key("_created")) != totals.created:
            return totals.numbers
        if totals.child._type == "counter":
            counted = [values.get(totals.key("_total"), 0)]
        elif totals.child._type == "summary":
            counted = [values.get(totals.key("_count"), 0), values.get(totals.key("_sum"), 0)]
        else:
            buckets = [values.get(key, 0) for key in totals.bucket_keys()]
            counted = [upper - lower for lower, upper in pairwise([0, *buckets])]
            counted.append(values.get(totals.key("_sum"), 0))
        return [number - before for number, before in zip(totals.numbers, counted, strict=True)]


class Ledger:
    """Records how much of prometheus_client's values this process must not count again.

    Each destination has a baseline, which all successive bridges share. A forked child adds what it
    has inherited to every baseline, because the parent reports that.
    """

    def __init__(self) -> None:
        self._baselines: dict[_Destination, Baseline] = {
            destination: Baseline(time.time_ns()) for destination in get_args(_Destination)
        }
        self._inherited_totals: list[Totals] = []
        """The totals at the last fork, until they are added to the baselines."""
        self._inherited_gauges: weakref.WeakKeyDictionary[Any, float] = weakref.WeakKeyDictionary()

    def baseline(self, destination: _Destination) -> Baseline:
        """Return a destination's baseline."""
        if inherited := self._inherited_totals:
            with guarded(FORK_FEATURE):
                for baseline in self._baselines.values():
                    baseline.mark_counted(inherited)
            self._inherited_totals = []
        return self._baselines[destination]

    def inherit(self, totals: Iterable[Any], gauges: Iterable[Any]) -> None:
        """Attribute the current values of these children to the parent process."""
        # In its own multiprocess mode, prometheus_client resets the values in a forked child.
        self._inherited_totals = [
            Totals.of(child) for child in totals if not cells_of(child)[0]._multiprocess
        ]
        self._inherited_gauges = weakref.WeakKeyDictionary(
            {child: child._value._value for child in gauges if not child._value._multiprocess}
        )

    def restart(self) -> None:
        """Start a new period in a forked child."""
        for baseline in self._baselines.values():
            baseline.since_ns = time.time_ns()

    def gauge_value(self, child: Any) -> float:
        """Return this process's part of a gauge, which starts at zero in a forked child."""
        value: float = child._value.get()
        return value - self._inherited_gauges.get(child, 0) if self._inherited_gauges else value

    def forget_inherited(self, child: Any) -> None:
        """Attribute a gauge's whole value to this process, which has just set it."""
        if self._inherited_gauges:
            self._inherited_gauges.pop(child, None)


ledger: Final = Ledger()


def _cumulative_samples(family: Any) -> dict[_Key, float]:
    if family.type not in CUMULATIVE_TYPES:
        return {}
    return {
        _key(sample.name, sample.labels): value
        for sample in family.samples
        if isfinite(value := value_of(sample.value))
    }


def _key(name: str, labels: Mapping[str, Any]) -> _Key:
    return name, repr(sorted(labels.items()))


def _subtract_baseline(family: Any, baseline: Mapping[_Key, float], since_ns: int) -> Any:
    """Return a family with the baseline subtracted, except from series that were reset.

    A series was reset if one of its counts decreased, or if it was recreated after the baseline was
    taken at `since_ns`. A sum can decrease at any time.
    """
    if family.type not in CUMULATIVE_TYPES or not baseline:
        return family
    changes = []
    reset_series = set()
    for sample in family.samples:
        value = value_of(sample.value)
        counted = baseline.get(_key(sample.name, sample.labels), 0)
        suffix = sample.name.removeprefix(family.name)
        if suffix == "_created":
            # Require a recent time, because a collector may derive it from an imprecise uptime.
            is_reset = value != counted and value * 1e9 >= since_ns
            changes.append((sample, value))
        else:
            is_reset = value < counted and suffix in _COUNT_SUFFIXES
            changes.append((sample, value - counted))
        if is_reset:
            reset_series.add(series_of(family, sample))
    uncounted = copy(family)
    uncounted.samples = [
        sample
        if reset_series and series_of(family, sample) in reset_series
        else sample._replace(value=change)
        for sample, change in changes
    ]
    return uncounted
