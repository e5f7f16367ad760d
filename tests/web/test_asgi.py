# SPDX-License-Identifier: Apache-2.0
"""The ASGI adapter, mounted in the ways that frameworks mount it."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest
import trio
from fastapi import FastAPI

from heliograph import web
from heliograph.web._asgi import Application
from heliograph.web._routes import Response, WebRequest
from tests.web.asgi_client import call_asgi, http_scope


@pytest.mark.parametrize(
    ("path", "root"),
    [("/metrics", ""), ("/ops/metrics", "/ops"), ("/metrics", "/ops"), ("/opsmetrics", "/ops")],
)
def test_path_may_include_or_omit_the_mount_path(path: str, root: str) -> None:
    status, headers, _ = call_asgi(web.asgi(), http_scope(path, root))

    assert status == (404 if path == "/opsmetrics" else 200)
    assert headers["content-type"].startswith("text/plain")


def test_mount_path_without_a_slash_gets_a_relative_redirect() -> None:
    status, headers, _ = call_asgi(web.asgi(), http_scope("/ops/telemetry", "/ops/telemetry"))

    assert (status, headers["location"]) == (307, "telemetry/")


@pytest.mark.parametrize("path", ["/telemetry/metrics", "/api/telemetry/metrics"])
def test_route_is_found_if_a_proxy_strips_a_prefix(path: str) -> None:
    """The server still reports the prefix in `root_path`."""
    app = FastAPI()
    app.mount("/telemetry", web.asgi())
    assert call_asgi(app, http_scope(path, "/api"))[0] == 200


def test_litestar_mount_without_a_slash_is_redirected() -> None:
    """Litestar passes `/` even without the slash, where relative URLs would not resolve."""
    responses = {
        raw: call_asgi(web.asgi(), http_scope("/", raw_path=raw)) for raw in (b"/ops", b"/ops/")
    }
    assert (responses[b"/ops"][0], responses[b"/ops"][1]["location"]) == (307, "ops/")
    assert responses[b"/ops/"][0] == 404  # without a page


def test_head_has_no_body_and_post_responds_with_405() -> None:
    _, get_headers, body = call_asgi(web.asgi(), http_scope("/metrics"))
    _, headers, head_body = call_asgi(web.asgi(), http_scope("/metrics", method="HEAD"))
    post_status, post_headers, _ = call_asgi(web.asgi(), http_scope("/metrics", method="POST"))

    assert (headers, head_body) == (get_headers, b"")
    assert len(body) == int(get_headers["content-length"])
    assert (post_status, post_headers["allow"]) == (405, "GET, HEAD")


def test_route_receives_the_query_and_headers() -> None:
    requests: list[WebRequest] = []

    def capture(request: WebRequest) -> Response:
        requests.append(request)
        return Response()

    overrides = {"query_string": b"since=3&q=a%20b", "headers": [(b"Accept", b"text/html")]}
    call_asgi(Application({"": capture}), http_scope("/", **overrides))

    assert requests[0].query == {"since": "3", "q": "a b"}
    assert requests[0].headers == {"accept": "text/html"}


def test_stream_is_sent_completely() -> None:
    async def two() -> AsyncIterator[bytes]:
        yield b"b"
        yield b"c"

    status, headers, body = call_asgi(
        Application({"": lambda _: Response(b"a", stream=two)}), http_scope("/")
    )

    assert (status, body) == (200, b"abc")
    assert "content-length" not in headers


def test_stream_is_closed_when_the_client_disconnects() -> None:
    ended = []

    async def endless() -> AsyncIterator[bytes]:
        try:
            yield b"first"
            await asyncio.Event().wait()
        finally:
            ended.append(True)

    async def serve() -> None:
        first = asyncio.Event()

        async def send(message: Any) -> None:
            if message.get("body") == b"first":
                first.set()

        async def receive() -> Any:
            await first.wait()
            return {"type": "http.disconnect"}

        await Application({"": lambda _: Response(stream=endless)})(http_scope("/"), receive, send)

    asyncio.run(serve())

    assert ended == [True]


def test_stream_is_closed_when_sending_fails() -> None:
    ended = []

    async def endless() -> AsyncIterator[bytes]:
        try:
            while True:
                yield b"chunk"
        finally:
            ended.append(True)

    async def send(message: Any) -> None:
        if message.get("body"):
            raise ConnectionResetError

    async def serve() -> None:
        stream = endless()  # this reference keeps the garbage collector from closing it
        app = Application({"": lambda _: Response(stream=lambda: stream)})
        await app(http_scope("/"), asyncio.Event().wait, send)
        assert ended == [True]

    asyncio.run(serve())


def test_stream_need_not_be_a_generator() -> None:
    def read_lines() -> AsyncIterator[bytes]:
        reader = asyncio.StreamReader()
        reader.feed_data(b"a\nb\n")
        reader.feed_eof()
        return reader

    app = Application({"": lambda _: Response(stream=read_lines)})
    status, _, body = call_asgi(app, http_scope("/"))

    assert (status, body) == (200, b"a\nb\n")


def test_app_handles_lifespan_and_rejects_websockets() -> None:
    async def exchange(kind: str, *incoming: str) -> list[str]:
        sent = []
        pending = list(incoming)

        async def send(message: Any) -> None:
            sent.append(message["type"])

        async def receive() -> Any:
            return {"type": pending.pop(0)}

        await web.asgi()({"type": kind}, receive, send)
        return sent

    lifespan = asyncio.run(exchange("lifespan", "lifespan.startup", "lifespan.shutdown"))

    assert lifespan == ["lifespan.startup.complete", "lifespan.shutdown.complete"]
    assert asyncio.run(exchange("websocket", "websocket.connect")) == ["websocket.close"]
    assert asyncio.run(exchange("another")) == []


@pytest.mark.medium
def test_metrics_are_served_on_trio():
    messages = []

    async def send(message):
        messages.append(message)

    trio.run(web.asgi(), http_scope("/metrics"), trio.sleep_forever, send)

    assert messages[0]["status"] == 200
