# SPDX-License-Identifier: Apache-2.0
"""Adapt a metric point's attributes, so that Prometheus keeps its series apart from others.

Prometheus's OTLP receiver overwrites `job` and `instance`, keeps one of the series that then
collide, and reports success. It also stores the resource's environment only on `target_info`, where
the alert rules don't see it.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from heliograph.catalog._mapping.prometheus_names import (
    ENVIRONMENT,
    ENVIRONMENT_LABEL,
    RENAMED_LABELS,
    find_environment,
)


def label_attributes(attributes: Mapping[str, Any], environment: str) -> Mapping[str, Any]:
    """Return attributes with the reserved names replaced, and with the environment, if any."""
    for name, new_name in RENAMED_LABELS.items():
        if name in attributes:
            attributes = _rename(attributes, name, new_name)
    if environment and ENVIRONMENT not in attributes and ENVIRONMENT_LABEL not in attributes:
        return {**attributes, ENVIRONMENT: environment}
    return attributes


def _rename(attributes: Mapping[str, Any], name: str, new_name: str) -> Mapping[str, Any]:
    while new_name in attributes:  # Prometheus resolves a scraped label's conflict in this way
        new_name = f"exported_{new_name}"
    return {new_name if key == name else key: attributes[key] for key in attributes}


def label_points(points: Sequence[Any], resource: Mapping[str, Any]) -> tuple[Any, ...]:
    """Apply `label_attributes` to heliograph's or the SDK's points, given their resource."""
    environment = find_environment(resource)
    labeled = []
    for point in points:
        original = point.attributes or {}
        attributes = label_attributes(original, environment)
        labeled.append(point if attributes is original else replace(point, attributes=attributes))
    return tuple(labeled)
