# SPDX-License-Identifier: Apache-2.0
"""The probe reads that precede a request whose response would be ambiguous, for every client.

`late_responses` and `echo_filter` explain what a response can be confused with. A probe is one of:

*   A *trusted* read, which is gap-safe, and which the unit has answered or is about to be sent. If
    it times out, the unit is presumably offline, so the request fails after that one timeout. A
    unit may stop answering some of its reads, so those that it has missed since come last.
*   A *guess*, which the unit may ignore. It is gap-safe if such a read would help, and otherwise
    derived from the request. If the unit has just responded, a failed guess fails no request.
*   A *repeat* of the pending read. Each response replaces an outstanding one, until all that remain
    are valid for that read. The unit stays out of sync, so the next read needs a repeat too.

If a unit ignores every guess, only timing shows whether it has lost a response or is one behind.
Age doesn't, because a busy unit can stay behind indefinitely. But such a unit catches up while a
guess times out. The repeats therefore end after several silent guesses, provided that the unit has
responded in time to each of the many requests between them.

Likewise, a unit that ignores every read leaves each repeat of a lost write unconfirmed. As long as
it responds to those writes, it is only probed once per `MAX_RESPONSE_DELAY_S`, and the write is
sent regardless. A unit that is behind would respond during the probe, so the second silent probe
ends that state.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import cached_property
from typing import Final

from heliograph.modboss.faults import (
    DesyncError,
    ExceptionReplyError,
    GatewayPathError,
    GatewayTargetError,
    LinkError,
    LinkLostError,
    ReplyTimeoutError,
)
from heliograph.modboss.links import function_codes as fc
from heliograph.modboss.links.echo_filter import response_may_equal_request, reveals_echo
from heliograph.modboss.links.late_responses import (
    MAX_RESPONSE_DELAY_S,
    LateResponses,
    RequestFields,
)
from heliograph.modboss.links.probe_reads import Probe, ProbeReads, RegisterMap

# A request may need one probe for each outstanding response, and this many more.
_MAX_EXTRA_PROBES: Final = 9
# With the default retry policy, a write's third and last attempt is sent without a probe.
_MAX_BLOCKED_WRITES: Final = 2
_PROBES_BETWEEN_GUESSES: Final = 20
_SILENT_GUESSES_UNTIL_LOST: Final = 4
# A unit may stop answering a read, so one in this many failing probes is of another kind.
_FAILURES_PER_REPEAT: Final = 4
_FAILURES_PER_GUESS: Final = 8
_MAX_INVENTED_SIZES: Final = 8
_ADDRESS_SPACE: Final = 0x10000


@dataclass(slots=True)
class _Streak:
    """A period in which a unit has responded in time to everything but guesses."""

    missed_total: int = 0
    """The unit's entry in `LateResponses.missed_totals`. The streak ends if that changes."""
    silent_guesses: int = 0
    probes_until_guess: int = 0
    has_disconnected: bool = False


@dataclass(slots=True)
class ProbeHistory:
    """What is known about probing one unit."""

    reads: ProbeReads = field(default_factory=ProbeReads)
    failures: int = 0
    """The number of consecutive probes that have failed."""
    failed_guesses: int = 0
    """Selects the next guess. It is never reset, so that a guess that works is used again."""
    ignores_guesses: bool = False
    blocked_writes: int = 0
    """The number of consecutive writes whose probe has failed, the last one at `blocked_at`."""
    blocked_at: float = 0.0
    ignored_at: float = 0.0
    """When the unit last ignored a probe although it was responding to writes."""
    streak: _Streak = field(default_factory=_Streak)

    def ignores_reads(self, late: LateResponses, unit_id: int) -> bool:
        """Return whether the unit's writes are unconfirmed despite a recent probe."""
        since = late.unconfirmed_since.get(unit_id)
        if since is None:
            return False
        return self.ignored_at > max(since, time.monotonic() - MAX_RESPONSE_DELAY_S)

    def mark_write_overdue(self) -> None:
        """Send the next write without resynchronizing. A late response still can't confirm it."""
        self.blocked_writes = _MAX_BLOCKED_WRITES
        self.blocked_at = time.monotonic()


