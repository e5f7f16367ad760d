# SPDX-License-Identifier: Apache-2.0
"""A URL is redacted in a metric's tag, as it is in a span."""

from __future__ import annotations

from typing import Any

import pytest

from heliograph import Telemetry, metrics
from heliograph.catalog import Catalog, load_text

FEEDS = """\
catalog: feeds
version: 1.0.0
brief: Feeds
fields:
  size: {type: int, unit: By, brief: The size}
  link: {type: string, brief: The URL, attribute: url.full}
  route: {type: string, brief: The route, attribute: http.route}
events:
  feeds.read: {brief: Read, measurements: [size], metadata: [link, "route?"]}
"""
LINK = "https://ann:hunter2@feeds.example/a?token=hunter2&n=1"
REDACTED_LINK = "https://***@feeds.example/a?token=***&n=1"


@pytest.fixture(autouse=True)
def _known_catalog(telemetry: Telemetry) -> None:
    Catalog([load_text(FEEDS)]).govern(telemetry)


def series_of(aggregate: metrics.Aggregate) -> list[tuple[Any, Any]]:
    points = [point for metric in aggregate.collect() for point in metric.points]
    return [(*point.attributes.values(), point.value) for point in points]


@pytest.mark.security
@pytest.mark.parametrize(
    "options",
    [
        {"tags": ["link"]},
        {"tags": {"link": "source"}},
        {"tags": {"to": "url.full"}, "tag_values": lambda metadata: {"to": metadata["link"]}},
        {"tags": lambda metadata: {"url.full": metadata["link"]}},
    ],
)
def test_urls_that_only_differ_by_a_secret_share_a_series(telemetry, options) -> None:
    reads = metrics.counter("feeds.read.count", **options)
    with metrics.Aggregate([reads], telemetry=telemetry) as aggregate:
        for link in LINK, LINK.replace("hunter2", "hunter3"):
            telemetry.execute("feeds.read", {"size": 1}, {"link": link})

    assert series_of(aggregate) == [(REDACTED_LINK, 2)]


def test_route_identifies_a_secret_even_if_it_is_not_a_tag(telemetry) -> None:
    reads = metrics.counter("feeds.read.count", tags=["link"])
    with metrics.Aggregate([reads], telemetry=telemetry) as aggregate:
        telemetry.execute("feeds.read", {}, {"link": "/feed/hunter2", "route": "/feed/{token}"})

    assert series_of(aggregate) == [("/feed/***", 1)]


def test_ending_event_removes_the_redacted_series(telemetry) -> None:
    sizes = metrics.last_value("feeds.read.size", tags=["link"], ended_by="feeds.removed")
    with metrics.Aggregate([sizes], telemetry=telemetry) as aggregate:
        for link in LINK, "/b":
            telemetry.execute("feeds.read", {"size": 7}, {"link": link})
        telemetry.execute("feeds.removed", {}, {"link": LINK})

        assert series_of(aggregate) == [("/b", 7)]
