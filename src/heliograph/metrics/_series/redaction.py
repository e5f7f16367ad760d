# SPDX-License-Identifier: Apache-2.0
"""The fields of an event that a table's metrics must not reveal, according to the known catalogs.

A catalog's own metrics never use its sensitive fields, but other metrics may. If an event may
belong to an unreadable catalog, metrics that are defined in code treat all its fields as sensitive.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from heliograph._core.policy import Policy
from heliograph._secret_patterns.urls import HTTP_ROUTE, URL_ATTRIBUTES
from heliograph.catalog._standard_names import TIME_MEASUREMENTS
from heliograph.metrics._definitions import NO_SCOPE, Definition


class MetricRedaction(NamedTuple):
    """The keys of the sensitive fields that some metrics would reveal."""

    tags: frozenset[str] = frozenset()
    """These tags are omitted."""
    measurements: frozenset[str] = frozenset()
    """Only counters record these measurements."""
    errors: frozenset[str] = frozenset()
    """These results contribute only a class name to `error.type`."""
    urls: tuple[tuple[str, str], ...] = ()
    """The key and attribute of each URL to redact, and of its route."""

    def hides_value_of(self, definition: Definition) -> bool:
        """Return whether a metric must skip its measurement."""
        key = definition.measurement
        return isinstance(key, str) and key in self.measurements and _reveals_value(definition)


NO_REDACTION: Final = MetricRedaction()


def find_redaction(
    event: str, definitions: Sequence[Definition], policy: Policy
) -> MetricRedaction:
    """Return what these metrics must not reveal about an event."""
    hidden_metadata = set(policy.hidden_metadata(event))
    hidden_measurements = set(policy.hidden_measurements(event))
    if policy.withholds(event):
        for definition in definitions:
            if definition.scope != NO_SCOPE:
                continue  # its catalog is readable, and declares the event
            hidden_metadata.update(tag.key for tag in definition.tags)
            hidden_metadata.update(key for key, _ in definition.errors.get(event, ()))
            measurement = definition.measurement
            if isinstance(measurement, str) and measurement not in TIME_MEASUREMENTS:
                hidden_measurements.add(measurement)
    return MetricRedaction(
        tags=frozenset(
            tag.key
            for definition in definitions
            for tag in definition.tags
            if tag.key in hidden_metadata
            or tag.attribute in policy.sensitive_attributes
            or (tag.key in definition.bound and tag.key in policy.sensitive_context)
            or _is_unexported(tag.key, event, definition, policy)
        ),
        measurements=frozenset(
            key
            for key in hidden_measurements
            for definition in definitions
            if definition.measurement == key and _reveals_value(definition)
        ),
        errors=frozenset(
            key
            for definition in definitions
            for key, is_sensitive in definition.errors.get(event, ())
            if key in hidden_metadata and not is_sensitive
        ),
        urls=find_url_fields(definitions[0], policy),  # a table's metrics share tags and events
    )


def find_url_fields(definition: Definition, policy: Policy) -> tuple[tuple[str, str], ...]:
    """Return the key and attribute of a metric's URL tags, and of their route if there are any."""
    fields = [(tag.key, tag.attribute) for tag in definition.tags]
    tag_keys = {tag.key for tag in definition.tags}
    for event in definition.events:
        fields += policy.url_metadata.get(event, {}).items()
    urls = [(key, name) for key, name in fields if key in tag_keys and name in URL_ATTRIBUTES]
    routes = [(key, name) for key, name in fields if name == HTTP_ROUTE]
    return tuple(dict.fromkeys(urls + routes)) if urls else ()


def _is_unexported(key: str, event: str, definition: Definition, policy: Policy) -> bool:
    """Return whether a catalog's metric has a tag that a typed module gives no attribute."""
    if definition.scope == NO_SCOPE:  # a metric that is defined in code names its own attributes
        return False
    if key in definition.bound:
        return key in policy.unexported_context.get(definition.scope.name, ())
    return key in policy.unexported_metadata.get(event, ())


def _reveals_value(definition: Definition) -> bool:
    return definition.instrument != "counter"
