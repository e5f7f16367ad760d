# SPDX-License-Identifier: Apache-2.0
"""Event coverage: which of the catalogs' events a test run has emitted."""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass
from typing import Any

from heliograph.catalog import Document
lazy from heliograph.catalog import EventSpec


@dataclass(frozen=True, slots=True)
class CatalogCoverage:
    """The event coverage of one catalog. Deprecated aliases are not counted."""

    document: Document
    emitted: tuple[EventSpec, ...]
    missing: tuple[EventSpec, ...]

    @classmethod
    def of(cls, document: Document, names: Collection[str]) -> CatalogCoverage:
        """Compare a catalog with the names that were emitted."""
        current = [event for event in document.events.values() if event.alias_of is None]
        return cls(
            document,
            tuple(event for event in current if event.name in names),
            tuple(event for event in current if event.name not in names),
        )

    @property
    def events(self) -> int:
        return len(self.emitted) + len(self.missing)


class Coverage:
    """The event coverage of several catalogs.

    With `count_untouched`, catalogs without any emitted event are counted too. Turn it off when
    using all installed catalogs, because most of those are not under test.
    """

    counted: tuple[CatalogCoverage, ...]
    untouched: tuple[CatalogCoverage, ...]
    """The catalogs that are not counted, because none of their events was emitted."""

    def __init__(
        self, documents: Iterable[Document], names: Collection[str], *, count_untouched: bool
    ) -> None:
        per_catalog = [CatalogCoverage.of(document, names) for document in documents]
        self.counted = tuple(
            catalog for catalog in per_catalog if catalog.emitted or count_untouched
        )
        self.untouched = tuple(catalog for catalog in per_catalog if catalog not in self.counted)

    @property
    def events(self) -> int:
        """The number of events in the counted catalogs."""
        return sum(catalog.events for catalog in self.counted)

    @property
    def emitted(self) -> int:
        """The number of those events that were emitted."""
        return sum(len(catalog.emitted) for catalog in self.counted)

    @property
    def percent(self) -> float:
        """The percentage of events that were emitted, or 0 if there are no events."""
        return 100 * self.emitted / self.events if self.events else 0.0

    def lines(self, shorten: Callable[[str], str] = str) -> Iterator[str]:
        """Render a table, followed by the missing events and where they are declared."""
        width = max([7, *(len(catalog.document.name) for catalog in self.counted)])
        yield f"{'catalog':{width}}  events  emitted  cover"
        for catalog in self.counted:
            yield _format_row(catalog.document.name, width, catalog.events, len(catalog.emitted))
        if len(self.counted) != 1:
            yield _format_row("total", width, self.events, self.emitted)
        missing = [event for catalog in self.counted for event in catalog.missing]
        if missing:
            yield ""
            yield "no test emitted"
            width = max(len(event.name) for event in missing)
            for event in missing:
                where = ""
                if event.where and event.where.line:  # an embedded catalog has no lines
                    where = f"{shorten(event.where.file)}:{event.where.line}"
                yield f"  {event.name:{width}}  {where}".rstrip()
        if self.untouched:
            names = ", ".join(catalog.document.name for catalog in self.untouched)
            yield ""
            yield f"not counted, because none of their events was emitted: {names}"
            yield "(set telemetry_catalogs in pytest's configuration to choose the catalogs)"

    def to_json(self) -> str:
        """Render the report as JSON. `version` changes whenever the format does."""
        catalogs: dict[str, Any] = {
            catalog.document.name: {
                "file": catalog.document.file,
                "events": catalog.events,
                "emitted": [event.name for event in catalog.emitted],
                "missing": [
                    {
                        "event": event.name,
                        "file": event.where.file if event.where else None,
                        "line": event.where.line if event.where else None,
                    }
                    for event in catalog.missing
                ],
            }
            for catalog in self.counted
        }
        total = {"events": self.events, "emitted": self.emitted, "percent": round(self.percent, 2)}
        uncounted = [catalog.document.name for catalog in self.untouched]
        report = {"version": 1, "total": total, "catalogs": catalogs, "uncounted": uncounted}
        return json.dumps(report, indent=2) + "\n"


def _format_row(name: str, width: int, events: int, emitted: int) -> str:
    # Rounded down, so that only complete coverage is 100 %.
    percent = 100 * emitted // events if events else 0
    return f"{name:{width}}  {events:6}  {emitted:7}  {percent:4}%"
