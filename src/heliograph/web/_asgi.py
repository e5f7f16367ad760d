# SPDX-License-Identifier: Apache-2.0
"""ASGI adapter for a routing table (https://asgi.readthedocs.io/en/latest/)."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, MutableMapping
from typing import Any
from urllib.parse import parse_qsl
lazy import asyncio

from heliograph._util.async_waiting import running
from heliograph.web._routes import METRICS_ROUTE, Access, Response, Routes, WebRequest, dispatch

type _Scope = MutableMapping[str, Any]
type _Receive = Callable[[], Awaitable[MutableMapping[str, Any]]]
type _Send = Callable[[MutableMapping[str, Any]], Awaitable[None]]
# Starlette's `add_route` accepts an application, but its annotation only admits a view.
type AsgiApplication = Callable[..., Awaitable[Any]]


class Application:
    """An ASGI application that serves `routes`.

    The result of `authorize` is passed to the routes as `WebRequest.access`. This is a class
    because Starlette's `add_route` would call a function as a view.
    """

    def __init__(
        self, routes: Routes, authorize: Callable[[_Scope], Awaitable[Access]] | None = None
    ) -> None:
        self._routes = routes
        self._authorize = authorize

    async def __call__(self, scope: _Scope, receive: _Receive, send: _Send) -> None:
        if scope["type"] == "http":
            request = _parse_request(scope)
            if "" not in self._routes and self._is_route(scope):  # a page needs a mount
                request = request._replace(path=f"/{METRICS_ROUTE}")
            if self._authorize is not None:
                request = request._replace(access=await self._authorize(scope))
            # Routes block on SQLite, so they run in a thread to keep the event loop responsive.
            response = await run_in_thread(dispatch, self._routes, request)
            await _respond(response, scope["method"] == "HEAD", receive, send)
        elif scope["type"] == "lifespan":
            await _handle_lifespan(receive, send)
        elif scope["type"] == "websocket":
            await receive()
            await send({"type": "websocket.close", "code": 1000})

    def _is_route(self, scope: _Scope) -> bool:
        """Return whether Starlette matched a route, as opposed to a whole mount or host."""
        if scope.get("endpoint") is not self or "app_root_path" in scope:  # a mount sets the latter
            return False
        siblings = getattr(scope.get("router"), "routes", ())
        return not any(hasattr(route, "host") and route.app is self for route in siblings)


async def run_in_thread[T](function: Callable[..., T], *args: object) -> T:
    """Call a blocking function in a worker thread of asyncio or Trio, in the current context."""
    name, library = running()
    run = library.to_thread.run_sync if name == "trio" else library.to_thread
    result: T = await run(function, *args)
    return result


def _parse_request(scope: _Scope) -> WebRequest:
    root = scope.get("root_path", "").rstrip("/")
    path = scope["path"]
    # According to the specification, `path` includes the mount path, but older frameworks strip it.
    # A proxy may also have stripped a prefix that `root_path` still includes.
    proxy_prefix = scope.get("app_root_path", "").rstrip("/")
    for mount in filter(None, (root, root.removeprefix(proxy_prefix))):
        if path == mount or path.startswith(f"{mount}/"):
            path = path[len(mount) :]
            break
    raw_path = _decode(scope.get("raw_path") or b"").partition("?")[0]
    if path == "/" and raw_path and not raw_path.endswith("/"):  # Litestar adds the slash
        root = raw_path
        path = ""
    fields = [(_decode(name).lower(), _decode(value)) for name, value in scope["headers"]]
    headers = dict(fields)
    if "cookie" in headers:  # HTTP/2 clients send each cookie in a separate field
        headers["cookie"] = "; ".join(value for name, value in fields if name == "cookie")
    if getattr(scope.get("litestar_app", scope.get("app")), "compression_config", None):
        headers.pop("accept-encoding", None)  # Litestar would compress a compressed body again
    return WebRequest(
        scope["method"],
        path,
        root,
        dict(parse_qsl(_decode(scope.get("query_string", b"")))),
        headers,
        scope.get("scheme", "http"),
    )


async def _respond(response: Response, head: bool, receive: _Receive, send: _Send) -> None:
    stream = None if head or response.stream is None else response.stream()
    headers = {"content-type": response.content_type, **response.headers}
    if stream is None:
        headers["content-length"] = str(len(response.body))
    encoded = [(name.encode("latin-1"), value.encode("latin-1")) for name, value in headers.items()]
    await send({"type": "http.response.start", "status": response.status, "headers": encoded})
    body = b"" if head else response.body
    await send({"type": "http.response.body", "body": body, "more_body": stream is not None})
    if stream is not None:
        await _stream(stream, receive, send)


async def _stream(stream: AsyncIterator[bytes], receive: _Receive, send: _Send) -> None:
    """Send chunks until the stream ends or the client disconnects. This requires asyncio."""

    async def send_chunks() -> None:
        async for chunk in stream:
            await send({"type": "http.response.body", "body": chunk, "more_body": True})
        await send({"type": "http.response.body", "body": b"", "more_body": False})

    async def wait_for_disconnect() -> None:
        while (await receive())["type"] != "http.disconnect":
            pass

    tasks = [asyncio.ensure_future(send_chunks()), asyncio.ensure_future(wait_for_disconnect())]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        if isinstance(stream, AsyncGenerator):
            await stream.aclose()  # a failed send leaves it suspended


async def _handle_lifespan(receive: _Receive, send: _Send) -> None:
    """Acknowledge lifespan events. There is nothing to start or shut down."""
    while True:
        kind = (await receive())["type"]
        await send({"type": f"{kind}.complete"})
        if kind == "lifespan.shutdown":
            return


def _decode(encoded: bytes) -> str:
    return encoded.decode("latin-1")
