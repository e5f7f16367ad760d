# SPDX-License-Identifier: Apache-2.0
"""The application over ASGI, mounted as frameworks mount it."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest
import trio
from fastapi import FastAPI

from heliograph import web
from heliograph.web.asgi import application
from heliograph.web.routes import Response, WebRequest
from tests.web.asgi_client import call_asgi, http_scope


@pytest.mark.parametrize(
    ("path", "root"),
    [("/metrics", ""), ("/ops/metrics", "/ops"), ("/metrics", "/ops"), ("/opsmetrics", "/ops")],
)
def test_the_path_may_or_may_not_have_that_of_the_mount(path: str, root: str) -> None:
    status, headers, _ = call_asgi(web.asgi(), http_scope(path, root))

    assert status == (404 if path == "/opsmetrics" else 200)
    assert headers["content-type"].startswith("text/plain")


def test_without_its_slash_the_mount_is_redirected_relatively() -> None:
    status, headers, _ = call_asgi(web.asgi(), http_scope("/ops/telemetry", "/ops/telemetry"))

    assert (status, headers["location"]) == (307, "telemetry/")


@pytest.mark.parametrize("path", ["/telemetry/metrics", "/api/telemetry/metrics"])
def test_a_proxy_may_have_cut_off_a_prefix(path: str) -> None:
    """The server then names it all the same, as `root_path`."""
    app = FastAPI()
    app.mount("/telemetry", web.asgi())
    assert call_asgi(app, http_scope(path, "/api"))[0] == 200


def test_litestar_gets_the_slash_that_the_address_lacks() -> None:
    """It hands on `/` for `/ops/telemetry` as well, beside which a browser finds no file."""
    asked = {
        raw: call_asgi(web.asgi(), http_scope("/", raw_path=raw)) for raw in (b"/ops", b"/ops/")
    }
    assert (asked[b"/ops"][0], asked[b"/ops"][1]["location"]) == (307, "ops/")
    assert asked[b"/ops/"][0] == 404  # without a page


def test_head_has_no_body_and_post_is_refused() -> None:
    _, full, body = call_asgi(web.asgi(), http_scope("/metrics"))
    _, headers, nothing = call_asgi(web.asgi(), http_scope("/metrics", method="HEAD"))
    refused, allowed, _ = call_asgi(web.asgi(), http_scope("/metrics", method="POST"))

    assert (headers, nothing) == (full, b"")
    assert len(body) == int(full["content-length"])
    assert (refused, allowed["allow"]) == (405, "GET, HEAD")


def test_query_and_headers_reach_the_function() -> None:
    asked: list[WebRequest] = []

    def note(request: WebRequest) -> Response:
        asked.append(request)
        return Response()

    more = {"query_string": b"since=3&q=a%20b", "headers": [(b"Accept", b"text/html")]}
    call_asgi(application({"": note}), http_scope("/", **more))

    assert asked[0].query == {"since": "3", "q": "a b"}
    assert asked[0].headers == {"accept": "text/html"}


def test_a_stream_is_sent_until_it_ends() -> None:
    async def two() -> AsyncIterator[bytes]:
        yield b"b"
        yield b"c"

    status, headers, body = call_asgi(
        application({"": lambda _: Response(b"a", stream=two)}), http_scope("/")
    )

    assert (status, body) == (200, b"abc")
    assert "content-length" not in headers


def test_a_stream_ends_with_its_client() -> None:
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

        await application({"": lambda _: Response(stream=endless)})(http_scope("/"), receive, send)

    asyncio.run(serve())

    assert ended == [True]


def test_app_handles_lifespan_and_rejects_websockets() -> None:
    async def talk(kind: str, *told: str) -> list[str]:
        said, waiting = [], list(told)

        async def send(message: Any) -> None:
            said.append(message["type"])

        async def receive() -> Any:
            return {"type": waiting.pop(0)}

        await web.asgi()({"type": kind}, receive, send)
        return said

    lived = asyncio.run(talk("lifespan", "lifespan.startup", "lifespan.shutdown"))

    assert lived == ["lifespan.startup.complete", "lifespan.shutdown.complete"]
    assert asyncio.run(talk("websocket", "websocket.connect")) == ["websocket.close"]
    assert asyncio.run(talk("another")) == []


@pytest.mark.medium
def test_metrics_are_served_on_trio():
    messages = []

    async def send(message):
        messages.append(message)

    trio.run(web.asgi(), http_scope("/metrics"), trio.sleep_forever, send)

    assert messages[0]["status"] == 200
