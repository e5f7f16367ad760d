# SPDX-License-Identifier: Apache-2.0
"""Auto-instrumentation: enable every installed OpenTelemetry instrumentation library."""

from __future__ import annotations

import gc
import logging
import os
import re
import sys
import warnings
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial, wraps
from importlib.metadata import EntryPoint, entry_points
from importlib.util import find_spec
from inspect import signature
from typing import Any, Final

from heliograph._util.distributions import distribution_name
from heliograph.otel._auto_instrumentation.async_engines import wrap_async_engines_on_import
from heliograph.otel._auto_instrumentation.broken_instrumentations import (
    is_library_absent,
    suggest_fix,
)
from heliograph.otel._auto_instrumentation.cancelled_calls import end_spans_of_cancelled_calls
from heliograph.otel._auto_instrumentation.early_clients import (
    warn_of_early_kafka_clients,
    warn_of_early_taskiq_brokers,
)
from heliograph.otel._auto_instrumentation.missing_instrumentations import (
    LIBRARIES,
    globals_of,
    version_conflicts,
)
from heliograph.otel._auto_instrumentation.mounted_applications import count_once
from heliograph.otel._auto_instrumentation.request_boundaries import (
    cover_django_requests,
    cover_flask_requests,
)
from heliograph.otel._auto_instrumentation.statement_spans import trace_sqlite_shortcuts
from heliograph.otel._process.hooks import guarded, hook, is_enabled

_log: Final = logging.getLogger("heliograph.otel")

# heliograph exports this data itself, so these instrumentations would duplicate it.
_REDUNDANT_INSTRUMENTATIONS: Final = frozenset({"heliograph", "logging"})

# These instrumentations replace the application class, which has no effect on modules that have
# already imported it. Each application instance is therefore instrumented instead.
_APPLICATION_CLASSES: Final = {
    "fastapi": ("fastapi", "FastAPI"),
    "flask": ("flask", "Flask"),
    "starlette": ("starlette.applications", "Starlette"),
}

_MODULE_PREFIX: Final = "opentelemetry.instrumentation."
_DJANGO_HANDLERS: Final = "django.core.handlers.base"
# The instrumentations that are deferred until their library is imported. They are keyed by their
# object reference, because two packages may use the same name.
_deferred: Final[dict[str, EntryPoint]] = {}

_INSTRUMENTATION_ONLY_VARIABLES: Final = (
    "OTEL_INSTRUMENTATION_HTTP_CAPTURE_HEADERS_",
    "OTEL_PYTHON_EXCLUDED_URLS",
    "OTEL_PYTHON_FASTAPI_EXCLUDED_URLS",
    "OTEL_PYTHON_INSTRUMENTATION_HTTP_CAPTURE_ALL_METHODS",
)


def instrument_installed(*, transport_spans: bool = True) -> None:
    """Enable all installed instrumentations except OTEL_PYTHON_DISABLED_INSTRUMENTATIONS.

    Loading an instrumentation imports its library, so for known libraries, loading is deferred
    until the application imports them. If an instrumentation fails, the error is logged and the
    others are still enabled. With `transport_spans`, web frameworks create a span for each ASGI
    message.
    """
    entries = _find_enabled_entries()
    if not entries:
        return
    may_defer, may_scan = is_enabled("import_hook"), is_enabled("existing_objects")
    existing = _find_existing_instances() if may_scan else []
    may_have_wrapped_functions = False
    for entry in entries:
        if may_defer and _defer(entry, transport_spans):
            continue
        if not entry.module.startswith("heliograph."):  # ours only patch methods
            may_have_wrapped_functions = True
        if entry.name == "django" and _django_lacks_settings():
            # The instrumentation would give Django empty settings, which break the application.
            _log.warning(
                "django is not instrumented: with import_hook disabled, "
                "set DJANGO_SETTINGS_MODULE before calling otel.configure"
            )
        else:
            _enable(entry, existing, transport_spans)
    if may_have_wrapped_functions:
        _rebind_wrapped_functions()


