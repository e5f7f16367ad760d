# SPDX-License-Identifier: Apache-2.0
"""`heliograph beam`: commands that observe running Erlang and Elixir nodes."""

from __future__ import annotations

from typing import Final

import click

from heliograph._cli.lazy_commands import LazyCommand, LazyGroup

__all__ = ["beam"]

_COMMANDS: Final = {
    "watch": LazyCommand("heliograph._cli.beam.watch:watch", "Stream a node's events"),
    "export": LazyCommand("heliograph._cli.beam.export:export", "Export nodes' events over OTLP"),
    "draft": LazyCommand(
        "heliograph._cli.beam.node_draft:draft", "Draft catalogs from a node's events"
    ),
    "events": LazyCommand("heliograph._cli.beam.events:events", "List the events a node emits"),
}


@click.group(cls=LazyGroup, lazy=_COMMANDS)
def beam() -> None:
    """Observe running Erlang and Elixir nodes without installing anything on them."""
