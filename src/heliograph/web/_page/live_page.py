# SPDX-License-Identifier: Apache-2.0
"""Sets up the live page: starts recording, builds the routes and applies access control."""

from __future__ import annotations

import logging
import os
import sys
import traceback
from collections.abc import Sequence
from functools import cached_property, lru_cache
from pathlib import Path
from typing import Any, Final

from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.trace import get_current_span, get_tracer_provider

from heliograph._core.policy import record
from heliograph.catalog import Catalog, CatalogError
from heliograph.catalog._deferred_documents import load_deferred
from heliograph.catalog._find import discover_catalogs, load_installed, with_embedded
from heliograph.metrics.errors import DirectoryError
from heliograph.otel._auto_instrumentation.providers import is_bridge_provider
from heliograph.otel._bridge import Bridge
from heliograph.otel._process.bridge_registry import running_bridges
from heliograph.web._history import DisplayRedactor, History
from heliograph.web._history.database import FILE_NAME
from heliograph.web._history.recorder import Recorder
from heliograph.web._metrics_endpoint import show_metrics
from heliograph.web._page.authorization import require_authorization
from heliograph.web._page.generated_token import load_token
from heliograph.web._page.page_routes import page_routes
from heliograph.web._page.settings import Page, resolve_token, user_id
from heliograph.web._page.token_auth import require_token
from heliograph.web._panels.catalog_entries import declared
from heliograph.web._routes import METRICS_ROUTE, Response, Route, Routes, WebRequest
lazy from heliograph.otel._auto_instrumentation.missing_instrumentations import missing_packages

_log: Final = logging.getLogger("heliograph.web")
_recorders: Final[dict[Path | None, tuple[History, Recorder]]] = {}

_LOGIN_HINT: Final = "If the service sets HELIOGRAPH_PAGE_TOKEN or Page(token=…), use that instead."


def live_page(page: Page) -> Routes:
    """Start recording this process's spans and log records, and return the page's routes.

    The routes include `/metrics`, so that scrapes are not recorded as requests either. If the data
    directory is unusable, the page reports the reason and the service keeps running.

    Raises:
        ValueError: `HELIOGRAPH_PAGE_TOKEN` is set to an invalid token.
    """
    token = resolve_token(page)
    if token is None and page.authorize is None and not page.authenticated:
        token = _generate_token()
    history, recorder = _start_recording(page)
    routes = page_routes(history, shown_catalogs, _missing_packages, observed=_span_source)
    routes = {**routes, METRICS_ROUTE: show_metrics}
    if token is not None:
        routes = require_token(routes, token, _service_name, _LOGIN_HINT)
    if page.authorize is not None:
        routes = require_authorization(routes)
    return {name: _exclude_from_recording(route, recorder) for name, route in routes.items()}


def _generate_token() -> str:
    """Return the token that this service's workers share, and tell the developer how to get it."""
    token = load_token(_identify_service())
    # Only the application knows its address and the mount path.
    link = f"To open the live page, append this to its URL: #token={token.value}"
    # Python shows nothing below a warning unless logging is configured.
    token.announce("HELIOGRAPH_PAGE_TOKEN is not set. The live page is on", link, _log.warning)
    return token.value


def _identify_service() -> str:
    """Return the service's name or, if it has none yet, the file that is creating the page."""
    name = _service_name() or os.environ.get("OTEL_SERVICE_NAME", "")
    if name and not name.startswith("unknown_service"):
        return name
    for frame, _ in traceback.walk_stack(sys._getframe()):
        if not frame.f_globals.get("__name__", "").startswith("heliograph."):
            return os.path.realpath(frame.f_code.co_filename)
    return name


def _start_recording(page: Page) -> tuple[History, Recorder]:
    """Return the history and the recorder that all pages with the same directory share."""
    named = page.named()
    directory = None if named is None else named.resolve()
    if directory not in _recorders:
        history = History(
            _DatabaseFile(page), create_redactor(), slow=page.slow, fields=page.fields
        )
        _recorders[directory] = history, Recorder(history)
    history, recorder = _recorders[directory]
    history.add_fields(page.fields)
    if page.slow != history.slow:
        _log.warning(
            "Ignoring slow=%s, because an earlier live page with the same directory has slow=%s. "
            "Use the same value for both, or give each page its own directory.",
            page.slow,
            history.slow,
        )
    return history, recorder


