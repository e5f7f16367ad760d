# SPDX-License-Identifier: Apache-2.0
"""Spans around functions of every kind; imported when the first one is decorated."""

from __future__ import annotations

import sys
from functools import wraps
from typing import TYPE_CHECKING, Any, TypeVar

from heliograph._core.validation import ASYNC_GENERATOR, COROUTINE, GENERATOR, code_flags

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
    from contextlib import AbstractContextManager

_F = TypeVar("_F", bound="Callable[..., Any]")


def _first_step(inner: AsyncIterator[Any]) -> Awaitable[Any]:
    """Begin a generator that its wrapper alone closes.

    An event loop that knew both would close both at once, and one of them would fail.
    """
    hooks = sys.get_asyncgen_hooks()
    try:
        sys.set_asyncgen_hooks(None, lambda _: None)
        return inner.__anext__()
    finally:
        sys.set_asyncgen_hooks(*hooks)


def decorate(
    function: _F,
    span: Callable[[Mapping[str, Any]], AbstractContextManager[object]],
    metadata: Mapping[str, Any],
) -> _F:
    """Return a function that does the same within a span, whatever kind of function it is."""
    # Annotated loosely: wraps gives each wrapper the signature of what it wraps.
    call: Callable[..., Any] = function
    flags = code_flags(function)
    wrapper: Callable[..., Any]
    if flags & COROUTINE:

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
            # Python has no `async yield from`: forward values, exceptions and the close one by one.
            with span(metadata):
                inner = call(*args, **kwargs)
                try:
                    step = _first_step(inner)
                    while True:
                        try:
                            value = await step
                        except StopAsyncIteration:
                            return
                        try:
                            sent = yield value
                        except GeneratorExit:
                            raise
                        except BaseException as thrown:  # noqa: BLE001 - whatever it is, the inner one decides
                            step = inner.athrow(thrown)
                        else:
                            step = inner.asend(sent)
                finally:
                    await inner.aclose()

        wrapper = run_async_generator
    else:

        def run(*args: Any, **kwargs: Any) -> Any:
            with span(metadata):
                return call(*args, **kwargs)

        wrapper = run
    return wraps(call)(wrapper)  # type: ignore[return-value]  # it has the signature of _F
