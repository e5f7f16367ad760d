# SPDX-License-Identifier: Apache-2.0
"""Localhost-only access control, shared by the live page, the gateway's page and `collect --web`.

A reverse proxy on the same host also connects from loopback, so the rule rejects every request
that shows a sign of one. An HTTP/1.1 proxy that adds no header, or a TCP forwarder, shows none.
"""

from __future__ import annotations

from typing import Final

from heliograph._util.hosts import is_loopback
from heliograph.web.routes import Routes, WebRequest, restrict

_PROXY_HEADERS: Final = frozenset({"via", "cdn-loop", "x-real-ip", "x-scheme"})
_PROXY_HEADER_PREFIXES: Final = ("forwarded", "x-forwarded", "x-original-", "x-envoy-")
_PROXY_HEADER_SUFFIXES: Final = ("client-ip", "connecting-ip")


def only_local(routes: Routes, message: str) -> Routes:
    """Restrict `routes` to direct local requests. Others get a 403 response with `message`."""
    return restrict(routes, is_local, message)


def is_local(request: WebRequest) -> bool:
    """Return whether a request comes directly from a client on this machine."""
    # nginx forwards requests as HTTP/1.0 by default, whereas no browser uses that version.
    if not is_loopback(request.client) or request.http_version == "1.0":
        return False
    if any(map(_is_proxy_header, request.headers)):
        return False
    # Checking the Host header prevents DNS rebinding, where another site's name resolves to us.
    host = request.headers.get("host", "")
    name = host if host.endswith("]") else host.rpartition(":")[0] or host
    return is_loopback(name)


def _is_proxy_header(name: str) -> bool:
    return (
        name in _PROXY_HEADERS
        or name.startswith(_PROXY_HEADER_PREFIXES)
        or name.endswith(_PROXY_HEADER_SUFFIXES)
    )
