# SPDX-License-Identifier: Apache-2.0
"""Sends blocking HTTP requests to the servers that tests start."""

from __future__ import annotations

import urllib.error
import urllib.request
from collections.abc import Mapping
from email.message import Message
from typing import NamedTuple

from tests.support.timeouts import WAIT_TIMEOUT_S


class HttpResponse(NamedTuple):
    """A response that has been read completely."""

    status: int
    headers: Message
    body: bytes


def http_request(
    url: str,
    *,
    method: str | None = None,
    body: bytes | None = None,
    headers: Mapping[str, str] | None = None,
    opener: urllib.request.OpenerDirector | None = None,
) -> HttpResponse:
    """Send a request, follow redirects, and return the response even if its status is an error.

    Args:
        url: The URL to request.
        method: The HTTP method. Defaults to POST if there is a body, and to GET otherwise.
        body: The request body.
        headers: Additional request headers.
        opener: Sends the request instead of `urlopen`, for example to keep cookies.

    Raises:
        OSError: The server is unreachable, or closed the connection without a response.
    """
    request = urllib.request.Request(url, body, dict(headers or {}), method=method)
    send = urllib.request.urlopen if opener is None else opener.open
    try:
        response = send(request, timeout=WAIT_TIMEOUT_S)
    except urllib.error.HTTPError as error:
        response = error
    with response:
        return HttpResponse(response.status, response.headers, response.read())


def http_get(url: str, *, headers: Mapping[str, str] | None = None) -> str:
    """Send a GET request, assert that the status is 200, and return the body as a string."""
    response = http_request(url, headers=headers)
    assert response.status == 200, f"GET {url} returned {response.status}: {response.body!r}"
    return response.body.decode()
