# SPDX-License-Identifier: Apache-2.0
"""Scrapes this process's `/metrics`, without a server."""

from __future__ import annotations

from prometheus_client.parser import text_string_to_metric_families

from heliograph.web._metrics_endpoint import show_metrics
from heliograph.web._routes import WebRequest


def scrape_text(*, openmetrics: bool = False) -> str:
    """Return the body of a scrape."""
    accept = "application/openmetrics-text" if openmetrics else "text/plain"
    return show_metrics(WebRequest("GET", "/metrics", headers={"accept": accept})).body.decode()


def parse_samples(text: str, prefix: str) -> dict[str, float]:
    """Return the series that start with `prefix`, without their scope. Each must occur once."""
    samples: dict[str, float] = {}
    for family in text_string_to_metric_families(text):
        for sample in family.samples:
            labels = ",".join(
                f'{name}="{value}"'
                for name, value in sample.labels.items()
                if not name.startswith("otel_scope_")
            )
            series = f"{sample.name}{{{labels}}}" if labels else sample.name
            if series.startswith(prefix):
                assert series not in samples, f"{series} occurs twice"
                samples[series] = sample.value
    return samples


def scrape(prefix: str) -> dict[str, float]:
    """Scrape the series that start with `prefix`, such as `{'jams_total{grain="rye"}': 1}`."""
    return parse_samples(scrape_text(), prefix)
