# SPDX-License-Identifier: Apache-2.0
"""WSGI adapter for a routing table (PEP 3333)."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from http import HTTPStatus
from typing import Any
from urllib.parse import parse_qsl

from heliograph.web._routes import Access, Routes, WebRequest, dispatch

type _StartResponse = Callable[..., Any]
type WsgiApplication = Callable[[Mapping[str, Any], _StartResponse], Iterable[bytes]]


def application(
    routes: Routes, authorize: Callable[[Mapping[str, Any]], Access] | None = None
) -> WsgiApplication:
    """Return a WSGI application that serves `routes`.

    The result of `authorize` is passed to the routes as `WebRequest.access`.
    """

    def serve(environ: Mapping[str, Any], start_response: _StartResponse) -> Iterable[bytes]:
        request = _parse_request(environ)
        if authorize is not None:
            request = request._replace(access=authorize(environ))
        response = dispatch(routes, request)
        status = HTTPStatus(response.status)
        headers = {
            "Content-Type": response.content_type,
            "Content-Length": str(len(response.body)),
            **response.headers,
        }
        start_response(f"{status.value} {status.phrase}", list(headers.items()))
        return [b"" if request.method == "HEAD" else response.body]

    return serve


def _parse_request(environ: Mapping[str, Any]) -> WebRequest:
    headers = {
        name.removeprefix("HTTP_").replace("_", "-").lower(): value
        for name, value in environ.items()
        if name.startswith("HTTP_")
    }
    return WebRequest(
        environ["REQUEST_METHOD"],
        environ.get("PATH_INFO", ""),
        environ.get("SCRIPT_NAME", "").rstrip("/"),
        dict(parse_qsl(environ.get("QUERY_STRING", ""))),
        headers,
        environ.get("wsgi.url_scheme", "http"),
    )
