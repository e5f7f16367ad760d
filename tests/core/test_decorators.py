# SPDX-License-Identifier: Apache-2.0
"""Span decorators on functions, coroutine functions, generators and async generators."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import gc
import inspect
import weakref
from collections.abc import AsyncGenerator, Callable, Generator
from contextvars import Context, ContextVar, copy_context
from typing import Any

import pytest

from heliograph import EventNameError, Telemetry, bind, bound

Decorator = Callable[[Any], Any]
Seen = list[tuple[str, Any]]


@pytest.fixture
def seen(telemetry: Telemetry) -> Seen:
    """The suffix and metadata of each event of the span `a.b`."""
    seen: Seen = []
    telemetry.attach_many(
        "seen",
        ["a.b.start", "a.b.stop", "a.b.exception"],
        lambda event, _measurements, metadata, _: seen.append((event[4:], metadata)),
    )
    return seen


@pytest.fixture(params=["traced", "span", "handle"])
def decorator(request: pytest.FixtureRequest, telemetry: Telemetry) -> Decorator:
    decorators: dict[str, Decorator] = {
        "traced": telemetry.traced("a.b"),
        "span": telemetry.span("a.b"),
        "handle": telemetry.spanning("a.b"),
    }
    return decorators[request.param]


def suffixes(seen: Seen) -> list[str]:
    return [end for end, _ in seen]


def plain(a: int, /, b: int, *more: int, c: int = 3, **named: int) -> tuple[object, ...]:
    """Return the arguments."""
    return (a, b, more, c, named)


async def coroutine(a: int, *, b: str = "x") -> tuple[int, str]:
    """Return the arguments after a checkpoint."""
    await asyncio.sleep(0)
    return a, b


def generator(a: int) -> Generator[int, str, str]:
    """Yield once, and return the value that was sent."""
    sent = yield a
    return sent


async def async_generator(a: int) -> AsyncGenerator[int]:
    """Yield twice."""
    yield a
    yield a + 1


FUNCTIONS = [plain, coroutine, generator, async_generator]


@pytest.mark.parametrize("function", FUNCTIONS, ids=lambda function: function.__name__)
class TestEveryKind:
    def test_decorator_preserves_name_docstring_and_signature(
        self, decorator: Decorator, function: Any
    ) -> None:
        decorated = decorator(function)

        assert inspect.signature(decorated) == inspect.signature(function)
        assert decorated.__name__ == function.__name__
        assert decorated.__qualname__ == function.__qualname__
        assert decorated.__module__ == function.__module__
        assert decorated.__doc__ == function.__doc__
        assert decorated.__wrapped__ is function

    def test_decorator_preserves_the_kind_of_function(
        self, decorator: Decorator, function: Any
    ) -> None:
        decorated = decorator(function)

        for kind in (
            inspect.iscoroutinefunction,
            inspect.isgeneratorfunction,
            inspect.isasyncgenfunction,
        ):
            assert kind(decorated) == kind(function)

    def test_call_only_starts_the_span_of_a_plain_function(
        self, decorator: Decorator, seen: Seen, function: Any
    ) -> None:
        called = decorator(function)(1, **({"b": 2} if function is plain else {}))
        if inspect.iscoroutine(called):
            called.close()

        assert suffixes(seen) == (["start", "stop"] if function is plain else [])


class TestFunctions:
    def test_function_call_is_a_span(self, decorator: Decorator, seen: Seen) -> None:
        decorated = decorator(plain)

        assert decorated(1, 2, 4, 5, c=6, d=7) == (1, 2, (4, 5), 6, {"d": 7})
        assert decorated(1, b=2) == (1, 2, (), 3, {})
        assert suffixes(seen) == ["start", "stop"] * 2
        contexts = [data["telemetry_span_context"] for _, data in seen]
        assert contexts[0] == contexts[1] != contexts[2] == contexts[3]

    def test_exception_is_emitted_and_propagates(self, decorator: Decorator, seen: Seen) -> None:
        failure = LookupError("no")

        @decorator
        def fail() -> None:
            raise failure

        with pytest.raises(LookupError) as caught:
            fail()

        assert caught.value is failure
        assert suffixes(seen) == ["start", "exception"]
        assert seen[1][1]["reason"] is failure

    def test_methods_can_be_decorated(self, decorator: Decorator, seen: Seen) -> None:
        class Device:
            @decorator
            def read(self, address: int) -> tuple[object, int]:
                return self, address

            @classmethod
            @decorator
            def made(cls) -> type:
                return cls

            @staticmethod
            @decorator
            def static(a: int) -> int:
                return a

        device = Device()

        assert device.read(7) == (device, 7)
        assert Device.made() is Device
        assert device.static(1) == 1
        assert suffixes(seen) == ["start", "stop"] * 3

    @pytest.mark.parametrize(
        "function", [functools.partial(plain, 1), len, dict], ids=["partial", "builtin", "class"]
    )
    def test_partials_builtins_and_classes_can_be_decorated(
        self, decorator: Decorator, seen: Seen, function: Any
    ) -> None:
        decorator(function)([])

        assert suffixes(seen) == ["start", "stop"]

    def test_every_call_has_the_decorators_metadata(self, telemetry: Telemetry, seen: Seen) -> None:
        @telemetry.traced("a.b", {"who": "x"})
        def function() -> None:
            pass

        function()

        assert [data["who"] for _, data in seen] == ["x", "x"]


class TestCoroutines:
    def test_awaited_coroutine_is_a_span(self, decorator: Decorator, seen: Seen) -> None:
        assert asyncio.run(decorator(coroutine)(1, b="y")) == (1, "y")
        assert suffixes(seen) == ["start", "stop"]

    def test_exception_is_emitted_and_propagates(self, decorator: Decorator, seen: Seen) -> None:
        @decorator
        async def fail() -> None:
            await asyncio.sleep(0)
            raise LookupError

        with pytest.raises(LookupError):
            asyncio.run(fail())

        assert suffixes(seen) == ["start", "exception"]

    def test_partials_and_methods_of_coroutine_functions_are_coroutines(
        self, decorator: Decorator, seen: Seen
    ) -> None:
        class Device:
            @decorator
            async def read(self) -> object:
                return self

            async def __call__(self) -> object:
                return self

        device = Device()

        assert asyncio.run(decorator(functools.partial(coroutine, 1))()) == (1, "x")
        assert asyncio.run(device.read()) is device
        assert asyncio.run(decorator(device)()) is device
        assert suffixes(seen) == ["start", "stop"] * 3


class TestGenerators:
    def test_span_lasts_from_the_first_step_to_the_last(
        self, decorator: Decorator, seen: Seen
    ) -> None:
        steps = decorator(generator)(1)
        assert suffixes(seen) == []

        assert next(steps) == 1
        assert suffixes(seen) == ["start"]

        with pytest.raises(StopIteration) as ended:
            steps.send("sent")
        assert ended.value.value == "sent"
        assert suffixes(seen) == ["start", "stop"]

    def test_generator_receives_thrown_exception(self, decorator: Decorator, seen: Seen) -> None:
        @decorator
        def resilient() -> Generator[str]:
            try:
                yield "first"
            except LookupError:
                yield "caught"

        steps = resilient()
        next(steps)

        assert steps.throw(LookupError()) == "caught"
        assert list(steps) == []
        assert suffixes(seen) == ["start", "stop"]

    def test_exception_is_emitted_and_propagates(self, decorator: Decorator, seen: Seen) -> None:
        @decorator
        def fail() -> Generator[int]:
            yield 1
            raise LookupError

        with pytest.raises(LookupError):
            list(fail())

        assert suffixes(seen) == ["start", "exception"]

    def test_closing_early_closes_the_body_and_emits_stop(
        self, decorator: Decorator, seen: Seen
    ) -> None:
        left: list[str] = []

        @decorator
        def endless() -> Generator[int]:
            try:
                while True:
                    yield 1
            finally:
                left.append("body")

        steps = endless()
        next(steps)
        steps.close()

        assert left == ["body"]
        assert suffixes(seen) == ["start", "stop"]


class TestAsyncGenerators:
    def test_span_lasts_from_the_first_step_to_the_last(
        self, decorator: Decorator, seen: Seen
    ) -> None:
        async def main() -> list[tuple[int, list[str]]]:
            return [(n, suffixes(seen)) async for n in decorator(async_generator)(1)]

        assert asyncio.run(main()) == [(1, ["start"]), (2, ["start"])]
        assert suffixes(seen) == ["start", "stop"]

    def test_async_generator_receives_sent_values_and_exceptions(
        self, decorator: Decorator, seen: Seen
    ) -> None:
        @decorator
        async def echo() -> AsyncGenerator[object, object]:
            sent: object = "nothing"
            while sent != "end":
                try:
                    sent = yield sent
                except LookupError as thrown:
                    sent = yield thrown
                await asyncio.sleep(0)

        async def main() -> None:
            steps = echo()
            thrown = LookupError()
            assert await anext(steps) == "nothing"
            assert await steps.asend(1) == 1
            assert await steps.athrow(thrown) is thrown
            assert await steps.asend(2) == 2
            with pytest.raises(StopAsyncIteration):
                await steps.asend("end")

        asyncio.run(main())
        assert suffixes(seen) == ["start", "stop"]

    def test_thrown_exception_can_finish_the_generator(
        self, decorator: Decorator, seen: Seen
    ) -> None:
        @decorator
        async def resilient() -> AsyncGenerator[int]:
            try:
                yield 1
            except LookupError:
                return

        async def main() -> None:
            steps = resilient()
            await anext(steps)
            with pytest.raises(StopAsyncIteration):
                await steps.athrow(LookupError())

        asyncio.run(main())
        assert suffixes(seen) == ["start", "stop"]

    def test_uncaught_thrown_exception_propagates(self, decorator: Decorator, seen: Seen) -> None:
        thrown = LookupError()

        async def main() -> None:
            steps = decorator(async_generator)(1)
            await anext(steps)
            with pytest.raises(LookupError) as caught:
                await steps.athrow(thrown)
            assert caught.value is thrown

        asyncio.run(main())
        assert suffixes(seen) == ["start", "exception"]

    def test_exception_is_emitted_and_propagates(self, decorator: Decorator, seen: Seen) -> None:
        @decorator
        async def fail() -> AsyncGenerator[int]:
            yield 1
            raise LookupError

        async def main() -> None:
            async for _ in fail():
                pass

        with pytest.raises(LookupError):
            asyncio.run(main())
        assert suffixes(seen) == ["start", "exception"]

    def test_closing_early_closes_the_body_and_emits_stop(
        self, decorator: Decorator, seen: Seen
    ) -> None:
        left: list[str] = []

        @decorator
        async def endless() -> AsyncGenerator[int]:
            try:
                while True:
                    yield 1
            finally:
                await asyncio.sleep(0)
                left.append("body")

        async def main() -> None:
            steps = endless()
            await anext(steps)
            await steps.aclose()
            assert left == ["body"]

        asyncio.run(main())
        assert suffixes(seen) == ["start", "stop"]

    def test_generator_closed_at_loop_shutdown_emits_stop(
        self, decorator: Decorator, seen: Seen
    ) -> None:
        loop_errors: list[object] = []

        @decorator
        async def tidy() -> AsyncGenerator[int]:
            try:
                yield 1
            finally:
                await asyncio.sleep(0)

        async def main(steps: AsyncGenerator[int]) -> None:
            loop = asyncio.get_running_loop()
            loop.set_exception_handler(lambda _, context: loop_errors.append(context))
            await anext(steps)

        steps = tidy()
        asyncio.run(main(steps))
        assert (suffixes(seen), loop_errors) == (["start", "stop"], [])

    def test_cancellation_emits_exception(self, decorator: Decorator, seen: Seen) -> None:
        @decorator
        async def waiting() -> AsyncGenerator[int]:
            yield 1
            await asyncio.get_running_loop().create_future()

        async def main() -> None:
            async def consume() -> None:
                async for _ in waiting():
                    pass

            task = asyncio.create_task(consume())
            await asyncio.sleep(0)
            task.cancel()
            await task

        with pytest.raises(asyncio.CancelledError):
            asyncio.run(main())
        assert suffixes(seen) == ["start", "exception"]
        assert seen[1][1]["kind"] == "cancelled"


class TestActiveSpanAsDecorator:
    @pytest.mark.parametrize("was_entered", [False, True])
    def test_concurrent_calls_have_their_own_context(
        self, telemetry: Telemetry, seen: Seen, was_entered: bool
    ) -> None:
        span = telemetry.spanning("a.b")(source="cache")
        if was_entered:
            with span:
                pass
            seen.clear()
        decorated = span(coroutine)

        async def call_twice() -> None:
            await asyncio.gather(decorated(1), decorated(2))

        asyncio.run(call_twice())

        assert suffixes(seen) == ["start", "start", "stop", "stop"]
        contexts = [metadata["telemetry_span_context"] for _, metadata in seen]
        assert contexts[0] != contexts[1]
        assert contexts[:2] == contexts[2:]
        assert {metadata["source"] for _, metadata in seen} == {"cache"}

    def test_expected_exception_emits_stop(self, telemetry: Telemetry, seen: Seen) -> None:
        @telemetry.span("a.b").expect(KeyError)
        def fail(error: type[Exception]) -> None:
            raise error

        for error in ValueError, KeyError:
            with pytest.raises(error):
                fail(error)

        assert suffixes(seen) == ["start", "exception", "start", "stop"]

    def test_explicit_timestamps_are_rejected(self, telemetry: Telemetry) -> None:
        with pytest.raises(TypeError, match="start time"):
            telemetry.span("a.b").at(0)(plain)


class TestBadInput:
    @pytest.mark.parametrize("function", [None, 1, "function"])
    def test_decorating_a_non_callable_is_rejected(
        self, telemetry: Telemetry, function: Any
    ) -> None:
        with pytest.raises(TypeError) as caught:
            telemetry.traced("a.b")(function)

        assert str(caught.value) == f"'a.b' can only decorate a function, not {function!r}"

    def test_malformed_prefix_is_rejected_before_decorating(self, telemetry: Telemetry) -> None:
        with pytest.raises(EventNameError):
            telemetry.traced("A.b")


def test_span_of_a_marked_coroutine_function_covers_the_coroutine(
    telemetry: Telemetry, seen: Seen
) -> None:
    async def fail() -> None:
        raise ValueError

    view = telemetry.traced("a.b")(inspect.markcoroutinefunction(lambda: fail()))  # noqa: PLW0108

    with pytest.raises(ValueError):  # noqa: PT011 - raised by the test itself
        asyncio.run(view())
    assert [ending for ending, _ in seen] == ["start", "exception"]


@pytest.mark.parametrize("decorator_kind", ["traced", "handle"])
def test_decorator_above_staticmethod_and_classmethod_keeps_their_arguments(
    telemetry: Telemetry, seen: Seen, decorator_kind: str
) -> None:
    decorator = telemetry.traced("a.b") if decorator_kind == "traced" else telemetry.spanning("a.b")

    class Shop:
        @decorator
        @staticmethod
        def double(number: int) -> int:
            return 2 * number

        @decorator
        @classmethod
        def name(cls) -> str:
            return cls.__name__

    assert Shop().double(2) == 4
    assert Shop.name() == "Shop"
    assert [ending for ending, _ in seen] == 2 * ["start", "stop"]


def pass_through(function: Any) -> Any:
    @functools.wraps(function)
    def wrapper(*args: Any) -> Any:
        return function(*args)

    return wrapper


@functools.wraps(generator)
def primed_generator(a: int) -> Generator[int, str, str]:
    started = generator(a)
    next(started)
    return started


@pytest.mark.parametrize(
    "function",
    [primed_generator, pass_through(contextlib.contextmanager(generator))],
    ids=["started generator", "wrapped contextmanager"],
)
def test_decorator_warns_once_if_another_decorator_defers_the_body(
    decorator: Decorator, caplog: pytest.LogCaptureFixture, function: Any
) -> None:
    decorated = decorator(function)
    for _ in range(2):
        decorated(1)

    (message,) = caplog.messages
    assert "directly above" in message


def test_span_above_contextmanager_covers_the_block(decorator, seen, caplog):
    with pytest.raises(LookupError), decorator(contextlib.contextmanager(generator))(7) as value:
        raise LookupError(value)

    assert suffixes(seen) == ["start", "exception"]
    assert seen[1][1]["reason"].args == (7,)
    assert caplog.messages == []


def test_span_above_asynccontextmanager_covers_the_block(decorator, seen):
    @decorator
    @contextlib.asynccontextmanager
    async def connect():
        yield

    async def main():
        async with connect():
            return suffixes(seen)

    assert asyncio.run(main()) == ["start"]
    assert suffixes(seen) == ["start", "stop"]


class TestWrapperThatReturnsAGenerator:
    def test_span_ends_with_the_generator(self, decorator, seen, caplog):
        running = decorator(pass_through(pass_through(generator)))(1)

        assert running.__qualname__ == "generator"
        assert next(running) == 1
        assert suffixes(seen) == ["start"]
        with pytest.raises(StopIteration, match="sent"):
            running.send("sent")
        assert suffixes(seen) == ["start", "stop"]
        assert caplog.messages == []

    def test_exception_of_the_generator_fails_the_span(self, decorator, seen):
        running = decorator(pass_through(generator))(1)
        next(running)

        with pytest.raises(LookupError):
            running.throw(LookupError())

        assert suffixes(seen) == ["start", "exception"]

    def test_span_ends_with_the_async_generator(self, decorator, seen):
        async def main():
            values = decorator(pass_through(async_generator))(1)
            return [(value, suffixes(seen)) async for value in values]

        assert asyncio.run(main()) == [(1, ["start"]), (2, ["start"])]
        assert suffixes(seen) == ["start", "stop"]

    def test_generator_that_is_discarded_unstarted_cancels_its_span(self, decorator, seen):
        decorator(pass_through(generator))(1)

        assert suffixes(seen) == ["start", "exception"]

    def test_span_is_current_in_each_step_but_not_afterward(self, telemetry, decorator):
        variable = ContextVar("variable", default="outside")
        telemetry.attach("set", "a.b.start", lambda *_: variable.set("inside"))

        @decorator
        @pass_through
        def steps():
            while True:
                yield variable.get()

        running = steps()
        assert variable.get() == "outside"
        assert next(running) == Context().run(next, running) == "inside"
        running.close()
        assert variable.get() == "outside"

    def test_generator_that_a_finished_coroutine_has_returned_is_left_alone(self, decorator, seen):
        result = generator(1)

        assert decorator(functools.wraps(coroutine)(lambda: result))() is result
        assert suffixes(seen) == ["start", "stop"]


class TestWrapperThatReturnsATask:
    @staticmethod
    def in_task(function):
        return functools.wraps(function)(lambda *args: asyncio.create_task(function(*args)))

    def test_span_ends_with_the_task(self, decorator, seen, caplog):
        async def main():
            task = decorator(self.in_task(coroutine))(1)
            assert isinstance(task, asyncio.Task)
            assert suffixes(seen) == ["start"]
            assert await task == (1, "x")
            assert suffixes(seen) == ["start", "stop"]

        asyncio.run(main())
        assert caplog.messages == []

    def test_canceled_task_cancels_the_span(self, decorator, seen):
        async def main():
            decorator(self.in_task(coroutine))(1).cancel()

        asyncio.run(main())
        assert seen[1][1]["kind"] == "cancelled"

    def test_exception_fails_the_span_and_asyncio_still_logs_it(self, decorator, seen, caplog):
        async def fail():
            raise LookupError

        async def main():
            await asyncio.wait([decorator(self.in_task(fail))()])

        asyncio.run(main())
        assert isinstance(seen.pop()[1]["reason"], LookupError)
        gc.collect()
        assert "never retrieved" in caplog.text

    def test_cached_task_of_a_closed_loop_ends_the_span_immediately(self, decorator, seen):
        with asyncio.Runner() as runner:
            task = runner.get_loop().create_task(coroutine(1))
            runner.get_loop().run_until_complete(task)

        assert decorator(functools.wraps(coroutine)(lambda: task))() is task
        assert suffixes(seen) == ["start", "stop"]

    def test_function_that_only_starts_a_task_does_not_wait_for_it(self, decorator, seen):
        async def work():
            pass

        async def main():
            task = decorator(lambda: asyncio.create_task(work()))()
            assert suffixes(seen) == ["start", "stop"]
            await task

        asyncio.run(main())


def test_decorator_does_not_warn_if_another_decorator_runs_the_coroutine(
    decorator: Decorator, caplog: pytest.LogCaptureFixture
) -> None:
    blocking = functools.wraps(coroutine)(lambda number: asyncio.run(coroutine(number)))

    assert decorator(blocking)(1) == (1, "x")
    assert caplog.messages == []


def anonymous_pass_through(function: Any) -> Any:
    def wrapper(*args: Any) -> Any:
        return function(*args)

    return wrapper


class TestWrapperThatReturnsACoroutine:
    @pytest.mark.parametrize("wrap", [pass_through, anonymous_pass_through])
    def test_span_ends_with_the_coroutine(self, decorator, seen, caplog, wrap):
        pending = decorator(wrap(coroutine))(1)

        assert inspect.iscoroutine(pending)
        assert pending.__qualname__ == "coroutine"
        assert suffixes(seen) == ["start"]
        assert asyncio.run(pending) == (1, "x")
        assert suffixes(seen) == ["start", "stop"]
        assert caplog.messages == []

    def test_exception_of_the_coroutine_fails_the_span(self, decorator, seen):
        async def fail():
            raise LookupError

        with pytest.raises(LookupError):
            asyncio.run(decorator(pass_through(fail))())

        assert suffixes(seen) == ["start", "exception"]

    def test_exception_of_the_wrapper_fails_the_span(self, decorator, seen):
        with pytest.raises(TypeError):
            decorator(pass_through(coroutine))()

        assert suffixes(seen) == ["start", "exception"]

    def test_coroutine_that_is_closed_unstarted_cancels_its_span(self, decorator, seen):
        decorator(pass_through(coroutine))(1).close()

        assert suffixes(seen) == ["start", "exception"]
        assert seen[1][1]["kind"] == "cancelled"

    def test_coroutine_that_is_closed_in_another_context_ends_its_span(self, telemetry, seen):
        variable = ContextVar("variable")
        telemetry.attach("set", "a.b.start", lambda *_: variable.set(1))
        pending = Context().run(telemetry.traced("a.b")(pass_through(coroutine)), 1)

        Context().run(pending.send, None)
        pending.close()

        assert suffixes(seen) == ["start", "stop"]

    def test_variables_of_the_wrapper_stay_set_for_the_caller(self, decorator, seen):
        user = ContextVar("user")

        @functools.wraps(coroutine)
        def authenticate():
            user.set("ada")
            bind(tenant="acme")
            return coroutine(1)

        async def main():
            with bind():
                await decorator(authenticate)()
                return user.get(), bound()

        assert asyncio.run(main()) == ("ada", {"tenant": "acme"})


def test_function_with_an_unassigned_closure_variable_can_be_decorated(decorator):
    @decorator
    def read():
        return later

    later = 1
    assert read() == 1


class TestGeneratorInOtherContexts:
    @pytest.fixture(autouse=True)
    def variable(self, telemetry):
        """A variable that the span's start sets, as a tracer would."""
        variable = ContextVar("variable", default="outside")
        telemetry.attach("set", "a.b.start", lambda *_: variable.set("inside"))
        return variable

    def test_step_has_the_variables_and_bindings_of_the_span_only(self, decorator, variable):
        own = ContextVar("own", default=None)

        @decorator
        def steps():
            own.set("set")
            with bind(tenant="acme"):
                while True:
                    yield variable.get(), bound(), own.get()

        running = steps()
        Context().run(next, running)
        other = Context()

        assert other.run(next, running) == ("inside", {"tenant": "acme"}, None)
        assert (other.run(variable.get), other.run(bound)) == ("outside", {})
        other.run(running.close)
        assert (other.run(variable.get), other.run(bound)) == ("outside", {})

    def test_step_in_the_first_context_sees_the_bindings_of_its_consumer(self, decorator):
        @decorator
        def steps():
            while True:
                yield bound()

        with contextlib.closing(steps()) as running:
            assert next(running) == {}
            with bind(row=2):
                assert next(running) == {"row": 2}

    def test_values_and_exceptions_are_forwarded(self, decorator, seen):
        @decorator
        def steps():
            try:
                yield (yield)
            except LookupError:
                yield "caught"
            return (yield)

        running = steps()
        Context().run(next, running)
        assert Context().run(running.send, "sent") == "sent"
        assert Context().run(running.throw, LookupError) == "caught"
        Context().run(next, running)
        with pytest.raises(StopIteration, match="result"):
            Context().run(running.send, "result")
        assert suffixes(seen) == ["start", "stop"]

    def test_yielded_value_is_not_kept_alive(self, decorator):
        @decorator
        def steps():
            yield {1}

        with contextlib.closing(steps()) as running:
            reference = weakref.ref(next(running))
            assert reference() is None


def test_generator_with_nothing_to_carry_delegates_directly(decorator, monkeypatch):
    monkeypatch.setattr("heliograph._core.decorators.ever_bound", [])

    with contextlib.closing(decorator(generator)(1)) as running:
        next(running)
        assert running.gi_yieldfrom.gi_code is generator.__code__


def test_async_generator_with_nothing_to_carry_sets_no_variable(decorator, monkeypatch):
    monkeypatch.setattr("heliograph._core.decorators.ever_bound", [])

    @decorator
    async def steps():
        for _ in range(2):
            yield dict(copy_context())

    async def main():
        return dict(copy_context()), [variables async for variables in steps()]

    before, during = Context().run(asyncio.run, main())
    assert during == [before, before]
