# SPDX-License-Identifier: Apache-2.0
"""Direct recording of values without events, as OpenTelemetry's instruments need."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any, Final, Protocol

from heliograph._plain import DICT_TYPES
from heliograph._util.scalars import number_of, unwrapped
from heliograph.metrics._aggregators import INVALID_TAG
from heliograph.metrics._points import TagValue
from heliograph.metrics._series.series_table import Table

VALUE: Final = "value"
"""The measurement key of directly recorded metrics."""
_JSON_TYPES: Final[tuple[type[Any], ...]] = (list, tuple, *DICT_TYPES)


class Record(Protocol):
    """Records a value. It never raises: invalid values are skipped and counted.

    The argument names are OpenTelemetry's, because this function replaces `Counter.add`.
    """

    def __call__(
        self, amount: float, attributes: Mapping[str, Any] | None = None, context: Any = None
    ) -> None:
        """Record a value in the metric's unit, in the series with these attributes.

        The exemplar's span comes from `context`, or from the current context if that is None.
        """


def as_number(value: Any) -> Any:
    """Convert a value to an int or float, or return None if it is not a number.

    True counts as 1, as in OpenTelemetry's SDK, because `late.add(minutes > 10)` is common.
    """
    try:
        value = unwrapped(value)
        return int(value) if isinstance(value, bool) else number_of(value)
    except Exception:  # noqa: BLE001 - a custom number type may raise anything
        return None


def scalars(attributes: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return the attributes with lists and mappings as JSON strings, and bytes as text.

    A series omits None and the empty string, because Prometheus takes both for a missing label.
    """
    return {name: _as_scalar(value) for name, value in attributes.items()}


def _as_scalar(value: Any) -> Any:
    if isinstance(value, _JSON_TYPES):
        return json.dumps(value, ensure_ascii=False, default=str)
    if isinstance(value, (bytes, bytearray)):
        return value.decode("utf-8", "backslashreplace")  # Base64 would hide a URL from redaction
    return value


def recorder(table: Table) -> Record:
    """Create the function that records values in a table with a single metric."""
    (aggregator,) = table.aggregators
    (update,) = table.updates
    lock = table.lock
    get = table.rows.get
    exemplar = table.exemplar
    key_cache: dict[Any, tuple[tuple[Any, ...], Mapping[str, TagValue]]] = {}

    def resolve_key(cache_key: Any, metadata: Mapping[str, Any]) -> Any:
        key, tags, invalid = table.resolve_tags("", metadata)
        if invalid:
            table.skip(aggregator.definition.name, INVALID_TAG)
        else:
            if len(key_cache) >= 2 * table.limit:
                key_cache.clear()  # bounds the cache when the attributes have high cardinality
            key_cache[cache_key] = key, tags
        return key, tags

    def record(amount: Any, attributes: Any = None, context: Any = None) -> None:
        metadata = attributes or {}
        try:
            number = aggregator.checked(amount)
            # The types are part of the cache key, because True == 1 == 1.0.
            values = metadata.values()
            cache_key = (*metadata, *values, *map(type, values)) if values else ()
            key, tags = key_cache.get(cache_key) or resolve_key(cache_key, metadata)
            span = None
            if exemplar is not None:
                span = exemplar() if context is None else exemplar(context)
        except Exception:  # noqa: BLE001 - the slow path determines and counts the reason
            converted = as_number(amount)
            table.observe("", {VALUE: amount if converted is None else converted}, metadata)
            return
        with lock:
            row = get(key) or table.place(key, tags)
            update(row.numbers, number, row.cells)
            if span is not None:
                table.sample(row, (number,), span, tags)

    return record
