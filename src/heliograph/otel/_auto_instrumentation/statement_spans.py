# SPDX-License-Identifier: Apache-2.0
"""Deduplicate database spans when both an ORM, such as SQLAlchemy, and its driver are instrumented.

While the ORM's span is open, the driver gets a non-recording span with the same context. The
driver's logs are thus correlated with the ORM's span, and the statement is sampled and
exported once. Statements that the application sends directly to the driver keep the driver's span.

SQLAlchemy's "connect" span for each checkout from the pool is only created if the checkout fails.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextvars import ContextVar
from typing import Any, Final

from opentelemetry.context import Context, attach, detach
from opentelemetry.trace import (
    NonRecordingSpan,
    Span,
    SpanContext,
    SpanKind,
    StatusCode,
    get_current_span,
)

from heliograph._core.spans import now
from heliograph.otel._auto_instrumentation.api_spans import ApiTracer, UnsampledApiSpan
from heliograph.otel._recording.current_span import CURRENT_CONTEXT, CURRENT_SPAN
from heliograph.otel._recording.exceptions import message_of

# SQLAlchemy never makes its span current. Asynchronous drivers run in the same context.
_statement: ContextVar[Span | None] = ContextVar("heliograph_statement", default=None)


def _open_statement() -> Span | None:
    """Return the ORM's span if it is still open, even if it is not sampled."""
    span = _statement.get()
    if span is None:
        return None
    is_open = not span.has_ended if type(span) is UnsampledApiSpan else span.is_recording()
    return span if is_open else None


class _OrmTracer(ApiTracer):
    """The tracer for ORMs, which remembers the open statement span."""

    def start_span(self, *args: Any, **options: Any) -> Span:
        span = super().start_span(*args, **options)
        _statement.set(span)
        return span


class _SqlAlchemyTracer(_OrmTracer):
    def start_as_current_span(self, name: str, *args: Any, **options: Any) -> Any:
        processor: Any = self.span_processor
        if name == "connect" and not args and not processor.transport_spans:
            return _Checkout(self, options.get("kind", SpanKind.INTERNAL))
        return super().start_as_current_span(name, *args, **options)


class _Checkout(NonRecordingSpan):
    """A placeholder for the "connect" span. It is never current, so children get its parent."""

    def __init__(self, tracer: ApiTracer, kind: SpanKind) -> None:
        self._tracer = tracer
        self._kind = kind
        self._attributes: dict[str, Any] = {}
        self._start_time = now()[1]
        self._is_open = True

    def get_span_context(self) -> SpanContext:
        return get_current_span().get_span_context()

    def is_recording(self) -> bool:
        return self._is_open

    def set_attribute(self, key: str, value: Any) -> None:
        self._attributes[key] = value

    def set_attributes(self, attributes: Mapping[str, Any]) -> None:
        self._attributes.update(attributes)

    def __repr__(self) -> str:
        return "<omitted span 'connect'>"

    def __enter__(self) -> Span:
        _statement.set(self)  # the driver's setup statements are omitted along with the span
        return self

    def __exit__(self, _kind: object, failure: BaseException | None, _traceback: object) -> None:
        self._is_open = False
        if isinstance(failure, Exception):
            span = self._tracer.start_span(
                "connect", kind=self._kind, attributes=self._attributes, start_time=self._start_time
            )
            span.record_exception(failure)
            span.set_status(StatusCode.ERROR, f"{type(failure).__name__}: {message_of(failure)}")
            span.end()


class _DriverTracer(ApiTracer):
    def start_span(self, *args: Any, **options: Any) -> Span:
        statement = _open_statement()
        if statement is not None:
            return NonRecordingSpan(statement.get_span_context())
        return super().start_span(*args, **options)

    def start_as_current_span(self, *args: Any, **options: Any) -> Any:
        statement = _open_statement()
        if statement is not None:
            return _DuplicateSpan(statement.get_span_context())
        return super().start_as_current_span(*args, **options)


