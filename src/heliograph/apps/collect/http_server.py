# SPDX-License-Identifier: Apache-2.0
"""OTLP over HTTP.

Source of the answers: opentelemetry-proto, docs/specification.md, "OTLP/HTTP Response".
"""

from __future__ import annotations

import asyncio
import json
from contextlib import ExitStack, suppress
from http import HTTPStatus
from typing import TYPE_CHECKING, Final
from urllib.parse import urlsplit

from google.rpc.code_pb2 import (  # type: ignore[import-untyped]  # it has no annotations
    INVALID_ARGUMENT,
    UNAVAILABLE,
)
from google.rpc.status_pb2 import Status  # type: ignore[import-untyped]  # it has no annotations

from heliograph._util.hosts import is_loopback, reachable
from heliograph.apps import asgi_server as _http
from heliograph.apps.collect.bodies import BodyError, CutOffError, inflated, read_body
from heliograph.apps.collect.decoding import MalformedError, accepted
from heliograph.apps.collect.intake import BusyError

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from heliograph.apps.asgi_server import Receive, Scope, Send
    from heliograph.apps.collect.decoding import Encoding
    from heliograph.apps.collect.intake import Intake
    from heliograph.apps.collect.model import Signal

_REMEMBERED: Final = "600"
"""Seconds for which a browser need not ask again; Chromium's limit is 7200."""


class Origins:
    """The origins whose pages may send: those of this machine, and those named; `*` names all.

    A browser asks before it sends what a page of another site has. Any page could else fill the
    receiver with data of its own while its visitor looks at it.

    Source: the Fetch standard, "CORS protocol", https://fetch.spec.whatwg.org/#http-cors-protocol.
    """

    def __init__(self, named: Iterable[str] = ()) -> None:
        self._named = {_checked(each) for each in named}

    def allow(self, origin: str) -> bool:
        if "*" in self._named or origin.lower() in self._named:
            return True
        try:
            host = urlsplit(origin).hostname or ""
        except ValueError:  # an address in brackets that is none
            return False
        return is_loopback(host) or host.endswith(".localhost")

    def headers(self, asked: Mapping[bytes, str]) -> dict[str, str]:
        """What an answer says to the browser; nothing if no page that may send has asked."""
        origin = asked.get(b"origin")
        if origin is None or not self.allow(origin):
            return {}
        found = {
            "Access-Control-Allow-Origin": origin,
            # `navigator.sendBeacon`, which older exporters use, always sends cookies.
            "Access-Control-Allow-Credentials": "true",
            "Vary": "Origin",
        }
        if b"access-control-request-method" in asked:
            found |= {
                "Access-Control-Allow-Methods": "POST",
                "Access-Control-Allow-Headers": asked.get(b"access-control-request-headers", ""),
                "Access-Control-Max-Age": _REMEMBERED,
            }
        return found


def _checked(origin: str) -> str:
    text = origin.rstrip("/").lower()
    scheme, separator, host = text.partition("://")
    if text != "*" and not (scheme and separator and host and not set(host) & set("/?#@ *")):
        msg = f"{origin!r} is no origin; write scheme and host, such as https://shop.example"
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
_TYPES: Final = {encoding: name for name, encoding in _ENCODINGS.items()}

_CONNECTIONS: Final = 128
"""More senders than one machine has."""
_SMALL: Final = 8192
"""Bytes of a request that is decoded in about a millisecond, less than a thread is worth."""
_PART: Final = 65536
_SHOWN: Final = 80
_ASKS: Final = b"access-control-request-method"
"""The header of a browser that asks whether a page may send."""


