# SPDX-License-Identifier: Apache-2.0
"""Selects the read to send as a probe, which is one of three kinds.

*   A *trusted* read is gap-safe, and the unit has answered it or is about to be sent it. If it
    times out, the unit is presumably offline.
*   A *guess* is a read that the unit may ignore. It is gap-safe if such a read would help, and
    otherwise derived from the request.
*   A *repeat* is the pending read itself. Each response replaces an outstanding one, until all that
    remain are valid for that read. The unit stays out of sync, so the next read needs a repeat too.

A read *makes progress* if its response would leave fewer responses outstanding.
"""

from __future__ import annotations

from functools import cached_property
from typing import Final

from heliograph.modboss._links import function_codes as fc
from heliograph.modboss._links.echo_filter import reveals_echo
from heliograph.modboss._links.late_responses import LateResponses, RequestFields
from heliograph.modboss._links.probe_history import ProbeHistory
from heliograph.modboss._links.probe_reads import Guess, Probe, RegisterMap

# A unit may stop answering all trusted reads, so one in this many failing probes is a guess.
_FAILURES_PER_GUESS: Final = 8
_MAX_INVENTED_SIZES: Final = 8
_ADDRESS_SPACE: Final = 0x10000


class ProbeChooser:
    """Chooses the probes for one `ProbePlan`. It changes neither `late` nor `history`."""

    def __init__(
        self,
        late: LateResponses,
        history: ProbeHistory,
        request: RequestFields,
        *,
        stays_behind: bool,
    ) -> None:
        self.repeat: Probe = _derive_read(request)
        self._late = late
        self._history = history
        self._unit_id, self._function, _, _ = request
        self._stays_behind = stays_behind
        self._rejected: list[Probe] = []

    def choose_first(self) -> Probe:
        """Return the read that the unit is most likely to answer, and vary it after a failure."""
        trusted = self._list_trusted()
        if self.repeat in trusted:
            best = trusted[0]
            return self._rotate(best, self.repeat, best, best)
        is_guess_due = (self._history.failures + 1) % _FAILURES_PER_GUESS == 0
        if trusted and (self._function in fc.WRITES or not is_guess_due):
            return self._rotate(*trusted)
        guess = self._choose_guess()
        if trusted or not self._may_repeat():
            return guess
        if self._history.ignores_guesses:
            return self._rotate(self.repeat, guess, guess)
        return self._rotate(guess, guess, self.repeat)

    def choose_follow_up(self) -> Probe:
        """Return the next probe for a unit that has just responded."""
        trusted = self._list_trusted()
        if trusted and (self._function in fc.WRITES or self._makes_progress(trusted[0])):
            return trusted[0]
        if self._history.streak.may_guess:
            return self._choose_guess()
        if self._may_repeat():
            return self.repeat
        return trusted[0] if trusted else self._choose_guess()

    def choose_echo_probe(self) -> Probe:
        """Return a read whose response can't be mistaken for its echo."""
        for reads in (self._list_trusted(), self._map.list_safe_reads(self.repeat)):
            if revealing := [read for read in reads if reveals_echo(*read)]:
                return self._rotate(*revealing)
        return self.repeat._replace(quantity=1)

    def has_side_effects(self, probe: Probe) -> bool:
        """Return whether a probe must not be sent. It is only chosen if there is no other."""
        return self._map.has_side_effects(probe)

    def record_rejected(self, probe: Probe) -> None:
        """Record an exception response, which rules out less because it has no size."""
        self._rejected.append(probe)

    @cached_property
    def _map(self) -> RegisterMap:
        return self._history.reads.build_map()

    def _rotate(self, *probes: Probe) -> Probe:
        """Return the first probe, or the next in turn after each consecutive failure."""
        return probes[self._history.failures % len(probes)]

    def _may_repeat(self) -> bool:
        is_read = self._function in fc.READS
        return is_read and not self._stays_behind and not self._map.is_unsafe(self.repeat)

    def _list_trusted(self) -> list[Probe]:
        """Return the trusted reads, by whether they still work and how much they rule out."""
        reads = self._history.reads.list_answered()
        if self._function in fc.READS and self.repeat not in reads:
            reads.append(self.repeat)
        if self._stays_behind:
            reads = [read for read in reads if self._makes_progress(read)]

        def rank(read: Probe) -> tuple[bool, int, bool]:
            remaining = self._count_remaining(read)
            leaves_other_response = remaining > 0 and read != self.repeat
            return self._history.reads.was_missed(read), remaining, leaves_other_response

        return sorted(filter(self._map.is_safe, reads), key=rank)

    def _choose_guess(self) -> Guess:
        guesses = self._list_guesses()
        return Guess(*guesses[self._history.failed_guesses % len(guesses)])

    def _list_guesses(self) -> list[Probe]:
        """Return the safe reads that make progress, and invent more if the unit has missed all."""
        was_missed = self._history.reads.was_missed
        safe = self._map.list_safe_reads(self.repeat)
        missed = [read for read in self._list_trusted() if was_missed(read)]
        known = [read for read in dict.fromkeys(missed + safe) if self._makes_progress(read)]
        if not all(map(was_missed, known)):
            return known

        invented = self._invent_reads(self.repeat)
        if safe:
            # The other function code comes last, since the schema doesn't call for it.
            invented = [*reversed(invented), *self._invent_reads(safe[0])]
        harmless = [read for read in invented if not self._map.is_unsafe(read)]
        write_only = [read for read in invented if not self.has_side_effects(read)]
        guesses = (known + harmless) or safe or write_only or invented
        return [read for read in guesses if self._makes_progress(read)] or guesses

    def _invent_reads(self, base: Probe) -> list[Probe]:
        """Return reads at the address of `base`, with another function code and another size."""
        oldest = self._late.outstanding[self._unit_id][0]
        other_function = fc.READ_HOLDING_REGISTERS
        if oldest.function == other_function:
            other_function = fc.READ_INPUT_REGISTERS
        step = 8 if base.function in fc.BIT_READS else 1  # a response only has a byte count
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
        refused = read in self._rejected or len(self._rejected) > 1
        return self._late.count_remaining(
            self._unit_id, read.function, read.quantity, refused=refused
        )

    def _makes_progress(self, read: Probe) -> bool:
        return self._count_remaining(read) < self._late.count_outstanding(self._unit_id)


def _derive_read(request: RequestFields) -> Probe:
    """Return the request if it is a read, and otherwise a read of its first address."""
    _, function, address, quantity = request
    if function in fc.READS:
        return Probe(function, address, quantity)
    if function in fc.COIL_WRITES:
        return Probe(fc.READ_COILS, address, 1)  # a relay board may only support coils
    return Probe(fc.READ_HOLDING_REGISTERS, address, 1)
