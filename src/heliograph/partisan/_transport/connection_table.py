# SPDX-License-Identifier: Apache-2.0
"""The table of a node's connections.

A connection has one ID, `Link.number`, and two independent lifetimes:

*   It is in `links` while it has a socket, from `add` to `remove`.
*   It is in `live` while the protocol core tracks it. Code that removes it passes
    `Disconnected` or `DialFailed` to the core, unless the core has hung up or is stopping.

| State                                      | In `links` | In `live` |
| ------------------------------------------ | ---------- | --------- |
| Outgoing, and still being dialed           | no         | yes       |
| Incoming, and still authenticating         | yes        | no        |
| Open                                       | yes        | yes       |
| Hung up or refused, and flushing its data  | yes        | no        |

An effect may therefore name a connection that has no link, so every lookup in `links` allows for
that.
"""

from __future__ import annotations

from functools import partial

from heliograph.partisan._limits import Limits
from heliograph.partisan._transport.link import Link
from heliograph.partisan._transport.loops import Loop
from heliograph.partisan._transport.timers import Timers


class ConnectionTable:
    """Tracks a node's connections, and the pending steps of those that are closing.

    Hot paths read the attributes directly, but only this class changes them.

    Attributes:
        links: The connections that have a socket, by ID.
        live: The IDs of the connections that the protocol core tracks.
        opened: The number of connections that have been opened so far.
    """

    def __init__(self, loop: Loop, limits: Limits) -> None:
        self.links: dict[int, Link] = {}
        self.live: set[int] = set()
        self.opened: int = 0
        self._loop = loop
        self._limits = limits
        self._abort_timers: Timers[int] = Timers(loop)
        self._deferred_closes: list[tuple[Link, str]] = []

    def add(self, link: Link) -> None:
        """Register a link whose socket has opened."""
        self.links[link.number] = link
        self.opened += 1

    def remove(self, link: Link) -> None:
        """Remove a link whose socket has closed."""
        del self.links[link.number]
        self._abort_timers.cancel(link.number)

    def track(self, number: int) -> None:
        """Record that the protocol core tracks a connection."""
        self.live.add(number)

    def untrack(self, number: int) -> None:
        """Record that the protocol core no longer tracks a connection."""
        self.live.discard(number)

    def write(self, frame: bytes, *numbers: int) -> None:
        """Write a frame to those of the connections that have a link."""
        for number in numbers:
            link = self.links.get(number)
            if link is not None:
                link.write(frame)

    def is_connected_by(self, peer: str) -> bool:
        """Return whether the peer has an incoming connection, which may still deliver data."""
        return any(link.side == "server" and link.peer == peer for link in self.links.values())

    def is_congested(self, number: int) -> bool:
        """Return whether a connection has reached its limit of unsent data."""
        link = self.links.get(number)
        return link is not None and link.unsent >= self._limits.send_buffer

    # -- Closing -----------------------------------------------------------------------------------

    def has_closing_links(self) -> bool:
        """Return whether this node has closed a link whose socket is still open."""
        return any(link.close_reason is not None for link in self.links.values())

    def set_abort_timer(self, link: Link, reason: str) -> None:
        """Abort a link unless it closes within `Limits.shutdown_timeout`."""
        deadline = self._loop.now() + int(self._limits.shutdown_timeout * 1e9)
        self._abort_timers.set(link.number, deadline, partial(link.abort, reason))

    def cancel_abort_timers(self) -> None:
        """Cancel the timers that remain when the node has stopped."""
        self._abort_timers.cancel_all()

    def defer_close(self, link: Link, reason: str) -> None:
        """Keep a link open until `close_deferred` is called."""
        self._deferred_closes.append((link, reason))

    def close_deferred(self) -> None:
        """Start to close the links that were passed to `defer_close`."""
        for link, reason in self._deferred_closes:
            link.close(reason)
