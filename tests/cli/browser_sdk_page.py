# SPDX-License-Identifier: Apache-2.0
"""Serves a web page that exports a span with the official JavaScript SDK, without a bundler."""

from __future__ import annotations

import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

_PAGE_HTML = """<!doctype html>
<title>shop</title>
<script type="importmap">IMPORTS</script>
<script type="module">
import { OTLPTraceExporter } from "@opentelemetry/exporter-trace-otlp-http";
import { SimpleSpanProcessor, TracerProvider } from "@opentelemetry/sdk-trace";

const url = new URLSearchParams(location.search).get("to") + "/v1/traces";
const exporter = new OTLPTraceExporter({ url, headers: { "x-team": "shop" } });
const provider = new TracerProvider({ spanProcessors: [new SimpleSpanProcessor({ exporter })] });
provider.getTracer("page").startSpan("shop.checkout").end();
provider.forceFlush().then(() => { document.title = "sent"; });
</script>
"""


def _resolve_target(target: str | dict) -> str | None:
    """Return the file that a browser gets from a package's conditional export or import."""
    if isinstance(target, str):
        return target.removeprefix("./")
    condition = next((name for name in ("module", "import", "default") if name in target), None)
    return condition and _resolve_target(target[condition])


def _build_import_map(node_modules: Path) -> dict[str, dict]:
    """Return the URL path of each module that the packages import by name."""
    imports = {}
    scopes = {}
    for file in (node_modules / "@opentelemetry").glob("*/package.json"):
        package = json.loads(file.read_text("utf-8"))
        name = package["name"]
        for subpath, target in package.get("exports", {".": package}).items():
            if module := _resolve_target(target):
                imports[name + subpath[1:]] = f"/{name}/{module}"
        scopes[f"/{name}/"] = {
            alias: f"/{name}/{_resolve_target(target)}"
            for alias, target in package.get("imports", {}).items()
        }
    return {"imports": imports, "scopes": scopes}


@contextmanager
def serve_sdk_page(node_modules: Path) -> Iterator[str]:
    """Serve the page and the packages in `node_modules`, and yield the page's URL."""
    page = _PAGE_HTML.replace("IMPORTS", json.dumps(_build_import_map(node_modules)))

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            path = self.path.partition("?")[0]
            file = node_modules / path[1:]
            if path == "/":
                self.respond(200, "text/html", page.encode())
            elif file.is_file():
                self.respond(200, "text/javascript", file.read_bytes())
            else:
                self.respond(404, "text/plain")

        def respond(self, status: int, content_type: str, body: bytes = b"") -> None:
            self.send_response(status)
            self.send_header("Content-Type", content_type)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_: object) -> None:
            """Suppress the access log."""

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://localhost:{server.server_port}/"
        server.shutdown()
