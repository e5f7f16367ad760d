# SPDX-License-Identifier: Apache-2.0
"""A service that emits the events that are posted to it as JSON, and serves `/metrics`.

Run it as `python -m tests.tools.generators.metrics_service CATALOG...`. It prints its port, which
the environment variable `PORT` can specify.
"""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Iterable
from typing import Any
from wsgiref.simple_server import WSGIRequestHandler, make_server

import heliograph
from heliograph import catalog, metrics, web

live_page = web.wsgi()


def application(environ: dict[str, Any], start_response: Any) -> Iterable[bytes]:
    """Serve the live page for GET requests, and emit the events in any other request's body."""
    if environ["REQUEST_METHOD"] == "GET":
        return live_page(environ, start_response)
    for event in json.loads(environ["wsgi.input"].read(int(environ["CONTENT_LENGTH"]))):
        heliograph.execute(*event)
    start_response("204 No Content", [])
    return []


class SilentRequestHandler(WSGIRequestHandler):
    """A request handler without an access log."""

    def log_message(self, *_: object) -> None:
        """Discard the message."""


if __name__ == "__main__":
    definitions = metrics.from_catalog(catalog.load(*sys.argv[1:]))
    with (
        metrics.Aggregate(definitions),
        make_server(
            "127.0.0.1",
            int(os.environ.get("PORT", "0")),
            application,
            handler_class=SilentRequestHandler,
        ) as server,
    ):
        print(server.server_port, flush=True)
        server.serve_forever()
