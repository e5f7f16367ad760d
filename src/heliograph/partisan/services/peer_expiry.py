# SPDX-License-Identifier: Apache-2.0
"""Expire the series of former peers, which would otherwise use up the cardinality limit."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from heliograph.partisan import events

if TYPE_CHECKING:
    from heliograph.partisan.services.runtime import Runtime

_RETENTION_NS: Final = 300_000_000_000
"""How long a former peer's series last, so that their final values are exported or scraped."""


class PeerExpiry:
    """Emits `partisan.peer.expired` for each name that is no longer a member or in any event."""

    def __init__(self, mentioned_peers: set[str]) -> None:
        """Take the set to which the node adds the names in its events, from any thread."""
        self.mentioned_peers = mentioned_peers
        self._last_seen: dict[str, int] = {}

    def check(self, runtime: Runtime) -> None:
        """Note the current peers, and expire those that have been gone for long enough."""
        now = runtime.scheduler.now()
        membership = runtime.membership
        members = [member.name for member in membership.members()]
        for name in (*members, *membership.permanent_peers()):
            self._last_seen[str(name)] = now
        while self.mentioned_peers:
            # An empty name would select the series that have no peer.
            if name := self.mentioned_peers.pop():
                self._last_seen[name] = now
        node = str(runtime.setup.name)
        for name, last_seen in self._last_seen.copy().items():
            if now - last_seen >= _RETENTION_NS:
                del self._last_seen[name]
                events.PEER_EXPIRED.execute(
                    {"count": 1}, {"node": node, "peer": name, "name": name, "root": name}
                )
