# SPDX-License-Identifier: Apache-2.0
"""The OTLP/HTTP server, with CORS support for browser exporters.

Responses follow opentelemetry-proto, docs/specification.md, "OTLP/HTTP Response".
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterable, Mapping
from contextlib import ExitStack, suppress
from http import HTTPStatus
from typing import Final
from urllib.parse import urlsplit

from google.rpc.code_pb2 import (  # type: ignore[import-untyped]  # it has no annotations
    INVALID_ARGUMENT,
    UNAVAILABLE,
)
from google.rpc.status_pb2 import Status  # type: ignore[import-untyped]  # it has no annotations

from heliograph._util.hosts import format_address, is_loopback, reachable
from heliograph.apps._http.asgi_server import HttpServer, Receive, Scope, Send, in_thread, respond
from heliograph.apps.collect._bodies import (
    BodyError,
    TruncatedBodyError,
    decompress_body,
    read_body,
)
from heliograph.apps.collect._decoding import Encoding, success_response_body
from heliograph.apps.collect._intake import Intake
from heliograph.apps.collect._model import Signal
from heliograph.apps.collect.errors import BusyError, MalformedError

_PREFLIGHT_MAX_AGE_S: Final = "600"
"""How long a browser may cache a preflight response. Chromium's limit is 7200 seconds."""


class Origins:
    """The CORS allowlist: localhost and the given origins, where `*` allows all.

    Without it, any website that the user visits could fill the receiver with its own data.

    Source: the Fetch standard, "CORS protocol", https://fetch.spec.whatwg.org/#http-cors-protocol.
    """

    def __init__(self, allowed_origins: Iterable[str] = ()) -> None:
        self._allowed = {_normalize_origin(origin) for origin in allowed_origins}

    def allow(self, origin: str) -> bool:
        if "*" in self._allowed or origin.lower() in self._allowed:
            return True
        try:
            host = urlsplit(origin).hostname or ""
        except ValueError:  # an invalid IPv6 address in brackets
            return False
        return is_loopback(host) or host.endswith(".localhost")

    def headers(self, request_headers: Mapping[bytes, str]) -> dict[str, str]:
        """Return the CORS response headers, or none if the origin is absent or not allowed."""
        origin = request_headers.get(b"origin")
        if origin is None or not self.allow(origin):
            return {}
        cors_headers = {
            "Access-Control-Allow-Origin": origin,
            # `navigator.sendBeacon`, which older exporters use, always sends cookies.
            "Access-Control-Allow-Credentials": "true",
            "Vary": "Origin",
        }
        if b"access-control-request-method" in request_headers:
            cors_headers |= {
                "Access-Control-Allow-Methods": "POST",
                "Access-Control-Allow-Headers": request_headers.get(
                    b"access-control-request-headers", ""
                ),
                "Access-Control-Max-Age": _PREFLIGHT_MAX_AGE_S,
            }
        return cors_headers


def _normalize_origin(origin: str) -> str:
    text = origin.rstrip("/").lower()
    scheme, separator, host = text.partition("://")
    if text != "*" and not (scheme and separator and host and not set(host) & set("/?#@ *")):
        msg = f"invalid origin {origin!r}: expected scheme and host, such as https://shop.example"
        raise ValueError(msg)
    return text


_PATHS: Final[dict[str, Signal]] = {
    "/v1/traces": "traces",
    "/v1/metrics": "metrics",
    "/v1/logs": "logs",
}
_ENCODINGS: Final[dict[str, Encoding]] = {
    "application/x-protobuf": "protobuf",
    "application/json": "json",
}
_CONTENT_TYPES: Final = {encoding: name for name, encoding in _ENCODINGS.items()}

_MAX_CONNECTIONS: Final = 128
"""More than the number of senders expected on one machine."""
_MAX_INLINE_BYTES: Final = 8192
"""A request of this size decodes in about a millisecond, which is not worth a thread."""
_PROXY_CHUNK_BYTES: Final = 65536
_MAX_ORIGIN_CHARS: Final = 80
_PREFLIGHT_HEADER: Final = b"access-control-request-method"
"""The header that identifies a CORS preflight request."""