def _bridges() -> list[Bridge]:
    return [bridge for bridge in running_bridges() if isinstance(bridge, Bridge)]


def _service_name() -> str:
    """Return the `service.name` that this process exports, or an empty string."""
    resources = (bridge.resource for bridge in _bridges())
    return next((str(resource.get("service.name", "")) for resource in resources if resource), "")


class _DatabaseFile:
    """Returns the path of the page's database, and creates the file on first use.

    Creation is lazy because a server may import the application as root and then start workers as
    another user, who couldn't write to root's file.
    """

    def __init__(self, page: Page) -> None:
        self._page = page
        self._path_by_user: dict[int, Path] = {}
        self._last_error = ""

    def __call__(self) -> Path:
        user = user_id()
        # A temporary file cleaner may have deleted the file since the last call.
        if user not in self._path_by_user or not os.access(self._path_by_user[user], os.W_OK):
            try:
                # The application may change its working directory later.
                file = self._page.place().absolute() / FILE_NAME
                file.touch(mode=0o600)
            except (DirectoryError, OSError) as error:
                if str(error) != self._last_error:
                    self._last_error = str(error)
                    _log.warning("The live page is off: %s", error)
                raise DirectoryError(str(error)) from error
            self._last_error = ""
            self._path_by_user[user] = file
        return self._path_by_user[user]


def _exclude_from_recording(route: Route, recorder: Recorder) -> Route:
    """Wrap a route so that its requests aren't recorded. An open page polls every two seconds."""

    def serve(request: WebRequest) -> Response:
        context = get_current_span().get_span_context()
        if context.is_valid:
            recorder.ignore(context.trace_id)
        recorder.ignore_mount(request.root)
        return route(request)

    return serve


class _PageCatalogs:
    """The service's catalogs, or else the project's, followed by all other installed catalogs."""

    def __init__(self, exported: Sequence[Catalog]) -> None:
        by_name = {
            document.name: document for catalog in exported for document in catalog.documents
        }
        documents = list(by_name.values())
        self._errors: list[str] = []
        try:
            others = load_installed(documents) if exported else discover_catalogs()
            others = [load_deferred(document) for document in others]
            self._catalog = Catalog(with_embedded([*documents, *others]))
        except CatalogError as error:
            self._catalog = exported[0] if exported else Catalog([])
            self._errors = [str(problem) for problem in error.faults]

    @cached_property
    def shown(self) -> dict[str, Any]:
        return {**declared(self._catalog), "faults": self._errors}


_load_catalogs: Final = lru_cache(maxsize=4)(_PageCatalogs)


def _exported_catalogs() -> tuple[Catalog, ...]:
    """Return the catalogs that this process exports."""
    # Not cached, because `otel.configure` may be called after the page is mounted.
    return tuple(bridge.catalog for bridge in _bridges())


def _span_source() -> str:
    """Return which spans the page receives, as one of the values that `page_routes` documents."""
    bridges = [bridge for bridge in _bridges() if not bridge.disabled]
    if any(bridge.exports_libraries for bridge in bridges):
        return "libraries"
    provider = get_tracer_provider()
    if isinstance(provider, TracerProvider) and not is_bridge_provider(provider):
        return "application"
    return "heliograph" if bridges else "nothing"


def _missing_packages() -> Sequence[str]:
    """Return the instrumentation packages that the service's libraries need but that it lacks."""
    if not any(bridge.exports_libraries for bridge in _bridges()):
        return ()
    return missing_packages()


def create_redactor() -> DisplayRedactor:
    """Return a redactor that omits the sensitive attributes of every catalog the process knows."""
    discover_catalogs()
    return DisplayRedactor(lambda: record.policy.sensitive_attributes)


def shown_catalogs() -> dict[str, Any]:
    """Return the data for the page's catalog browser, with the service's catalogs first."""
    return _load_catalogs(_exported_catalogs()).shown
