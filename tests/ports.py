# SPDX-License-Identifier: Apache-2.0
"""TCP port allocation for tests."""

from __future__ import annotations

from contextlib import ExitStack

from heliograph.apps.free_ports import reserve_ports

_KEPT = ExitStack()


def free_port() -> int:
    """Return a free port, which stays reserved until the test process exits."""
    return _KEPT.enter_context(reserve_ports(1))[0]
