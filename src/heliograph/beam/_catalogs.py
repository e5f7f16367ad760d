# SPDX-License-Identifier: Apache-2.0
"""Bundled catalogs for Erlang and Elixir libraries such as Phoenix, Ecto, Oban and Finch.

They only apply to observed nodes, so `heliograph.catalog.load` doesn't load them by default. A
bundled catalog takes precedence over an installed one of the same name: here, `partisan` describes
Erlang's Partisan instead of `heliograph.partisan`.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Final

from heliograph._util.files.problems import FileProblem, did_you_mean
from heliograph._util.flags import parse_flag_argument
from heliograph.catalog import Catalog
from heliograph.catalog import load as load_any
from heliograph.catalog._find import builtin_folder, installed, is_path
from heliograph.catalog._model import Document, EventSpec
from heliograph.catalog._patterns import compile_pattern
from heliograph.catalog.errors import PatternError, UnknownCatalogError
lazy from heliograph.beam._connection_interface import BeamConnection

__all__ = ["APPLICATIONS", "Catalogs", "load", "read", "running", "select"]

_log: Final = logging.getLogger("heliograph.beam")

type Catalogs = Catalog | str | os.PathLike[str] | Iterable[str | os.PathLike[str]] | None
"""A catalog, one or more names or paths, or None to detect the libraries running on the node."""

APPLICATIONS: Final = {
    "phoenix": "phoenix",
    "ecto": "ecto",
    "oban": "oban",
    "finch": "finch",
    "kernel": "vm",
    "modboss": "modboss",
    "partisan": "partisan",
}
"""Maps an OTP application to the catalog that declares its events."""

_OBSERVER_CATALOG: Final = "observer"
"""The catalog of the events that `heliograph.beam` itself emits."""

_OBSERVER_NAME: Final = "beam"
"""The name that the observer's catalog declares."""


async def load(
    connection: BeamConnection,
    given: Catalogs = None,
    *,
    sensitive: bool = False,
) -> Catalog:
    """Load the catalogs for observing a node, plus the catalog of this package's own events.

    Args:
        connection: The connection to the node, used to detect its applications.
        given: A catalog, catalog names and paths, or None for those of the node's applications.
        sensitive: Whether to fetch and export fields that the catalogs mark as sensitive.

    Raises:
        CatalogError: A catalog is invalid or unknown.
    """
    return read(await running(connection) if given is None else given, sensitive=sensitive)


def read(
    given: Catalog | str | os.PathLike[str] | Iterable[str | os.PathLike[str]],
    *,
    sensitive: bool = False,
) -> Catalog:
    """Load catalogs by name or path, plus the catalog of this package's own events.

    Raises:
        CatalogError: A catalog is invalid or unknown.
    """
    if parse_flag_argument(sensitive):
        return Catalog([_without_sensitivity(document) for document in read(given).documents])
    if isinstance(given, Catalog):
        if any(document.name == _OBSERVER_NAME for document in given.documents):
            return given
        return Catalog([*given.documents, *load_any(_resolve(_OBSERVER_CATALOG)).documents])
    entries = [given] if isinstance(given, str | os.PathLike) else list(given)
    return load_any(*[_resolve(entry) for entry in dict.fromkeys([*entries, _OBSERVER_CATALOG])])


def select(catalog: Catalog, patterns: Iterable[str], names: Mapping[str, str]) -> list[str]:
    """Return the events that match the patterns, excluding this package's own events.

    Args:
        catalog: The event declarations.
        patterns: Event name patterns. Selects all events if empty.
        names: Maps an event's name on the node to its name in the catalog, where they differ.

    Raises:
        PatternError: A pattern matches no event, or `names` refers to an undeclared event.
    """
    for name in names.values():
        if name not in catalog.spans:
            catalog.select(name)
    selected: set[str] = set()
    for pattern in patterns or ("**",):
        try:
            selected.update(catalog.select(pattern))
        except PatternError:
            if not _matches_python_events(catalog, pattern):
                raise
            _log.warning("Ignoring %r, because only Python nodes emit such events", pattern)
    return [
        name
        for name, event in catalog.events.items()
        if name in selected and event.catalog != _OBSERVER_NAME
    ]


def _matches_python_events(catalog: Catalog, pattern: str) -> bool:
    """Return whether a pattern matches an installed catalog that a bundled one has replaced."""
    loaded = {document.name for document in catalog.documents}
    replaced = loaded & installed().keys() & set(APPLICATIONS.values())
    matches = compile_pattern(pattern).fullmatch
    return any(matches(f"{event}.") for name in replaced for event in load_any(name).events)


async def running(connection: BeamConnection) -> list[str]:
    """Return the names of the catalogs whose applications are running on the node."""
    applications = await connection.call("application", "which_applications")
    assert isinstance(applications, list)
    names = {str(name) for name, _description, _version in applications}
    return [catalog for name, catalog in APPLICATIONS.items() if name in names]


def _without_sensitivity(document: Document) -> Document:
    """Return a copy of the document in which no field is marked as sensitive."""

    def unmark(event: EventSpec) -> EventSpec:
        measurements, metadata = (
            tuple([replace(use, field=replace(use.field, sensitive=False)) for use in uses])
            for uses in (event.measurements, event.metadata)
        )
        return replace(
            event,
            measurements=measurements,
            metadata=metadata,
            class_only=False,
            exports_sensitive=True,
        )

    events = {name: unmark(event) for name, event in document.events.items()}
    spans = {
        name: replace(
            span,
            start=unmark(span.start),
            stop=unmark(span.stop),
            exception=unmark(span.exception),
        )
        for name, span in document.spans.items()
    }
    return replace(document, events=events, spans=spans)


def _resolve(name: str | os.PathLike[str]) -> str | os.PathLike[str]:
    """Resolve the name of a bundled BEAM catalog to its path; return other names unchanged."""
    if not isinstance(name, str) or is_path(name):
        return name
    path = builtin_folder() / "beam" / f"{name}.yaml"
    if path.is_file():
        return path
    if name not in installed():
        available = sorted({*APPLICATIONS.values(), *installed()})
        fix = did_you_mean(
            name,
            available,
            f"available catalogs: {', '.join(available)}; a file name must end in .yaml",
        )
        raise UnknownCatalogError([FileProblem(f"no catalog {name!r} is installed", None, fix)])
    return name
