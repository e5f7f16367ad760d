# SPDX-License-Identifier: Apache-2.0
"""The receiver's CORS allowlist."""

from __future__ import annotations

from typing import Any

import pytest

from heliograph.apps.collect import Batch, Receiver
from heliograph.apps.collect._http_server import Origins
from tests.support.http_client import http_request


@pytest.mark.parametrize(
    "origin",
    [
        "http://localhost:3000",
        "https://shop.localhost",
        "http://127.0.0.1",
        "http://127.8.8.8:5173",
        "http://[::1]:8080",
    ],
)
def test_localhost_origins_are_allowed(origin: str) -> None:
    assert Origins().allow(origin)


@pytest.mark.parametrize(
    "origin",
    [
        "https://shop.example",
        "http://localhost.example",
        "http://127.0.0.1.example",
        "http://192.0.2.1:3000",
        "http://[::1",
        "null",  # a local file, or a sandboxed frame of any site
        "",
    ],
)
def test_other_origins_are_denied(origin: str) -> None:
    assert not Origins().allow(origin)
    assert Origins().headers({b"origin": origin}) == {}
    assert Origins(["*"]).allow(origin)


def test_listed_origin_must_match_scheme_and_port() -> None:
    origins = Origins(["https://Shop.example/"])
    assert origins.allow("https://shop.example")
    assert not origins.allow("http://shop.example")
    assert not origins.allow("https://shop.example:8443")


@pytest.mark.parametrize("origin", ["shop.example", "https://", "https://shop.example/orders", ""])
def test_invalid_origin_is_rejected(origin: str) -> None:
    with pytest.raises(ValueError, match="expected scheme and host, such as"):
        Origins([origin])


def send_from_origin(
    receiver: Receiver, method: str, origin: str, **headers: str
) -> tuple[int, Any, bytes]:
    base_headers = {"Origin": origin, "Content-Type": "application/json"}
    extra_headers = {name.replace("_", "-"): value for name, value in headers.items()}
    url = f"http://{receiver.http}/v1/traces"
    body = b"{}" if method == "POST" else None
    return http_request(url, method=method, body=body, headers=base_headers | extra_headers)


@pytest.mark.security
def test_preflight_succeeds_only_for_allowed_origins() -> None:
    preflight = {
        "Access_Control_Request_Method": "POST",
        "Access_Control_Request_Headers": "content-type,x-team",
    }
    batches: list[Batch] = []
    with Receiver(batches.append, origins=["https://shop.example"]) as receiver:
        for origin in ("http://localhost:3000", "https://shop.example"):
            status, headers, _ = send_from_origin(receiver, "OPTIONS", origin, **preflight)
            assert (status, headers["Access-Control-Allow-Origin"]) == (204, origin)
            assert headers["Access-Control-Allow-Headers"] == "content-type,x-team"
            status, headers, _ = send_from_origin(receiver, "POST", origin)
            assert (status, headers["Access-Control-Allow-Origin"]) == (200, origin)
        assert receiver.intake.refused == {}

        status, headers, body = send_from_origin(
            receiver, "OPTIONS", "https://other.example", **preflight
        )

    assert (status, headers["Access-Control-Allow-Origin"]) == (403, None)
    assert b"allow it with --allow-origin https://other.example" in body
    assert receiver.intake.refused == {403: 1}
