# SPDX-License-Identifier: Apache-2.0
"""A mount path that ends in `/metrics` serves the metrics, and no other mount path does."""

from __future__ import annotations

from pathlib import Path

import pytest
from fastapi import FastAPI
from werkzeug.exceptions import NotFound
from werkzeug.middleware.dispatcher import DispatcherMiddleware
from werkzeug.middleware.proxy_fix import ProxyFix
from werkzeug.test import Client

from heliograph import web
from heliograph.metrics.prometheus_text import PROMETHEUS
from tests.web.asgi_client import call_asgi, http_scope


def mount_wsgi(path: str, page: web.Page | bool = False) -> Client:
    mounted = DispatcherMiddleware(NotFound(), {path: web.wsgi(page=page)})
    return Client(ProxyFix(mounted, x_prefix=1))


@pytest.mark.parametrize("mount", ["/metrics", "/ops/metrics"])
@pytest.mark.parametrize("suffix", ["", "/", "/metrics"])
def test_wsgi_serves_the_metrics_at_its_mount_path(mount: str, suffix: str) -> None:
    assert mount_wsgi(mount).get(mount + suffix).content_type == PROMETHEUS


@pytest.mark.parametrize("path", ["/metrics/", "/metrics/metrics"])
def test_fastapi_serves_the_metrics_at_the_mount_path(path: str) -> None:
    """FastAPI itself redirects `/metrics` to `/metrics/`."""
    app = FastAPI()
    app.mount("/metrics", web.asgi())

    assert call_asgi(app, http_scope(path))[1]["content-type"] == PROMETHEUS


def test_litestar_mount_serves_the_metrics_without_a_redirect() -> None:
    scope = http_scope("/", raw_path=b"/metrics")

    assert call_asgi(web.asgi(), scope)[1]["content-type"] == PROMETHEUS


def test_post_to_the_mount_path_responds_with_405() -> None:
    assert mount_wsgi("/metrics").post("/metrics").status_code == 405


@pytest.mark.security
@pytest.mark.parametrize(
    ("mount", "path"),
    [
        ("", "/"),
        ("/telemetry", "/telemetry/"),
        ("/app-metrics", "/app-metrics/"),
        ("/metrics/ops", "/metrics/ops/"),
        ("/metrics", "/metrics//"),
        ("/metrics", "/metrics/other"),
    ],
)
def test_other_paths_do_not_serve_the_metrics(mount: str, path: str) -> None:
    assert mount_wsgi(mount).get(path).status_code == 404


@pytest.mark.security
@pytest.mark.parametrize("prefix", ["/metrics", "/a/metrics/", "/a, /metrics", r'"/met\rics"'])
def test_forwarded_prefix_does_not_expose_the_metrics_at_the_root(prefix: str) -> None:
    assert mount_wsgi("").get("/", headers={"X-Forwarded-Prefix": prefix}).status_code == 404


def test_mount_path_serves_the_metrics_below_a_forwarded_prefix() -> None:
    response = mount_wsgi("/metrics").get("/metrics", headers={"X-Forwarded-Prefix": "/shop"})

    assert response.content_type == PROMETHEUS


@pytest.mark.security
def test_live_page_keeps_its_path_and_its_access_control(tmp_path: Path) -> None:
    client = mount_wsgi("/metrics", web.Page(directory=tmp_path, authorize=lambda _: False))

    assert client.get("/metrics").status_code == 307
    assert client.get("/metrics/").status_code == 403
    assert client.get("/metrics/metrics").content_type == PROMETHEUS
