# SPDX-License-Identifier: Apache-2.0
"""Node specs: the name, listen addresses and channels that a node advertises.

On the wire, a spec is a map, and two specs only denote the same member if they are identical
terms. Parsing therefore preserves everything, including omitted options and unknown keys.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Final

from heliograph._util.hosts import format_address
from heliograph._util.public_classes import set_module
from heliograph.erlang._terms import Atom, Term, exact

_NAME: Final = Atom("name")
_LISTEN_ADDRS: Final = Atom("listen_addrs")
_CHANNELS: Final = Atom("channels")
_IP: Final = Atom("ip")
_PORT: Final = Atom("port")
_PARALLELISM: Final = Atom("parallelism")
_MONOTONIC: Final = Atom("monotonic")
_COMPRESSION: Final = Atom("compression")


@set_module("heliograph.partisan.wire")
@dataclass(frozen=True, slots=True)
class ListenAddr:
    """An address on which a node listens.

    Raises:
        ValueError: The host is not an IP address, or the port is not between 1 and 65535.
    """

    host: str
    """An IP address, `127.0.0.1` or `::1`, in its shortest form."""
    port: int

    def __post_init__(self) -> None:
        object.__setattr__(self, "host", str(ip_address(self.host)))
        if not 1 <= self.port <= 65535:
            raise ValueError(f"port must be between 1 and 65535, got {self.port}")

    def __str__(self) -> str:
        return format_address(self.host, self.port)

    def term(self) -> Term:
        """Return the address in wire format: `#{ip => {127,0,0,1},port => 10200}`."""
        packed = ip_address(self.host).packed
        if len(packed) == 4:
            return {_IP: tuple(packed), _PORT: self.port}
        words = [int.from_bytes(packed[start : start + 2]) for start in range(0, 16, 2)]
        return {_IP: tuple(words), _PORT: self.port}

    @classmethod
    def parse(cls, term: Term) -> ListenAddr:
        """Parse an address from its wire format.

        Raises:
            ValueError: The term is not a valid address.
        """
        match term:
            case {"ip": tuple(numbers), "port": int(port), **more} if not more and port is not True:
                return cls(str(_parse_address(numbers)), port)
            case _:
                raise ValueError("a listen address must be a map with ip and port")


def _parse_address(numbers: tuple[Term, ...]) -> IPv4Address | IPv6Address:
    size = {4: 1, 8: 2}.get(len(numbers))
    if size is None:
        raise ValueError(f"an IP address must have 4 or 8 components, got {len(numbers)}")
    packed = b""
    for number in numbers:
        if type(number) is not int or not 0 <= number < 1 << 8 * size:
            raise ValueError(f"invalid IP address component: {number!r:.40}")
        packed += number.to_bytes(size)
    return ip_address(packed)


@set_module("heliograph.partisan.wire")
@dataclass(frozen=True, slots=True)
class ChannelSpec:
    """A channel as declared by its node. An option that was omitted is None.

    Raises:
        ValueError: Parallelism is below 1.
    """

    name: Atom
    parallelism: int | None = 1
    monotonic: bool | None = False
    compression: bool | int | None = False
    extra: tuple[tuple[Term, Term], ...] = ()
    """Unrecognized options."""

    def __post_init__(self) -> None:
        if self.parallelism is not None and self.parallelism < 1:
            raise ValueError(
                f"channel {self.name}: parallelism must be at least 1, got {self.parallelism}"
            )

    def term(self) -> Term:
        """Return the channel's options in wire format."""
        options: dict[Term, Term] = {}
        if self.compression is not None:
            options[_COMPRESSION] = self.compression
        if self.monotonic is not None:
            options[_MONOTONIC] = self.monotonic
        if self.parallelism is not None:
            options[_PARALLELISM] = self.parallelism
        return options | dict(self.extra)

    @classmethod
    def parse(cls, name: Term, options: Term) -> ChannelSpec:
        """Parse a channel from its name and its options in wire format.

        Raises:
            ValueError: The name or an option is invalid.
        """
        match name, options:
            case Atom(), dict():
                option_map = dict(options)
            case _:
                raise ValueError("a channel must be an atom with a map of options")
        parallelism = option_map.pop(_PARALLELISM, None)
        monotonic = option_map.pop(_MONOTONIC, None)
        compression = option_map.pop(_COMPRESSION, None)
        if type(parallelism) not in _PARALLELISM_TYPES or type(monotonic) not in _MONOTONIC_TYPES:
            raise ValueError(f"channel {name}: invalid value for parallelism or monotonic")
        if type(compression) not in _COMPRESSION_TYPES:
            raise ValueError(f"channel {name}: compression must be true, false or a level")
        return cls(name, parallelism, monotonic, compression, tuple(option_map.items()))


_PARALLELISM_TYPES: Final = frozenset({int, type(None)})
_MONOTONIC_TYPES: Final = frozenset({bool, type(None)})
_COMPRESSION_TYPES: Final = frozenset({bool, int, type(None)})


@set_module("heliograph.partisan.wire")
@dataclass(frozen=True, slots=True, eq=False)
class NodeSpec:
    """A node's description of itself.

    Two are equal if they are the same term in Erlang, where `true` is not 1.
    """

    name: Atom
    listen_addrs: tuple[ListenAddr, ...]
    channels: tuple[ChannelSpec, ...]
    """Sorted by name."""
    extra: tuple[tuple[Term, Term], ...] = ()
    """Unrecognized keys."""
    _exact: bytes = field(init=False, repr=False)

    def __post_init__(self) -> None:
        ordered = tuple(sorted(self.channels, key=_channel_name))
        object.__setattr__(self, "channels", ordered)
        object.__setattr__(self, "_exact", exact(self.term()))

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, NodeSpec):
            return NotImplemented
        return self._exact == other._exact

    def __hash__(self) -> int:
        return hash(self._exact)

    def channel(self, name: str) -> ChannelSpec | None:
        """Return the channel of that name, if the node declares it."""
        return next((channel for channel in self.channels if channel.name == name), None)

    def term(self) -> Term:
        """Return the spec in wire format."""
        channels: dict[Term, Term] = {channel.name: channel.term() for channel in self.channels}
        return {
            _CHANNELS: channels,
            _LISTEN_ADDRS: [address.term() for address in self.listen_addrs],
            _NAME: self.name,
            **dict(self.extra),
        }

    @classmethod
    def parse(cls, term: Term) -> NodeSpec:
        """Parse a spec from its wire format.

        Raises:
            ValueError: The term is not a valid node spec.
        """
        match term:
            case {
                "name": Atom(name),
                "listen_addrs": list(addresses),
                "channels": dict(channels),
                **extra,
            } if isinstance(term, dict):
                return cls(
                    name,
                    tuple([ListenAddr.parse(address) for address in addresses]),
                    tuple([ChannelSpec.parse(*channel) for channel in channels.items()]),
                    tuple(extra.items()),
                )
            case _:
                raise ValueError(
                    "a node's specification must be a map with name, addresses and channels"
                )


def _channel_name(channel: ChannelSpec) -> str:
    return channel.name