class _DuplicateSpan(NonRecordingSpan):
    """A driver's span that makes itself current, without the SDK's two nested generators."""

    def __enter__(self) -> Span:
        self._token = attach(Context({**CURRENT_CONTEXT.get(), CURRENT_SPAN: self}))
        return self

    def __exit__(self, *_: object) -> None:
        detach(self._token)


_DRIVERS: Final = (
    "aiopg",
    "asyncpg",
    "dbapi",
    "mysql",
    "mysqlclient",
    "psycopg",
    "psycopg2",
    "pymssql",
    "pymysql",
    "sqlite3",
)
_TRACERS: Final[dict[str, type[ApiTracer]]] = {
    "sqlalchemy": _SqlAlchemyTracer,
    "tortoiseorm": _OrmTracer,
    **dict.fromkeys(_DRIVERS, _DriverTracer),
}


def tracer_of(scope: object) -> type[ApiTracer]:
    """Return the tracer class for an instrumentation scope, whose name may be of any type."""
    return _TRACERS.get(str(scope).removeprefix("opentelemetry.instrumentation."), ApiTracer)


def trace_sqlite_shortcuts() -> None:
    """Trace `connection.execute` in sqlite3, whose instrumentation only traces cursors.

    This also bypasses that instrumentation for the statements that an ORM traces. The connection
    remains a proxy, because the application may take it from the ORM and use it directly.
    """
    import sqlite3  # some Python builds lack it

    from opentelemetry.instrumentation import dbapi

    class SqliteCursor(dbapi.TracedCursorProxy[sqlite3.Cursor]):
        """A cursor that only sets up the instrumentation for statements that need a span."""

        def __init__(self, cursor: sqlite3.Cursor, integration: Any) -> None:
            super(dbapi.TracedCursorProxy, self).__init__(cursor)
            self._self_integration: Any = integration

        def __next__(self) -> Any:
            return next(self.__wrapped__)

        def execute(self, *args: Any, **options: Any) -> Any:
            return self._run("execute", args, options)

        def executemany(self, *args: Any, **options: Any) -> Any:
            return self._run("executemany", args, options)

        def _run(self, method: str, args: tuple[Any, ...], options: dict[str, Any]) -> Any:
            statement = _open_statement()
            # Newer instrumentations record metrics for every statement, so they can't be bypassed.
            has_metrics = getattr(self._self_integration, "_duration_histogram", True) is not None
            if statement is None or has_metrics:
                traced = dbapi.get_traced_cursor_proxy(self.__wrapped__, self._self_integration)
                return getattr(traced, method)(*args, **options)
            with _DuplicateSpan(statement.get_span_context()):
                return getattr(self.__wrapped__, method)(*args, **options)

    class SqliteConnection(dbapi.TracedConnectionProxy[sqlite3.Connection]):
        def __init__(self, connection: sqlite3.Connection, db_api_integration: Any = None) -> None:
            super().__init__(connection, db_api_integration)
            self._self_integration: Any = db_api_integration

        def cursor(self, *args: Any, **options: Any) -> Any:
            return SqliteCursor(self.__wrapped__.cursor(*args, **options), self._self_integration)

        def execute(self, *args: Any, **options: Any) -> Any:
            return self._shortcut("execute")(*args, **options)

        def executemany(self, *args: Any, **options: Any) -> Any:
            return self._shortcut("executemany")(*args, **options)

        def _shortcut(self, method: str) -> Any:
            """Return a traced cursor's method, unless that would bypass a subclass's override."""
            connection_class = type(self.__wrapped__)
            if getattr(connection_class, method) is not getattr(sqlite3.Connection, method):
                return getattr(self.__wrapped__, method)
            return getattr(self.cursor(), method)

        def backup(self, target: Any, **options: Any) -> None:
            # SQLite only accepts a real connection, not a proxy.
            self.__wrapped__.backup(getattr(target, "__wrapped__", target), **options)

    original_proxy = dbapi.get_traced_connection_proxy

    def create_proxy(connection: Any, *args: Any, **options: Any) -> Any:
        factory = SqliteConnection if isinstance(connection, sqlite3.Connection) else original_proxy
        return factory(connection, *args, **options)

    dbapi.get_traced_connection_proxy = create_proxy
