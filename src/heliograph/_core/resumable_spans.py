# SPDX-License-Identifier: Apache-2.0
"""Spans around work that resumes after the call, possibly in another context.

A span's start makes it current by setting context variables, such as that of
OpenTelemetry. They are found by comparing the context before and after the start,
and are carried to where the work resumes. The application's variables never are.

Standalone modules contain this file as the body of a function. It must therefore
run on Python 3.10, import only the standard library, and fit in 84 columns. It
can't define type aliases either.
"""

# fmt: off
import contextlib
import contextvars as cv
import sys
import types
import typing as t  # qualified names, which do not shadow a standalone module's
from collections import abc

# A context has no ID, but a token is only accepted in the one that created it.
_probe: t.Final = cv.ContextVar[None]("heliograph_context_probe")


class _SpanVariables:
    """The context variables of one span. Create it just before the span starts."""

    _saved: cv.Context
    _home_token: cv.Token[None]

    def __init__(self) -> None:
        self._before = cv.copy_context()
        self._variables: abc.Sequence[cv.ContextVar[t.Any]] = ()
        self._tokens: list[cv.Token[t.Any]] = []

    def find(self, select: abc.Callable[..., t.Any] = tuple) -> bool:
        """Find the variables to carry, and return whether there are any.

        `select` receives those that the start has set, and may return more.
        """
        before = self._before
        self._variables = select([
            variable
            for variable, value in cv.copy_context().items()
            if variable not in before or before[variable] is not value
        ])
        return bool(self._variables)

    def mark_home(self) -> None:
        """Remember the current context, in which `resume` has nothing to do."""
        _probe.set(None)  # later probes then don't change the context
        self._home_token = _probe.set(None)

    def suspend(self) -> None:
        """Save the variables at the end of a step, and undo `resume`."""
        self._saved = cv.copy_context()
        if self._tokens:
            self.leave()

    def resume(self) -> None:
        """Restore the variables for a step, if it runs in another context."""
        try:
            _probe.reset(self._home_token)
        except ValueError:
            self.enter()
        else:
            self._home_token = _probe.set(None)

    def withdraw(self) -> None:
        """Save the variables, and give them their values from before the span."""
        self._saved = cv.copy_context()
        self._copy_values(self._before)

    def enter(self) -> None:
        """Give the variables their saved values."""
        self._tokens = self._copy_values(self._saved)

    def leave(self) -> None:
        """Undo `enter`, if it was called."""
        while self._tokens:
            token = self._tokens.pop()
            with contextlib.suppress(ValueError):  # the step was closed elsewhere
                token.var.reset(token)

    def _copy_values(self, source: cv.Context) -> list[cv.Token[t.Any]]:
        tokens: list[cv.Token[t.Any]] = []
        for variable in self._variables:
            with contextlib.suppress(LookupError):  # it has no value or default
                tokens.append(variable.set(source.run(variable.get)))
        return tokens


class _PendingSpan:
    """The open span of work that a synchronous wrapper has returned.

    The work enters it when it starts, possibly in another context.
    """

    def __init__(
        self, work: t.Any, span: contextlib.ExitStack, variables: _SpanVariables
    ) -> None:
        self._work = work
        self._span = span
        self._variables = variables
        self._has_started = False
        variables.withdraw()  # the caller may do other work first

    def __enter__(self) -> None:
        self._has_started = True
        self._variables.enter()

    def __exit__(self, _: object, error: BaseException | None, __: object) -> None:
        try:
            if error is None:
                self._span.close()
            else:
                self._span.__exit__(type(error), error, error.__traceback__)
        finally:
            self._variables.leave()

    async def run_coroutine(self) -> t.Any:
        with self:
            return await self._work

    def end_with_task(self, task: t.Any) -> None:
        # `task.exception()` would keep asyncio from logging an unhandled exception.
        error = getattr(task, "_exception", None)
        self._end(_create_cancellation() if task.cancelled() else error)

    def _end(self, error: BaseException | None) -> None:
        self.__enter__()
        self.__exit__(None, error, None)

    def __del__(self) -> None:
        # Work that is closed or canceled before it starts runs none of its code.
        if not self._has_started:
            if self._work.__class__ is types.CoroutineType:
                self._work.close()
            self._end(_create_cancellation())


def _create_cancellation() -> BaseException:
    kind = getattr(sys.modules.get("asyncio"), "CancelledError", RuntimeError)
    return kind("the work never finished")


def extends_span(call: abc.Callable[..., t.Any], result: t.Any) -> bool:
    """Return whether a wrapper's result is work that the span can follow."""
    if type(result) is types.CoroutineType:
        return True
    if not hasattr(call, "__wrapped__"):
        return False
    if type(result) not in {types.GeneratorType, types.AsyncGeneratorType}:
        return isinstance(result, getattr(sys.modules.get("asyncio"), "Future", ()))
    import inspect  # slow to import

    if type(result) is types.AsyncGeneratorType:
        return inspect.isasyncgenfunction(inspect.unwrap(call))
    # The replacement for a started or awaitable generator would be neither.
    return (
        inspect.isgeneratorfunction(inspect.unwrap(call))
        and inspect.getgeneratorstate(result) == inspect.GEN_CREATED
        and not inspect.isawaitable(result)
    )


