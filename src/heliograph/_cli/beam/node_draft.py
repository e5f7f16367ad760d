# SPDX-License-Identifier: Apache-2.0
"""`heliograph beam draft`: draft catalogs from a node's undeclared events."""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any, Final

import click

from heliograph._cli.beam.options import CATALOG, connection_options, node_config, run
from heliograph._cli.output import Output, json_option
from heliograph._cli.seconds import Seconds
lazy from heliograph._cli.catalog.draft import write_drafts
lazy from heliograph._core.spans import SPAN_CONTEXT
lazy from heliograph._tools.drafts.draft import Draft
lazy from heliograph.apps._beam import NodeConfig, open_config
lazy from heliograph.beam import Node, ObserveError
lazy from heliograph.beam._catalogs import APPLICATIONS
lazy from heliograph.beam._event_names import for_catalog
lazy from heliograph.catalog import Catalog
lazy from heliograph.catalog._standard_names import SPAN_EVENTS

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
    async with open_config(config) as node:
        catalog = await node.catalog({*APPLICATIONS.values(), *catalogs})
        sampler = _EventSampler(node, catalog, declared={*catalog.events, *await node.libraries()})
        output.note(f"Discovering the events of {config.name}")
        new_events = await sampler.discover(_DISCOVERY_WINDOW_S)
        output.note(f"Watching them for {seconds:g} s")
        await sampler.sample(new_events, seconds)
    empty_message = (
        f"heliograph: {config.name} emitted no undeclared events; to list the declared ones, "
        f"run: heliograph beam events {config.name}"
    )
    write_drafts(sampler.drafts(), directory, output, empty_message)


class _EventSampler:
    """Discovers a node's undeclared events, and drafts catalogs from samples of them."""

    def __init__(self, node: Node, catalog: Catalog, declared: set[str]) -> None:
        self._node = node
        self._catalog = catalog
        self._declared = declared
        self._discovered: set[str] = set()
        self._sampled: set[str] = set()
        # The name in the catalog of each event whose name on the node can't be used.
        self._catalog_names: dict[str, str] = {}
        # A map, such as a request, may contain anything that a client has sent.
        self._draft = Draft(declared, sensitive={"map", "any"}, exceptions="text")

    async def discover(self, seconds: float) -> set[str]:
        """Trace the node for a while, and return the undeclared events that are new."""
        event_counts = await self._node.seen(seconds)
        return event_counts.keys() - self._declared - self._discovered

    async def sample(self, new_events: set[str], seconds: float) -> None:
        """Sample these events, and resubscribe whenever the node emits further undeclared ones."""
        deadline = time.monotonic() + seconds
        with self._node.telemetry.observe(self._record):
            while time.monotonic() < deadline:
                self._discovered |= new_events
                self._assign_catalog_names(new_events)
                async with self._node.events(
                    self._catalog, "beam.**", undeclared=sorted(self._discovered), sampled=True
                ):
                    new_events = await self._wait_for_new_events(deadline)

    def drafts(self) -> dict[str, str]:
        """Return the YAML text of each drafted catalog, by name."""
        renamed = {
            node_name: catalog_name
            for node_name, catalog_name in self._catalog_names.items()
            if node_name in self._sampled
        }
        return {
            name: _name_mapping_comment(name, renamed) + text
            for name, text in self._draft.catalogs().items()
        }

    async def _wait_for_new_events(self, deadline: float) -> set[str]:
        """Return the next undeclared events that are discovered, or none at the deadline."""
        while (remaining_s := deadline - time.monotonic()) > 0:
            try:
                new_events = await self.discover(min(remaining_s, _DISCOVERY_WINDOW_S))
            except ObserveError:  # too many events to trace, so settle for the known ones
                await asyncio.sleep(remaining_s)
                continue
            if new_events:
                return new_events
        return set()

    def _record(
        self, event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any]
    ) -> None:
        related_events = _events_of(event, self._discovered)
        self._sampled.update(related_events)
        is_span = len(related_events) > 1
        if is_span:
            # The draft recognizes spans by this key, which not all emitters set.
            metadata = {SPAN_CONTEXT: None, **metadata}
        # `system_time` is always present, so it says nothing about the event.
        measurements = {key: value for key, value in measurements.items() if key != "system_time"}
        self._draft.record(self._catalog_names.get(event, event), measurements, metadata)

    def _assign_catalog_names(self, new_events: set[str]) -> None:
        """Assign catalog names to new events whose own names are invalid or already taken."""
        assigned_earlier = set(self._catalog_names.values())
        taken = self._discovered | assigned_earlier
        for event in sorted(new_events):
            for node_name in _events_of(event, self._discovered):
                catalog_name = for_catalog(node_name)
                can_keep_name = catalog_name == node_name and node_name not in assigned_earlier
                if can_keep_name or node_name in self._catalog_names:
                    continue
                while catalog_name in taken:
                    catalog_name += "_2"
                taken.add(catalog_name)
                self._catalog_names[node_name] = catalog_name


def _events_of(name: str, names: Iterable[str]) -> list[str]:
    """Return all events of the span that `name` belongs to, or just `name` if there is none."""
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
    heading = "# These events have other names on the node. Add this to the `beam export` file:"
    return f"{heading}\n#   names:\n" + "".join(lines)
