# SPDX-License-Identifier: Apache-2.0
"""Makes the catalogs that were loaded from files available to pickled handles."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import cache, partial
from pathlib import Path
from typing import Any

from heliograph._core.declared_catalogs import loaded
from heliograph._util.preloading import preload
from heliograph.catalog._discovery.installed_catalogs import builtin_folder
from heliograph.catalog._model import Document
lazy from heliograph.catalog._embedding.embedded_catalog import serialize_embedded


def offer_to_pickles(documents: Iterable[Document]) -> None:
    """Let pickled handles bring these catalogs, in place of earlier ones with the same names."""
    built_in = builtin_folder()  # every receiver has these catalogs
    for document in documents:
        is_embedded = document.file == f"module {document.name}"
        if not is_embedded and Path(document.file).parent != built_in:
            preload(serialize_embedded)
            loaded[document.name] = cache(partial(_serialize, document))


def _serialize(document: Document) -> Mapping[str, Any]:
    return serialize_embedded(document, typed=True)
