# SPDX-License-Identifier: Apache-2.0
"""Queries about a node's peers and connections, and the snapshots that the public API returns."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from typing import Literal

from heliograph._util.public_classes import set_module
from heliograph.partisan._local.event_reporter import addresses
from heliograph.partisan._protocol.base_core import BaseCore
from heliograph.partisan._protocol.overlay_core import OverlayCore
from heliograph.partisan.overlay import Overlay
from heliograph.partisan.wire import Atom, NodeSpec
lazy from heliograph.partisan._transport.link import Link


@set_module("heliograph.partisan")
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


@set_module("heliograph.partisan")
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


class MembershipView:
    """Answers questions about a node's peers, so that callers needn't know the core's structure.

    Attributes:
        overlay: The partial-view overlay, or None in a full mesh.
    """

    def __init__(self, core: BaseCore) -> None:
        self._core = core
        self.overlay: Overlay | None = core.overlay if isinstance(core, OverlayCore) else None
        # These are bound instead of wrapped, because remote calls use them on their hot path.
        self.is_heliograph: Callable[[Atom], bool] = core.is_heliograph
        self.is_expected: Callable[[Atom], bool] = core.is_expected
        self.is_opening: Callable[[Atom], bool] = core.is_opening
        self.is_lost_by: Callable[[Atom], bool] = core.is_lost_by
        self.is_member: Callable[[Atom], bool] = core.is_member

    @property
    def own_spec(self) -> NodeSpec:
        """This node's name, advertised addresses and channels."""
        return self._core.spec

    def neighbors(self) -> Collection[Atom]:
        """Return the peers with which this node exchanges broadcasts."""
        return self._core.trees.plumtree.neighbors

    def permanent_peers(self) -> list[Atom]:
        """Return the peers to which this node should always be connected."""
        core = self._core
        if isinstance(core, OverlayCore):
            return core.permanent_peers()
        return [spec.name for spec in core.specs() if spec.name != core.name]

    def present_peers(self) -> set[Atom]:
        """Return the connected heliograph peers, and the peers that are about to connect."""
        core = self._core
        return {
            node
            for node, peer in core.peers.items()
            if peer.is_expected or (peer.connected and core.is_heliograph(node))
        }

    def is_connected(self, name: Atom) -> bool:
        """Return whether this node has an established connection to a peer."""
        peer = self._core.peers.get(name)
        return peer is not None and peer.connected

    def members(self) -> list[Member]:
        """Return the cluster members, including the node itself, sorted by name."""
        core = self._core
        members: dict[str, Member] = {}
        for spec in core.specs():
            peer = core.peers.get(spec.name)
            state: Literal["self", "up", "partial", "down"] = "down"
            if spec.name == core.name:
                state = "self"
            elif peer is not None and peer.connected:
                state = "up" if peer.is_fully_connected else "partial"
            downs = 0 if peer is None else peer.recent_downs(time.monotonic_ns())
            # A node that restarted at another address may have several entries. Use the latest.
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
