# SPDX-License-Identifier: Apache-2.0
"""Recognize misspelled names of signals and attributes."""

from __future__ import annotations

from collections.abc import Iterable
from difflib import SequenceMatcher, get_close_matches
from itertools import islice
from typing import Final

_MAX_CANDIDATES: Final = 2000
_MAX_COMPARED_CHARS: Final = 100
# With these thresholds, `custommer` matches `customer`, but `coupon` does not match `count`.
_MIN_NAME_SIMILARITY: Final = 0.8
_MIN_SEGMENT_SIMILARITY: Final = 0.75

_SEPARATORS: Final = str.maketrans("", "", "._- ")


def nearest(name: str, candidates: Iterable[str]) -> str | None:
    """Return the candidate that `name` probably misspells, or None.

    Case, separators and the namespace are ignored, so `orderId` matches `shop.order.id`.
    """
    normalized = _normalize(name[:_MAX_COMPARED_CHARS])
    by_spelling: dict[str, str] = {}
    for candidate in islice(candidates, _MAX_CANDIDATES):
        if candidate != name:
            by_spelling.setdefault(_normalize(candidate), candidate)
            # Also compare without the namespace, which would make all names look similar.
            without_namespace = _normalize(candidate.partition(".")[2])
            if without_namespace:
                by_spelling.setdefault(without_namespace, candidate)
    if normalized in by_spelling:
        return by_spelling[normalized]
    unqualified = _normalize(name[:_MAX_COMPARED_CHARS].partition(".")[2])
    for word in filter(None, (unqualified, normalized)):
        for spelling in get_close_matches(word, by_spelling, cutoff=_MIN_NAME_SIMILARITY):
            if _is_typo(name, by_spelling[spelling]):
                return by_spelling[spelling]
    return None


def _is_typo(name: str, intended: str) -> bool:
    """Return whether the differing segments are similar. `paid` is not a typo of `placed`."""
    segments, intended_segments = name.split("."), intended.split(".")
    if len(segments) < len(intended_segments):  # the namespace is missing
        del intended_segments[0]
    for end in (0, -1):  # strip the common prefix, and then the common suffix
        while segments and intended_segments and segments[end] == intended_segments[end]:
            del segments[end], intended_segments[end]
    ratio = SequenceMatcher(None, "".join(segments), "".join(intended_segments)).ratio()
    return not (segments and intended_segments) or ratio > _MIN_SEGMENT_SIMILARITY


def _normalize(name: str) -> str:
    """Normalize case and separators, which differ between languages' naming conventions."""
    return name.translate(_SEPARATORS).casefold()
