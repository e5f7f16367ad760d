# SPDX-License-Identifier: Apache-2.0
"""The demo in a browser: the first gateway's web page, with a banner that narrates the steps.

The demo listens on the page's address and proxies the page's requests to the gateway, so that the
banner is also available before the gateways start and after they stop.
"""

from __future__ import annotations

import asyncio
import json
import os
from collections.abc import Callable
from contextlib import AsyncExitStack, closing
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException
from typing import Any, Final, NamedTuple
from urllib.parse import urlencode

from heliograph.apps._demo.checks import checks, summarize_checks
from heliograph.apps._demo.demo import Demo
from heliograph.apps._demo.page_server import WebServer
from heliograph.apps._http.path_token import announce_page
from heliograph.apps.gateway._page.gateway_page import files
from heliograph.web._routes import HEADERS, Response, Routes, WebRequest
lazy from heliograph.apps.collect._receiver import Address

_PROXY_TIMEOUT_S: Final = 10.0
_LINGER_S: Final = 3.0
"""How long the final result is served. The page polls once per second while it shows the banner."""


async def play_with_page(
    seconds: float,
    endpoint: str | None,
    listen: Address,
    *,
    say: Callable[[str], object] = lambda _: None,
    show: Callable[[Demo], object] = lambda _: None,
    told: Callable[[str], object] = lambda _: None,
) -> tuple[Demo, bool]:
    """Run a `Demo` with its page served at `listen`, and return it and whether all checks passed.

    The page's link is printed to the terminal. Otherwise, `told` receives its token's file.

    Raises:
        OSError: The address can't be bound, or a process can't be started.
        RuntimeError: See `Demo.run`.
    """
    web_demo = _WebDemo(seconds, endpoint, listen, say, show)
    async with AsyncExitStack() as stack:
        try:
            await stack.enter_async_context(web_demo.server)
        except OSError as error:
            fix = "specify another address with --web HOST:PORT; port 0 selects a free port"
            raise OSError(error.errno, f"{error.strerror}; {fix}") from error
        demo = web_demo.demo
        url = web_demo.server.url
        token = web_demo.server.token
        announce_page(url, token, told, to_private_file=True)
        # The live view covers that message, but FORCE_COLOR can also send the view to a log.
        demo.page = f"{url}{token.value}/" if os.isatty(1) else url
        passed = await demo.run()
        web_demo.publish_result()
        await asyncio.sleep(_LINGER_S)
    return demo, passed


class _Banner(NamedTuple):
    """The banner above the page. `done` is the progress, from 0 to 1."""

    text: str = ""
    done: float = 0
    ended: bool = False


class _WebDemo:
    """A demo, and the server that publishes its page and its banner."""

    def __init__(
        self,
        seconds: float,
        endpoint: str | None,
        listen: Address,
        say: Callable[[str], object],
        show: Callable[[Demo], object],
    ) -> None:
        self._show: Callable[[Demo], object] = show
        self._banner: _Banner = _Banner()
        self.demo: Demo = Demo(
            seconds,
            endpoint=endpoint,
            say=say,
            show=self._on_frame,
            with_page=True,
        )
        self.server: WebServer = WebServer(listen, self._routes())

    def publish_result(self) -> None:
        summary = summarize_checks(checks(self.demo.scene))
        self._banner = _Banner(f"{summary}. The terminal lists them.", done=1, ended=True)

    def _on_frame(self, demo: Demo) -> None:
        self._banner = _Banner(demo.stage, done=min(1.0, demo.elapsed / demo.seconds))
        self._show(demo)

    # -- Routes, which run in threads -------------------------------------------------------------

    def _routes(self) -> Routes:
        return {
            **files(),
            "state": self._serve_state,
            "curves": self._proxy,
            "device": self._proxy,
        }

    def _proxy(self, request: WebRequest) -> Response:
        gateway = HTTPConnection("127.0.0.1", self.demo.page_port, _PROXY_TIMEOUT_S)
        headers = {"Authorization": f"Bearer {self.demo.page_token}"}
        try:
            with closing(gateway):
                gateway.request("GET", f"{request.path}?{urlencode(request.query)}", None, headers)
                response = gateway.getresponse()
                content_type = response.getheader("content-type", "")
                return Response(response.read(), content_type, response.status, HEADERS)
        except OSError, HTTPException:
            return Response(b"The gateway is not running.\n", status=503, headers=HEADERS)

    def _serve_state(self, request: WebRequest) -> Response:
        """Return the gateway's state, if it is running, with the banner added."""
        state: dict[str, Any] = {}
        if not self._banner.ended:
            response = self._proxy(request)
            if response.status == HTTPStatus.OK:
                state = json.loads(response.body)
                state["name"] = "heliograph demo"
        state["story"] = self._banner._asdict()
        return Response(json.dumps(state).encode(), "application/json", headers=HEADERS)
