# SPDX-License-Identifier: Apache-2.0
"""Keeps repeated Plumtree announcements from saturating a slow link.

Plumtree repeats every unanswered announcement on each lazy tick. On a slow link, the earlier copies
are still in transit by then, so the repeats of a large backlog would crowd out the payloads.

After a large backlog has been sent, only one announcement from its end is repeated: the probe.
A connection delivers in order, so a response to the probe shows that the peer has worked through
the backlog. Only then is the rest repeated. On a fast link, the response arrives before the next
tick, and nothing is delayed.
"""

from __future__ import annotations

from collections.abc import Hashable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from heliograph.partisan.wire import Atom

_MAX_UNPACED_BACKLOG: Final = 32
"""How many announcements may be repeated on every tick, without waiting for a response."""

type Destination = tuple[Atom, Atom]
"""A peer and a channel."""


@dataclass(slots=True)
class _Probe:
    """The announcement whose response a destination's other repeats wait for."""

    key: Hashable
    answered: bool = False
    repeated: bool = False
    """Whether the backlog that it belongs to was sent on an earlier tick."""


class RepeatPacer:
    """Tracks the probe of each destination that has a large backlog."""

    __slots__ = ("_probes",)

    def __init__(self) -> None:
        self._probes: dict[Destination, _Probe] = {}

    def tick(
        self, backlogs: Mapping[Destination, Sequence[Hashable]]
    ) -> dict[Destination, Hashable]:
        """Decide what may be repeated on this lazy tick.

        Args:
            backlogs: The keys of each destination's unanswered announcements, in sending order.

        Returns:
            The destinations to which only the probe may be repeated, with the probe's key.
        """
        previous_probes = self._probes
        self._probes = {}
        unanswered = {}
        for destination, backlog in backlogs.items():
            probe = previous_probes.get(destination)
            if probe is not None and not probe.answered and probe.key in backlog:
                probe.repeated = True
                self._probes[destination] = probe
                unanswered[destination] = probe.key
            elif len(backlog) > _MAX_UNPACED_BACKLOG:
                key = backlog[-1]
                if probe is not None and probe.key == key:
                    key = backlog[-2]  # responses to the previous probe may still be in transit
                self._probes[destination] = _Probe(key)
        return unanswered

    def record_unsent(self, destination: Destination) -> None:
        """Record that this tick's announcements were discarded instead of being sent."""
        probe = self._probes.get(destination)
        if probe is not None and not probe.repeated:
            del self._probes[destination]  # no backlog is in transit, so there is nothing to await

    def record_response(self, destination: Destination, key: Hashable) -> None:
        """Record that a destination has requested an announced message, or doesn't need it."""
        probe = self._probes.get(destination)
        if probe is not None and probe.key == key:
            probe.answered = True
