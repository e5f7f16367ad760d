# SPDX-License-Identifier: Apache-2.0
"""The module-level functions, which use the default dispatcher."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import pytest

import heliograph
from heliograph._core import api as core
from heliograph.testing import FrozenClock


@pytest.fixture(autouse=True)
def detach_new_handlers() -> Iterator[None]:
    """Detach the handlers that a test attached to the default dispatcher."""
    before = {info.handler_id for info in heliograph.list_handlers()}
    yield
    for handler_id in {info.handler_id for info in heliograph.list_handlers()} - before:
        heliograph.detach(handler_id)


@pytest.mark.parametrize("name", sorted({*heliograph.__all__} & {*core.__all__}))
def test_package_reexports_the_names_of_the_telemetry_module(name: str) -> None:
    assert getattr(heliograph, name) is getattr(core, name)


def test_default_dispatcher_is_a_singleton() -> None:
    assert heliograph.default() is heliograph.default()
    assert isinstance(heliograph.default(), heliograph.Telemetry)


def test_handlers_can_be_attached_listed_called_and_detached(
    calls: list[Any], record: Callable[..., None]
) -> None:
    heliograph.attach("default.h", "test_default.a", record, 1)
    heliograph.attach_many("default.i", ["test_default.a", "test_default.b"], record, 2)
    assert heliograph.list_handlers("test_default") == (
        heliograph.default().list_handlers("test_default")
    )
    assert len(heliograph.list_handlers("test_default")) == 3

    heliograph.execute("test_default.a", {"count": 1})
    heliograph.detach("default.h")
    heliograph.execute("test_default.a", {"count": 2}, {"who": "x"})

    assert sorted((call[1]["count"], call[3]) for call in calls) == [(1, 1), (1, 2), (2, 2)]


def test_handler_can_be_quarantined_and_released(clock: FrozenClock) -> None:
    def fail(*_: object) -> None:
        raise RuntimeError

    heliograph.attach("default.h", "test_default.a", fail, on_failure="quarantine")
    heliograph.execute("test_default.a", {})
    assert [i.state for i in heliograph.list_handlers("test_default")] == ["quarantined"]

    heliograph.release("default.h")
    assert [i.state for i in heliograph.list_handlers("test_default")] == ["attached"]


def test_observer_receives_the_events_of_span_and_traced() -> None:
    seen: list[str] = []

    @heliograph.traced("test_default.traced", {"who": "x"})
    def function() -> int:
        return 7

    @heliograph.Span("test_default.handle")
    def other() -> None:
        pass

    with heliograph.observe(lambda event, *_: seen.append(event)):
        with heliograph.span("test_default.span"):
            pass
        assert function() == 7
        other()

    assert seen == [
        f"test_default.{which}.{end}"
        for which in ("span", "traced", "handle")
        for end in ("start", "stop")
    ]
