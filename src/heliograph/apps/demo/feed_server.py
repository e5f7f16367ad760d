# SPDX-License-Identifier: Apache-2.0
"""Serve a feed as server-sent events, for programs of release 0.1.0.

A slow browser gets the latest items and misses those that were replaced. The server closes the
connection of a browser that does not read for long; it reconnects by itself.

Source of the stream's format: the HTML standard, "Server-sent events".
"""

from __future__ import annotations

import asyncio
import ipaddress
import json
import sys
from typing import TYPE_CHECKING, Final, Self

from heliograph.apps.asgi_server import HttpServer
from heliograph.web.asgi import application
from heliograph.web.panels import File, file_route
from heliograph.web.routes import HEADERS, Response

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Mapping

    from heliograph.apps.collect.receiver import Address
    from heliograph.apps.demo.feed import Feed
    from heliograph.web.routes import Route, Routes, WebRequest

STREAMS: Final = 16
"""Connections that carry the feed at a time. These limits are our choice."""
BEAT: Final = 2.0
"""Seconds without data after which the server sends a sign of life."""

_PART: Final = 65536
_INDEX: Final = "The feed at present. `feed` sends its changes; `catalogs.json` has the catalogs."


class WebServer:
    """Serves `feed` and `catalogs.json` in the event loop, from entering it until it is left.

    Its own address shows the items of the feed as text.

    Args:
        feed: What pages show.
        catalogs: What the browser of catalogs shows, as `declared` makes it.
        listen: Where to listen; port 0 means any free one.
        more: Other routes, which may replace these.

    Attributes:
        followed: Whether a client has asked for `feed`.
    """

    def __init__(
        self,
        feed: Feed,
        catalogs: Mapping[str, object],
        listen: Address,
        more: Routes | None = None,
    ) -> None:
        self.followed: bool = False
        self._feed = feed
        self._listen = listen
        declared = File.of("application/json", json.dumps(catalogs).encode())
        routes: dict[str, Route] = {
            "": lambda _: Response(headers=HEADERS, stream=self._index),
            "catalogs.json": file_route(declared),
            "feed": self._follow,
            **(more or {}),
        }
        guarded = {name: _by_own_name(route, listen.host) for name, route in routes.items()}
        self._server = HttpServer(application(guarded), listen.host, listen.port)
        self._streams = 0
        self._news = asyncio.Event()
        self._closing = False

    @property
    def url(self) -> str:
        """The page's address."""
        port = self._server.port
        assert port is not None, "it is entered first"
        return f"http://{type(self._listen)(self._listen.host, port)}/"

    async def __aenter__(self) -> Self:
        """Listen, or raise an OSError that names the address."""
        try:
            await self._server.listen()
        except OSError as error:
            msg = f"the page cannot be served at {self._listen}: {error.strerror}"
            raise OSError(error.errno, msg) from error
        return self

    async def __aexit__(self, *exc: object) -> None:
        """Send the remaining items to all streams, and close."""
        self._closing = True
        self.wake()
        await self._server.close()

    def wake(self) -> None:
        """Wake the streams, because the feed has changed."""
        self._news.set()
        self._news = asyncio.Event()

    async def _index(self) -> AsyncIterator[bytes]:
        # A stream, because the feed changes in the event loop, and routes run in threads.
        items = sorted(self._feed.since(0, sys.maxsize), key=lambda item: item.topic)
        lines = [f"{item.topic} {item.key}: {item.data}\n" for item in items]
        yield f"{_INDEX}\n\n{''.join(lines)}".encode(errors="replace")

    def _follow(self, request: WebRequest) -> Response:
        self.followed = True
        if self._streams >= STREAMS:
            return _refusal(503, f"{STREAMS} pages are open already")
        seen = request.headers.get("last-event-id") or request.query.get("since", "")
        headers = {**HEADERS, "Cache-Control": "no-store"}
        return Response(
            content_type="text/event-stream", headers=headers, stream=lambda: self._stream(seen)
        )

    async def _stream(self, seen: str) -> AsyncIterator[bytes]:
        """Yield what has changed since a page's last message, and then each change."""
        self._streams += 1
        try:
            feed = self._feed
            number = self._number(seen)
            hello = {"run": feed.run, "anew": number == 0, "capacities": dict(feed.capacities)}
            yield f"event: hello\ndata: {json.dumps(hello)}\n\n".encode()
            while True:
                news, closing = self._news, self._closing
                while items := feed.since(number, _PART):
                    number = items[-1].number
                    data = ",".join(item.text() for item in items)
                    yield f"id: {feed.run}-{number}\ndata: [{data}]\n\n".encode()
                if closing:
                    return
                try:
                    async with asyncio.timeout(BEAT):
                        await news.wait()
                except TimeoutError:
                    yield b"event: beat\ndata:\n\n"
        finally:
            self._streams -= 1

    def _number(self, seen: str) -> int:
        """Return the last change that a page has seen; 0 if it has seen none of this run."""
        run, _, digits = seen.partition("-")
        if run != self._feed.run or not (digits.isascii() and digits.isdigit()) or len(digits) > 18:
            return 0
        return min(int(digits), self._feed.number)


def _by_own_name(route: Route, host: str) -> Route:
    """Refuse a browser that asks for another name.

    A foreign site whose name resolves to this address could read the page otherwise.
    """

    def serve(request: WebRequest) -> Response:
        if _is_own_name(request.headers.get("host", ""), host):
            return route(request)
        return _refusal(421, f"ask {host} or an IP address")

    return serve


def _is_own_name(asked: str, host: str) -> bool:
    name = asked if asked.endswith("]") else asked.rpartition(":")[0] or asked
    name = name.strip("[]").lower()
    if name in {"localhost", host.lower()}:
        return True
    try:
        ipaddress.ip_address(name)
    except ValueError:
        return False
    return True


def _refusal(status: int, reason: str) -> Response:
    return Response(f"{reason}\n".encode(), status=status, headers=HEADERS)
