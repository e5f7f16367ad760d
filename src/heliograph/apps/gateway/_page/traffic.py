# SPDX-License-Identifier: Apache-2.0
"""Exchange export status, clients, writes and problems between the gateways of a fleet.

A gateway sends this data as flat rows. Each row's `list` key names the list that it belongs to.
"""

from __future__ import annotations

import math
import time
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from heliograph.apps.gateway._page.entries import Row
from heliograph.apps.gateway._page.event_stats import latest_writes

type Report = dict[str, list[Row]]
"""A gateway's lists by name, such as its clients and its problems."""

STALE_AFTER_S: Final = 5.0
"""The age at which another gateway's report is considered stale."""

_MAX_STRING_CHARS: Final = 300
"""Longer strings are truncated before they are sent to another gateway."""
_MAX_ROWS: Final = {"clients": 500, "problems": 50}
"""The maximum number of rows sent per list. The other lists are already bounded."""


class _Fields(NamedTuple):
    strings: tuple[str, ...] = ()
    numbers: tuple[str, ...] = ()


_REQUIRED_FIELDS: Final = {
    "gateway": _Fields(numbers=("since", "clients")),
    "sending": _Fields(strings=("to", "address"), numbers=("away", "waiting", "sent", "lost")),
    "clients": _Fields(strings=("client", "device", "listens"), numbers=("requests", "memory")),
    "writes": _Fields(strings=("device", "value", "new", "writer"), numbers=("at",)),
    "problems": _Fields(strings=("part", "about", "failure")),
}
"""The required fields for the rows of each list."""


def to_rows(report: Report) -> Iterator[Row]:
    """Flatten a gateway's lists into rows for sending to another gateway."""
    for name, rows in report.items():
        for row in rows[: _MAX_ROWS.get(name)]:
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
        self.writes: list[Row] = []
        self._reports: dict[str, tuple[float, Report]] = {}

    def receive(self, gateway: str, rows: Iterable[Row]) -> None:
        """Replace a gateway's report, or raise ValueError and keep it if a row is invalid."""
        lists: Report = {name: [] for name in _REQUIRED_FIELDS}
        for row in rows:
            if row["list"] in lists:  # later versions may send additional lists
                lists[row["list"]].append({**_validate(row), "gateway": gateway})
        if len(lists["gateway"]) != 1:
            raise ValueError("expected exactly one `gateway` row")
        unique_writes = {tuple(row.items()): row for row in (*lists.pop("writes"), *self.writes)}
        self.writes = latest_writes(unique_writes.values())
        self.current_reports()  # evicts the reports of gateways that are down
        self._reports[gateway] = time.monotonic(), lists

    def current_reports(self) -> dict[str, Report]:
        """Evict stale reports, and return the lists of the remaining gateways."""
        now = time.monotonic()
        self._reports = {
            name: (received_at, report)
            for name, (received_at, report) in self._reports.items()
            if now - received_at < STALE_AFTER_S
        }
        return {name: lists for name, (_, lists) in self._reports.items()}


def _validate(row: Row) -> Row:
    strings, numbers = _REQUIRED_FIELDS[row["list"]]
    if not (
        all(isinstance(row.get(key), str) for key in strings)
        and all(isinstance(row.get(key), int | float) for key in numbers)
        and all(
            isinstance(value, str | int) or (isinstance(value, float) and math.isfinite(value))
            for value in row.values()
        )
    ):
        raise ValueError(f"invalid page row: {str(row)[:200]}")
    return row
