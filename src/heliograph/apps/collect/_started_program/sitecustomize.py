# SPDX-License-Identifier: Apache-2.0
"""Zero-code auto-instrumentation for web services started by `heliograph collect`.

`collect` puts this directory on PYTHONPATH, so Python imports the module at startup. Export is
enabled on the first request, because by then the application has configured its own exporter if
it has one, which takes precedence. Processes that handle no requests are unaffected.

Only the standard library is imported at the top level, because the application's environment may
lack heliograph, and `collect` has to report that.
"""

from __future__ import annotations

import os
import sys
import threading
from collections.abc import Callable, Sequence
from functools import wraps
from importlib import import_module
from importlib.abc import Loader, MetaPathFinder
from importlib.util import find_spec
from inspect import iscoroutinefunction
from pathlib import Path
from types import ModuleType
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from importlib.machinery import ModuleSpec

REASONS: Final = "HELIOGRAPH_COLLECT_REASONS"
"""Environment variable: the directory where each process reports why it may send no spans."""
INSTALL_HINT: Final = "<install the otel extra>"
"""A placeholder in a reason. `collect` replaces it, because it knows heliograph's source."""

_DJANGO_MODULE: Final = "django.core.handlers.base"
# The first method that a request passes through in each framework. Django is hooked earlier, when
# it loads its middleware list, because its instrumentation adds itself to that list.
_ENTRY_POINTS: Final = {
    _DJANGO_MODULE: ("BaseHandler", "load_middleware"),
    "fastapi.applications": ("FastAPI", "__call__"),
    "flask.app": ("Flask", "__call__"),
    "starlette.applications": ("Starlette", "__call__"),
}
# The module in which uvicorn loads the application, which may not use any framework.
_UVICORN_MODULE: Final = "uvicorn.config"