class ProbePlan:
    """Chooses the probes for one request, without I/O.

    Until `next_probe` returns None, the client sends each probe inside `record_outcome`.

    Args:
        stays_behind: Whether the client never discards a response, so that a repeat is useless.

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
        self._request = request
        self._stays_behind = stays_behind
        self._unit_id, function, _, _ = request
        self._is_read = function in fc.READS
        self._is_write = function in fc.WRITES
        self._repeat = _derive_read(request)
        self._probes_left = self._outstanding + _MAX_EXTRA_PROBES
        self._is_guessing = False
        self._refused: list[Probe] = []

    # -- Choosing ---------------------------------------------------------------------------------

    def next_probe(self, *, may_echo: bool = False) -> Probe | None:
        """Return the next probe, or None once the request may be sent.

        `may_echo` is true while it is unknown whether the line echoes.

        Raises:
            DesyncError: The probes don't resynchronize the unit.
        """
        history = self._history
        missed_total = self._late.missed_totals[self._unit_id]
        if history.streak.missed_total != missed_total:
            history.streak = _Streak(missed_total)
        self._is_guessing = False
        if self._needs_sync():
            probe = self._choose_follow_up() if self.has_responded else self._choose_first()
        elif may_echo and self._needs_echo_probe():
            probe = self._choose_echo_probe()
        else:
            if self._is_write:
                history.blocked_writes = 0
            return None
        if not self._probes_left:
            self._record_failure()
            error = DesyncError(
                f"{self._link_name}, device {self._unit_id}: still responding to earlier requests; "
                "increase its timeout"
            )
            self._abandon_request(error)
            raise error
        self._probes_left -= 1
        return probe

    @cached_property
    def _map(self) -> RegisterMap:
        return self._history.reads.build_map()

    @property
    def _outstanding(self) -> int:
        return len(self._late.outstanding.get(self._unit_id, ()))

    def _needs_sync(self) -> bool:
        if not self._outstanding or self._is_overdue_write() or self._is_probing_useless():
            return False
        unit_id, function, address, quantity = self._request
        if self._stays_behind or self._late.is_ambiguous(unit_id, function, quantity, address):
            return True
        # A repeat is enough for this read, but a guess may spare the following reads theirs.
        return self._is_read and self.has_responded and self._probes_left > 1 and self._may_guess()

    def _is_overdue_write(self) -> bool:
        """Return whether to send a write although its response may not prove anything."""
        history = self._history
        return (
            self._is_write
            and history.blocked_writes >= _MAX_BLOCKED_WRITES
            and time.monotonic() - history.blocked_at < MAX_RESPONSE_DELAY_S
        )

    def _is_probing_useless(self) -> bool:
        """Return whether this is a write, and the unit has recently responded only to writes."""
        return self._is_write and self._history.ignores_reads(self._late, self._unit_id)

    def _needs_echo_probe(self) -> bool:
        return bool(self._unit_id) and response_may_equal_request(*self._request[1:])

    def _may_guess(self) -> bool:
        return self._history.streak.probes_until_guess <= 0

    def _choose_first(self) -> Probe:
        """Return the read that the unit is most likely to answer, and vary it after a failure."""
        failures = self._history.failures
        if trusted := self._list_trusted():
            if self._repeat in trusted:
                return self._repeat if failures % _FAILURES_PER_REPEAT == 1 else trusted[0]
            if self._is_write or (failures + 1) % _FAILURES_PER_GUESS:
                return trusted[failures % len(trusted)]
        elif self._may_repeat():
            # Two guesses and the repeat take turns.
            repeat_turn = 0 if self._history.ignores_guesses else 2
            if failures % 3 == repeat_turn:
                return self._repeat
        return self._choose_guess()

    def _choose_follow_up(self) -> Probe:
        """Return the next probe for a unit that has just responded."""
        trusted = self._list_trusted()
        if trusted and (self._is_write or self._makes_progress(trusted[0])):
            return trusted[0]
        if not self._may_guess():
            if self._may_repeat():
                return self._repeat
            if trusted:
                return trusted[0]
        return self._choose_guess()

    def _may_repeat(self) -> bool:
        return self._is_read and not self._stays_behind and not self._map.is_unsafe(self._repeat)

    def _list_trusted(self) -> list[Probe]:
        """Return the trusted reads, by whether they still work and how much they rule out."""
        reads = self._history.reads.list_answered()
        if self._is_read and self._repeat not in reads:
            reads.append(self._repeat)
        reads = [read for read in reads if self._map.is_safe(read)]
        if self._stays_behind:
            reads = [read for read in reads if self._makes_progress(read)]

        def rank(read: Probe) -> tuple[bool, int, bool]:
            was_missed = self._history.reads.was_missed(read)
            remaining = self._count_remaining(read)
            return was_missed, remaining, remaining > 0 and read != self._repeat

        return sorted(reads, key=rank)

    def _choose_guess(self) -> Probe:
        self._is_guessing = True
        safe_reads = self._map.list_safe_reads(self._repeat)
        was_missed = self._history.reads.was_missed
        known_reads = dict.fromkeys([*filter(was_missed, self._list_trusted()), *safe_reads])
        guesses = [read for read in known_reads if self._makes_progress(read)]
        if all(map(was_missed, guesses)):
            invented = self._invent_reads(self._repeat)
            if safe_reads:
                # The other function code comes last, since the schema doesn't call for it.
                invented = [*reversed(invented), *self._invent_reads(safe_reads[0])]
            harmless = [read for read in invented if not self._map.is_unsafe(read)]
            guesses = [*guesses, *harmless] or safe_reads or invented
            guesses = [read for read in guesses if self._makes_progress(read)] or guesses
        return guesses[self._history.failed_guesses % len(guesses)]

    def _invent_reads(self, base: Probe) -> list[Probe]:
        """Return reads at the address of `base`, with another function code and another size."""
        oldest = self._late.outstanding[self._unit_id][0]
        other_function = fc.READ_HOLDING_REGISTERS
        if oldest.function == other_function:
            other_function = fc.READ_INPUT_REGISTERS
        step = 8 if base.function in fc.BIT_READS else 1
        quantity = min(
            (base.quantity, *range(1, _MAX_INVENTED_SIZES * step + 1, step)),
            key=lambda count: self._late.count_remaining(self._unit_id, base.function, count),
        )
        return [
            Probe(other_function, base.address, 1),
            Probe(base.function, min(base.address, _ADDRESS_SPACE - quantity), quantity),
        ]

    def _count_remaining(self, read: Probe) -> int:
        # After two exception responses, assume that the unit currently rejects everything.
        refused = read in self._refused or len(self._refused) > 1
        return self._late.count_remaining(
            self._unit_id, read.function, read.quantity, refused=refused
        )

    def _makes_progress(self, read: Probe) -> bool:
        return self._count_remaining(read) < self._outstanding

    def _choose_echo_probe(self) -> Probe:
        reads = [read for read in self._list_trusted() if reveals_echo(*read)]
        if not reads:
            reads = [
                read for read in self._map.list_safe_reads(self._repeat) if reveals_echo(*read)
            ]
        if not reads:
            return self._repeat._replace(quantity=1)
        return reads[self._history.failures % len(reads)]

    # -- Outcomes ---------------------------------------------------------------------------------

    @contextmanager
    def record_outcome(self, probe: Probe, *, skips_mismatch: bool = False) -> Iterator[None]:
        """Record how a probe ends, and let its error propagate if the request fails with it.

        `skips_mismatch` is for a client that raises `DesyncError` as soon as it receives a late
        response, instead of waiting for the right one.
        """
        self.must_pause = False
        last_arrival_ns = self._late.last_arrival_ns
        sent_at = time.monotonic()
        is_optional = (
            self._is_write and self._unit_id in self._late.unconfirmed_since and self._needs_sync()
        )
        try:
            yield
        except (LinkError, GatewayTargetError) as fault:
            if skips_mismatch and isinstance(fault, DesyncError):
                self.must_pause = True
                self._probes_left = min(self._probes_left, _MAX_EXTRA_PROBES)  # each takes long
                return
            if fault.doubt:  # the probe was sent
                self._history.reads.record_missed(probe)
                self._record_failure()
                if is_optional:
                    self._record_ignored_probe(fault)
                    return
            if not self._is_ignored_guess(fault):
                self._abandon_request(fault)
                raise
            if self.has_responded and self._late.last_arrival_ns == last_arrival_ns:
                self._record_ignored_guess(sent_at, disconnected=isinstance(fault, LinkLostError))
        except GatewayPathError as fault:  # from the converter, so the unit has not responded
            self._record_failure()
            self._abandon_request(fault)
            raise
        except ExceptionReplyError:
            self._refused.append(probe)
            self._record_response(probe)
        else:
            self._history.reads.record_answered(probe)
            self._record_response(probe)

    def _is_ignored_guess(self, fault: LinkError | GatewayTargetError) -> bool:
        """Return whether a probe may have failed only because the unit doesn't support it."""
        if not (self._is_guessing and fault.doubt and self._may_guess()):
            return False
        if isinstance(fault, LinkLostError):  # some devices disconnect instead of rejecting a read
            return self._history.failures <= 2
        return self.has_responded and isinstance(fault, ReplyTimeoutError | GatewayTargetError)

    def _record_response(self, probe: Probe) -> None:
        self.has_responded = True
        history = self._history
        history.failures = 0
        history.blocked_writes = 0
        history.streak.probes_until_guess -= 1
        if self._is_guessing and probe != self._repeat:
            history.ignores_guesses = False

    def _record_failure(self) -> None:
        self._history.failures += 1
        if self._is_guessing:
            self._history.failed_guesses += 1
        self._late.expire(self._unit_id)

    def _record_ignored_guess(self, sent_at: float, *, disconnected: bool) -> None:
        self._history.ignores_guesses = True
        self._history.failures = 0
        streak = self._history.streak
        streak.missed_total = self._late.missed_totals[self._unit_id]
        # Each guess is one more outstanding response, so the repeats must get past all of them.
        streak.probes_until_guess = max(_PROBES_BETWEEN_GUESSES, self._outstanding)
        if disconnected and not streak.has_disconnected:
            # The device may just close each connection after a response, which needs no pause.
            streak.has_disconnected = True
            return
        self.must_pause = disconnected
        streak.silent_guesses += 1
        if streak.silent_guesses >= _SILENT_GUESSES_UNTIL_LOST:
            self._late.expire(self._unit_id, sent_at)

    def _record_ignored_probe(self, fault: LinkError | GatewayTargetError) -> None:
        """Let a write proceed after its probe has failed, because the unit responds to writes."""
        self._history.ignored_at = time.monotonic()
        self._history.mark_write_overdue()
        self.must_pause = not isinstance(fault, ReplyTimeoutError | GatewayTargetError)
        self._late.expire_unconfirmed(self._unit_id)

    def _abandon_request(self, fault: LinkError | ExceptionReplyError) -> None:
        """Turn a probe's error into that of the unsent request."""
        if self._is_write:
            self._history.blocked_writes += 1
            self._history.blocked_at = time.monotonic()
        fault.doubt = ""
        _, function, address, _ = self._request
        fault.text += f"; a probe failed, so function {function} at address {address} was not sent"
        fault.args = (fault.text,)


def _derive_read(request: RequestFields) -> Probe:
    """Return the request if it is a read, and otherwise a read of its first address."""
    _, function, address, quantity = request
    if function in fc.READS:
        return Probe(function, address, quantity)
    if function in fc.COIL_WRITES:
        return Probe(fc.READ_COILS, address, 1)  # a relay board may only support coils
    return Probe(fc.READ_HOLDING_REGISTERS, address, 1)
