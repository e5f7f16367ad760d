# SPDX-License-Identifier: Apache-2.0
"""Calls an ASGI application directly, without a server."""

from __future__ import annotations

import asyncio
from typing import Any


def http_scope(path: str, root_path: str = "", **overrides: Any) -> dict[str, Any]:
    """Return the scope of a GET request."""
    scope = {"type": "http", "method": "GET", "path": path, "root_path": root_path, "headers": []}
    return scope | {"query_string": b""} | overrides


def call_asgi(app: Any, scope: dict[str, Any]) -> tuple[int, dict[str, str], bytes]:
    """Send a request to `app`, and return the response's status, headers and body."""
    messages: list[Any] = []

    async def send(message: Any) -> None:
        messages.append(message)

    async def receive() -> Any:
        # A server blocks here for as long as the client stays connected.
        return await asyncio.Event().wait()

    asyncio.run(app(scope, receive, send))
    start, *chunks = messages
    headers = {name.decode(): value.decode() for name, value in start["headers"]}
    return start["status"], headers, b"".join(chunk["body"] for chunk in chunks)