def wrap_deferring_wrapper(
    call: abc.Callable[..., t.Any],
    open_span: abc.Callable[[], t.Any],
    select: abc.Callable[..., t.Any] = tuple,
) -> abc.Callable[..., t.Any]:
    """Wrap a synchronous function, whose result may extend the span."""

    def run_wrapper(*args: t.Any, **kwargs: t.Any) -> t.Any:
        variables = _SpanVariables()
        with contextlib.ExitStack() as stack:
            stack.enter_context(open_span())
            variables.find()
            work = call(*args, **kwargs)
            if not extends_span(call, work):
                return work
            pending = _PendingSpan(work, stack.pop_all(), variables)
        kind = work.__class__
        extended: t.Any
        if kind is types.CoroutineType:
            extended = pending.run_coroutine()
        elif kind is types.GeneratorType:
            extended = wrap_generator(lambda: work, lambda: pending, select)()
        elif kind is types.AsyncGeneratorType:
            extended = wrap_async_generator(lambda: work, lambda: pending, select)()
        else:  # a task must remain a task
            if work.done():  # its loop may be closed
                pending.end_with_task(work)
            else:
                work.add_done_callback(pending.end_with_task)
            return work
        extended.__name__ = work.__name__
        extended.__qualname__ = work.__qualname__
        return extended

    return run_wrapper


def wrap_generator(
    call: abc.Callable[..., abc.Generator[t.Any, t.Any, t.Any]],
    open_span: abc.Callable[[], t.Any],
    select: abc.Callable[..., t.Any] = tuple,
) -> abc.Callable[..., t.Any]:
    """Wrap a generator function in a span that follows its steps."""

    def run_generator(
        *args: t.Any, **kwargs: t.Any
    ) -> abc.Generator[t.Any, t.Any, t.Any]:
        variables = _SpanVariables()
        try:
            with open_span():
                if not variables.find(select):  # faster, and nothing is lost
                    return (yield from call(*args, **kwargs))
                variables.mark_home()
                return (yield from _follow_steps(call(*args, **kwargs), variables))
        finally:
            variables.leave()

    return run_generator


def _follow_steps(
    inner: t.Any, variables: _SpanVariables
) -> abc.Generator[t.Any, t.Any, t.Any]:
    """Delegate to a generator like `yield from`, and suspend between its steps."""
    advance = inner.send
    # Unlike a variable, the list hands a value over without keeping it alive.
    passed: list[t.Any] = [None]
    while True:
        try:
            passed.append(advance(passed.pop()))
        except StopIteration as stop:
            return stop.value
        variables.suspend()
        try:
            passed.append((yield passed.pop()))
            advance = inner.send
        except GeneratorExit:
            variables.resume()
            inner.close()
            raise
        except BaseException as thrown:  # noqa: BLE001 - forwarded to `inner`
            passed.append(thrown)
            advance = inner.throw
        variables.resume()


def wrap_async_generator(
    call: abc.Callable[..., t.Any],
    open_span: abc.Callable[[], t.Any],
    select: abc.Callable[..., t.Any] = tuple,
) -> abc.Callable[..., t.Any]:
    """Wrap an async generator function in a span that follows its steps."""

    async def run_async_generator(
        *args: t.Any, **kwargs: t.Any
    ) -> abc.AsyncGenerator[t.Any, t.Any]:
        # Python has no `async yield from`, so forward each method by hand.
        variables = _SpanVariables()
        try:
            with open_span():
                is_carried = variables.find(select)
                if is_carried:
                    variables.mark_home()
                inner = call(*args, **kwargs)
                try:
                    step = _start_untracked(inner)
                    while True:
                        try:
                            value = await step
                        except StopAsyncIteration:
                            return
                        if is_carried:
                            variables.suspend()
                        try:
                            sent = yield value
                        except GeneratorExit:
                            raise
                        except BaseException as thrown:  # noqa: BLE001 - forwarded
                            step = inner.athrow(thrown)
                        else:
                            step = inner.asend(sent)
                        finally:
                            if is_carried:
                                variables.resume()
                finally:
                    await inner.aclose()
        finally:
            variables.leave()

    return run_async_generator


def _start_untracked(inner: abc.AsyncIterator[t.Any]) -> abc.Awaitable[t.Any]:
    """Start an async generator without registering it with the event loop.

    Its wrapper is responsible for closing it. If the loop tracked both, it would
    close them concurrently at shutdown, and one of the `aclose` calls would fail.
    """
    hooks = sys.get_asyncgen_hooks()
    try:
        sys.set_asyncgen_hooks(None, lambda _: None)
        return inner.__anext__()
    finally:
        sys.set_asyncgen_hooks(*hooks)