class _FrameworkImportHook(MetaPathFinder, Loader):
    """An import hook that patches each framework's entry point to enable export."""

    def __init__(self) -> None:
        self._finding = False
        self._loaders: dict[str, Any] = {}

    def find_spec(
        self, name: str, _path: Sequence[str] | None, _target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if self._finding or name not in (*_ENTRY_POINTS, _UVICORN_MODULE):
            return None
        self._finding = True
        try:
            spec = find_spec(name)
        finally:
            self._finding = False
        if spec is not None:
            self._loaders[name], spec.loader = spec.loader, self
        return spec

    def create_module(self, spec: ModuleSpec) -> ModuleType | None:
        module: ModuleType | None = self._loaders[spec.name].create_module(spec)
        return module

    def exec_module(self, module: ModuleType) -> None:
        loader = module.__loader__ = self._loaders[module.__name__]
        if module.__spec__ is not None:
            module.__spec__.loader = loader
        loader.exec_module(module)
        if module.__name__ == _UVICORN_MODULE:
            module.Config.load = _wrap_uvicorn_load(module.Config.load)
            return
        owner, method = _ENTRY_POINTS[module.__name__]
        entry_point = getattr(module, owner)
        wrap = _wrap_django_load if module.__name__ == _DJANGO_MODULE else _wrap_entry_point
        setattr(entry_point, method, wrap(getattr(entry_point, method)))


def _wrap_entry_point(entry_point: Callable[..., Any]) -> Callable[..., Any]:
    if iscoroutinefunction(entry_point):  # servers inspect this, so the wrapper must be async too

        @wraps(entry_point)
        async def enter_async(application: Any, scope: Any, receive: Any, send: Any) -> None:
            # Skip the lifespan phase, during which applications configure their own export.
            if not _setup.is_done and scope["type"] != "lifespan":
                # Instrumentation only takes effect if the middleware stack is rebuilt.
                application.middleware_stack = None
                _on_first_request()
            await entry_point(application, scope, receive, send)

        return enter_async

    @wraps(entry_point)
    def enter(*args: Any, **options: Any) -> Any:
        if not _setup.is_done:
            _on_first_request()
        return entry_point(*args, **options)

    return enter


def _wrap_django_load(load_middleware: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap Django's startup to enable export, but only report to `collect` after a request."""

    @wraps(load_middleware)
    def load_observed(*args: Any, **options: Any) -> Any:
        if not _setup.is_done:
            reason = _setup.run()
            request_started = import_module("django.core.signals").request_started

            def report(**_: object) -> None:
                request_started.disconnect(report)
                _write_reason(reason)

            request_started.connect(report, weak=False)
        return load_middleware(*args, **options)

    return load_observed


def _wrap_uvicorn_load(load: Callable[[Any], None]) -> Callable[[Any], None]:
    """Wrap uvicorn's loader to instrument ASGI applications without a framework, like datasette."""

    @wraps(load)
    def load_observed(config: Any) -> None:
        load(config)
        application = config.loaded_app

        async def enter(scope: Any, receive: Any, send: Any) -> None:
            nonlocal application
            if (
                not _setup.is_done
                and scope["type"] != "lifespan"
                and _ENTRY_POINTS.keys().isdisjoint(sys.modules)
            ):
                application = _on_first_request(application)
            await application(scope, receive, send)

        config.loaded_app = enter

    return load_observed


class _ExportSetup:
    """Enables export once per process."""

    def __init__(self) -> None:
        self.is_done = False
        self._reason = ""
        self._locks: dict[str, threading.Lock] = {}

    def run(self) -> str:
        """Enable export, and return why no spans may arrive or an empty string.

        Concurrent requests wait, because Flask can't be instrumented once it has handled one.
        """
        # The lock is created on first use, by which time gevent has patched `threading`.
        with self._locks.setdefault("setup", threading.Lock()):
            if not self.is_done:
                try:
                    self._reason = _enable_export()
                finally:
                    self.is_done = True
        return self._reason


_setup: Final = _ExportSetup()


def _on_first_request(asgi_app: Any = None) -> Any:
    """Enable export. Return the ASGI application `asgi_app`, instrumented if possible."""
    reason = _setup.run()
    if asgi_app is not None and not reason:
        try:
            from opentelemetry.instrumentation.asgi import OpenTelemetryMiddleware
        except ImportError:
            reason = (
                "To see its requests: "
                "pip install opentelemetry-instrumentation-asgi opentelemetry-sdk"
            )
        else:
            asgi_app = OpenTelemetryMiddleware(asgi_app, exclude_spans=["receive", "send"])
    _write_reason(reason)
    return asgi_app


def _write_reason(reason: str) -> None:
    if directory := os.environ.get(REASONS):
        try:
            Path(directory, str(os.getpid())).write_text(reason, "utf-8")
        except OSError:  # `collect` has exited
            return


def _enable_export() -> str:
    """Enable auto-instrumentation, and return why no spans may arrive or an empty string."""
    try:
        from opentelemetry import trace

        from heliograph import default, otel
        from heliograph._core.policy import ALL_NAMESPACES, declare_policy
        from heliograph.otel._auto_instrumentation.missing_instrumentations import (
            warn_missing_packages,
        )
        from heliograph.otel._bridge import bridges_of
    except ImportError as failure:
        return (
            f"{sys.executable} cannot export: {failure}. If it is Python 3.15 or newer, "
            f"activate its environment, and then:\n{INSTALL_HINT}"
        )
    has_provider = not isinstance(trace.get_tracer_provider(), trace.ProxyTracerProvider)
    if has_provider or bridges_of(default()):
        return "The application configures its own exporter, which may send elsewhere."
    has_service_name = "OTEL_SERVICE_NAME" in os.environ or "service.name" in os.environ.get(
        "OTEL_RESOURCE_ATTRIBUTES", ""
    )
    # This export is never deployed, so a catalog that only pyproject.toml lists is safe.
    declare_policy({"explicit_catalogs": [ALL_NAMESPACES]})
    otel.configure(auto_instrument=True, service_name=None if has_service_name else Path.cwd().name)
    warn_missing_packages()
    return ""


def _import_shadowed() -> None:
    """Import the `sitecustomize` module that this one shadows, if any."""
    shim_directory = str(Path(__file__).parent)
    sys.path[:] = [entry for entry in sys.path if entry != shim_directory]
    shim_module = sys.modules.pop("sitecustomize")
    try:
        import_module("sitecustomize")
    except ImportError:
        sys.modules["sitecustomize"] = shim_module


if __name__ == "sitecustomize":
    sys.meta_path.insert(0, _FrameworkImportHook())
    _import_shadowed()
