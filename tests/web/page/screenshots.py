# SPDX-License-Identifier: Apache-2.0
"""Retakes the manual's screenshots of the live page.

`python -m tests.web.page.screenshots docs/images` generates an hour of a shop's telemetry, and
saves how the page displays it. It needs the Debian packages `chromium` and `pngquant`.
"""

from __future__ import annotations

import random
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any
from unittest import mock

from heliograph.apps.collect._page import ReceivedPage
from heliograph.apps.collect._receiver import Address
from heliograph.web._history import History, Series, Worker
from heliograph.web._page.page_routes import page_routes
from tests.apps.demo.browser import Browser
from tests.support.history_samples import build_log, build_span

MINUTE_NS = 60 * 10**9
RANDOM = random.Random(7)
# The names have no PIDs, because the page would check whether those processes are running.
WORKERS = {
    version: [
        Worker(
            f"{version}{letter}",
            f"shop:web-{letter}",
            0,
            ended=version == "2.13.0",
            version=version,
        )
        for letter in "abcd"
    ]
    for version in ("2.13.0", "2.14.0")
}
LIBRARY_FRAMES = """\
Traceback (most recent call last):
  File "/srv/shop/.venv/lib/python3.12/site-packages/starlette/routing.py", line 73, in app
    response = await f(request)
  File "/srv/shop/.venv/lib/python3.12/site-packages/fastapi/routing.py", line 301, in app
    raw_response = await run_endpoint_function(
"""
READ_FRAMES = """\
  File "/srv/shop/orders.py", line 41, in read_order
    return describe(order)
  File "/srv/shop/orders.py", line 58, in describe
    name = order["customer"]["name"]
"""
PAYMENT_FRAMES = """\
  File "/srv/shop/payments.py", line 27, in pay
    raise PaymentRefused(answer.reason)
"""
STATEMENTS = [
    "SELECT * FROM orders WHERE id = $1",
    *["SELECT name, price FROM articles WHERE id = $1"] * 12,
]


def generate_request(number: int, time_ns: int, sender: str) -> tuple[list[Any], list[Any]]:
    """Return the spans and log records of a request that reads or pays for an order."""
    trace_id = f"{RANDOM.getrandbits(128):032x}"
    ids = [f"{RANDOM.getrandbits(64):016x}" for _ in range(4)]
    is_payment = number % 3 == 0
    failed = number % 23 == 0 or number % 31 == 0
    duration_ns = int(RANDOM.uniform(12, 45) * 1e6) + (1_400_000_000 if number % 41 == 0 else 0)
    name = "POST /orders/{id}/payment" if is_payment else "GET /orders/{id}"
    reason = (
        "PaymentRefused: card 4 of customer 17 has expired"
        if is_payment
        else "KeyError: 'customer'"
    )
    kind, _, message = reason.partition(": ")
    stack = f"{LIBRARY_FRAMES}{PAYMENT_FRAMES if is_payment else READ_FRAMES}{reason}\n"
    exception = {
        "exception.type": kind,
        "exception.message": message,
        "exception.stacktrace": stack,
    }
    path = f"/orders/{4000 + number}{'/payment' if is_payment else ''}"
    tenant = "nordwind" if failed and number % 5 else ("albers", "kranz", "nordwind")[number % 3]
    status_code = 500 if failed else 200
    attributes = {
        "http.target": path,
        "http.response.status_code": status_code,
        "shop.tenant": tenant,
    }
    call = {
        "http.request.method": "POST" if is_payment else "GET",
        "url.full": "https://bank.example/charges"
        if is_payment
        else "http://stock.internal/levels",
    }
    common: dict[str, Any] = {"sender": sender}
    status = "error" if failed else "unset"
    spans = [
        build_span(
            ids[0],
            name=name,
            kind="server",
            start=time_ns,
            end=time_ns + duration_ns,
            status=status,
            attributes=attributes,
            events=[(time_ns, "exception", exception)] * failed,
            **common,
        ),
        build_span(
            ids[2],
            ids[0],
            name="POST" if is_payment else "GET",
            kind="client",
            status=status,
            start=time_ns + duration_ns * 2 // 3,
            end=time_ns + duration_ns * 9 // 10,
            attributes=call,
            **common,
        ),
    ]
    for index, statement in enumerate(STATEMENTS):
        start = time_ns + duration_ns * (index + 1) // 24
        query = build_span(
            f"{ids[1][:14]}{index:02}",
            ids[0],
            name="SELECT",
            kind="client",
            start=start,
            end=start + duration_ns // 36,
            attributes={"db.query.text": statement},
            **common,
        )
        spans.append(query)
    record = build_log(
        time=time_ns + duration_ns * 9 // 10,
        severity=17 if failed else 9,
        name="shop.order.refused" if failed else "shop.order.served",
        sender=sender,
        attributes={"shop.order.id": 4000 + number, "shop.country": "no"},
        trace_id=trace_id,
        span_id=ids[2],
    )
    return [(trace_id, item) for item in spans], [record]


