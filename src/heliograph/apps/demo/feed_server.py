# SPDX-License-Identifier: Apache-2.0
"""Serve a feed as server-sent events (SSE), for compatibility with clients of release 0.1.0.

A slow client receives the latest version of each item and misses intermediate ones. The server
disconnects a client that stops reading, and browsers then reconnect automatically.

The stream format is specified in the HTML standard under "Server-sent events".
"""

from __future__ import annotations

import asyncio
import ipaddress
import json
import sys
from collections.abc import AsyncIterator, Mapping
from typing import TYPE_CHECKING, Final, Self

from heliograph.apps.asgi_server import HttpServer
from heliograph.web.asgi import Application
from heliograph.web.panels import File, file_route
from heliograph.web.routes import HEADERS, Response, Route, Routes, WebRequest

if TYPE_CHECKING:
    from heliograph.apps.collect.receiver import Address
    from heliograph.apps.demo.feed import Feed

MAX_STREAMS: Final = 16
"""The maximum number of concurrent feed connections."""
HEARTBEAT_INTERVAL_S: Final = 2.0
"""How long a stream may be idle before the server sends a heartbeat."""

_MESSAGE_SIZE_CHARS: Final = 65536
_INDEX: Final = "The current feed. `feed` streams its changes; `catalogs.json` has the catalogs."


class WebServer:
    """An async context manager that serves `feed` and `catalogs.json` on the running event loop.

    The root URL shows the feed's items as plain text.

    Args:
        feed: The feed to serve.
        catalogs: The content of `catalogs.json`, as returned by `declared`.
        listen: The listen address. Port 0 selects a free port.
        more: Additional routes, which may override the built-in ones.

    Attributes:
        followed: Whether any client has requested `feed`.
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
        guarded = {name: _with_host_check(route, listen.host) for name, route in routes.items()}
        self._server = HttpServer(Application(guarded), listen.host, listen.port)
        self._streams = 0
        self._changed = asyncio.Event()
        self._closing = False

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
        """Send the remaining items to all streams, and close."""
        self._closing = True
        self.wake()
        await self._server.close()

    def wake(self) -> None:
        """Wake the streams, because the feed has changed."""
        self._changed.set()
        self._changed = asyncio.Event()

    async def _index(self) -> AsyncIterator[bytes]:
        # Routes run in threads, but a stream runs on the event loop, where the feed is modified.
        items = sorted(self._feed.since(0, sys.maxsize), key=lambda item: item.topic)
        lines = [f"{item.topic} {item.key}: {item.data}\n" for item in items]
        yield f"{_INDEX}\n\n{''.join(lines)}".encode(errors="replace")

    def _follow(self, request: WebRequest) -> Response:
        self.followed = True
        if self._streams >= MAX_STREAMS:
            return _error_response(503, f"{MAX_STREAMS} pages are open already")
        last_event_id = request.headers.get("last-event-id") or request.query.get("since", "")
        headers = {**HEADERS, "Cache-Control": "no-store"}
        return Response(
            content_type="text/event-stream",
            headers=headers,
            stream=lambda: self._stream(last_event_id),
        )

    async def _stream(self, last_event_id: str) -> AsyncIterator[bytes]:
        """Yield the changes since the client's last event ID, then each further change."""
        self._streams += 1
        try:
            feed = self._feed
            number = self._resume_from(last_event_id)
            hello = {"run": feed.run, "anew": number == 0, "capacities": dict(feed.capacities)}
            yield f"event: hello\ndata: {json.dumps(hello)}\n\n".encode()
            while True:
                changed = self._changed
                closing = self._closing
                while items := feed.since(number, _MESSAGE_SIZE_CHARS):
                    number = items[-1].number
                    data = ",".join(item.text() for item in items)
                    yield f"id: {feed.run}-{number}\ndata: [{data}]\n\n".encode()
                if closing:
                    return
                try:
                    async with asyncio.timeout(HEARTBEAT_INTERVAL_S):
                        await changed.wait()
                except TimeoutError:
                    yield b"event: beat\ndata:\n\n"
        finally:
            self._streams -= 1

    def _resume_from(self, last_event_id: str) -> int:
        """Return the sequence number in an event ID, or 0 if it is invalid or from another run."""
        run, _, digits = last_event_id.partition("-")
        if run != self._feed.run or not (digits.isascii() and digits.isdigit()) or len(digits) > 18:
            return 0
        return min(int(digits), self._feed.number)


def _with_host_check(route: Route, host: str) -> Route:
    """Wrap a route to reject unexpected Host headers, which protects against DNS rebinding."""

    def serve(request: WebRequest) -> Response:
        if _is_allowed_host(request.headers.get("host", ""), host):
            return route(request)
        return _error_response(421, f"use {host} or an IP address")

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


def _error_response(status: int, reason: str) -> Response:
    return Response(f"{reason}\n".encode(), status=status, headers=HEADERS)
