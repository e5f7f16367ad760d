# SPDX-License-Identifier: Apache-2.0
"""Addresses as people write them, and as the protocol needs them."""

from __future__ import annotations

from ipaddress import ip_address
from typing import Final

from heliograph._util.hosts import is_host
from heliograph._util.name_lookup import addresses
from heliograph.partisan.wire import ListenAddr

NEEDS_ZONE: Final = (
    "a link-local IPv6 address needs a zone, as in fe80::1%eth0, which means something else on "
    "each machine; use another address of the host"
)


def parse_address(text: object, *, lowest: int = 0) -> tuple[str, int]:
    """Read `host:port` or `[host]:port`.

    Raises:
        ValueError: It is neither, or the port is out of range.
    """
    host, colon, port = text.rpartition(":") if isinstance(text, str) else ("", "", "")
    host = host.removeprefix("[").removesuffix("]") if host.startswith("[") else host
    if not (colon and is_host(host) and port.isdecimal() and lowest <= int(port) <= 65535):
        raise ValueError(
            f"address {text!r} is not of the form host:port with a port from {lowest} to 65535"
        )
    return host, int(port)


async def resolve(text: str) -> tuple[ListenAddr, ...]:
    """Return the addresses that `host:port` stands for.

    Raises:
        ValueError: It is not of this form.
        OSError: The host is unknown, or only has addresses that no other machine can use.
    """
    host, port = parse_address(text, lowest=1)
    found = await addresses(host, port)
    usable = [at[0] for *_, at in found if not needs_zone(at[0])]
    if not usable:
        raise OSError(NEEDS_ZONE)
    return tuple(dict.fromkeys(ListenAddr(at, port) for at in usable))


def needs_zone(address: str) -> bool:
    """Return whether an IP address is of use only with a zone, so that nodes can't pass it on."""
    found = ip_address(address)
    return found.version == 6 and found.is_link_local


def check_node_name(name: object) -> str:
    """Return a node's name.

    Raises:
        ValueError: It is not of the form `name@host`, or longer than an atom can be.
    """
    if isinstance(name, str) and len(name) <= 255 and name.isprintable():
        before, _, after = name.partition("@")
        if before and after:
            return name
    raise ValueError(f"node name {name!r} is not of the form name@host with at most 255 characters")


def is_wildcard(address: str) -> bool:
    """Return whether an IP address stands for all of a machine, as `0.0.0.0` and `::` do."""
    return ip_address(address).is_unspecified
