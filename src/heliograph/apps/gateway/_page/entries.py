# SPDX-License-Identifier: Apache-2.0
"""The entries of the page's JSON responses.

Gateways of different versions exchange them, so their keys can't be renamed. Unless noted, points
in time are milliseconds since the epoch, and durations are seconds.
"""

from __future__ import annotations

from typing import Any, Literal, NotRequired, TypedDict

type Row = dict[str, Any]
"""A flat entry of one of the lists that `traffic.py` validates, such as a client or a write."""


class ValueAttributes(TypedDict, total=False):
    """How a value is displayed, which only depends on its schema."""

    label: str
    total: bool
    """Whether the value is a running total, such as an energy counter."""
    coded: bool
    """Whether the value is an enum or flags, whose limits apply to its raw number."""
    secondary: bool
    """Whether the value is a setting or a diagnostic."""


class ValueEntry(ValueAttributes):
    """The latest reading of one of a device's values."""

    name: str
    unit: str
    value: float | bool | str | None
    age: NotRequired[float]
    """Only present if the value is polled less often than the device's other values."""
    current: NotRequired[bool]
    """Present if the value is still being read, although another group of its device is failing."""
    above: NotRequired[float]
    below: NotRequired[float]
    alarm: NotRequired[bool]
    implausible: NotRequired[bool]
    missing: NotRequired[str]
    """Why the device has had no value since `since`."""
    since: NotRequired[int]
    unsupplied: NotRequired[bool]
    """Present if the device has never supplied the value, which needs no attention."""
    curve: NotRequired[list[float | None]]


class Attempt(TypedDict):
    """One request of a failed poll."""

    at: int
    asked: str
    """A description of the request."""
    took: float
    """The duration in milliseconds."""
    said: str
    """A description of the outcome."""
    good: NotRequired[bool]
    """Present if the request succeeded, which ends the series of attempts."""


class RequestStats(TypedDict, total=False):
    """The statistics of a device's requests over the last `counted` seconds."""

    counted: int
    requests: int
    failed: int
    p95: float | None
    """The p95 latency in milliseconds, or None if no request succeeded."""
    busy: float
    """The fraction of the time during which a request was in flight."""


class DeviceEntry(RequestStats, total=False):
    """A device's configuration, state and values."""

    name: str
    group: str
    line: str
    """The address of the device's connection."""
    unit: int | None
    schema: str
    every: float
    """The shortest poll interval."""
    by: str | None
    """The gateway that polls the device, or None during a handover."""
    state: str
    """One of the states of `Status`, or "elsewhere" without a recent report from a peer."""
    since: int
    age: float
    """The time since the last response."""
    failure: str
    refused: int | Literal["invalid"]
    """The exception code of a failing device that does respond, or "invalid" if it has none."""
    demoted: bool
    """Whether the device is polled less often, to leave the line to the others."""
    doubt: str
    """The first plausibility warning, out of `doubted`."""
    doubted: int
    doubted_since: int
    slow: str
    """Why polls are skipped on the device's connection."""
    moved: bool
    """Whether another gateway took over the device, and hasn't read it yet."""
    values: list[ValueEntry]
    value_count: int
    """The number of the device's values, of which `values` may only have some."""
    tries: list[Attempt]
    numbers: dict[str, float]
    """All numeric values, which a peer sends on request for the charts."""


class LineEntry(TypedDict):
    """The combined `RequestStats` of the devices on one connection."""

    address: str
    devices: int
    counted: int
    requests: int
    failed: int
    p95: float | None
    busy: float
    problem: NotRequired[str]


def as_stale(values: list[ValueEntry]) -> list[ValueEntry]:
    """Return copies of values that no longer claim to be current."""
    copies = [value.copy() for value in values]
    for value in copies:
        value.pop("current", None)
    return copies


def to_ms(seconds: float) -> int:
    """Convert seconds to whole milliseconds."""
    return round(1000 * seconds)
