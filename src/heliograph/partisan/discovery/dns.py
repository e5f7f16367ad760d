# SPDX-License-Identifier: Apache-2.0
"""Nodes found by the domain name system: addresses and services."""

from __future__ import annotations

import socket
from typing import TYPE_CHECKING, Any, Final, Literal, TypeAlias

import anyio

from heliograph._util.name_lookup import addresses
from heliograph.partisan.addresses import parse_address
from heliograph.partisan.discovery.sources import Found, Source
from heliograph.partisan.limits import as_tuple

if TYPE_CHECKING:
    from collections.abc import Sequence

    from dns.resolver import Resolver

Family: TypeAlias = Literal["any", "a", "aaaa"]

_FAMILIES: Final = {"any": socket.AF_UNSPEC, "a": socket.AF_INET, "aaaa": socket.AF_INET6}
_LIFETIME: Final = 10.0
"""Seconds after which a question is abandoned, also while a caller waits."""
_TARGETS: Final = 256
"""Targets of one service whose addresses are looked up."""


class DnsSource(Source):
    """All addresses of a name, with one port: records of type A, AAAA or both.

    The system is asked as for any other connection, so that its hosts file counts too; name servers
    that are given are asked themselves, which takes the extra `dns`.

    Args:
        name: The name, `orders.example`.
        port: Where all nodes listen.
        family: `"a"` for IPv4 alone, `"aaaa"` for IPv6 alone.
        node: What nodes are called before the `@`, if they are all called so, and after it by their
            address: the original's `node_basename`. None asks each node for its name.
        nameservers: Name servers, each `host` or `host:port`; the system's if there are none.

    Raises:
        ValueError: The port is out of range, or the family or a name server is none.
    """

    def __init__(
        self,
        name: str,
        port: int,
        *,
        family: Family = "any",
        node: str | None = None,
        nameservers: Sequence[str] = (),
    ) -> None:
        parse_address(f"{name}:{port}", lowest=1)
        if family not in _FAMILIES:
            raise ValueError(f"family is {family!r}; it must be any, a or aaaa")
        self.name: str = name
        self.port: int = port
        self.family: Family = family
        self.text: str = f"{'dns' if family == 'any' else family}:{name}:{port}"
        self._node = node
        self._servers = _Servers(nameservers)

    async def find(self) -> list[Found]:
        hosts = await self._servers.hosts(self.name, self.family)
        return [
            Found(_address(host, self.port), None if self._node is None else f"{self._node}@{host}")
            for host in hosts
        ]


class SrvSource(Source):
    """The nodes of a service: records of type SRV, which have the host and port of each.

    Their targets' addresses are looked up as well. It takes the extra `dns`.

    Args:
        name: The service, `_partisan._tcp.orders.example`.
        nameservers: As for `DnsSource`.

    Raises:
        ValueError: The name or a name server is none.
        ImportError: The extra is not installed.
    """

    def __init__(self, name: str, *, nameservers: Sequence[str] = ()) -> None:
        if not name.strip("."):
            raise ValueError("the service has no name; give one such as _partisan._tcp.example")
        _dnspython()
        self.name: str = name
        self.text: str = f"srv:{name}"
        self._servers = _Servers(nameservers)

    async def find(self) -> list[Found]:
        records = await self._servers.records(self.name, "SRV")
        ports: dict[str, list[int]] = {}
        for record in records:
            ports.setdefault(str(record.target), []).append(record.port)
        found: dict[str, None] = {}
        failure: OSError | None = None
        for target in [*ports][:_TARGETS]:
            try:
                hosts = await self._servers.hosts(target, "any")
            except OSError as error:  # one that is gone does not hide the others
                failure = error
                continue
            found |= dict.fromkeys(_address(host, port) for host in hosts for port in ports[target])
        if failure is not None and not found:
            raise failure
        return [Found(address) for address in found]


def _address(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


class _Servers:
    """Asks name servers, or the system."""

    def __init__(self, nameservers: Sequence[str]) -> None:
        self._given = [_server(each) for each in as_tuple(nameservers or ())]
        if self._given:
            _dnspython()

    async def hosts(self, name: str, family: Family) -> list[str]:
        """Return the addresses of a name, without ports.

        Raises:
            OSError: There are none, or no server answers.
        """
        if not self._given:
            # A dot at the end marks a complete name: the system then tries no search domains.
            found = await addresses(name, None, family=_FAMILIES[family])
            return [*dict.fromkeys(at[0].partition("%")[0] for *_, at in found)]
        hosts: list[str] = []
        failure: OSError | None = None
        for kind in ("A", "AAAA"):
            if family in {"any", kind.lower()}:
                try:
                    hosts += [record.address for record in await self.records(name, kind)]
                except OSError as error:
                    failure = failure or error
        if failure is not None and not hosts:
            raise failure
        return hosts

    async def records(self, name: str, kind: str) -> list[Any]:
        """Return the records of one type.

        Raises:
            OSError: There are none, or no server answers.
        """
        # In a thread: on asyncio a question that is cancelled may leave its socket behind. One that
        # no caller waits for any more comes to its end by itself, in time.
        return await anyio.to_thread.run_sync(self._ask, name, kind, abandon_on_cancel=True)

    def _ask(self, name: str, kind: str) -> list[Any]:
        import dns.exception

        try:
            answer = self._resolver().resolve(name, kind, lifetime=_LIFETIME)
        except dns.exception.DNSException as error:
            raise OSError(f"{kind} of {name}: {error}") from error
        return [*answer]

    def _resolver(self) -> Resolver:
        import dns.nameserver
        import dns.resolver

        resolver = dns.resolver.Resolver(configure=not self._given)
        if self._given:
            resolver.nameservers = [
                dns.nameserver.Do53Nameserver(address, port)
                for host, port in self._given
                for address in _addresses(host)
            ]
        return resolver


def _addresses(host: str) -> list[str]:
    """Return the addresses of a name server, which dnspython takes alone.

    Raises:
        OSError: It has none.
    """
    try:
        found = socket.getaddrinfo(host, None, type=socket.SOCK_DGRAM)
    except OSError as error:
        raise OSError(f"the name server {host} has no address: {error}") from error
    return [*dict.fromkeys(str(at[0]) for *_, at in found)]


def _server(text: str) -> tuple[str, int]:
    return parse_address(text if text.rpartition(":")[0] else f"{text}:53", lowest=1)


def _dnspython() -> None:
    try:
        import dns.resolver  # noqa: F401 - whether it is there is the question
    except ImportError as missing:
        raise ImportError(
            'SRV records and your own name servers need dnspython: pip install "heliograph[dns]"',
            name=missing.name,
        ) from missing
