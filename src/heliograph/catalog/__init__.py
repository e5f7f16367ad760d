# SPDX-License-Identifier: Apache-2.0
"""Catalogs: schemas for events, and for the spans, metrics and log records derived from them.

A catalog is a YAML file. Once loaded, it can select events by glob pattern:

    catalog = heliograph.catalog.load("shop.yaml")
    catalog.attach("audit", "shop.order.*", write_audit_line)
"""

from __future__ import annotations

# The imports are lazy because `heliograph.metrics` only needs a few of this package's modules.
lazy from heliograph._util.files.problems import FileProblem, Where
lazy from heliograph.catalog._catalog import Catalog
lazy from heliograph.catalog._find import load
lazy from heliograph.catalog._handlers_file import Attachment, attach_from_config
lazy from heliograph.catalog._loading.grammar import format_reference
lazy from heliograph.catalog._loading.loader import load_document, load_text
lazy from heliograph.catalog._model import (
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
lazy from heliograph.catalog.errors import (
    CatalogError,
    ConfigError,
    ConformanceError,
    LocatedError,
    PatternError,
    UnknownCatalogError,
    Violation,
)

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
