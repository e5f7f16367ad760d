# SPDX-License-Identifier: Apache-2.0
"""A route, or a mount path that ends in `/metrics`, serves the metrics, and no other path does."""

from __future__ import annotations

from pathlib import Path

import pytest
from fastapi import APIRouter, FastAPI
from werkzeug.exceptions import NotFound
from werkzeug.middleware.dispatcher import DispatcherMiddleware
from werkzeug.middleware.proxy_fix import ProxyFix
from werkzeug.test import Client

from heliograph import web
from heliograph.metrics._prometheus_text import PROMETHEUS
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


@pytest.mark.parametrize("path", ["/metrics", "/internal/prometheus"])
@pytest.mark.parametrize("root_path", ["", "/shop"])
def test_route_serves_the_metrics_before_a_catch_all_route(path: str, root_path: str) -> None:
    app = FastAPI(redirect_slashes=False)
    app.add_route(path, web.asgi())
    app.get("/{path:path}")(lambda path: path)

    def content_type(path: str) -> str:
        return call_asgi(app, http_scope(root_path + path, root_path))[1]["content-type"]

    assert content_type(path) == PROMETHEUS
    assert content_type(f"{path}/metrics") == "application/json"


def test_route_serves_the_metrics_below_the_prefix_of_a_router() -> None:
    router = APIRouter()
    router.add_route("/metrics", web.asgi())
    app = FastAPI()
    app.include_router(router, prefix="/ops")

    assert call_asgi(app, http_scope("/ops/metrics"))[1]["content-type"] == PROMETHEUS


@pytest.mark.security
def test_route_does_not_serve_the_metrics_in_place_of_a_live_page(tmp_path: Path) -> None:
    app = FastAPI()
    app.add_route("/telemetry", web.asgi(page=web.Page(directory=tmp_path)))

    assert call_asgi(app, http_scope("/telemetry"))[0] == 404


@pytest.mark.security
@pytest.mark.parametrize("path", ["/telemetry/", "/telemetry/other"])
def test_fastapi_mount_does_not_serve_the_metrics_at_other_paths(path: str) -> None:
    app = FastAPI()
    app.mount("/telemetry", web.asgi())

    assert call_asgi(app, http_scope(path))[0] == 404


@pytest.mark.security
@pytest.mark.parametrize(("path", "status"), [("/metrics", 200), ("/", 404), ("/other", 404)])
def test_host_only_serves_the_metrics_at_their_path(path: str, status: int) -> None:
    app = FastAPI()
    app.host("ops.example", web.asgi())

    assert call_asgi(app, http_scope(path, headers=[(b"host", b"ops.example")]))[0] == status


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
    assert client.get("/metrics/metrics").status_code == 403
