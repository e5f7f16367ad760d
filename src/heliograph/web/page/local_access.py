# SPDX-License-Identifier: Apache-2.0
"""Only browsers on the same machine see a page without a login."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from heliograph._util.hosts import is_loopback
from heliograph.web.routes import Response

if TYPE_CHECKING:
    from heliograph.web.routes import Route, Routes, WebRequest

_REFUSED: Final = (
    "This page shows what your customers do, so only browsers on this machine can see it.\n"
    "If your application authenticates its users, say so in web.asgi or web.wsgi:\n"
    "page=heliograph.web.Page(authenticated=True)\n"
)
# What proxies add. Behind one, all clients seem to be on this machine.
_FORWARDED: Final = frozenset({"forwarded", "via", "x-forwarded-for", "x-real-ip"})


def only_local(routes: Routes, refused: str = _REFUSED) -> Routes:
    """Return the same table, for browsers on this machine; all others get the text `refused`."""

    def guarded(route: Route) -> Route:
        def serve(request: WebRequest) -> Response:
            return route(request) if is_local(request) else Response(refused.encode(), status=403)

        return serve

    return {name: guarded(route) for name, route in routes.items()}


def is_local(request: WebRequest) -> bool:
    """Return whether a browser on this machine asks, by the machine's own name or address.

    A foreign site whose name resolves to this machine could read the page otherwise.
    """
    if not is_loopback(request.client) or _FORWARDED.intersection(request.headers):
        return False
    host = request.headers.get("host", "")
    name = host if host.endswith("]") else host.rpartition(":")[0] or host
    return is_loopback(name)
