# SPDX-License-Identifier: Apache-2.0
"""State that a renamed gateway file has left behind is reported."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from heliograph.apps.gateway import load
from heliograph.apps.gateway._config_warnings import warnings
from tests.apps.doctor.support import diagnose, write_config
from tests.support.gateway import gateway_with_device
from tests.support.virtual_time import virtual_time


@pytest.fixture(params=["next to the file", "in STATE_DIRECTORY"])
def state(request, tmp_path, monkeypatch) -> Path:
    """Return the directory that holds the state of gateway files in the working directory."""
    monkeypatch.chdir(tmp_path)
    if request.param == "next to the file":
        return tmp_path
    (tmp_path / "state").mkdir()
    monkeypatch.setenv("STATE_DIRECTORY", str(tmp_path / "state"))
    return tmp_path / "state"


def warnings_for(settings: str = "") -> list[str]:
    Path("plant.conf").write_text(f"devices: {{}}\n{settings}")
    return warnings(load("plant.conf"))


@pytest.mark.parametrize("suffix", ["writes", "kept", "alarms", "hours"])
def test_state_without_a_gateway_file_is_reported(suffix, state):
    (state / f"north.{suffix}").touch()
    Path("north.log").touch()

    [warning] = warnings_for()

    assert f"north.{suffix}" in warning


@pytest.mark.parametrize("name", ["plant.conf", "barn.conf", "barn.yaml", "barn.v2.yml"])
def test_state_of_an_existing_gateway_file_is_not_reported(name, state):
    Path(name).touch()
    (state / name).with_suffix(".writes").touch()

    assert warnings_for() == []


def test_state_that_the_file_refers_to_is_not_reported(state):
    (state / "north.kept").mkdir()
    (state / "north.alarms").touch()

    messages = warnings_for("disk_buffer: {directory: north.kept}\nalarm_file: north.alarms")

    assert not [message for message in messages if "north" in message]


def test_missing_state_directory_is_not_reported(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("STATE_DIRECTORY", str(tmp_path / "missing"))

    assert warnings_for() == []


def test_doctor_reports_orphaned_state(tmp_path):
    write_config(tmp_path)
    (tmp_path / "north.writes").touch()

    [finding] = diagnose(tmp_path, "setting")

    assert "north.writes" in finding.text


@pytest.mark.medium
@virtual_time
async def test_orphaned_lease_is_logged_and_expires_once_its_file_is_renamed(tmp_path, caplog):
    schema = "holding_registers: {speed: {address: 0, codec: uint16, mode: rw}}"
    settings = {"writes": {"speed": {"safe": 100, "for": 20}}, "groups": {"all": {"every": 5}}}
    async with gateway_with_device(tmp_path, schema, **settings) as (gateway, device):
        await gateway.write("pump", speed=900)
        await gateway.abort()
        orphan = (tmp_path / "gateway.writes").rename(tmp_path / "north.writes")
        await gateway.start()
        await asyncio.sleep(30)
        assert "north.writes" in caplog.text
        assert device["speed"] == 900

        await gateway.stop()
        orphan.replace(tmp_path / "gateway.writes")
        await gateway.start()
        await asyncio.sleep(10)
        assert device["speed"] == 100
