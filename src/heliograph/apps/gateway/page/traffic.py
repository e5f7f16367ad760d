# SPDX-License-Identifier: Apache-2.0
"""What passes through each gateway of a fleet: values to their targets, clients and writes.

A gateway describes it in flat rows. The key `list` of a row says in which list of the page it is.
"""

from __future__ import annotations

import math
import time
from typing import TYPE_CHECKING, Any, Final

from heliograph.apps.gateway.page.observed import latest

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping

OLD: Final = 5.0
"""Seconds after which another gateway's word no longer describes the present."""

_LONGEST: Final = 300
"""Characters of a text that goes to another gateway."""
_MOST: Final = {"clients": 500, "problems": 50}
"""Rows of a list that go to another gateway; the other lists have limits of their own."""
_NEEDED: Final = {
    "gateway": ("", "since clients"),
    "sending": ("to address", "away waiting sent lost"),
    "clients": ("client device listens", "requests memory"),
    "writes": ("device value new writer", "at"),
    "problems": ("part about failure", ""),
}
"""The texts and the numbers that the page needs in a row of each list."""


def rows(lists: Mapping[str, Iterable[Mapping[str, Any]]]) -> Iterator[dict[str, Any]]:
    """Put a gateway's lists into the form in which they go to another one."""
    for name, found in lists.items():
        for row in [*found][: _MOST.get(name)]:
            yield {"list": name, **{key: _cut(value) for key, value in row.items()}}


def _cut(value: object) -> object:
    return f"{value[:_LONGEST]}…" if isinstance(value, str) and len(value) > _LONGEST else value


class Traffic:
    """Keeps what the other gateways have said.

    Attributes:
        writes: Their latest writes. Those of a gateway that is gone stay.
    """

    def __init__(self) -> None:
        self.writes: list[dict[str, Any]] = []
        self._told: dict[str, tuple[float, dict[str, list[dict[str, Any]]]]] = {}

    def take(self, gateway: str, found: Iterable[dict[str, Any]]) -> None:
        """Take a gateway's rows in the place of those before; a ValueError refuses them all."""
        lists: dict[str, list[dict[str, Any]]] = {name: [] for name in _NEEDED}
        for row in found:
            if row["list"] in lists:  # later versions may have others
                lists[row["list"]].append({**_checked(row), "gateway": gateway})
        if len(lists["gateway"]) != 1:
            raise ValueError("the rows do not say since when they count")
        known = {tuple(each.items()): each for each in (*lists.pop("writes"), *self.writes)}
        self.writes = latest(known.values())
        self.present()
        self._told[gateway] = time.monotonic(), lists

    def present(self) -> dict[str, dict[str, list[dict[str, Any]]]]:
        """Give the lists of each gateway that has just sent them; forget the others."""
        now = time.monotonic()
        self._told = {name: each for name, each in self._told.items() if now - each[0] < OLD}
        return {name: lists for name, (_, lists) in self._told.items()}


def _checked(row: dict[str, Any]) -> dict[str, Any]:
    texts, numbers = (each.split() for each in _NEEDED[row["list"]])
    if not (
        all(isinstance(row.get(key), str) for key in texts)
        and all(isinstance(row.get(key), int | float) for key in numbers)
        and all(
            isinstance(each, str | int) or (isinstance(each, float) and math.isfinite(each))
            for each in row.values()
        )
    ):
        raise ValueError(f"{str(row)[:200]} is no row of a page")
    return row
