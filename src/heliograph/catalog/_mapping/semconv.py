# SPDX-License-Identifier: Apache-2.0
"""Attribute and metric names defined by the OpenTelemetry semantic conventions.

`semconv.json` lists the name and type of every attribute and the name of every metric. It includes
deprecated names, because they stay reserved. The file records its source and version, and is only
read by `load`. The source also marks names as deprecated that only moved to another repository,
such as `gen_ai.*`. The file doesn't, because they are still current.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from functools import cache
from pathlib import Path
from typing import Final, NamedTuple

from heliograph.catalog._discovery.installed_catalogs import resolve_zip_path

# Version 1.45.0 added these namespaces. Reserving them would rename the metrics and attributes of
# applications' undeclared events, from `kafka.*` to `my_kafka.*`.
_UNRESERVED_NAMESPACES: Final = frozenset({"kafka", "rabbitmq", "rocketmq"})


class SemanticConventions(NamedTuple):
    """The names in one version of the semantic conventions."""

    source: str
    version: str
    attributes: Mapping[str, str]
    """Types by attribute name: string, int, double, boolean, any, string[] or int[]."""
    templates: Mapping[str, str]
    """Types by prefix, for template attributes, which end in a user-defined, dotted key."""
    deprecated_attributes: Mapping[str, str]
    """The direct replacement for each deprecated attribute, or an empty string."""
    metrics: frozenset[str]
    deprecated_metrics: Mapping[str, str]
    namespaces: frozenset[str]
    """The first segments of these names that catalogs must not use."""

    def attribute_type(self, name: str) -> str | None:
        """Return an attribute's type, or None if the conventions don't define the attribute."""
        if name in self.attributes:
            return self.attributes[name]
        prefix = name
        while prefix and prefix not in self.templates:
            prefix = prefix.rpartition(".")[0]
        return self.templates.get(prefix)


@cache
def load() -> SemanticConventions:
    """Return the semantic conventions this release was checked against."""
    raw = json.loads(resolve_zip_path(Path(__file__).with_name("semconv.json")).read_text("utf-8"))
    names = (*raw["attributes"], *raw["templates"], *raw["metrics"])
    return SemanticConventions(
        source=raw["source"],
        version=raw["version"],
        attributes=raw["attributes"],
        templates=raw["templates"],
        deprecated_attributes=raw["deprecated_attributes"],
        metrics=frozenset(raw["metrics"]),
        deprecated_metrics=raw["deprecated_metrics"],
        namespaces=frozenset(name.split(".", 1)[0] for name in names) - _UNRESERVED_NAMESPACES,
    )
