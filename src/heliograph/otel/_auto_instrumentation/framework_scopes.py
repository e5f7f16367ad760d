# SPDX-License-Identifier: Apache-2.0
"""Give each request and task of a framework a binding scope, whether or not it has a span.

The frameworks themselves are patched, because an instrumentation may be missing or disabled, may
exclude a URL, or may only have a no-op tracer. A request's span opens another scope in this one.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from contextvars import ContextVar
from functools import partial, wraps
from typing import Any, Final

from opentelemetry.context import attach, detach, get_current

from heliograph._core.context import (
    Overrides,
    SavedBindings,
    Scope,
    current_scopes,
    leave_answered_scopes,
    next_serial,
)
from heliograph._util.import_hooks import ImportHook
from heliograph._util.libraries import in_anyio_worker_thread
from heliograph.otel._auto_instrumentation.http_middleware import join_bindings
from heliograph.otel._auto_instrumentation.streamed_bodies import ScopedBody, wrap_django_body
from heliograph.otel._process.hooks import guarded, hook, is_enabled
from heliograph.otel._recording.handled_request import HandledRequest, find_innermost_request

_CONNECTION_TYPES: Final = ("http", "websocket")  # unlike "lifespan", which lasts for all users
_RESPONSE_END_TYPES: Final = (
    "http.response.body",
    "http.response.pathsend",
    "http.response.zerocopysend",
)
_TEST_SCOPE_KEY: Final = "heliograph_scope"
"""The attribute of a Flask test context that holds its scope, or None until it is entered."""

_patched: Final[set[tuple[object, str]]] = set()
_unclosed_response: Final = ContextVar[tuple[object, SavedBindings] | None](
    "heliograph_unclosed_response", default=None
)
"""Django's latest response and the bindings of its request, until the server closes it."""


class _FrameworkScope(Scope):
    """The scope of a request or task. The span that encloses it, if any, receives its fields.

    Attributes:
        connection: The request's ASGI scope or WSGI environment, until the scope ends.
    """

    __slots__ = ("_enclosing", "_held", "connection")

    def __init__(self, connection: Any = None) -> None:
        super().__init__()
        self.connection = connection
        self._held: list[HandledRequest] = []
        outer = (scope for scope in current_scopes()[1:] if not scope.is_dispatched())
        self._enclosing = next(outer, None)

    def hold(self, request: HandledRequest) -> None:
        """Let the fields of a span in this scope last until this scope ends."""
        request.is_held = True
        self._held.append(request)

    def end(self) -> None:
        """Leave the scope, along with any block or span that the application has left open."""
        self.connection = None
        for request in self._held:
            request.release()
        self.has_ended = True
        self.leave()

    def on_bind(self, current: Mapping[str, Any], new: Mapping[str, Any]) -> Overrides | None:
        if self._enclosing is None:
            return None
        return self._enclosing.on_bind(current, new)

    def on_override_start(self, overrides: Overrides) -> None:
        if self._enclosing is not None:
            self._enclosing.on_override_start(overrides)

    def on_override_end(self, overrides: Overrides) -> None:
        if self._enclosing is not None:
            self._enclosing.on_override_end(overrides)

    def shares_bindings(self) -> bool:
        return not self.has_ended and in_anyio_worker_thread()


def _find_innermost[Kind: Scope](kind: type[Kind]) -> Kind | None:
    for scope in current_scopes():
        if isinstance(scope, kind):
            return scope
    return None


def hold_request_span(connection: object) -> None:
    """Keep the fields of a request's new span for the hooks that run after that span has ended."""
    match current_scopes():
        case [HandledRequest() as request, _FrameworkScope() as scope, *_]:
            if scope.connection is connection:
                scope.hold(request)


# -- ASGI ------------------------------------------------------------------------------------------


class _AsgiCall(_FrameworkScope):
    """The scope of a call to an ASGI application, which includes its background tasks.

    Attributes:
        is_in_wsgi: Whether the request has been passed on to a mounted WSGI application.
        server_context: The OpenTelemetry context in which the application was called.
    """

    __slots__ = ("is_in_wsgi", "response_serial", "server_context")

    def __init__(self, connection: object) -> None:
        super().__init__(connection)
        self.is_in_wsgi = False
        self.server_context = get_current()
        self.response_serial = None

    def on_response_end(self) -> None:
        """Let the request's fields outlast its span, which is about to end."""
        if self.response_serial is not None:
            return
        self.response_serial = next_serial()
        for scope in current_scopes():
            if isinstance(scope, HandledRequest) and scope.serial > self.serial:
                self.hold(scope)

    def end(self) -> None:
        if self.response_serial is None:
            self.response_serial = next_serial()
        super().end()


