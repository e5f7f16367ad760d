# SPDX-License-Identifier: Apache-2.0
"""Exchange export status, clients, writes and problems between the gateways of a fleet.

A gateway sends this data as flat rows. Each row's `list` key names the list that it belongs to.
"""

from __future__ import annotations

import math
import time
from typing import TYPE_CHECKING, Any, Final

from heliograph.apps.gateway.page.event_stats import latest_writes

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping

STALE_AFTER_S: Final = 5.0
"""The age at which another gateway's report is considered stale."""

_MAX_STRING_CHARS: Final = 300
"""Longer strings are truncated before they are sent to another gateway."""
_MAX_ROWS: Final = {"clients": 500, "problems": 50}
"""The maximum number of rows sent per list. The other lists are already bounded."""
_REQUIRED_FIELDS: Final = {
    "gateway": ("", "since clients"),
    "sending": ("to address", "away waiting sent lost"),
    "clients": ("client device listens", "requests memory"),
    "writes": ("device value new writer", "at"),
    "problems": ("part about failure", ""),
}
"""The required string fields and numeric fields for the rows of each list."""


def rows(lists: Mapping[str, Iterable[Mapping[str, Any]]]) -> Iterator[dict[str, Any]]:
    """Flatten a gateway's lists into rows for sending to another gateway."""
    for name, found in lists.items():
        for row in [*found][: _MAX_ROWS.get(name)]:
            yield {"list": name, **{key: _truncate(value) for key, value in row.items()}}


def _truncate(value: object) -> object:
    return (
        f"{value[:_MAX_STRING_CHARS]}…"
        if isinstance(value, str) and len(value) > _MAX_STRING_CHARS
        else value
    )


class Traffic:
    """Stores the latest reports from the other gateways.

    Attributes:
        writes: Their latest writes, including those of gateways that have since gone down.
    """

    def __init__(self) -> None:
        self.writes: list[dict[str, Any]] = []
        self._reports: dict[str, tuple[float, dict[str, list[dict[str, Any]]]]] = {}

    def take(self, gateway: str, found: Iterable[dict[str, Any]]) -> None:
        """Replace a gateway's report. Raise ValueError and keep the old one if a row is invalid."""
        lists: dict[str, list[dict[str, Any]]] = {name: [] for name in _REQUIRED_FIELDS}
        for row in found:
            if row["list"] in lists:  # later versions may send additional lists
                lists[row["list"]].append({**_validate(row), "gateway": gateway})
        if len(lists["gateway"]) != 1:
            raise ValueError("expected exactly one `gateway` row")
        known = {tuple(each.items()): each for each in (*lists.pop("writes"), *self.writes)}
        self.writes = latest_writes(known.values())
        self.present()
        self._reports[gateway] = time.monotonic(), lists

    def present(self) -> dict[str, dict[str, list[dict[str, Any]]]]:
        """Evict stale reports, and return the lists of the remaining gateways."""
        now = time.monotonic()
        self._reports = {
            name: each for name, each in self._reports.items() if now - each[0] < STALE_AFTER_S
        }
        return {name: lists for name, (_, lists) in self._reports.items()}


def _validate(row: dict[str, Any]) -> dict[str, Any]:
    strings, numbers = (each.split() for each in _REQUIRED_FIELDS[row["list"]])
    if not (
        all(isinstance(row.get(key), str) for key in strings)
        and all(isinstance(row.get(key), int | float) for key in numbers)
        and all(
            isinstance(each, str | int) or (isinstance(each, float) and math.isfinite(each))
            for each in row.values()
        )
    ):
        raise ValueError(f"invalid page row: {str(row)[:200]}")
    return row
