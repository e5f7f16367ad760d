# SPDX-License-Identifier: Apache-2.0
"""`heliograph cluster`: commands that run or simulate Partisan cluster nodes."""

from __future__ import annotations

from typing import Final

import click

from heliograph._cli.lazy_commands import LazyCommand, LazyGroup

__all__ = ["cluster"]

_COMMANDS: Final = {
    "node": LazyCommand("heliograph._cli.cluster.node:node", "Run an interactive node"),
    "simulate": LazyCommand(
        "heliograph._cli.cluster.simulate:simulate", "Simulate thousands of nodes"
    ),
}


@click.group(cls=LazyGroup, lazy=_COMMANDS)
def cluster() -> None:
    """Run or simulate cluster nodes that speak Partisan's wire protocol."""
