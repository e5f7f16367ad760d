# SPDX-License-Identifier: Apache-2.0
"""Records of `logging` as log records of our own pipeline, in the trace that they belong to.

A handler on the root logger would change the application: `logging.basicConfig` does nothing where
one is present, and warnings no longer reach the terminal by themselves. So this listens where each
logger calls its handlers, also loggers that do not propagate, such as uvicorn's. It takes a record
that a handler takes, by its level and its filters, or for which there is no handler at all. What no
handler takes may be what the application must not show: a Jupyter kernel logs the code of each cell
so.
"""

from __future__ import annotations

import json
import logging
import sys
import threading
from contextlib import suppress
from functools import lru_cache
from itertools import islice
from typing import TYPE_CHECKING, Any, Final, cast

from opentelemetry.context import get_current
from opentelemetry.sdk.util.instrumentation import InstrumentationScope
from opentelemetry.trace import NonRecordingSpan, get_current_span, set_span_in_context

from heliograph._core.context import bound, ever_bound
from heliograph.catalog.exported import (
    EXCEPTION_MESSAGE,
    EXCEPTION_STACKTRACE,
    EXCEPTION_TYPE,
)
from heliograph.catalog.redaction import REDACTED, is_secret, redact_text, sensitive_log_fields
from heliograph.otel.libraries.log_fields import NAMES
from heliograph.otel.process.forks import HOME, begin_anew
from heliograph.otel.recording.attributes import add_text, free_value
from heliograph.otel.recording.exceptions import (
    class_name,
    encodable,
    message_of,
    span_tagged_on,
    stacktrace_of,
)
from heliograph.otel.recording.sdk_names import LogRecord, SeverityNumber
from heliograph.plain import plain
from heliograph.spans import EMPTY, now

if TYPE_CHECKING:
    from collections import Counter
    from collections.abc import Callable, Container, Mapping

    from opentelemetry.context import Context

    from heliograph.otel.logs import OwnLogging
    from heliograph.otel.recording.attributes import AttributeLimits, Attributes
    from heliograph.otel.recording.bound_fields import BoundFields

# What every record has; all else was given as `extra`.
_USUAL: Final = frozenset(
    (
        *vars(logging.makeLogRecord({})),
        *("message", "asctime", "taskName", "color_message"),
        *("_logger", "_name"),  # structlog's own
        *NAMES,
    )
)
# Where a dictionary that is logged has its text: structlog's, and that of formatters for JSON.
_TEXTS: Final = ("event", "message")
# Characters of a line in JSON that is read; the thread that logs waits for that.
_LONGEST_JSON: Final = 65_536
# The exporter's threads: a record of each export would cause the next export.
_EXPORTERS: Final = "heliograph-otel"


class LoggingRecords:
    """Takes the records of all loggers.

    `events` are exported already: what `LogLine` logs of them is left out.
    """

    def __init__(
        self,
        own: OwnLogging,
        limits: AttributeLimits,
        longest: int,
        events: Container[str],
        counts: Counter[str],
        bound: BoundFields,
    ) -> None:
        self._bound = bound
        self._own = own
        self._limits = limits
        self._longest = longest
        self._events = events
        self._counts = counts

    def attach(self) -> None:
        _takers.append(self._take)
        _listen()

    def detach(self) -> None:
        if self._take in _takers:
            _takers.remove(self._take)

    def _take(self, record: logging.LogRecord) -> None:
        try:
            self._put(record)
        except Exception:  # noqa: BLE001 - the application must not notice a failure here
            self._counts["unreadable"] += 1

    def _put(self, record: logging.LogRecord) -> None:
        if (record.threadName or "").startswith(_EXPORTERS):
            return
        extra = vars(record)
        if "measurements" in extra and extra.get("event") in self._events:
            return
        if not HOME[0]:
            begin_anew()
        text, fields, raised = _said(record)
        log_record = LogRecord(
            timestamp=int(record.created * 1e9),
            observed_timestamp=now()[1],
            context=_context(raised),
            severity_text=record.levelname,
            severity_number=_severity(record.levelno),
            body=text[: self._longest],
            attributes=self._attributes(record, fields, raised),
        )
        self._own.emit(log_record, _scope(record.name))

    def _attributes(
        self,
        record: logging.LogRecord,
        logged: Mapping[str, Any],
        raised: BaseException | None,
    ) -> Attributes:
        limits = self._limits
        found: Attributes = {
            "code.file.path": encodable(record.pathname),
            "code.function.name": record.funcName or "",
            "code.line.number": record.lineno,
        }
        # Bound fields are on the record too, for the program's own formatters.
        fields = bound() if ever_bound else EMPTY
        extra = {
            key: value
            for key, value in vars(record).items()
            if key not in _USUAL and (key not in fields or value is not fields[key])
        } | dict(logged)
        sensitive = sensitive_log_fields()
        for key, value in islice(extra.items(), limits.items):
            name = encodable(str(key))
            if value is not None and name not in sensitive and not is_secret(name):
                kept = free_value(value, limits)
                found[name] = redact_text(kept) if isinstance(kept, str) else kept
        if record.stack_info:
            add_text(found, "code.stacktrace", encodable(record.stack_info), limits.stacktrace)
        if raised is not None:
            found[EXCEPTION_TYPE] = class_name(raised)
            add_text(found, EXCEPTION_MESSAGE, message_of(raised), limits.text)
            add_text(found, EXCEPTION_STACKTRACE, stacktrace_of(raised), limits.stacktrace)
        return self._bound.add(found, extra) if fields else found


