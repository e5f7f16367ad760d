# SPDX-License-Identifier: Apache-2.0
"""Measure the live page's overhead in a service, and the time to render a failed trace.

The service and the method are those of `benchmarks.service`. Overhead is the service's CPU time,
including the thread that writes the page's history. The polling row is the mean CPU time of 20
polls that return no new data. `python -m benchmarks.live_page` measures a full hour of history.

The render time runs from the navigation to a trace's link until the end of the first frame that
shows the failed span. It is the median of five loads in one window, the first with an empty cache.
This benchmark requires Chromium.
"""

from __future__ import annotations

import json
import shutil
import time
import urllib.error
import urllib.request
from contextlib import closing
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Any

from benchmarks.harness import Row, compared
from benchmarks.service import OURS, PATIENCE, PLAIN, Collector, Service, added, requests
from benchmarks.service.shop import MANUAL_SDK, PAGE, PAGE_TOKEN
from heliograph.apps.collect import Receiver
from tests.apps.demo.browser import Browser
from tests.web.page.layout_checks import wait_across_reload

if TYPE_CHECKING:
    from collections.abc import Iterator

    from benchmarks.harness import Effort

__all__ = ["DISTRIBUTIONS", "TITLE", "rows"]

TITLE = "Live page"
DISTRIBUTIONS = ("fastapi", "sqlalchemy", "opentelemetry-sdk")

SPANS = 5001
PAGE_LOADS = 5
POLLS = 20

# A timer set in an animation frame callback fires after that frame has been rendered.
RECORD_RENDER_TIME = """new MutationObserver((_, observer) => {
    if (document.querySelectorAll("#waterfall .span.failed").length < 2) return;
    observer.disconnect();
    requestAnimationFrame(() => setTimeout(() => { window.drawn = performance.now(); }));
}).observe(document, { childList: true, subtree: true })"""


def poll(service: Service, since: str = "") -> Any:
    """Poll for updates, as an open page does every two seconds."""
    address = f"{service.url}/telemetry/latest?since={since}"
    request = urllib.request.Request(address, headers={"Authorization": f"Bearer {PAGE_TOKEN}"})
    with urllib.request.urlopen(request, timeout=PATIENCE) as response:
        return json.load(response)


def create_failed_trace(service: Service) -> str:
    """Send the failing request, and return its trace's link once all its spans are stored."""
    try:
        urllib.request.urlopen(f"{service.url}/prices", timeout=PATIENCE).close()
    except urllib.error.HTTPError as error:
        error.close()
    until = time.monotonic() + PATIENCE
    while time.monotonic() < until:
        for topic, key, each in poll(service)["items"]:
            if topic == "failed" and each["count"] >= SPANS:
                return f"{service.url}/telemetry/#trace={key}"
        time.sleep(0.2)
    raise TimeoutError(f"the page did not store {SPANS} spans within {PATIENCE:g} s")


def measure_poll(service: Service) -> float:
    """Return the service's CPU time per poll without new data, in nanoseconds."""
    since = poll(service)["seen"]
    before = service.used()
    for _ in range(POLLS):
        poll(service, since)
    return 1e9 * (service.used() - before) / POLLS


def render_times(link: str, times: int, directory: Path) -> Iterator[float]:
    """Load a link `times` times, and yield the nanoseconds until the failed span is rendered."""
    chromium = shutil.which("chromium")
    if chromium is None:
        raise FileNotFoundError("Chromium not found: install the Debian package chromium")
    with (
        closing(Browser(Path(chromium), directory)) as browser,
        browser.page("about:blank") as page,
    ):
        page.call("Page.navigate", {"url": f"{link.partition('#')[0]}#token={PAGE_TOKEN}"})
        wait_across_reload(page, "document.querySelector('#route-list button')")
        page.call("Page.addScriptToEvaluateOnNewDocument", {"source": RECORD_RENDER_TIME})
        for number in range(times):
            page.do("window.drawn = 0")
            # Vary the query, because navigating to the same URL with a fragment doesn't reload.
            page.call("Page.navigate", {"url": link.replace("#", f"?{number}#")})
            yield 1e6 * float(page.wait("window.drawn"))
            # Let the page finish loading, so that it doesn't slow down the next load.
            for part in ("#entry-list", "#route-list"):
                page.wait(f"document.querySelector('{part} button')")


def rows(effort: Effort) -> Iterator[Row]:
    """Measure the service with and without the page, and then the page in a browser."""
    collector = Collector()
    with (
        TemporaryDirectory(prefix="heliograph-") as name,
        Receiver(collector.take, waits=False) as receiver,
    ):
        directory, address = Path(name), f"http://{receiver.http}"
        taken = requests([PLAIN, OURS, PAGE, MANUAL_SDK], effort, directory, address, collector)
        with closing(Service(PAGE, directory, address)) as service:
            service.wait()
            link = create_failed_trace(service)
            times = list(render_times(link, min(PAGE_LOADS, effort.rounds), directory))
            poll_ns = measure_poll(service)
    ours = added(taken, PAGE)
    page_overhead = median(a - b for a, b in zip(ours, added(taken, OURS), strict=True))
    yield Row(
        "CPU time that the live page adds to a request", page_overhead, None, None, None, None
    )
    case = "CPU time that configure() and the live page add to a request"
    yield compared(case, ours, MANUAL_SDK, added(taken, MANUAL_SDK), 1.0)
    yield Row(
        "server CPU time per poll from an open page (every 2 s)", poll_ns, None, None, None, None
    )
    case = f"load and render a failed trace of {SPANS:,} spans in Chromium"
    yield Row(case, median(times), None, None, None, None)
