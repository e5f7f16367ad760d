# SPDX-License-Identifier: Apache-2.0
"""The catalogs of a running bridge, to which standalone modules add theirs one at a time."""

from __future__ import annotations

from collections.abc import Hashable, Iterator, Mapping
from dataclasses import replace
from functools import lru_cache
from typing import Any

from heliograph.catalog import Catalog
from heliograph.catalog._catalog import find_conflicts, find_original, is_copy
from heliograph.catalog._mapping.exported import attribute_type
from heliograph.catalog._mapping.shared_attributes import propagate_sensitivity
from heliograph.catalog._model import Document
from heliograph.catalog.errors import CatalogError
from heliograph.otel._settings.catalogs import load_components, unless_disabled


class ExportedCatalogs:
    """A growing list of catalogs, in which adding one takes time proportional to its own size.

    A new catalog is only checked against those that share a name with it, and the catalogs are only
    merged when `merged` is read. Calls to `add` must not overlap, but reading needs no lock.
    """

    def __init__(self, catalog: Catalog) -> None:
        self._merged: Catalog = catalog
        self._load_components = lru_cache(1)(load_components)
        self._documents: list[Document] = list(catalog.documents)
        self._positions: dict[str, int] = {
            document.name: position for position, document in enumerate(catalog.documents)
        }
        # The position of the first catalog that makes each claim. Most processes never add a
        # catalog, so `add` builds the index.
        self._first_positions: dict[Hashable, int] = {}
        self._indexed_count: int = 0

    def __contains__(self, name: str) -> bool:
        return name in self._positions

    def has_copy(self, document: Document) -> bool:
        """Return whether one of the catalogs is a version of `document`."""
        return document.name in self and is_copy(document, self._documents)

    def has_original(self, data: Mapping[str, Any]) -> bool:
        """Return whether one of the catalogs is a version of a module's embedded catalog."""
        return data["catalog"] in self and find_original(data, self._documents) is not None

    @property
    def merged(self) -> Catalog:
        """All catalogs as one. It is the same object until another catalog is added."""
        merged = self._merged
        if len(merged.documents) != len(self._documents):
            merged = self._merged = Catalog(self._documents)
        return merged

    @property
    def complete(self) -> Catalog:
        """Like `merged`, but with the contents of the deferred catalogs."""
        return self._load_components(self.merged)

    def add(self, document: Document) -> Document:
        """Add a catalog, and return it with the other catalogs' sensitive attributes applied.

        Raises:
            CatalogError: Another catalog has its name, or declares one of its events or spans.
        """
        related = self._find_related(document)
        document = unless_disabled(propagate_sensitivity([*related, document])[-1])
        if problems := find_conflicts([*related, document]):
            raise CatalogError(problems)
        self._documents.append(document)
        self._positions[document.name] = len(self._documents) - 1
        return document

    def find(self, name: str) -> Document | None:
        """Return the catalog with this name, if there is one."""
        return None if name not in self else self._documents[self._positions[name]]

    def replace(self, document: Document) -> Document:
        """Replace a catalog with another version, and return that with only its new metrics.

        Raises:
            CatalogError: Another catalog declares one of its events or spans.
        """
        position = self._positions[document.name]
        existing = self._documents[position].metrics
        documents = self._documents.copy()
        documents[position] = unless_disabled(document)
        self._merged = Catalog(documents)
        self._documents = documents
        self._first_positions.clear()
        self._indexed_count = 0
        document = self._merged.documents[position]
        added = {name: metric for name, metric in document.metrics.items() if name not in existing}
        return replace(document, metrics=added)

    def _find_related(self, document: Document) -> list[Document]:
        """Return the catalogs that `document` could conflict with, in order."""
        first_positions = self._first_positions
        for position in range(self._indexed_count, len(self._documents)):
            for claim in _iter_claims(self._documents[position]):
                first_positions.setdefault(claim, position)
        self._indexed_count = len(self._documents)
        claims = list(_iter_claims(document))
        for field in document.fields.values():
            claims += [("public", field.attribute), ("sensitive", field.attribute)]
        positions = {first_positions[claim] for claim in claims if claim in first_positions}
        return [self._documents[position] for position in sorted(positions)]


def _iter_claims(document: Document) -> Iterator[Hashable]:
    """Yield the names that a catalog declares, each with its kind."""
    yield "catalog", document.name
    for name in document.events:
        yield "event", name
    for name in document.spans:
        yield "span", name
    for field in document.fields.values():
        if field.attribute is None:
            continue
        if field.sensitive:
            yield "sensitive", field.attribute
        elif attribute_type(field) is not None:
            yield "public", field.attribute
