# SPDX-License-Identifier: Apache-2.0
"""Keeps the tests of third-party packages from running where they could reach a network."""

from __future__ import annotations

import socket

import pytest


def fail_unless_loopback_only(script: str) -> None:
    """Fail the test if there is another interface. `script` is the way to run it without one."""
    interfaces = [name for _, name in socket.if_nameindex() if name != "lo"]
    if interfaces:
        pytest.fail(
            f"refusing to run with the network interfaces {interfaces}; "
            f"run {script}, which creates a network namespace that only has loopback",
            pytrace=False,
        )
