# SPDX-License-Identifier: Apache-2.0
"""Takes the pictures of the live page in the documentation, anew.

`python -m tests.web.page.pictures docs/images` makes up an hour of a shop and writes what the page
shows of it, with as few colours as will do, for which it needs Debian's `pngquant`.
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

from heliograph.apps.collect.receiver import Address
from heliograph.apps.page import ReceivedPage
from heliograph.web.history import History, Series, Worker
from tests.apps.demo.browser import Browser
from tests.support.history_samples import log, span

MINUTE = 60 * 10**9
DICE = random.Random(7)
# Without numbers: the page would look for processes that have them.
WORKERS = {
    version: [Worker(f"{version}{each}", f"shop:web-{each}", 0, version=version) for each in "abcd"]
    for version in ("2.13.0", "2.14.0")
}
LIBRARIES = """\
Traceback (most recent call last):
  File "/srv/shop/.venv/lib/python3.12/site-packages/starlette/routing.py", line 73, in app
    response = await f(request)
  File "/srv/shop/.venv/lib/python3.12/site-packages/fastapi/routing.py", line 301, in app
    raw_response = await run_endpoint_function(
"""
READING = """\
  File "/srv/shop/orders.py", line 41, in read_order
    return describe(order)
  File "/srv/shop/orders.py", line 58, in describe
    name = order["customer"]["name"]
"""
PAYING = """\
  File "/srv/shop/payments.py", line 27, in pay
    raise PaymentRefused(answer.reason)
"""
STATEMENTS = [
    "SELECT * FROM orders WHERE id = $1",
    *["SELECT name, price FROM articles WHERE id = $1"] * 12,
]


def request(number: int, at: int, sender: str) -> tuple[list[Any], list[Any]]:
    """An order that is read or paid, with its queries."""
    trace_id = f"{DICE.getrandbits(128):032x}"
    ids = [f"{DICE.getrandbits(64):016x}" for _ in range(4)]
    paid, failed = number % 3 == 0, number % 23 == 0 or number % 31 == 0
    took = int(DICE.uniform(12, 45) * 1e6) + (1_400_000_000 if number % 41 == 0 else 0)
    name = "POST /orders/{id}/payment" if paid else "GET /orders/{id}"
    reason = "PaymentRefused: card 4 of customer 17 has expired" if paid else "KeyError: 'customer'"
    kind, _, message = reason.partition(": ")
    stack = f"{LIBRARIES}{PAYING if paid else READING}{reason}\n"
    raised = {"exception.type": kind, "exception.message": message, "exception.stacktrace": stack}
    path = f"/orders/{4000 + number}{'/payment' if paid else ''}"
    tenant = "nordwind" if failed and number % 5 else ("albers", "kranz", "nordwind")[number % 3]
    status_code = 500 if failed else 200
    attributes = {
        "http.target": path, "http.response.status_code": status_code, "shop.tenant": tenant
    }  # fmt: skip
    call = {
        "http.request.method": "POST" if paid else "GET",
        "url.full": "https://bank.example/charges" if paid else "http://stock.internal/levels",
    }
    common: dict[str, Any] = {"sender": sender}
    status = "error" if failed else "unset"
    spans = [
        span(
            ids[0], name=name, kind="server", start=at, end=at + took, status=status,
            attributes=attributes, events=[(at, "exception", raised)] * failed, **common,
        ),
        span(
            ids[2], ids[0], name="POST" if paid else "GET", kind="client", status=status,
            start=at + took * 2 // 3, end=at + took * 9 // 10, attributes=call, **common,
        ),
    ]  # fmt: skip
    for index, statement in enumerate(STATEMENTS):
        start = at + took * (index + 1) // 24
        query = span(
            f"{ids[1][:14]}{index:02}", ids[0], name="SELECT", kind="client", start=start,
            end=start + took // 36, attributes={"db.query.text": statement}, **common,
        )  # fmt: skip
        spans.append(query)
    said = log(
        time=at + took * 9 // 10,
        severity=17 if failed else 9,
        name="shop.order.refused" if failed else "shop.order.served",
        sender=sender,
        attributes={"shop.order.id": 4000 + number, "shop.country": "no"},
        trace_id=trace_id,
        span_id=ids[2],
    )
    return [(trace_id, each) for each in spans], [said]


def fill(history: History) -> None:
    """Write an hour, minute by minute."""
    now = time.time_ns()
    number = 0
    for minute in range(58, -1, -1):
        at = now - minute * MINUTE - 10**9
        with mock.patch("time.time_ns", return_value=at):
            for worker in WORKERS["2.13.0" if minute > 15 else "2.14.0"]:
                spans, logs = [], []
                for _ in range(DICE.randrange(3, 9) + (6 if 20 < minute < 32 else 0)):
                    number += 1
                    more = request(number, at - DICE.randrange(MINUTE), worker.name)
                    spans += more[0]
                    logs += more[1]
                about = {"name": "shop.orders", "from": "all", "attributes": {}, "unit": "{order}"}
                data = {**about, "about": "Orders served", "kind": "counter", "value": number}
                history.write(spans, logs, worker, [Series(data, float(len(spans)))])


def main(folder: Path) -> None:
    """Make up an hour, look, and keep what is seen."""
    program = shutil.which("chromium")
    assert program is not None, "Chromium is needed: Debian's package chromium"
    with (
        tempfile.TemporaryDirectory() as profile,
        ReceivedPage(Address("127.0.0.1", 0)) as page,
    ):
        fill(page.history)
        browser = Browser(Path(program), Path(profile))
        wide = browser.page(page.url, width=1440, height=900)
        wide.wait("document.querySelector('#waterfall .span.failed')")
        keep(wide.picture(), folder / "live-page.png")
        narrow = browser.page(page.url, width=390, height=760)
        narrow.wait("document.querySelector('#waterfall .span')")
        narrow.write("#search-text", "4093")
        narrow.wait("document.querySelector('#search-said').textContent.includes('found')")
        narrow.wait("document.querySelector('#waterfall .whole').innerText.includes('4093')")
        narrow.do("document.querySelector('#traces').scrollIntoView()")
        keep(narrow.picture(), folder / "live-page-search.png")
        browser.close()


def keep(picture: bytes, file: Path) -> None:
    """Write a picture with few colours."""
    file.write_bytes(picture)
    command = ["pngquant", "--force", "--speed=1", "--strip", "--ext=.png", "64", str(file)]
    subprocess.run(command, check=True)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
