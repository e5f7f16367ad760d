# SPDX-License-Identifier: Apache-2.0
"""The interface through which the services and discovery use a started node."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from heliograph.partisan._protocol.inputs import Input
from heliograph.partisan._services.members import MembershipView
from heliograph.partisan._transport.connection_table import ConnectionTable
from heliograph.partisan._transport.loops import Loop
from heliograph.partisan._transport.node_setup import Setup
from heliograph.partisan._transport.routes import Routes
from heliograph.partisan._transport.scheduler import Scheduler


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