def _enter_mount() -> None:
    """Make the span of a mounted application continue the current request."""
    if (traced := find_innermost_request()) is not None:
        traced.is_in_mount = True


def _scope_asgi(call: Callable[..., Awaitable[None]]) -> Callable[..., Awaitable[None]]:
    async def call_in_scope(self: Any, scope: Any, receive: Any, send: Any) -> None:
        outer = _find_innermost(_AsgiCall)
        is_nested = outer is not None and outer.connection is scope
        if is_nested:
            _enter_mount()
        if is_nested or scope["type"] not in _CONNECTION_TYPES:
            await call(self, scope, receive, send)
            return
        # When asyncio resumes reading from a socket, as it does during an upload, the connection
        # adopts the request's context (python/cpython#140947). Later requests on that connection
        # inherit it, even while the background tasks are still running.
        previous = None if outer is None else leave_answered_scopes()
        token = attach(previous.server_context) if isinstance(previous, _AsgiCall) else None
        request = _AsgiCall(scope)

        async def send_in_scope(message: Any) -> None:
            if message.get("type") in _RESPONSE_END_TYPES and not message.get("more_body"):
                request.on_response_end()
            await send(message)

        try:
            await call(self, scope, receive, send_in_scope)
        finally:
            request.end()
            if token is not None:
                detach(token)

    return call_in_scope


def _scope_django_client(call: Callable[..., Awaitable[Any]]) -> Callable[..., Awaitable[Any]]:
    async def call_in_scope(self: Any, scope: Any) -> Any:
        request = _FrameworkScope(scope)
        try:
            return await call(self, scope)
        finally:
            request.end()

    return call_in_scope


# -- WSGI ------------------------------------------------------------------------------------------


def _enter_wsgi_mount() -> bool:
    """Return whether a WSGI call continues the current ASGI request, which has a scope already."""
    outer = _find_innermost(_AsgiCall)
    if outer is None or outer.connection is None or outer.is_in_wsgi:
        return False
    # Starlette's router stores the mount's adapter, such as `WSGIMiddleware` or `WsgiToAsgi`.
    outer.is_in_wsgi = type(outer.connection.get("endpoint")).__name__.lower().startswith("wsgi")
    if outer.is_in_wsgi:
        _enter_mount()
    return outer.is_in_wsgi


def _scope_flask(call: Callable[..., Any]) -> Callable[..., Any]:
    from werkzeug.wsgi import ClosingIterator

    def call_in_scope(self: Any, environ: Any, start_response: Any) -> Any:
        if _enter_wsgi_mount():
            return call(self, environ, start_response)
        request = _FrameworkScope(environ)
        try:
            body = call(self, environ, start_response)
        except BaseException:
            request.end()
            raise
        if isinstance(body, ClosingIterator):  # wrapping a file would disable sendfile
            return ScopedBody(request, body, body.close)
        request.end()
        return body

    return call_in_scope


def _scope_flask_tests(create: Callable[..., Any]) -> Callable[..., Any]:
    """Give `with app.test_request_context():` a scope.

    A context that is only pushed gets none, because workers keep one for all of their jobs.
    """

    def create_with_scope(*args: Any, **options: Any) -> Any:
        context = create(*args, **options)
        with guarded("Binding fields in Flask's test contexts"):
            _patch(type(context), "__exit__", _end_test_scope)
            _patch(type(context), "__enter__", _start_test_scope)
            vars(context)[_TEST_SCOPE_KEY] = None
        return context

    return create_with_scope


def _start_test_scope(enter: Callable[[Any], Any]) -> Callable[[Any], Any]:
    def enter_and_start(self: Any) -> Any:
        entered = enter(self)
        if _TEST_SCOPE_KEY in vars(self) and vars(self)[_TEST_SCOPE_KEY] is None:
            vars(self)[_TEST_SCOPE_KEY] = _FrameworkScope(self.request.environ)
        return entered

    return enter_and_start


def _end_test_scope(exit_context: Callable[..., Any]) -> Callable[..., Any]:
    def exit_and_end(self: Any, *exc_info: Any) -> Any:
        try:
            return exit_context(self, *exc_info)
        finally:
            if (scope := vars(self).pop(_TEST_SCOPE_KEY, None)) is not None:
                scope.end()

    return exit_and_end


