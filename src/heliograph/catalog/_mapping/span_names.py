# SPDX-License-Identifier: Apache-2.0
"""Span name templates with field placeholders, such as `{method} {route}`."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from enum import Enum
from typing import Any, Final

from heliograph._secret_patterns.urls import redact_urls_in, url_of
from heliograph.catalog._model import STANDARD_METADATA, FieldSpec, SpanSpec

_PLACEHOLDER: Final = re.compile(r"\{(\w+)\}")
_TYPES: Final = frozenset({"string", "int", "bool"})
_MAX_NAME_LENGTH: Final = 256


def fields_in_name(span: SpanSpec) -> dict[str, FieldSpec | None]:
    """Return the fields in a span's name template. A field that no event carries maps to None."""
    carried = {use.field.name: use.field for event in span.events for use in event.metadata}
    return {name: carried.get(name) for name in _PLACEHOLDER.findall(span.span_name or "")}


def _sensitive_keys(span: SpanSpec) -> set[str]:
    """Return the keys that hold a sensitive field of the catalog in any of a span's events."""
    return {
        use.key
        for event in span.events
        for use in event.metadata
        if use.field.sensitive and use.field.name not in STANDARD_METADATA
    }


def name_template_errors(span: SpanSpec) -> Iterator[str]:
    """Yield an error message, with a hint, for each field that is unsuitable for a span name."""
    for name, field in fields_in_name(span).items():
        if field is None:
            yield f"no event of the span carries {name!r}; use one of its metadata fields"
        elif field.sensitive:
            yield f"{name!r} is sensitive; use another field"
        elif field.key in _sensitive_keys(span):
            yield f"{name!r} has the same key as a sensitive field; give one of them another key"
        elif field.type not in _TYPES:
            yield f"{name!r} is of type {field.type}; use a string, int or bool field"
        elif field.high_cardinality:
            yield (
                f"{name!r} has high cardinality, so each value would become a separate operation; "
                "use a low-cardinality field, such as the route instead of the URL"
            )


def naming_keys(span: SpanSpec) -> dict[str, str]:
    """Map the name of each usable field in a span's name template to its metadata key."""
    sensitive_keys = _sensitive_keys(span)
    return {
        name: field.key
        for name, field in fields_in_name(span).items()
        if field is not None
        and not field.sensitive
        and field.key not in sensitive_keys
        and field.type in _TYPES
    }


def build_name_renderer(span: SpanSpec) -> Callable[[Mapping[str, Any]], str] | None:
    """Return a function that renders a span's name from its metadata, or None for a fixed name.

    Missing values are omitted. If the result is empty, the span's name in the catalog is used.
    """
    keys = naming_keys(span)
    if not keys:
        return None
    template = span.span_name or ""

    def name_of(metadata: Mapping[str, Any]) -> str:
        def value(placeholder: re.Match[str]) -> str:
            if placeholder[1] not in keys:
                return placeholder[0]
            field_value = metadata.get(keys[placeholder[1]])
            try:
                if isinstance(field_value, Enum):
                    field_value = field_value.value
                return "" if field_value is None else redact_urls_in(str(url_of(field_value)))
            except Exception:  # noqa: BLE001 - the value's methods can raise anything
                return ""

        return normalize_span_name(_PLACEHOLDER.sub(value, template)) or span.name

    return name_of


def normalize_span_name(name: str) -> str:
    """Collapse the whitespace left by missing values, and truncate the name."""
    return " ".join(name.split())[:_MAX_NAME_LENGTH]


def template_of_attributes(span: SpanSpec) -> str | None:
    """Return a span's name template in terms of attributes, such as `pay by {shop.payment}`.

    Receivers only know a span's attributes, not its fields. The result is None for a fixed name.
    """
    if build_name_renderer(span) is None:
        return None
    fields = fields_in_name(span)

    def attribute(placeholder: re.Match[str]) -> str:
        field = fields[placeholder[1]]
        return placeholder[0] if field is None else f"{{{field.attribute or field.name}}}"

    return _PLACEHOLDER.sub(attribute, span.span_name or "")
