# SPDX-License-Identifier: Apache-2.0
"""The doctor checks that a gateway can listen on its addresses."""

from __future__ import annotations

import errno
import socket
from pathlib import Path

import pytest

from tests.apps.doctor.support import (
    diagnose,
    fake_gateway,
    http_server,
)
from tests.support.ports import free_port


def test_unused_port_is_free(tmp_path: Path) -> None:
    (finding,) = diagnose(tmp_path, "port", page=f"127.0.0.1:{free_port()}")

    assert (finding.status, finding.text) == ("ok", "is free")


def test_port_in_use_is_unchecked(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        (finding,) = diagnose(tmp_path, "port", page=f"127.0.0.1:{server.getsockname()[1]}")

    assert (finding.status, finding.text, finding.checked) == ("absent", "is in use", False)


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
def test_one_port_for_two_keys_fails(tmp_path: Path, host: str) -> None:
    port = free_port()

    _, finding = diagnose(tmp_path, "port", health=f"127.0.0.1:{port}", page=f"{host}:{port}")

    assert finding.status == "failed"
    assert "`health` and `page`" in finding.text


def test_port_conflict_is_not_repeated_as_a_warning(tmp_path: Path) -> None:
    address = f"127.0.0.1:{free_port()}"

    assert diagnose(tmp_path, "setting", health=address, page=address) == []


def test_port_zero_can_be_used_twice(tmp_path: Path) -> None:
    cluster = {"name": "g1@127.0.0.1", "listen": "127.0.0.1:0"}

    findings = diagnose(tmp_path, "port", cluster=cluster, page="127.0.0.1:0")

    assert [finding.status for finding in findings] == ["ok", "ok"]


def test_address_of_another_machine_fails(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def reject_address(*_: object, **__: object) -> None:
        raise OSError(errno.EADDRNOTAVAIL, "Cannot assign requested address")

    address = f"127.0.0.1:{free_port()}"
    monkeypatch.setattr(socket, "create_server", reject_address)
    (finding,) = diagnose(tmp_path, "port", page=address)

    assert (finding.status, finding.fix) == ("failed", "use an address of this machine")


def test_port_that_the_running_gateway_cannot_bind_fails(tmp_path: Path) -> None:
    address = f"127.0.0.1:{free_port()}"
    status = {"failures": [{"part": "page", "about": address, "failure": "address already in use"}]}
    with fake_gateway(tmp_path, status, page=address) as sections:
        health, page = diagnose(tmp_path, "port", **sections)

    assert (health.status, page.status) == ("ok", "failed")


def test_gateway_of_another_file_on_the_health_port_is_named(tmp_path: Path) -> None:
    other_directory = tmp_path / "other"
    other_directory.mkdir()
    with fake_gateway(other_directory, {}) as sections:
        (finding,) = diagnose(tmp_path, "port", **sections)

    assert finding.status == "absent"
    assert str(other_directory) in finding.text


@pytest.mark.parametrize("body", [b"<h1>Welcome</h1>", b'{"ready": true, "devices": {}}'])
def test_unrecognized_status_on_the_health_port_is_unchecked(tmp_path: Path, body: bytes) -> None:
    with http_server(body) as address:
        (finding,) = diagnose(tmp_path, "gateway", health=address)

    assert (finding.subject, finding.checked) == (address, False)


def test_unresponsive_server_on_the_health_port_is_unchecked(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        address = f"127.0.0.1:{server.getsockname()[1]}"
        (finding,) = diagnose(tmp_path, "gateway", health=address, timeout=0.01)

    assert (finding.subject, finding.checked) == (address, False)


def test_gateway_that_is_not_running_is_not_reported(tmp_path: Path) -> None:
    assert diagnose(tmp_path, "gateway", health=f"127.0.0.1:{free_port()}") == []
