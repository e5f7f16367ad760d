# SPDX-License-Identifier: Apache-2.0
"""The semantics of beam-telemetry/telemetry 1.x, and heliograph's deviations from them.

Each row has a list of steps and the `(handler ID, event)` calls that they must cause. It is run
twice, with events emitted by name and through handles.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

import pytest

from heliograph import HandlerExistsError, Telemetry

FAILURE = "telemetry.handler.failure"


class Scenario(NamedTuple):
    telemetry: Telemetry
    execute: Callable[[str], None]
    calls: list[tuple[str, str]]


Step = Callable[[Scenario], object]


def attach(name: str, *events: str) -> Step:
    return attach_acting(name, *events, act=lambda _: None)


def attach_acting(name: str, *events: str, act: Step, **options: Any) -> Step:
    """Attach a handler that does something when it is called."""

    def step(scenario: Scenario) -> None:
        def handler(event: str, *_: object) -> None:
            scenario.calls.append((name, event))
            act(scenario)

        scenario.telemetry.attach_many(name, events, handler, **options)

    return step


def fail(_: Scenario) -> None:
    raise RuntimeError


def attach_failing(name: str, *events: str) -> Step:
    """Attach a failing handler with Erlang's failure policy."""
    return attach_acting(name, *events, act=fail, on_failure="detach")


def raises(error: type[Exception], step: Step) -> Step:
    def attempt(scenario: Scenario) -> None:
        with pytest.raises(error):
            step(scenario)

    return attempt


def detach(name: str) -> Step:
    return lambda scenario: scenario.telemetry.detach(name)


def execute(event: str) -> Step:
    return lambda scenario: scenario.execute(event)


def together(*steps: Step) -> Step:
    return lambda scenario: [step(scenario) for step in steps]


class Row(NamedTuple):
    rule: str
    steps: list[Step]
    calls: list[tuple[str, str]]
    remaining: list[tuple[str, str]] | None = None
    """The `(handler ID, event)` pairs that must be attached afterward, if that is checked."""


RULES = [
    Row(
        "a name matches exactly: not by prefix",
        [attach("h", "a.b"), execute("a"), execute("a.b"), execute("a.b.c"), execute("a.bc")],
        [("h", "a.b")],
    ),
    Row(
        "an event without handlers has no effect",
        [attach("h", "a.b"), execute("never.heard.of")],
        [],
    ),
    Row(
        "every handler of an event is called",
        [attach("h", "a.b"), attach("i", "a.b"), execute("a.b")],
        [("h", "a.b"), ("i", "a.b")],
    ),
    Row(
        "an id is unique across all events",
        [attach("h", "a.b"), raises(HandlerExistsError, attach("h", "c.d")), execute("c.d")],
        [],
        [("h", "a.b")],
    ),
    Row(
        "an id is free again once it is detached",
        [attach("h", "a.b"), detach("h"), attach("h", "c.d"), execute("a.b"), execute("c.d")],
        [("h", "c.d")],
        [("h", "c.d")],
    ),
    Row(
        "one id over several events is listed once for each",
        [attach("h", "a.b", "c.d")],
        [],
        [("h", "a.b"), ("h", "c.d")],
    ),
    Row(
        "detaching removes a handler from all of its events",
        [attach("h", "a.b", "c.d"), detach("h"), execute("a.b"), execute("c.d")],
        [],
        [],
    ),
    Row(
        "a failure removes a handler from all of its events",
        [attach_failing("h", "a.b", "c.d"), execute("a.b"), execute("a.b"), execute("c.d")],
        [("h", "a.b")],
        [],
    ),
    Row(
        "deviation: by default, a failure leaves a handler attached",
        [attach_acting("h", "a.b", act=fail), execute("a.b"), execute("a.b")],
        [("h", "a.b"), ("h", "a.b")],
        [("h", "a.b")],
    ),
    Row(
        "a failure does not affect other handlers",
        [attach("h", "a.b"), attach_failing("i", "a.b"), attach("j", "a.b"), execute("a.b")],
        [("h", "a.b"), ("i", "a.b"), ("j", "a.b")],
        [("h", "a.b"), ("j", "a.b")],
    ),
    Row(
        "a failure is emitted as an event, after the handler was detached",
        [
            attach_failing("h", "a.b"),
            # Reusing the ID only succeeds if the handler has already been detached.
            attach_acting("f", FAILURE, act=attach("h", "c.d")),
            execute("a.b"),
        ],
        [("h", "a.b"), ("f", FAILURE)],
        [("f", FAILURE), ("h", "c.d")],
    ),
    Row(
        "a failing failure handler does not recurse",
        [attach_failing("h", "a.b"), attach_failing("f", FAILURE), execute("a.b")],
        [("h", "a.b"), ("f", FAILURE)],
        [],
    ),
    Row(
        "a handler may detach itself",
        [attach_acting("h", "a.b", act=detach("h")), execute("a.b"), execute("a.b")],
        [("h", "a.b")],
        [],
    ),
    Row(
        "a handler may attach another one, which receives the next event",
        [
            attach_acting("h", "a.b", act=attach("i", "a.b")),
            execute("a.b"),
            detach("h"),
            execute("a.b"),
        ],
        [("h", "a.b"), ("i", "a.b")],
    ),
    Row(
        "a handler may detach another one, itself still running",
        [
            attach("h", "a.b"),
            attach_acting("i", "c.d", act=detach("h")),
            execute("c.d"),
            execute("a.b"),
        ],
        [("i", "c.d")],
        [("i", "c.d")],
    ),
    Row(
        "a handler may replace itself",
        [
            attach_acting("h", "a.b", act=together(detach("h"), attach("h", "a.b"))),
            execute("a.b"),
            execute("a.b"),
        ],
        [("h", "a.b"), ("h", "a.b")],
        [("h", "a.b")],
    ),
    Row(
        "a handler may execute other events",
        [attach_acting("h", "a.b", act=execute("c.d")), attach("i", "c.d"), execute("a.b")],
        [("h", "a.b"), ("i", "c.d")],
    ),
    # Deviations from the source.
    Row(
        "deviation: an event named twice counts once",
        [attach("h", "a.b", "c.d", "a.b"), execute("a.b")],
        [("h", "a.b")],
        [("h", "a.b"), ("h", "c.d")],
    ),
]


@pytest.mark.parametrize("how", ["by name", "by handle"])
@pytest.mark.parametrize("row", RULES, ids=[row.rule for row in RULES])
def test_dispatcher_follows_the_rule(row: Row, how: str, telemetry: Telemetry) -> None:
    def by_name(event: str) -> None:
        telemetry.execute(event, {"count": 1})

    def by_handle(event: str) -> None:
        telemetry.event(event).execute({"count": 1})

    scenario = Scenario(telemetry, by_name if how == "by name" else by_handle, [])
    for step in row.steps:
        step(scenario)

    # The order of an event's handlers is not promised.
    assert sorted(scenario.calls) == sorted(row.calls)
    if row.remaining is not None:
        remaining = [(info.handler_id, info.event) for info in telemetry.list_handlers()]
        assert sorted(remaining) == row.remaining
