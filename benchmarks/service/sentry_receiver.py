# SPDX-License-Identifier: Apache-2.0
"""A loopback receiver for Sentry's envelopes, which aren't OTLP."""

from __future__ import annotations

import gzip
import json
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


@contextmanager
def sentry_receiver(requests: Counter[str]) -> Iterator[str]:
    """Yield a DSN, and count the request spans that are sent to it in `requests`."""

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            envelope = gzip.decompress(self.rfile.read(int(self.headers["Content-Length"])))
            for line in envelope.splitlines():
                items = json.loads(line).get("items", ())
                requests["sentry-sdk"] += sum(bool(each.get("is_segment")) for each in items)
            self.send_response(200)
            self.send_header("Content-Length", "0")
            self.end_headers()

        def log_message(self, *_: object) -> None:
            """Don't log each request."""

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://benchmark@127.0.0.1:{server.server_port}/1"
        finally:
            server.shutdown()
