# SPDX-License-Identifier: Apache-2.0
"""The HTTP server of the demo's page."""

from __future__ import annotations

import ipaddress
from typing import TYPE_CHECKING, Self

from heliograph.apps.asgi_server import HttpServer
from heliograph.web.asgi import Application
from heliograph.web.routes import HEADERS, Response, Route, Routes, WebRequest

if TYPE_CHECKING:
    from heliograph.apps.collect.receiver import Address


class WebServer:
    """An async context manager that serves routes on the running event loop.

    Args:
        listen: The listen address. Port 0 selects a free port.
        routes: The routes to serve.
    """

    def __init__(self, listen: Address, routes: Routes) -> None:
        self._listen = listen
        guarded = {name: _with_host_check(route, listen.host) for name, route in routes.items()}
        self._server = HttpServer(Application(guarded), listen.host, listen.port)

    @property
    def url(self) -> str:
        """The server's root URL."""
        port = self._server.port
        assert port is not None, "the server must be started first"
        return f"http://{type(self._listen)(self._listen.host, port)}/"

    async def __aenter__(self) -> Self:
        """Start listening, or raise an OSError that includes the address."""
        try:
            await self._server.listen()
        except OSError as error:
            msg = f"the page cannot be served at {self._listen}: {error.strerror}"
            raise OSError(error.errno, msg) from error
        return self

    async def __aexit__(self, *exc: object) -> None:
        await self._server.close()


def _with_host_check(route: Route, host: str) -> Route:
    """Wrap a route to reject unexpected Host headers, which protects against DNS rebinding."""

    def serve(request: WebRequest) -> Response:
        if _is_allowed_host(request.headers.get("host", ""), host):
            return route(request)
        return Response(f"use {host} or an IP address\n".encode(), status=421, headers=HEADERS)

    return serve


def _is_allowed_host(host_header: str, host: str) -> bool:
    name = (
        host_header if host_header.endswith("]") else host_header.rpartition(":")[0] or host_header
    )
    name = name.strip("[]").lower()
    if name in {"localhost", host.lower()}:
        return True
    try:
        ipaddress.ip_address(name)
    except ValueError:
        return False
    return True
