# SPDX-License-Identifier: Apache-2.0
"""A node only listens beyond loopback with a secret, TLS or a list of networks."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from heliograph.partisan import Admission, JoinError, ListenError, Node, Tls
from heliograph.partisan._listen_policy import check_listen_address
from tests.partisan.node.support import Run
from tests.support.cluster import make_node
from tests.support.ports import free_port

pytestmark = pytest.mark.security

UNPROTECTED = {"has_secret": False, "has_tls": False, "has_networks": False}
SECRET = "sixteen-byte-key"


def wildcard_node(port: int = 0, **options: Any) -> Node:
    return make_node("a", listen=f"0.0.0.0:{port}", advertise=f"127.0.0.1:{port or 1}", **options)


@pytest.mark.parametrize("host", ["127.0.0.1", "127.8.9.1", "[::1]", "[::ffff:127.0.0.1]"])
def test_loopback_address_needs_no_protection(host: str) -> None:
    assert check_listen_address(f"{host}:1", **UNPROTECTED) is None


@pytest.mark.parametrize("host", ["0.0.0.0", "[::]", "[fd99::1]", "[::ffff:10.0.0.1]", "shop", ""])
def test_other_address_is_rejected_and_the_secret_is_named_first(host: str) -> None:
    with pytest.raises(ListenError, match=r"HELIOGRAPH_CLUSTER_SECRET.*TLS.*networks"):
        check_listen_address(f"{host}:1", **UNPROTECTED)


@pytest.mark.parametrize("admission", [None, Admission(), Admission(peers="b@127.0.0.1")])
async def test_unprotected_node_refuses_to_start(run: Run, admission: Admission | None) -> None:
    with pytest.raises(ListenError, match="HELIOGRAPH_CLUSTER_SECRET"):
        async with wildcard_node(admission=admission):
            pass


async def test_refusal_releases_all_of_the_nodes_ports(run_on_sockets: Run) -> None:
    addresses = [f"127.0.0.1:{free_port()}", f"0.0.0.0:{free_port()}"]
    with pytest.raises(ListenError, match="HELIOGRAPH_CLUSTER_SECRET"):
        async with make_node("a", listen=addresses, advertise=addresses[0]):
            pass

    async with make_node("a", listen=addresses, advertise=addresses[0], secret=SECRET) as node:
        assert node.running


@pytest.mark.parametrize("has_workers", [False, True])
def test_blocking_node_refuses_to_start(tmp_path: Path, has_workers: bool) -> None:
    node = wildcard_node(workers=tmp_path / "workers" if has_workers else None)

    with pytest.raises(ListenError, match="HELIOGRAPH_CLUSTER_SECRET"), node:
        pass


async def test_secret_in_the_environment_is_sufficient(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HELIOGRAPH_CLUSTER_SECRET", SECRET)

    async with wildcard_node() as node:
        assert node.running


async def test_listed_network_is_admitted_without_a_secret(run: Run) -> None:
    admission = Admission(networks="127.0.0.0/8")
    async with wildcard_node(free_port(), admission=admission) as a, make_node("b") as b:
        await b.sync_join(a.name, a.listen_addrs)

        assert len(a.members()) == 2


async def test_unlisted_network_is_rejected(run: Run) -> None:
    admission = Admission(networks="192.0.2.0/24")
    async with wildcard_node(free_port(), admission=admission) as a, make_node("b") as b:
        with pytest.raises(JoinError):
            await b.join(a.name, a.listen_addrs, timeout=0.5)

        assert len(a.members()) == 1


@pytest.mark.parametrize("paths", [("a.pem", ""), ("a.pem", None), ("", "ca.pem")])
def test_tls_with_an_empty_path_is_rejected(paths: tuple[Any, Any]) -> None:
    with pytest.raises(ValueError, match="empty"):
        Tls(*paths)