def _said(
    record: logging.LogRecord,
) -> tuple[str, Mapping[str, Any], BaseException | None]:
    """Return a record's text, the fields of a dictionary that was logged, and the exception."""
    raised = record.exc_info[1] if record.exc_info else None
    logged = _unrendered(record.msg)
    if not isinstance(logged, dict) or record.args:
        return _message(record), EMPTY, raised
    fields = dict(logged)
    text = next((fields.pop(key) for key in _TEXTS if key in fields), logged)
    if text is logged:  # without a message, the fields themselves become the body
        sensitive = sensitive_log_fields()
        text = {
            key: REDACTED if key in sensitive or is_secret(str(key)) else value
            for key, value in logged.items()
        }
    failed = fields.pop("exc_info", None)  # structlog's: true, or what was raised
    if failed is True:
        failed = sys.exc_info()
    if isinstance(failed, tuple):
        failed = failed[1]
    return encodable(_text(text)), fields, failed if isinstance(failed, BaseException) else raised


def _context(raised: BaseException | None) -> Context:
    """Return the present context. Outside a span, an exception is in the one that it has ended."""
    context = get_current()
    if raised is None or get_current_span(context).get_span_context().is_valid:
        return context
    return set_span_in_context(NonRecordingSpan(span_tagged_on(raised)), context)


def _unrendered(logged: Any) -> Any:
    """Return the fields of a line that structlog's JSONRenderer has made; all else as it is."""
    if type(logged) is str and logged[:1] == "{" and "structlog" in sys.modules:
        with suppress(ValueError, RecursionError):
            fields = json.loads(logged) if len(logged) <= _LONGEST_JSON else {}
            if any(isinstance(fields.get(key), str) for key in _TEXTS):
                return fields
    return logged


def _message(record: logging.LogRecord) -> str:
    try:
        return encodable(record.getMessage())
    except Exception:  # noqa: BLE001 - the arguments do not fit; `logging` has reported that
        return encodable(_text(record.msg))


def _text(value: object) -> str:
    """Return an object's text, also if its own method raises."""
    return value if isinstance(value, str) else str(plain(value))


def _severity(level: int) -> SeverityNumber:
    """DEBUG, INFO, WARNING, ERROR and CRITICAL are 10 apart here, and 4 there."""
    tens, rest = divmod(max(0, level), 10)
    return SeverityNumber(min(24, 4 * tens + min(rest, 3) + 1))


@lru_cache(1024)
def _scope(name: str) -> InstrumentationScope:
    return InstrumentationScope(encodable(name))


# -- Where loggers call their handlers -------------------------------------------------------------


class _Present(threading.local):
    in_handlers = False
    taken = False
    """Whether a handler has taken the record that its logger hands out."""


_present: Final = _Present()
_takers: Final[list[Callable[[logging.LogRecord], None]]] = []
_wrapped: Final[list[Any]] = []


def is_in_handlers() -> bool:
    """Whether a handler of `logging` runs: what it gives to OpenTelemetry is taken here already."""
    return bool(_takers) and _present.in_handlers


def _listen() -> None:
    # Another tool may have wrapped the methods since. So these wrappers are set once and stay.
    if _wrapped:
        return
    call_handlers, handle = logging.Logger.callHandlers, logging.Handler.handle
    _wrapped.append(call_handlers)

    def call_and_take(self: logging.Logger, record: logging.LogRecord) -> None:
        before = _present.in_handlers, _present.taken
        _present.in_handlers, _present.taken = True, False
        try:
            call_handlers(self, record)
        finally:
            taken = _present.taken
            _present.in_handlers, _present.taken = before
            if taken or not _refuses(self, record):
                for take in tuple(_takers):
                    take(record)

    def handle_and_note(self: logging.Handler, record: logging.LogRecord) -> Any:
        taken = handle(self, record)  # by its filters; only the application can call them again
        if taken:
            _present.taken = True
        return taken

    logging.Logger.callHandlers = call_and_take  # type: ignore[method-assign] # `logging` has no hook
    logging.Handler.handle = handle_and_note  # type: ignore[method-assign] # `logging` has no hook


def _refuses(logger: logging.Logger, record: logging.LogRecord) -> bool:
    """Return whether there are handlers for a record that none of them has taken."""
    found, here = False, cast("logging.Logger | None", logger)
    while here is not None:
        for handler in here.handlers:
            if isinstance(handler, logging.NullHandler):
                continue  # libraries add it in order to have no say
            found = True
            way_of_its_own = type(handler).handle is not logging.Handler.handle
            if record.levelno >= handler.level and way_of_its_own:
                return False
        here = here.parent if here.propagate else None
    return found
