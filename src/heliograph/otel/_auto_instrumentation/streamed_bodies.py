# SPDX-License-Identifier: Apache-2.0
"""Keep a request's span and bound fields current while the server iterates over its body.

The instrumentations of Flask and Django end the span when the view returns. The work of producing
the body would then be missing from the span, and its queries would start new traces.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, Final, Self

from opentelemetry.context import attach, detach, get_current
from opentelemetry.trace import StatusCode, set_span_in_context

from heliograph._core.context import SavedBindings, Scope
from heliograph.otel._recording.exceptions import message_of

_EXHAUSTED: Final = (StopIteration, StopAsyncIteration)


class _Body:
    """Wraps a body, and ends its request's span when it is exhausted, fails or is closed.

    Only the span and the bound fields are restored for each chunk. Restoring the whole context
    would also revive the framework's own variables, such as `flask.request`.

    Args:
        span: The request's span, which the instrumentation hasn't ended yet.
        chunks: The body's iterator.
        close: Releases the body's resources.
    """

    _is_end_pending = False
    """Whether the instrumentation is done with the span, and has left ending it to this object."""

    def __init__(self, span: Any, chunks: Any, close: Callable[[], object]) -> None:
        self._span = span
        self._chunks = chunks
        self._close = close
        self._context = set_span_in_context(span)
        self._bindings = SavedBindings()
        span.end = self._defer_end

    def _defer_end(self, *_: object, **__: object) -> None:
        del self._span.end
        self._is_end_pending = True
        request = getattr(self._span, "request", None)
        if request is not None and not request.is_held:
            request.leave()

    @contextmanager
    def _in_request(self, *, is_last: bool = False) -> Generator[None]:
        """Run a step of the body in its request, and end the span if the body is finished."""
        # Unless its end is pending, the span has either ended or is still current, because older
        # versions of Flask delay the teardown of `stream_with_context` until the last step.
        resumes = self._is_end_pending
        if resumes:
            token = attach(self._context)
            self._bindings.swap()
        try:
            yield
        except BaseException as failure:
            is_last = True
            # A cancellation is not an `Exception`, so a disconnect doesn't fail the span.
            if resumes and isinstance(failure, Exception) and not isinstance(failure, _EXHAUSTED):
                self._span.record_exception(failure, escaped=True)
                description = f"{type(failure).__name__}: {message_of(failure)}"
                self._span.set_status(StatusCode.ERROR, description)
            raise
        finally:
            if is_last:
                self._end_span()
            if resumes:
                self._context = get_current()  # the body may keep a span open across chunks
                self._bindings.swap()
                detach(token)

    def _end_span(self) -> None:
        vars(self._span).pop("end", None)
        if self._is_end_pending:
            self._is_end_pending = False
            self._span.end()

    def close(self) -> None:
        """Close the body. Servers call this even if the client has disconnected."""
        with self._in_request(is_last=True):
            self._close()

    def __del__(self, is_finalizing: Callable[[], bool] = sys.is_finalizing) -> None:
        # Django discards a response without closing it if the client disconnects during the view.
        # At exit, the final export is over, and the module's globals may have been cleared.
        if self._is_end_pending and not is_finalizing():
            self.close()


class SyncBody(_Body):
    """A streamed body that is an iterator."""

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Any:
        with self._in_request():
            return next(self._chunks)


class AsyncBody(_Body):
    """A streamed body that is an asynchronous iterator."""

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Any:
        with self._in_request():
            return await anext(self._chunks)


class ScopedBody:
    """Takes over a request's scope, resumes it for each chunk, and ends it when it is closed."""

    def __init__(self, scope: Scope, chunks: Iterator[Any], close: Callable[[], object]) -> None:
        self._scope = scope
        self._chunks = chunks
        self._close = close
        self._bindings = SavedBindings()
        scope.leave()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Any:
        self._bindings.swap()
        try:
            return next(self._chunks)
        finally:
            self._bindings.swap()

    def close(self) -> None:
        """Close the body. Servers call this even if the client has disconnected."""
        self._bindings.swap()
        try:
            self._close()
        finally:
            self._scope.end()
            self._bindings.swap()


def wrap_django_body(response: Any, wrap: Callable[[Any, Callable[[], None]], object]) -> bool:
    """Replace a streamed response's body with `wrap(chunks, close)`, and return whether it was."""
    if getattr(response, "file_to_stream", None) is not None:
        return False  # wrapping a file would disable sendfile
    # The public `streaming_content` refers to the response. That cycle would keep a discarded
    # response, and thus its span, open until the next garbage collection.
    body = wrap(response._iterator, partial(_close_all, response._resource_closers))
    response._resource_closers = []
    response.streaming_content = body  # Django registers its `close`
    return True


def _close_all(closers: Iterable[Callable[[], object]]) -> None:
    for close in closers:
        with suppress(Exception):  # as Django does
            close()
