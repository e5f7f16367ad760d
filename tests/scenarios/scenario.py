# SPDX-License-Identifier: Apache-2.0
"""Scenarios as plain data, and the functions that generate and minimize them.

Hypothesis can drive the same generators through `strategies.randoms`, but runs are too expensive
for its shrinker: for one Modbus failure, it needed 833 runs, whereas `minimize` needed 46.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import Any

Violations = dict[str, str]
"""The result of a run: an example for each invariant that was violated."""


class Step:
    """One action. Every option has a default, so the step stays valid if one is removed."""

    def __init__(self, action: str, **options: Any) -> None:
        self.action = action
        self.options = options

    def __repr__(self) -> str:
        return _format_call("Step", [self.action], self.options)


class Scenario:
    """Steps and the settings under which they run. Its `repr` can be pasted into a test."""

    def __init__(self, *steps: Step, **settings: Any) -> None:
        self.steps = steps
        self.settings = settings

    def __repr__(self) -> str:
        return _format_call("Scenario", self.steps, self.settings)


def _format_call(name: str, arguments: Sequence[Any], keywords: dict[str, Any]) -> str:
    parts = [repr(argument) for argument in arguments]
    parts += [f"{key}={value!r}" for key, value in keywords.items()]
    return f"{name}({', '.join(parts)})"


def draw_options(
    rng: random.Random, probability: float, /, **choices: Sequence[Any]
) -> dict[str, Any]:
    """Select each option with the given probability, and one of its values."""
    return {
        name: rng.choice(values) for name, values in choices.items() if rng.random() < probability
    }


def draw_subset[T](rng: random.Random, features: Sequence[T]) -> list[T]:
    """Select about half of the features, so that disruptive ones don't always mask the others."""
    return [feature for feature in features if rng.random() < 0.5] or [rng.choice(features)]


def minimize(scenario: Scenario, fails: Callable[[Scenario], bool]) -> Scenario:
    """Remove steps, settings and options until no further removal keeps the scenario failing."""
    while True:
        previous = scenario
        for simplify in (_with_fewer_steps, _with_fewer_options):
            # Continue after a removal, because the earlier candidates would mostly pass again.
            index = 0
            while candidate := next(islice(simplify(scenario), index, None), None):
                if fails(candidate):
                    scenario = candidate
                else:
                    index += 1
        if scenario is previous:
            return scenario


def _with_fewer_steps(scenario: Scenario) -> Iterator[Scenario]:
    steps = scenario.steps
    count = len(steps)
    while count:
        for start in range(0, len(steps), count):
            yield Scenario(*steps[:start], *steps[start + count :], **scenario.settings)
        count //= 2


def _with_fewer_options(scenario: Scenario) -> Iterator[Scenario]:
    for name in scenario.settings:
        yield Scenario(*scenario.steps, **_without(scenario.settings, name))
    for index, step in enumerate(scenario.steps):
        for name in step.options:
            steps = list(scenario.steps)
            steps[index] = Step(step.action, **_without(step.options, name))
            yield Scenario(*steps, **scenario.settings)


def _without(options: dict[str, Any], removed: str) -> dict[str, Any]:
    return {name: value for name, value in options.items() if name != removed}
