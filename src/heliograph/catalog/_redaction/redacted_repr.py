# SPDX-License-Identifier: Apache-2.0
"""Redaction of sensitive values from the `repr` of stream snapshots.

The snapshots still contain the values, for use within the process.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from heliograph._plain import pairs
from heliograph.catalog._mapping.exported import class_only, unexported_keys
from heliograph.catalog._model import EventSpec


class RedactedReprDict(dict[str, Any]):
    """A dict whose `repr` omits the keys in `without`, and exception messages unless `messages`."""

    without: frozenset[str] = frozenset()
    messages: bool = True

    def __repr__(self) -> str:
        if self.messages:
            return repr({key: value for key, value in self.items() if key not in self.without})
        return repr(pairs(dict(self), without=self.without, messages=False))


def build_repr_redactor(
    events: Mapping[str, EventSpec], sensitive: frozenset[str] = frozenset()
) -> Callable[[str, dict[str, Any], dict[str, Any]], tuple[dict[str, Any], dict[str, Any]]]:
    """Build a function that wraps an event's measurements and metadata for a redacted `repr`.

    The function takes the event name and both dicts. It returns each dict unchanged if there is
    nothing to redact. `sensitive` holds the keys of sensitive fields that the application may have
    bound to a context.
    """
    keys_by_event: dict[str, tuple[frozenset[str], frozenset[str]]] = {}

    def redact(
        event: str, measurements: dict[str, Any], metadata: dict[str, Any]
    ) -> tuple[dict[str, Any], dict[str, Any]]:
        if event not in keys_by_event:
            keys_by_event[event] = unexported_keys(events[event])
        hidden_measurements, hidden_metadata = keys_by_event[event]
        messages = not class_only(events, event, metadata)
        return (
            _wrap(measurements, hidden_measurements, messages),
            _wrap(metadata, hidden_metadata | sensitive, messages),
        )

    return redact


def _wrap(values: dict[str, Any], without: frozenset[str], messages: bool) -> dict[str, Any]:
    if messages and without.isdisjoint(values):
        return values
    wrapped = RedactedReprDict(values)
    wrapped.without = without
    wrapped.messages = messages
    return wrapped
