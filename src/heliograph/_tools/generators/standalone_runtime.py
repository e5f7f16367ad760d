# SPDX-License-Identifier: Apache-2.0
"""The runtime of standalone modules, which `standalone` copies from the first import on.

It must run on Python 3.10 with only the standard library. Lines have at most 88 columns, which is
the default of most formatters. Names in uppercase start with an underscore, so that they can't
collide with the constants that are generated for events.

What it exports must match heliograph's exporter, which it can't import. The generator therefore
applies heliograph's rules in advance (`standalone_plan`), and `tests/otel/test_standalone.py`
compares the results.
"""

# fmt: off
from __future__ import annotations

from collections.abc import Callable, Hashable, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from contextvars import ContextVar
from enum import Enum
from functools import lru_cache, partial, wraps
from importlib import import_module
from itertools import count
from os import environ
from sys import modules
from time import monotonic_ns, time_ns
from types import FunctionType, UnionType
from typing import TYPE_CHECKING, Any, Final, Generic, TypeVar

if TYPE_CHECKING:
    from datetime import datetime
    from typing import NamedTuple as _Record
else:

    class _Record:
        """Named fields with defaults, as in `NamedTuple`, which is slow to subclass."""

        def __init__(self, *values: Any, **fields: Any) -> None:
            for name, value in zip(type(self).__annotations__, values, strict=False):
                setattr(self, name, value)
            for name, value in fields.items():
                setattr(self, name, value)


_M = TypeVar("_M")
_D = TypeVar("_D")

# The API is slow to import, so leave that to the application, unless the environment
# may set providers on first use, as ddtrace-run and OTEL_PYTHON_*_PROVIDER do.
_OTEL_IN_ENVIRON: Final = any("OTEL_" in name for name in environ)
_INT64_LIMIT: Final = 2**63  # a larger integer would make the SDK drop a whole batch
_MAX_SPAN_NAME_LENGTH: Final = 256
_MAX_STATUS_LENGTH: Final = 1024
_MAX_BODY_LENGTH: Final = 1024
_MAX_BODY_VALUE_LENGTH: Final = 256
_ERROR_TYPE_PATTERN: Final = r"[A-Za-z_][A-Za-z0-9_.-]{0,63}"
_EXIT_CLASSES: Final = ("click.exceptions.Exit", "typer.Exit")
_SCRIPT_EXITS: Final = (
    "streamlit.runtime.scriptrunner.RerunException",
    "streamlit.runtime.scriptrunner.StopException",
    "marimo.MarimoStopError",
)
_SPAN_CONTEXT: Final = "telemetry_span_context"
_SPAN_CONTEXTS: Final = count(-1, -1)  # negative, because heliograph counts up from 1
_TASK_MARKER: Final = ContextVar[None]("task")  # its tokens identify the current task


# -- Events and spans ------------------------------------------------------------------


class _Handle:
    """The common base of `Event` and `Span`."""

    do_not_call_in_templates = True  # or Django's `{{ event.name }}` would emit it

    def __init__(self, name: str, library: Library) -> None:
        self.name: str = name
        self.library: Library = library
        self._twin: Any = None

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.name!r})"

    def __reduce__(self) -> str:
        """Pickle the handle by reference, as the name of its module-level constant."""
        return next(name for name, value in globals().copy().items() if value is self)

    def find_twin(self) -> Any:
        """Return heliograph's handle of the same name, or None without heliograph."""
        if self._twin is None and (heliograph := self.library.find_heliograph()):
            self._twin = getattr(heliograph, type(self).__name__)(self.name)
        return self._twin


class Event(_Handle, str, Generic[_M, _D]):  # noqa: SLOT000 - the base has attributes
    """A point-in-time event. It is also its name, like a member of a `StrEnum`."""

    def __new__(cls, name: str, library: Library) -> Event[_M, _D]:  # noqa: ARG004
        return super().__new__(cls, name)

    def __init__(self, name: str, library: Library) -> None:
        super().__init__(name, library)
        self._measurement_keys = library.get_keys(name, "measurements")
        self._metadata_keys = library.get_keys(name, "metadata")

    def __hash__(self) -> int:
        # `heliograph.execute` only looks the name up. This declares the catalog before
        # that, so that the first event already finds the handlers that export it.
        self.find_twin()
        return super().__hash__()

    def __call__(self, /, *args: Any, **kwargs: Any) -> None:
        """Emit the event, with its fields as keywords or in a mapping."""
        fields: Any = kwargs
        for mapping in reversed(args):
            fields = {**mapping, **fields}
        measurements: Any = {
            key: value for key, value in fields.items() if key in self._measurement_keys
        }
        for key in measurements.keys() - self._metadata_keys:  # a key can be in both
            del fields[key]
        self.execute(measurements, fields)

    @property
    def handlers(self) -> bool:
        """Whether the event has consumers. Check it before computing costly values."""
        twin = self.find_twin()
        return bool(twin and twin.handlers) or self.library.find_exporter() is not None

    def execute(self, measurements: _M, metadata: _D | None = None) -> None:
        """Emit the event."""
        twin = self.find_twin()
        if twin and twin.handlers:
            twin.execute(measurements, metadata or {})
        if exporter := self.library.find_exporter():
            with self.library.guard:
                exporter.export_event(self.name, measurements, metadata or {})


class Span(_Handle):
    """An operation. Type checkers see the generated protocols instead of this class."""

    def __call__(self, argument: Any = None, /, **metadata: Any) -> Any:
        """Open a span with metadata as keywords or a mapping, or wrap a function."""
        if argument is not None:
            if callable(argument) or type(argument) is classmethod:
                return _decorate(argument, self)
            metadata = {**argument, **metadata}
        span: _ActiveSpan[Any, Any] = _ActiveSpan(self, metadata)
        return span


