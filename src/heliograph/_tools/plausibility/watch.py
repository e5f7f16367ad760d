# SPDX-License-Identifier: Apache-2.0
"""Plausibility monitoring over time: debounces warnings and checks energy counters."""

from __future__ import annotations

from collections.abc import Iterable
from collections.abc import Mapping as MappingOf
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, replace
from typing import Any, Final, NamedTuple

from heliograph._tools.plausibility.checks import (
    REASON_FROZEN,
    REASON_PREVIOUSLY_VALID,
    Doubt,
    Plausibility,
    summaries,
)
from heliograph._tools.plausibility.growth import HUGE_POWER_W, Growth
from heliograph._tools.plausibility.map_changes import Change, inverse_scale_change
from heliograph._tools.plausibility.rules import Verdict
from heliograph.modboss.errors import DeviceError
lazy from heliograph.modboss._device import AsyncDevice
lazy from heliograph.modboss._schemas.mapping import Mapping

_CONFIRMING_READINGS: Final = 3
"""Consecutive implausible readings required for a warning, and plausible ones to clear it. The
values in one reading may be sampled at different times, such as before and after a motor starts."""
_SEARCH_COOLDOWN_S: Final = 600.0
"""How long to suspend the expensive search for corrections after it has run several times."""


@dataclass(slots=True)
class _Episode:
    """When a warning was raised, and what has to recover for it to clear."""

    since: float
    stale: AbstractSet[str]
    """The names that were stale at the time. A reading with fewer fresh values proves nothing."""
    violations: AbstractSet[str]
    """The names whose rule violations caused the warning."""
    growth: Growth | None = None
    """The counter comparison that caused the warning instead."""
    plausible_readings: int = 0


class _Streak(NamedTuple):
    """A value's consecutive implausible readings, and the stale names in the latest one."""

    readings: int
    stale: AbstractSet[str]


