# SPDX-License-Identifier: Apache-2.0
"""Read and decompress HTTP request bodies within a size limit."""

from __future__ import annotations

import zlib
from typing import Final

lazy from heliograph.apps._http.asgi_server import Receive

MAX_BODY: Final = 20 * 2**20
"""Maximum request size in bytes, compressed or not. The OpenTelemetry Collector uses the same."""

# These select a gzip header or a zlib header, which HTTP calls deflate.
_WINDOW_BITS: Final = {"gzip": 31, "deflate": 15}


class BodyError(ValueError):
    """The request is rejected with the HTTP status `status`."""

    status: int

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


class TruncatedBodyError(BodyError):
    """The connection closed before the body was complete."""

    def __init__(self) -> None:
        super().__init__(400, "the body ended early")


async def read_body(receive: Receive, length: str | None, limit: int = MAX_BODY) -> bytes:
    """Read a request body. `length` is the value of its Content-Length header."""
    if length is not None and int(length) > limit:
        raise BodyError(413, f"the body has {length} bytes; at most {limit} are accepted")
    parts: list[bytes] = []
    remaining = limit
    while True:
        message = await receive()
        if message["type"] == "http.disconnect":
            raise TruncatedBodyError
        part = message["body"]
        remaining -= len(part)
        if remaining < 0:
            raise BodyError(413, f"the body exceeds the limit of {limit} bytes")
        parts.append(part)
        if not message["more_body"]:
            return b"".join(parts)


def decompress_body(body: bytes, encoding: str | None, limit: int = MAX_BODY) -> bytes:
    """Decompress a body according to its Content-Encoding, producing at most `limit` bytes."""
    name = (encoding or "identity").strip().lower()
    if name == "identity":
        return body
    bits = _WINDOW_BITS.get(name)
    if bits is None:
        supported = ", ".join(_WINDOW_BITS)
        message = f"Content-Encoding {name[:40]!r} is unknown; {supported} are known"
        raise BodyError(415, message)
    parts: list[bytes] = []
    remaining = limit
    try:
        while True:
            inflater = zlib.decompressobj(bits)
            # Request one extra byte to detect a body that exceeds the limit.
            part = inflater.decompress(body, remaining + 1)
            if len(part) > remaining:
                message = f"the decompressed body exceeds the limit of {limit} bytes"
                raise BodyError(413, message)
            if not inflater.eof:
                raise BodyError(400, f"the {name} body ended early")
            remaining -= len(part)
            parts.append(part)
            body = inflater.unused_data
            if not body:
                return b"".join(parts)
    except zlib.error as error:
        raise BodyError(400, f"the body is not valid {name}: {error}") from error
