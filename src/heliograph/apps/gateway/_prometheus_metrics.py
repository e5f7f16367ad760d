# SPDX-License-Identifier: Apache-2.0
"""The gateway's Prometheus metrics.

They are aggregated separately from the metrics that are exported over OTLP.
"""

from __future__ import annotations

from collections.abc import Sequence

lazy from opentelemetry.sdk.resources import Resource

from heliograph import Telemetry
from heliograph.apps.gateway._tags import with_tags
from heliograph.catalog import Catalog
from heliograph.catalog._find import load_installed
from heliograph.metrics import Aggregate, from_catalog
from heliograph.metrics._prometheus_text import exposition, target_info

__all__ = ["PrometheusMetrics"]


class PrometheusMetrics:
    """Aggregates metrics for Prometheus to scrape.

    Args:
        service: The service name, or None to use OpenTelemetry's environment variables.
        instance: The `service.instance.id`.
        tags: The attributes that device values have in addition to those in the catalog.
        telemetry: The dispatcher, or None for the default one.
    """

    def __init__(
        self,
        service: str | None,
        instance: str,
        *,
        tags: Sequence[str] = (),
        telemetry: Telemetry | None = None,
    ) -> None:
        service_attributes = {} if service is None else {"service.name": service}
        resource = Resource.create({**service_attributes, "service.instance.id": instance})
        self._target = target_info(resource.attributes, "The gateway")
        definitions = from_catalog(with_tags(Catalog(load_installed()), tags))
        self._aggregate = Aggregate(definitions, telemetry=telemetry)
        self._aggregate.attach()

    def text(self) -> bytes:
        """Return all metrics in the Prometheus text format."""
        text = exposition([self._target, *self._aggregate.collect(looking=True)])
        return text.encode("utf-8", "backslashreplace")

    def close(self) -> None:
        """Stop aggregating."""
        self._aggregate.detach()
