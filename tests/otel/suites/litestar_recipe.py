# SPDX-License-Identifier: Apache-2.0
"""The manual's Litestar recipe, under uvicorn.

Only the environment of `make suites` has Litestar, so this file is named to escape collection.
"""

from __future__ import annotations

import json

import pytest

from tests.support.processes import REPOSITORY
from tests.support.waiting import wait_until
from tests.web.page.page_server import PageServer

GUIDE = REPOSITORY / "docs" / "opentelemetry" / "litestar.md"
COMMAND = ["uvicorn", "litestar_service:app", "--workers", "2", "--port", "0"]


@pytest.mark.slow
def test_recipe_reports_routes_and_exceptions(tmp_path):
    recipe = GUIDE.read_text("utf-8").split("# litestar_service.py\n")[1].partition("```")[0]
    (tmp_path / "litestar_service.py").write_text(recipe, "utf-8")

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

        (route,) = json.loads(service.get("/telemetry/routes"))
        assert (route["name"], route["count"], route["failed"]) == ("GET /orders/{number}", 3, 1)

        (failure,) = service.latest("overview")[0]["troubles"]
        assert failure["failure"] == "LookupError: order 7 has no customer"
        assert failure["place"].endswith(" in order")
        assert not failure["possible_cause"]

        assert b"/orders/" not in service.get("/telemetry/metrics")
