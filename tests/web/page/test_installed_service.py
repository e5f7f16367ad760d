# SPDX-License-Identifier: Apache-2.0
"""The overview of a real service that is installed in site-packages."""

from __future__ import annotations

import shutil
import time
import urllib.request
from pathlib import Path

import pytest
from websockets.sync.client import connect

from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.web.page.services import Service


@pytest.mark.slow
def test_overview_counts_requests_and_locates_their_exceptions(tmp_path):
    package = tmp_path / "site-packages" / "bakery"
    package.mkdir(parents=True)
    shutil.copy(Path(__file__).with_name("bakery.py"), package / "shop.py")
    command = ["uvicorn", "bakery.shop:app", "--port=0", f"--app-dir={package.parent}"]
    with Service(tmp_path, command, "startup", "/telemetry/") as service:
        with connect(f"{service.root.replace('http', 'ws')}/ws", proxy=None) as websocket:
            websocket.send("hello")
            assert list(websocket) == ["hello"]
        with urllib.request.urlopen(f"{service.root}/events", timeout=WAIT_TIMEOUT_S) as stream:
            stream.readline()
        for path in ("/prices", "/basket", "/order", "/plan"):
            service.get(path)
        names = {"HTTP /ws", "bakery.knead"}
        names |= {f"GET /{each}" for each in ("events", "prices", "basket", "order", "plan")}
        deadline = time.monotonic() + WAIT_TIMEOUT_S
        while not names <= (listed := {each["name"] for each in service.latest("trace")}):
            assert time.monotonic() < deadline, listed
            time.sleep(0.1)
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
