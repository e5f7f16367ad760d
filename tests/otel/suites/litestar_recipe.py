# SPDX-License-Identifier: Apache-2.0
"""The Litestar example, under uvicorn.

Only the environment of `make suites` has Litestar, so this file is named to escape collection.
"""

from __future__ import annotations

import gzip
import json
import shutil

import pytest
from litestar import Litestar, asgi
from litestar.config.compression import CompressionConfig

from heliograph import web
from tests.support.processes import EXAMPLES
from tests.support.waiting import wait_until
from tests.web.asgi_client import call_asgi, http_scope
from tests.web.page.page_server import PageServer

COMMAND = ["uvicorn", "litestar_service:app", "--workers", "2", "--port", "0"]


@pytest.mark.slow
def test_recipe_reports_routes_and_exceptions(tmp_path):
    shutil.copy(EXAMPLES / "litestar_service.py", tmp_path)

    with PageServer(
        tmp_path,
        COMMAND,
        "startup complete",
        "/telemetry/",
        cwd=tmp_path,
        HELIOGRAPH_MULTIPROCESS_DIR=str(tmp_path / "data"),
    ) as service:
        for path in ("/orders/1", "/orders/2", "/orders/7", "/missing"):
            service.get(path)
        wait_until(lambda: len(service.latest("trace")) == 4)

        (route,) = json.loads(service.get_from_page("routes"))
        assert (route["name"], route["count"], route["failed"]) == ("GET /orders/{number}", 3, 1)

        (failure,) = service.latest("overview")[0]["troubles"]
        assert failure["failure"] == "LookupError: order 7 has no customer"
        assert failure["place"].endswith(" in order")
        assert not failure["possible_cause"]

        assert "/orders/" not in service.get_from_page("metrics")


@pytest.mark.parametrize("compression", [None, CompressionConfig("gzip", minimum_size=1)])
def test_metrics_are_compressed_exactly_once(compression):
    mounted = asgi("/telemetry", is_mount=True, copy_scope=True)(web.asgi())
    app = Litestar([mounted], compression_config=compression, logging_config=None)
    scope = http_scope(
        "/telemetry/metrics", headers=[(b"accept-encoding", b"gzip")], query_string=b""
    )

    status, headers, body = call_asgi(app, scope)

    assert (status, headers["content-encoding"]) == (200, "gzip")
    assert gzip.decompress(body).startswith(b"# ")
