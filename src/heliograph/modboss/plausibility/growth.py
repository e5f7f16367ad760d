# SPDX-License-Identifier: Apache-2.0
"""Whether an amount of energy grows by what the power says.

A window goes from one step of the counter to a later one, so that a coarse counter does not matter.
Power may be read at moments that are no average, meters add up phases in several ways, and a sign
may be the other one. So only a ratio near that of a wrong scale or of swapped words counts,
several windows in a row.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, NamedTuple

from heliograph.modboss.plausibility.map_changes import ORDERS, SCALES

if TYPE_CHECKING:
    from collections.abc import Mapping as MappingOf

    from heliograph.modboss.plausibility.map_changes import Change

_STEPS: Final = 3
"""How often the counter has to grow in a window."""
_SECONDS: Final = 600.0
"""How long a window lasts at least."""
_SAMPLES: Final = 20
"""How often the power has to be read in a window."""
_WINDOWS: Final = 3
"""How many windows in a row have to agree."""
_GAP: Final = 600.0
"""Seconds without a reading that end a window."""
_LEAST: Final = 100.0
"""Watts that flow at least on average; less may be what devices take themselves."""
HUGE: Final = 1e5
"""Watts from which on a device without voltages and currents more likely has a wrong scale."""
_BACK: Final = 0.02
"""The share that may flow the other way."""
_NEAR: Final = 1.3
"""By how much the ratio may differ from that of a change."""
_RATIOS: Final[dict[float, Change | None]] = {
    1: None,
    **{1 / each.factor: each for each in SCALES},
    1 << 16: ORDERS[0],
}
"""How many times too fast a counter grows -> what it needs."""


class Flow(NamedTuple):
    """The power that a counter adds up."""

    power: str
    sign: int
    """-1 if the counter grows while the power is negative."""
    units: tuple[float, ...]
    """By what the counter may have to be multiplied, since it or the power has no unit."""
    phases: tuple[str, ...] = ()
    """The powers of the phases, of which a meter may add up each for itself."""


@dataclass(slots=True)
class Growth:
    """Compares one counter with its power."""

    flow: Flow
    watts: float = 0.0
    """The average power of the latest window that counted."""
    fitted: bool = False
    """Whether the counter has ever grown by what the power says, several windows in a row."""
    _last: tuple[float, float] | None = None
    """When the counter was last read, and what it was."""
    _begun: tuple[float, float] | None = None
    """When the window began, and what the counter was then."""
    _steps: int = 0
    _samples: int = 0
    _forth: float = 0.0
    _back: float = 0.0
    _ratios: list[float | None] = field(default_factory=list)
    """How many times too fast the counter has grown in the latest windows."""

    def take(self, amount: float, read: MappingOf[str, float], now: float) -> Change | None:
        """Take watt-hours and the powers of the same reading; return the change that they need."""
        last, self._last = self._last, (now, amount)
        powers = [read.get(each) for each in (self.flow.power, *self.flow.phases)]
        if last is None or None in powers or not 0 < now - last[0] <= _GAP or amount < last[1]:
            self._begun = None
            return None
        hours = (now - last[0]) / 3600
        signed = [self.flow.sign * each for each in powers if each is not None]
        self._samples += 1
        self._forth += max(0.0, signed[0]) * hours
        self._back -= min(0.0, *signed) * hours
        if amount == last[1]:
            return None
        self._steps += 1
        if self._begun is None:
            self._begin(now, amount)
            return None
        seconds = now - self._begun[0]
        watts = self._forth * 3600 / seconds
        counts = watts >= _LEAST and self._back <= _BACK * self._forth
        ratio = self._near((amount - self._begun[1]) / self._forth) if counts else None
        # No unlucky moment of reading makes a huge power a thousand times what the counter says.
        plain = watts >= HUGE and ratio == 1e-3
        if not plain and (self._steps < _STEPS or seconds < _SECONDS or self._samples < _SAMPLES):
            return None
        if counts:
            self.watts = watts
            self._ratios = [*self._ratios, ratio][-_WINDOWS:]
        self._begin(now, amount)
        if len(self._ratios) < _WINDOWS or len({*self._ratios}) > 1 or self._ratios[0] is None:
            return None
        self.fitted |= self._ratios[0] == 1
        return _RATIOS[self._ratios[0]]

    def _near(self, ratio: float) -> float | None:
        """Give the ratio of a right counter or of a mistake, if the measured one is near it."""
        for fast in _RATIOS:
            if any(1 / _NEAR < ratio * each / fast < _NEAR for each in self.flow.units):
                return fast
        return None

    def _begin(self, now: float, amount: float) -> None:
        self._begun = now, amount
        self._steps = self._samples = 0
        self._forth = self._back = 0.0
