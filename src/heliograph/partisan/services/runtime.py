# SPDX-License-Identifier: Apache-2.0
"""The interface through which the services and discovery use a started node."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from heliograph.partisan.protocol.inputs import Input
from heliograph.partisan.services.members import MembershipView
from heliograph.partisan.transport.connection_table import ConnectionTable
from heliograph.partisan.transport.loops import Loop
from heliograph.partisan.transport.node_setup import Setup
from heliograph.partisan.transport.routes import Routes
from heliograph.partisan.transport.scheduler import Scheduler


@dataclass(frozen=True, slots=True)
class Runtime:
    """What a service needs to send, wait and look up peers, without the driver or the core."""

    setup: Setup
    loop: Loop
    scheduler: Scheduler
    connections: ConnectionTable
    routes: Routes
    membership: MembershipView
    dispatch: Callable[[Input], None]
    """Passes an input to the protocol core, and executes its effects."""
