# SPDX-License-Identifier: Apache-2.0
"""Finds the series of a replaced aggregate in which its successor can go on recording.

Both aggregates then use the same rows. Their totals therefore never restart, and an event that is
still on its way to the replaced aggregate's handlers is counted however long it takes.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from types import FunctionType, MethodType

from heliograph.metrics._aggregators import Aggregator
from heliograph.metrics._definition_checks import unwrap_adapter
from heliograph.metrics._definitions import Definition, values_of
from heliograph.metrics._series.series_table import Table, signature_of


def find_inherited(
    tables: Iterable[Table], definitions: Sequence[Definition]
) -> Iterator[tuple[Table, dict[Aggregator, Definition]]]:
    """Yield the tables that have unchanged metrics, each with the new definitions of those."""
    unplaced = {(definition.scope, definition.name): definition for definition in definitions}
    for table in tables:
        unchanged: dict[Aggregator, Definition] = {}
        for aggregator in table.aggregators:
            key = aggregator.definition.scope, aggregator.definition.name
            if key in unplaced and can_continue(aggregator, unplaced[key]):
                # Metrics that no longer share their functions can't share rows either.
                first = next(iter(unchanged.values()), unplaced[key])
                if signature_of(first) == signature_of(unplaced[key]):
                    unchanged[aggregator] = unplaced.pop(key)
        if unchanged:
            yield table, unchanged


def can_continue(aggregator: Aggregator, definition: Definition) -> bool:
    """Return whether a definition has the same series as a replaced aggregate's metric."""
    if aggregator.forwards_values:  # to the replaced bridge
        return False
    return _comparable(aggregator.definition) == _comparable(definition)


def _comparable(definition: Definition) -> object:
    values = list(map(_comparable_value, values_of(replace(definition, description=""))))
    return values, repr(definition.keep)  # True and 1 select different events


def _comparable_value(value: object) -> object:
    """Identify a function by its code, because a setup may create a new closure each time."""
    if not callable(value):
        return value
    function = unwrap_adapter(value)
    if isinstance(function, partial):
        function = function.func
    if isinstance(function, MethodType):
        function = function.__func__
    return function.__code__ if isinstance(function, FunctionType) else type(function)
