# SPDX-License-Identifier: Apache-2.0
"""Span decorators for functions, coroutine functions, generators and async generators."""

from __future__ import annotations

import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import AbstractContextManager
from functools import wraps
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import Any, Final, cast

from heliograph._argument_checks import ASYNC_GENERATOR, COROUTINE, GENERATOR, code_flags
from heliograph._core.generics import F

_MAX_DECORATOR_DEPTH: Final = 16


def _start_untracked(inner: AsyncIterator[Any]) -> Awaitable[Any]:
    """Start an async generator without registering it with the event loop.

    Its wrapper is responsible for closing it. If the loop tracked both generators, it would close
    them concurrently at shutdown, and one of the two `aclose` calls would fail.
    """
    hooks = sys.get_asyncgen_hooks()
    try:
        sys.set_asyncgen_hooks(None, lambda _: None)
        return inner.__anext__()
    finally:
        sys.set_asyncgen_hooks(*hooks)


def _is_marked_as_coroutine_function(function: object) -> bool:
    """Return whether a plain function declares that it returns an awaitable, as Django's views do.

    Marking a function requires `inspect` or `asyncio`, so neither has to be imported to check.
    """
    # Before `inspect.markcoroutinefunction` existed, only asyncio knew about such functions.
    module = sys.modules.get("inspect" if sys.version_info >= (3, 12) else "asyncio")
    is_coroutine_function = getattr(module, "iscoroutinefunction", None)
    return is_coroutine_function is not None and bool(is_coroutine_function(function))


def _wraps_coroutine_or_generator(function: object) -> bool:
    """Return whether `function` is a decorated coroutine or generator function."""
    for _ in range(_MAX_DECORATOR_DEPTH):
        function = getattr(function, "__wrapped__", None)
        if function is not None and code_flags(function) & (
            COROUTINE | GENERATOR | ASYNC_GENERATOR
        ):
            return True
    return False


def _warn_if_deferred(function: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap `function` to log a warning if it returns before the function that it decorates has run.

    This is only known after a call, because a decorator can also run a coroutine to completion.
    """
    has_warned = False

    def call(*args: Any, **kwargs: Any) -> Any:
        nonlocal has_warned
        result = function(*args, **kwargs)
        if not has_warned and _is_deferred(result):
            import logging

            has_warned = True
            logging.getLogger("heliograph").warning(
                "the span of %s ends before the function's body runs, because another decorator "
                "is between them; put the span's decorator directly above the def",
                getattr(function, "__qualname__", function),
            )
        return result

    return call


def _is_deferred(result: object) -> bool:
    if isinstance(result, CoroutineType | GeneratorType | AsyncGeneratorType):
        return True
    return any(hasattr(type(result), name) for name in ("__await__", "__enter__", "__aenter__"))


def decorate(
    function: F,
    span: Callable[[Mapping[str, Any]], AbstractContextManager[object]],
    metadata: Mapping[str, Any],
) -> F:
    """Wrap `function` in a span, preserving whether it is a coroutine function or generator."""
    call: Callable[..., Any] = function
    if isinstance(call, staticmethod | classmethod):
        descriptor: Any = type(call)(decorate(call.__func__, span, metadata))
        return cast("F", descriptor)
    flags = code_flags(function)
    wrapper: Callable[..., Any]
    if flags & COROUTINE or _is_marked_as_coroutine_function(function):

        async def run_coroutine(*args: Any, **kwargs: Any) -> Any:
            with span(metadata):
                return await call(*args, **kwargs)

        wrapper = run_coroutine
    elif flags & GENERATOR:

        def run_generator(*args: Any, **kwargs: Any) -> Any:
            with span(metadata):
                return (yield from call(*args, **kwargs))

        wrapper = run_generator
    elif flags & ASYNC_GENERATOR:

        async def run_async_generator(*args: Any, **kwargs: Any) -> Any:
            # Python has no `async yield from`, so forward `asend`, `athrow` and `aclose` by hand.
            with span(metadata):
                inner = call(*args, **kwargs)
                try:
                    step = _start_untracked(inner)
                    while True:
                        try:
                            value = await step
                        except StopAsyncIteration:
                            return
                        try:
                            sent = yield value
                        except GeneratorExit:
                            raise
                        except BaseException as thrown:  # noqa: BLE001 - forwarded to `inner`
                            step = inner.athrow(thrown)
                        else:
                            step = inner.asend(sent)
                finally:
                    await inner.aclose()

        wrapper = run_async_generator
    else:
        if _wraps_coroutine_or_generator(function):
            call = _warn_if_deferred(function)

        def run(*args: Any, **kwargs: Any) -> Any:
            with span(metadata):
                return call(*args, **kwargs)

        wrapper = run
    return wraps(function)(wrapper)  # type: ignore[return-value]  # same signature as `function`