class _ActiveSpan(Generic[_M, _D]):
    """An operation in progress, with the interface of `heliograph.ActiveSpan`.

    Library code only ever sees this class, so it behaves the same with any backend.
    Only its handle can decorate a function.

    Attributes:
        measurements: Additional measurements for the `stop` or `exception` event.
    """

    # These defaults are class attributes, which keeps an unobserved span cheap.
    _metadata: Any = None
    _context: Hashable = None
    _expected: tuple[type[BaseException], ...] = ()
    _start_ns: int | None = None
    _end_ns: int | None = None
    _twin: Any = None
    _exported: _ExportedSpan | None = None

    def __init__(self, handle: Span, metadata: dict[str, Any]) -> None:
        self._handle = handle
        self._start_metadata = metadata
        self.measurements: _M = {}  # type: ignore[assignment]  # _M is a TypedDict

    def __repr__(self) -> str:
        return f"<span {self._handle.name!r}>"

    @property
    def metadata(self) -> _D:
        """Metadata for the final event, initially a copy of the start metadata."""
        if self._metadata is None:
            self._metadata = {**self._start_metadata}
        self._metadata.setdefault(_SPAN_CONTEXT, self.context)
        metadata: _D = self._metadata
        return metadata

    @metadata.setter
    def metadata(self, metadata: _D) -> None:
        # Merge with the start metadata, because metrics would otherwise lose tags.
        added: Any = metadata
        self._metadata = {**self._start_metadata, **added}

    @property
    def context(self) -> Hashable:
        """The `telemetry_span_context` value that correlates this span's events."""
        if self._context is None:
            self._context = self._start_metadata.get(_SPAN_CONTEXT)
        if self._context is None:
            twin = self._handle.find_twin()
            self._context = twin().context if twin else next(_SPAN_CONTEXTS)
        return self._context

    def fill(self, measurements: _M, metadata: _D | None = None, /) -> None:
        """Update the measurements and metadata in one call."""
        span: Any = self  # type checkers don't know that _M and _D are dicts
        span.measurements.update(measurements)
        if metadata:
            span.metadata.update(metadata)

    def expect(self, *exceptions: type[BaseException]) -> _ActiveSpan[_M, _D]:
        """Declare exceptions that don't count as failures, and return this span."""
        self._expected += _flatten_classes(exceptions)
        return self

    def at(
        self, start: datetime | int, end: datetime | int | None = None
    ) -> _ActiveSpan[_M, _D]:
        """Set explicit timestamps, and return the span to enter.

        Args:
            start: An aware datetime, or nanoseconds since the Unix epoch.
            end: The end time. If None, the span has the duration of its block.

        Raises:
            TypeError: A timestamp is neither a datetime nor an integer.
            ValueError: A timestamp is naive or out of range, or `end` precedes `start`.
        """
        start_ns = _to_unix_ns("start", start)
        end_ns = None if end is None else _to_unix_ns("end", end)
        if end_ns is not None and end_ns < start_ns:
            raise ValueError(f"end ({end}) is before start ({start})")
        self._start_ns = start_ns
        self._end_ns = end_ns
        return self

    def __enter__(self) -> _ActiveSpan[_M, _D]:
        if "heliograph" in modules or "opentelemetry" in modules or _OTEL_IN_ENVIRON:
            self._start()
        return self

    def __exit__(self, _: object, error: BaseException | None, __: object) -> None:
        if self._twin is not None or self._exported is not None:
            self._finish(error)

    async def __aenter__(self) -> _ActiveSpan[_M, _D]:
        return self.__enter__()

    async def __aexit__(
        self, _: object, error: BaseException | None, __: object
    ) -> None:
        self.__exit__(None, error, None)

    def _start(self) -> None:
        handle = self._handle
        twin = handle.find_twin()
        if twin is not None and not (
            twin.stop.handlers or twin.start.handlers or twin.exception.handlers
        ):
            twin = None
        exporter = handle.library.find_exporter()
        if (twin is None and exporter is None) or _is_suppressed():
            return
        if twin is not None:
            span = twin({**self._start_metadata, _SPAN_CONTEXT: self.context})
            if self._start_ns is not None:
                span = span.at(self._start_ns, self._end_ns)
            self._twin = span.__enter__()
        if exporter is not None:
            self._exported = _ExportedSpan(
                exporter, handle.name, self._start_metadata, self._start_ns
            )

    def _finish(self, error: BaseException | None) -> None:
        if error is not None:
            with self._handle.library.guard:
                if self._is_success(error):
                    error = None
        try:
            if self._twin is not None:
                self._twin.measurements = self.measurements
                if self._metadata is not None:
                    self._twin.metadata.clear()  # the block may have deleted a key
                    self._twin.metadata.update(self._metadata)
                self._twin.__exit__(None if error is None else type(error), error, None)
        finally:  # in a strict test, heliograph raises for an invalid event
            if self._exported is not None:
                metadata = self._metadata
                if metadata is None:
                    metadata = self._start_metadata
                self._exported.end(self.measurements, metadata, error, self._end_ns)

    def _is_success(self, error: BaseException) -> bool:
        """Return whether the span succeeded even though its block raised `error`."""
        if isinstance(error, SystemExit) and error.code in (None, 0):
            return True
        if any(_is_instance_of(error, name) for name in _SCRIPT_EXITS):
            return True
        if any(_is_instance_of(error, name) for name in _EXIT_CLASSES):
            return getattr(error, "exit_code", None) == 0 or self._is_expected(error)
        return isinstance(error, GeneratorExit) or self._is_expected(error)

    def _is_expected(self, error: Any) -> bool:
        if any(cls in self._expected for cls in error.__class__.__mro__):
            return True
        declared = self._handle.library.plan.spans[self._handle.name].expected
        if any(_is_instance_of(error, name) for name in declared):
            return True
        is_group = hasattr(error, "subgroup")  # also true for the backport to 3.10
        return is_group and all(map(self._is_expected, error.exceptions))


