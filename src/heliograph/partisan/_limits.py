# SPDX-License-Identifier: Apache-2.0
"""A node's peer allowlist and resource limits, and validation helpers for arguments."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import timedelta
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from math import inf, isnan
from numbers import Real
from typing import Any, TypeAlias

from heliograph._util.public_classes import set_module
from heliograph.partisan._addresses import check_node_name

Network: TypeAlias = IPv4Network | IPv6Network
type Seconds = float | Any  # see `Nanoseconds` for the purpose of `Any`
"""A duration that is passed as a `timedelta` or in seconds, and stored in seconds."""


def as_tuple(value: object) -> tuple[Any, ...]:
    """Convert a collection or a single item to a tuple. Strings and networks are single items."""
    if isinstance(value, str | bytes | Network) or not isinstance(value, Iterable):
        return (value,)
    return tuple(value)


def _parse_network(value: object) -> Network:
    if not isinstance(value, str | Network):
        raise TypeError(f"invalid network {value!r}: expected a network such as '10.0.0.0/8'")
    return ip_network(value)


def store_as_seconds(settings: object, *names: str) -> None:
    """Convert those of a frozen dataclass's named fields that hold a `timedelta`."""
    for name in names:
        if isinstance(value := getattr(settings, name), timedelta):
            object.__setattr__(settings, name, value.total_seconds())


def check_seconds(name: str, value: object) -> float:
    """Validate a timeout in seconds, and convert None to infinity.

    Raises:
        ValueError: The value is not a number, or is NaN.
    """
    if value is None:
        return inf
    if isinstance(value, (float, Real)) and not isnan(value):  # `Real` alone is slow
        return float(value)
    raise ValueError(
        f"{name} is {value!r}; it must be a number of seconds, or math.inf for no limit"
    )


@set_module("heliograph.partisan")
@dataclass(frozen=True, slots=True)
class Admission:
    """An allowlist of peers. By default, as in Erlang's Partisan, any peer may connect.

    Peers state their own names, so `peers` only authenticates them in combination with
    `Tls(bind_names=True)`. Both arguments also accept a single item.

    Attributes:
        peers: Names of the nodes allowed on incoming and outgoing connections, or None for all.
        networks: Networks from which peers may connect, or None for all. Strings in CIDR notation
            are converted to `ipaddress` networks. This filters addresses, so it admits everything
            behind a listed proxy, NAT or pod network. Include this host, or its other nodes and
            tools are rejected.

    Raises:
        ValueError: A node name or a network is invalid.
        TypeError: A network is neither a string nor an `ipaddress` network.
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
        """Return whether the node name is allowed."""
        return self.peers is None or name in self.peers

    def admits_address(self, host: str) -> bool:
        """Return whether connections from this IP address are allowed."""
        if self.networks is None:
            return True
        address = ip_address(host.partition("%")[0])
        mapped = getattr(address, "ipv4_mapped", None)
        return any((mapped or address) in network for network in self.networks)


@set_module("heliograph.partisan")
@dataclass(frozen=True, slots=True)
class Limits:
    """Resource limits and timeouts of a node. Erlang's Partisan 5 has no such limits.

    Each timeout is passed as a `timedelta` or in seconds, and stored in seconds.

    Attributes:
        frame: Maximum frame size in bytes. It also applies to sending, so use the same value on
            all nodes.
        connections: Maximum number of concurrent incoming connections.
        connections_per_address: Maximum number of concurrent connections from one IP address.
        handshake: Seconds to wait for the peer's hello, on incoming and outgoing connections. After
            failed attempts to reach a peer, the timeout grows to at most four times this value.
        send_buffer: Send buffer size per connection, in bytes. Senders wait while it is full.
        inbox: Default capacity of an inbox, in messages.
        events: Capacity of each `Node.changes` stream, which raises `ChangesDroppedError` after an
            overflow. A blocking node queues as many callbacks, and beyond that only each callback's
            latest call for each peer.
        shutdown_timeout: Seconds that `Node.leave` and the node's exit wait for running calls and
            requests to finish, for the application to read its inboxes, and for peers to read and
            acknowledge pending messages.
        flush_timeout: Default number of seconds that `Node.flush` and `Node.leave` wait for
            acknowledgments. A node that is leaving only waits that long while peers make progress.
        calls: Maximum number of remote calls served concurrently. Further calls are rejected with
            `{badrpc, system_limit}`.
        inbox_bytes: The encoded size of unread `ack=True` messages at which an inbox is full, or
            `math.inf` for no limit. It doesn't apply to an inbox that has an explicit `capacity`
            or drops messages.
    """

    frame: int = 64 * 1024 * 1024
    connections: int = 4096
    connections_per_address: int = 1024
    handshake: Seconds = 5.0
    send_buffer: int = 256 * 1024
    inbox: int = 10_000
    events: int = 1000
    shutdown_timeout: Seconds = 5.0
    flush_timeout: Seconds = 30.0
    calls: int = 1024
    inbox_bytes: float = 200_000_000

    def __post_init__(self) -> None:
        store_as_seconds(self, "handshake", "shutdown_timeout", "flush_timeout")
        for name in self.__slots__:
            value = getattr(self, name)
            if not value > 0:
                raise ValueError(f"limit {name} is {value}; it must be positive")
            if value == inf and name in {"handshake", "shutdown_timeout"}:
                raise ValueError(f"limit {name} is inf; it must be a finite number of seconds")
