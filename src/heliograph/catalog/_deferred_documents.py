# SPDX-License-Identifier: Apache-2.0
"""Placeholders for the built-in catalogs of the components that the process hasn't imported.

Such a catalog is read and added to the policy like any other, so redaction doesn't depend on the
import. Only unpickling it is deferred, which needs no further file or module.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from functools import cache
from pathlib import Path
from typing import Any, Final

from heliograph.catalog._model import Document

# By catalog. They aren't attributes of a placeholder, because `replace` only copies fields.
_declarations: Final[dict[str, Mapping[str, Any]]] = {}
_loaders: Final[dict[str, Callable[[], Document]]] = {}


class DeferredDocument(Document):
    """A placeholder whose only contents are the name and the file of its catalog."""

    __slots__ = ()

    @property
    def declarations(self) -> Mapping[str, Any]:
        """The catalog's argument for `declare_policy`."""
        return _declarations[self.name]


def defer_document(
    path: Path, declarations: Mapping[str, Any], load: Callable[[], Document]
) -> Document:
    """Return a placeholder for the catalog that `load` returns."""
    _declarations[path.stem] = declarations
    _loaders[path.stem] = cache(load)
    return DeferredDocument(
        name=path.stem,
        version="",
        brief="",
        file=str(path),
        fields={},
        events={},
        spans={},
        metrics={},
    )


def event_names(document: Document) -> Collection[str]:
    """Return the names of a catalog's events, without loading a deferred one."""
    if not isinstance(document, DeferredDocument):
        return document.events
    events: list[str] = document.declarations["events"]
    return events


def load_deferred(document: Document) -> Document:
    """Return the catalog that a placeholder stands for. Any other catalog is returned as it is."""
    return _loaders[document.name]() if isinstance(document, DeferredDocument) else document


def is_contested(deferred: Document, other: Document) -> bool:
    """Return whether a deferred catalog must be loaded to find its conflicts with another."""
    is_deferred = isinstance(deferred, DeferredDocument)
    return is_deferred and not other.events.keys().isdisjoint(event_names(deferred))
