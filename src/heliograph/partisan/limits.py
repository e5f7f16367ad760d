# SPDX-License-Identifier: Apache-2.0
"""Bounds of a node: which peers may connect, and how much they may send."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from math import inf, isnan
from numbers import Real
from typing import Any, TypeAlias

from heliograph.partisan.addresses import check_node_name

Network: TypeAlias = IPv4Network | IPv6Network


def as_tuple(value: object) -> tuple[Any, ...]:
    """Convert a collection or a single item to a tuple. Strings and networks are single items."""
    if isinstance(value, str | bytes | Network) or not isinstance(value, Iterable):
        return (value,)
    return tuple(value)


def _parse_network(value: object) -> Network:
    if not isinstance(value, str | Network):
        raise TypeError(f"invalid network {value!r}: expected a network such as '10.0.0.0/8'")
    return ip_network(value)


def check_seconds(name: str, value: object) -> float:
    """Return how many seconds a call may take; None stands for as long as it takes.

    Raises:
        ValueError: It is no number.
    """
    if value is None:
        return inf
    if isinstance(value, (float, Real)) and not isnan(value):  # `Real` alone is slow
        return float(value)
    raise ValueError(f"{name} is {value!r}; it must be a number of seconds, or None for no limit")


@dataclass(frozen=True, slots=True)
class Admission:
    """Which peers may connect. By default all that reach the listener, as with the original.

    Attributes:
        peers: Names of the nodes that may connect and be connected to; None for all.
        networks: Networks that peers may connect from; None for all.
    """

    peers: frozenset[str] | None = None
    networks: tuple[Network, ...] | None = None

    def __post_init__(self) -> None:
        if self.peers is not None:
            object.__setattr__(self, "peers", frozenset(map(check_node_name, as_tuple(self.peers))))
        if self.networks is not None:
            networks = tuple(map(_parse_network, as_tuple(self.networks)))
            object.__setattr__(self, "networks", networks)

    def admits_peer(self, name: str) -> bool:
        """Return whether a node of this name may take part."""
        return self.peers is None or name in self.peers

    def admits_address(self, host: str) -> bool:
        """Return whether a peer may connect from this address."""
        if self.networks is None:
            return True
        address = ip_address(host.partition("%")[0])
        mapped = getattr(address, "ipv4_mapped", None)
        return any((mapped or address) in network for network in self.networks)


@dataclass(frozen=True, slots=True)
class Limits:
    """Bounds of everything that could grow; the original has no such bounds.

    Attributes:
        frame: Bytes a frame may have, here and at all others: what is larger is not sent.
        connections: Connections accepted at a time, all peers together.
        connections_per_address: Connections accepted at a time from one address.
        handshake: Seconds to wait for the peer's hello, on incoming and outgoing connections. After
            failed attempts to reach a peer, up to four times as long.
        unsent: Bytes that wait in one connection before senders wait.
        inbox: Messages an inbox holds, unless `Node.register` says otherwise.
        events: Membership events that wait in one stream; older ones are dropped, and counted.
        closing: Seconds that the end of the node's block may take: peers read and acknowledge what
            was sent to them.
        leaving: Seconds that `Node.leave` and `Node.flush` wait for acknowledgements, unless
            they get a `timeout`.
        calls: Functions that run for other nodes at a time. Further calls are answered with
            `{badrpc, system_limit}`.
    """

    frame: int = 64 * 1024 * 1024
    connections: int = 4096
    connections_per_address: int = 1024
    handshake: float = 5.0
    unsent: int = 256 * 1024
    inbox: int = 10_000
    events: int = 1000
    closing: float = 5.0
    leaving: float = 30.0
    calls: int = 1024

    def __post_init__(self) -> None:
        for name in self.__slots__:
            value = getattr(self, name)
            if not value > 0:
                raise ValueError(f"limit {name} is {value}; it must be above 0")