def _flatten_classes(value: Any) -> tuple[type[BaseException], ...]:
    """Return the exception classes in `value`, which may be a list or a union."""
    if isinstance(value, UnionType):
        value = value.__args__
    if issubclass(type(value), (tuple, list, set, frozenset)):
        return tuple(cls for item in value for cls in _flatten_classes(item))
    if isinstance(value, type) and issubclass(value, BaseException):
        return (value,)
    raise TypeError(f"expected an exception class, got {value!r}")


def _is_instance_of(error: BaseException, class_name: str) -> bool:
    """Like `isinstance`, but with the name of a class that may not be imported."""
    bases = type(error).__mro__
    if class_name in map(_format_class_name, bases):
        return True
    # Also accept re-exports: `json.JSONDecodeError` is defined in `json.decoder`.
    package, *attributes = class_name.split(".")
    target: Any = modules.get(package)
    # A lazy export may import modules, so only resolve one that is named like a base.
    is_named_alike = any(class_name.endswith(f".{base.__name__}") for base in bases)
    with suppress(Exception):  # a lazy import can raise anything
        for attribute in attributes:
            if is_named_alike:
                target = getattr(target, attribute)
            else:
                target = getattr(target, "__dict__", {}).get(attribute)
        return target in bases
    return False


def _is_suppressed() -> bool:
    """Return whether an exporter is running, whose spans would cause another export."""
    context: Any = modules.get("opentelemetry.context")
    key = getattr(context, "_SUPPRESS_INSTRUMENTATION_KEY", None)
    return bool(key and context.get_value(key))


def _to_unix_ns(label: str, time: Any) -> int:
    dates = import_module("datetime")  # slow to import
    if isinstance(time, dates.datetime):
        if time.utcoffset() is None:
            raise ValueError(f"{label} ({time}) has no time zone")
        epoch = dates.datetime(1970, 1, 1, tzinfo=dates.timezone.utc)
        time = (time - epoch) // dates.timedelta(microseconds=1) * 1000
    if isinstance(time, bool) or not isinstance(time, int):
        raise TypeError(f"{label} must be a datetime or an integer, got {time!r}")
    if not 0 <= time < _INT64_LIMIT:
        raise ValueError(f"{label} must be between the years 1970 and 2262, got {time}")
    return time


def _decorate(function: Any, span: Span) -> Any:
    """Wrap a function, coroutine function or generator, so that each call is a span."""
    if type(function) in {staticmethod, classmethod}:
        return function.__class__(_decorate(function.__func__, span))
    managers: tuple[Any, ...] = (contextmanager, asynccontextmanager)
    for manager in managers:  # their result returns before the generator starts
        if type(function) is FunctionType and function.__code__ is manager(id).__code__:
            generator = _decorate(vars(function)["__wrapped__"], span)
            return wraps(function)(manager(generator))

    def run(*args: Any, **kwargs: Any) -> Any:
        with span():
            return function(*args, **kwargs)

    async def run_coroutine(*args: Any, **kwargs: Any) -> Any:
        with span():
            return await function(*args, **kwargs)

    def wrap_resumable(kind: str) -> Any:
        return wraps(function)(span.library.load_wrappers()[kind](function, span))

    inspect = import_module("inspect")  # slow to import
    # Before Python 3.12, only asyncio recognizes marked functions (Django's views).
    has_markers = hasattr(inspect, "markcoroutinefunction")
    checker = inspect if has_markers else modules.get("asyncio")
    is_coroutine_function = getattr(
        checker, "iscoroutinefunction", inspect.iscoroutinefunction
    )
    target = function
    while isinstance(target, partial):
        target = target.func
    for candidate in function, type(target).__call__:
        if is_coroutine_function(candidate):
            return wraps(function)(run_coroutine)
        if inspect.isasyncgenfunction(candidate):
            return wrap_resumable("async_generator")
        if inspect.isgeneratorfunction(candidate):
            return wrap_resumable("generator")
    for check in (
        is_coroutine_function,
        inspect.isgeneratorfunction,
        inspect.isasyncgenfunction,
    ):
        if check(inspect.unwrap(function)):
            return wrap_resumable("deferring_wrapper")
    return wraps(function)(run)


# -- Backend selection -----------------------------------------------------------------


