# SPDX-License-Identifier: Apache-2.0
"""The application over ASGI, mounted as frameworks mount it."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest
from fastapi import FastAPI

from heliograph import web
from heliograph.web.asgi import application
from heliograph.web.routes import Response, WebRequest


def scope(path: str, root: str = "", **more: Any) -> dict[str, Any]:
    return {"type": "http", "method": "GET", "path": path, "root_path": root, "headers": [], **more}


def get(app: Any, asked: dict[str, Any]) -> tuple[int, dict[str, str], bytes]:
    sent: list[Any] = []

    async def send(message: Any) -> None:
        sent.append(message)

    async def receive() -> Any:  # as servers do: the client stays
        return await asyncio.Event().wait()

    asyncio.run(app(asked, receive, send))
    headers = {name.decode(): value.decode() for name, value in sent[0]["headers"]}
    return sent[0]["status"], headers, b"".join(message["body"] for message in sent[1:])


@pytest.mark.parametrize(
    ("path", "root"),
    [("/metrics", ""), ("/ops/metrics", "/ops"), ("/metrics", "/ops"), ("/opsmetrics", "/ops")],
)
def test_the_path_may_or_may_not_have_that_of_the_mount(path: str, root: str) -> None:
    status, headers, _ = get(web.asgi(), scope(path, root))

    assert status == (404 if path == "/opsmetrics" else 200)
    assert headers["content-type"].startswith("text/plain")


def test_without_its_slash_the_mount_is_redirected_relatively() -> None:
    status, headers, _ = get(web.asgi(), scope("/ops/telemetry", "/ops/telemetry"))

    assert (status, headers["location"]) == (307, "telemetry/")


@pytest.mark.parametrize("path", ["/telemetry/metrics", "/api/telemetry/metrics"])
def test_a_proxy_may_have_cut_off_a_prefix(path: str) -> None:
    """The server then names it all the same, as `root_path`."""
    app = FastAPI()
    app.mount("/telemetry", web.asgi())
    assert get(app, scope(path, "/api"))[0] == 200


def test_litestar_gets_the_slash_that_the_address_lacks() -> None:
    """It hands on `/` for `/ops/telemetry` as well, beside which a browser finds no file."""
    asked = {raw: get(web.asgi(), scope("/", raw_path=raw)) for raw in (b"/ops", b"/ops/")}
    assert (asked[b"/ops"][0], asked[b"/ops"][1]["location"]) == (307, "ops/")
    assert asked[b"/ops/"][0] == 404  # without a page


def test_head_has_no_body_and_post_is_refused() -> None:
    _, full, body = get(web.asgi(), scope("/metrics"))
    _, headers, nothing = get(web.asgi(), scope("/metrics", method="HEAD"))
    refused, allowed, _ = get(web.asgi(), scope("/metrics", method="POST"))

    assert (headers, nothing) == (full, b"")
    assert len(body) == int(full["content-length"])
    assert (refused, allowed["allow"]) == (405, "GET, HEAD")


def test_query_and_headers_reach_the_function() -> None:
    asked: list[WebRequest] = []

    def note(request: WebRequest) -> Response:
        asked.append(request)
        return Response()

    more = {"query_string": b"since=3&q=a%20b", "headers": [(b"Accept", b"text/html")]}
    get(application({"": note}), scope("/", **more))

    assert asked[0].query == {"since": "3", "q": "a b"}
    assert asked[0].headers == {"accept": "text/html"}


def test_a_stream_is_sent_until_it_ends() -> None:
    async def two() -> AsyncIterator[bytes]:
        yield b"b"
        yield b"c"

    status, headers, body = get(application({"": lambda _: Response(b"a", stream=two)}), scope("/"))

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

        await application({"": lambda _: Response(stream=endless)})(scope("/"), receive, send)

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
