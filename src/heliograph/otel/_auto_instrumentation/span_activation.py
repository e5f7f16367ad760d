# SPDX-License-Identifier: Apache-2.0
"""The context manager behind `start_as_current_span`.

The SDK's consists of two nested generators, which cost more than an unsampled span itself. This one
only handles a block that succeeds. Exceptions and decorated functions are left to the SDK, so that
they are recorded exactly as its installed version would record them.
"""

from __future__ import annotations

from contextvars import Token
from types import TracebackType
from typing import Any, NamedTuple

from opentelemetry.context import Context, attach, detach
from opentelemetry.sdk.trace import Tracer
from opentelemetry.trace import Span

from heliograph.otel._recording.current_span import CURRENT_CONTEXT, CURRENT_SPAN


class _StartedSpan(NamedTuple):
    """A stand-in for a tracer, which hands the SDK a span that has already started."""

    span: Span

    def start_span(self, *_args: Any, **_options: Any) -> Span:
        return self.span


class SpanActivation:
    """Starts a span on entry, and makes it current until the block exits.

    Args:
        tracer: Starts the span.
        arguments: The positional arguments of `start_span`.
        end_on_exit: Whether to end the span when the block exits.
    """

    __slots__ = ("__weakref__", "_arguments", "_end_on_exit", "_span", "_token", "_tracer")

    def __init__(self, tracer: Tracer, arguments: tuple[Any, ...], end_on_exit: bool) -> None:
        self._tracer = tracer
        self._arguments = arguments
        self._end_on_exit = end_on_exit
        self._token: Token[Context] | None = None

    def __call__(self, function: Any) -> Any:
        return self._sdk_manager(self._tracer)(function)

    def __enter__(self) -> Span:
        self._span = span = self._tracer.start_span(*self._arguments)
        self._token = attach(Context({**CURRENT_CONTEXT.get(), CURRENT_SPAN: span}))
        return span

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        token = self._token
        if token is None:
            return
        self._token = None
        detach(token)
        if exc_type is not None:
            manager = self._sdk_manager(_StartedSpan(self._span))
            manager.__enter__()
            manager.__exit__(exc_type, exc, traceback)
        elif self._end_on_exit:
            self._span.end()

    def __del__(self) -> None:
        # The SDK's generators also end a span whose block was entered and then abandoned.
        if self._token is not None:
            self.__exit__(None, None, None)

    def _sdk_manager(self, tracer: Any) -> Any:
        manager: Any = Tracer.start_as_current_span
        return manager(tracer, *self._arguments, self._end_on_exit)