class Library:
    """Finds the backends that the application has configured.

    Args:
        catalog: The library's catalog, which heliograph reads.
        plan: What to export through the OpenTelemetry API if heliograph doesn't export.
        load_wrappers: Returns the span wrappers for resumable functions, by kind.
    """

    def __init__(
        self,
        catalog: Mapping[str, Any],
        plan: ExportPlan,
        load_wrappers: Callable[[], Mapping[str, Any]],
    ) -> None:
        self.plan: ExportPlan = plan
        self.load_wrappers: Callable[[], Mapping[str, Any]] = load_wrappers
        self.guard: _Guard = _Guard(plan.name)
        self.providers: _Providers = _Providers()
        self._catalog = catalog
        self._heliograph: Any = None
        self._bridges: Sequence[object] = ()  # heliograph keeps this list up to date
        self._exporter: _Exporter | None = None
        # Protect sensitive fields now. If heliograph is imported later, it finds them.
        if declare := getattr(modules.get("heliograph"), "declare_policy", None):
            with self.guard:
                declare(catalog["policy"])

    def use_providers(
        self, tracers: Any = None, meters: Any = None, loggers: Any = None
    ) -> None:
        """Export through these providers. None selects OpenTelemetry's global one."""
        self.providers = _Providers(tracers, meters, loggers)

    def get_keys(self, event: str, part: str) -> set[str]:
        """Return the keys of an event's `measurements` or `metadata`."""
        fields = self._catalog["fields"]
        uses = self._catalog["events"][event].get(part, ())
        names = [use.removesuffix("?") for use in uses]
        return {fields.get(name, {}).get("key", name) for name in names}

    def find_heliograph(self) -> Any:
        """Return heliograph once it is imported and knows the catalog, or else None."""
        if self._heliograph is None and (heliograph := modules.get("heliograph")):
            with self.guard:
                # Another thread may still be importing it, and `__all__` is set last.
                if "declare" in getattr(heliograph, "__all__", ()):
                    self._bridges = heliograph.declare(self._catalog)
                    self._heliograph = heliograph
        return self._heliograph

    def find_exporter(self) -> _Exporter | None:
        """Return an exporter if a provider is set and heliograph isn't exporting."""
        if self._bridges or not (_OTEL_IN_ENVIRON or "opentelemetry" in modules):
            return None
        # This runs for every event, and `try` is faster than `with self.guard`.
        try:
            api = _import_api(self.plan.name)
            if api is None:
                return None
            tracers = self.providers.tracers or api.trace.get_tracer_provider()
            meters = self.providers.meters or api.metrics.get_meter_provider()
            exporter = self._exporter
            if not (exporter and exporter.providers == (tracers, meters)):
                exporter = self._exporter = _Exporter(self, api, tracers, meters)
            if exporter.traces_or_measures or exporter.find_logger():
                return exporter
        except Exception as error:  # noqa: BLE001 - must not reach the caller
            self.guard.report(error)
        return None


class _Providers(_Record):
    """The arguments of `use_providers`."""

    tracers: Any = None
    meters: Any = None
    loggers: Any = None


class _Api(_Record):
    """The modules of the OpenTelemetry API."""

    trace: Any
    metrics: Any
    logs: Any
    context: Any


@lru_cache
def _import_api(library: str) -> _Api | None:
    """Return the API, or None if it is missing or the operator disabled the library."""
    disabled = environ.get("OTEL_PYTHON_DISABLED_INSTRUMENTATIONS", "").split(",")
    if library in map(str.strip, disabled):
        return None
    for logs in "opentelemetry.logs", "opentelemetry._logs":  # renamed in 1.46
        with suppress(ImportError):
            return _Api(
                trace=import_module("opentelemetry.trace"),
                metrics=import_module("opentelemetry.metrics"),
                logs=import_module(logs),
                context=import_module("opentelemetry.context"),
            )
    return None


def _is_configured(provider: object, api_module: Any) -> bool:
    """Return whether a provider is real, rather than one of the API's placeholders."""
    return not type(provider).__module__.startswith(api_module.__name__)


class _Guard:
    """Keeps telemetry errors from reaching the caller, and logs the first one."""

    def __init__(self, logger_name: str) -> None:
        self._logger_name = logger_name
        self._has_logged = False

    def __enter__(self) -> None:
        pass

    def __exit__(self, _: object, error: BaseException | None, __: object) -> bool:
        if isinstance(error, Exception):
            self.report(error)
            return True
        return False

    def report(self, error: Exception) -> None:
        if not self._has_logged:
            self._has_logged = True
            # The chain may hold the application's exception, with a secret message.
            error.__cause__ = error.__context__ = None
            logger = import_module("logging").getLogger(self._logger_name)
            logger.warning("Telemetry is incomplete", exc_info=error)


# -- The export plan, which the generator derives from the catalog ---------------------


class Attribute(_Record):
    """A field that is exported. Sensitive fields have no such record."""

    key: str
    name: str
    type: str


class FailureField(_Record):
    """A metadata field in which an exception or heliograph's `Error` is a failure."""

    key: str
    is_result: bool = False
    redacted: bool = False  # whether only the exception's class is exported
    exports_reason: bool = False  # for an `Error` whose reason is not an exception
    is_data: bool = False  # whether an exception only counts inside an `Error`


class StatusField(_Record):
    """A metadata field that holds an HTTP status code."""

    key: str
    min_error_status: int


class Condition(_Record):
    """A test of one metadata field, from a metric's `keep` or `drop`."""

    key: str
    values: Sequence[object]


class EventPlan(_Record):
    """How to export a point event, or one of a span's three events."""

    measurements: Sequence[str] = ()  # keys of `ExportPlan.attributes`
    metadata: Sequence[str] = ()  # likewise
    severity: str | None = None  # None if the event has no log record
    failures: Sequence[FailureField] = ()  # in order of precedence
    statuses: Sequence[StatusField] = ()
    stacktrace_key: str | None = None  # None if no stack trace is exported
    metrics: Sequence[str] = ()  # keys of `ExportPlan.metrics`


class SpanPlan(_Record):
    """How to export a span."""

    kind: str
    name: str  # with `name_keys`, a format string
    name_keys: Sequence[str] = ()  # the metadata keys whose values fill in `name`
    expected: Sequence[str] = ()  # names of exception classes that aren't failures
    in_flight_metrics: Sequence[str] = ()  # keys of `ExportPlan.metrics`


