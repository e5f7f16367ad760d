# SPDX-License-Identifier: Apache-2.0
"""How long a browser takes to draw the page of a real gateway with 300 devices.

The time runs from the request for the page's address to the end of the first frame that has the
devices. The gateway goes on reading them meanwhile. One window opens the page five times, at first
with an empty cache, and each time after a pause. It needs Chromium.
"""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from statistics import median
from typing import TYPE_CHECKING

from benchmarks.gateway.load import PATIENCE, plant
from benchmarks.harness import Row
from heliograph.apps.free_ports import reserve_ports
from tests.apps.demo.browser import Browser, Page

if TYPE_CHECKING:
    from benchmarks.harness import Effort

__all__ = ["DISTRIBUTIONS", "TITLE", "rows"]

TITLE = "Gateway page"
DISTRIBUTIONS = ()

DEVICES = 300
VALUES = 10
GROUPS = 12
PAGES = 5
PAUSE = 1.0
"""Seconds to wait before each load, because a new browser window keeps two CPUs busy that long."""

# A timer that is set within a frame runs when that frame is drawn.
WATCH = """new MutationObserver((_, observer) => {
    if (!document.getElementById("devices")) return;
    observer.disconnect();
    requestAnimationFrame(() => setTimeout(() => { window.drawn = performance.now(); }));
}).observe(document, { childList: true, subtree: true })"""


def write_file(folder: Path, ports: list[str], page: int) -> Path:
    """Write the file of a gateway that reads these devices every five seconds."""
    values = {
        f"value_{at}": {"address": at, "codec": "int16", "unit": "kW"} for at in range(VALUES)
    }
    schema = {"schema": "Inverter", "holding_registers": values}
    (folder / "inverter.yaml").write_text(json.dumps(schema), encoding="utf-8")
    devices = {
        f"inverter-{number:03}": {
            "address": f"tcp://127.0.0.1:{port}",
            "schema": "inverter.yaml",
            "groups": {"default": {"every": 5}},
            "tags": {"plant.field": f"field {number % GROUPS}"},
        }
        for number, port in enumerate(ports)
    }
    file = folder / "gateway.yaml"
    file.write_text(json.dumps({"devices": devices, "page": f"127.0.0.1:{page}"}), encoding="utf-8")
    return file


def wait_for_all(url: str) -> None:
    """Wait until each device has answered."""
    until = time.monotonic() + PATIENCE
    while time.monotonic() < until:
        with suppress(OSError), urllib.request.urlopen(f"{url}state", timeout=PATIENCE) as answer:
            if all(each["state"] == "ok" for each in json.load(answer)["devices"]):
                return
        time.sleep(0.5)
    raise TimeoutError(f"the gateway did not read all devices within {PATIENCE:g} s")


def drawn(page: Page, url: str) -> float:
    """Open the page anew; return the nanoseconds until it is drawn."""
    time.sleep(PAUSE)
    page.do("window.drawn = 0")
    page.call("Page.navigate", {"url": url})
    return 1e6 * float(page.wait("window.drawn"))


def rows(effort: Effort) -> Iterator[Row]:
    """Measure the median of five pages."""
    program = shutil.which("chromium")
    if program is None:
        raise FileNotFoundError("Chromium is needed: Debian's package chromium")
    devices = effort.times(DEVICES)
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="heliograph-page-")))
        [port] = stack.enter_context(reserve_ports(1))
        file = write_file(folder, stack.enter_context(plant(devices)), port)
        command = [sys.executable, "-m", "heliograph", "gateway", str(file)]
        log = stack.enter_context((folder / "gateway.log").open("wb"))
        gateway = stack.enter_context(subprocess.Popen(command, stdout=log, stderr=log))
        stack.callback(gateway.terminate)
        browser = Browser(Path(program), folder)
        stack.callback(browser.close)
        url = f"http://127.0.0.1:{port}/"
        wait_for_all(url)
        page = stack.enter_context(browser.page("about:blank"))
        page.call("Page.addScriptToEvaluateOnNewDocument", {"source": WATCH})
        taken = median(drawn(page, url) for _ in range(min(PAGES, effort.rounds)))
    case = f"load and render the page with {devices} devices in Chromium"
    yield Row(case, taken, None, None, None, 200e6)