def fill_history(history: History) -> None:
    """Write an hour of telemetry, minute by minute."""
    now = time.time_ns()
    number = 0
    for minute in range(58, -1, -1):
        time_ns = now - minute * MINUTE_NS - 10**9
        with mock.patch("time.time_ns", return_value=time_ns):
            for worker in WORKERS["2.13.0" if minute > 15 else "2.14.0"]:
                spans = []
                logs = []
                for _ in range(RANDOM.randrange(3, 9) + (6 if 20 < minute < 32 else 0)):
                    number += 1
                    new_spans, new_logs = generate_request(
                        number, time_ns - RANDOM.randrange(MINUTE_NS), worker.name
                    )
                    spans += new_spans
                    logs += new_logs
                identity = {
                    "name": "shop.orders",
                    "from": "all",
                    "attributes": {},
                    "unit": "{order}",
                }
                data = {**identity, "about": "Orders served", "kind": "counter", "value": number}
                history.write(spans, logs, worker, [Series(data, float(len(spans)))])


def write_heartbeats(history: History) -> None:
    """Mark the current workers as alive, so that the page doesn't call them unresponsive."""
    for worker in WORKERS["2.14.0"]:
        history.write([], [], worker, [])


def build_service_routes(history: History, catalogs: Any, **_options: Any) -> Any:
    """Return the routes of a service's page, which names its host, unlike that of `collect`."""
    with mock.patch("socket.gethostname", return_value="web-1"):
        return page_routes(history, catalogs, observed=lambda: "libraries")


def main(directory: Path) -> None:
    """Generate the telemetry, and save the screenshots in `directory`."""
    executable = shutil.which("chromium")
    assert executable is not None, "Chromium is not installed (Debian package chromium)"
    with (
        tempfile.TemporaryDirectory() as profile,
        mock.patch("heliograph.apps.collect._page.received_page.page_routes", build_service_routes),
        ReceivedPage(Address("127.0.0.1", 0)) as page,
    ):
        fill_history(page.history)
        browser = Browser(Path(executable), Path(profile))
        write_heartbeats(page.history)
        wide = browser.page(page.url, width=1440, height=900)
        wide.wait("document.querySelector('#waterfall .span.failed')")
        save_png(wide.picture(), directory / "live-page.png")
        write_heartbeats(page.history)
        narrow = browser.page(page.url, width=430, height=760)
        narrow.wait("document.querySelector('#waterfall .span')")
        narrow.write("#search-text", "4093")
        narrow.wait("document.querySelector('#search-status').textContent.includes('found')")
        narrow.wait("document.querySelector('#waterfall .whole').innerText.includes('4093')")
        narrow.do("document.querySelector('#traces').scrollIntoView()")
        save_png(narrow.picture(), directory / "live-page-search.png")
        browser.close()


def save_png(png: bytes, file: Path) -> None:
    """Save an image, reduced to 96 colors to keep the file small."""
    file.write_bytes(png)
    command = ["pngquant", "--force", "--speed=1", "--strip", "--ext=.png", "96", str(file)]
    subprocess.run(command, check=True)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
