# SPDX-License-Identifier: Apache-2.0
"""Checks that an energy counter increases by the integral of the corresponding power.

Each window runs from one counter increment to a later one, so the counter's resolution does not
matter. Power samples may be unrepresentative, meters aggregate phases in different ways, and sign
conventions vary. A mismatch therefore only counts if its ratio is close to that of a wrong scale
or swapped words for several consecutive windows.
"""

from __future__ import annotations

from collections.abc import Mapping as MappingOf
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from heliograph._tools.plausibility.map_changes import ORDERS, SCALES, Change

_MIN_INCREMENTS: Final = 3
"""Minimum number of counter increments in a window."""
_MIN_WINDOW_S: Final = 600.0
"""Minimum duration of a window."""
_MIN_SAMPLES: Final = 20
"""Minimum number of power samples in a window."""
_CONFIRMING_WINDOWS: Final = 3
"""Number of consecutive windows that must agree."""
_MAX_GAP_S: Final = 600.0
"""A longer gap between readings discards the current window."""
_MIN_AVERAGE_POWER_W: Final = 100.0
"""Minimum average power of a window. Less may be the device's own consumption."""
HUGE_POWER_W: Final = 1e5
"""Above this power, a wrong scale is likelier in the power than in the counter."""
_MAX_REVERSE_FRACTION: Final = 0.02
"""Maximum fraction of the energy that may flow in the opposite direction."""
_RATIO_TOLERANCE: Final = 1.3
"""Maximum factor between the measured ratio and the ratio that a change predicts."""
_RATIOS: Final[dict[float, Change | None]] = {
    1: None,
    **{1 / scale.factor: scale for scale in SCALES},
    1 << 16: ORDERS[0],
}
"""Maps the ratio of counted to expected energy to the change that corrects it."""


class Flow(NamedTuple):
    """The power that an energy counter accumulates."""

    power: str
    sign: int
    """-1 if the counter grows while the power is negative."""
    units: tuple[float, ...]
    """Possible conversion factors for the counter, if it or the power has no unit."""
    phases: tuple[str, ...] = ()
    """The per-phase powers, which a meter may accumulate separately."""


@dataclass(slots=True)
class Growth:
    """Compares one counter with its power."""

    flow: Flow
    watts: float = 0.0
    """The average power in the latest valid window."""
    fitted: bool = False
    """Whether the counter has ever matched the power for several consecutive windows."""
    _last: tuple[float, float] | None = None
    """The time and counter value of the previous reading."""
    _window_start: tuple[float, float] | None = None
    """The time and counter value at the start of the window."""
    _increments: int = 0
    _samples: int = 0
    _forward_wh: float = 0.0
    _reverse_wh: float = 0.0
    _ratios: list[float | None] = field(default_factory=list)
    """The ratio of counted to expected energy in the latest windows."""

    @property
    def matches(self) -> bool:
        """Whether the counter matched the power in the latest valid window."""
        return self._ratios[-1:] == [1]

    def take(self, amount: float, read: MappingOf[str, float], now: float) -> Change | None:
        """Add a counter sample in Wh and its powers. Return the change it needs, if any."""
        last, self._last = self._last, (now, amount)
        powers = [read.get(power) for power in (self.flow.power, *self.flow.phases)]
        if (
            last is None
            or None in powers
            or not 0 < now - last[0] <= _MAX_GAP_S
            or amount < last[1]
        ):
            self._window_start = None
            return None
        hours = (now - last[0]) / 3600
        signed = [self.flow.sign * power for power in powers if power is not None]
        self._samples += 1
        self._forward_wh += max(0.0, signed[0]) * hours
        self._reverse_wh -= min(0.0, *signed) * hours
        if amount == last[1]:
            return None
        self._increments += 1
        if self._window_start is None:
            self._start_window(now, amount)
            return None
        seconds = now - self._window_start[0]
        watts = self._forward_wh * 3600 / seconds
        valid = (
            watts >= _MIN_AVERAGE_POWER_W
            and self._reverse_wh <= _MAX_REVERSE_FRACTION * self._forward_wh
        )
        ratio = (
            self._match_ratio((amount - self._window_start[1]) / self._forward_wh)
            if valid
            else None
        )
        # Sampling error cannot explain a huge power that is 1000 times what the counter implies.
        is_obvious = watts >= HUGE_POWER_W and ratio == 1e-3
        if not is_obvious and (
            self._increments < _MIN_INCREMENTS
            or seconds < _MIN_WINDOW_S
            or self._samples < _MIN_SAMPLES
        ):
            return None
        if valid:
            self.watts = watts
            self._ratios = [*self._ratios, ratio][-_CONFIRMING_WINDOWS:]
        self._start_window(now, amount)
        if (
            len(self._ratios) < _CONFIRMING_WINDOWS
            or len({*self._ratios}) > 1
            or self._ratios[0] is None
        ):
            return None
        self.fitted |= self._ratios[0] == 1
        return _RATIOS[self._ratios[0]]

    def _match_ratio(self, ratio: float) -> float | None:
        """Return the known ratio, of a correct or misread counter, that is close to `ratio`."""
        for expected in _RATIOS:
            if any(
                1 / _RATIO_TOLERANCE < ratio * unit / expected < _RATIO_TOLERANCE
                for unit in self.flow.units
            ):
                return expected
        return None

    def _start_window(self, now: float, amount: float) -> None:
        self._window_start = now, amount
        self._increments = self._samples = 0
        self._forward_wh = self._reverse_wh = 0.0
