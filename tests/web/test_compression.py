# SPDX-License-Identifier: Apache-2.0
"""`/metrics` is compressed for clients that accept gzip, and only once."""

from __future__ import annotations

import gzip
from types import SimpleNamespace

import pytest
from starlette.middleware.gzip import GZipMiddleware
from werkzeug.test import Client

import heliograph
from heliograph import metrics, web
from tests.web.asgi_client import call_asgi, http_scope

SERIES = b'page_orders_total{otel_scope_name="heliograph.metrics"} 1\n'


@pytest.fixture(autouse=True)
def one_order():
    with metrics.Aggregate([metrics.counter("page.orders", event="page.order")]):
        heliograph.execute("page.order", {}, {})
        yield


def scrape_asgi(accepted, app=None, /, **scope):
    headers = [(b"accept-encoding", accepted.encode())]
    return call_asgi(app or web.asgi(), http_scope("/metrics", headers=headers, **scope))[1:]


def scrape_wsgi(accepted):
    response = Client(web.wsgi()).get("/metrics", headers={"Accept-Encoding": accepted})
    return response.headers, response.data


@pytest.mark.parametrize("scrape", [scrape_asgi, scrape_wsgi])
@pytest.mark.parametrize(
    ("accepted", "is_compressed"),
    [
        ("gzip", True),
        ("GZIP", True),
        ("gzip, deflate, br, zstd", True),
        ("br;q=1.0, gzip ;\tq=0.001", True),
        ("identity, gzip", True),
        ("*", True),
        ("gzip, *;q=0", True),
        ("br;q=much, gzip", True),
        ("", False),
        ("identity", False),
        ("br, notgzip", False),
        ("gzip;q=0", False),
        ("gzip; Q=0.000", False),
        ("gzip;q=0, *", False),
        ("*;q=0, identity", False),
        ("gzip;q=0.5, identity", False),
        ("gzip;q=much", False),
    ],
)
def test_encoding_follows_the_accept_encoding_header(scrape, accepted, is_compressed):
    headers, body = scrape(accepted)

    assert headers.get("content-encoding") == ("gzip" if is_compressed else None)
    assert headers["vary"] == "Accept, Accept-Encoding"
    assert headers["content-length"] == str(len(body))
    assert SERIES in (gzip.decompress(body) if is_compressed else body)


def test_starlette_middleware_does_not_compress_again():
    headers, body = scrape_asgi("gzip", GZipMiddleware(web.asgi(), minimum_size=1))

    assert headers["content-encoding"] == "gzip"
    assert SERIES in gzip.decompress(body)


@pytest.mark.parametrize("key", ["app", "litestar_app"])
def test_compression_is_left_to_litestar_if_it_is_enabled_there(key):
    """`make suites` tests this with Litestar itself."""
    headers, body = scrape_asgi("gzip", **{key: SimpleNamespace(compression_config=object())})

    assert "content-encoding" not in headers
    assert SERIES in body
