# SPDX-License-Identifier: Apache-2.0
"""The standard library's HTTP server as an adapter for a routing table, with bounded resources."""

from __future__ import annotations

import logging
import os
import socket
import sys
import time
from http.server import BaseHTTPRequestHandler
from socketserver import TCPServer
from typing import Any, Final

from heliograph._util.forks.sockets import close_in_children
from heliograph._util.forks.threads import BackgroundThread
from heliograph.web._routes import Routes, WebRequest, dispatch

_log: Final = logging.getLogger("heliograph.web")
MAX_CONNECTIONS: Final = 32
"""Further connections are closed without a response. Each connection has a thread."""
IDLE_TIMEOUT_S: Final = 10.0
"""How long a client may send nothing, or take to receive the response."""
POLL_INTERVAL_S: Final = 0.1
"""How long `handle_request` waits for a connection."""


class _Handler(BaseHTTPRequestHandler):
    """Responds to one request. It uses HTTP/1.0, so the connection is then closed."""

    server: Listener
    timeout = IDLE_TIMEOUT_S

    def do_GET(self) -> None:
        headers = {name.lower(): value for name, value in self.headers.items()}
        request = WebRequest(self.command, self.path.partition("?")[0], headers=headers)
        response = dispatch(self.server.routes, request)
        self.send_response(response.status)
        self.send_header("Content-Type", response.content_type)
        self.send_header("Content-Length", str(len(response.body)))
        for name, value in response.headers.items():
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(response.body)

    do_HEAD = do_GET  # noqa: N815 - the base class looks up this name

    def log_message(self, *_arguments: Any) -> None:
        """Log nothing. The base class would write to the application's stderr."""


class Listener(TCPServer):
    """A listening socket and its connections, none of which a forked child keeps.

    It doesn't derive from `HTTPServer`, which does a reverse DNS lookup when it binds.

    Raises:
        OSError: The address can't be bound.
    """

    allow_reuse_address: bool = os.name == "posix"  # on Windows, two servers could share a port
    request_queue_size = MAX_CONNECTIONS

    def __init__(self, family: socket.AddressFamily, address: Any, routes: Routes) -> None:
        self.address_family: int = family
        self.routes: Routes = routes
        self._connections: set[socket.socket] = set()
        super().__init__(address, _Handler, bind_and_activate=False)
        close_in_children(self, Listener._list_descriptors)  # before a fork can inherit the port
        self.socket.settimeout(POLL_INTERVAL_S)
        try:
            self.server_bind()
            self.server_activate()
        except OSError:
            self.server_close()
            raise

    def _list_descriptors(self) -> list[int]:
        return [self.fileno(), *(connection.fileno() for connection in self._connections)]

    def get_request(self) -> tuple[socket.socket, Any]:
        try:
            return super().get_request()
        except OSError:
            # Without a free descriptor, the connection stays pending, and the caller would spin.
            time.sleep(POLL_INTERVAL_S)
            raise

    def verify_request(self, _connection: Any, _client: Any) -> bool:
        return len(self._connections) < MAX_CONNECTIONS

    def process_request(self, connection: Any, client: Any) -> None:
        self._connections.add(connection)
        BackgroundThread(
            target=self._respond, args=(connection, client), name="heliograph-scrape", daemon=True
        ).start()

    def _respond(self, connection: socket.socket, client: Any) -> None:
        try:
            self.finish_request(connection, client)
        except Exception:  # noqa: BLE001 - `handle_error` logs it
            self.handle_error(connection, client)
        finally:
            self.shutdown_request(connection)

    def shutdown_request(self, connection: Any) -> None:
        # Under gevent, this also runs in a forked child, where the base class's `socket.shutdown`
        # would end the parent's connection.
        self._connections.discard(connection)
        connection.close()

    def handle_error(self, _connection: Any, _client: Any) -> None:
        if not isinstance(sys.exception(), ConnectionError):  # the client has disconnected
            _log.exception("web.serve failed to respond to a request")
