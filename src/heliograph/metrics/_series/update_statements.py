# SPDX-License-Identifier: Apache-2.0
"""Compilation of the aggregators' update statements into functions."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache
from types import CodeType
from typing import TYPE_CHECKING, Any

from heliograph.metrics._aggregators import NumberAccessors

if TYPE_CHECKING:
    from heliograph.metrics._aggregators import Aggregator, Hoist, Number

    Update = Callable[[list[Any], Number, Any], None]


def updater(aggregator: Aggregator, *, shared: bool) -> Update:
    """Compile a function that records an observation in a row, and in its cells if shared."""
    names = Names()
    statements = update_statements(aggregator, "value", names, shared=shared) or ["pass"]
    source = function_text("update", "numbers, value, cells", statements, names)
    update: Update = build_function(source, names)
    return update


class Names(dict[str, object]):
    """The objects that generated code refers to, by variable name."""

    def __call__(self, prefix: str, value: object) -> str:
        name = f"{prefix}_{len(self)}"
        self[name] = value
        return name


def update_statements(
    aggregator: Aggregator, value: str, names: Names, *, shared: bool, hoist: Hoist = str
) -> list[str]:
    """Return the source lines that update `numbers`, and `cells` if they are shared."""
    lines = aggregator.statements(NumberAccessors(aggregator, hoist, shared=shared), value, names)
    return [*lines, *aggregator.cell_statements(value, names)] if shared else lines


def function_text(
    name: str, arguments: str, body: Sequence[str], names: Mapping[str, object]
) -> str:
    """Return the source of a factory that binds `names` and returns the function."""
    lines = [f"def {name}({arguments}):", *indented(body)]
    return "\n".join([f"def make({', '.join(names)}):", *indented(lines), f"    return {name}"])


def build_function(source: str, names: Mapping[str, object]) -> Any:
    """Compile the result of `function_text`, and call the factory."""
    namespace: dict[str, Any] = {}
    exec(_compile_source(source), namespace)  # noqa: S102 - external strings enter only through repr
    return namespace["make"](**names)


@lru_cache(maxsize=1024)  # bridges with the same catalogs share the compiled code
def _compile_source(source: str) -> CodeType:
    return compile(source, "<heliograph.metrics>", "exec")


def indented(lines: Sequence[str]) -> list[str]:
    """Indent the body of a statement."""
    return [f"    {line}" for line in lines]
