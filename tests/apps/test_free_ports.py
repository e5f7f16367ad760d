# SPDX-License-Identifier: Apache-2.0
"""Port reservations for subprocesses."""

from __future__ import annotations

import socket

import pytest

from heliograph.apps._free_ports import reserve_ports


def test_reserved_port_can_be_bound_repeatedly() -> None:
    with reserve_ports(2) as (port, other):
        assert port != other
        for _ in range(2):
            with (
                socket.create_server(("127.0.0.1", port)) as server,
                socket.create_connection(("127.0.0.1", port)) as client,
            ):
                accepted, _ = server.accept()
                accepted.close()
                assert client.recv(1) == b""


def test_reserved_port_is_not_assigned_to_others() -> None:
    with reserve_ports(1) as [port], socket.create_server(("127.0.0.1", 0)) as server:
        assert server.getsockname()[1] != port
        with socket.socket() as client, pytest.raises(OSError, match="in use"):
            client.bind(("127.0.0.1", port))


def test_reserved_port_is_not_listening() -> None:
    with reserve_ports(1) as [port], pytest.raises(ConnectionRefusedError):
        socket.create_connection(("127.0.0.1", port))
