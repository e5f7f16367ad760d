# SPDX-License-Identifier: Apache-2.0
"""Hooks: the named changes to the host process, such as monkey patches and signal handlers.

Code that changes the process does so under one of these names, so that users can turn the change
off. A test compares the list below with a snapshot of the process. `otel.configure` installs every
hook but `live_page`, and those from `log_export` on only with `auto_instrument=True`.
`otel.instrument` installs `signals`, `atexit`, `os_exit` and `log_fields`. A hook that fails logs
one warning and is skipped.

Hooks:
    signals: Installs handlers for `SIGTERM` and `SIGHUP`, and for SIGINT if it is `SIG_DFL`. Wraps
        the handlers of uvicorn (`Server.handle_exit`) and gunicorn (`Worker.init_signals` and
        `ASGIWorker.init_signals`), `Worker.load_wsgi`, `ASGIWorker.load_wsgi` and
        `GeventWorker.patch`. Replaces the module `signal` in `uvicorn.server`, so that it restores
        our handlers. In a pool's worker, takes the wakeup descriptor and starts a thread. If
        disabled, a signal that terminates the process loses pending data.
    atexit: Registers the `atexit` handler for the final flush. Asks the persistent workers of
        PyTorch's data loaders to finish before `multiprocessing` terminates them at exit.
    os_exit: Wraps `os._exit`. It flushes in children of `multiprocessing`, and in processes that
        have imported Airflow's task supervisor, Celery's pool, RQ's worker or PySpark's worker.
    spawn: Makes `spawn` and `forkserver` children call `configure` when they start.
    log_fields: Wraps `Logger.callHandlers` to add four `otel*` fields and the bound fields to every
        log record. Importing `heliograph.otel` wraps `Formatter.formatMessage` to supply defaults,
        which only the environment variable prevents. Once an object is bound, wraps
        `QueueHandler.enqueue` and `SocketHandler.makePickle`. If disabled,
        `OTEL_PYTHON_LOG_CORRELATION` is ignored.
    log_export: Wraps `Logger.callHandlers`, `Handler.handle` and `Handler.__init__`. If
        `logging.handlers` or loguru is imported, also searches the heap for instances of
        `LoggingHandler` and `QueueListener`.
    instrumentations: Enables the installed instrumentations, which patch their libraries. Wraps the
        constructors of web applications, such as `Flask.__init__`, and adds a `sys.meta_path`
        finder for pymodbus.
    import_hook: Adds a `sys.meta_path` finder that instruments each library when it is imported.
        For Django, wraps `BaseHandler.load_middleware`. Patches SQLAlchemy's instrumentation so
        that it doesn't import the asyncio extension and the ORM. If disabled, `configure` imports
        and instruments all libraries immediately, and Django needs `DJANGO_SETTINGS_MODULE` first.
    existing_objects: Scans the heap for applications and engines, rebinds instrumented functions
        that modules have already imported, and warns about earlier Kafka clients and taskiq
        brokers.
    request_boundaries: Wraps the ASGI and Django instrumentations' middleware, Starlette's
        `RedirectResponse.__call__`, and streamed bodies. Connects to Flask's, Django's and Celery's
        signals, and reorders the Flask instrumentation's hooks. For `bind`, even with
        `OTEL_SDK_DISABLED`, wraps `FastAPI.__call__`, `Starlette.__call__`,
        `BaseHTTPMiddleware.__call__`, `Flask.__call__`, `Flask.test_request_context` and the `with`
        methods of its result's class, `ASGIHandler.__call__`, `AsyncClientHandler.__call__`,
        `BaseHandler.get_response`, `HttpResponseBase.close`, and Celery's `trace.send_prerun` and
        `trace.send_postrun`. If disabled, request spans can be missing, end early, or join an
        earlier request, and `bind` without `with` needs a span.
    prometheus_client: Patches prometheus_client's registry and the classes of its metrics. Adds a
        `sys.meta_path` finder until it is imported, and a fork hook that runs in the child.
    live_page: Only the live page installs this hook. Wraps the SDK's `TracerProvider.get_tracer`
        and `LoggerProvider.get_logger`. If disabled, the page misses the first half second of a
        global provider that the application installs later.
    none: These changes belong to no hook. `configure` starts the daemon threads `heliograph-otel-*`
        and `heliograph-end`, registers fork hooks, and wraps OpenTelemetry's global propagator
        unless `propagate=False`. With `auto_instrument=True`, it sets the global providers, which
        register their own exit handlers. Importing heliograph registers an `atexit` handler that is
        idle until then. With `thread_inherit_context`, `bind` and `configure` wrap `Thread.start`,
        so that threads don't inherit the bound fields and the current span.

When the last bridge has shut down, and no live page is recording, the threads stop. The propagator
and the hooks `signals`, `atexit`, `os_exit`, `spawn`, `log_export` and `live_page` are then
restored, unless other code has wrapped or replaced them. Signal handlers can only be restored in
the main thread. `log_fields` stays, because a log format may name its fields. So do the
instrumentations, the other patches and the global providers, which export nothing until another
bridge enables auto-instrumentation.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Collection, Generator
from contextlib import contextmanager
from functools import wraps
from types import FunctionType
from typing import Any, Final, Literal, TypeAlias, get_args

HookName: TypeAlias = Literal[
    "signals",
    "atexit",
    "os_exit",
    "spawn",
    "log_fields",
    "log_export",
    "instrumentations",
    "import_hook",
    "existing_objects",
    "request_boundaries",
    "prometheus_client",
    "live_page",
]
HOOK_NAMES: Final[tuple[HookName, ...]] = get_args(HookName)
ALL_HOOKS: Final = "all"
DISABLED_HOOKS_ENV_VAR: Final = "HELIOGRAPH_DISABLED_HOOKS"

_log: Final = logging.getLogger("heliograph.otel")
_failed_features: Final[set[str]] = set()


class Hooks:
    """The hooks that the application has disabled, and the patches that can be undone."""

    def __init__(self) -> None:
        self.disabled: Collection[str] = ()
        """The latest `disabled_hooks` argument, which adds to the environment variable."""
        self._patches: dict[tuple[object, str], tuple[object, object]] = {}

    def patch(self, owner: object, name: str, wrap: Callable[[Any], object]) -> None:
        """Replace an attribute with `wrap(attribute)`, unless it is already patched."""
        if (owner, name) not in self._patches:
            original = getattr(owner, name)
            wrapper = wrap(original)
            setattr(owner, name, wrapper)
            self._patches[owner, name] = original, wrapper

    def restore(self) -> None:
        """Undo the patches, except those that another tool has wrapped in turn."""
        for (owner, name), (original, wrapper) in self._patches.copy().items():
            if getattr(owner, name) is wrapper:
                setattr(owner, name, original)
                del self._patches[owner, name]


process_hooks: Final = Hooks()


def disabled_by_environment() -> list[str]:
    """Return the names in `HELIOGRAPH_DISABLED_HOOKS`, including unknown ones."""
    return os.environ.get(DISABLED_HOOKS_ENV_VAR, "").lower().replace(",", " ").split()


def enabled_hooks(disabled: Collection[str]) -> list[HookName]:
    """Return the hooks that neither `disabled` nor the environment variable lists."""
    names = {*disabled, *disabled_by_environment()}
    return [] if ALL_HOOKS in names else [name for name in HOOK_NAMES if name not in names]


def is_enabled(name: HookName) -> bool:
    """Return whether a hook may be installed. This is too slow for a hot path."""
    return name in enabled_hooks(process_hooks.disabled)


def hook[**P](name: HookName) -> Callable[[Callable[P, object]], Callable[P, None]]:
    """Decorate a function that installs a hook, so that it is skipped if the hook is disabled.

    The function is also `guarded`, so it never raises into the application.
    """

    def decorate(install: Callable[P, object]) -> Callable[P, None]:
        @wraps(install)
        def install_if_enabled(*args: P.args, **options: P.kwargs) -> None:
            if is_enabled(name):
                with guarded(f"The {name} hook"):
                    install(*args, **options)

        return install_if_enabled

    return decorate


def as_logging_frame[**Params](wrapper: Callable[Params, Any]) -> Callable[Params, Any]:
    """Make a wrapper's frames look like those of `logging`, which handlers skip to find the caller.

    Loguru's intercept handler recognizes them by their file, and structlog by their module's name.
    The wrapper gets a copy of its module's globals, so define the names that it uses before it.
    """
    code = wrapper.__code__.replace(co_filename=logging.addLevelName.__code__.co_filename)
    namespace = wrapper.__globals__ | {"__name__": "logging"}
    return FunctionType(code, namespace, closure=wrapper.__closure__)


@contextmanager
def guarded(feature: str) -> Generator[None]:
    """Suppress errors in a block that relies on another package's private names, and warn once.

    Args:
        feature: What stops working if the block fails, as the subject of a sentence.
    """
    try:
        yield
    except Exception as failure:  # noqa: BLE001 - a new version of a package may raise anything
        if feature not in _failed_features:
            _failed_features.add(feature)
            _log.warning(
                "%s is unavailable, probably because of an unsupported package version: %r",
                feature,
                failure,
            )
