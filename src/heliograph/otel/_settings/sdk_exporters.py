# SPDX-License-Identifier: Apache-2.0
"""The SDK exporters that `exporters=` passes, or that `OTEL_*_EXPORTER` names.

heliograph shuts down the exporters that it creates, and creates them again in a forked child. An
instance belongs to the application, which may pass it to another bridge.
"""

from __future__ import annotations

import logging
import os
import sys
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from importlib.metadata import EntryPoint, entry_points
from typing import Any, Final

from opentelemetry.sdk.metrics import Counter, Histogram, ObservableCounter
from opentelemetry.sdk.metrics.export import AggregationTemporality, MetricExporter
from opentelemetry.sdk.metrics.view import ExponentialBucketHistogramAggregation
from opentelemetry.sdk.trace.export import SpanExporter

_log: Final = logging.getLogger("heliograph.otel")


@dataclass
class SdkExporter:
    """An exporter and its origin. Two are equal if the same setting has selected them."""

    name: str
    setting: object = field(repr=False)
    """The argument's value, or the name in the environment variable."""
    instance: Any = field(compare=False, repr=False)
    create: Callable[[], Any] | None = field(compare=False, repr=False)
    """Creates another instance. It is None if the application owns the instance."""
    pid: int = field(compare=False, default_factory=os.getpid)

    @property
    def destination(self) -> str:
        """The endpoint of an OTLP exporter, which has no public getter, or else the name."""
        is_otlp = type(self.instance).__module__.startswith("opentelemetry.exporter.otlp.")
        return getattr(self.instance, "_endpoint", self.name) if is_otlp else self.name

    def metric_preferences(self) -> tuple[str, bool] | None:
        """Return the preferred temporality, and whether histograms should be exponential."""
        try:  # the SDK has no public getters
            temporalities = self.instance._preferred_temporality or {}
            aggregations = self.instance._preferred_aggregation or {}
        except AttributeError:
            _log.warning(
                "The preferences of %s can't be read. If it needs deltas or exponential "
                "histograms, set `temporality` or `exponential_histograms`",
                self.name,
            )
            return None
        exponential = isinstance(aggregations.get(Histogram), ExponentialBucketHistogramAggregation)
        if temporalities.get(Counter) is not AggregationTemporality.DELTA:
            return "cumulative", exponential
        if temporalities.get(ObservableCounter) is AggregationTemporality.DELTA:
            return "delta", exponential
        return "lowmemory", exponential


def from_argument(signal: str, value: Any) -> SdkExporter:
    """Wrap an exporter, or call a factory of one, which may raise anything."""
    is_factory = isinstance(value, type) or (callable(value) and not hasattr(value, "export"))
    instance = _checked(signal, value() if is_factory else value)
    return SdkExporter(type(instance).__name__, value, instance, value if is_factory else None)


def find_installed(signal: str, name: str) -> EntryPoint | None:
    """Return the entry point of the exporter with this lowercase name, if it is installed."""
    installed = entry_points(group=f"opentelemetry_{signal}_exporter")
    return next((entry for entry in installed if entry.name.lower() == name), None)


def from_name(signal: str, name: str) -> SdkExporter | None:
    """Create an exporter, which may raise anything. Return None if it isn't installed."""
    entry_point = find_installed(signal, name)
    if entry_point is None:
        return None
    create = entry_point.load()
    if name == "console":
        create = partial(create, out=sys.stderr)  # stdout may carry the application's data
    return SdkExporter(name, name, _checked(signal, create()), create)


def _checked(signal: str, exporter: object) -> object:
    """Return an exporter, or raise `TypeError` for another object, such as a metric reader."""
    name = type(exporter).__name__
    if not hasattr(exporter, "export"):
        raise TypeError(f"{name} has no method `export`")
    if signal != "traces" and isinstance(exporter, SpanExporter):
        raise TypeError(f"{name} exports traces")
    if signal != "metrics" and isinstance(exporter, MetricExporter):
        raise TypeError(f"{name} exports metrics")
    return exporter
