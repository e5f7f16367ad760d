# SPDX-License-Identifier: Apache-2.0
"""Selection of the addresses that a node advertises to its peers."""

from __future__ import annotations

import logging
import socket
import struct
import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from typing import Final

import anyio

from heliograph._util.name_lookup import addresses
from heliograph.erlang.errors import reason_of
from heliograph.partisan._addresses import NEEDS_ZONE, is_wildcard, needs_zone, resolve
from heliograph.partisan.errors import ListenError
from heliograph.partisan.wire import ListenAddr

_LOOPBACK: Final = {4: "127.0.0.1", 6: "::1"}
_LOOKUP_TIMEOUT_S: Final = 2.0
_SIOCGIFADDR: Final = 0x8915  # the Linux ioctl that returns an interface's IPv4 address
_log: Final = logging.getLogger("heliograph.partisan")


async def advertised_addresses(
    name: str, advertise: Sequence[str], listening: list[ListenAddr]
) -> list[ListenAddr]:
    """Return the addresses that peers should connect to.

    Args:
        name: The node name.
        advertise: Explicitly configured `host:port` addresses, if any.
        listening: The bound addresses. Wildcards (`0.0.0.0` and `::`) are replaced, because a peer
            would interpret them as its own machine.

    Raises:
        ListenError: A host in `advertise` is unknown, or there is no address that peers can use.
    """
    advertised = listening
    if advertise:
        advertised = [
            address for text in advertise for address in await _resolve_advertised(name, text)
        ]
        families = {":" in address.host for address in listening}
        advertised = [
            address for address in advertised if (":" in address.host) in families
        ] or advertised
    elif all(needs_zone(address.host) for address in listening):
        raise ListenError(f"{name} cannot listen only on {listening[0]}: {NEEDS_ZONE}")
    usable = [
        ListenAddr(await _pick_host_address(name, address), address.port)
        if is_wildcard(address.host)
        else address
        for address in advertised
        if not needs_zone(address.host)
    ]
    return list(dict.fromkeys(usable))


async def _resolve_advertised(name: str, text: str) -> tuple[ListenAddr, ...]:
    try:
        return await resolve(text)
    except OSError as error:
        raise ListenError(
            f"{name} cannot advertise {text}: {reason_of(error)}; specify a host name or address "
            "that other nodes can reach"
        ) from error


async def _pick_host_address(name: str, listening: ListenAddr) -> str:
    """Return the address of this machine that peers are most likely to reach.

    Only one address is chosen, because Erlang nodes connect to every advertised address.
    """
    version = ip_address(listening.host).version
    family = socket.AF_INET if version == 4 else socket.AF_INET6
    for host in (name.partition("@")[2], socket.gethostname()):
        with anyio.move_on_after(_LOOKUP_TIMEOUT_S), suppress(OSError, UnicodeError):
            for *_, sockaddr in await addresses(host, None, family=family):
                if _is_external(sockaddr[0]) and _is_local_address(sockaddr[0], family):
                    return str(sockaddr[0])
    for address in _interface_addresses(version):
        if _is_external(address):
            return address
    _log.warning(
        "%s listens on %s, but no external address was found for this machine; nodes on "
        "other machines need advertise=",
        name,
        listening,
    )
    return _LOOPBACK[version]


def _is_external(address: str) -> bool:
    parsed = ip_address(address)
    return not (parsed.is_loopback or parsed.is_link_local or parsed.is_unspecified)


def _is_local_address(address: str, family: int) -> bool:
    """Return whether an address belongs to this machine."""
    with socket.socket(family, socket.SOCK_DGRAM) as probe:
        try:
            probe.bind((address, 0))
        except OSError:
            return False
    return True


def _interface_addresses(version: int) -> Iterator[str]:
    """Yield the addresses of the network interfaces. For IPv4, the default route's comes first.

    This only works on Linux. Other systems rely on resolving the host name.
    """
    with suppress(OSError):
        if version == 6:
            for line in Path("/proc/net/if_inet6").read_text("ascii").splitlines():
                yield str(ip_address(bytes.fromhex(line.split()[0])))
            return
        routes = [line.split() for line in Path("/proc/net/route").read_text("ascii").splitlines()]
        default = [route[0] for route in routes if route[1] == "00000000"]
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
            for interface in (*default, *[name for _, name in socket.if_nameindex()]):
                with suppress(OSError):  # the interface has no address
                    yield _interface_address(probe, interface)


def _interface_address(probe: socket.socket, interface: str) -> str:
    if sys.platform == "win32":  # unreachable without /proc, but Windows has no fcntl to import
        raise OSError
    import fcntl  # noqa: PLC0415 - Windows lacks it

    request = struct.pack("40s", interface.encode())
    return socket.inet_ntoa(fcntl.ioctl(probe, _SIOCGIFADDR, request)[20:24])
