# SPDX-License-Identifier: Apache-2.0
"""Counting of the spans that are in flight, for a catalog's `measurement: under_way`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from heliograph._core.spans import SPAN_CONTEXT
from heliograph.metrics._definitions import Condition, Definition
from heliograph.metrics._tag_values import matches_any


class InFlightSpans:
    """A measurement function: 1 when a span starts, and -1 when it ends.

    A span whose start wasn't recorded counts as 0. Tags and conditions use the metadata from the
    span's start. Otherwise, a span that changed a field would be decremented in another series, and
    neither series would return to 0.
    """

    def __init__(self, conditions: Sequence[Condition]) -> None:
        self._conditions = conditions
        self._started: dict[object, Mapping[str, Any]] = {}
        # Passed from `__call__` to `get_start_metadata`, which runs next.
        self._ending: dict[object, Mapping[str, Any]] = {}

    def __call__(self, measurements: Mapping[str, Any], metadata: Mapping[str, Any]) -> int:
        context = metadata[SPAN_CONTEXT]
        if "duration" not in measurements:
            self._started[context] = dict(metadata)
            return 1
        if context not in self._started:
            return 0
        self._ending[context] = self._started.pop(context)
        return -1

    def matches(self, metadata: Mapping[str, Any], _measurements: object) -> bool:
        """Return whether the span met all conditions when it started."""
        at_start = self._started.get(metadata[SPAN_CONTEXT], metadata)
        return all(
            matches_any(at_start.get(condition.key), condition.values)
            for condition in self._conditions
        )

    def get_start_metadata(self, metadata: Mapping[str, Any]) -> Mapping[str, Any]:
        """Return the metadata that the span had when it started."""
        return self._ending.pop(metadata[SPAN_CONTEXT], metadata)

    def clear(self) -> None:
        """Discard the started spans, so that their ends count as 0."""
        self._started.clear()


def count_in_flight(definition: Definition) -> Definition:
    """Return a copy of a definition that tracks the spans in flight, starting with none."""
    spans = InFlightSpans(definition.keep)
    return replace(
        definition, measurement=spans, tag_values=spans.get_start_metadata, predicate=spans.matches
    )
