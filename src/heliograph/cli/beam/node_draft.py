# SPDX-License-Identifier: Apache-2.0
"""`heliograph beam draft`: draft catalogs from a node's undeclared events."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from heliograph.cli.beam.options import CATALOG, connection_options, node_config, run
from heliograph.cli.output import json_option
from heliograph.cli.seconds import Seconds

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from heliograph.apps.beam import NodeConfig
    from heliograph.cli.output import Output

_EPILOG: Final = """\b
Examples:
  heliograph beam draft shop@127.0.0.1
  heliograph beam draft shop@127.0.0.1 --seconds 60 --output catalogs
"""

# The node is polled for new event names in windows of this length.
_DISCOVERY_WINDOW_S: Final = 1.0


@click.command(epilog=_EPILOG)
@click.argument("node")
@click.option(
    "--seconds",
    type=Seconds(),
    default=10.0,
    show_default=True,
    help="How long to sample events; exercise the application during this time.",
)
@click.option(
    "--output", "-o", "directory", metavar="DIR", default=".", help="Directory for the catalogs."
)
@CATALOG
@connection_options
@json_option
@click.pass_context
def draft(
    ctx: click.Context,
    /,
    node: str,
    seconds: float,
    directory: str,
    catalogs: tuple[str, ...],
    output: Output,
    **options: Any,
) -> None:
    """Draft catalogs for the events a node emits that no catalog declares.

    Events named shop.* go into shop.yaml. Existing files are never overwritten. Strings stay on
    the node: only types, numbers and words such as `card` are transferred.
    """
    run(ctx, output, _draft(node_config(node, options), seconds, catalogs, Path(directory), output))


async def _draft(
    config: NodeConfig, seconds: float, catalogs: tuple[str, ...], directory: Path, output: Output
) -> None:
    from heliograph.apps.beam import open_config
    from heliograph.beam import ObserveError
    from heliograph.beam.catalogs import APPLICATIONS
    from heliograph.catalog.new.draft import Draft
    from heliograph.cli.catalog.draft import write_drafts
    from heliograph.spans import SPAN_CONTEXT

    async with open_config(config) as node:
        catalog = await node.catalog({*APPLICATIONS.values(), *catalogs})
        declared = {*catalog.events, *await node.libraries()}
        names: set[str] = set()  # the undeclared events that have been discovered
        renamed: dict[str, str] = {}  # their catalog names, where these differ
        watched: set[str] = set()  # those that have been sampled
        # A map, such as a request, may contain anything that a client has sent.
        drafter = Draft(declared, sensitive={"map", "any"}, exceptions="text")

        def record_event(
            event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any]
        ) -> None:
            events = _events_of(event, names)
            watched.update(events)
            if len(events) > 1:
                # The draft recognizes spans by this key, which not all emitters set.
                metadata = {SPAN_CONTEXT: None, **metadata}
            # `system_time` is always present, so it says nothing about the event.
            reported_measurements = {
                key: value for key, value in measurements.items() if key != "system_time"
            }
            drafter.record(renamed.get(event, event), reported_measurements, metadata)

        output.note(f"Discovering the events of {config.name}")
        new = {*await node.seen(_DISCOVERY_WINDOW_S)} - declared
        output.note(f"Watching them for {seconds:g} s")
        clock = asyncio.get_running_loop().time
        end = clock() + seconds
        with node.telemetry.observe(record_event):
            while clock() < end:
                names |= new
                _rename(sorted(new), names, renamed)
                async with node.events(catalog, "beam.**", undeclared=sorted(names), sampled=True):
                    new = set()
                    while not new and (remaining_s := end - clock()) > 0:
                        try:
                            seen_events = await node.seen(min(remaining_s, _DISCOVERY_WINDOW_S))
                            new = seen_events.keys() - names - declared
                        except ObserveError:  # too many events; settle for the known ones
                            await asyncio.sleep(remaining_s)
    empty_message = (
        f"heliograph: {config.name} emitted no undeclared events; to list the declared ones, "
        f"run: heliograph beam events {config.name}"
    )
    sampled_renames = {
        node_name: catalog_name
        for node_name, catalog_name in renamed.items()
        if node_name in watched
    }
    drafts = {
        name: f"{_name_mapping_comment(name, sampled_renames)}{text}"
        for name, text in drafter.catalogs().items()
    }
    write_drafts(drafts, directory, output, empty_message)


def _rename(new: Iterable[str], names: Iterable[str], renamed: dict[str, str]) -> None:
    """Assign catalog names to new events whose own names are invalid or already taken."""
    from heliograph.beam.event_names import for_catalog

    assigned = {*renamed.values()}
    taken = {*names, *assigned}
    for name in new:
        for node_name in _events_of(name, names):
            catalog_name = for_catalog(node_name)
            if (catalog_name != node_name or catalog_name in assigned) and node_name not in renamed:
                while catalog_name in taken:
                    catalog_name += "_2"
                taken.add(catalog_name)
                renamed[node_name] = catalog_name


def _events_of(name: str, names: Iterable[str]) -> list[str]:
    """Return all events of the span that `name` belongs to, or just `name` if there is none."""
    from heliograph.catalog.model import SPAN_EVENTS

    span, _, last = name.rpartition(".")
    if last in SPAN_EVENTS and f"{span}.start" in names:
        return [f"{span}.{suffix}" for suffix in SPAN_EVENTS]
    return [name]


def _name_mapping_comment(catalog: str, renamed: Mapping[str, str]) -> str:
    """Return a YAML comment that maps the node's event names to those in the catalog."""
    prefixes = {catalog, catalog.removeprefix("my_")}
    lines = [
        f"#     {json.dumps(node_name, ensure_ascii=False)}: {catalog_name}\n"
        for node_name, catalog_name in renamed.items()
        if catalog_name.partition(".")[0] in prefixes
    ]
    if not lines:
        return ""
    first = "# These events have other names on the node. Add this to the `beam export` file:"
    return "".join([f"{first}\n#   names:\n", *lines])