def find_broken_instrumentations() -> Iterator[tuple[EntryPoint, Exception]]:
    """Load the instrumentations without enabling them, and yield each broken one with its error."""
    for entry in _find_enabled_entries():
        try:
            with warnings.catch_warnings(action="ignore"):
                entry.load()
        except Exception as failure:  # noqa: BLE001 - the package may raise anything
            if not is_library_absent(entry, _libraries_of(entry), failure):
                yield entry, failure


def _find_enabled_entries() -> list[EntryPoint]:
    excluded = os.environ.get("OTEL_PYTHON_DISABLED_INSTRUMENTATIONS", "").split(",")
    disabled = _REDUNDANT_INSTRUMENTATIONS | {name.strip() for name in excluded}
    if "*" in disabled:
        return []
    installed = entry_points(group="opentelemetry_instrumentor")
    return [entry for entry in installed if entry.name not in disabled]


def _defer(entry: EntryPoint, transport_spans: bool) -> bool:
    """Defer an instrumentation until its library is imported, and return whether it was."""
    libraries = _libraries_of(entry)
    if not libraries or _is_ready(entry.name, libraries):
        return False
    try:
        from wrapt import register_post_import_hook  # a dependency of every instrumentation
    except ImportError:
        return False

    def enable(_module: object = None) -> None:
        # If the application imports the instrumentation, which imports the library, the
        # instrumentor doesn't exist yet. The hook on the instrumentation's module runs later.
        module = sys.modules.get(entry.module)
        is_loadable = module is None or hasattr(module, entry.attr)
        if is_loadable and _deferred.pop(entry.value, None) is not None:
            _enable(entry, [], transport_spans)

    if entry.value not in _deferred:
        _deferred[entry.value] = entry
        if entry.name == "django":
            register_post_import_hook(partial(_before_django_middleware, enable), _DJANGO_HANDLERS)
        else:
            for name in (*libraries, entry.module):
                register_post_import_hook(enable, name)
    return True


def _is_ready(name: str, libraries: list[str]) -> bool:
    """Return whether a library is imported or, for Django, has loaded its settings."""
    if name == "django":
        settings = globals_of(sys.modules.get("django.conf")).get("settings")
        return bool(getattr(settings, "configured", False))
    return any(library in sys.modules for library in libraries)


def _django_lacks_settings() -> bool:
    """Return whether Django is installed, but has neither settings nor a module to load them."""
    return (
        not os.environ.get("DJANGO_SETTINGS_MODULE")
        and not _is_ready("django", [])
        and ("django" in sys.modules or find_spec("django") is not None)
    )


def _libraries_of(entry: EntryPoint) -> list[str]:
    """Return the top-level modules that an instrumentation is for, or nothing if it is unknown.

    A name alone doesn't identify a library: `exceptions` may be a module of the application, and
    `langchain` patches `langchain_core`. Waiting for such a module would silently lose telemetry.
    """
    if not entry.module.startswith(_MODULE_PREFIX):
        return []
    name = entry.module.removeprefix(_MODULE_PREFIX).partition(".")[0]
    # A submodule's hook would run before the submodule is an attribute of its package.
    modules = {
        module.partition(".")[0]
        for module, instrumentation in LIBRARIES.items()
        if module == entry.name or instrumentation == name.replace("_", "-")
    }
    if modules or name in sys.stdlib_module_names:
        modules.add(entry.name)  # a package may have an entry point for each of several libraries
    return sorted(filter(str.isidentifier, modules))


def _before_django_middleware(enable: Callable[[], None], handlers: Any) -> None:
    """Call `enable` before Django loads its middleware.

    The instrumentation adds itself to Django's settings. If it were enabled earlier, before
    DJANGO_SETTINGS_MODULE is set, it would leave Django with empty settings.
    """
    with guarded("Django's instrumentation"):
        original_load = handlers.BaseHandler.load_middleware

        @wraps(original_load)
        def enable_and_load(*args: Any, **options: Any) -> Any:
            enable()
            return original_load(*args, **options)

        handlers.BaseHandler.load_middleware = enable_and_load


