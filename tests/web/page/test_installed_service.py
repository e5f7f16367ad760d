# SPDX-License-Identifier: Apache-2.0
"""The overview of a real service that is installed in site-packages."""

from __future__ import annotations

import shutil
import urllib.request
from pathlib import Path

import pytest
from websockets.sync.client import connect

from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import wait_until
from tests.web.page.page_server import PageServer


@pytest.mark.slow
def test_overview_counts_requests_and_locates_their_exceptions(tmp_path):
    package = tmp_path / "site-packages" / "bakery"
    package.mkdir(parents=True)
    shutil.copy(Path(__file__).with_name("bakery.py"), package / "shop.py")
    command = ["uvicorn", "bakery.shop:app", "--port=0", f"--app-dir={package.parent}"]
    with PageServer(tmp_path, command, "startup", "/telemetry/") as service:
        with connect(f"{service.base_url.replace('http', 'ws')}/ws", proxy=None) as websocket:
            websocket.send("hello")
            assert list(websocket) == ["hello"]
        with urllib.request.urlopen(f"{service.base_url}/events", timeout=WAIT_TIMEOUT_S) as stream:
            stream.readline()
        for path in ("/prices", "/basket", "/order", "/plan"):
            service.get(path)
        names = {"HTTP /ws", "bakery.knead"}
        names |= {f"GET /{each}" for each in ("events", "prices", "basket", "order", "plan")}

        def trace_names():
            return {trace["name"] for trace in service.latest("trace")}

        wait_until(lambda: names <= trace_names(), describe=trace_names)
        (overview,) = service.latest("overview")

    assert [sum(each[column] for each in overview["minutes"]) for column in (1, 2)] == [5, 2]
    assert sorted(
        (each["failure"].partition(":")[0], each["place"].split()[-1], each["logged"])
        for each in overview["troubles"]
    ) == [
        ("ConnectionError", "order", True),
        ("KeyError", "find_price", False),
        ("json.decoder.JSONDecodeError", "prices", False),
    ]
    assert all(each["place"].startswith("bakery/shop.py:") for each in overview["troubles"])
