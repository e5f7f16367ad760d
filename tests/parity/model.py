# SPDX-License-Identifier: Apache-2.0
"""Predicts the metrics from the rules in the manual, without using any of heliograph's code."""

from __future__ import annotations

import json
import math
from collections.abc import Collection, Sequence
from decimal import Decimal
from typing import Any, Final, NamedTuple, TypeAlias

from tests.parity.differences import Difference
from tests.parity.facts import PROBES, Facts, bucket
from tests.parity.quarry import FIELDS, METRICS, ROCKS, Metric
from tests.parity.workload import Operation, Round

_MAX_TAG_LENGTH: Final = 1024
_SDK_BOUNDS: Final = (0, 5, 10, 25, 50, 75, 100, 250, 500, 750, 1000, 2500, 5000, 7500, 10000)

Labels: TypeAlias = tuple[tuple[str, type, Any], ...]
"""The name, type and value of each tag. Without the type, True would equal 1."""


class Observation(NamedTuple):
    worker: int | None
    """The worker with whose exit the value disappears, if there is one."""
    value: float


def predict(rounds: Sequence[Round], output: str, rules: Collection[Difference]) -> list[Facts]:
    """Return the facts that `output`, which is "otlp" or "scrape", shows after each round."""
    if Difference.NOTHING_SERVED in rules:
        return [Facts() for _ in rounds]
    models = [MetricModel(metric, output, rules) for metric in _select_metrics(rules)]
    predictions = []
    for round_ in rounds:
        operations = [operation for root in round_.operations for operation in root.walk()]
        facts = Facts()
        for model in models:
            for operation in operations:
                model.apply(operation)
            if round_.exiting_worker is not None:
                model.remove_values(round_.exiting_worker)
            model.report(facts)
        predictions.append(facts)
    return predictions


def _select_metrics(rules: Collection[Difference]) -> list[Metric]:
    has_catalog = Difference.NO_CATALOG_OPTIONS not in rules
    return [metric for metric in METRICS if has_catalog or not metric.needs_catalog]


def _signature(metric: Metric) -> object:
    """Return a value that is equal for metrics whose series are created together."""
    options = ("keep", "drop", "cardinality_limit", "ended_by")
    return metric.event, metric.tags, [metric.options.get(name) for name in options]


