# SPDX-License-Identifier: Apache-2.0
"""The state that one unit's probes leave for its later requests. `probes` has the rules."""

from __future__ import annotations

import time
from enum import Enum, auto
from typing import Final

from heliograph.modboss._links.late_responses import MAX_RESPONSE_DELAY_S, LateResponses
from heliograph.modboss._links.probe_reads import ProbeReads

# With the default retry policy, a write's third and last attempt is sent without a probe.
_MAX_BLOCKED_WRITES: Final = 2
_PROBES_BETWEEN_GUESSES: Final = 20
_SILENT_GUESSES_UNTIL_LOST: Final = 4


class WriteState(Enum):
    """How to send a write whose response would be ambiguous.

    A unit that answers writes but no reads passes through these states in order, and returns to
    `UNCONFIRMED` after `MAX_RESPONSE_DELAY_S`. If it were behind, it would respond during the next
    probe. If it doesn't, the outstanding responses to its writes are considered lost.
    """

    NORMAL = auto()
    """Probe first, and fail the write if the probe fails."""
    OVERDUE = auto()
    """Failed probes have blocked the latest writes. Send one write without a probe."""
    UNCONFIRMED = auto()
    """The latest write got an ambiguous response. Probe first, but send the write regardless."""
    IGNORES_READS = auto()
    """The unit has ignored that probe too. Send every write without one."""


class Streak:
    """A period in which a unit has responded in time to everything but guesses.

    Such a unit has either lost a response or is one behind. Age doesn't show which, because a busy
    unit can stay behind indefinitely. But it would catch up while a guess times out, so several
    silent guesses in one streak show that the response is lost.
    """

    def __init__(self, missed_total: int = 0) -> None:
        self.missed_total = missed_total
        """The unit's entry in `LateResponses.missed_totals`. The streak ends if that changes."""
        self.silent_guesses = 0
        self.probes_until_guess = 0
        self.has_disconnected = False

    @property
    def may_guess(self) -> bool:
        """Whether the unit has answered enough probes since it last ignored a guess."""
        return self.probes_until_guess <= 0

    @property
    def proves_loss(self) -> bool:
        """Whether a unit that was behind would have caught up by now."""
        return self.silent_guesses >= _SILENT_GUESSES_UNTIL_LOST

    def count_silence(self, *, disconnected: bool) -> bool:
        """Count an ignored guess, and return True, unless it is the first to disconnect."""
        if disconnected and not self.has_disconnected:
            self.has_disconnected = True  # the device may just disconnect after every response
            return False
        self.silent_guesses += 1
        return True


class ProbeHistory:
    """What is known about probing one unit. Times are from `time.monotonic()`."""

    def __init__(self) -> None:
        self.reads = ProbeReads()
        self.streak = Streak()
        self.failures = 0
        """The number of consecutive probes that have failed."""
        self.failed_guesses = 0
        """Selects the next guess. It is never reset, so that a guess that works is used again."""
        self.ignores_guesses = False
        self._blocked_writes = 0
        self._write_blocked_at = 0.0
        self._read_ignored_at = 0.0

    def record_response(self, *, is_guess: bool) -> None:
        """Record that the unit has responded to a probe."""
        self.failures = 0
        self._blocked_writes = 0
        self.streak.probes_until_guess -= 1
        if is_guess:
            self.ignores_guesses = False

    def record_failure(self, *, is_guess: bool) -> None:
        """Record that a probe has failed."""
        self.failures += 1
        if is_guess:
            self.failed_guesses += 1

    def record_ignored_guess(self, late: LateResponses, unit_id: int) -> None:
        """Excuse the latest failure, so that the streak continues, and postpone the next guess."""
        self.ignores_guesses = True
        self.failures = 0
        self.streak.missed_total = late.missed_totals[unit_id]
        # Each guess is one more outstanding response, so the repeats must get past all of them.
        outstanding = late.count_outstanding(unit_id)
        self.streak.probes_until_guess = max(_PROBES_BETWEEN_GUESSES, outstanding)

    def end_streak_if_missed(self, missed_total: int) -> None:
        """Start a new streak if the unit has missed a response that wasn't excused."""
        if self.streak.missed_total != missed_total:
            self.streak = Streak(missed_total)

    def write_state(self, late: LateResponses, unit_id: int) -> WriteState:
        """Return the state that applies to the unit's next write."""
        cutoff = time.monotonic() - MAX_RESPONSE_DELAY_S
        unconfirmed_since = late.unconfirmed_since.get(unit_id)
        if unconfirmed_since is not None and self._read_ignored_at > max(unconfirmed_since, cutoff):
            return WriteState.IGNORES_READS
        if self._blocked_writes >= _MAX_BLOCKED_WRITES and self._write_blocked_at > cutoff:
            return WriteState.OVERDUE
        return WriteState.NORMAL if unconfirmed_since is None else WriteState.UNCONFIRMED

    def record_blocked_write(self) -> None:
        """Count a write that a failed probe has blocked, which leads to `OVERDUE`."""
        self._blocked_writes += 1
        self._write_blocked_at = time.monotonic()

    def mark_write_overdue(self) -> None:
        """Enter `OVERDUE` immediately. A late response still can't confirm the write."""
        self._blocked_writes = _MAX_BLOCKED_WRITES
        self._write_blocked_at = time.monotonic()

    def record_sent_write(self) -> None:
        """Leave `OVERDUE`."""
        self._blocked_writes = 0

    def record_ignored_read(self) -> None:
        """Enter `IGNORES_READS`, and let the pending write through even if that state ends."""
        self._read_ignored_at = time.monotonic()
        self.mark_write_overdue()
