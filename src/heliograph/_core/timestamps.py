# SPDX-License-Identifier: Apache-2.0
"""Times that a program gives for a span; imported with the first one, since `datetime` is slow."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Final

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


def interval(start: object, end: object) -> tuple[int, int | None]:
    """Return the start, since 1970, and the duration, both in nanoseconds."""
    began = _nanoseconds("start", start)
    if end is None:
        return began, None
    duration = _nanoseconds("end", end) - began
    if duration < 0:
        raise ValueError(f"the end, {end}, is before the start, {start}")
    return began, duration


def _nanoseconds(what: str, time: object) -> int:
    if isinstance(time, datetime):
        if time.utcoffset() is None:
            raise ValueError(
                f"{what} is {time}, in no time zone; add one, such as {what}.replace(tzinfo=UTC)"
            )
        time = (time - _EPOCH) // timedelta(microseconds=1) * 1000
    if isinstance(time, bool) or not isinstance(time, int):
        raise TypeError(
            f"{what} is {time!r}; give a datetime, or whole nanoseconds since 1970 in UTC"
        )
    if not 0 <= time < 2**63:
        raise ValueError(f"{what} is {time}; it must be between the years 1970 and 2262")
    return time
