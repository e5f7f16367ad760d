# SPDX-License-Identifier: Apache-2.0
"""A simulated machine whose clock can be wrong or set, and which can reboot."""

from __future__ import annotations

import os
import time

import pytest

from heliograph.store import _clock_correction as clock_correction

DAY_S = 86_400
UNSET_S = -time.time()
"""The error of a clock that starts in 1970."""


class SystemClock:
    """Replaces the wall clock, the uptime, the boot ID and the kernel's synchronization status.

    Attributes:
        error_s: How far the wall clock is ahead. It counts as synchronized while this is 0.
    """

    def __init__(self, monkeypatch: pytest.MonkeyPatch, error_s: float = 0.0) -> None:
        self.error_s = error_s
        self._monkeypatch = monkeypatch
        self._true_time_s = time.time()
        self._uptime_s = 30.0
        monkeypatch.setattr(time, "time_ns", self._time_ns)
        monkeypatch.setattr(clock_correction, "uptime", lambda: self._uptime_s)
        monkeypatch.setattr(clock_correction, "_is_synchronized", lambda: not self.error_s)

    def _time_ns(self) -> int:
        return round((self._true_time_s + self.error_s) * 1e9)

    def advance(self, seconds: float) -> None:
        self._true_time_s += seconds
        self._uptime_s += seconds

    def reboot(self, downtime_s: float = 0.0) -> None:
        self._true_time_s += downtime_s + 30
        self._uptime_s = 30.0
        self._monkeypatch.setattr(clock_correction, "BOOT_ID", os.urandom(8))


CLOCK_STEPS = [
    pytest.param(UNSET_S, 0, id="set from 1970"),
    pytest.param(-40 * DAY_S, 0, id="set from a saved time"),
    pytest.param(40 * DAY_S, 0, id="corrected backward"),
    pytest.param(0, 40 * DAY_S, id="set too far ahead"),
    pytest.param(0, -40 * DAY_S, id="set too far back"),
]
"""A clock's errors before and after a step that exceeds a buffer's default `age`."""
