# SPDX-License-Identifier: Apache-2.0
"""`heliograph gateway` without a running gateway. tests/apps/gateway covers the rest."""

from __future__ import annotations

import socket
import sys
from collections.abc import Callable
from importlib import import_module
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from heliograph._cli import ExitCode
from heliograph.apps.gateway import DEFAULT
from tests.support.cli import RunCli
from tests.support.ports import free_port
from tests.support.processes import run_process

BOILER = "schema: Boiler\ncoils: {pump: 0}\nholding_registers: {setpoint: 1}\n"
GATEWAY = "devices: {boiler-1: {address: tcp://127.0.0.1, schema: boiler.yaml}}\n"


@pytest.fixture
def plant(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    Path("boiler.yaml").write_text(BOILER)
    Path("gateway.yaml").write_text(GATEWAY)
    return tmp_path


def test_starter_file_is_available(run_cli: RunCli, run_cli_json: Callable[..., Any]) -> None:
    assert run_cli("gateway", "--print-default").stdout == DEFAULT
    assert run_cli_json("gateway", "--print-default")["file"] == DEFAULT


def test_check_summarizes_a_valid_file(
    plant: Path, run_cli: RunCli, run_cli_json: Callable[..., Any]
) -> None:
    result = run_cli("gateway", "gateway.yaml", "--check")

    assert result.exit_code == ExitCode.OK
    assert result.stderr == "gateway.yaml: 1 device with 2 mappings; no errors\n"
    document = run_cli_json("gateway", "gateway.yaml", "--check")
    assert (document["devices"], document["mappings"]) == (["boiler-1"], 2)


@pytest.mark.parametrize("option", ["--check", "--json"])
def test_errors_are_reported_with_their_locations(
    plant: Path, run_cli: RunCli, option: str
) -> None:
    Path("gateway.yaml").write_text(f"{GATEWAY}helth: '127.0.0.1:8080'\n")

    result = run_cli("gateway", "gateway.yaml", option)

    assert result.exit_code == ExitCode.INVALID
    assert result.stderr == (
        "heliograph: gateway.yaml:2:1: unknown key 'helth'; did you mean 'health'?\n"
    )


@pytest.mark.medium
def test_check_fails_for_a_missing_handler_module(plant: Path, run_cli: RunCli) -> None:
    Path("gateway.yaml").write_text(f"{GATEWAY}handlers: handlers.yaml\n")
    Path("handlers.yaml").write_text("handlers: [{id: a, events: '**', handler: 'nope:f'}]")

    result = run_cli("gateway", "gateway.yaml", "--check")

    assert result.exit_code == ExitCode.INVALID
    assert "no module named 'nope'" in result.stderr


def test_file_is_required_and_must_exist(run_cli: RunCli) -> None:
    assert run_cli("gateway").exit_code == ExitCode.USAGE
    missing = run_cli("gateway", "nowhere.yaml")
    assert missing.exit_code == ExitCode.UNREACHABLE
    assert missing.stderr == "heliograph: no such file: nowhere.yaml\n"


def test_check_warns_about_an_ineffective_setting(run_cli: RunCli, workdir: Path) -> None:
    Path("gateway.yaml").write_text("devices: {}\ncatalogs: [gateway]")

    result = run_cli("gateway", "gateway.yaml", "--check")

    assert result.exit_code == 0
    assert "warning: `catalogs` has no effect" in result.stderr


def test_write_without_a_listening_gateway_suggests_the_service_socket(plant, run_cli):
    result = run_cli("gateway", "write", "gateway.yaml", "boiler-1", "setpoint=1")

    assert result.exit_code == ExitCode.UNREACHABLE
    assert "--socket /var/lib/heliograph/gateway.socket" in result.stderr


@pytest.mark.medium
def test_second_gateway_with_leases_exits_with_an_error(workdir):
    Path("pump.yaml").write_text("holding_registers: {limit: {address: 0, mode: rw}}")
    pump = "{address: 'tcp://127.0.0.1:1', schema: pump.yaml, writes: {limit: {for: 60, safe: 6}}}"
    Path("gateway.yaml").write_text(f"devices: {{pump: {pump}}}")
    with socket.socket(socket.AF_UNIX) as first_gateway:
        first_gateway.bind("gateway.socket")
        first_gateway.listen()

        command = [sys.executable, "-m", "heliograph", "gateway", "gateway.yaml"]
        result = run_process(*command, cwd=workdir)

    assert result.returncode == ExitCode.UNREACHABLE
    assert "another gateway" in result.stderr


def test_write_explains_who_may_use_the_socket(plant, run_cli, monkeypatch):
    # File permissions can't cause this error if the tests run as root.
    monkeypatch.setattr("socket.socket.connect", Mock(side_effect=PermissionError))

    result = run_cli("gateway", "write", "gateway.yaml", "boiler-1", "setpoint=1")

    assert result.exit_code == ExitCode.UNREACHABLE
    assert "as the gateway's user" in result.stderr


def test_write_without_a_listener_mentions_the_writes_key(plant: Path, run_cli: RunCli) -> None:
    result = run_cli("gateway", "write", "gateway.yaml", "boiler-1", "setpoint=1")

    assert result.exit_code == ExitCode.UNREACHABLE
    assert "`writes`" in result.stderr


def test_unanswered_write_by_a_nameless_user_may_have_happened(
    plant: Path, run_cli: RunCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("LOGNAME", "USER", "LNAME", "USERNAME"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr("os.getuid", lambda: 54321)
    monkeypatch.setattr(import_module("heliograph._cli.gateway"), "_WRITE_TIMEOUT_S", 0.01)
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind("gateway.socket")
        listener.listen()

        result = run_cli("gateway", "write", "gateway.yaml", "boiler-1", "setpoint=1")

        with listener.accept()[0] as connection:
            assert b"user 54321" in connection.recv(1000)
    assert result.exit_code == ExitCode.TIMEOUT
    assert "may still" in result.stderr


@pytest.mark.parametrize("url", ["mqtt://", "mqtt://broker/topic"])
def test_init_rejects_a_broker_url_that_would_not_load(
    plant: Path, run_cli: RunCli, url: str
) -> None:
    address = f"127.0.0.1:{free_port()}"

    result = run_cli("gateway", "init", address, "--file", "new.yaml", "--mqtt", url)

    assert result.exit_code == ExitCode.USAGE
