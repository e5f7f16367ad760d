# SPDX-License-Identifier: Apache-2.0
"""HyParView's history of nodes outside its views: disconnect IDs, failures and departures.

Each disconnect has an ID, `{Epoch, Number}`. A node that requests or claims to be a neighbor
echoes the last ID it received, so the receiver can recognize messages sent before the disconnect.
Heliograph also allocates an ID when it loses a node, although none is sent. Messages from before
the loss are then rejected no matter how late they arrive. If the node turns out to be alive, it
is sent the ID and can retry.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple, TypeVar

from heliograph.partisan.protocol.heliograph_marks import read_epoch
from heliograph.partisan.wire.messages import Disconnection

if TYPE_CHECKING:
    from heliograph.partisan.protocol.overlay.settings import HyParViewConfig
    from heliograph.partisan.wire import Atom

NEVER: Final = Disconnection(1, 0)
"""The ID that Erlang Partisan echoes if there has been no disconnect."""
LEAVING: Final = 1 << 40
"""The disconnect number that signals a leave. Erlang nodes just see a large number."""
_NONE: Final = Disconnection(0, 0)

_Value = TypeVar("_Value")


class _Departure(NamedTuple):
    epoch: int
    until: int


class Past:
    """A bounded record of disconnects, failures and departures.

    Args:
        config: Size limits and retention times.

    Attributes:
        denied: Recently failed nodes, and until when gossip about them is ignored.
        departed: Nodes that have left, with their epoch and the entry's expiry time.
    """

    __slots__ = (
        "_config",
        "_expected_ids",
        "_max_evicted_id",
        "_received",
        "_sent",
        "denied",
        "departed",
    )

    def __init__(self, config: HyParViewConfig) -> None:
        self.denied: dict[Atom, int] = {}
        self.departed: dict[Atom, _Departure] = {}
        self._config = config
        self._sent: dict[Atom, Disconnection] = {}
        self._expected_ids: dict[Atom, Disconnection] = {}
        self._received: dict[Atom, Disconnection] = {}
        self._max_evicted_id = _NONE  # the highest ID evicted from `_sent`

    # --- outgoing disconnects ---

    def part(self, name: Atom, epoch: int) -> Disconnection:
        """Allocate the next disconnect ID for `name`, which it must echo when it reconnects."""
        number = self._next_disconnect_id(name, epoch)
        self._record_sent(name, number)
        keep(self._expected_ids, name, number, self._config.disconnections)
        return number

    def remind(self, name: Atom, epoch: int) -> Disconnection:
        """Return the ID that a node must echo, allocating one if there is none."""
        number = self._expected_ids.get(name)
        if number is None:
            return self.part(name, epoch)
        self._record_sent(name, number)
        return number

    def knows(self, name: Atom, repeated: Disconnection) -> bool:
        """Return whether an echoed ID shows that the node knows of its latest disconnect."""
        return repeated >= self._expected_ids.get(name, NEVER)

    def _next_disconnect_id(self, name: Atom, epoch: int) -> Disconnection:
        last = self._sent.get(name, self._max_evicted_id)
        return Disconnection(epoch, last.number + 1 if last.epoch == epoch else 1)

    def _record_sent(self, name: Atom, number: Disconnection) -> None:
        limit = self._config.disconnections
        if name not in self._sent and len(self._sent) >= limit:
            self._max_evicted_id = max(self._max_evicted_id, self._sent.pop(next(iter(self._sent))))
        keep(self._sent, name, number, limit)

    # --- incoming disconnects ---

    def hear(self, name: Atom, number: Disconnection) -> bool:
        """Record a disconnect ID received from a node, and return whether it is new."""
        last = self.heard(name)
        # Epochs come from the clock, so a later incarnation can have a lower one.
        if number <= last and read_epoch(number.epoch) == read_epoch(last.epoch):
            return False
        if number.number < LEAVING:
            keep(self._received, name, number, self._config.disconnections)
        return True

    def heard(self, name: Atom) -> Disconnection:
        """Return the last disconnect ID received from a node."""
        return self._received.get(name, NEVER)

    # --- failures and departures ---

    def lose(self, name: Atom, epoch: int, now: int) -> None:
        """Record that a node is unreachable, which invalidates its earlier messages."""
        keep(
            self._expected_ids,
            name,
            self._next_disconnect_id(name, epoch),
            self._config.disconnections,
        )
        self.deny(name, now)

    def deny(self, name: Atom, now: int) -> None:
        """Ignore gossip about a node for `deny_for`."""
        keep(self.denied, name, now + self._config.deny_for, self._config.denied)

    def depart(self, name: Atom, of: int, epoch: int, now: int) -> None:
        """Record that a node left during its epoch `of`. `epoch` is this node's epoch."""
        keep(
            self._expected_ids,
            name,
            self._next_disconnect_id(name, epoch),
            self._config.disconnections,
        )
        until = now + self._config.departed_for
        keep(self.departed, name, _Departure(of, until), self._config.departed)

    def met(self, name: Atom) -> None:
        """Record that a node is alive."""
        self.denied.pop(name, None)

    def returned(self, name: Atom) -> None:
        """Clear the failure and departure records of a node that has reconnected."""
        self.denied.pop(name, None)
        self.departed.pop(name, None)

    def joined(self, name: Atom) -> None:
        """Clear all restrictions on a node that has joined, including the ID it had to echo."""
        self.returned(name)
        self._expected_ids.pop(name, None)

    def avoids(self, name: Atom, now: int, epoch: int = 0) -> bool:
        """Return whether to ignore gossip about a node, optionally about a specific epoch of it."""
        until = self.denied.get(name)
        if until is not None:
            if now < until:
                return True
            del self.denied[name]
        departure = self.departed.get(name)
        if departure is None:
            return False
        if now < departure.until and epoch <= departure.epoch:
            return True
        del self.departed[name]
        return False


def keep(remembered: dict[Atom, _Value], name: Atom, kept: _Value, limit: int) -> None:
    """Insert an item as the newest, evicting the oldest one beyond `limit`."""
    remembered.pop(name, None)
    remembered[name] = kept
    if len(remembered) > limit:
        del remembered[next(iter(remembered))]
