# SPDX-License-Identifier: Apache-2.0
"""Finds the tables of a replaced aggregate in which its successor can go on recording.

Both aggregates then use the same table. Its totals therefore never restart, and an event that is
still on its way to the replaced aggregate's handlers is counted however long it takes.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from types import FunctionType

from heliograph.metrics._aggregators import Aggregator
from heliograph.metrics._definition_checks import unwrap_adapter
from heliograph.metrics._definitions import Definition, values_of
from heliograph.metrics._series.in_flight import InFlightSpans
from heliograph.metrics._series.series_table import Table


def find_inherited(
    tables: Iterable[Table], definitions: Sequence[Definition]
) -> Iterator[tuple[Definition, tuple[Table, Aggregator]]]:
    """Yield the place of each definition whose table only has metrics that are unchanged."""
    unplaced = {(definition.scope, definition.name): definition for definition in definitions}
    for table in tables:
        keys = [(old.definition.scope, old.definition.name) for old in table.aggregators]
        pairs = list(zip(keys, table.aggregators, strict=True))
        if all(key in unplaced and _can_continue(old, unplaced[key]) for key, old in pairs):
            for key, aggregator in pairs:
                yield unplaced.pop(key), (table, aggregator)


def _can_continue(aggregator: Aggregator, definition: Definition) -> bool:
    if aggregator.forwards_values:  # to the replaced bridge
        return False
    return _comparable(aggregator.definition) == _comparable(definition)


def _comparable(definition: Definition) -> object:
    if isinstance(definition.measurement, InFlightSpans):  # each copy has its own functions
        definition = replace(definition, measurement=None, tag_values=None, predicate=None)
    values = list(map(_comparable_value, values_of(definition)))
    return values, repr(definition.keep)  # True and 1 select different events


def _comparable_value(value: object) -> object:
    """Return a value that is equal for the copies of a function that a setup creates each time."""
    function = unwrap_adapter(value)
    if not isinstance(function, FunctionType):
        return value
    if function.__closure__ or function.__defaults__ or function.__kwdefaults__:
        return value  # it may behave differently, even if it has the same code
    return id(function.__code__), id(function.__globals__)