class HttpServer:
    """Listens for OTLP over HTTP, from its making until it is closed."""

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
        """Listen.

        Connections that speak gRPC are passed on to the port `grpc` of this host. `waits` says
        whether the intake may wait in what it does with the data.
        """
        self._intake = intake
        self._origins = origins or Origins()
        self._waits = waits
        self._reached_at = reachable(host)
        self._grpc = grpc
        self._server = _http.HttpServer(
            self._answer,
            host,
            port,
            connections=_CONNECTIONS,
            http2=self._pass_on,
            refused=intake.refuse,
        )
        self._open = ExitStack()
        try:
            serving = _http.in_thread(self._server, "heliograph-collect-http")
            self._loop = self._open.enter_context(serving)
        except OSError as error:
            where = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
            msg = f"can't listen for HTTP at {where}: {error.strerror}"
            raise OSError(error.errno, msg) from error
        self.port: int = self._server.port or 0
        """The port it listens at."""

    def drain(self, seconds: float) -> bool:
        """Wait until the senders have closed their connections, and all they sent is taken.

        Return whether they did so in time.
        """
        return asyncio.run_coroutine_threadsafe(self._drained(seconds), self._loop).result()

    async def _drained(self, seconds: float) -> bool:
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                # Connections are accepted in their order: after this one, none waits any more.
                reader, writer = await asyncio.open_connection(self._reached_at, self.port)
                try:
                    writer.write_eof()
                    await reader.read()
                finally:
                    writer.close()
                await self._server.wait_for_clients()
                return True
        return False

    def close(self) -> None:
        self._open.close()

    async def _answer(self, scope: Scope, receive: Receive, send: Send) -> None:
        headers = {name: value.decode("latin-1") for name, value in scope["headers"]}
        allowed = self._origins.headers(headers)
        if allowed and _ASKS in headers:
            await _http.respond(send, HTTPStatus.NO_CONTENT, allowed, b"")
            return
        kind = headers.get(b"content-type", "").partition(";")[0].strip().lower()
        encoding = _ENCODINGS.get(kind)
        requested = f"{scope['method']} {scope['path'][:80]}"
        try:
            body = await read_body(receive, headers.get(b"content-length"), self._intake.limit)
            if _ASKS in headers:
                origin = headers.get(b"origin", "")[:_SHOWN]
                fix = f"allow them by --allow-origin {origin}"
                raise BodyError(HTTPStatus.FORBIDDEN, f"pages of {origin} may not send; {fix}")
            if scope["method"] != "POST":
                raise BodyError(HTTPStatus.METHOD_NOT_ALLOWED, "only POST is accepted")
            signal = _PATHS.get(scope["path"].rstrip("/"))
            if signal is None:
                raise BodyError(
                    HTTPStatus.NOT_FOUND, f"unknown path; there are {', '.join(_PATHS)}"
                )
            if encoding is None:
                types = " or ".join(_ENCODINGS)
                raise BodyError(HTTPStatus.UNSUPPORTED_MEDIA_TYPE, f"Content-Type may be {types}")
            coding = headers.get(b"content-encoding")
            if self._waits or coding or len(body) > _SMALL:
                # It takes a while, or the application waits: the other connections must not.
                await asyncio.to_thread(self._take, signal, body, encoding, coding)
            else:
                self._intake.take(signal, body, encoding)
        except CutOffError as error:
            self._intake.refuse(error.status, requested, str(error), cut_off=True)
            return
        except BodyError as error:
            status, message = error.status, str(error)
        except MalformedError as error:
            status, message = HTTPStatus.BAD_REQUEST, str(error)
        except BusyError:
            status, message = HTTPStatus.SERVICE_UNAVAILABLE, "busy; try again"
        else:
            about = {"Content-Type": _TYPES[encoding], **allowed}
            await _http.respond(send, HTTPStatus.OK, about, accepted(signal, encoding))
            return
        self._intake.refuse(status, requested, message)
        await _refuse(send, status, message, encoding, allowed)

    def _take(self, signal: Signal, body: bytes, encoding: Encoding, coding: str | None) -> None:
        self._intake.take(signal, inflated(body, coding, self._intake.limit), encoding)

    async def _pass_on(
        self, begun: bytes, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        """Let gRPC through to its own port.

        OpenTelemetry's variables name one endpoint for all exporters of a program, whichever
        protocol each of them speaks.
        """
        if self._grpc is None:
            reason = 'it speaks gRPC, which needs pip install "heliograph[otel-grpc]" here'
            self._intake.refuse(HTTPStatus.HTTP_VERSION_NOT_SUPPORTED, "a connection", reason)
            return
        answers, server = await asyncio.open_connection(self._reached_at, self._grpc)
        try:
            server.write(begun)
            await asyncio.gather(_copy(reader, server), _copy(answers, writer))
        finally:
            server.close()


async def _copy(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
    with suppress(OSError):  # one of the two has gone
        while part := await source.read(_PART):
            target.write(part)
            await target.drain()
    with suppress(OSError):
        target.write_eof()


async def _refuse(
    send: Send, status: int, message: str, encoding: Encoding | None, allowed: Mapping[str, str]
) -> None:
    code = UNAVAILABLE if status == HTTPStatus.SERVICE_UNAVAILABLE else INVALID_ARGUMENT
    if encoding == "protobuf":
        body = Status(code=code, message=message).SerializeToString()
    elif encoding == "json":
        body = json.dumps({"code": code, "message": message}).encode()
    else:
        body = f"{message}\n".encode()
    about = _TYPES[encoding] if encoding else "text/plain; charset=utf-8"
    headers = {"Content-Type": about, **allowed}
    if status == HTTPStatus.SERVICE_UNAVAILABLE:
        headers["Retry-After"] = "1"
    if status == HTTPStatus.METHOD_NOT_ALLOWED:
        headers["Allow"] = "POST"
    await _http.respond(send, status, headers, body)
