# SPDX-License-Identifier: Apache-2.0
"""Utilities for running the doctor on a gateway file."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Thread
from typing import Any

from heliograph.apps.doctor import Finding
from heliograph.apps.doctor._gateway_checks import check_gateway
from heliograph.apps.gateway import load
from heliograph.apps.gateway._cluster.fingerprints import describe_loaded
from tests.support.ports import free_port
from tests.support.timeouts import WAIT_TIMEOUT_S

BOILER = "schema: Boiler\ncoils: {reset: {address: 7, mode: w}, pump: 0}\n"


def boiler_at(address: str, **settings: Any) -> dict[str, Any]:
    """Return a `devices` section with one device, whose schema is in `boiler.yaml`."""
    return {"boiler": {"address": address, "schema": "boiler.yaml", **settings}}


def write_config(directory: Path, **sections: Any) -> Path:
    """Write `gateway.yaml`, and `boiler.yaml` unless it exists."""
    if not (directory / "boiler.yaml").exists():
        (directory / "boiler.yaml").write_text(BOILER)
    file = directory / "gateway.yaml"
    file.write_text(json.dumps({"devices": {}, **sections}))
    return file


def diagnose(
    directory: Path, topic: str, *, timeout: float = WAIT_TIMEOUT_S, **sections: Any
) -> list[Finding]:
    """Check a gateway file with these sections, and return the findings on one topic."""
    file = write_config(directory, **sections)
    findings = check_gateway(load(file), str(file), timeout)
    return [finding for finding in findings if finding.topic == topic]


@contextmanager
def http_server(
    body: bytes, status: int = 200, content_type: str = "application/json", port: int = 0
) -> Iterator[str]:
    """Respond to every request in the same way, and yield the server's `host:port`."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(status)
            self.send_header("Content-Type", content_type)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def do_POST(self) -> None:
            self.rfile.read(int(self.headers["Content-Length"]))
            self.do_GET()

        def log_message(self, *args: Any) -> None:
            pass

    with HTTPServer(("127.0.0.1", port), Handler) as server:
        thread = Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield f"127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
            thread.join()


@contextmanager
def fake_gateway(
    directory: Path, status: dict[str, Any], **sections: Any
) -> Iterator[dict[str, Any]]:
    """Serve `status` as a gateway that has loaded these sections, and yield them with `health`."""
    port = free_port()
    sections["health"] = f"127.0.0.1:{port}"
    loaded = describe_loaded(load(write_config(directory, **sections)))
    empty = {key: {} for key in ("devices", "differences", "disk_buffer", "export", "members")}
    body = json.dumps({**empty, "failures": [], "loaded": loaded, **status})
    with http_server(body.encode(), port=port):
        yield sections
