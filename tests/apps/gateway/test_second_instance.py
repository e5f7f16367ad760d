# SPDX-License-Identifier: Apache-2.0
"""A gateway is started while another one runs with the same file and state."""

import socket

import pytest

from tests.support.gateway import gateway_with_device, run_gateway, serve_device
from tests.support.virtual_time import virtual_time

pytestmark = pytest.mark.medium

DEVICE_FILE = "holding_registers: {limit: {address: 0, mode: rw}}"
LEASED = {"limit": {"for": 60, "safe": 6}}


@virtual_time
async def test_second_gateway_fails_without_touching_the_leases(tmp_path):
    async with gateway_with_device(tmp_path, DEVICE_FILE, writes=LEASED) as (first, device):
        await first.write("pump", limit=16)
        state = (tmp_path / "gateway.writes").read_bytes()

        with pytest.raises(OSError, match="another gateway"):
            async with run_gateway(tmp_path, first.config):
                pass

        assert (tmp_path / "gateway.writes").read_bytes() == state
        await first.write("pump", limit=8)
        assert [value for _, value in device.written] == [16, 8]


@virtual_time
async def test_second_gateway_runs_if_the_file_has_no_leases(tmp_path):
    async with gateway_with_device(tmp_path, DEVICE_FILE, writes={"limit": {}}) as (first, _):
        await first.write("pump", limit=16)

        async with run_gateway(tmp_path, first.config) as second:
            health = await second.wait_for_health(lambda health: "listening" in str(health))

    assert "another gateway" in str(health)


@virtual_time
async def test_socket_of_a_killed_gateway_does_not_prevent_a_start(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with socket.socket(socket.AF_UNIX) as stale:
        stale.bind("gateway.socket")

    async with (
        serve_device(tmp_path, DEVICE_FILE, writes=LEASED) as (device, config),
        run_gateway(tmp_path, config) as gateway,
    ):
        await gateway.wait_for_device("pump")
        await gateway.write("pump", limit=16)
        assert device["limit"] == 16
