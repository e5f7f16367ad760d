# SPDX-License-Identifier: Apache-2.0
"""The addresses that a node tells others, so that they can connect to it."""

from __future__ import annotations

import logging
import socket
import struct
import sys
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from typing import TYPE_CHECKING, Final

import anyio

from heliograph._util.name_lookup import addresses
from heliograph.erlang.errors import reason_of
from heliograph.partisan.addresses import NEEDS_ZONE, is_wildcard, needs_zone, resolve
from heliograph.partisan.errors import ListenError
from heliograph.partisan.wire import ListenAddr

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

_LOOPBACK: Final = {4: "127.0.0.1", 6: "::1"}
_LOOK_UP: Final = 2.0
"""Seconds to look up this machine's own name. A name server may be silent."""
_GET_ADDRESS: Final = 0x8915  # SIOCGIFADDR of Linux
_log: Final = logging.getLogger("heliograph.partisan")


async def told_addresses(
    name: str, advertise: Sequence[str], listening: list[ListenAddr]
) -> list[ListenAddr]:
    """Return the addresses at which others reach a node.

    Args:
        name: The node's name.
        advertise: What the program says, as `host:port`; empty if it says nothing.
        listening: Where the node listens. `0.0.0.0` and `::` stand for all addresses of the
            machine. To others they would mean their own machine.

    Raises:
        ListenError: A host in `advertise` is unknown, or has no address that others can use.
    """
    told = listening
    if advertise:
        told = [at for text in advertise for at in await _looked_up(name, text)]
        families = {":" in at.host for at in listening}
        told = [at for at in told if (":" in at.host) in families] or told
    elif all(needs_zone(at.host) for at in listening):
        raise ListenError(f"{name} cannot listen at {listening[0]} alone: {NEEDS_ZONE}")
    found = [
        ListenAddr(await _of_machine(name, at), at.port) if is_wildcard(at.host) else at
        for at in told
        if not needs_zone(at.host)
    ]
    return list(dict.fromkeys(found))


async def _looked_up(name: str, text: str) -> tuple[ListenAddr, ...]:
    try:
        return await resolve(text)
    except OSError as error:
        raise ListenError(
            f"{name} cannot advertise {text}: {reason_of(error)}; give a name or an address at "
            "which other nodes reach it"
        ) from error


async def _of_machine(name: str, listening: ListenAddr) -> str:
    """Return one address of this machine, the one that others most likely reach.

    It is one alone: Erlang nodes connect to each address that they are told.
    """
    version = ip_address(listening.host).version
    family = socket.AF_INET if version == 4 else socket.AF_INET6
    for host in (name.partition("@")[2], socket.gethostname()):
        with anyio.move_on_after(_LOOK_UP), suppress(OSError, UnicodeError):
            for *_, found in await addresses(host, None, family=family):
                if _is_for_others(found[0]) and _is_here(found[0], family):
                    return str(found[0])
    for address in _of_interfaces(version):
        if _is_for_others(address):
            return address
    _log.warning(
        "%s listens at %s, but this machine seems to have no address that others reach; nodes on "
        "other machines need advertise=",
        name,
        listening,
    )
    return _LOOPBACK[version]


def _is_for_others(address: str) -> bool:
    found = ip_address(address)
    return not (found.is_loopback or found.is_link_local or found.is_unspecified)


def _is_here(address: str, family: int) -> bool:
    """Return whether an address is one of this machine's."""
    with socket.socket(family, socket.SOCK_DGRAM) as trial:
        try:
            trial.bind((address, 0))
        except OSError:
            return False
    return True


def _of_interfaces(version: int) -> Iterator[str]:
    """Yield the addresses of this machine's interfaces, that of the default route first.

    Only Linux has these files. Elsewhere the machine's name leads to its address.
    """
    with suppress(OSError):
        if version == 6:
            for line in Path("/proc/net/if_inet6").read_text("ascii").splitlines():
                yield str(ip_address(bytes.fromhex(line.split()[0])))
            return
        routes = [line.split() for line in Path("/proc/net/route").read_text("ascii").splitlines()]
        default = [route[0] for route in routes if route[1] == "00000000"]
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as trial:
            for interface in (*default, *[name for _, name in socket.if_nameindex()]):
                with suppress(OSError):  # it has no address
                    yield _address(trial, interface)


def _address(trial: socket.socket, interface: str) -> str:
    if sys.platform == "win32":  # it has no file of routes
        raise OSError
    import fcntl

    asked = struct.pack("40s", interface.encode())
    return socket.inet_ntoa(fcntl.ioctl(trial, _GET_ADDRESS, asked)[20:24])
