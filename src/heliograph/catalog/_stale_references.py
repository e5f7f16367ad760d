# SPDX-License-Identifier: Apache-2.0
"""Report a catalog's references to entries that another catalog has renamed, changed or removed.

Upgrading a library must not stop an application's telemetry, so the loader works around such
references and records them in `Document.stale_references`. Commands that validate a catalog, or
generate files from it, reject them instead.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable
from functools import cache
from typing import Final

from heliograph.catalog._model import Document
from heliograph.catalog.errors import CatalogError

_log: Final = logging.getLogger("heliograph.catalog")


def reject_stale_references(documents: Iterable[Document]) -> None:
    """Raise a `CatalogError` that lists the catalogs' stale references, if there are any."""
    problems = [problem for document in documents for problem in document.stale_references.problems]
    if problems:
        raise CatalogError(problems)


def warn_about_unresolved_references(documents: Iterable[Document]) -> None:
    """Log one warning for each catalog that has lost a metric or a field."""
    for document in documents:
        stale = document.stale_references
        if not stale.unresolved:
            continue
        summary = f"Catalog {document.name!r} has unresolved references to other catalogs"
        if stale.disabled_metrics:
            summary += f", so these metrics are disabled: {', '.join(stale.disabled_metrics)}"
        warn_once("\n".join([summary, *map(str, stale.unresolved)]))


def warn_about_unsafe_declarations(documents: Iterable[Document]) -> None:
    """Log one warning for each catalog in which the loader has disabled or redacted an entry."""
    for document in documents:
        if problems := [str(unsafe.problem) for unsafe in document.unsafe_declarations]:
            summary = f"Catalog {document.name!r} would export sensitive or wrong values"
            warn_once("\n".join([summary, *problems]))


@cache  # several consumers in one process load the same catalog
def warn_once(message: str) -> None:
    """Log a warning about a catalog, unless this process has already logged it."""
    _log.warning("%s", message)
