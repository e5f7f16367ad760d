# SPDX-License-Identifier: Apache-2.0
"""Parsing, validation and DNS resolution of addresses and node names."""

from __future__ import annotations

from contextlib import suppress
from ipaddress import ip_address
from typing import Final

from heliograph._util.hosts import is_host, split_address
from heliograph._util.name_lookup import addresses
from heliograph.partisan.wire import ListenAddr

NEEDS_ZONE: Final = (
    "a link-local IPv6 address needs a zone ID, as in fe80::1%eth0, which is only valid on one "
    "machine; use another address of the host"
)


def parse_address(text: object, *, min_port: int = 0) -> tuple[str, int]:
    """Parse `host:port` or `[host]:port`, where the port is at least `min_port`.

    Raises:
        ValueError: The address is malformed, or the port is out of range.
    """
    if isinstance(text, str):
        with suppress(ValueError):
            host, port = split_address(text)
            if is_host(host) and min_port <= port <= 65535:
                return host, port
    raise ValueError(
        f"invalid address {text!r}: expected host:port with a port from {min_port} to 65535"
    )


async def resolve(text: str) -> tuple[ListenAddr, ...]:
    """Resolve `host:port` to IP addresses.

    Raises:
        ValueError: The address is malformed.
        OSError: The host is unknown, or only has link-local IPv6 addresses.
    """
    host, port = parse_address(text, min_port=1)
    results = await addresses(host, port)
    usable = [sockaddr[0] for *_, sockaddr in results if not needs_zone(sockaddr[0])]
    if not usable:
        raise OSError(NEEDS_ZONE)
    return tuple(dict.fromkeys(ListenAddr(ip, port) for ip in usable))


def needs_zone(address: str) -> bool:
    """Return whether an IP address requires a zone ID, so that it can't be shared with peers."""
    parsed = ip_address(address)
    return parsed.version == 6 and parsed.is_link_local


def check_node_name(name: object) -> str:
    """Validate and return a node name.

    Raises:
        ValueError: The name is not of the form `name@host`, or is too long for an atom.
    """
    if isinstance(name, str) and len(name) <= 255 and name.isprintable():
        local_name, _, host = name.partition("@")
        if local_name and host:
            return name
    raise ValueError(f"invalid node name {name!r}: expected name@host, at most 255 characters")


def is_wildcard(address: str) -> bool:
    """Return whether an IP address is a wildcard, `0.0.0.0` or `::`."""
    return ip_address(address).is_unspecified
