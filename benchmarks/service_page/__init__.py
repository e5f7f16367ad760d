# SPDX-License-Identifier: Apache-2.0
"""What the live page costs a service, and how long a browser takes to draw a failed request.

The service is that of `benchmarks.service`, and costs are its processor time, with that of the
thread that writes. `python -m benchmarks.live_page` has the costs of a whole hour of data.

The time to draw runs from the request for a link to the end of the first frame that has the failed
span. One window opens the link five times, at first with an empty cache. It needs Chromium.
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
from benchmarks.service.shop import MANUAL_SDK, PAGE
from heliograph.apps.collect import Receiver
from tests.apps.demo.browser import Browser

if TYPE_CHECKING:
    from collections.abc import Iterator

    from benchmarks.harness import Effort

__all__ = ["DISTRIBUTIONS", "TITLE", "rows"]

TITLE = "Live page"
DISTRIBUTIONS = ("fastapi", "sqlalchemy", "opentelemetry-sdk")

SPANS = 5001
PAGES = 5
LOOKS = 20

# A timer that is set within a frame runs when that frame is drawn.
WATCH = """new MutationObserver((_, observer) => {
    if (document.querySelectorAll("#waterfall .span.failed").length < 2) return;
    observer.disconnect();
    requestAnimationFrame(() => setTimeout(() => { window.drawn = performance.now(); }));
}).observe(document, { childList: true, subtree: true })"""


def latest(service: Service, since: str = "") -> Any:
    """Ask for news, as an open page does every two seconds."""
    address = f"{service.url}/telemetry/latest?since={since}"
    with urllib.request.urlopen(address, timeout=PATIENCE) as answer:
        return json.load(answer)


def failed_request(service: Service) -> str:
    """Let the large request fail; return the link to it when all its spans are kept."""
    try:
        urllib.request.urlopen(f"{service.url}/prices", timeout=PATIENCE).close()
    except urllib.error.HTTPError as error:
        error.close()
    until = time.monotonic() + PATIENCE
    while time.monotonic() < until:
        for topic, key, each in latest(service)["items"]:
            if topic == "failed" and each["count"] >= SPANS:
                return f"{service.url}/telemetry/#trace={key}"
        time.sleep(0.2)
    raise TimeoutError(f"the page did not keep {SPANS} spans within {PATIENCE:g} s")


def look(service: Service) -> float:
    """Return the nanoseconds of processor time that the service takes for a page without news."""
    since = latest(service)["seen"]
    before = service.used()
    for _ in range(LOOKS):
        latest(service, since)
    return 1e9 * (service.used() - before) / LOOKS


def drawn(link: str, times: int, folder: Path) -> Iterator[float]:
    """Open a link so many times; yield the nanoseconds until its failed span is drawn."""
    program = shutil.which("chromium")
    if program is None:
        raise FileNotFoundError("Chromium is needed: Debian's package chromium")
    with closing(Browser(Path(program), folder)) as browser, browser.page("about:blank") as page:
        page.call("Page.addScriptToEvaluateOnNewDocument", {"source": WATCH})
        for number in range(times):
            page.do("window.drawn = 0")
            # To the same address with a fragment, a browser would not load the page again.
            page.call("Page.navigate", {"url": link.replace("#", f"?{number}#")})
            yield 1e6 * float(page.wait("window.drawn"))
            # The rest of this page would take its time from the next one.
            for part in ("#entry-list", "#route-list"):
                page.wait(f"document.querySelector('{part} button')")


def rows(effort: Effort) -> Iterator[Row]:
    """Measure the service with its page and without, and then the page in a browser."""
    collector = Collector()
    with (
        TemporaryDirectory(prefix="heliograph-") as name,
        Receiver(collector.take, waits=False) as receiver,
    ):
        folder, address = Path(name), f"http://{receiver.http}"
        taken = requests([PLAIN, OURS, PAGE, MANUAL_SDK], effort, folder, address, collector)
        with closing(Service(PAGE, folder, address)) as service:
            service.wait()
            link = failed_request(service)
            times = list(drawn(link, min(PAGES, effort.rounds), folder))
            looked = look(service)
    ours = added(taken, PAGE)
    alone = median(a - b for a, b in zip(ours, added(taken, OURS), strict=True))
    yield Row("CPU time that the live page adds to a request", alone, None, None, None, 0.5e6)
    case = "CPU time that export and the live page add to a request"
    yield compared(case, ours, MANUAL_SDK, added(taken, MANUAL_SDK), 1.0)
    # A fiftieth of one processor.
    yield Row(
        "server CPU time per poll from an open page (every 2 s)", looked, None, None, None, 40e6
    )
    case = f"load and render a failed trace of {SPANS:,} spans in Chromium"
    yield Row(case, median(times), None, None, None, 200e6)
