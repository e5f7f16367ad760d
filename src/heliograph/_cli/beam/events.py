# SPDX-License-Identifier: Apache-2.0
"""`heliograph beam events`: list the events that a node emits."""

from __future__ import annotations

from typing import Any, Final

import click

from heliograph._cli.beam.options import CATALOG, connection_options, node_config, run
from heliograph._cli.output import Output, json_option
from heliograph._cli.seconds import Seconds
lazy from heliograph.apps._beam import NodeConfig, open_config
lazy from heliograph.beam._catalogs import APPLICATIONS

__all__ = ["events"]

_EPILOG: Final = """\b
Examples:
  heliograph beam events shop@127.0.0.1
  heliograph beam events shop@127.0.0.1 --catalog shop.yaml
"""


@click.command(epilog=_EPILOG)
@click.argument("node")
@click.option(
    "--seconds",
    type=Seconds(inclusive=True, below=10.1),
    default=3.0,
    show_default=True,
    help="How long to count emitted events; 0 lists only events that have handlers.",
)
@CATALOG
@connection_options
@json_option
@click.pass_context
def events(
    ctx: click.Context,
    /,
    node: str,
    seconds: float,
    catalogs: tuple[str, ...],
    output: Output,
    **options: Any,
) -> None:
    """List a node's events that have handlers or are emitted while sampling."""
    run(ctx, output, _list(node_config(node, options), seconds, catalogs, output))


async def _list(
    config: NodeConfig, seconds: float, catalogs: tuple[str, ...], output: Output
) -> None:
    async with open_config(config) as node:
        catalog = await node.catalog({*APPLICATIONS.values(), *catalogs})
        seen_events = await node.seen(seconds)
        # Dotted names are Ecto query events, of which there is one per repository.
        queries = [name for name in await node.libraries() if "." in name]
    declared = {name: event.catalog for name, event in catalog.events.items()}
    declared |= dict.fromkeys(queries, "ecto")
    if output.json:
        listed = [
            {
                "name": name,
                "handlers": counts.handlers,
                "executed": counts.executed,
                "catalog": declared.get(name),
            }
            for name, counts in seen_events.items()
        ]
        output.document({"node": config.name, "events": listed})
        return
    output.table(
        ("event", "handlers", "executed", "catalog"),
        [
            (name, str(counts.handlers), str(counts.executed), declared.get(name, ""))
            for name, counts in seen_events.items()
        ],
    )
    if not seen_events:
        executed = f" and emitted no events in {seconds:g} s" if seconds else ""
        output.note(f"{config.name} has no handlers{executed}")
