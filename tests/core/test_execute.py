# SPDX-License-Identifier: Apache-2.0
"""Emitting events: the arguments, thread and order of handler calls."""

from __future__ import annotations

import contextvars
import threading
from collections.abc import Callable
from typing import Any

import pytest

import heliograph
from heliograph import EMPTY, Telemetry

Execute = Callable[..., None]


@pytest.fixture(params=["by name", "by handle"])
def execute(request: pytest.FixtureRequest, telemetry: Telemetry) -> Execute:
    """A function that emits `a.b`, by name or through its handle."""
    if request.param == "by handle":
        return telemetry.event("a.b").execute
    return lambda *payload, **named: telemetry.execute("a.b", *payload, **named)


def test_handler_receives_event_measurements_metadata_and_config(
    telemetry: Telemetry, execute: Execute, calls: list[Any], record: Callable[..., None]
) -> None:
    measurements, metadata, config = {"count": 1}, {"who": "x"}, object()
    telemetry.attach("h", "a.b", record, config)

    execute(measurements, metadata)

    assert calls == [("a.b", measurements, metadata, config)]
    assert calls[0][1] is measurements
    assert calls[0][2] is metadata


def test_measurements_and_metadata_can_be_keyword_arguments(
    telemetry: Telemetry, execute: Execute, calls: list[Any], record: Callable[..., None]
) -> None:
    telemetry.attach("h", "a.b", record)

    execute(measurements={"count": 1}, metadata={"who": "x"})

    assert calls == [("a.b", {"count": 1}, {"who": "x"}, None)]


def test_metadata_defaults_to_empty(
    telemetry: Telemetry, execute: Execute, calls: list[Any], record: Callable[..., None]
) -> None:
    telemetry.attach("h", "a.b", record)

    execute({})

    assert calls[0][2] is EMPTY


def test_empty_is_immutable() -> None:
    assert dict(EMPTY) == {}
    with pytest.raises(TypeError):
        EMPTY["a"] = 1  # type: ignore[index]  # invalid on purpose
    with pytest.raises(AttributeError):
        EMPTY.update(a=1)  # type: ignore[attr-defined]  # invalid on purpose


def test_handler_return_value_is_ignored(telemetry: Telemetry, execute: Execute) -> None:
    telemetry.attach("h", "a.b", lambda *_: "something")

    assert execute({}) is None  # type: ignore[func-returns-value]  # invalid on purpose


def test_name_is_not_validated(telemetry: Telemetry) -> None:
    telemetry.execute("Not A Name", {})


def test_handlers_run_in_the_emitters_thread(telemetry: Telemetry, execute: Execute) -> None:
    seen: list[int] = []
    telemetry.attach("h", "a.b", lambda *_: seen.append(threading.get_ident()))
    thread = threading.Thread(target=execute, args=({},))
    thread.start()
    thread.join()
    execute({})

    assert seen == [thread.ident, threading.get_ident()]


def test_handlers_run_in_the_emitters_context(telemetry: Telemetry, execute: Execute) -> None:
    variable: contextvars.ContextVar[str] = contextvars.ContextVar("variable")
    seen: list[str] = []

    def handler(*_: object) -> None:
        seen.append(variable.get())
        variable.set("changed")

    telemetry.attach("h", "a.b", handler)
    variable.set("mine")
    execute({})

    assert seen == ["mine"]
    assert variable.get() == "changed"


def test_handler_runs_before_execute_returns(telemetry: Telemetry, execute: Execute) -> None:
    order: list[str] = []
    telemetry.attach("h", "a.b", lambda *_: order.append("handler"))

    execute({})
    order.append("emitter")

    assert order == ["handler", "emitter"]


def test_handler_attached_during_an_event_receives_only_later_ones(
    telemetry: Telemetry, execute: Execute
) -> None:
    seen: list[str] = []

    def handler(*_: object) -> None:
        seen.append("h")
        telemetry.attach("late", "a.b", lambda *_: seen.append("late"))

    telemetry.attach("h", "a.b", handler)
    execute({})
    assert seen == ["h"]

    telemetry.detach("h")
    execute({})
    assert seen == ["h", "late"]


def test_dispatchers_are_independent(
    telemetry: Telemetry, execute: Execute, calls: list[Any], record: Callable[..., None]
) -> None:
    other = Telemetry()
    other.attach("h", "a.b", record)

    execute({"count": 1})
    assert calls == []

    other.execute("a.b", {"count": 2})
    assert [call[1] for call in calls] == [{"count": 2}]


@pytest.mark.parametrize(
    "exception_class",
    [KeyboardInterrupt, SystemExit, GeneratorExit, BaseException],
    ids=lambda e: e.__name__,
)
def test_base_exception_propagates_without_detaching(
    telemetry: Telemetry,
    execute: Execute,
    failures: list[Any],
    exception_class: type[BaseException],
) -> None:
    def leave(*_: object) -> None:
        raise exception_class

    telemetry.attach("h", "a.b", leave)

    with pytest.raises(exception_class):
        execute({})

    assert [info.failures for info in telemetry.list_handlers("a.b")] == [0]
    assert failures == []
    with pytest.raises(exception_class):
        execute({})


def test_errors_about_arguments_name_the_function() -> None:
    with pytest.raises(TypeError, match=r"^execute\(\) missing"):
        heliograph.execute()
    with pytest.raises(TypeError, match=r"^span\(\) got an unexpected keyword argument 'order_id'"):
        heliograph.span("a.b", order_id=1)


def test_handlers_are_called_by_priority_and_then_in_attach_order() -> None:
    telemetry = Telemetry()
    called: list[str] = []

    def record(*arguments: Any) -> None:
        called.append(arguments[-1])

    for name, priority in ("last", 1), ("second", 0), ("third", 0), ("first", -1):
        telemetry._attach(name, ("a.b",), record, name, "detach", replace=False, priority=priority)
    telemetry.execute("a.b", {})

    assert called == ["first", "second", "third", "last"]
