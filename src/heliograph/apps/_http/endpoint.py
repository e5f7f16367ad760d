# SPDX-License-Identifier: Apache-2.0
"""An HTTP listener that reports a bind error instead of raising it, so that callers can retry."""

from __future__ import annotations

from heliograph._util.hosts import split_address
from heliograph.apps._http.asgi_server import Application, HttpServer


class Endpoint:
    """Serves an application on `host:port`, from the first successful `listen` until `close`.

    Attributes:
        listens: The listen address as the user wrote it.
    """

    def __init__(self, listens: str, application: Application) -> None:
        host, port = split_address(listens)
        self.listens: str = listens
        self._server = HttpServer(application, host, port)

    @property
    def port(self) -> int | None:
        """The bound port, or None if the endpoint isn't listening."""
        return self._server.port

    async def listen(self) -> OSError | None:
        """Start listening unless already started. Return the error if that fails."""
        try:
            await self._server.listen()
        except OSError as error:
            return error
        return None

    async def close(self) -> None:
        """Stop listening and close all connections."""
        await self._server.close()
