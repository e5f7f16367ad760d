# SPDX-License-Identifier: Apache-2.0
"""A standalone module's span behaves like heliograph's own, whoever is listening.

Every test runs against each backend, and against `heliograph.Span` as the reference.
"""

from __future__ import annotations

import asyncio
import copy
import inspect
import pickle
import sys
from contextlib import contextmanager, suppress
from contextvars import Context
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial, wraps
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import click
import pytest

import heliograph
from heliograph import otel
from heliograph.catalog import Catalog, load_text
from tests.support.standalone import import_standalone, set_providers

if TYPE_CHECKING:
    from collections.abc import Iterator

    from opentelemetry.sdk.trace import ReadableSpan

    from tests.support.sdk_application import SdkApplication

CATALOG = """
catalog: courier
version: 1.0.0
brief: Deliveries
fields:
  depot: {type: string, brief: Depot}
  route: {type: string, brief: Route}
  weight: {type: int, brief: Weight}
events:
  courier.queued: {brief: A parcel was queued}
spans:
  courier.ship:
    brief: A parcel is shipped
    expected: [LookupError]
    metadata: ["depot?", "route?"]
    stop: {measurements: ["weight?"]}
"""
SECOND_NS = 1_000_000_000


@dataclass(frozen=True)
class Outcome:
    """What a backend recorded of one span."""

    values: dict[str, object]
    failed: bool = False


@dataclass
class Backend:
    """A span handle, and the application that may be listening to it."""

    name: str
    ship: Any
    application: SdkApplication
    events: list[tuple[str, dict[str, Any]]]
    """The events that a handler received, with their measurements and metadata merged."""

    @property
    def exports(self) -> bool:
        return self.name not in {"nobody", "unconfigured", "handler"}

    @property
    def handles(self) -> bool:
        return "handler" in self.name

    @property
    def spans(self) -> tuple[ReadableSpan, ...]:
        return self.application.spans.get_finished_spans()

    def assert_recorded(self, *expected: Outcome) -> None:
        """Assert that each listener recorded these spans, and that nothing else did."""
        exported = [
            Outcome(
                {
                    name.removeprefix("courier."): value
                    for name, value in (span.attributes or {}).items()
                    if name != "error.type"
                },
                failed=not span.status.is_ok,
            )
            for span in self.spans
        ]
        handled = [
            Outcome(
                {key: values[key] for key in ("depot", "route", "weight") if key in values},
                failed=event.endswith(".exception"),
            )
            for event, values in self.events
            if not event.endswith(".start")
        ]
        assert exported == (list(expected) if self.exports else [])
        assert handled == (list(expected) if self.handles else [])


@pytest.fixture(
    params=[
        "nobody",
        "unconfigured",
        "opentelemetry",
        "handler",
        "handler and opentelemetry",
        pytest.param("bridge", marks=pytest.mark.medium),
        "reference with handler and bridge",
    ]
)
def backend(
    request: pytest.FixtureRequest, application: SdkApplication, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Backend]:
    name = request.param
    module = import_standalone(CATALOG, "courier_telemetry")
    monkeypatch.setitem(sys.modules, module.__name__, module)
    set_providers(application if "opentelemetry" in name else None, monkeypatch)
    backend = Backend(name, module.SHIP, application, [])
    if name in {"nobody", "opentelemetry"}:  # an application that hasn't imported heliograph
        hidden = {"heliograph", "opentelemetry"} - {name}
        module.modules = {key: value for key, value in sys.modules.items() if key not in hidden}
        module._OTEL_IN_ENVIRON = False
    if backend.handles:

        def record(event: str, measurements: Any, metadata: Any, _config: Any) -> None:
            backend.events.append((event, {**measurements, **metadata}))

        events = [f"courier.ship.{stage}" for stage in ("start", "stop", "exception")]
        heliograph.attach_many("record", events, record)
        request.addfinalizer(lambda: heliograph.detach("record"))  # noqa: PT021 - conditional
    if "bridge" not in name:
        yield backend
        return
    catalogs = None
    if name.startswith("reference"):
        backend.ship = heliograph.Span("courier.ship")
        catalogs = Catalog([load_text(CATALOG)])
    with otel.instrument(catalogs, **application.providers()):
        yield backend


def test_span_has_every_public_member_of_heliographs_span(backend: Backend) -> None:
    def public_members(span: object) -> set[str]:
        return {name for name in dir(span) if not name.startswith("_") and hasattr(span, name)}

    members = public_members(heliograph.Telemetry().span("courier.ship"))

    with backend.ship() as span:
        assert public_members(span) == members
        assert repr(span) == "<span 'courier.ship'>"
    assert repr(backend.ship) == "Span('courier.ship')"


