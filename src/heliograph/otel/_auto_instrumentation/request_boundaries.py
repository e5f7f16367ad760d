# SPDX-License-Identifier: Apache-2.0
"""Make the spans of web instrumentations start and end with their requests.

A request's span starts before the framework's first hook, and ends when the body is closed or the
client disconnects.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial, wraps
from inspect import iscoroutinefunction
from typing import Any, Final
lazy from asyncio import CancelledError

from opentelemetry.trace import INVALID_SPAN

from heliograph.otel._auto_instrumentation.framework_scopes import hold_request_span
from heliograph.otel._auto_instrumentation.streamed_bodies import (
    AsyncBody,
    SyncBody,
    wrap_django_body,
)
from heliograph.otel._process.hooks import guarded, hook

_CLIENT_CLOSED_REQUEST: Final = 499
"""nginx's status code for a client that disconnects before the response."""
_STREAMING_FEATURE: Final = "Tracing streamed responses"

_patched_classes: Final[set[type]] = set()


@hook("request_boundaries")
def cover_flask_requests(application: Any) -> None:
    """Extend the spans of an instrumented application over all its hooks and streamed bodies.

    The instrumentation starts a span in a `before_request` hook, which is never reached if an
    earlier hook responds or raises, or if the session can't be opened.
    """
    import flask
    from opentelemetry.instrumentation.flask import _ENVIRON_SPAN_KEY
    from werkzeug.wsgi import ClosingIterator

    start_span, end_span = application._before_request, application._teardown_request
    before = application.before_request_funcs[None]
    teardown = application.teardown_request_funcs[None]

    def start_span_once(*_: object, **__: object) -> None:
        # `uninstrument_app` removes this function from the hooks, but not from the signals.
        if _ENVIRON_SPAN_KEY not in flask.request.environ and start_span_once in before:
            start_span()
            hold_request_span(flask.request.environ)

    def trace_body(_sender: object, response: Any, **_: object) -> None:
        body = response.response
        # Wrapping a file would disable sendfile. Werkzeug's error pages only look like streams.
        if not response.is_streamed or response.direct_passthrough:
            return
        if isinstance(body, ClosingIterator) and response.content_length is not None:
            return
        if _is_traced(span := flask.request.environ.get(_ENVIRON_SPAN_KEY)):
            with guarded(_STREAMING_FEATURE):
                response.response = SyncBody(span, iter(body), getattr(body, "close", lambda: None))

    position = before.index(start_span)
    flask.request_started.connect(start_span_once, application)
    flask.got_request_exception.connect(start_span_once, application)
    flask.request_finished.connect(trace_body, application)
    application.extensions["heliograph"] = trace_body  # signals only keep weak references
    before[position] = application._before_request = start_span_once
    teardown.insert(0, teardown.pop(teardown.index(end_span)))  # Flask calls these in reverse


@hook("request_boundaries")
def cover_django_requests() -> None:
    """Make Django's spans cover disconnects, errors in middleware and streamed bodies."""
    from django.core.signals import got_request_exception  # type: ignore[import-untyped] # no stubs
    from django.http import HttpResponse  # type: ignore[import-untyped] # no stubs
    from opentelemetry.instrumentation.django.middleware import otel_middleware

    [middleware] = filter(_is_django_middleware, vars(otel_middleware).values())
    if middleware in _patched_classes:
        return
    _patched_classes.add(middleware)
    try:
        span_key = middleware._environ_span_key
        exception_key = middleware._environ_exception_key
    except AttributeError:
        # Redacting a path depends on its route, which can be recorded without any private name.
        _wrap_get_response(middleware, _respond_with_route)
        raise
    end_request = middleware.process_response

    def remember_exception(request: Any = None, **_: object) -> None:
        # The instrumentation only sees the exceptions of views.
        if span_key in getattr(request, "META", ()) and (failure := sys.exception()) is not None:
            request.META[exception_key] = failure

    def respond(self: Any, get_response: Callable[[Any], Any], request: Any) -> Any:
        span = request.META.get(span_key)
        if span is None:  # an excluded URL
            return get_response(request)
        hold_request_span(getattr(request, "scope", request.META))
        try:
            response = get_response(request)
        except BaseException as failure:
            # The instrumentation needs a response to end the span and to update its metrics.
            status = _CLIENT_CLOSED_REQUEST if isinstance(failure, CancelledError) else 500
            with guarded("Ending the spans of aborted Django requests"):
                if isinstance(failure, SystemExit):  # gunicorn raises it when a worker times out
                    span.record_exception(failure)
                _record_django_route(self, request)
                end_request(self, request, HttpResponse(status=status))
            raise
        _record_django_route(self, request)
        if response.streaming and _is_traced(span):
            with guarded(_STREAMING_FEATURE):
                body_class = AsyncBody if getattr(response, "is_async", False) else SyncBody
                wrap_django_body(response, partial(body_class, span))
        return response

    _wrap_get_response(middleware, respond)
    got_request_exception.connect(remember_exception, weak=False)


def _is_django_middleware(member: object) -> bool:
    return isinstance(member, type) and hasattr(member, "process_view")


def _wrap_get_response(middleware: Any, respond: Callable[..., Any]) -> None:
    """Make a middleware class call `respond(self, get_response, request)` for each request."""
    original_init = middleware.__init__

    @wraps(original_init)
    def init_and_wrap(self: Any, get_response: Callable[[Any], Any]) -> None:
        if not iscoroutinefunction(get_response):  # so far, the middleware is always synchronous
            get_response = partial(respond, self, get_response)
        original_init(self, get_response)

    middleware.__init__ = init_and_wrap


def _respond_with_route(middleware: Any, get_response: Callable[[Any], Any], request: Any) -> Any:
    try:
        return get_response(request)
    finally:
        _record_django_route(middleware, request)


def _record_django_route(middleware: Any, request: Any) -> None:
    """Add the route to the span and metrics of a request that didn't reach its view.

    The instrumentation only does so just before the view, but redacting the path depends on it.
    """
    if request.resolver_match is not None:
        return
    from django.urls import Resolver404, resolve  # type: ignore[import-untyped] # no stubs

    with guarded("Finding the routes of Django requests"), suppress(Resolver404):
        request.resolver_match = resolve(request.path_info, getattr(request, "urlconf", None))
        middleware.process_view(request, request.resolver_match.func)
    request.resolver_match = None  # outer middleware may check whether a view was reached


def _is_traced(span: Any) -> bool:
    """Return whether a request has its own span. A no-op tracer's may be shared by all requests."""
    return span is not None and span is not INVALID_SPAN