class MetricPlan(_Record):
    """How to record a metric."""

    instrument: str
    description: str
    unit: str
    measurement_key: str | None = None  # events without this measurement are skipped
    records_time: bool = False  # whether to record the current time instead
    counts_events: bool = False  # whether to record 1 instead of the measurement
    divisor: float | None = None  # converts the measurement to a float in `unit`
    buckets: Sequence[float] = ()
    tags: Sequence[str] = ()  # keys of `ExportPlan.attributes`
    has_error_type: bool = False
    keep: Sequence[Condition] = ()
    drop: Sequence[Condition] = ()


class UrlRules(_Record):
    """The functions that find secrets, which are only defined once they are needed."""

    redact_attributes: Callable[[Mapping[str, Any]], dict[str, Any]]
    redact_text: Callable[[str], str]
    url_of: Callable[[object], Any]
    is_secret: Callable[[str], bool]


class ExportPlan(_Record):
    """How to export a catalog's events through the OpenTelemetry API."""

    name: str
    version: str
    schema_url: str | None
    attributes: Mapping[str, Attribute]
    events: Mapping[str, EventPlan]
    spans: Mapping[str, SpanPlan]
    metrics: Mapping[str, MetricPlan]
    load_url_rules: Callable[[], UrlRules]
    has_url_attributes: bool = False
    # These are masked inside the mappings and lists of other fields.
    sensitive_keys: Sequence[str] = ()


# -- Export through the OpenTelemetry API ----------------------------------------------


class _Failure(_Record):
    """Why an operation failed."""

    error_type: str
    description: str | None = None  # for the span's status


class _Exporter:
    """Exports through one tracer provider and one meter provider."""

    def __init__(self, library: Library, api: _Api, tracers: Any, meters: Any) -> None:
        plan = library.plan
        self.plan: ExportPlan = plan
        self.guard: _Guard = library.guard
        self.api = api
        self.providers: tuple[Any, Any] = (tracers, meters)
        self.urls: UrlRules = plan.load_url_rules()
        self._library = library
        self._scope = (plan.name, plan.version, plan.schema_url)
        self.tracer: Any = tracers.get_tracer(*self._scope)
        # A placeholder would miss the starts of spans whose ends it later counts.
        self._meters = meters if _is_configured(meters, api.metrics) else None
        self._recorders: dict[str, Callable[[float, dict[str, Any]], None]] = {}
        self.traces_or_measures: bool = (
            _is_configured(tracers, api.trace) or self._meters is not None
        )
        # Before 1.38, the SDK may fail on our log records and lose the whole batch.
        emit = import_module("inspect").signature(api.logs.Logger.emit)
        self._can_log = "event_name" in emit.parameters
        # A log record's body must not contain what the SDK removes from its attributes.
        limits = ("OTEL_ATTRIBUTE_", "OTEL_LOGRECORD_ATTRIBUTE_")
        has_limits = any(name.startswith(limits) for name in environ)
        body_format = environ.get("HELIOGRAPH_LOG_BODY", "").strip().lower()
        self._body_is_name = has_limits or body_format == "name"

    def export_event(self, name: str, measurements: Any, metadata: Any) -> None:
        """Export a point event as a log record and as measurements of its metrics."""
        event = self.plan.events[name]
        attributes = self.extract_attributes(event, measurements, metadata)
        failure = _find_failure(event, metadata, self.urls)
        self.record_metrics(event, measurements, metadata, attributes, failure)
        if event.severity is None:
            return
        attributes |= _describe_exceptions(event, metadata, failure)
        timestamp = measurements.get("system_time")
        if type(timestamp) is not int or not 0 <= timestamp < _INT64_LIMIT:
            timestamp = time_ns()
        if not self.log(name, event.severity, attributes, timestamp):
            self.api.trace.get_current_span().add_event(name, attributes, timestamp)

    def extract_attributes(
        self, event: EventPlan, measurements: Any, metadata: Any
    ) -> dict[str, Any]:
        """Return an event's attributes, omitting values that can't be converted."""
        attributes: dict[str, Any] = {}
        urls = self.urls
        # The two are read separately, because they may have the same keys.
        sources = (event.measurements, measurements), (event.metadata, metadata)
        for fields, values in sources:
            for field in fields:
                spec = self.plan.attributes[field]
                value = values.get(spec.key)
                is_text = type(value) is str and spec.type == "string"
                if is_text and value.isascii() and "://" not in value:
                    attributes[spec.name] = value  # a fast path for the common case
                elif value is not None:
                    with self.guard:
                        hidden = self.plan.sensitive_keys
                        attributes[spec.name] = _convert(value, spec.type, hidden, urls)
        if self.plan.has_url_attributes:
            attributes |= urls.redact_attributes(attributes)
        return attributes

    def find_logger(self) -> Any:
        """Return a logger, or None if the application doesn't export logs."""
        logs = self.api.logs
        provider = self._library.providers.loggers or logs.get_logger_provider()
        if self._can_log and _is_configured(provider, logs):
            return provider.get_logger(*self._scope)
        return None

    def log(
        self,
        name: str,
        severity: str,
        attributes: dict[str, Any],
        timestamp: int,
        context: Any = None,
    ) -> bool:
        """Emit a log record, or return False if there is no logger."""
        logger = self.find_logger()
        if logger is None:
            return False
        logger.emit(
            event_name=name,
            body=name if self._body_is_name else _format_body(name, attributes),
            severity_text=severity,
            severity_number=self.api.logs.SeverityNumber[severity],
            attributes=attributes,
            timestamp=timestamp,
            context=context,
        )
        return True

    def record_metrics(
        self,
        event: EventPlan,
        measurements: Any,
        metadata: Any,
        attributes: dict[str, Any],
        failure: _Failure | None,
    ) -> None:
        """Record an event in each of its metrics."""
        for name in event.metrics:
            with self.guard:
                value = _measure(self.plan.metrics[name], measurements)
                if value is not None:
                    self.record(name, value, metadata, attributes, failure)

    def record(
        self,
        name: str,
        value: float,
        metadata: Any,
        attributes: dict[str, Any],
        failure: _Failure | None = None,
    ) -> None:
        """Record one value, unless the metric's conditions exclude the metadata."""
        metric = self.plan.metrics[name]
        if self._meters is None:
            return
        if metric.keep and not _matches(metric.keep, metadata):
            return
        if metric.drop and _matches(metric.drop, metadata):
            return
        tags: dict[str, Any] = {}
        for field in metric.tags:
            tag = self.plan.attributes[field]
            # A span keeps an attribute whose field was cleared, but a metric must not.
            if metadata.get(tag.key) is not None and attributes.get(tag.name, "") != "":
                tags[tag.name] = attributes[tag.name]
        if failure is not None and metric.has_error_type:
            tags["error.type"] = failure.error_type
        if name not in self._recorders:
            meter = self._meters.get_meter(*self._scope)
            self._recorders[name] = _create_recorder(meter, name, metric)
        self._recorders[name](value, tags)


