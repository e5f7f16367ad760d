# SPDX-License-Identifier: Apache-2.0
"""Compilation of the aggregators' update statements into functions."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import lru_cache
from types import CodeType, FunctionType, MethodType
from typing import Any

from heliograph._core import spans
from heliograph._util.randomness import rng
from heliograph.metrics._aggregators import Distribution, NumberAccessors
lazy from heliograph.metrics._aggregators import Aggregator, Hoist, Number, Row

type Update = Callable[[list[Any], Number, Any], None]
type Sample = Callable[[Row, Sequence[Number | None], tuple[int, int], Any], None]


def updater(aggregator: Aggregator, *, shared: bool) -> Update:
    """Compile a function that records an observation in a row, and in its cells if shared."""
    names = Names()
    statements = update_statements(aggregator, "value", names, shared=shared) or ["pass"]
    source = function_text("update", "numbers, value, cells", statements)
    update: Update = build_function(source, names)
    return update


def sampler(aggregators: Sequence[Aggregator], show: Callable[..., None] | None) -> Sample:
    """Compile a function that offers an observation as an exemplar; see `exemplar_lines`."""
    names = Names()
    values = [f"values[{index}]" for index in range(len(aggregators))]
    lines = exemplar_lines(aggregators, show, values, "key", names)
    return build_function(function_text("sample", "row, values, span, key", lines), names)


class Names(dict[str, object]):
    """The objects that generated code refers to, by variable name."""

    def __call__(self, prefix: str, value: object) -> str:
        for name, named in self.items():
            if named is value or (isinstance(named, MethodType) and named == value):
                return name
        name = f"{prefix}_{len(self)}"
        self[name] = value
        return name


def update_statements(
    aggregator: Aggregator, value: str, names: Names, *, shared: bool, hoist: Hoist = str
) -> list[str]:
    """Return the statements that update `numbers`, and `cells` if they are shared."""
    lines = aggregator.statements(NumberAccessors(aggregator, hoist, shared=shared), value, names)
    return [*lines, *aggregator.cell_statements(hoist, value, names)] if shared else lines


def exemplar_lines(
    aggregators: Sequence[Aggregator],
    show: Callable[..., None] | None,
    values: Sequence[str],
    key: str,
    names: Names,
    hoist: Hoist = str,
) -> list[str]:
    """Return the lines that offer an observation in `span` as an exemplar of `row`.

    They need no lock, because a race can only change which exemplar is kept.

    Args:
        aggregators: A table's aggregators.
        show: Publishes an exemplar to other workers, if the table is shared.
        values: For each aggregator, the expression for its value, which is None if it was skipped.
        key: The expression for the observation's row key or attributes.
        names: Registers the objects that the lines use.
        hoist: As for `update_statements`.
    """
    now = f"{names('clock', spans.wall_clock)}()"
    # A continued table has gaps at the places of the metrics that it has dropped.
    by_place = dict(zip([aggregator.place for aggregator in aggregators], values, strict=True))
    all_values = tuple_expression(by_place.get(place, "None") for place in range(max(by_place) + 1))
    if show is not None:
        return [
            f"if {now} >= row.next_exemplar_time: {names('show', show)}(row, span, {all_values})"
        ]
    lines = ["row.offered += 1"]
    for aggregator, value in zip(aggregators, values, strict=True):
        if isinstance(aggregator, Distribution):
            slot = aggregator.exemplar_slot(value, names, hoist)
            lines += [
                f"if {value} is not None and (slot := {slot}) is not None:",
                "    reservoir = row.exemplars = row.exemplars or {}",
                f"    reservoir[{aggregator.place}, slot] = {value}, {now}, span, {key}",
            ]
    if not all(isinstance(aggregator, Distribution) for aggregator in aggregators):
        is_chosen = f"{names('random', rng.random)}() * row.offered < 1.0"
        lines.append(f"if {is_chosen}: row.observed = {all_values}, {now}, span, {key}")
    return lines


def tuple_expression(items: Iterable[str]) -> str:
    """Return the source of a tuple."""
    return f"({''.join(f'{item}, ' for item in items)})"


def function_text(name: str, arguments: str, body: Sequence[str]) -> str:
    """Return the source of a function."""
    return "\n".join([f"def {name}({arguments}):", *indented(body)])


def build_function(source: str, names: Mapping[str, object]) -> FunctionType:
    """Compile the result of `function_text`, with `names` as its globals."""
    # Each function gets a copy of the code, because CPython adapts code to its globals. It also
    # only optimizes the calls to a function that a `def` statement has created.
    module = _compile_source(source)
    constants = [
        item.replace() if isinstance(item, CodeType) else item for item in module.co_consts
    ]
    defined: dict[str, FunctionType] = {}
    exec(module.replace(co_consts=tuple(constants)), dict(names), defined)  # noqa: S102 - external strings enter only through repr
    (function,) = defined.values()
    return function


@lru_cache(maxsize=1024)  # bridges with the same catalogs share the compiled code
def _compile_source(source: str) -> CodeType:
    return compile(source, "<heliograph.metrics>", "exec")


def indented(lines: Sequence[str]) -> list[str]:
    """Indent the body of a statement."""
    return [f"    {line}" for line in lines]
