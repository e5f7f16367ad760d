# SPDX-License-Identifier: Apache-2.0
"""A gateway's cluster port only faces the network with a secret, TLS or `allow`."""

from __future__ import annotations

from pathlib import Path

import pytest

from heliograph.apps.gateway import Cluster, load
from heliograph.apps.gateway._cluster.peers import make_node
from heliograph.catalog import ConfigError
from heliograph.partisan import JoinError, Node
from tests.support.cli import RunCli, run_cli, workdir
from tests.support.timeouts import WAIT_TIMEOUT_S

__all__ = ["run_cli", "workdir"]

pytestmark = pytest.mark.security


def write_file(directory: Path, listen: str, *lines: str) -> Path:
    (directory / "secret").write_text("sixteen-byte-key\n")
    section = "\n  ".join(["name: g1@plant", f"listen: '{listen}'", *lines])
    path = directory / "gateway.yaml"
    path.write_text(f"devices: {{}}\ncluster:\n  {section}\n")
    return path


def load_cluster(directory: Path, listen: str, *lines: str) -> Cluster:
    cluster = load(write_file(directory, listen, *lines)).cluster
    assert cluster is not None
    return cluster


@pytest.mark.parametrize("listen", ["0.0.0.0:7200", "[::]:7200", "192.0.2.1:7200", "plant:7200"])
def test_unprotected_address_is_rejected(tmp_path: Path, listen: str) -> None:
    with pytest.raises(ConfigError, match=r"gateway.yaml:4:.*`secret_file`.*TLS.*`allow`"):
        load_cluster(tmp_path, listen)


@pytest.mark.parametrize("listen", ["127.0.0.1:7200", "[::1]:7200", "localhost:7200"])
def test_loopback_address_needs_no_protection(tmp_path: Path, listen: str) -> None:
    assert load_cluster(tmp_path, listen).listen == listen


@pytest.mark.parametrize(
    "line",
    ["secret_file: secret", "tls: {certificate: a.pem, ca_file: ca.pem}", "allow: [192.0.2.0/24]"],
)
def test_protected_address_is_accepted(tmp_path: Path, line: str) -> None:
    assert load_cluster(tmp_path, "192.0.2.1:7200", line).listen == "192.0.2.1:7200"


@pytest.mark.parametrize(
    "line",
    [
        "secret_file:",
        "secret_file: ''",
        "allow:",
        "allow: []",
        "tls:",
        "tls: {}",
        "tls: {certificate: a.pem}",
        "tls: {certificate: a.pem, ca_file: ''}",
        "tls: {ca_file: ca.pem, bind_names: true}",
    ],
)
def test_empty_or_incomplete_protection_is_rejected(tmp_path: Path, line: str) -> None:
    with pytest.raises(ConfigError):
        load_cluster(tmp_path, "192.0.2.1:7200", line)


def test_check_names_the_environment_variable_and_accepts_it(
    run_cli: RunCli, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    command = ["gateway", str(write_file(tmp_path, "192.0.2.1:7200")), "--check"]
    result = run_cli(*command)
    assert result.exit_code != 0
    assert "HELIOGRAPH_CLUSTER_SECRET" in result.stderr

    monkeypatch.setenv("HELIOGRAPH_CLUSTER_SECRET", "sixteen-byte-key")
    assert run_cli(*command).exit_code == 0


@pytest.mark.medium
def test_allow_only_admits_the_listed_networks(tmp_path: Path) -> None:
    listed = load_cluster(tmp_path, "127.0.0.1:0", "allow: [127.0.0.0/8]")
    with make_node(listed) as gateway, Node("b@127.0.0.1") as peer:
        peer.join(gateway.name, gateway.listen_addrs, timeout=WAIT_TIMEOUT_S)

    unlisted = load_cluster(tmp_path, "127.0.0.1:0", "allow: [192.0.2.0/24]")
    with make_node(unlisted) as gateway, Node("b@127.0.0.1") as peer:
        with pytest.raises(JoinError):
            peer.join(gateway.name, gateway.listen_addrs, timeout=0.5)
        assert len(gateway.members()) == 1