class _ExportedSpan:
    """An OpenTelemetry span, which is current from its creation until `end`."""

    def __init__(
        self, exporter: _Exporter, name: str, metadata: Any, start_ns: int | None
    ) -> None:
        self._exporter = exporter
        self._name = name
        self._plan = exporter.plan.spans[name]
        self._start_metadata = metadata
        self._monotonic_start_ns = monotonic_ns()
        self._start_ns = time_ns() if start_ns is None else start_ns
        self._task_token = _TASK_MARKER.set(None)
        self._start_attributes: dict[str, Any] = {}
        self._span = exporter.api.trace.INVALID_SPAN
        self._outer_context: Any = None
        self._context: Any = None  # None unless the span was made current

        event = exporter.plan.events[f"{name}.start"]
        with exporter.guard:
            self._start_attributes = exporter.extract_attributes(event, {}, metadata)
            self._start_span()
        if event.metrics:
            times = {
                "system_time": self._start_ns,
                "monotonic_time": self._monotonic_start_ns,
            }
            failure = _find_failure(event, metadata, exporter.urls)
            attributes = self._start_attributes
            exporter.record_metrics(event, times, metadata, attributes, failure)
        if self._plan.in_flight_metrics:
            self._count_in_flight(1)

    def end(
        self,
        measurements: Any,
        metadata: Any,
        error: BaseException | None,
        end_ns: int | None,
    ) -> None:
        """End the span, as failed if there is an `error`, at `end_ns` or now."""
        now_ns = monotonic_ns()
        if end_ns is None:
            end_ns = self._start_ns + now_ns - self._monotonic_start_ns
        times = {"duration": end_ns - self._start_ns, "monotonic_time": now_ns}
        with self._exporter.guard:
            self._record_outcome({**measurements, **times}, metadata, error)
        if self._plan.in_flight_metrics:
            self._count_in_flight(-1)
        with self._exporter.guard:
            if self._context is not None:
                self._restore_context()
            self._span.end(end_ns)

    def _start_span(self) -> None:
        api = self._exporter.api
        outer = self._outer_context = _skip_ended(api.context.get_current())
        self._span = self._exporter.tracer.start_span(
            self._render_name(self._start_metadata),
            outer,
            api.trace.SpanKind[self._plan.kind],
            self._start_attributes,
            start_time=self._start_ns,
        )
        inner = api.trace.set_span_in_context(self._span, outer)
        # A no-op tracer returns an invalid span (ID 0), or a copy of the parent.
        if self._span.is_recording() or (
            self._get_span_id(inner) not in {0, self._get_span_id(outer)}
        ):
            self._context = inner
            api.context.attach(inner)

    def _count_in_flight(self, change: int) -> None:
        # Both changes use the start's tags, so that they apply to the same series.
        for name in self._plan.in_flight_metrics:
            with self._exporter.guard:
                self._exporter.record(
                    name, change, self._start_metadata, self._start_attributes
                )

    def _record_outcome(
        self, measurements: Any, metadata: Any, error: BaseException | None
    ) -> None:
        exporter = self._exporter
        event_name = f"{self._name}.{'stop' if error is None else 'exception'}"
        event = exporter.plan.events[event_name]
        changed: dict[str, Any] = {}
        if metadata is not self._start_metadata:
            changed = {
                key: value
                for key, value in metadata.items()
                if value is not self._start_metadata.get(key)
            }
        added: dict[str, Any] = {}
        if changed or event.measurements:
            added = exporter.extract_attributes(event, measurements, changed)
        attributes = self._start_attributes | added
        if exporter.plan.has_url_attributes:  # the route may be set after the URL
            attributes |= exporter.urls.redact_attributes(attributes)
        if changed:
            added = self._find_updates(attributes, added)
        if changed and not changed.keys().isdisjoint(self._plan.name_keys):
            start_name = self._render_name(self._start_metadata)
            if getattr(self._span, "name", start_name) == start_name:
                self._span.update_name(self._render_name(metadata))

        if error is not None:
            metadata = {**metadata, "reason": error}
        failure = _find_failure(event, metadata, exporter.urls)
        exporter.record_metrics(event, measurements, metadata, attributes, failure)
        if failure is not None:
            added["error.type"] = failure.error_type
            error_code = exporter.api.trace.StatusCode.ERROR
            self._span.set_status(error_code, failure.description)
        if added:
            self._span.set_attributes(added)

        if error is not None:
            exception = _describe_exceptions(event, metadata, failure, error)
            record = exporter.extract_attributes(event, measurements, metadata)
            record |= exception
            if not exporter.log(event_name, "ERROR", record, time_ns(), self._context):
                self._span.add_event("exception", exception)

    def _find_updates(
        self, attributes: dict[str, Any], added: dict[str, Any]
    ) -> dict[str, Any]:
        """Return the attributes to set, without undoing a processor's scrubbing."""
        start = self._start_attributes
        has_urls = self._exporter.plan.has_url_attributes
        redact_urls = self._exporter.urls.redact_attributes
        if has_urls:  # compare URLs that are redacted with one route
            route = {"http.route": attributes.get("http.route", "")}
            start = start | redact_urls(start | route)
        updates = {n: attributes[n] for n in added if attributes[n] != start.get(n)}
        if has_urls:
            present = getattr(self._span, "attributes", start) or {}
            kept = {name: present[name] for name in start if name in present}
            updates |= redact_urls(kept | updates)
        return updates

    def _render_name(self, metadata: Any) -> str:
        if not self._plan.name_keys:
            return self._plan.name
        urls = self._exporter.urls
        values = [urls.url_of(metadata.get(key)) for key in self._plan.name_keys]
        words = ["" if value is None else _to_text(value) for value in values]
        name = " ".join(self._plan.name.format(*map(urls.redact_text, words)).split())
        return name[:_MAX_SPAN_NAME_LENGTH] or self._name

    def _get_span_id(self, context: Any) -> Any:
        span = self._exporter.api.trace.get_current_span(context)
        return span.get_span_context().span_id

    def _restore_context(self) -> None:
        # A generator's span may end inside a later span or in another task, where
        # `detach` would be wrong. It is then marked, so that later spans skip it.
        api = self._exporter.api
        current = _skip_ended(api.context.get_current())
        is_current = current is self._context or (
            self._get_span_id(current) == self._get_span_id(self._context)
        )
        api.context.attach(_skip_ended(self._outer_context) if is_current else current)
        try:
            _TASK_MARKER.reset(self._task_token)
        except ValueError:  # the span started in another task
            is_current = False
        else:
            if not is_current and self._has_left_remote_parent(current):
                api.context.attach(_skip_ended(self._outer_context))
        if not is_current:
            # Skipping keeps a loop from building an endless chain of ended spans.
            self._context.ended_into = _skip_ended(self._outer_context)

    def _has_left_remote_parent(self, current: Any) -> bool:
        """Return whether the span's body attached a remote parent and left it there."""
        span = self._exporter.api.trace.get_current_span(current)
        if not span.get_span_context().is_remote:
            return False
        # If the span is in a generator, the parent may belong to its consumer.
        inspect = import_module("inspect")
        generator_flags = inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR
        frame = inspect.currentframe()
        while not frame.f_code.co_flags & generator_flags:
            if frame.f_globals is not globals() or frame.f_back is None:
                return True
            frame = frame.f_back
        return False


