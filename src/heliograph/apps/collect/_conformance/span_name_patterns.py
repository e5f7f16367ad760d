# SPDX-License-Identifier: Apache-2.0
"""Match span names against templates such as `pay by {shop.payment}`."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from typing import Final

from heliograph.catalog._mapping.span_names import normalize_span_name

_ATTRIBUTE: Final = re.compile(r"\{([\w.-]+)\}")
_ANY: Final = ".*?"


class SpanNamePattern:
    """Recognizes the span names that a template can produce."""

    length: int
    """The length of the template's literal text. If several patterns match, the longest wins."""

    def __init__(self, template: str, values: Mapping[str, Collection[object]]) -> None:
        """Compile a template. `values` holds the allowed values of enumerated attributes."""
        self._template = template
        literal_text = _ATTRIBUTE.sub("", template)
        self.length = len(literal_text)
        value_patterns: dict[str, str] = {}
        if not re.search(r"\w", literal_text):
            # `{method} {route}` has no literal text, so only the known methods distinguish `GET /`
            # from the names of other spans.
            attribute_names = _ATTRIBUTE.findall(template)
            value_patterns = {
                name: f"(?:{'|'.join(re.escape(str(value)) for value in values[name])})"
                for name in attribute_names
                if values.get(name)
            }
        words = [_word_pattern(word, value_patterns) for word in template.split()]
        self._names = (
            re.compile("".join(words)) if value_patterns or re.search(r"\w", literal_text) else None
        )

    def matches_name(self, name: str) -> bool:
        """Return whether a name matches the pattern, regardless of the span's attributes."""
        return self._names is not None and self._names.fullmatch(f" {name}") is not None

    def renders_to(self, name: str, attributes: Mapping[str, object]) -> bool:
        """Return whether rendering the template with these attributes produces the name."""

        def value(placeholder: re.Match[str]) -> str:
            attribute_value = attributes.get(placeholder[1])
            return "" if attribute_value is None else str(attribute_value)

        return normalize_span_name(_ATTRIBUTE.sub(value, self._template)) == name


def _word_pattern(word: str, value_patterns: Mapping[str, str]) -> str:
    """Return the regular expression for one word of a template, including the leading space."""
    first, *rest = _ATTRIBUTE.split(word)
    pattern = re.escape(first)
    for name, literal_text in zip(rest[::2], rest[1::2], strict=True):
        pattern += value_patterns.get(name, _ANY) + re.escape(literal_text)
    # An attribute without a value leaves no gap.
    return f" {pattern}" if pattern.replace(_ANY, "") else f"(?: {pattern})?"
