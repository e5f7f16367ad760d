# SPDX-License-Identifier: Apache-2.0
"""Sanitize SDK metrics for OTLP, which can't represent lone surrogates or integers over 64 bits.

Cataloged events never contain such values, but libraries and the application choose their own names
and attributes. The SDK's encoder logs a traceback and drops an invalid attribute. For an invalid
name it raises, which loses the entire export request.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final

from heliograph.otel._recording.attributes import AttributeLimits, free_value
from heliograph.otel._recording.exceptions import encodable

_INT64_LIMIT: Final = 2**63
_LIMITS: Final = AttributeLimits()
# The properties of SDK objects that hold user values, nested objects, and lists of nested objects.
_VALUE_PROPERTIES: Final = frozenset({"attributes", "filtered_attributes"})
_OBJECT_PROPERTIES: Final = frozenset({"data", "scope"})
_LIST_PROPERTIES: Final = frozenset(
    {"data_points", "exemplars", "metrics", "resource_metrics", "scope_metrics"}
)


def encodable_value(value: Any) -> Any:
    """Return an attribute value with the parts that OTLP can't represent converted to strings."""
    if isinstance(value, str):
        return encodable(value)
    if isinstance(value, int):
        return free_value(value, _LIMITS)
    if isinstance(value, Mapping):
        return {encodable(str(key)): encodable_value(item) for key, item in value.items()}
    return tuple(map(encodable_value, value)) if isinstance(value, (list, tuple)) else value


class Encodable:
    """A proxy for an SDK metrics object that sanitizes values as the encoder reads them."""

    def __init__(self, item: Any) -> None:
        self._item = item

    @property  # type: ignore[misc]  # the encoder dispatches on the metric's type
    def __class__(self) -> Any:
        return type(self._item)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Encodable) and self._item == other._item

    def __hash__(self) -> int:  # the encoder groups metrics by scope
        return hash(self._item)

    def __getattr__(self, name: str) -> Any:
        value = getattr(self._item, name)
        if name in _VALUE_PROPERTIES:
            return encodable_value(value)
        if isinstance(value, str):
            return encodable(value)
        if name in _LIST_PROPERTIES:
            return [Encodable(item) for item in value or ()]
        if name in _OBJECT_PROPERTIES and value is not None:
            return Encodable(value)
        if name == "value" and isinstance(value, int) and not -_INT64_LIMIT <= value < _INT64_LIMIT:
            return float(value)
        if name == "start_time_unix_nano" and value is not None:
            return min(value, self._item.time_unix_nano)
        return value


def is_encodable(batch: Any) -> bool:
    """Return whether all attributes are encodable and no data point ends before it starts.

    The latter happens when the clock is set back, and backends reject such points.
    """
    return all(
        (point.start_time_unix_nano or 0) <= point.time_unix_nano
        and _are_encodable(point.attributes)
        and all(_are_encodable(exemplar.filtered_attributes) for exemplar in point.exemplars)
        for point in _points(batch)
    )


def _are_encodable(attributes: Any) -> bool:
    # Iterating over a copy is ten times as fast as iterating over the SDK's mapping.
    for key, value in attributes.copy().items() if attributes else ():
        kind = type(value)
        # Fast path: nearly all values have these types, which can be checked without converting.
        if kind is str:
            is_simple = value.isascii()
        elif kind is int:
            is_simple = -_INT64_LIMIT <= value < _INT64_LIMIT
        else:
            is_simple = kind is float or kind is bool
        if not (is_simple and key.isascii()) and encodable_value({key: value}) != {key: value}:
            return False
    return True


def _points(batch: Any) -> Iterable[Any]:
    for resource in batch.resource_metrics:
        for scope in resource.scope_metrics:
            for metric in scope.metrics:
                yield from metric.data.data_points