def _scope_django(get_response: Callable[..., Any]) -> Callable[..., Any]:
    def get_response_in_scope(self: Any, request: Any) -> Any:
        if _enter_wsgi_mount():
            return get_response(self, request)
        scope = _FrameworkScope(getattr(request, "environ", None))
        is_streamed = False
        try:
            response = get_response(self, request)
            _unclosed_response.set((response, SavedBindings()))
            if response.streaming and not getattr(response, "is_async", False):
                with guarded("Binding fields in Django's streamed responses"):
                    is_streamed = wrap_django_body(response, partial(ScopedBody, scope))
            return response
        finally:
            if not is_streamed:
                scope.end()

    return get_response_in_scope


def _scope_django_close(close: Callable[[Any], None]) -> Callable[[Any], None]:
    """Restore a request's fields for the receivers of `request_finished`."""

    def close_with_bindings(self: Any) -> None:
        response, bindings = _unclosed_response.get() or (None, None)
        if bindings is None or response is not self:
            close(self)
            return
        _unclosed_response.set(None)
        bindings.swap()
        try:
            close(self)
        finally:
            bindings.swap()

    return close_with_bindings


# -- Celery ----------------------------------------------------------------------------------------


class _TaskScope(_FrameworkScope):
    """The scope of a Celery task."""

    __slots__ = ()


def _start_task_scope(send_prerun: Callable[..., Any]) -> Callable[..., Any]:
    def start_and_send(*args: Any, **options: Any) -> Any:
        _TaskScope()
        return send_prerun(*args, **options)

    return start_and_send


def _end_task_scope(send_postrun: Callable[..., Any]) -> Callable[..., Any]:
    def send_and_end(*args: Any, **options: Any) -> Any:
        try:
            return send_postrun(*args, **options)
        finally:
            if (task := _find_innermost(_TaskScope)) is not None:
                task.end()

    return send_and_end


@hook("request_boundaries")
def _scope_celery(tracing: Any) -> None:
    """Wrap the sending of the task signals, so that the scope covers all of their receivers."""
    _patch(tracing, "send_postrun", _end_task_scope)
    _patch(tracing, "send_prerun", _start_task_scope)
    for signal in tracing.signals.task_postrun, tracing.signals.task_prerun:
        signal.connect(_ignore_signal, weak=False)  # a signal without receivers isn't sent


def _ignore_signal(**_: object) -> None:
    pass


# -- Installation ----------------------------------------------------------------------------------


def _patch(owner: object, name: str, wrap: Callable[[Any], Any]) -> None:
    if (owner, name) not in _patched:
        original = getattr(owner, name)
        setattr(owner, name, wraps(original)(wrap(original)))
        _patched.add((owner, name))


@hook("request_boundaries")
def _patch_method(class_name: str, name: str, wrap: Callable[[Any], Any], module: Any) -> None:
    _patch(getattr(module, class_name), name, wrap)


def _patch_asgi(class_name: str) -> Callable[[Any], None]:
    return partial(_patch_method, class_name, "__call__", _scope_asgi)


def _patch_flask(module: Any) -> None:
    _patch_method("Flask", "__call__", _scope_flask, module)
    _patch_method("Flask", "test_request_context", _scope_flask_tests, module)


_import_hook: Final = ImportHook(
    {
        "celery.app.trace": _scope_celery,
        "django.core.handlers.asgi": _patch_asgi("ASGIHandler"),
        "django.core.handlers.base": partial(
            _patch_method, "BaseHandler", "get_response", _scope_django
        ),
        "django.http.response": partial(
            _patch_method, "HttpResponseBase", "close", _scope_django_close
        ),
        "django.test.client": partial(
            _patch_method, "AsyncClientHandler", "__call__", _scope_django_client
        ),
        "fastapi.applications": _patch_asgi("FastAPI"),
        "flask.app": _patch_flask,
        "opentelemetry.instrumentation.asgi": _patch_asgi("OpenTelemetryMiddleware"),
        "starlette.applications": _patch_asgi("Starlette"),
        "starlette.middleware.base": partial(
            _patch_method, "BaseHTTPMiddleware", "__call__", join_bindings
        ),
    }
)


def scope_frameworks() -> None:
    """Patch the frameworks that are imported, and the others once they are."""
    if not (is_enabled("instrumentations") and is_enabled("request_boundaries")):
        return
    if is_enabled("import_hook"):
        _import_hook.install()
    _import_hook.notify_imported()
