# SPDX-License-Identifier: Apache-2.0
"""The HTTP server of the demo's page."""

from __future__ import annotations

from typing import Self

from heliograph.apps._http.asgi_server import HttpServer
from heliograph.apps._http.path_token import protect_page
from heliograph.web._page.generated_token import GeneratedToken, load_token
lazy from heliograph.apps.collect._receiver import Address
lazy from heliograph.web._routes import Routes


class WebServer:
    """An async context manager that serves routes on the running event loop.

    Args:
        listen: The listen address. Port 0 selects a free port.
        routes: The routes to serve.

    Attributes:
        token: The token that every route requires.
    """

    def __init__(self, listen: Address, routes: Routes) -> None:
        self._listen = listen
        self.token: GeneratedToken = load_token("heliograph demo")
        self._server = HttpServer(protect_page(routes, self.token), listen.host, listen.port)

    @property
    def url(self) -> str:
        """The server's root URL, without the token."""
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