def _enable(entry: EntryPoint, existing: list[Any], transport_spans: bool) -> None:
    """Load and enable an instrumentation, and log any failure."""
    try:
        instrumentor = entry.load()()
    except Exception as failure:  # noqa: BLE001 - the package may raise anything
        is_absent = is_library_absent(entry, _libraries_of(entry), failure)
        level = logging.DEBUG if is_absent else logging.WARNING
        reason = str(failure) if isinstance(failure, ImportError) else repr(failure)
        _log.log(level, "%s is not instrumented: %s; %s", entry.name, reason, suggest_fix(entry))
        return
    package = distribution_name(entry.dist) or entry.name
    try:
        _instrument(entry.name, package, instrumentor, existing, transport_spans)
    except ImportError as failure:
        # The library is incomplete, such as SQLAlchemy 2.1 without greenlet.
        _log.warning("%s is not instrumented: %s", entry.name, failure)
    except Exception as failure:  # noqa: BLE001 - the package may raise anything
        fix = ""
        if entry.name == "aws-lambda" and isinstance(failure, AttributeError):
            fix = "; call otel.configure below the handler, at the end of its module"
        _log.warning("%s could not be instrumented: %r%s", entry.name, failure, fix)
    asgi = globals_of(sys.modules.get(f"{_MODULE_PREFIX}asgi"))
    if "OpenTelemetryMiddleware" in asgi:
        count_once(asgi["OpenTelemetryMiddleware"])


def _instrument(
    name: str, package: str, instrumentor: Any, existing: list[Any], transport_spans: bool
) -> None:
    if instrumentor.is_instrumented_by_opentelemetry:
        return
    conflict = None
    if needed := instrumentor.instrumentation_dependencies():
        # Only OpenTelemetry's instrumentations declare dependencies, and they install this package.
        from opentelemetry.instrumentation.dependencies import get_dependency_conflicts

        conflict = get_dependency_conflicts(needed)
    if conflict is not None:
        installed = conflict.found or conflict.found_any
        if installed:
            version_conflicts[package] = (
                f"needs {conflict.required or conflict.required_any}, not {installed}"
            )
        return
    if name in _APPLICATION_CLASSES:
        module, class_name = _APPLICATION_CLASSES[name]
        application: type = getattr(sys.modules[module], class_name)
        instrument_app = instrumentor.instrument_app
        if name == "fastapi" and not transport_spans and _can_use_fastapi_telemetry():
            instrument_app = _disable_operation_spans
        elif name == "flask":
            instrument_app = partial(_instrument_flask, instrument_app)
        elif not transport_spans and "exclude_spans" in signature(instrument_app).parameters:
            instrument_app = partial(instrument_app, exclude_spans=["receive", "send"])
        _instrument_new_instances(application, instrument_app)
        for instance in existing:
            if isinstance(instance, application) and not _is_instrumented(instance):
                if instrument_app is not _disable_operation_spans:
                    _warn_if_started(instance)
                instrument_app(instance)
        return
    options = {}
    if name == "sqlalchemy":
        wrap_async_engines_on_import(instrumentor)
        engine = sys.modules["sqlalchemy.engine"].Engine
        options["engines"] = [instance for instance in existing if isinstance(instance, engine)]
    elif name == "confluent_kafka":
        warn_of_early_kafka_clients()
    elif name == "taskiq":
        warn_of_early_taskiq_brokers(existing)
    instrumentor.instrument(skip_dep_check=True, **options)
    if name == "sqlite3":
        with guarded("Tracing sqlite3's `Connection.execute`"):
            trace_sqlite_shortcuts()
    elif name == "django":
        cover_django_requests()
    elif name == "grpc_aio_client":
        end_spans_of_cancelled_calls()


def _warn_if_started(application: Any) -> None:
    """Warn if a FastAPI or Starlette application has already built its middleware stack."""
    # Rebuilding the stack would create the application's middleware twice, which may not be safe.
    if getattr(application, "middleware_stack", None) is not None:
        _log.warning(
            "The %s application has already started, so its instrumentation has no effect. Call "
            "otel.configure when its module is imported, not in a lifespan or startup handler.",
            type(application).__name__,
        )


