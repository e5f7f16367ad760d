# SPDX-License-Identifier: Apache-2.0
"""Routing table, request and response types shared by the ASGI and WSGI adapters.

A routing table maps paths to handler functions. Paths are relative to the mount point and have no
leading slash. Responses must only contain relative URLs, because a proxy may rewrite the path.
"""

from __future__ import annotations

import sys
from collections.abc import AsyncIterator, Callable, Mapping
from enum import Enum, auto
from typing import Final, NamedTuple
from urllib.parse import urlencode

lazy from heliograph.otel._auto_instrumentation.own_pages import exclude_current_request

# Pages may only run scripts from their own origin. `trusted-types 'none'` also makes the browser
# refuse to parse strings as HTML, so recorded data can't inject markup.
_CONTENT_SECURITY_POLICY: Final = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; "
    "connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
    "require-trusted-types-for 'script'; trusted-types 'none'"
)
HEADERS: Final[Mapping[str, str]] = {
    "Cache-Control": "no-cache",
    "Content-Security-Policy": _CONTENT_SECURITY_POLICY,
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "no-referrer",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
}
"""Security and caching headers for the responses of all pages."""


class Access(Enum):
    """The result of the application's `authorize` callback."""

    GRANTED = auto()
    DENIED = auto()
    CHECK_FAILED = auto()
    """The callback raised an exception, so it is unknown whether the user is logged in."""


class WebRequest(NamedTuple):
    """An HTTP request, independent of the server interface."""

    method: str
    path: str
    """The path below the mount point. It starts with a slash or is empty."""
    root: str = ""
    """The mount path, without a trailing slash."""
    query: Mapping[str, str] = frozendict()
    """The query parameters. A repeated parameter has its last value."""
    headers: Mapping[str, str] = frozendict()
    """The request headers, with lowercase names."""
    scheme: str = "http"
    access: Access = Access.DENIED
    """The result of the application's `authorize` callback, if it has one."""

    @property
    def route_name(self) -> str:
        """The key of the requested route in a routing table."""
        return self.path.strip("/")  # Litestar appends a slash to every path


class Response(NamedTuple):
    """An HTTP response, independent of the server interface."""

    body: bytes = b""
    content_type: str = "text/plain; charset=utf-8"
    status: int = 200
    headers: Mapping[str, str] = frozendict()
    stream: Callable[[], AsyncIterator[bytes]] | None = None
    """Chunks to stream after `body`. WSGI ignores them, as a stream would tie up a worker."""


type Route = Callable[[WebRequest], Response]
type Routes = Mapping[str, Route]

METRICS_ROUTE: Final = "metrics"
"""The Prometheus endpoint."""

_ALLOWED_METHODS: Final = ("GET", "HEAD")
_PREFIX_HEADERS: Final = ("x-forwarded-prefix", "x-script-name")
"""Request headers from which middleware, such as Werkzeug's `ProxyFix`, takes the mount path."""


def restrict(routes: Routes, is_allowed: Callable[[WebRequest], bool], message: str) -> Routes:
    """Wrap `routes` so that requests that aren't allowed get a 403 response with `message`."""
    forbidden = Response(message.encode(), status=403, headers=HEADERS)

    def guard(route: Route) -> Route:
        return lambda request: route(request) if is_allowed(request) else forbidden

    return {name: guard(route) for name, route in routes.items()}


def dispatch(routes: Routes, request: WebRequest) -> Response:
    """Dispatch a request to its route and return the response."""
    if "heliograph.otel" in sys.modules:
        exclude_current_request()
    name = request.route_name
    if "" not in routes and _is_metrics_mount_point(request):  # a page keeps its own path
        name = METRICS_ROUTE
    elif not request.path and request.root:
        # Without the trailing slash, browsers would resolve relative URLs outside the mount point.
        last = request.root.rpartition("/")[2]
        query = f"?{urlencode(request.query)}" if request.query else ""
        return Response(status=307, headers={"location": f"{last}/{query}"})
    route = routes.get(name)
    if route is None:
        return Response(b"Not found.\n", status=404, headers=HEADERS)
    if request.method not in _ALLOWED_METHODS:
        return Response(
            b"Method not allowed.\n", status=405, headers={**HEADERS, "allow": "GET, HEAD"}
        )
    return route(request)


def _is_metrics_mount_point(request: WebRequest) -> bool:
    """Return whether a request is for the mount path itself, and that ends in `/metrics`.

    Operators block that path in their proxies, so a header must not make `/` pass for it.
    """
    if request.path not in {"", "/"} or not request.root.endswith(f"/{METRICS_ROUTE}"):
        return False
    # A quoted header value may escape any character with a backslash.
    prefixes = (request.headers.get(name, "").replace("\\", "") for name in _PREFIX_HEADERS)
    return not any(request.root in prefix for prefix in prefixes)