class MetricModel:
    """Stores every observation of one metric, and only aggregates them for a report."""

    def __init__(self, metric: Metric, output: str, rules: Collection[Difference]) -> None:
        self._metric = metric
        self._options = metric.options
        self._is_scraped = output == "scrape"
        self._rules = rules
        self._series: dict[Labels, list[Observation]] = {labels: [] for labels in self._zeros()}

    def _zeros(self) -> list[Labels]:
        tags = set(self._metric.tags)
        if Difference.ZEROS not in self._rules or not self._metric.is_total:
            return []
        if tags and Difference.ZEROS_ONLY_WITHOUT_TAGS in self._rules:
            return []
        if not tags <= {"rock", "error.type"}:  # the other tags declare no values
            return []
        return [(("rock", str, rock),) for rock in ROCKS] if "rock" in tags else [()]

    # -- Recording --------------------------------------------------------------------------------

    def apply(self, operation: Operation) -> None:
        worker = operation.worker if self._is_per_worker() else None
        if operation.name == self._options.get("ended_by"):
            if Difference.GAUGES_NEVER_END not in self._rules:
                self.remove_values(worker, self._labels(operation))
        elif operation.name == self._metric.event and self._passes_filter(operation):
            value = self._value(operation)
            if value is not None:
                observation = Observation(worker, value)
                self._series.setdefault(self._labels(operation), []).append(observation)
            elif self._starts_with_skipped_value(operation):
                self._series.setdefault(self._labels(operation), [])

    def remove_values(self, worker: int | None, labels: Labels | None = None) -> None:
        """Remove a gauge's or an up-down counter's values, in one series or in all."""
        for key, observations in self._series.items():
            if labels in {None, key}:
                observations[:] = [item for item in observations if item.worker != worker]

    def _is_per_worker(self) -> bool:
        if Difference.STATE_PER_WORKER not in self._rules or self._metric.is_total:
            return False
        return self._metric.instrument == "sum" or "workers" in self._options

    def _starts_with_skipped_value(self, operation: Operation) -> bool:
        """Return whether this is a total whose series another metric creates for this event."""
        metric = self._metric
        is_sum = metric.instrument == "sum"
        rule = Difference.SKIPPED_VALUE_STARTS_SUM if is_sum else Difference.EMPTY_DISTRIBUTIONS
        if rule not in self._rules or not metric.is_total:
            return False
        return any(
            MetricModel(other, "otlp", self._rules)._value(operation) is not None
            for other in _select_metrics(self._rules)
            if _signature(other) == _signature(metric)
        )

    def _passes_filter(self, operation: Operation) -> bool:
        if "keep" in self._options:
            belt = operation.metadata.get("belt")
            return belt in self._options["keep"]["belt"] and not isinstance(belt, bool)
        return "drop" not in self._options or operation.metadata.get("wet") is not True

    def _value(self, operation: Operation) -> float | None:
        """Return the value in the metric's unit, or None if it is skipped."""
        measurement = self._metric.measurement
        if measurement not in FIELDS:
            return 0 if measurement == "under_way" else 1  # all spans end within their round
        value = operation.measurements.get(measurement)
        if type(value) not in {int, float, Decimal} or not -1e308 < value < 1e308:
            return None
        if value < 0 and self._metric.is_total and not self._accepts_negative_values():
            return None
        return float(value) / (1000 if self._options.get("unit") == "kg" else 1)

    def _accepts_negative_values(self) -> bool:
        return self._bounds()[0] < 0 and Difference.SDK_HISTOGRAMS not in self._rules

    def _labels(self, operation: Operation) -> Labels:
        labels = []
        for tag in self._metric.tags:
            if tag == "error.type":
                value = operation.error_type
            elif Difference.UNTYPED_TAGS in self._rules:
                value = operation.metadata.get(tag)
            else:
                value = _convert(operation.metadata.get(tag), FIELDS[tag]["type"])
            if isinstance(value, str):
                value = value[:_MAX_TAG_LENGTH] or None
            if value is not None:
                labels.append((tag, type(value), value))
        return tuple(labels)

    # -- Reporting --------------------------------------------------------------------------------

    def report(self, facts: Facts) -> None:
        for key, observations in self._series.items():
            if not observations and not self._metric.is_total:
                continue
            labels = {tag: value for tag, _, value in key}
            if self._is_scraped:
                labels = {tag.replace(".", "_"): _as_text(value) for tag, value in labels.items()}
            facts.add(self._metric, labels, self._aggregate(observations))

    def _aggregate(self, observations: Sequence[Observation]) -> dict[str, float]:
        values = [observation.value for observation in observations]
        if self._metric.instrument in {"counter", "sum"}:
            return {"value": sum(values)}
        if self._metric.instrument != "last_value":
            return self._distribution(values)
        if "readings" in self._options and exports_readings(self._rules):
            return {"count": len(values), "sum": sum(values)}
        latest_by_worker = dict(observations)
        combine = max if self._options.get("workers") == "max" else sum
        return {"value": combine(latest_by_worker.values())}

    def _distribution(self, values: Sequence[float]) -> dict[str, float]:
        parts = {bucket(bound): sum(value <= bound for value in values) for bound in self._bounds()}
        is_signed = self._accepts_negative_values()
        if not is_signed:
            parts["sum"] = sum(values)
        if not (is_signed and Difference.NO_COUNT_WITH_NEGATIVE_BOUND in self._rules):
            parts["count"] = len(values)
        if values and not self._is_scraped:  # Prometheus has no place for these
            parts |= {"min": min(values), "max": max(values)}
        return parts

    def _bounds(self) -> Sequence[float]:
        bounds = self._options.get("buckets", ())
        if bounds == "exponential":
            bounds = _SDK_BOUNDS if Difference.SDK_HISTOGRAMS in self._rules else PROBES
        return (*bounds, math.inf)


def exports_readings(rules: Collection[Difference]) -> bool:
    """Return whether every reading is a data point."""
    return {Difference.READINGS_NOT_SERVED, Difference.READINGS_NOT_EXPORTED}.isdisjoint(rules)


def _convert(value: Any, declared_type: str) -> Any:
    """Return a tag's value as its declared type, or None if that would change its meaning."""
    if value is None:
        return None
    if declared_type == "string":
        return _as_text(value)
    if declared_type == "bool":
        return value if isinstance(value, bool) else None
    return int(value) if type(value) in {int, float} and value == int(value) else None


def _as_text(value: Any) -> str:
    return value if isinstance(value, str) else json.dumps(value)
