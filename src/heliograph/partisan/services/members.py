# SPDX-License-Identifier: Apache-2.0
"""Snapshots of a node's membership and connections, as returned by the public API."""

from __future__ import annotations

import time
from collections.abc import Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Literal

from heliograph.partisan.local.event_reporter import addresses
from heliograph.partisan.protocol.base_core import BaseCore

if TYPE_CHECKING:
    from heliograph.partisan.transport.link import Link


@dataclass(frozen=True, slots=True)
class Member:
    """A cluster member, as seen by this node.

    Attributes:
        name: The node name.
        listen_addrs: Its listen addresses, as `host:port` strings.
        state: `"self"` for this node. For a peer, `"up"` if all connections are established,
            `"partial"` if some are, and `"down"` if none are.
        downs: The flap count: how often the peer disconnected unexpectedly within
            `ProtocolConfig.flap_window`.
    """

    name: str
    listen_addrs: tuple[str, ...]
    state: Literal["self", "up", "partial", "down"]
    downs: int = 0


@dataclass(frozen=True, slots=True)
class Connection:
    """One open connection.

    Attributes:
        socket: The connection ID, as reported in events.
        peer: The peer's name, or None before the handshake.
        channel: The channel name, or None before the handshake.
        side: `"client"` for an outgoing connection, `"server"` for an incoming one.
        peer_addr: The remote address.
    """

    socket: int
    peer: str | None
    channel: str | None
    side: Literal["client", "server"]
    peer_addr: str


def members_of(core: BaseCore) -> list[Member]:
    """Return the cluster members, including the node itself, sorted by name."""
    members: dict[str, Member] = {}
    for spec in core.specs():
        peer = core.peers.get(spec.name)
        state: Literal["self", "up", "partial", "down"] = "down"
        if spec.name == core.name:
            state = "self"
        elif peer is not None and peer.connected:
            state = "up" if peer.is_fully_connected else "partial"
        downs = 0 if peer is None else peer.recent_downs(time.monotonic_ns())
        # A node that restarted at another address may have several entries, so use its latest spec.
        latest = spec
        if state == "self":
            latest = core.spec
        elif peer is not None:
            latest = peer.spec
        members[str(spec.name)] = Member(str(spec.name), tuple(addresses(latest)), state, downs)
    return [members[name] for name in sorted(members)]


def connections_of(links: Mapping[int, Link]) -> list[Connection]:
    """Return a node's connections, oldest first."""
    return [
        Connection(link.number, link.peer, link.channel, link.side, link.peer_addr)
        for _, link in sorted(links.items())
    ]
