# SPDX-License-Identifier: Apache-2.0
"""HyParView's history of nodes outside its views: disconnect IDs, failures and departures.

Each disconnect has an ID, `{Epoch, Number}`. A node that requests or claims to be a neighbor
echoes the last ID it received, so the receiver can recognize messages sent before the disconnect.
Heliograph also allocates an ID when it loses a node, although none is sent. Messages from before
the loss are then rejected no matter how late they arrive. If the node turns out to be alive, it
is sent the ID and can retry.

| table           | holds, for each node                  | cleared when the node                 |
| --------------- | ------------------------------------- | ------------------------------------- |
| `_sent_ids`     | the last ID sent to it                |                                       |
| `_expected_ids` | the lowest ID that it may echo        | joins                                 |
| `_received_ids` | the ID that this node echoes to it    |                                       |
| `denied`        | until when it counts as failed        | is seen alive, reconnects or joins    |
| `departed`      | the epoch it left in, and an expiry   | reconnects, joins or has a new epoch  |

Every table is bounded and evicts its oldest entry. Within an epoch, each new ID for a node is
higher than those already sent to it, even after an eviction, because numbering then continues
from the highest evicted ID.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from heliograph.partisan._protocol.heliograph_marks import read_epoch
from heliograph.partisan.wire import Atom
from heliograph.partisan.wire._messages import Disconnection
lazy from heliograph.partisan._protocol.overlay.settings import HyParViewConfig

NEVER: Final = Disconnection(1, 0)
"""The ID that Erlang Partisan echoes if there has been no disconnect."""
LEAVING: Final = 1 << 40
"""The disconnect number that signals a leave. Erlang nodes just see a large number."""
_LOWEST_ID: Final = Disconnection(0, 0)


class _Departure(NamedTuple):
    epoch: int
    until: int


class NodeHistory:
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
        "_received_ids",
        "_sent_ids",
        "denied",
        "departed",
    )

    def __init__(self, config: HyParViewConfig) -> None:
        self.denied: dict[Atom, int] = {}
        self.departed: dict[Atom, _Departure] = {}
        self._config = config
        self._sent_ids: dict[Atom, Disconnection] = {}
        self._expected_ids: dict[Atom, Disconnection] = {}
        self._received_ids: dict[Atom, Disconnection] = {}
        self._max_evicted_id = _LOWEST_ID  # the highest ID evicted from `_sent_ids`

    # --- outgoing disconnects ---

    def allocate_disconnect_id(self, name: Atom, epoch: int) -> Disconnection:
        """Allocate the next disconnect ID for `name`, which it must echo when it reconnects."""
        disconnect_id = self._next_disconnect_id(name, epoch)
        self._record_sent(name, disconnect_id)
        insert_bounded(self._expected_ids, name, disconnect_id, self._config.max_disconnect_ids)
        return disconnect_id

    def repeat_disconnect_id(self, name: Atom, epoch: int) -> Disconnection:
        """Return the ID that a node must echo, allocating one if there is none."""
        disconnect_id = self._expected_ids.get(name)
        if disconnect_id is None:
            return self.allocate_disconnect_id(name, epoch)
        self._record_sent(name, disconnect_id)
        return disconnect_id

    def is_current_id(self, name: Atom, echoed_id: Disconnection) -> bool:
        """Return whether an echoed ID shows that the node knows of its latest disconnect."""
        return echoed_id >= self._expected_ids.get(name, NEVER)

    def _next_disconnect_id(self, name: Atom, epoch: int) -> Disconnection:
        last = self._sent_ids.get(name, self._max_evicted_id)
        return Disconnection(epoch, last.number + 1 if last.epoch == epoch else 1)

    def _record_sent(self, name: Atom, disconnect_id: Disconnection) -> None:
        limit = self._config.max_disconnect_ids
        if name not in self._sent_ids and len(self._sent_ids) >= limit:
            oldest_id = self._sent_ids.pop(next(iter(self._sent_ids)))
            self._max_evicted_id = max(self._max_evicted_id, oldest_id)
        insert_bounded(self._sent_ids, name, disconnect_id, limit)

    # --- incoming disconnects ---

    def record_received_id(self, name: Atom, disconnect_id: Disconnection) -> bool:
        """Record a disconnect ID received from a node, and return whether it is new."""
        last = self.last_received_id(name)
        # Epochs come from the clock, so a later incarnation can have a lower one.
        is_same_incarnation = read_epoch(disconnect_id.epoch) == read_epoch(last.epoch)
        if is_same_incarnation and disconnect_id <= last:
            return False
        if disconnect_id.number < LEAVING:
            insert_bounded(self._received_ids, name, disconnect_id, self._config.max_disconnect_ids)
        return True

    def last_received_id(self, name: Atom) -> Disconnection:
        """Return the last disconnect ID received from a node."""
        return self._received_ids.get(name, NEVER)

    # --- failures and departures ---

    def record_failure(self, name: Atom, epoch: int, now: int) -> None:
        """Record that a node is unreachable, which invalidates its earlier messages."""
        insert_bounded(
            self._expected_ids,
            name,
            self._next_disconnect_id(name, epoch),
            self._config.max_disconnect_ids,
        )
        self.deny(name, now)

    def deny(self, name: Atom, now: int) -> None:
        """Ignore gossip about a node for `failed_quarantine`."""
        insert_bounded(
            self.denied, name, now + self._config.failed_quarantine, self._config.max_failed_peers
        )

    def record_departure(self, name: Atom, peer_epoch: int, epoch: int, now: int) -> None:
        """Record that a node left during `peer_epoch`. `epoch` is this node's epoch."""
        insert_bounded(
            self._expected_ids,
            name,
            self._next_disconnect_id(name, epoch),
            self._config.max_disconnect_ids,
        )
        until = now + self._config.departed_quarantine
        insert_bounded(
            self.departed, name, _Departure(peer_epoch, until), self._config.max_departed_peers
        )

    def record_alive(self, name: Atom) -> None:
        """Record that a node is alive."""
        self.denied.pop(name, None)

    def record_reconnect(self, name: Atom) -> None:
        """Clear the failure and departure records of a node that has reconnected."""
        self.denied.pop(name, None)
        self.departed.pop(name, None)

    def record_join(self, name: Atom) -> None:
        """Clear all restrictions on a node that has joined, including the ID it had to echo."""
        self.record_reconnect(name)
        self._expected_ids.pop(name, None)

    def should_ignore(self, name: Atom, now: int, epoch: int = 0) -> bool:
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


def insert_bounded[Value](table: dict[Atom, Value], name: Atom, value: Value, limit: int) -> None:
    """Insert an item as the newest, evicting the oldest one beyond `limit`."""
    table.pop(name, None)
    table[name] = value
    if len(table) > limit:
        del table[next(iter(table))]
