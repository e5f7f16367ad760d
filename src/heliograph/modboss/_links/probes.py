# SPDX-License-Identifier: Apache-2.0
"""Decides whether a request needs probes, and what happens to the request if one fails.

A probe is a read that precedes a request, and whose values are discarded. `probe_choice` selects
the read, and `probe_history` holds the state that outlives the request. A missing response is
*outstanding* until it arrives, is ruled out by a probe, or is considered lost. The rules are:

    Late response    Probe while a late response could be mistaken for the request's own.
    Echo             Probe if the request's echo could be mistaken for its response.
    Failed probe     If a probe fails, the request is not sent, and fails with the same error. An
                     offline unit therefore costs one timeout per request.
    Ignored guess    A unit that is online may ignore a `Guess`, which doesn't fail the request.
    Probe limit      A request that runs out of probes fails with `DesyncError`. So does one whose
                     only possible probe would read a register with side effects.
    Expiry           When a probe fails, responses that are long overdue are considered lost.
    Silent guesses   After several ignored guesses in one `Streak`, so are all earlier responses.

Probes must not block writes for long, because a write may feed a watchdog. `WriteState` lists the
resulting exceptions to "late response" and "failed probe":

    Overdue write            After two consecutive attempts to write have failed on their probes,
                             the next one within a minute is sent without resynchronizing. Its
                             outcome is unknown if the response could belong to an earlier write.
    Unit that ignores reads  If the unit responds to such writes but still ignores probes, every
                             further write is sent, and the unit is only probed once a minute.
    Unconfirmed writes       Once it has responded to every write for a minute, and then ignores
                             another probe, the earlier response is considered lost, so that
                             writes are confirmed again.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, NamedTuple, NoReturn

from heliograph.modboss._links import function_codes as fc
from heliograph.modboss._links.echo_filter import response_may_equal_request
from heliograph.modboss._links.late_responses import LateResponses, RequestFields
from heliograph.modboss._links.probe_choice import ProbeChooser
from heliograph.modboss._links.probe_history import ProbeHistory, WriteState
from heliograph.modboss._links.probe_reads import Guess, Probe
from heliograph.modboss.faults import (
    DesyncError,
    ExceptionReplyError,
    GatewayPathError,
    GatewayTargetError,
    LinkError,
    LinkLostError,
    ReplyTimeoutError,
)

# A request may need one probe for each outstanding response, and this many more.
_MAX_EXTRA_PROBES: Final = 9
# After more consecutive failures than this, a disconnect is no longer blamed on the guess.
_MAX_EXCUSED_DISCONNECTS: Final = 2
# A gateway reports its own timeout with an exception response.
_TIMEOUTS: Final = (ReplyTimeoutError, GatewayTargetError)
_NO_SAFE_PROBE: Final = (
    "ruling out an echo or a late response would read a register with gap_safe=False; add a "
    "mapping that is safe to read, set local_echo=True if the adapter echoes, or turn probes off"
)


class _Attempt(NamedTuple):
    """A probe, and the state at the moment when it was sent."""

    probe: Probe
    sent_at: float
    last_arrival_ns: int
    is_optional: bool
    """Whether the probe precedes a write that is sent even if the probe fails."""


class ProbePlan:
    """Applies the rules to one request, without I/O.

        while probe := plan.next_probe():
            with plan.record_outcome(probe):
                await send(probe)

    Args:
        stays_behind: Whether the client never discards a response, so that any outstanding
            response would be taken for the next one.

    Attributes:
        has_responded: Whether the unit has responded to one of these probes.
        must_pause: Whether the client must wait for one timeout after the latest probe, because
            that probe ended before a late response could arrive.
    """

    def __init__(
        self,
        link_name: str,
        late: LateResponses,
        history: ProbeHistory,
        request: RequestFields,
        *,
        stays_behind: bool = False,
    ) -> None:
        self.has_responded: bool = False
        self.must_pause: bool = False
        self._link_name = link_name
        self._late = late
        self._history = history
        self._unit_id, self._function, self._address, self._quantity = request
        self._stays_behind = stays_behind
        self._chooser = ProbeChooser(late, history, request, stays_behind=stays_behind)
        self._probes_left = late.count_outstanding(self._unit_id) + _MAX_EXTRA_PROBES

    def next_probe(self, *, may_echo: bool = False) -> Probe | None:
        """Return the next probe, or None once the request may be sent.

        Args:
            may_echo: Whether it is still unknown if the line echoes.

        Raises:
            DesyncError: The maximum number of probes didn't rule out a late response or an echo,
                or every possible probe has side effects.
        """
        self._history.end_streak_if_missed(self._late.missed_totals[self._unit_id])
        if self._needs_sync():
            chooser = self._chooser
            probe = chooser.choose_follow_up() if self.has_responded else chooser.choose_first()
            problem = "still responding to earlier requests; increase its timeout"
        elif may_echo and self._resembles_echo():
            probe = self._chooser.choose_echo_probe()
            problem = "noise before each response may be a damaged echo; check the wiring"
            if self._function in fc.SINGLE_WRITES:
                problem += ", or turn single_writes off"
        else:
            if self._function in fc.WRITES:
                self._history.record_sent_write()
            return None

        if self._chooser.has_side_effects(probe):
            self._probes_left = 0
            problem = _NO_SAFE_PROBE
        if not self._probes_left:  # the "probe limit" rule
            self._record_failure(probe)
            self._fail_request(DesyncError(f"{self._link_name}, device {self._unit_id}: {problem}"))
        self._probes_left -= 1
        return probe

    @contextmanager
    def record_outcome(self, probe: Probe, *, skips_mismatch: bool = False) -> Iterator[None]:
        """Record how a probe ends, and suppress its error unless the request fails with it.

        Args:
            probe: The probe that the block sends.
            skips_mismatch: Whether the client raises `DesyncError` as soon as it receives a late
                response, instead of waiting for the right one.
        """
        self.must_pause = False
        is_optional = self._write_state is WriteState.UNCONFIRMED and self._needs_sync()
        attempt = _Attempt(probe, time.monotonic(), self._late.last_arrival_ns, is_optional)
        try:
            yield
        except GatewayPathError as fault:  # the gateway couldn't forward the probe
            self._record_failure(probe)
            self._fail_request(fault)
        except (LinkError, GatewayTargetError) as fault:
            if skips_mismatch and isinstance(fault, DesyncError):
                self.must_pause = True
                self._probes_left = min(self._probes_left, _MAX_EXTRA_PROBES)  # pauses are slow
            elif fault.doubt:  # the probe was sent
                self._handle_missing_response(attempt, fault)
            else:
                self._fail_request(fault)
        except ExceptionReplyError:  # an exception response resynchronizes the unit too
            self._chooser.record_rejected(probe)
            self._record_response(probe)
        else:
            self._history.reads.record_answered(probe)
            self._record_response(probe)

    @property
    def _write_state(self) -> WriteState | None:
        """How to send the request if it is a write, and otherwise None."""
        if self._function not in fc.WRITES:
            return None
        return self._history.write_state(self._late, self._unit_id)

    def _needs_sync(self) -> bool:
        """Return whether to probe under the "late response" rule."""
        if self._unit_id not in self._late:
            return False
        if self._write_state in {WriteState.OVERDUE, WriteState.IGNORES_READS}:
            return False
        if self._stays_behind:
            return True
        if self._late.is_ambiguous(self._unit_id, self._function, self._quantity, self._address):
            return True
        # The request could be sent now, but a guess may spare the following reads their probes.
        can_afford_guess = self._probes_left > 1 and self._history.streak.may_guess
        return self._function in fc.READS and self.has_responded and can_afford_guess

    def _resembles_echo(self) -> bool:
        """Return whether to probe under the "echo" rule."""
        if self._unit_id == 0:  # a broadcast has no response
            return False
        return response_may_equal_request(self._function, self._address, self._quantity)

    def _handle_missing_response(
        self, attempt: _Attempt, fault: LinkError | GatewayTargetError
    ) -> None:
        self._history.reads.record_missed(attempt.probe)
        self._record_failure(attempt.probe)
        if attempt.is_optional:
            self._history.record_ignored_read()
            self._late.expire_unconfirmed(self._unit_id)  # the "unconfirmed writes" rule
            self.must_pause = not isinstance(fault, _TIMEOUTS)
        elif self._is_ignored_guess(attempt.probe, fault):
            self._extend_streak(attempt, disconnected=isinstance(fault, LinkLostError))
        else:
            self._fail_request(fault)

    def _is_ignored_guess(self, probe: Probe, fault: LinkError | GatewayTargetError) -> bool:
        """Return whether a probe may have failed only because the unit doesn't support it."""
        if not (isinstance(probe, Guess) and self._history.streak.may_guess):
            return False
        if isinstance(fault, LinkLostError):  # some devices disconnect instead of rejecting a read
            return self._history.failures <= _MAX_EXCUSED_DISCONNECTS
        return self.has_responded and isinstance(fault, _TIMEOUTS)

    def _extend_streak(self, attempt: _Attempt, *, disconnected: bool) -> None:
        """Apply the "silent guesses" rule to a guess that the unit has ignored."""
        saw_late_response = self._late.last_arrival_ns != attempt.last_arrival_ns
        if saw_late_response or not self.has_responded:
            return
        self._history.record_ignored_guess(self._late, self._unit_id)
        streak = self._history.streak
        if streak.count_silence(disconnected=disconnected):
            self.must_pause = disconnected
            if streak.proves_loss:
                self._late.expire(self._unit_id, attempt.sent_at)

    def _record_response(self, probe: Probe) -> None:
        self.has_responded = True
        # A guess that equals the request doesn't show that the unit answers other reads.
        is_guess = isinstance(probe, Guess) and probe != self._chooser.repeat
        self._history.record_response(is_guess=is_guess)

    def _record_failure(self, probe: Probe) -> None:
        self._history.record_failure(is_guess=isinstance(probe, Guess))
        self._late.expire(self._unit_id)  # the "expiry" rule

    def _fail_request(self, fault: LinkError | ExceptionReplyError) -> NoReturn:
        """Apply the "failed probe" rule: raise a probe's error as that of the request."""
        if self._function in fc.WRITES:
            self._history.record_blocked_write()
        fault.doubt = ""  # an unsent request can't have been executed
        request = f"function {self._function} at address {self._address}"
        fault.text += f"; that was a probe, so the request itself ({request}) was not sent"
        fault.args = (fault.text,)
        raise fault
