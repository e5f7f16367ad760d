# SPDX-License-Identifier: Apache-2.0
"""Measure how long a browser takes to render the page of a gateway with 300 devices.

A real gateway process polls simulated Modbus devices every five seconds throughout. The time runs
from the navigation until the end of the first frame that shows the devices. It is the median of
five loads in one window, each after a delay, and the first with an empty cache. This benchmark
requires Chromium.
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
from heliograph.apps._free_ports import reserve_ports
from heliograph.web._page.generated_token import load_token
from tests.apps.demo.browser import Browser, Page

if TYPE_CHECKING:
    from benchmarks.harness import Effort

__all__ = ["DISTRIBUTIONS", "TITLE", "rows"]

TITLE = "Gateway page"
DISTRIBUTIONS = ()

DEVICES = 300
VALUES_PER_DEVICE = 10
GROUPS = 12
PAGE_LOADS = 5
SETTLE_DELAY_S = 1.0
"""Seconds to wait before each load, because a new browser window keeps two CPUs busy that long."""

# A timer set in an animation frame callback fires after that frame has been rendered.
RECORD_RENDER_TIME = """new MutationObserver((_, observer) => {
    if (!document.getElementById("devices")) return;
    observer.disconnect();
    requestAnimationFrame(() => setTimeout(() => { window.drawn = performance.now(); }));
}).observe(document, { childList: true, subtree: true })"""


def write_config(directory: Path, ports: list[str], page: int) -> Path:
    """Write a gateway configuration that polls the devices on `ports` every five seconds."""
    values = {
        f"value_{at}": {"address": at, "codec": "int16", "unit": "kW"}
        for at in range(VALUES_PER_DEVICE)
    }
    schema = {"schema": "Inverter", "holding_registers": values}
    (directory / "inverter.yaml").write_text(json.dumps(schema), encoding="utf-8")
    devices = {
        f"inverter-{number:03}": {
            "address": f"tcp://127.0.0.1:{port}",
            "schema": "inverter.yaml",
            "groups": {"default": {"every": 5}},
            "tags": {"plant.field": f"field {number % GROUPS}"},
        }
        for number, port in enumerate(ports)
    }
    file = directory / "gateway.yaml"
    file.write_text(json.dumps({"devices": devices, "page": f"127.0.0.1:{page}"}), encoding="utf-8")
    return file


def wait_for_devices(url: str) -> None:
    """Wait until the gateway has read every device successfully."""
    until = time.monotonic() + PATIENCE
    while time.monotonic() < until:
        with suppress(OSError), urllib.request.urlopen(f"{url}state", timeout=PATIENCE) as response:
            if all(each["state"] == "ok" for each in json.load(response)["devices"]):
                return
        time.sleep(0.5)
    raise TimeoutError(f"the gateway did not read all devices within {PATIENCE:g} s")


def render_time(page: Page, url: str) -> float:
    """Load the page, and return the nanoseconds until it is rendered."""
    time.sleep(SETTLE_DELAY_S)
    page.do("window.drawn = 0")
    page.call("Page.navigate", {"url": url})
    return 1e6 * float(page.wait("window.drawn"))


def rows(effort: Effort) -> Iterator[Row]:
    """Yield the median render time."""
    chromium = shutil.which("chromium")
    if chromium is None:
        raise FileNotFoundError("Chromium not found: install the Debian package chromium")
    devices = effort.times(DEVICES)
    with ExitStack() as stack:
        directory = Path(
            stack.enter_context(tempfile.TemporaryDirectory(prefix="heliograph-page-"))
        )
        [port] = stack.enter_context(reserve_ports(1))
        file = write_config(directory, stack.enter_context(plant(devices)), port)
        token = load_token(str(file), file.with_suffix(".page"))  # where the gateway looks for it
        command = [sys.executable, "-m", "heliograph", "gateway", str(file)]
        log = stack.enter_context((directory / "gateway.log").open("wb"))
        gateway = stack.enter_context(subprocess.Popen(command, stdout=log, stderr=log))
        stack.callback(gateway.terminate)
        browser = Browser(Path(chromium), directory)
        stack.callback(browser.close)
        url = f"http://127.0.0.1:{port}/{token.value}/"
        wait_for_devices(url)
        page = stack.enter_context(browser.page("about:blank"))
        page.call("Page.addScriptToEvaluateOnNewDocument", {"source": RECORD_RENDER_TIME})
        taken = median(render_time(page, url) for _ in range(min(PAGE_LOADS, effort.rounds)))
    case = f"load and render the page with {devices} devices in Chromium"
    yield Row(case, taken, None, None, None, None)
