# SPDX-License-Identifier: Apache-2.0
"""DNS sources, against a local name server and the system resolver."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import anyio
import pytest

from heliograph._util.import_errors import install_hint
from heliograph.partisan.discovery import (
    DiscoveryConfig,
    DnsSource,
    Found,
    KubernetesSource,
    Source,
    SrvSource,
)
from tests.partisan.discovery.name_server import FakeNameServer
from tests.partisan.node.support import Run
from tests.support.processes import run_python


@pytest.fixture
def server() -> Iterator[FakeNameServer]:
    with FakeNameServer() as server:
        yield server


def find(source: Source) -> list[Found]:
    """Query a source once. It does that in a thread, so the event loop makes no difference."""
    return asyncio.run(source.find())


def test_family_selects_a_or_aaaa_records(server: FakeNameServer) -> None:
    server.zone = {
        ("orders.test.", "A"): ["127.0.0.1", "127.0.0.2"],
        ("orders.test.", "AAAA"): ["::1"],
    }
    servers = [server.address]

    both = find(DnsSource("orders.test", 7000, nameservers=servers))
    ipv4 = find(DnsSource("orders.test", 7000, family="a", nameservers=servers))
    ipv6 = find(DnsSource("orders.test", 7000, family="aaaa", nameservers=servers))

    assert sorted(node.address for node in both) == [
        "127.0.0.1:7000",
        "127.0.0.2:7000",
        "[::1]:7000",
    ]
    assert {node.address for node in ipv4} == {"127.0.0.1:7000", "127.0.0.2:7000"}
    assert ipv6 == [Found("[::1]:7000")]


def test_nameservers_accepts_a_single_string(server: FakeNameServer) -> None:
    server.zone = {("orders.test.", "A"): ["127.0.0.1"]}

    source = DnsSource("orders.test", 7000, family="a", nameservers=server.address)

    assert find(source) == [Found("127.0.0.1:7000")]


def test_name_server_may_be_a_host_name(server: FakeNameServer) -> None:
    server.zone = {("orders.test.", "A"): ["127.0.0.1"]}
    port = server.address.rpartition(":")[2]

    source = DnsSource("orders.test", 7000, family="a", nameservers=[f"localhost:{port}"])

    assert find(source) == [Found("127.0.0.1:7000")]
    with pytest.raises(OSError, match=r"name server missing\.invalid has no address"):
        find(DnsSource("orders.test", 7000, nameservers=["missing.invalid"]))


def test_trailing_dot_is_passed_to_the_system_resolver(monkeypatch: pytest.MonkeyPatch) -> None:
    """A trailing dot disables search domains."""
    queried_hosts: list[Any] = []
    system_getaddrinfo = socket.getaddrinfo

    def getaddrinfo(host: Any, *arguments: Any) -> Any:
        queried_hosts.append(host)
        return system_getaddrinfo(
            "127.0.0.1", *arguments
        )  # the system would query a name server for the name

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)

    find(DnsSource("localhost.", 7000, family="a"))
    assert queried_hosts == ["localhost."]


def test_lookup_succeeds_with_one_address_family(
    run_on_sockets: Run, server: FakeNameServer
) -> None:
    server.zone = {("orders.test.", "A"): ["127.0.0.1"]}

    source = DnsSource("orders.test", 7000, node="py", nameservers=[server.address])

    assert run_on_sockets(source.find) == [Found("127.0.0.1:7000", "py@127.0.0.1")]
    assert {kind for _, kind, _ in server.queries} == {"A", "AAAA"}


def test_unknown_name_is_named_in_the_error(server: FakeNameServer) -> None:
    with pytest.raises(OSError, match=r"A of missing\.test: .*does not exist"):
        find(DnsSource("missing.test", 7000, nameservers=[server.address]))


def test_system_resolver_is_the_default() -> None:
    nodes = find(DnsSource("localhost", 7000, family="a"))

    assert nodes == [Found("127.0.0.1:7000")]
    with pytest.raises(OSError):  # noqa: PT011 - the message depends on the system
        find(DnsSource("missing.invalid", 7000))


@pytest.mark.medium
def test_srv_targets_are_resolved_and_stale_ones_are_skipped(server: FakeNameServer) -> None:
    server.zone = {
        ("_partisan._tcp.test.", "SRV"): [
            "0 10 7001 a.test.",
            "0 10 7002 b.test.",
            "0 0 1 c.test.",
        ],
        ("a.test.", "A"): ["127.0.0.1"],
        ("b.test.", "AAAA"): ["::1"],
    }

    source = SrvSource("_partisan._tcp.test", nameservers=[server.address])

    assert {node.address for node in find(source)} == {"127.0.0.1:7001", "[::1]:7002"}
    server.zone = {("_partisan._tcp.test.", "SRV"): ["0 0 1 c.test."]}
    with pytest.raises(OSError, match=r"A of c\.test"):
        find(source)


@pytest.mark.medium
def test_truncated_response_is_retried_over_tcp(server: FakeNameServer) -> None:
    server.truncate_udp = True
    server.zone = {
        ("_partisan._tcp.test.", "SRV"): [f"0 10 {7000 + n} a.test." for n in range(200)],
        ("a.test.", "A"): ["127.0.0.1"],
    }

    nodes = find(SrvSource("_partisan._tcp.test", nameservers=[server.address]))

    assert len(nodes) == 200
    assert ("_partisan._tcp.test.", "SRV", "tcp") in server.queries


@pytest.mark.medium
def test_kubernetes_port_may_be_a_number_or_a_name(server: FakeNameServer) -> None:
    server.zone = {
        ("orders.shop.svc.cluster.local.", "A"): ["10.0.0.7"],
        ("_partisan._tcp.orders.shop.svc.cluster.local.", "SRV"): [
            "0 100 7000 10-0-0-7.orders.shop.svc.cluster.local."
        ],
        ("10-0-0-7.orders.shop.svc.cluster.local.", "A"): ["10.0.0.7"],
    }
    servers = [server.address]

    numbered = KubernetesSource("orders", 7000, namespace="shop", nameservers=servers)
    named = KubernetesSource("orders", "partisan", namespace="shop", nameservers=servers)

    assert find(numbered) == find(named) == [Found("10.0.0.7:7000")]
    assert (numbered.text, named.text) == ("k8s:orders.shop:7000", "k8s:orders.shop:partisan")


def test_kubernetes_namespace_defaults_to_that_of_the_pod(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    setting = "heliograph.partisan.discovery._kubernetes._NAMESPACE_FILE"
    monkeypatch.setattr(setting, tmp_path / "namespace")
    with pytest.raises(ValueError, match=r"k8s:SERVICE\.NAMESPACE:PORT"):
        KubernetesSource("orders", 7000)

    (tmp_path / "namespace").write_text("shop\n")

    assert KubernetesSource("orders", 7000).text == "k8s:orders.shop:7000"


def test_invalid_dns_arguments_are_rejected_immediately() -> None:
    with pytest.raises(ValueError, match="port from 1 to 65535"):
        DnsSource("orders.test", 0)
    with pytest.raises(ValueError, match="any, a or aaaa"):
        DnsSource("orders.test", 1, family="b")  # type: ignore[arg-type] # deliberately invalid
    with pytest.raises(ValueError, match="invalid service"):
        KubernetesSource("orders.shop", 1, namespace="x")
    with pytest.raises(ValueError, match="SRV name is empty"):
        SrvSource(".")
    with pytest.raises(ValueError, match="host:port"):
        SrvSource("orders", nameservers=["here:there"])


@pytest.mark.medium
def test_missing_dnspython_error_names_the_extra() -> None:
    code = (
        "import sys; sys.modules['dns.resolver'] = None\n"
        "from heliograph.partisan.discovery import DnsSource, SrvSource\n"
        "DnsSource('orders.test', 1)\n"
        "try:\n    SrvSource('orders.test')\n"
        "except ImportError as error:\n    print(error)\n"
    )

    output = run_python("-c", code)

    assert install_hint("dns") in output


@pytest.mark.parametrize("nameserver", ["::1", "[::1]"])
def test_ipv6_name_server_defaults_to_port_53(nameserver: str) -> None:
    source = DnsSource("orders.test", 7000, nameservers=[nameserver])

    assert source._client._nameservers == [("::1", 53)]


def test_kubernetes_port_may_be_a_string_of_digits(server: FakeNameServer) -> None:
    server.zone = {("orders.shop.svc.cluster.local.", "A"): ["127.0.0.1"]}

    source = KubernetesSource("orders", "7000", namespace="shop", nameservers=[server.address])

    assert find(source) == [Found("127.0.0.1:7000")]


@pytest.mark.slow
def test_unanswered_lookups_do_not_hide_the_other_results(server: FakeNameServer) -> None:
    server.zone = {
        ("_p._tcp.test.", "SRV"): ["0 0 7000 stale.test.", "0 0 7001 live.test."],
        ("live.test.", "A"): ["127.0.0.1"],
    }
    server.unanswered = {("stale.test.", "A"), ("stale.test.", "AAAA"), ("live.test.", "AAAA")}
    source = SrvSource("_p._tcp.test", nameservers=[server.address])

    async def poll() -> list[Found]:
        with anyio.fail_after(DiscoveryConfig().timeout):
            return await source.find()

    try:
        assert asyncio.run(poll()) == [Found("127.0.0.1:7001")]
    finally:
        # Respond to the retries of the abandoned queries, so that their threads finish.
        server.unanswered = set()
