# SPDX-License-Identifier: Apache-2.0
"""Catalogs: schemas for events, and for the spans, metrics and log records derived from them.

A catalog is a YAML file. Once loaded, it can select events by glob pattern:

    catalog = heliograph.catalog.load("shop.yaml")
    catalog.attach("audit", "shop.order.*", write_audit_line)
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING

from heliograph._util.files.problems import FileProblem, Where
from heliograph.catalog.catalog import Catalog
from heliograph.catalog.errors import (
    CatalogError,
    ConfigError,
    ConformanceError,
    LocatedError,
    PatternError,
    UnknownCatalogError,
    Violation,
)
from heliograph.catalog.find import load
from heliograph.catalog.model import (
    Alert,
    Condition,
    Deprecation,
    Document,
    ErlangEnding,
    ErlangField,
    ErlangSpan,
    EventSpec,
    FieldSpec,
    MetricSpec,
    Schedule,
    SpanSpec,
    Use,
)

if TYPE_CHECKING:
    from heliograph.catalog.handlers_file import Attachment, attach_from_config
    from heliograph.catalog.loading.grammar import format_reference
    from heliograph.catalog.loading.loader import load_document, load_text

__all__ = [
    "Alert",
    "Attachment",
    "Catalog",
    "CatalogError",
    "Condition",
    "ConfigError",
    "ConformanceError",
    "Deprecation",
    "Document",
    "ErlangEnding",
    "ErlangField",
    "ErlangSpan",
    "EventSpec",
    "FieldSpec",
    "FileProblem",
    "LocatedError",
    "MetricSpec",
    "PatternError",
    "Schedule",
    "SpanSpec",
    "UnknownCatalogError",
    "Use",
    "Violation",
    "Where",
    "attach_from_config",
    "format_reference",
    "load",
    "load_document",
    "load_text",
]

_LAZY_IMPORTS = {
    "Attachment": "handlers_file",
    "attach_from_config": "handlers_file",
    "format_reference": "loading.grammar",
    "json_schema": "loading.grammar",
    "load_document": "loading.loader",
    "load_text": "loading.loader",
}
"""Lazily imported names and their modules. Importing the file parsers would slow down startup."""


def __getattr__(name: str) -> object:
    if name in _LAZY_IMPORTS:
        found = globals()[name] = getattr(import_module(f"{__name__}.{_LAZY_IMPORTS[name]}"), name)
        return found
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