def test_with_yields_the_span_itself(backend: Backend) -> None:
    span = backend.ship(depot="north")

    with span as entered:
        assert entered is span

    backend.assert_recorded(Outcome({"depot": "north"}))


def test_async_with_records_success_and_failure(backend: Backend) -> None:
    async def ship() -> None:
        async with backend.ship(depot="north") as span:
            span.measurements["weight"] = 5
        async with backend.ship():
            raise OSError("closed")

    with pytest.raises(OSError, match="closed"):
        asyncio.run(ship())

    backend.assert_recorded(Outcome({"depot": "north", "weight": 5}), Outcome({}, failed=True))


def test_metadata_may_be_a_mapping_which_stays_unchanged(backend: Backend) -> None:
    metadata = {"depot": "north"}

    with backend.ship(metadata, route="A") as span:
        span.metadata["depot"] = "south"

    assert metadata == {"depot": "north"}
    backend.assert_recorded(Outcome({"depot": "south", "route": "A"}))


def test_metadata_may_be_none(backend: Backend) -> None:
    with backend.ship(None) as span:
        span.metadata["route"] = "A"
    with backend.ship(None, depot="north"):
        pass

    backend.assert_recorded(Outcome({"route": "A"}), Outcome({"depot": "north"}))


def test_fill_updates_measurements_and_metadata(backend: Backend) -> None:
    with backend.ship(depot="north") as span:
        span.fill({"weight": 1})
        span.fill({"weight": 2}, {"route": "A"})

    assert span.measurements == {"weight": 2}
    assert span.metadata == {"depot": "north", "route": "A", "telemetry_span_context": span.context}
    backend.assert_recorded(Outcome({"depot": "north", "route": "A", "weight": 2}))


def test_assigned_metadata_is_merged_with_the_start_metadata(backend: Backend) -> None:
    with backend.ship(depot="north") as span:
        span.measurements = {"weight": 3}
        span.metadata = {"route": "A"}

    assert span.metadata["depot"] == "north"
    backend.assert_recorded(Outcome({"depot": "north", "route": "A", "weight": 3}))


@pytest.mark.parametrize(
    ("error", "failed"),
    [
        (TimeoutError(), False),
        (KeyError("expected by the catalog"), False),
        (ExceptionGroup("both", [TimeoutError(), KeyError()]), False),
        (SystemExit(0), False),
        (click.exceptions.Exit(0), False),
        (click.exceptions.Exit(1), True),
        (ExceptionGroup("one of two", [TimeoutError(), ValueError()]), True),
        (ValueError(), True),
    ],
    ids=repr,
)
def test_expected_exception_propagates_without_failing_the_span(
    backend: Backend, error: BaseException, failed: bool
) -> None:
    with pytest.raises(type(error)), backend.ship().expect(TimeoutError):
        raise error

    backend.assert_recorded(Outcome({}, failed))


def test_expect_may_be_called_inside_the_block(backend: Backend) -> None:
    with suppress(TimeoutError), backend.ship() as span:
        span.expect(TimeoutError)
        raise TimeoutError

    backend.assert_recorded(Outcome({}))


def test_expect_accumulates_and_accepts_a_group_class(backend: Backend) -> None:
    with suppress(ExceptionGroup), backend.ship().expect(ExceptionGroup).expect(TimeoutError):
        raise ExceptionGroup("expected as a whole", [ValueError()])

    backend.assert_recorded(Outcome({}))


def test_expect_accepts_lists_tuples_and_unions(backend: Backend) -> None:
    for classes in [EOFError, OSError], (EOFError, (OSError,)), {OSError}, EOFError | OSError:
        with suppress(TimeoutError), backend.ship().expect(classes):
            raise TimeoutError

    backend.assert_recorded(*[Outcome({})] * 4)


def test_expect_rejects_anything_but_exception_classes(backend: Backend) -> None:
    for invalid in "KeyError", KeyError(), int, [KeyError, None], KeyError | None:
        with pytest.raises(TypeError, match="exception class"):
            backend.ship().expect(invalid)


