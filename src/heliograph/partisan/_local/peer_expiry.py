# SPDX-License-Identifier: Apache-2.0
"""Expire the series of former peers, which would otherwise use up the cardinality limit."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from heliograph.partisan import events

RETENTION_NS: Final = 300_000_000_000
"""How long a former peer's series last, so that their final values are exported or scraped."""
_MAX_FORMER_PEERS: Final = 100
"""Beyond this number, the oldest expire early, because each has several series in one metric."""


class PeerExpiry:
    """Emits `partisan.peer.expired` for each name that hasn't been seen for `RETENTION_NS`.

    Only former peers can expire early. Other names, such as the roots of broadcast trees, may be
    alive although a slow poller hasn't reported them lately.
    """

    def __init__(self, node: str) -> None:
        self._node = node
        self._noted: set[str] = set()
        self._last_seen: dict[str, int] = {}
        self._peers: set[str] = set()  # the names that are or were members or neighbors

    def note_peer(self, name: str) -> None:
        """Record that a member or neighbor has series. Only the node's thread may call this."""
        self._peers.add(str(name))
        self.note(name)

    def note(self, name: object) -> None:
        """Record that a name may have a series. Any thread may call this."""
        if name:  # expiring an empty name would remove the series that have no peer
            self._noted.add(str(name))

    def expire(self, current_peers: Iterable[str], now: int) -> None:
        """Count the current and the noted peers as seen, and expire those that are overdue."""
        for name in current_peers:
            self._last_seen[name] = now
        while self._noted:
            self._last_seen[self._noted.pop()] = now
        former_peers = [name for name in self._peers if self._last_seen[name] < now]
        former_peers.sort(key=lambda name: (self._last_seen[name], name))
        surplus = set(former_peers[:-_MAX_FORMER_PEERS])
        for name, last_seen in self._last_seen.copy().items():
            if now - last_seen >= RETENTION_NS or name in surplus:
                del self._last_seen[name]
                self._peers.discard(name)
                events.PEER_EXPIRED.execute(
                    {"count": 1}, {"node": self._node, "peer": name, "name": name, "root": name}
                )
