# SPDX-License-Identifier: Apache-2.0
"""Runs a command, and fails if it connects to the default ports of a developer's OTLP collector.

Usage: python -m tests.support.export_trap COMMAND...
"""

import socket
import subprocess
import sys
import threading
from contextlib import suppress

OTLP_PORTS = (4317, 4318)


def record_requests(listener: socket.socket, requests: list[bytearray]) -> None:
    while True:
        connection, _ = listener.accept()
        request = bytearray()
        requests.append(request)
        with connection, suppress(OSError):
            connection.settimeout(1)
            request += connection.recv(1000)


def main(command: list[str]) -> int:
    requests: list[bytearray] = []
    for port in OTLP_PORTS:
        listener = socket.create_server(("127.0.0.1", port))
        threading.Thread(target=record_requests, args=(listener, requests), daemon=True).start()

    exit_code = subprocess.call(command)

    for request in requests:
        print(f"ERROR a test connected to the developer's collector: {bytes(request)!r}")
    return 1 if requests else exit_code


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