def _skip_ended(context: Any) -> Any:
    """Return the nearest context whose span hasn't ended out of order."""
    while hasattr(context, "ended_into"):
        context = context.ended_into
    return context


def _create_recorder(meter: Any, name: str, metric: MetricPlan) -> Any:
    """Create a metric's instrument, and return the method that records a value."""
    arguments = (name, metric.unit, metric.description)
    if metric.instrument == "histogram":
        options = {"explicit_bucket_boundaries_advisory": metric.buckets}
        return meter.create_histogram(*arguments, **options).record
    if metric.instrument == "gauge":
        return meter.create_gauge(*arguments).set
    if metric.instrument == "updowncounter":
        return meter.create_up_down_counter(*arguments).add
    return meter.create_counter(*arguments).add


def _measure(metric: MetricPlan, measurements: Any) -> float | None:
    """Return the value that an event adds to a metric, or None if it has none."""
    if metric.records_time:
        return time_ns() // 10**9
    if metric.measurement_key is None:
        return 1
    value = measurements.get(metric.measurement_key)
    if value is None:
        return None
    if metric.counts_events:
        return 1
    if metric.divisor is None and type(value) is int and abs(value) < _INT64_LIMIT:
        return value
    if isinstance(metric.divisor, float):
        value = float(value)  # a Decimal can't be divided by a float
    return float(value / (metric.divisor or 1))


def _matches(conditions: Sequence[Condition], metadata: Any) -> bool:
    return all(_unwrap(metadata.get(test.key)) in test.values for test in conditions)


def _find_failure(event: EventPlan, metadata: Any, urls: UrlRules) -> _Failure | None:
    """Return the failure that an event's metadata reports, or None for a success."""
    for field in event.failures:
        if field.key in metadata and _is_failure(field, metadata[field.key]):
            return _describe_failure(field, metadata[field.key], urls)
    for status_field in event.statuses:
        status = metadata.get(status_field.key)
        if isinstance(status, int) and status >= status_field.min_error_status:
            return _Failure(f"{status:d}")
    return None


def _is_failure(field: FailureField, value: object) -> bool:
    if isinstance(value, BaseException):
        return not field.is_data
    return type(value) is getattr(modules.get("heliograph"), "Error", None)


def _is_tagged(reason: object) -> bool:
    """Return whether a reason is a tuple whose first item is its type, as in Erlang."""
    return type(reason) is tuple and reason != ()


