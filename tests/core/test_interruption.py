# SPDX-License-Identifier: Apache-2.0
"""Nested writes, as when a signal handler or finalizer attaches a handler during `attach`.

Each write is interrupted by each other write, at every bytecode in turn. Both must take effect, and
the routing table, the handles and `list_handlers` must agree afterward. A trace function does the
interrupting, which is deterministic and more fine-grained than real interruptions.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
import sys
from collections.abc import Callable
from types import FrameType
from typing import Any

import pytest

from heliograph import HandlerNotFoundError, Observation, Telemetry
from heliograph._core import dispatcher, router
from heliograph._core.handlers import AttachedHandler

pytestmark = pytest.mark.usefixtures("clock", "disabled_logging")

NAMES = ("a.a", "a.b", "a.c", "a.new", "never.attached")
WRITING = (dispatcher.__file__, router.__file__)
FAILING = (
    AttachedHandler.handle_failure.__code__,
    AttachedHandler._apply_failure_policy.__code__,
    AttachedHandler._log_failure.__code__,
)


class Scenario:
    """A dispatcher with handlers, a handle, an observer and a quarantined handler."""

    def __init__(self) -> None:
        self.telemetry = Telemetry()
        self.broken = True
        self.received: list[object] = []
        self.observations: dict[str, Observation] = {}
        self.telemetry.event("a.a")
        self.attach("first", "a.a", "a.b")
        self.attach("paused", "a.a", "a.b")
        self.telemetry.execute("a.a", {})
        self.broken = False
        self.attach("second", "a.b", "a.c")
        self.observe("watcher")

    def attach(self, name: str, *events: str) -> None:
        def handler(*_: object) -> None:
            self.received.append(name)
            if name == "paused" and self.broken:
                raise RuntimeError

        policy: Any = "quarantine" if name == "paused" else "detach"
        self.telemetry.attach_many(name, events, handler, on_failure=policy)

    def observe(self, name: str) -> None:
        self.observations[name] = self.telemetry.observe(lambda *_: self.received.append(name))

    def expected(self) -> dict[str, list[str]]:
        """Return who should receive each event, according to `list_handlers` and the observers."""
        listed = self.telemetry.list_handlers()
        watching = [name for name, observer in self.observations.items() if not observer.closed]
        return {
            name: sorted(
                [
                    *(
                        str(i.handler_id)
                        for i in listed
                        if i.event == name and i.state == "attached"
                    ),
                    *watching,
                ]
            )
            for name in NAMES
        }

    def receivers(self, execute: Callable[..., None], *event: str) -> list[str]:
        self.received.clear()
        execute(*event, {})
        return sorted(map(str, self.received))

    def check(self) -> None:
        # The clock is frozen, so the quarantine never expires.
        for name, expected in self.expected().items():
            handle = self.telemetry.event(name)
            assert self.receivers(self.telemetry.execute, name) == expected
            assert self.receivers(handle.execute) == expected
            assert len(handle.handlers) in {len(expected), len(expected) + 1}  # and the paused one


Write = Callable[[Scenario], object]

WRITES: dict[str, Write] = {
    "attach": lambda scenario: scenario.attach("new", "a.a", "a.b", "a.c"),
    "detach": lambda scenario: scenario.telemetry.detach("first"),
    "release": lambda scenario: scenario.telemetry.release("paused"),
    "observe": lambda scenario: scenario.observe("new watcher"),
    "close": lambda scenario: scenario.observations["watcher"].close(),
    "event": lambda scenario: scenario.telemetry.event("a.c"),
    "fail": lambda scenario: scenario.telemetry._router.handlers["second"].handle_failure(
        RuntimeError(), "a.b", {}, {}
    ),
}
INTERRUPTIONS: dict[str, Write] = {
    "attach": lambda scenario: scenario.attach("nested", "a.a", "a.c"),
    "detach what is being attached": lambda scenario: scenario.telemetry.detach("new"),
    "detach what is being detached": lambda scenario: scenario.telemetry.detach("first"),
    "detach another": lambda scenario: scenario.telemetry.detach("second"),
    "detach what is being released": lambda scenario: scenario.telemetry.detach("paused"),
    "observe": lambda scenario: scenario.observe("nested watcher"),
    "close": lambda scenario: scenario.observations["watcher"].close(),
    "release": lambda scenario: scenario.telemetry.release("paused"),
}


class Interruption:
    """Calls `act` once, before the bytecode number `step` that the core executes."""

    def __init__(self, step: int, act: Callable[[], object]) -> None:
        self.left = step
        self.act = act

    def __call__(self, frame: FrameType, what: str, _: object) -> Interruption | None:
        if frame.f_code.co_filename not in WRITING and frame.f_code not in FAILING:
            return None
        frame.f_trace_opcodes = True
        if what == "opcode":
            self.left -= 1
            if self.left == 0:
                sys.settrace(None)
                frame.f_trace = None
                with contextlib.suppress(HandlerNotFoundError):  # not attached at this step
                    self.act()
        return self


@pytest.mark.slow
@pytest.mark.parametrize("interruption", INTERRUPTIONS)
@pytest.mark.parametrize("write", WRITES)
def test_interrupted_and_nested_write_both_take_effect(write: str, interruption: str) -> None:
    after = Scenario()
    for operation in (WRITES[write], INTERRUPTIONS[interruption]):
        with contextlib.suppress(HandlerNotFoundError):
            operation(after)
    expected = after.expected()

    for step in itertools.count(1):
        scenario = Scenario()
        interrupt = Interruption(step, functools.partial(INTERRUPTIONS[interruption], scenario))
        tracer = sys.gettrace()
        sys.settrace(interrupt)
        try:
            # If both writes detach the same handler, the second one raises.
            with contextlib.suppress(HandlerNotFoundError):
                WRITES[write](scenario)
        finally:
            sys.settrace(tracer)
        if interrupt.left > 0:
            break

        scenario.check()
        if not interruption.startswith("detach what"):
            assert scenario.expected() == expected
    assert step > 10


class Interrupting(str):
    """An event name that calls `act` when it is hashed for the `after`-th time."""

    __slots__ = ("__dict__",)
    act: Callable[[], object]
    after = 0

    def __hash__(self) -> int:
        self.after -= 1
        if self.after == 0:
            self.act()
        return super().__hash__()

    __eq__ = str.__eq__


@pytest.mark.thorough
@pytest.mark.parametrize("lookup", range(1, 12))
@pytest.mark.parametrize("interruption", ["attach", "detach another", "observe", "release"])
@pytest.mark.parametrize("write", ["attach", "observe"])
def test_write_nested_in_a_name_lookup_leaves_the_dispatcher_consistent(
    write: str, interruption: str, lookup: int
) -> None:
    scenario = Scenario()
    # This object becomes the routing table's key, because it is the first with this name.
    name = Interrupting("a.new")
    name.act = functools.partial(INTERRUPTIONS[interruption], scenario)
    scenario.attach("host", name)

    name.after = lookup
    WRITES[write](scenario) if write == "observe" else scenario.attach("new", name)
    name.after = 0

    scenario.check()


def test_handler_detached_in_the_middle_of_its_attach_is_not_called() -> None:
    scenario = Scenario()
    name = Interrupting("a.new")
    name.act = functools.partial(scenario.telemetry.detach, "new")
    name.after = 2  # the first lookup only removes duplicate names

    scenario.attach("new", name)

    scenario.check()
    assert scenario.expected()["a.new"] == ["watcher"]


def test_handler_that_fails_after_it_was_detached_is_not_reported() -> None:
    scenario = Scenario()

    def detach_and_fail(*_: object) -> None:
        scenario.telemetry.detach("failing")
        raise RuntimeError

    scenario.telemetry.attach("failing", "a.new", detach_and_fail, on_failure="detach")
    scenario.attach("reporter", "telemetry.handler.failure")

    assert scenario.receivers(scenario.telemetry.execute, "a.new") == ["watcher"]


def test_attach_nested_in_an_id_lookup_takes_effect() -> None:
    scenario = Scenario()

    class Id:
        calls = 0

        def __hash__(self) -> int:
            self.calls += 1
            # The first call validates the ID, and the second happens during the write.
            if self.calls == 2:
                scenario.attach("nested", "a.a", "a.c")
            return 1

        def __repr__(self) -> str:
            return "Id()"

    handler_id = Id()
    scenario.telemetry.attach_many(
        handler_id, ["a.a", "a.b"], lambda *_: scenario.received.append(handler_id)
    )

    scenario.check()
    assert scenario.expected()["a.a"] == ["Id()", "first", "nested", "watcher"]
