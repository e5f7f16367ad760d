# SPDX-License-Identifier: Apache-2.0
"""Channels: named groups of parallel connections to each peer."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from heliograph._util.public_classes import set_module
from heliograph.partisan.wire._names import name_to_atom

DEFAULT_CHANNEL: Final = "undefined"
"""The wire name of the channel that is used when a message specifies none."""
MEMBERSHIP_CHANNEL: Final = "partisan_membership"
"""The channel for membership and other control messages."""

# Limits the connections that one channel opens to each peer. Erlang's Partisan has no limit.
_MAX_PARALLELISM: Final = 64
# The wire format encodes the length of an atom in one byte.
_MAX_NAME_BYTES: Final = 255


@set_module("heliograph.partisan")
@dataclass(frozen=True, slots=True)
class Channel:
    """A named group of connections to each peer, which avoids head-of-line blocking by others.

    Attributes:
        name: The channel name.
        parallelism: Number of connections to each peer, from 1 to 64. Messages with the same
            partition key use the same connection and stay in order. Others are sent round-robin.
        monotonic: Whether only the latest message matters. If so, a message without `ack` replaces
            an unsent one to the same inbox on the same connection, even if the peer is idle.
        compression: Whether to compress messages, or a zlib level from 1 to 9.

    Raises:
        ValueError: A number is out of range, or the name is empty, too long, `true` or `false`.
    """

    name: str
    parallelism: int = 1
    monotonic: bool = False
    compression: bool | int = False

    def __post_init__(self) -> None:
        if not 0 < len(self.name.encode()) <= _MAX_NAME_BYTES:
            raise ValueError(
                f"channel name {self.name!r} must be 1 to {_MAX_NAME_BYTES} bytes of UTF-8"
            )
        if self.parallelism not in range(1, _MAX_PARALLELISM + 1):
            raise ValueError(
                f"channel {self.name!r}: parallelism is {self.parallelism!r}; "
                f"it must be 1 to {_MAX_PARALLELISM}"
            )
        if not isinstance(self.compression, bool) and self.compression not in range(1, 10):
            raise ValueError(
                f"channel {self.name!r}: compression is {self.compression!r}; "
                "it must be True, False, or a level from 1 to 9"
            )
        object.__setattr__(self, "name", str(name_to_atom(self.name)))
        # Peers reject a node whose options have other types, such as `monotonic=1`.
        object.__setattr__(self, "parallelism", int(self.parallelism))
        object.__setattr__(self, "monotonic", bool(self.monotonic))
        if not isinstance(self.compression, bool):
            object.__setattr__(self, "compression", int(self.compression))

    @classmethod
    def parse(cls, text: str) -> Channel:
        """Parse the command-line syntax `NAME[:PARALLELISM][:monotonic][:compressed]`.

        Raises:
            ValueError: The string is not a valid channel specification.
        """
        name, *options = text.split(":")
        parallelism, monotonic, compression = 1, False, False
        for option in options:
            if option.isdecimal():
                parallelism = int(option)
            elif option == "monotonic":
                monotonic = True
            elif option == "compressed":
                compression = True
            else:
                raise ValueError(
                    f"channel {text!r}: invalid option {option!r}: expected a number, "
                    "'monotonic' or 'compressed'"
                )
        return cls(name, parallelism, monotonic, compression)

    @property
    def config(self) -> dict[str, bool | int]:
        """The channel's options, as reported by `partisan.channel.configured`."""
        return {
            "parallelism": self.parallelism,
            "monotonic": self.monotonic,
            "compression": self.compression,
        }


# As in Erlang's Partisan, every node has these channels.
_BUILTIN_CHANNELS: Final = (
    Channel(DEFAULT_CHANNEL),
    Channel(MEMBERSHIP_CHANNEL, compression=True),
)


def check_channels(channels: tuple[Channel, ...]) -> tuple[Channel, ...]:
    """Validate the channels, add the built-in ones, and sort them by name.

    Raises:
        ValueError: Two channels have the same name.
        TypeError: An item is not a `Channel`.
    """
    by_name: dict[str, Channel] = {}
    for channel in channels:
        if not isinstance(channel, Channel):
            raise TypeError(
                f"invalid channel {channel!r}: expected a Channel, e.g. Channel('data')"
            )
        if channel.name in by_name:
            raise ValueError(f"duplicate channel {channel.name!r}: channel names must be unique")
        by_name[channel.name] = channel
    for channel in _BUILTIN_CHANNELS:
        by_name.setdefault(channel.name, channel)
    return tuple(sorted(by_name.values(), key=lambda channel: channel.name))
