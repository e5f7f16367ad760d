# SPDX-License-Identifier: Apache-2.0
"""A seeded sequence of events and spans, with valid, missing, mistyped and extreme values."""

from __future__ import annotations

import math
import random
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Any, Final

from heliograph import Error, Ok
from tests.parity.quarry import CLOSED, CRUSH, LOADED, ROCKS

WORKER_COUNT: Final = 3
_ROUND_SIZE: Final = 50
_MAX_DEPTH: Final = 2

_PITS: Final = ["north", "south", 'a"b\\c\nd', "müller ☃"]
_VALID: Final[Mapping[str, list[Any]]] = {
    "blocks": [0, 1, 2, 3, 10, 11, -1, -4],
    "mass": [0.0, 0.25, 1.0, 256.0, 999.5, 3, -1.5],
    "level": [0, -2, -7.5, 2.5, 1, 40],
    "pit": [*_PITS, ""],
    "belt": [0, 1, 2],
    "wet": [True, False],
}
_ODD_NUMBERS: Final = [True, math.nan, math.inf, -math.inf, "3", Decimal(2), -0.0, 2.0, 2**1024]
_ODD: Final[Mapping[str, list[Any]]] = {
    "blocks": _ODD_NUMBERS,
    "mass": _ODD_NUMBERS,
    "level": _ODD_NUMBERS,
    "pit": [7, True, "x" * 1100],
    "belt": [3.0, 1.5, True, "x"],
    "wet": [1, "yes"],
}
_RESULTS: Final = [
    (Ok(1), None),
    (Error("jam"), "jam"),
    (Error("out of fuel"), "_OTHER"),
    (Error(("stuck", 2)), "stuck"),
    (Error(TimeoutError()), "TimeoutError"),
]
"""Each result, with its `error.type`."""


@dataclass
class Operation:
    """An event or a span.

    Attributes:
        result: The metadata that a span only gets at its end.
        raises: The exception that ends a span. `KeyError` is expected, so it isn't a failure.
        error_type: The `error.type` that the metrics should get.
        children: The operations within a span.
    """

    name: str
    worker: int
    measurements: dict[str, Any]
    metadata: dict[str, Any]
    result: dict[str, Any] = field(default_factory=dict)
    raises: type[Exception] | None = None
    error_type: str | None = None
    children: list[Operation] = field(default_factory=list)

    def walk(self) -> Iterator[Operation]:
        """Yield this operation and its descendants, in the order in which they end."""
        for child in self.children:
            yield from child.walk()
        yield self


@dataclass(frozen=True)
class Round:
    """Some operations, after which one worker may exit, and then the metrics are compared."""

    operations: list[Operation]
    exiting_worker: int | None = None
    is_killed: bool = False


def generate_rounds(seed: int, *, odd_values: bool) -> list[Round]:
    """Return the workload. Its first round is empty, to compare an idle service."""
    generator = _Generator(seed, odd_share=0.15 if odd_values else 0)
    return [
        Round([]),
        Round(generator.operations(), exiting_worker=0),
        Round(generator.operations(), exiting_worker=1, is_killed=True),
        Round(generator.operations()),
    ]


class _Generator:
    def __init__(self, seed: int, odd_share: float) -> None:
        self._random = random.Random(seed)
        self._odd_share = odd_share

    def operations(self) -> list[Operation]:
        workers = self._random.choices(range(WORKER_COUNT), k=_ROUND_SIZE)
        return [self._operation(worker, depth=0) for worker in workers]

    def _operation(self, worker: int, depth: int) -> Operation:
        span_weight = 4 if depth < _MAX_DEPTH else 0
        [name] = self._random.choices([LOADED, CRUSH, CLOSED], [10, span_weight, 2])
        if name == CLOSED:
            return Operation(name, worker, {}, {"pit": self._random.choice(_PITS)})
        measurements = self._draw("blocks") if name == CRUSH else self._draw("blocks mass level")
        metadata = self._draw("pit belt wet") | {"rock": self._random.choice(ROCKS[:-1])}
        operation = Operation(name, worker, measurements, metadata)
        if self._random.random() < 0.5:
            operation.result["result"], operation.error_type = self._random.choice(_RESULTS)
        if name == CRUSH:
            operation.raises = self._random.choice([None, None, ValueError, KeyError])
            if operation.raises is ValueError:
                operation.error_type = "ValueError"
            child_count = self._random.randrange(3)
            operation.children = [self._operation(worker, depth + 1) for _ in range(child_count)]
        return operation

    def _draw(self, keys: str) -> dict[str, Any]:
        """Return values for most of the keys."""
        values = {}
        for key in keys.split():
            is_odd = self._random.random() < self._odd_share
            if self._random.random() < 0.9:
                values[key] = self._random.choice(_ODD[key] if is_odd else [*_VALID[key], None])
        return values
