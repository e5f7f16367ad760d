# SPDX-License-Identifier: Apache-2.0
"""Zeros for the known series that have had no event, so that `increase` sees their first one.

They are added to a scrape instead of being stored, so they never reach an export or the shared
directory, and don't count toward the cardinality limit.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import product
from math import prod
from typing import Any, Final

from heliograph.catalog._model import Alert, Document, EventSpec
from heliograph.metrics._aggregate import Scrape
from heliograph.metrics._aggregators import create_aggregator
from heliograph.metrics._definitions import Definition, Tag
from heliograph.metrics._points import OVERFLOW, MetricPoints, TagValue
from heliograph.metrics._tag_values import convert_tag, matches_any

type Series = Sequence[Mapping[str, TagValue]]
"""The attributes of some of a metric's series."""

MAX_ZERO_SERIES: Final = 20
"""A metric with more known series gets no zeros, because backends charge for idle series too."""


def defined_series(definition: Definition) -> Series:
    """Return the series that start at zero for a metric that is defined in code."""
    has_tags = definition.tags or definition.tagging or definition.errors
    return [{}] if definition.monotonic and not has_tags else []


def declared_series(definition: Definition, document: Document) -> Series:
    """Return the series that start at zero for a catalog's metric.

    Error types aren't known in advance, so only the series of successes are included.
    """
    metric = document.metrics[definition.name]
    if not definition.monotonic or metric.removed_by or any(map(_fires_at_zero, metric.alerts)):
        return []
    if metric.error_type and all(_always_fails(document.find_event(e)) for e in metric.events):
        return []
    # A running metric keeps its tags, even if a module replaces its pickled catalog.
    values: dict[object, Sequence[Any]] = {(tag.key, tag.type): tag.values for tag in metric.tags}
    choices = [
        _possible_values(definition, tag, values.get((tag.key, tag.type), ()))
        for tag in definition.tags
    ]
    if prod(map(len, choices)) > min(MAX_ZERO_SERIES, definition.cardinality_limit):
        return []
    combinations = [dict(zip(definition.tags, row, strict=True)) for row in product(*choices)]
    return [_attributes(tags) for tags in combinations if not _is_dropped(definition, tags)]


def _fires_at_zero(alert: Alert) -> bool:
    """Return whether a zero would fire the alert in a service that never has the events."""
    return alert.kind in {"low", "stalled"} or alert.threshold < 0


def _always_fails(event: EventSpec) -> bool:
    return any(use.required and use.field.type == "exception" for use in event.metadata)


def _possible_values(definition: Definition, tag: Tag, declared: Sequence[Any]) -> list[Any]:
    """Return the declared values that `keep` allows, with None if the tag may be absent."""
    values = [*declared] if tag.required or not declared else [*declared, None]
    for condition in definition.keep:
        if condition.key == tag.key and not definition.inverted:
            values = [value for value in values if matches_any(value, condition.values)]
    return values


def _is_dropped(definition: Definition, tags: Mapping[Tag, Any]) -> bool:
    """Return whether `drop` excludes every event that has these tag values."""
    metadata = {tag.key: value for tag, value in tags.items()}
    return definition.inverted and all(
        matches_any(metadata.get(condition.key), condition.values) for condition in definition.keep
    )


def _attributes(tags: Mapping[Tag, Any]) -> Mapping[str, TagValue]:
    return {
        tag.attribute: convert_tag(value, tag.type)
        for tag, value in tags.items()
        if value not in {None, ""}
    }


def find_zeros(
    known: Iterable[tuple[Definition, Series]], scrape: Scrape, *, shared: bool
) -> Iterator[MetricPoints]:
    """Yield a zero for each known series that a scrape lacks, unless it may have had events."""
    if scrape.withheld is None:
        return
    collected = {(metric.scope.name, metric.name): metric for metric in scrape.metrics}
    for definition, series in known:
        identity = definition.scope.name, definition.name
        # Another release may have shared the metric with other buckets, or another instrument.
        metric = collected.get(identity) or MetricPoints(definition, "cumulative", (), shared)
        if identity in scrape.withheld or metric.instrument != definition.instrument:
            continue
        present = [point.attributes for point in metric.points]
        missing = [attributes for attributes in series if attributes not in present]
        # The overflow series may have absorbed the events of a missing one.
        if missing and not any(OVERFLOW in attributes for attributes in present):
            aggregator = create_aggregator(metric.definition)
            zeros = [aggregator.point(tags, 0, 0, aggregator.blank()) for tags in missing]
            yield MetricPoints(metric.definition, "cumulative", tuple(zeros), metric.lasting)