def _describe_failure(field: FailureField, value: Any, urls: UrlRules) -> _Failure:
    reason: Any = value if isinstance(value, BaseException) else value.reason
    while _is_tagged(reason):
        reason = reason[0]
    error_type = description = "_OTHER"
    if isinstance(reason, BaseException):
        error_type = _format_class_name(type(reason))
        message = "" if field.redacted else _get_message(reason)
        description = f"{error_type}: {message}" if message else error_type
    elif field.exports_reason and isinstance(reason, (Enum, str)):
        description = urls.redact_text(_to_text(reason))
        if isinstance(reason, Enum):
            error_type = reason.name or error_type
        elif import_module("re").fullmatch(_ERROR_TYPE_PATTERN, reason):
            error_type = description
    return _Failure(error_type, description[:_MAX_STATUS_LENGTH])


def _format_body(event: str, attributes: Mapping[str, Any]) -> str:
    """Return an event's name and its attributes in logfmt, with the exception first."""
    body = event
    ordered = {"exception.type": None, "exception.message": None, **attributes}
    for key, value in ordered.items():
        if value is None or key == "exception.stacktrace":
            continue
        is_array = type(value) in {list, tuple}
        text = ",".join(map(str, value)) if is_array else str(value)
        if len(text) > _MAX_BODY_VALUE_LENGTH:
            text = text[:_MAX_BODY_VALUE_LENGTH] + "\u2026"
        if " " in text or '"' in text or "=" in text or not text.isprintable():
            text = import_module("json").dumps(text, ensure_ascii=False)
        body += f" {key}={text}"
    if len(body) > _MAX_BODY_LENGTH:
        return body[: _MAX_BODY_LENGTH - 1] + "\u2026"
    return body


def _describe_exceptions(
    event: EventPlan,
    metadata: Any,
    failure: _Failure | None,
    span_error: BaseException | None = None,
) -> dict[str, str]:
    """Return a log record's attributes for the results and exceptions in `metadata`."""
    attributes: dict[str, str] = {}
    unredacted: BaseException | None = None
    for field in event.failures:
        error = metadata.get(field.key)
        if failure is None or not _is_failure(field, error):
            continue
        if field.is_result or not isinstance(error, BaseException):
            attributes["error.type"] = failure.error_type
        elif "exception.type" not in attributes:  # the first one takes precedence
            attributes["exception.type"] = _format_class_name(type(error))
            if not field.redacted:
                unredacted = error
                if message := _get_message(error):
                    attributes["exception.message"] = message
    if event.stacktrace_key is not None:
        traceback = import_module("traceback")  # slow to import
        stack = metadata.get(event.stacktrace_key)
        lines: list[str] = []
        if unredacted is not None:
            lines = traceback.format_exception(unredacted)
        elif span_error is not None:  # `exceptions: frames`
            lines = traceback.format_tb(span_error.__traceback__)
        elif isinstance(stack, traceback.StackSummary):
            lines = stack.format()
        if lines:
            attributes["exception.stacktrace"] = _to_text("".join(lines))
    return attributes


def _format_class_name(cls: type) -> str:
    return f"{cls.__module__}.{cls.__qualname__}".removeprefix("builtins.")


def _get_message(error: BaseException) -> str:
    try:
        return _to_text(str(error))
    except Exception:  # noqa: BLE001 - `__str__` can raise anything
        return ""


def _convert(value: Any, field_type: str, hidden: Sequence[str], urls: UrlRules) -> Any:
    """Convert a value to the attribute type for a catalog type, or raise."""
    if field_type.endswith("[]"):
        item_type = field_type.removesuffix("[]")
        return [_convert(item, item_type, hidden, urls) for item in value]
    value = urls.url_of(_unwrap(value))
    if field_type == "int":
        number = int(value.__index__())
        return number if -_INT64_LIMIT <= number < _INT64_LIMIT else str(number)
    if field_type == "bool":
        return bool(value.__index__())
    if field_type in {"float", "number"}:
        return float(value)
    if issubclass(type(value), (Mapping, list, tuple, bool)):
        dumps = import_module("json").dumps
        value = _to_json_value(value, hidden, urls)
        value = dumps(value, sort_keys=True, ensure_ascii=False)
    return urls.redact_text(_to_text(value))


def _unwrap(value: Any) -> Any:
    return value.value if isinstance(value, Enum) else value


def _to_json_value(value: Any, hidden: Sequence[str], urls: UrlRules) -> Any:
    """Return a value that JSON can represent, with keys that can be sorted."""
    convert = partial(_to_json_value, hidden=hidden, urls=urls)

    def hides(key: object, item: object) -> bool:
        may_be_secret = not isinstance(item, (bool, float, type(None)))
        return key in hidden or (may_be_secret and urls.is_secret(_to_text(key)))

    value = urls.url_of(_unwrap(value))
    names = getattr(value, "_fields", ()) if issubclass(type(value), tuple) else ()
    if names and any(map(hides, names, value)):
        value = dict(zip(names, value, strict=False))
    if issubclass(type(value), Mapping):
        return {
            _to_text(key): "***" if hides(key, item) else convert(item)
            for key, item in value.items()
        }
    if issubclass(type(value), (list, tuple)):
        name = value[0] if len(value) == 2 and type(value[0]) is str else ""
        if name.replace("-", "_").isidentifier() and hides(*value):
            return [name, "***"]
        return [convert(item) for item in value]
    if value is None or issubclass(type(value), (str, int, float)):
        return value
    return _to_text(value)


def _to_text(value: Any) -> str:
    """Return a string that UTF-8 can encode, or the SDK would drop a whole batch."""
    value = _unwrap(value)
    if isinstance(value, (bytes, bytearray, memoryview)):
        return value.hex()
    if isinstance(value, BaseException):  # its message may contain a secret
        return type(value).__qualname__
    return str(value).encode(errors="backslashreplace").decode()
