# SPDX-License-Identifier: Apache-2.0
"""Selects the metrics of a bridge whose known series start at zero on `/metrics`."""

from __future__ import annotations

import os
from collections.abc import Iterator
from functools import lru_cache
from pathlib import Path
from typing import Final
from weakref import WeakKeyDictionary

from heliograph._core.declared_catalogs import declared, is_typed
from heliograph._core.policy import record
from heliograph.metrics._aggregate import Aggregate, Scrape
from heliograph.metrics._definitions import NO_SCOPE, Definition
from heliograph.metrics._points import MetricPoints
lazy from heliograph.catalog._discovery.installed_catalogs import builtin_folder, installed
lazy from heliograph.catalog._model import Document
lazy from heliograph.metrics._zeros import Series, declared_series, defined_series, find_zeros
lazy from heliograph.otel import Bridge

_series_cache: Final[WeakKeyDictionary[Aggregate, dict[Definition, Series]]] = WeakKeyDictionary()


def zeros_of(bridge: Bridge, aggregate: Aggregate, scrape: Scrape) -> Iterator[MetricPoints]:
    """Yield the zeros that complete a scrape of a bridge's aggregate."""
    known = _known_series(bridge, aggregate)
    return find_zeros(known, scrape, shared=aggregate.workers is not None)


def _known_series(bridge: Bridge, aggregate: Aggregate) -> Iterator[tuple[Definition, Series]]:
    """Yield the application's own metrics, each with its series that start at zero."""
    is_discovered = bridge.identity is not None and bridge.identity.discovers_catalogs
    documents = {
        document.name: document
        for document in bridge.loaded_catalog.documents
        if _belongs_to_application(document, is_discovered=is_discovered)
    }
    cache = _series_cache.setdefault(aggregate, {})
    for definition in aggregate.definitions:
        document = documents.get(definition.scope.name)
        if definition.scope == NO_SCOPE:
            yield definition, defined_series(definition)
        elif document is not None and definition.name in document.metrics:
            if definition not in cache:
                cache[definition] = declared_series(definition, document)
            yield definition, cache[definition]


def _belongs_to_application(document: Document, *, is_discovered: bool) -> bool:
    """Return whether the application lists a catalog, or has imported its typed module."""
    if _is_built_in(document.file):
        return False
    if is_typed(declared.get(document.name, {})):
        return True
    if document.file == f"module {document.name}":  # a library's standalone module
        return False
    is_listed = not {document.name, document.file}.isdisjoint(record.policy.locations.values())
    return is_listed or not (is_discovered and _is_installed(document.name, document.file))


@lru_cache(maxsize=1024)  # avoids accessing the file system in every scrape
def _is_built_in(file: str) -> bool:
    return Path(os.path.realpath(file)).is_relative_to(os.path.realpath(builtin_folder()))


@lru_cache(maxsize=1024)  # as above
def _is_installed(name: str, file: str) -> bool:
    entry = installed().get(name)
    return entry is not None and str(entry.path) == file
