# SPDX-License-Identifier: Apache-2.0
"""Serialization of metric definitions for the slot files."""

from __future__ import annotations

from collections.abc import Sequence
from fractions import Fraction
from typing import Any, Final

from heliograph.metrics._definitions import Definition, Scope

_STORED_LIVE_LAST: Final = ("max", ["live_last"])
"""The `workers` and `buckets` fields that stand for `live_last` in a directory's files."""


def identity_of(definition: Definition) -> list[Any]:
    """Return a metric's identity as JSON data. Workers share a metric if its identity is equal."""
    workers, buckets = (
        _STORED_LIVE_LAST
        if definition.workers == "live_last"
        else (definition.workers, definition.buckets)
    )
    return [
        definition.scope.name,
        definition.name,
        definition.instrument,
        definition.unit,
        [definition.factor.numerator, definition.factor.denominator],
        [definition.whole, definition.double, definition.monotonic, definition.exponential],
        workers,
        list(buckets),
    ]


def descriptive_fields(definition: Definition) -> list[Any]:
    """Return a metric's descriptive fields, which may differ between releases."""
    return [definition.description, definition.scope.version, definition.scope.schema_url]


def definition_of(identity: Sequence[Any], details: Sequence[Any]) -> Definition:
    """Rebuild a definition, without events, from `identity_of` and `descriptive_fields`."""
    scope, name, instrument, unit, factor, flags, workers, buckets = identity
    if (workers, buckets) == _STORED_LIVE_LAST:
        workers = "live_last"
        buckets = []
    whole_, double, monotonic, exponential = flags
    return Definition(
        name,
        instrument,
        (),
        unit=unit,
        factor=Fraction(*factor),
        whole=whole_,
        double=double,
        monotonic=monotonic,
        exponential=exponential,
        workers=workers,
        buckets=tuple(buckets),
        description=details[0],
        scope=Scope(scope),  # under a new version or schema URL, old totals would count again
    )
