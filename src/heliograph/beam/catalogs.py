# SPDX-License-Identifier: Apache-2.0
"""Catalogs of what Erlang's and Elixir's own libraries execute; they come with heliograph.

They are for observed nodes alone, so `heliograph.catalog.load` without names leaves them out.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import TYPE_CHECKING, Final, TypeAlias

from heliograph._util.files.problems import FileProblem, did_you_mean
from heliograph.catalog import Catalog
from heliograph.catalog import load as load_any
from heliograph.catalog.errors import UnknownCatalogError
from heliograph.catalog.find import builtin_folder, installed, is_path

if TYPE_CHECKING:
    from heliograph.beam.connection_interface import BeamConnection
    from heliograph.catalog.model import Document, EventSpec

__all__ = ["APPLICATIONS", "Catalogs", "load", "read", "running", "select"]

Catalogs: TypeAlias = Catalog | str | os.PathLike[str] | Iterable[str | os.PathLike[str]] | None
"""A catalog; a name or a path, or several; None for those of the libraries on the node."""

APPLICATIONS: Final = {
    "phoenix": "phoenix",
    "ecto": "ecto",
    "oban": "oban",
    "finch": "finch",
    "kernel": "vm",
    "modboss": "modboss",
    "partisan": "partisan",
}
"""Applications of a node, and the catalogs of their events."""

_OWN: Final = "observer"
"""What `heliograph.beam` executes itself."""


async def load(
    connection: BeamConnection,
    given: Catalogs = None,
    *,
    sensitive: bool = False,
) -> Catalog:
    """The catalog by which a node is observed, with this package's own events.

    Args:
        connection: To the node, whose applications decide if nothing is given.
        given: A catalog, or names and paths.
        sensitive: Whether what they call sensitive may leave the node, and this process.

    Raises:
        CatalogError: One of them is faulty, or unknown.
    """
    catalog = read(await running(connection) if given is None else given)
    return Catalog([_opened(each) for each in catalog.documents]) if sensitive else catalog


def read(given: Catalog | str | os.PathLike[str] | Iterable[str | os.PathLike[str]]) -> Catalog:
    """The catalogs of these names and paths, with this package's own events.

    Raises:
        CatalogError: One of them is faulty, or unknown.
    """
    if isinstance(given, Catalog):
        return given
    wanted = [given] if isinstance(given, str | os.PathLike) else [*given]
    return load_any(*[_place(each) for each in dict.fromkeys([*wanted, _OWN])])


def select(catalog: Catalog, patterns: Iterable[str], names: Mapping[str, str]) -> list[str]:
    """The events that a node executes, of those that the patterns select.

    Args:
        catalog: What is declared.
        patterns: Which events; all if there is none.
        names: Events with another name on the node: that name, and the catalog's.

    Raises:
        PatternError: A pattern matches no event, or the catalog lacks one of the names.
    """
    for name in names.values():
        if name not in catalog.spans:
            catalog.select(name)
    found = catalog.select(*(patterns or ("**",)))
    return [name for name in found if catalog.events[name].catalog != "beam"]


async def running(connection: BeamConnection) -> list[str]:
    """The catalogs of the applications that run on a node."""
    found = await connection.call("application", "which_applications")
    assert isinstance(found, list)
    names = {str(each[0]) for each in found}
    return [catalog for name, catalog in APPLICATIONS.items() if name in names]


def _opened(document: Document) -> Document:
    """The document with nothing in it that is sensitive."""

    def open_event(event: EventSpec) -> EventSpec:
        measurements, metadata = (
            tuple([replace(use, field=replace(use.field, sensitive=False)) for use in uses])
            for uses in (event.measurements, event.metadata)
        )
        return replace(event, measurements=measurements, metadata=metadata, class_only=False)

    events = {name: open_event(event) for name, event in document.events.items()}
    spans = {
        name: replace(
            span,
            start=open_event(span.start),
            stop=open_event(span.stop),
            exception=open_event(span.exception),
        )
        for name, span in document.spans.items()
    }
    return replace(document, events=events, spans=spans)


def _place(name: str | os.PathLike[str]) -> str | os.PathLike[str]:
    """The path of one of ours; any other name as it is."""
    if not isinstance(name, str) or is_path(name):
        return name
    path = builtin_folder() / "beam" / f"{name}.yaml"
    if path.is_file():
        return path
    if name not in installed():
        known = sorted({*APPLICATIONS.values(), *installed()})
        fix = did_you_mean(
            name, known, f"there are {', '.join(known)}; a file's name ends in .yaml"
        )
        raise UnknownCatalogError([FileProblem(f"no catalog {name!r} is installed", None, fix)])
    return name