def test_typer_exit_fails_the_span_unless_its_status_is_zero(
    backend: Backend, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Exit(RuntimeError):
        def __init__(self, exit_code: int) -> None:
            self.exit_code = exit_code

    for modules in sys.modules, sys.modules["courier_telemetry"].modules:
        monkeypatch.setitem(modules, "typer", SimpleNamespace(Exit=Exit))

    for exit_code in 0, 1:
        with suppress(Exit), backend.ship():
            raise Exit(exit_code)

    backend.assert_recorded(Outcome({}), Outcome({}, failed=True))


def test_at_sets_the_start_and_the_duration(backend: Backend) -> None:
    with backend.ship().at(datetime.fromtimestamp(10, UTC), 12 * SECOND_NS):
        pass

    if backend.exports:
        (span,) = backend.spans
        assert (span.start_time, span.end_time) == (10 * SECOND_NS, 12 * SECOND_NS)
    if backend.handles:
        (_, start), (_, stop) = backend.events
        assert (start["system_time"], stop["duration"]) == (10 * SECOND_NS, 2 * SECOND_NS)


def test_at_without_an_end_measures_the_block(backend: Backend) -> None:
    with backend.ship().at(10 * SECOND_NS):
        pass

    backend.assert_recorded(Outcome({}))
    for span in backend.spans:
        assert span.start_time == 10 * SECOND_NS
        assert 10 * SECOND_NS <= (span.end_time or 0) < 1000 * SECOND_NS


@pytest.mark.parametrize(
    ("times", "error", "term"),
    [
        ((datetime.fromisoformat("2026-01-01"),), ValueError, "time zone"),
        ((1.5,), TypeError, "datetime"),
        ((-1,), ValueError, "1970"),
        ((2, 1), ValueError, "before"),
    ],
)
def test_at_rejects_invalid_times(
    backend: Backend, times: tuple[Any, ...], error: type[Exception], term: str
) -> None:
    with pytest.raises(error, match=term):
        backend.ship().at(*times)


def test_context_is_unique_and_correlates_the_events(backend: Backend) -> None:
    first = backend.ship()
    context = first.context

    with first, backend.ship() as second, backend.ship(telemetry_span_context="own") as third:
        assert first.context == context != second.context
        assert third.context == "own"

    if backend.handles:
        contexts = [values["telemetry_span_context"] for _, values in backend.events]
        assert contexts == [context, second.context, "own", "own", second.context, context]


def test_decorator_applies_to_static_and_class_methods(backend: Backend) -> None:
    class Depot:
        @backend.ship
        @staticmethod
        def double(weight: int) -> int:
            return 2 * weight

        @backend.ship
        @classmethod
        def name(cls) -> str:
            return cls.__name__

    assert (Depot().double(2), Depot().name()) == (4, "Depot")
    backend.assert_recorded(Outcome({}), Outcome({}))


def test_decorator_awaits_async_callables_and_marked_functions(backend: Backend) -> None:
    class Courier:
        async def __call__(self) -> None:
            raise OSError("closed")

    def marked() -> Any:
        return Courier()()

    inspect.markcoroutinefunction(marked)

    for function in Courier(), partial(Courier()), marked:
        with pytest.raises(OSError, match="closed"):
            asyncio.run(backend.ship(function)())

    backend.assert_recorded(*[Outcome({}, failed=True)] * 3)


def test_decorator_above_a_wrapper_covers_the_coroutine(backend: Backend) -> None:
    async def deliver() -> None:
        raise OSError("closed")

    @backend.ship
    @wraps(deliver)
    def start() -> Any:
        return deliver()

    with pytest.raises(OSError, match="closed"):
        asyncio.run(start())

    backend.assert_recorded(Outcome({}, failed=True))


def test_decorator_above_a_wrapper_covers_the_generator(backend: Backend) -> None:
    def steps() -> Iterator[None]:
        yield
        raise OSError("closed")

    running = backend.ship(wraps(steps)(lambda: steps()))()  # noqa: PLW0108 - the wrapper
    next(running)
    with pytest.raises(OSError, match="closed"):
        Context().run(next, running)

    backend.assert_recorded(Outcome({}, failed=True))


def test_decorator_above_a_wrapper_covers_the_task(backend: Backend) -> None:
    async def fail() -> None:
        raise OSError("closed")

    async def main() -> None:
        await backend.ship(wraps(fail)(lambda: asyncio.create_task(fail())))()

    with pytest.raises(OSError, match="closed"):
        asyncio.run(main())

    backend.assert_recorded(Outcome({}, failed=True))


def test_decorator_above_contextmanager_covers_the_block(backend: Backend) -> None:
    @backend.ship
    @contextmanager
    def connect() -> Any:
        yield

    with pytest.raises(OSError, match="closed"), connect():
        raise OSError("closed")

    backend.assert_recorded(Outcome({}, failed=True))


def test_decorated_generator_keeps_its_children_in_other_contexts(backend: Backend) -> None:
    @backend.ship
    def deliver() -> Iterator[None]:
        for _ in range(2):
            with backend.ship():
                pass
            yield

    steps = deliver()
    for _ in range(3):
        Context().run(next, steps, None)

    backend.assert_recorded(*[Outcome({})] * 3)
    if backend.exports:
        *children, parent = backend.spans
        assert [child.parent.span_id for child in children] == 2 * [parent.context.span_id]


def test_handles_are_pickled_by_reference(backend: Backend) -> None:
    with backend.ship():
        for handle in backend.ship, sys.modules["courier_telemetry"].QUEUED:
            assert pickle.loads(pickle.dumps(handle)) is handle
            assert copy.deepcopy(handle) is handle
