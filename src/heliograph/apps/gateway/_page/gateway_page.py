# SPDX-License-Identifier: Apache-2.0
"""The HTTP server and access control for the gateway's web page, as configured by `page`."""

from __future__ import annotations

import asyncio
import json
import logging
import os
import re
from collections.abc import Callable
from typing import Any, Final

from heliograph._util.hosts import format_address, reachable, split_address
from heliograph.apps._http.endpoint import Endpoint
from heliograph.apps._http.path_token import announce_page, protect_page
from heliograph.web._asgi import Application, AsgiApplication
from heliograph.web._page.generated_token import GeneratedToken, load_token
from heliograph.web._panels import File, file_route, page_files
from heliograph.web._routes import HEADERS, Response, Route, Routes, WebRequest
lazy from heliograph.apps.gateway._config.gateway_config import PageSettings
lazy from heliograph.apps.gateway._page.page_state import PageState

_log: Final = logging.getLogger("heliograph.gateway")


class GatewayPage:
    """Serves the gateway's web page, if the configuration enables it."""

    def __init__(self, page_state: PageState) -> None:
        self._page_state = page_state
        self._settings: PageSettings | None = None
        self._endpoint: Endpoint | None = None
        self._token: GeneratedToken | None = None

    @property
    def port(self) -> int | None:
        """The port on which the server is listening, or None."""
        return None if self._endpoint is None else self._endpoint.port

    async def configure(self, settings: PageSettings | None) -> None:
        """Apply new settings. The server starts on the next call to `listen`."""
        if settings == self._settings:
            return
        await self.close()
        self._settings = settings
        if settings is None:
            return
        file = settings.token_file
        self._token = None if settings.authenticated else load_token(str(file.absolute()), file)
        self._page_state.start_collecting()
        self._endpoint = Endpoint(settings.listen, self._application())

    async def listen(self) -> dict[str, Exception]:
        """Start listening unless already started, and return any error, keyed by address."""
        if self._endpoint is None:
            return {}
        was_listening = self.port is not None
        failure = await self._endpoint.listen()
        if failure is not None:
            return {self._endpoint.listens: failure}
        if not was_listening:
            self._announce()
        return {}

    async def close(self) -> None:
        """Stop the server."""
        endpoint = self._endpoint
        # Clear the attributes first, so that a concurrent `listen` can't reopen the port.
        self._endpoint = None
        self._settings = None
        if endpoint is not None:
            await endpoint.close()

    def _application(self) -> AsgiApplication:
        if self._token is None:
            return Application(
                _routes(self._page_state, "anyone who can reach its address or proxy")
            )
        return protect_page(_routes(self._page_state, "anyone who has its token"), self._token)

    def _announce(self) -> None:
        if self._token is None:
            _log.info("The page is at %s", self._url())
        else:
            announce_page(self._url(), self._token, _log.info, to_private_file=True)

    def _url(self) -> str:
        assert self._endpoint is not None
        host, port = split_address(self._endpoint.listens)
        if reachable(host) != host:  # a wildcard address
            host = os.uname().nodename
        return f"http://{format_address(host, self.port or port)}/"


def files() -> Routes:
    """Return the routes for the page's static files.

    All files except the index are served under a content hash, so that browsers can cache them
    indefinitely. Revalidating a dozen files takes longer than rendering 300 devices.
    """
    static_files = page_files("heliograph.apps.gateway._page", "static")
    page = static_files.pop("index.html")
    content_hash = File.of(
        "", b"".join(static_files[name].body for name in sorted(static_files))
    ).tag.strip('"')
    body = re.sub(rb'(?<=")(?=\w+\.(?:css|js|svg)")', f"{content_hash}/".encode(), page.body)
    headers = {**HEADERS, "Cache-Control": "private, max-age=31536000, immutable"}

    def static_route(file: File) -> Route:
        return lambda _: Response(file.body, file.content_type, headers=headers)

    routes = {f"{content_hash}/{name}": static_route(file) for name, file in static_files.items()}
    return {"": file_route(File.of(page.content_type, body)), **routes}


def _routes(page_state: PageState, audience: str) -> Routes:
    loop = asyncio.get_running_loop()

    def run_in_loop[T](function: Callable[[], T]) -> T:
        # Requests are handled in threads, but the gateway's state belongs to its event loop.
        async def call() -> T:
            return function()

        return asyncio.run_coroutine_threadsafe(call(), loop).result()

    def state(_request: WebRequest) -> Response:
        async def call() -> dict[str, Any]:
            await page_state.refresh()
            return page_state.state()

        body = asyncio.run_coroutine_threadsafe(call(), loop).result()
        return _json({**body, "open_to": audience})

    def device(request: WebRequest) -> Response:
        name = request.query.get("name", "")
        body = run_in_loop(lambda: page_state.device(name))
        if body is None:
            text = "No device with this name is configured.\n"
            return Response(text.encode(), status=404, headers=HEADERS)
        return _json(body)

    return {
        **files(),
        "state": state,
        "curves": lambda _: _json(run_in_loop(page_state.curves)),
        "device": device,
    }


def _json(data: dict[str, Any]) -> Response:
    body = json.dumps(data, separators=(",", ":"), allow_nan=False).encode()
    return Response(body, "application/json", headers={**HEADERS, "Cache-Control": "no-store"})
