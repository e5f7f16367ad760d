# SPDX-License-Identifier: Apache-2.0
"""TCP ports on the loopback interface."""

from __future__ import annotations

import socket
from contextlib import ExitStack

from heliograph.apps._free_ports import reserve_ports

_RESERVATIONS = ExitStack()


def free_port() -> int:
    """Return a port that refuses connections until the test listens on it.

    It stays reserved until the last test of the current module has finished.
    """
    return _RESERVATIONS.enter_context(reserve_ports(1))[0]


def release_ports() -> None:
    """End the reservations of `free_port`, each of which holds a file descriptor."""
    _RESERVATIONS.close()


def is_listening(port: int) -> bool:
    """Return whether a server accepts connections on `port`."""
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
