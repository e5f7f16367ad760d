# SPDX-License-Identifier: Apache-2.0
"""Utilities for the metrics tests: a reporter, and simulated worker processes."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any

from heliograph import Telemetry, metrics
from heliograph.catalog import Catalog, load_text
from heliograph.metrics import Aggregate, Definition
from heliograph.metrics._points import NumberPoint
from heliograph.metrics._shared.workers import Workers
from heliograph.testing.reporters import Reported, reported

ORDER_EVENT = "shop.order"
ORDER_COUNTER = metrics.counter("shop.orders", event=ORDER_EVENT, tags=["country"])
TIME_HISTOGRAM = metrics.histogram(
    "shop.time", event=ORDER_EVENT, measurement="m", buckets=[1, 2, 5]
)


def in_flight_checkouts(option: str = "") -> Definition:
    """Return a metric that counts the open `shop.checkout` spans, with one more line of YAML."""
    catalog = f"""
catalog: shop
version: 1.0.0
brief: A shop
fields:
  country: {{type: string, brief: Where}}
spans:
  shop.checkout: {{brief: Paying, metadata: [country]}}
metrics:
  shop.checkout.active:
    brief: Open checkouts
    instrument: sum
    event: shop.checkout
    measurement: under_way
    {option}
"""
    (definition,) = metrics.from_catalog(Catalog([load_text(catalog)]))
    return definition


class AggregateReporter:
    """Adapts an `Aggregate` to the `ReporterConformance` suite."""

    def __init__(
        self, definitions: Sequence[Definition], telemetry: Telemetry, **options: Any
    ) -> None:
        self.aggregate = Aggregate(definitions, telemetry=telemetry, **options)
        self.aggregate.attach()

    def read(self) -> Reported:
        """Collect the current values."""
        return reported(self.aggregate.collect())

    def close(self) -> None:
        """Detach the aggregate."""
        self.aggregate.detach()


class FakeWorker:
    """Simulates a worker process, with its own dispatcher and its own slot of shared metrics.

    Args:
        directory: The directory of the shared metrics.
        definitions: The metrics. The default is `ORDER_COUNTER` and `TIME_HISTOGRAM`.
        service: The name of the service that the worker belongs to.
        options: Further arguments for `Aggregate`.
    """

    def __init__(
        self, directory: Path, *definitions: Definition, service: str = "shop", **options: Any
    ) -> None:
        self.telemetry = Telemetry()
        self.workers = Workers(directory, service)
        self.aggregate = Aggregate(
            definitions or [ORDER_COUNTER, TIME_HISTOGRAM],
            telemetry=self.telemetry,
            workers=self.workers,
            **options,
        )
        self.aggregate.attach()

    def emit(self, *values: float, **metadata: Any) -> None:
        """Emit `ORDER_EVENT` once for each value, which becomes the measurement `m`."""
        for value in values:
            self.telemetry.execute(ORDER_EVENT, {"m": value}, metadata)

    def kill(self) -> None:
        """Release the worker's slot, as happens when its process is killed."""
        self.aggregate.detach()
        self.workers.restart()

    def read(self) -> dict[Any, Any]:
        """Return the values of all workers, keyed by the metric's name and its tag values."""
        return {
            (metric.name, *point.attributes.values()): (
                point.value
                if isinstance(point, NumberPoint)
                else (point.count, point.sum, point.min, point.max)
            )
            for metric in self.aggregate.collect()
            for point in metric.points
        }
