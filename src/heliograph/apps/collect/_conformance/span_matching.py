# SPDX-License-Identifier: Apache-2.0
"""Find the declaration that a received span belongs to.

Metrics and log events are looked up by name, but a span's name is not always known in advance. A
declaration specifies it in one of three ways, which are tried in this order:

1.  As a fixed name, such as `shop.checkout`.
2.  As a template, such as `pay by {shop.payment}`.
3.  In prose, as in most registries. Such a span is recognized by its kind and required attributes.
"""

from __future__ import annotations

from enum import Enum, auto
from functools import lru_cache
from typing import Final, NamedTuple

from heliograph.apps.collect._conformance.expected import Expectations, Expected
from heliograph.apps.collect._conformance.span_name_patterns import SpanNamePattern
from heliograph.apps.collect._conformance.spelling import nearest
from heliograph.apps.collect._model import Span

_MAX_TYPO_LOOKUPS: Final = 1000
# Spans repeat, so lookups are cached. The size limit guards against generated attribute names.
_CACHE_SIZE: Final = 10_000


class NoMatch(Enum):
    """Why no declaration was found for a span."""

    UNDECLARED = auto()
    """No declaration applies."""
    UNIDENTIFIED = auto()
    """A declaration in prose may apply, so the span is neither valid nor invalid."""


class _TemplateRank(NamedTuple):
    """How well a span fits a template. Greater is better, and earlier fields take precedence."""

    renders_exactly: bool
    has_declared_kind: bool
    literal_length: int
    attribute_fit: int
    """The number of undeclared and of missing attributes, negated."""


class SpanMatcher:
    """Matches received spans to their declarations. It is not thread-safe."""

    def __init__(self, expectations: Expectations) -> None:
        self._expectations = expectations
        spans = expectations.spans.values()
        self._prose_spans = [expected for expected in spans if expected.prose]
        self._templates = [
            (expected, expected.pattern) for expected in spans if expected.pattern is not None
        ]
        self._typo_lookup_count = 0
        self._is_typo_cached = lru_cache(_MAX_TYPO_LOOKUPS)(self._is_typo)
        self._prose_candidates_cached = lru_cache(_CACHE_SIZE)(self._prose_candidates)

    def match(self, span: Span, *, is_from_library: bool) -> Expected | NoMatch:
        """Return a span's declaration, or the reason that there is none."""
        by_name = self._expectations.spans.get(span.name)
        if by_name is not None and by_name.pattern is None:
            return by_name
        by_template = self._match_template(span, is_from_library=is_from_library)
        return by_template or by_name or self._match_prose(span)

    def _match_template(self, span: Span, *, is_from_library: bool) -> Expected | None:
        """Return the declaration whose template fits best. Of equal ones, the first wins."""
        best: Expected | None = None
        best_rank: _TemplateRank | None = None
        for expected, pattern in self._templates:
            rank = _rank_template(span, expected, pattern, is_from_library=is_from_library)
            if rank is not None and (best_rank is None or rank > best_rank):
                best = expected
                best_rank = rank
        return best

    def _match_prose(self, span: Span) -> Expected | NoMatch:
        if not self._prose_spans or self._is_in_catalog_namespace(span.name):
            return NoMatch.UNDECLARED
        candidates = self._prose_candidates_cached(span.kind, frozenset(span.attributes))
        if len(candidates) == 1:
            return candidates[0]
        if candidates:
            return NoMatch.UNIDENTIFIED
        # If only registries are in use, any name is acceptable that isn't a misspelling.
        uses_catalogs = bool(self._expectations.namespaces)
        if uses_catalogs or self._is_typo_cached(span.name):
            return NoMatch.UNDECLARED
        return NoMatch.UNIDENTIFIED

    def _is_in_catalog_namespace(self, name: str) -> bool:
        """Return whether the name's namespace belongs to a heliograph catalog."""
        namespace, dot, _ = name.partition(".")
        return bool(dot) and namespace in self._expectations.namespaces

    def _prose_candidates(self, kind: str, attributes: frozenset[str]) -> tuple[Expected, ...]:
        """Return the declarations of this kind that require the most of these attributes."""
        candidates = [
            expected
            for expected in self._prose_spans
            if expected.kind == kind and expected.required and expected.required <= attributes
        ]
        max_required = max((len(expected.required) for expected in candidates), default=0)
        return tuple(expected for expected in candidates if len(expected.required) == max_required)

    def _is_typo(self, name: str) -> bool:
        """Return whether an unknown span name is probably a misspelling of a declared one."""
        self._typo_lookup_count += 1
        if self._typo_lookup_count > _MAX_TYPO_LOOKUPS:
            return False
        return nearest(name, self._expectations.spans) is not None


def _rank_template(
    span: Span, expected: Expected, pattern: SpanNamePattern, *, is_from_library: bool
) -> _TemplateRank | None:
    """Return how well a span fits a declaration with a template, or None if it doesn't fit."""
    has_required_attributes = expected.required <= span.attributes.keys()
    if is_from_library and not has_required_attributes:
        return None  # many libraries name spans `GET /`

    # heliograph only exports declared spans in a catalog's scope. If the name of such a span
    # doesn't fit, the application has renamed it.
    scope = span.source.scope
    may_be_renamed = has_required_attributes and expected.scope == (scope.name, scope.version)
    renders_exactly = pattern.renders_to(span.name, span.attributes)
    if not (renders_exactly or may_be_renamed or pattern.matches_name(span.name)):
        return None

    undeclared = span.attributes.keys() - expected.attributes.keys()
    missing = expected.required - span.attributes.keys()
    return _TemplateRank(
        renders_exactly=renders_exactly,
        has_declared_kind=expected.kind == span.kind,
        literal_length=pattern.length,
        attribute_fit=-(len(undeclared) + len(missing)),
    )
