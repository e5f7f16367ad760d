# SPDX-License-Identifier: Apache-2.0
"""Discovery through DNS A, AAAA and SRV records."""

from __future__ import annotations

import socket
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Literal  # noqa: TID251 - for an optional package

import anyio

from heliograph._util.hosts import format_address, is_host
from heliograph._util.import_errors import install_hint
from heliograph._util.name_lookup import addresses
from heliograph._util.public_classes import set_module
from heliograph.partisan._addresses import parse_address
from heliograph.partisan._limits import as_tuple
from heliograph.partisan.discovery._sources import Found, Source

if TYPE_CHECKING:
    from dns.resolver import Resolver

type Family = Literal["any", "a", "aaaa"]

_FAMILIES: Final = {"any": socket.AF_UNSPEC, "a": socket.AF_INET, "aaaa": socket.AF_INET6}
_DNS_PORT: Final = 53
_QUERY_TIMEOUT_S: Final = 10.0
_MAX_SRV_TARGETS: Final = 256
_MAX_CONCURRENT_LOOKUPS: Final = 8
_LOOKUP_TIME_SHARE: Final = 0.8
"""The share of a poll's remaining time after which unanswered lookups are abandoned."""


@set_module("heliograph.partisan.discovery")
class DnsSource(Source):
    """Discovers nodes from the A and AAAA records of a name. All nodes use the same port.

    By default, this uses the system resolver, which also honors the hosts file. Querying specific
    name servers requires the `dns` extra.

    Args:
        name: The DNS name, such as `orders.example`.
        port: The port that the nodes listen on.
        family: `"a"` for IPv4 only, `"aaaa"` for IPv6 only, or `"any"` for both.
        node: The common part before the `@`, if every node is named `node@address`; Partisan's
            `node_basename`. With None, any node name is accepted.
        nameservers: Name servers to query, each as `host` or `host:port`.

    Raises:
        ValueError: The port, the family or a name server is invalid.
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
        parse_address(f"{name}:{port}", min_port=1)
        if family not in _FAMILIES:
            raise ValueError(f"family is {family!r}; it must be any, a or aaaa")
        self.name: str = name
        self.port: int = port
        self.family: Family = family
        self.text: str = f"{'dns' if family == 'any' else family}:{name}:{port}"
        self._node = node
        self._client = _DnsClient(nameservers)

    async def find(self) -> list[Found]:
        hosts = await self._client.hosts(self.name, self.family)
        return [
            Found(
                format_address(host, self.port),
                None if self._node is None else f"{self._node}@{host}",
            )
            for host in hosts
        ]


@set_module("heliograph.partisan.discovery")
class SrvSource(Source):
    """Discovers nodes from SRV records, which specify a host and a port for each node.

    The targets are resolved to IP addresses. This source requires the `dns` extra.

    Args:
        name: The service name, such as `_partisan._tcp.orders.example`.
        nameservers: See `DnsSource`.

    Raises:
        ValueError: The name is empty, or a name server is invalid.
        ImportError: The `dns` extra is not installed.
    """

    def __init__(self, name: str, *, nameservers: Sequence[str] = ()) -> None:
        if not name.strip("."):
            raise ValueError("the SRV name is empty: expected one such as _partisan._tcp.example")
        _require_dnspython()
        self.name: str = name
        self.text: str = f"srv:{name}"
        self._client = _DnsClient(nameservers)

    async def find(self) -> list[Found]:
        records = await self._client.records(self.name, "SRV")
        ports: dict[str, list[int]] = {}
        for record in records:
            ports.setdefault(str(record.target), []).append(record.port)
        targets = list(ports)[:_MAX_SRV_TARGETS]
        lookups = [partial(self._resolve_target, target, ports[target]) for target in targets]
        return [Found(address) for address in await _merge_lookups(lookups)]

    async def _resolve_target(self, target: str, ports: list[int]) -> list[str]:
        hosts = await self._client.hosts(target, "any")
        return [format_address(host, port) for host in hosts for port in ports]


async def _merge_lookups(lookups: Sequence[Callable[[], Awaitable[list[str]]]]) -> list[str]:
    """Run lookups concurrently, and return their distinct results in order.

    A lookup that fails or gets no response must not hide the results of the others, so this
    returns what it has shortly before the caller's deadline.

    Raises:
        OSError: No lookup returned a result.
    """
    results: list[list[str]] = [[] for _ in lookups]
    failures: dict[int, OSError] = {}
    limiter = anyio.CapacityLimiter(_MAX_CONCURRENT_LOOKUPS)

    async def run(index: int) -> None:
        try:
            async with limiter:
                results[index] = await lookups[index]()
        except OSError as error:
            failures[index] = error

    remaining = anyio.current_effective_deadline() - anyio.current_time()
    with anyio.move_on_after(max(0.0, remaining * _LOOKUP_TIME_SHARE)):
        async with anyio.create_task_group() as tasks:
            for index in range(len(lookups)):
                tasks.start_soon(run, index)
    if any(results):
        return list(dict.fromkeys(address for result in results for address in result))
    if failures:
        raise failures[min(failures)]
    raise TimeoutError("the DNS lookup timed out")


class _DnsClient:
    """Resolves names through the given name servers, or through the system resolver."""

    def __init__(self, nameservers: Sequence[str]) -> None:
        self._nameservers = [_parse_nameserver(server) for server in as_tuple(nameservers or ())]
        if self._nameservers:
            _require_dnspython()

    async def hosts(self, name: str, family: Family) -> list[str]:
        """Resolve a name to IP addresses.

        Raises:
            OSError: The name has no addresses, or no server responded.
        """
        if not self._nameservers:
            # Keep a trailing dot, which marks a fully qualified name and disables search domains.
            results = await addresses(name, None, family=_FAMILIES[family])
            return [*dict.fromkeys(sockaddr[0].partition("%")[0] for *_, sockaddr in results)]
        kinds = ["A", "AAAA"] if family == "any" else [family.upper()]
        return await _merge_lookups([partial(self._addresses, name, kind) for kind in kinds])

    async def _addresses(self, name: str, kind: str) -> list[str]:
        return [record.address for record in await self.records(name, kind)]

    async def records(self, name: str, kind: str) -> list[Any]:
        """Return the records of one type.

        Raises:
            OSError: There are no such records, or no server responded.
        """
        # Use a thread, because a canceled asyncio query can leak its socket. An abandoned query
        # finishes when its own timeout expires.
        return await anyio.to_thread.run_sync(self._query, name, kind, abandon_on_cancel=True)

    def _query(self, name: str, kind: str) -> list[Any]:
        import dns.exception  # noqa: PLC0415 - an optional package

        try:
            response = self._resolver().resolve(name, kind, lifetime=_QUERY_TIMEOUT_S)
        except dns.exception.DNSException as error:
            raise OSError(f"{kind} of {name}: {error}") from error
        return [*response]

    def _resolver(self) -> Resolver:
        import dns.nameserver  # noqa: PLC0415 - an optional package
        import dns.resolver  # noqa: PLC0415 - an optional package

        resolver = dns.resolver.Resolver(configure=not self._nameservers)
        if self._nameservers:
            resolver.nameservers = [
                dns.nameserver.Do53Nameserver(address, port)
                for host, port in self._nameservers
                for address in _resolve_nameserver(host)
            ]
        return resolver


def _resolve_nameserver(host: str) -> list[str]:
    """Resolve the host name of a name server, because dnspython only accepts IP addresses.

    Raises:
        OSError: The host cannot be resolved.
    """
    try:
        results = socket.getaddrinfo(host, None, type=socket.SOCK_DGRAM)
    except OSError as error:
        raise OSError(f"the name server {host} has no address: {error}") from error
    return [*dict.fromkeys(str(sockaddr[0]) for *_, sockaddr in results)]


def _parse_nameserver(text: str) -> tuple[str, int]:
    try:
        return parse_address(text, min_port=1)
    except ValueError:
        if is_host(text):
            return text.strip("[]"), _DNS_PORT
        raise


def _require_dnspython() -> None:
    try:
        import dns.resolver  # noqa: F401, PLC0415 - only checks that the package is installed
    except ImportError as missing:
        raise ImportError(
            f"SRV records and custom name servers need dnspython: {install_hint('dns')}",
            name=missing.name,
        ) from missing
