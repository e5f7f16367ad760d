# SPDX-License-Identifier: Apache-2.0
"""Poll groups and their updates, including change detection and deadband filtering."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from itertools import compress
from math import isclose
from operator import ne
from typing import Any

from heliograph import EMPTY
from heliograph._util.public_classes import set_module
from heliograph.modboss._device import AsyncDevice
from heliograph.modboss._schemas.device_values import Reading
from heliograph.modboss.errors import RefusedError, UndecodedError


@set_module("heliograph.modboss")
@dataclass(slots=True)
class Update:
    """The changes in one poll group since the consumer's previous update.

    Attributes:
        group: The group that was polled.
        changed: The changed values by name. The first update contains all values.
        values: The group's last reported values by name, which omit changes within a deadband.
            Treat this as read-only.
        failure: The error of the latest cycle, or None if it succeeded.
        at: Time of the latest cycle, in seconds since the epoch.
        merged: The number of updates coalesced into this one. It exceeds 1 when the consumer was
            too slow, in which case only the latest values are included.
        missing: A `RefusedError` or `UndecodedError` for each mapping that had no value in an
            otherwise successful cycle. These names are absent from `values`. An update is sent
            whenever this set of names changes.
        times: When each value was received, if the group takes several requests. See `read_at`.
    """

    group: PollGroup
    changed: dict[str, Any]
    values: Mapping[str, Any]
    failure: Exception | None
    at: float
    merged: int = 1
    missing: Mapping[str, RefusedError | UndecodedError] = field(default_factory=dict)
    times: Mapping[str, float] = field(default_factory=dict)

    @property
    def device(self) -> AsyncDevice[Any]:
        """The device that was read."""
        return self.group.device

    def read_at(self, name: str) -> float:
        """Return when a value was received, in seconds since the epoch.

        On a slow serial line, this can be well before the end of the cycle.
        """
        return self.times.get(name, self.at)


@set_module("heliograph.modboss")
@dataclass(slots=True, eq=False)
class PollGroup:
    """Mappings of one device that are polled together. Created by `Polling.add`.

    Attributes:
        device: The device to poll.
        name: The group's name in events.
        names: The names of the mappings.
        every: The polling interval in seconds, or None to read once.
        dead_bands: By mapping name, the deadband that a change must exceed to be reported.
        values: The last reported values by name.
        failure: The error of the latest cycle, or None if it succeeded or none has run yet.
        missed: The number of cycles skipped because the previous one was still running.
        at: Time of the latest cycle, in seconds since the epoch.
        missing: The mappings that had no value in the latest successful cycle, with the reasons.
        times: When each value was received. Empty if the group takes a single request.
        follows: Whether `names` tracks the mappings discovered on the device.
    """

    device: AsyncDevice[Any]
    name: str
    names: tuple[str, ...]
    every: float | None
    dead_bands: Mapping[str, float]
    _read: Callable[[], Awaitable[dict[str, Any]]]
    _ordinal: int  # the number of groups added before this one
    values: dict[str, Any] = field(default_factory=dict)
    failure: Exception | None = None
    missed: int = 0
    at: float = 0.0
    _failed: int = 0  # consecutive failed cycles
    missing: Mapping[str, RefusedError | UndecodedError] = field(default_factory=dict)
    times: Mapping[str, float] = field(default_factory=dict)
    follows: bool = False
    _reported_missing: set[str] = field(default_factory=set, init=False)  # by `value_missing`
    # When its latest request ended, by the polling clock. None makes the next cycle send one.
    _tried_at: int | None = field(default=None, init=False)
    _lost: set[str] = field(default_factory=set, init=False)  # missing, but once had a value

    def __repr__(self) -> str:
        return f"<PollGroup {self.name!r} of {self.device.name}, {len(self.names)} mappings>"

    def update(self, changed: dict[str, Any], failure: Exception | None) -> Update:
        """Create an `Update` for the latest cycle."""
        return Update(
            self,
            changed,
            self.values,
            failure,
            self.at,
            missing=self.missing,
            times=self.times,
        )

    def take(self, values: dict[str, Any]) -> dict[str, Any]:
        """Record the values of a cycle and return those that changed."""
        previous = self.values
        if isinstance(values, Reading):
            self.missing = values.missing
            self.times = values.times
        else:
            self.missing = self.times = EMPTY
        if self.follows:
            self.names = (*values, *self.missing)
        if not self.missing and len(values) == len(previous):
            # The names and their order are unchanged, so the comparison can run entirely in C.
            differing = compress(
                values.items(), map(ne, values.values(), previous.values(), strict=False)
            )
            changed = dict(differing)
        else:
            changed = {
                name: value
                for name, value in values.items()
                if name not in previous or value != previous[name]
            }
        if not changed and len(values) == len(previous):
            return changed
        bands = self.dead_bands
        suppressed = False
        for name, value in list(changed.items()):
            if value != value or name in bands:  # noqa: PLR0124 - NaN check
                before = previous.get(name)
                is_still_nan = value != value and before != before  # noqa: PLR0124 - NaN check
                if is_still_nan or (name in bands and _within_deadband(before, value, bands[name])):
                    del changed[name]
                    suppressed = True
        # Build a new dict, because a consumer may still hold the old one. Names that are now
        # missing are dropped; otherwise their stale values would look current.
        if changed or len(values) != len(previous):
            self.values = (
                {name: changed[name] if name in changed else previous[name] for name in values}
                if suppressed
                else dict(values)
            )
        return changed


def _within_deadband(before: Any, value: Any, band: float) -> bool:
    try:
        change = abs(value - before)
        # Allow for rounding errors: in floats, 20.1 - 20.0 exceeds 0.1, but 20.2 - 20.1 doesn't.
        return bool(change <= band) or isclose(change, band, rel_tol=1e-7)
    except TypeError:  # not a number, or no previous value
        return False