class OtlpHttpServer:
    """An OTLP/HTTP server that listens from construction until it is closed."""

    def __init__(
        self,
        intake: Intake,
        host: str,
        port: int,
        grpc: int | None = None,
        *,
        origins: Origins | None = None,
        waits: bool = True,
    ) -> None:
        """Start listening.

        gRPC connections are proxied to the port `grpc` on the same host. `waits` specifies whether
        the intake's callback may block.
        """
        self._intake = intake
        self._origins = origins or Origins()
        self._may_block = waits
        self._connect_host = reachable(host)
        self._grpc = grpc
        self._server = HttpServer(
            self._handle_request,
            host,
            port,
            connections=_MAX_CONNECTIONS,
            http2=self._proxy_grpc,
            refused=intake.refuse,
        )
        self._exit_stack = ExitStack()
        try:
            serving = in_thread(self._server, "heliograph-collect-http")
            self._loop = self._exit_stack.enter_context(serving)
        except OSError as error:
            where = format_address(host, port)
            msg = f"can't listen for HTTP at {where}: {error.strerror}"
            raise OSError(error.errno, msg) from error
        self.port: int = self._server.port or 0
        """The bound port."""

    def drain(self, seconds: float) -> bool:
        """Wait until all senders have disconnected and their requests have been processed.

        Return False if that takes longer than `seconds`.
        """
        return asyncio.run_coroutine_threadsafe(self._wait_drained(seconds), self._loop).result()

    async def _wait_drained(self, seconds: float) -> bool:
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                # Connections are accepted in order, so once this one is, the backlog is empty.
                reader, writer = await asyncio.open_connection(self._connect_host, self.port)
                try:
                    writer.write_eof()
                    await reader.read()
                finally:
                    writer.close()
                await self._server.wait_for_clients()
                return True
        return False

    def close(self) -> None:
        self._exit_stack.close()

    async def _handle_request(self, scope: Scope, receive: Receive, send: Send) -> None:
        headers = {name: value.decode("latin-1") for name, value in scope["headers"]}
        cors_headers = self._origins.headers(headers)
        if cors_headers and _PREFLIGHT_HEADER in headers:
            await respond(send, HTTPStatus.NO_CONTENT, cors_headers, b"")
            return
        media_type = headers.get(b"content-type", "").partition(";")[0].strip().lower()
        encoding = _ENCODINGS.get(media_type)
        request_line = f"{scope['method']} {scope['path'][:80]}"
        try:
            body = await read_body(receive, headers.get(b"content-length"), self._intake.limit)
            if _PREFLIGHT_HEADER in headers:
                origin = headers.get(b"origin", "")[:_MAX_ORIGIN_CHARS]
                fix = f"allow it with --allow-origin {origin}"
                raise BodyError(HTTPStatus.FORBIDDEN, f"origin {origin} is not allowed; {fix}")
            if scope["method"] != "POST":
                raise BodyError(HTTPStatus.METHOD_NOT_ALLOWED, "only POST is accepted")
            signal = _PATHS.get(scope["path"].rstrip("/"))
            if signal is None:
                raise BodyError(
                    HTTPStatus.NOT_FOUND, f"unknown path; expected one of {', '.join(_PATHS)}"
                )
            if encoding is None:
                types = " or ".join(_ENCODINGS)
                raise BodyError(HTTPStatus.UNSUPPORTED_MEDIA_TYPE, f"Content-Type must be {types}")
            compression = headers.get(b"content-encoding")
            if self._may_block or compression or len(body) > _MAX_INLINE_BYTES:
                # Use a thread so that slow or blocking work does not stall other connections.
                await asyncio.to_thread(self._process_body, signal, body, encoding, compression)
            else:
                self._intake.take(signal, body, encoding)
        except TruncatedBodyError as error:
            self._intake.refuse(error.status, request_line, str(error), cut_off=True)
            return
        except BodyError as error:
            status, message = error.status, str(error)
        except MalformedError as error:
            status, message = HTTPStatus.BAD_REQUEST, str(error)
        except BusyError:
            status, message = HTTPStatus.SERVICE_UNAVAILABLE, "busy; try again"
        else:
            response_headers = {"Content-Type": _CONTENT_TYPES[encoding], **cors_headers}
            await respond(
                send, HTTPStatus.OK, response_headers, success_response_body(signal, encoding)
            )
            return
        self._intake.refuse(status, request_line, message)
        await _send_error(send, status, message, encoding, cors_headers)

    def _process_body(
        self, signal: Signal, body: bytes, encoding: Encoding, compression: str | None
    ) -> None:
        self._intake.take(signal, decompress_body(body, compression, self._intake.limit), encoding)

    async def _proxy_grpc(
        self, preface: bytes, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        """Proxy a gRPC connection to the gRPC port.

        OTEL_EXPORTER_OTLP_ENDPOINT sets one endpoint for all of an application's exporters,
        regardless of the protocol that each of them uses.
        """
        if self._grpc is None:
            reason = (
                "the client uses gRPC, which is not enabled on this host; set --grpc, which "
                "requires the otel-grpc extra"
            )
            self._intake.refuse(HTTPStatus.HTTP_VERSION_NOT_SUPPORTED, "a connection", reason)
            return
        responses, server = await asyncio.open_connection(self._connect_host, self._grpc)
        try:
            server.write(preface)
            await asyncio.gather(_copy(reader, server), _copy(responses, writer))
        finally:
            server.close()


async def _copy(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
    with suppress(OSError):  # either side has disconnected
        while part := await source.read(_PROXY_CHUNK_BYTES):
            target.write(part)
            await target.drain()
    with suppress(OSError):
        target.write_eof()


async def _send_error(
    send: Send,
    status: int,
    message: str,
    encoding: Encoding | None,
    cors_headers: Mapping[str, str],
) -> None:
    code = UNAVAILABLE if status == HTTPStatus.SERVICE_UNAVAILABLE else INVALID_ARGUMENT
    if encoding == "protobuf":
        body = Status(code=code, message=message).SerializeToString()
    elif encoding == "json":
        body = json.dumps({"code": code, "message": message}).encode()
    else:
        body = f"{message}\n".encode()
    content_type = _CONTENT_TYPES[encoding] if encoding else "text/plain; charset=utf-8"
    headers = {"Content-Type": content_type, **cors_headers}
    if status == HTTPStatus.SERVICE_UNAVAILABLE:
        headers["Retry-After"] = "1"
    if status == HTTPStatus.METHOD_NOT_ALLOWED:
        headers["Allow"] = "POST"
    await respond(send, status, headers, body)
