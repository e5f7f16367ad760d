# SPDX-License-Identifier: Apache-2.0
"""A WSGI service with a live page, which the tests run in gunicorn's default workers."""

from __future__ import annotations

import os
from collections.abc import Iterable
from typing import Any

from heliograph import otel, span, web
from heliograph.catalog import Catalog, load_text

CATALOG = """
catalog: kiosk
version: 1.0.0
brief: A kiosk
fields:
  order: {type: string, brief: The order, attribute: kiosk.order}
spans:
  kiosk.buy: {brief: An order is placed, start: {metadata: [order]}}
"""
otel.configure(
    service_name="kiosk",
    catalogs=Catalog([load_text(CATALOG, "kiosk.yaml")]),
)
PAGE = web.wsgi(page=web.Page(directory=os.environ["DATA_DIRECTORY"]))


def app(environ: dict[str, Any], start_response: Any) -> Iterable[bytes]:
    """Serve the page below /page. Otherwise, place an order and return the worker's PID."""
    path = environ["PATH_INFO"]
    if path == "/page" or path.startswith("/page/"):
        mounted = {"SCRIPT_NAME": "/page", "PATH_INFO": path.removeprefix("/page")}
        return PAGE({**environ, **mounted}, start_response)
    with span("kiosk.buy", {"order": path}):
        start_response("200 OK", [("Content-Type", "text/plain")])
        return [str(os.getpid()).encode()]
