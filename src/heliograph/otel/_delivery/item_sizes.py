# SPDX-License-Identifier: Apache-2.0
"""Estimates how much memory a queued span or log record keeps alive.

Resources and scopes are not counted, because all items share them. A value that several items
share, such as a system prompt, is counted for each of them.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from copy import copy
from sys import getsizeof
from typing import Any, Final

# A span, event, link or log record without its attributes: the objects, IDs and timestamps.
_OVERHEAD_BYTES: Final = 500
# What an item counts as if it can't be read. The default budget then holds 2,048 items, like the
# SDK's queues.
_UNKNOWN_ITEM_BYTES: Final = 64 * 1024
_SCALAR_TYPES: Final = frozenset({str, bytes, int, float, bool, type(None)})


def measure_item(item: Any) -> int:
    """Return the approximate size of a span or log record in bytes. This never raises.

    A log record first gives up its context and its exception, which the encoder doesn't read.
    Otherwise, a short record could keep a large span, or a traceback's local variables, alive.
    """
    try:
        record = getattr(item, "log_record", None)
        if record is None:
            return _span_size(item)
        _release_references(item)
        return _OVERHEAD_BYTES + _value_size(record.body) + _attributes_size(record.attributes)
    except Exception:  # noqa: BLE001 - a log body can be any object, even one that contains itself
        return _UNKNOWN_ITEM_BYTES


def _release_references(item: Any) -> None:
    # The application's processors may still hold the record, but not the frozen item around it.
    record = copy(item.log_record)
    record.context = record.exception = None
    object.__setattr__(item, "log_record", record)


def _span_size(span: Any) -> int:
    size = _OVERHEAD_BYTES + len(span.name) + _attributes_size(span.attributes)
    size += len(span.status.description or "")
    for event in span.events:
        size += _OVERHEAD_BYTES + len(event.name) + _attributes_size(event.attributes)
    for link in span.links:
        size += _OVERHEAD_BYTES + _attributes_size(link.attributes)
    return size


def _attributes_size(attributes: Any) -> int:
    """Return the size of attributes, without their keys, which are nearly always constants."""
    if not attributes:
        return 0
    # Iterating over the SDK's mappings is ten times slower than iterating over a copy.
    copied = attributes.copy()
    return getsizeof(copied) + _total_size(copied.values())


def _total_size(values: Collection[Any]) -> int:
    # Avoid a Python call per value if possible, because an embedding has thousands of them.
    is_flat = _SCALAR_TYPES.issuperset(map(type, values))
    return sum(map(getsizeof if is_flat else _value_size, values))


def _value_size(value: Any) -> int:
    size = getsizeof(value)
    if isinstance(value, Mapping):
        return size + _total_size(value.keys()) + _total_size(value.values())
    if isinstance(value, (tuple, list)):
        return size + _total_size(value)
    return size
