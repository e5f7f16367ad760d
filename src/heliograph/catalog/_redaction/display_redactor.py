# SPDX-License-Identifier: Apache-2.0
"""Redaction of what the live page stores and `heliograph collect` prints."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, Protocol

from heliograph._secret_patterns import text as patterns
from heliograph._secret_patterns.scanner import SecretScanner, is_secret_field, redact_text
from heliograph._secret_patterns.urls import HTTP_ROUTE, redacted_urls
from heliograph.catalog._model import Document, EventSpec
from heliograph.catalog._redaction.secret_routes import SecretRoutes


class Catalog(Protocol):
    """The part of `heliograph.catalog.Catalog` that is used here. That class imports this."""

    documents: tuple[Document, ...]
    events: Mapping[str, EventSpec]


# The keys of a span, log record or series that hold the application's data.
_DATA_KEYS: Final = frozenset({"attributes", "body", "message", "name"})


class DisplayRedactor:
    """Redacts spans, log records and metric series before they are stored or printed.

    Unlike the export's redaction, this also applies to declared fields, names and metric tags, and
    it can't be turned off.

    Args:
        names: Additional attributes to omit, such as a catalog's sensitive ones, or a function
            that returns them if they can still change.
    """

    def __init__(self, names: Iterable[str] | Callable[[], frozenset[str]] = ()) -> None:
        self._name_source = names
        self._sensitive_names = names() if callable(names) else frozenset(names)
        self._routes = SecretRoutes()

    def record(self, item: Mapping[str, Any]) -> dict[str, Any]:
        """Return a redacted copy of a span, log record or series from `_panels.display_data`."""
        if (
            callable(self._name_source)
            and not (names := self._name_source()) <= self._sensitive_names
        ):
            # Names are never removed, because the last spans arrive after their bridge shut down.
            self._sensitive_names |= names
        copy = {
            key: self._redact_value(item[key]) if key in _DATA_KEYS else item[key] for key in item
        }
        if "events" in item:
            copy["events"] = [self.record(event) for event in item["events"]]
        return copy

    def attributes(self, attributes: Mapping[str, Any]) -> dict[str, Any]:
        """Return the attributes whose names are not secret, with their values redacted."""
        self._routes.remember(attributes.get(HTTP_ROUTE))
        return {
            key: value if key == HTTP_ROUTE else self._redact_value(value)
            for key, value in {**attributes, **redacted_urls(attributes)}.items()
            if key not in self._sensitive_names and not is_secret_field(key, value)
        }

    def text(self, text: str) -> str:
        """Return a string with the secrets in it redacted, and without color codes."""
        return redact_text(self._routes.redact(patterns.strip_colors(text)))

    def _redact_value(self, value: Any) -> Any:
        """Redact a JSON-compatible value recursively."""
        if isinstance(value, str):
            return self.text(value)
        if isinstance(value, dict):
            return self.attributes(value)
        if isinstance(value, list):
            return SecretScanner(self._sensitive_names).items(value, self._redact_value)
        return value


def sensitive_attributes(catalog: Catalog) -> frozenset[str]:
    """Return the attribute names of a catalog's sensitive fields."""
    return frozenset(
        use.field.attribute
        for event in catalog.events.values()
        for use in (*event.measurements, *event.metadata)
        if use.field.sensitive and use.field.attribute is not None
    )
