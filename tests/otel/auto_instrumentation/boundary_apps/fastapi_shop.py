# SPDX-License-Identifier: Apache-2.0
"""The FastAPI application of test_request_boundaries.py."""

from __future__ import annotations

import asyncio

import shop_common
from fastapi import BackgroundTasks, FastAPI, Request, Response
from fastapi.responses import FileResponse, StreamingResponse

import heliograph

shop_common.configure()
app = FastAPI()


class Hook:
    """Middleware that raises or responds before the view, depending on the path."""

    def __init__(self, app):
        self.app = app

    async def __call__(self, scope, receive, send):
        if scope.get("path") == "/hook-raises":
            raise LookupError("no such user")
        app = Response(status_code=401) if scope.get("path") == "/hook-responds" else self.app
        await app(scope, receive, send)


app.add_middleware(Hook)


@app.get("/status/{code}")
def status(code: int):
    shop_common.emit_span_and_log(f"status {code}")
    return Response(status_code=code)


@app.post("/upload")
async def upload(request: Request):
    heliograph.bind(tenant="miller")
    return len(await request.body())


@app.get("/stream/{name}")
async def stream(name: str):
    heliograph.bind(tenant=name)

    async def paced():
        async for row in shop_common.async_rows(name):
            yield row
            await asyncio.sleep(0)

    return StreamingResponse(paced())


@app.get("/file")
def file():
    return FileResponse(__file__)


@app.get("/background")
def background(tasks: BackgroundTasks):
    tasks.add_task(shop_common.emit_span_and_log, "background")
