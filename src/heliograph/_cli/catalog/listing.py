# SPDX-License-Identifier: Apache-2.0
"""`heliograph catalog list`: list the declared events."""

from __future__ import annotations

import click

from heliograph._cli.completion import complete_catalog
from heliograph._cli.output import Output, json_option, plural
lazy from heliograph._tools.generators import json_entries as entries
lazy from heliograph.catalog import _find as find
lazy from heliograph.catalog._model import EventSpec

_EPILOG = """\b
Examples:
  heliograph catalog list
  heliograph catalog list shop.yaml
  heliograph catalog list --json | jq -r '.events[].name'
"""


@click.command(name="list", epilog=_EPILOG)
@click.argument("catalogs", metavar="[CATALOG]...", nargs=-1, shell_complete=complete_catalog)
@json_option
def list_events(catalogs: tuple[str, ...], output: Output) -> None:
    """List all events by full name.

    When piped, each line has the name, kind and brief, separated by tabs.
    """
    catalog = find.catalogs(catalogs)
    if output.json:
        output.document(
            {
                "catalogs": [entries.catalog(document) for document in catalog.documents],
                "events": [entries.event(event) for event in catalog.events.values()],
            }
        )
        return
    rows = [(event.name, event.kind, _summarize_event(event)) for event in catalog.events.values()]
    output.table(("Event", "Kind", "Brief"), rows)
    if output.rich:
        names = ", ".join(f"{document.name} {document.version}" for document in catalog.documents)
        output.note(f"{plural(len(rows), 'event')} in {names or 'no catalog'}")


def _summarize_event(event: EventSpec) -> str:
    if event.alias_of is not None:
        return f"Old name of {event.alias_of}"
    return f"{event.brief} (deprecated)" if event.deprecated is not None else event.brief