def _instrument_flask(instrument_app: Callable[[Any], object], application: Any) -> None:
    instrument_app(application)
    cover_flask_requests(application)


def _can_use_fastapi_telemetry() -> bool:
    """Return whether FastAPI's faster built-in telemetry can replace the instrumentation.

    Only the instrumentation supports the environment variables that exclude URLs, or capture
    headers or all methods. It is also the only source of the old HTTP semantic conventions, which
    dashboards may depend on unless OTEL_SEMCONV_STABILITY_OPT_IN selects the stable ones.
    """
    return (
        find_spec("fastapi.telemetry") is not None
        and "http" in re.split(r"[, ]+", os.environ.get("OTEL_SEMCONV_STABILITY_OPT_IN", ""))
        and not any(name.startswith(_INSTRUMENTATION_ONLY_VARIABLES) for name in os.environ)
    )


def _disable_operation_spans(application: Any) -> None:
    """Make FastAPI create a span per request, but none for dependencies or the response."""
    with guarded("Omitting FastAPI's operation spans"):
        application._telemetry["operation_spans"] = False
    application._is_instrumented_by_opentelemetry = True  # keeps Starlette's instrumentation away


def _find_existing_instances() -> list[Any]:
    """Find the web applications, engines and brokers that were created before `configure`."""
    kinds: set[type] = set()
    others = (("sqlalchemy.engine", "Engine"), ("taskiq", "AsyncBroker"))
    for module, name in (*_APPLICATION_CLASSES.values(), *others):
        if (kind := globals_of(sys.modules.get(module)).get(name)) is not None:
            kinds |= _with_subclasses(kind)
    if not kinds:
        return []
    objects = gc.get_objects()
    # `get_objects` omits frozen objects. An instance can only be frozen if its class is too.
    if gc.get_freeze_count() and not {*map(id, kinds)}.issubset(map(id, objects)):
        _log.warning(
            "Applications and engines that were created before gc.freeze() are not instrumented. "
            "Call otel.configure before gc.freeze()."
        )
    # Use `type`, because `isinstance` reads `__class__`, which has side effects on lazy proxies.
    return [instance for instance in objects if type(instance) in kinds]


def _with_subclasses(kind: type) -> set[type]:
    return {kind}.union(*map(_with_subclasses, kind.__subclasses__()))


def _is_instrumented(application: Any) -> bool:
    return getattr(application, "_is_instrumented_by_opentelemetry", False)


@hook("existing_objects")
def _rebind_wrapped_functions() -> None:
    """Rebind functions that modules imported before an instrumentation wrapped them.

    Most applications run `from sqlalchemy import create_engine` before `configure`. Modules in the
    function's own package keep the original, because internal calls would create duplicate spans.
    """
    wrapt = sys.modules.get("wrapt")
    if wrapt is None:  # nothing was wrapped
        return
    modules = list(sys.modules.copy().items())
    wrappers: dict[int, Any] = {
        id(value.__wrapped__): value
        for _, module in modules
        for value in list(globals_of(module).values())
        if type(value) is wrapt.FunctionWrapper
    }
    for module_name, module in modules:
        package = module_name.partition(".")[0]
        for name, value in list(globals_of(module).items()):
            wrapper = wrappers.get(id(value))
            if wrapper is not None and str(wrapper.__module__).partition(".")[0] != package:
                with suppress(AttributeError, TypeError):  # a module proxy may be read-only
                    setattr(module, name, wrapper)


_instrumented: Final[set[type]] = set()


def _instrument_new_instances(application: Any, instrument_app: Callable[[Any], object]) -> None:
    """Patch an application class so that every new instance is instrumented."""
    if application in _instrumented:
        return
    _instrumented.add(application)
    original_init = application.__init__

    @wraps(original_init)
    def init_and_instrument(self: Any, *args: Any, **options: Any) -> None:
        original_init(self, *args, **options)
        if not _is_instrumented(self):
            with guarded(f"Instrumenting {application.__name__}"):
                instrument_app(self)

    application.__init__ = init_and_instrument