class Watch:
    """Monitors one device's readings, and reports each warning once until it has cleared.

    Args:
        mappings: The device's mappings, or rules that were already built for them.

    Attributes:
        doubts: The active warnings, by value name.
    """

    def __init__(self, mappings: MappingOf[str, Mapping] | Plausibility) -> None:
        self.doubts: dict[str, Doubt] = {}
        self._episodes: dict[str, _Episode] = {}
        self._rules = mappings if isinstance(mappings, Plausibility) else Plausibility(mappings)
        self._growth_by_name = {name: Growth(flow) for name, flow in self._rules.flows.items()}
        self._streaks: dict[tuple[str, bool], _Streak] = {}
        """The pending warnings, by value name and by whether they suggest a correction."""
        self._search_count = 0
        self._cooldown_until = 0.0
        self._best_valid_reading: MappingOf[str, Any] = {}
        """The reading without violations that had the most evidence."""
        self._best_evidence = 0
        self._repeats: dict[str, tuple[float, int]] = {}
        """Name -> (latest value, number of consecutive readings with that value)."""

    @property
    def since(self) -> float | None:
        """When the oldest active warning was raised, on the clock passed to `take`."""
        return min((episode.since for episode in self._episodes.values()), default=None)

    def take(
        self, values: MappingOf[str, Any], now: float, old: AbstractSet[str] = frozenset()
    ) -> list[Doubt]:
        """Check a reading, clear the warnings that it resolves, and return any new ones.

        Args:
            values: The latest values by name.
            now: When they were read, in seconds on a monotonic clock.
            old: The names of stale values. A current from five minutes ago cannot be compared with
                the present power.
        """
        read = self._rules.numbers(values)
        recent = {name: values[name] for name in values if name not in old}
        frozen = self._find_frozen(recent)
        verdict = self._rules.verdict(recent)
        warnings = self._search_corrections(recent, verdict, now, frozen)
        self._clear_resolved(verdict.problems.keys(), old)
        before = self._streaks
        # A reading with fewer fresh values cannot clear the pending warnings of an earlier one.
        self._streaks = {key: streak for key, streak in before.items() if not old <= streak.stale}
        persistent = []
        for warning in warnings:
            key = warning.name, bool(warning.change)
            readings = before[key].readings + 1 if key in before else 1
            self._streaks[key] = _Streak(readings, old)
            if readings >= _CONFIRMING_READINGS:
                persistent.append(warning)
                # If this value violates no rule, the other violations caused its warning.
                causes = verdict.problems.keys() & {warning.name} or {*verdict.problems}
                self._episodes.setdefault(warning.name, _Episode(now, old, causes))
        for name, growth in self._growth_by_name.items():
            if name in read and (change := growth.take(read[name], read, now)) is not None:
                for warning in self._counter_warnings(name, growth, values, change, frozen):
                    persistent.append(warning)
                    self._episodes.setdefault(warning.name, _Episode(now, old, set(), growth))
        new = {warning.name: warning for warning in persistent if warning.name not in self.doubts}
        # Callers may show only the first warning, so put those with their own reason first.
        self.doubts |= {warning.name: warning for warning, _ in summaries(new.values())} | new
        return [*new.values()]

    def _clear_resolved(self, violations: AbstractSet[str], stale: AbstractSet[str]) -> None:
        """Clear the warnings whose cause has been absent for several consecutive readings."""
        for name, episode in [*self._episodes.items()]:
            if violations & episode.violations or (episode.growth and not episode.growth.matches):
                episode.plausible_readings = 0
            elif stale <= episode.stale:
                episode.plausible_readings += 1
                if episode.plausible_readings >= _CONFIRMING_READINGS:
                    del self._episodes[name], self.doubts[name]

    def _find_frozen(self, values: MappingOf[str, Any]) -> str | None:
        """Return the name of the only value that is frozen while the others fluctuate.

        If most values are frozen, the device updates its registers rarely or is simulated.
        """
        fluctuating = self._rules.lively(values)
        for name, value in fluctuating.items():
            last, readings = self._repeats.get(name, (value, 0))
            self._repeats[name] = value, readings + 1 if value == last else 1
        unchanged = [name for name in fluctuating if self._repeats[name][1] >= _CONFIRMING_READINGS]
        if 2 * len(unchanged) > len(fluctuating):
            return None
        # A nominal voltage or frequency is self-confirming, so it cannot cause the violation.
        suspects = [
            name
            for name in unchanged
            if not self._rules.verdict({name: values[name]}).strong_evidence
        ]
        return suspects[0] if len(suspects) == 1 else None

    def _counter_warnings(
        self,
        name: str,
        growth: Growth,
        values: MappingOf[str, Any],
        change: Change,
        frozen: str | None,
    ) -> list[Doubt]:
        """Warn about a counter that doesn't match its power, or about the power if likelier."""
        power = growth.flow.power
        read = self._rules.numbers(values)
        corrected = self._rules.changed(name, change, values)
        if corrected is None or power in self.doubts:  # the counter may match the corrected power
            return []
        if power == frozen:
            return [
                self._rules.doubt(
                    power, read, f"{name} does not increase accordingly, {REASON_FROZEN}"
                )
            ]
        reason = f"its increase does not match {power}"
        if growth.fitted:
            return [self._rules.doubt(name, read, f"{reason}, {REASON_PREVIOUSLY_VALID}")]
        warning = self._rules.doubt(name, read, reason, change, corrected)
        if (inverse := inverse_scale_change(change)) is None or self._rules.confirms(power):
            return [warning]
        if change.factor == 1e3 and growth.watts >= HUGE_POWER_W:
            warning = self._rules.doubt(
                power, read, f"{name} does not increase accordingly", inverse
            )
            return [replace(warning, otherwise=f"{name} needs {change.text}")]
        return [replace(warning, otherwise=f"{power} needs {inverse.text}")]

    def _search_corrections(
        self, values: MappingOf[str, Any], evaluation: Verdict, now: float, frozen: str | None
    ) -> list[Doubt]:
        """Return the warnings for one reading. The search is expensive, so it is rate-limited."""
        if now < self._cooldown_until:
            return []
        if not evaluation.problems:
            if evaluation.strong_evidence >= self._best_evidence:
                self._best_evidence = evaluation.strong_evidence
                self._best_valid_reading = values
            return []
        self._search_count += 1
        if self._search_count >= 2 * _CONFIRMING_READINGS:
            self._search_count = 0
            self._cooldown_until = now + _SEARCH_COOLDOWN_S
        return self._rules.doubts(values, self._best_valid_reading, frozen)


async def lasting(
    device: AsyncDevice[Any], names: Iterable[str], values: MappingOf[str, Any]
) -> list[Doubt]:
    """Return the plausibility warnings for a reading that persist when the device is read again.

    Args:
        device: The device. It is only read again if there is a warning.
        names: The names that were read.
        values: The values that were read.
    """
    rules = Plausibility(device.schema.mappings)
    warnings = rules.doubts(values)
    if not warnings:
        return []
    for _ in range(_CONFIRMING_READINGS - 1):
        try:
            second_reading = await device.read([*names], on_refusal="split", on_decode_error="omit")
        except DeviceError:
            break
        reproduced = {
            (warning.name, bool(warning.change)) for warning in rules.doubts(second_reading)
        }
        warnings = [
            warning for warning in warnings if (warning.name, bool(warning.change)) in reproduced
        ]
    return warnings


async def inspect(device: AsyncDevice[Any]) -> list[Doubt]:
    """Read all of a device's values, if any rule applies, and return the plausibility warnings.

    Raises:
        DeviceError: The device could not be read.
    """
    if not Plausibility(device.schema.mappings):
        return []
    values = await device.read("all", on_refusal="split", on_decode_error="omit")
    return await lasting(device, values, values)
