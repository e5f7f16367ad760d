# SPDX-License-Identifier: Apache-2.0
"""Health check endpoint: liveness and readiness probes for orchestrators, and Prometheus metrics.

`/healthz` is the liveness probe, `/readyz` is the readiness probe, and `/health` returns the full
state. `/metrics` serves a gateway's metrics if its configuration has `prometheus: true`.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Mapping
from http import HTTPStatus
from typing import Any, Final, Self

from heliograph._util.content_encoding import compress_if_accepted
from heliograph.apps._http.asgi_server import Receive, Scope, Send, respond
from heliograph.apps._http.endpoint import Endpoint

_PROMETHEUS_CONTENT_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"


class HealthServer(Endpoint):
    """Serves health checks on the event loop, so that a stalled loop fails the probes.

    Args:
        listen: The `host:port` to listen on.
        state: Returns the body of `/health`. Its `ready` key determines the status of `/readyz`.
        metrics: Returns the body of `/metrics`. It is called in a thread.
    """

    def __init__(
        self,
        listen: str,
        state: Callable[[], Mapping[str, Any]],
        metrics: Callable[[], bytes] | None = None,
    ) -> None:
        super().__init__(listen, self._handle)
        self._state = state
        self._metrics = metrics

    async def __aenter__(self) -> Self:
        if (failure := await self.listen()) is not None:
            reason = f"cannot serve health checks on {self.listens}: {failure.strerror or failure}"
            raise OSError(failure.errno, reason) from failure
        return self

    async def __aexit__(self, *exc: object) -> None:
        await self.close()

    async def _handle(self, scope: Scope, _receive: Receive, send: Send) -> None:
        path = scope["path"]
        status = HTTPStatus.OK
        content_type = "application/json"
        headers = {"Cache-Control": "no-store"}
        body: bytes | Mapping[str, Any]
        if scope["method"] not in {"GET", "HEAD"}:
            status = HTTPStatus.METHOD_NOT_ALLOWED
            headers["Allow"] = "GET, HEAD"
            body = {"error": "method not allowed: use GET or HEAD"}
        elif path == "/healthz":
            body = {"alive": True}
        elif path in {"/health", "/readyz"}:
            body = self._state()
            if path == "/readyz" and not body["ready"]:
                status = HTTPStatus.SERVICE_UNAVAILABLE
        elif path == "/metrics" and self._metrics is not None:
            # Rendering thousands of series is slow, and must not delay the polling of devices.
            text = await asyncio.to_thread(self._metrics)
            accepted = dict(scope["headers"]).get(b"accept-encoding", b"").decode("latin-1")
            body, encoding = await asyncio.to_thread(compress_if_accepted, text, accepted)
            headers |= {"Vary": "Accept-Encoding", **encoding}
            content_type = _PROMETHEUS_CONTENT_TYPE
        else:
            status = HTTPStatus.NOT_FOUND
            message = (
                "not found: use /health, /healthz, /readyz or, with `prometheus: true`, /metrics"
            )
            body = {"error": message}
        data = body if isinstance(body, bytes) else json.dumps(body, indent=2).encode() + b"\n"
        await respond(send, status, {"Content-Type": content_type, **headers}, data)
