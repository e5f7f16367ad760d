# SPDX-License-Identifier: Apache-2.0
"""`heliograph beam watch`: stream a node's events to the terminal."""

from __future__ import annotations

import asyncio
import select
import sys
from collections.abc import Callable
from typing import Any, Final

import click

from heliograph._cli.beam.options import CATALOG, connection_options, node_config, run
from heliograph._cli.output import Output, json_option
lazy from heliograph.apps._beam import NodeConfig, open_config
lazy from heliograph.beam import Node, ObserveError
lazy from heliograph.catalog._patterns import compile_pattern, is_glob
lazy from heliograph.handlers import Console, JsonLines

__all__ = ["watch"]

_EPILOG: Final = """\b
Examples:
  heliograph beam watch shop@127.0.0.1
  heliograph beam watch shop@127.0.0.1 'phoenix.**' shop.order.placed
  heliograph beam watch shop@127.0.0.1 --catalog shop.yaml
"""

# The node is polled for new event names in windows of this length.
_DISCOVERY_WINDOW_S: Final = 1.0
_OUTPUT_CHECK_INTERVAL_S: Final = 0.5
_STDOUT_FD: Final = 1


@click.command(epilog=_EPILOG)
@click.argument("node")
@click.argument("patterns", nargs=-1, metavar="[PATTERN]...")
@CATALOG
@connection_options
@json_option
@click.pass_context
def watch(
    ctx: click.Context,
    /,
    node: str,
    patterns: tuple[str, ...],
    catalogs: tuple[str, ...],
    output: Output,
    **options: Any,
) -> None:
    """Stream a node's events until Ctrl-C.

    For an undeclared event, only numbers and metadata keys are shown. Its first occurrence is
    missed unless a PATTERN is its exact name.
    """
    run(ctx, output, _watch(node_config(node, options), patterns, catalogs, output))


def _cancel_when_output_closes(task: asyncio.Task[Any]) -> None:
    """Cancel `task` once the pipe or terminal on standard output has been closed.

    The handlers that print events never raise, so the command would otherwise keep tracing the node
    after `| head` has exited or an SSH session has ended.
    """
    if sys.platform != "win32":
        poller = select.poll()
        poller.register(_STDOUT_FD, select.POLLERR | select.POLLHUP)
        if any(flags & (select.POLLERR | select.POLLHUP) for _, flags in poller.poll(0)):
            task.cancel()
        else:
            task.get_loop().call_later(_OUTPUT_CHECK_INTERVAL_S, _cancel_when_output_closes, task)


async def _watch(
    config: NodeConfig, patterns: tuple[str, ...], catalogs: tuple[str, ...], output: Output
) -> None:
    task = asyncio.current_task()
    assert task is not None
    _cancel_when_output_closes(task)
    matches = [compile_pattern(pattern).fullmatch for pattern in patterns or ["**"]]

    def is_selected(name: str) -> bool:
        return any(match(f"{name}.") for match in matches)

    async with open_config(config) as node:
        catalog = await node.catalog(catalogs or None)
        for name in patterns:
            if name in catalog.spans:
                output.note(f"heliograph: {name} is a span; use '{name}.*' to select its events")
        declared = [
            name for name in catalog.events if name not in catalog.aliases and is_selected(name)
        ]
        undeclared = {name for name in await node.seen(0) if is_selected(name)}
        undeclared |= {name for name in patterns if not is_glob(name)}
        undeclared -= catalog.events.keys()
        discovers = not patterns or any(map(is_glob, patterns))
        handler = (
            JsonLines("/dev/stdout", catalog=catalog)
            if output.json
            else Console("stdout", catalog=catalog)
        )
        with node.telemetry.observe(handler):
            while True:
                # No pattern would select everything, so fall back to our own `beam` events.
                async with node.events(
                    catalog, *(declared or ["beam.**"]), undeclared=sorted(undeclared), dated=True
                ):
                    event_count = len(declared) + len(undeclared)
                    output.note(f"Observing {event_count} events of {node.name}")
                    if not discovers:
                        await asyncio.Event().wait()
                    undeclared |= await _discover_events(
                        node, is_selected, undeclared | catalog.events.keys()
                    )
                    # A second observation would avoid the gap, but could print events out of order.
                    output.note("Restarting to add new event names; some events may be missed")


async def _discover_events(
    node: Node, is_selected: Callable[[str], bool], known: set[str]
) -> set[str]:
    """Wait until the node emits selected events that are not in `known`, and return them."""
    while True:
        try:
            if new_events := {*filter(is_selected, await node.seen(_DISCOVERY_WINDOW_S))} - known:
                return new_events
        except ObserveError:  # another tracer is active, or there are too many events; retry
            await asyncio.sleep(_DISCOVERY_WINDOW_S)
