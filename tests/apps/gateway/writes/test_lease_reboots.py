# SPDX-License-Identifier: Apache-2.0
"""Stored leases after a restart or a reboot, when the clock may be wrong."""

import asyncio
import json
import time
from contextlib import asynccontextmanager
from dataclasses import replace
from types import SimpleNamespace

import pytest

from heliograph.apps.gateway._config.gateway_config import Cluster, WriteRule
from heliograph.apps.gateway._writes.set_point_store import SetPointStore
from heliograph.apps.gateway._writes.write_state import Phase, SetPoint
from heliograph.modboss.virtual import Refuse
from heliograph.store import _clock_correction as clock_correction
from tests.apps.gateway.clock_steps import (
    DAY_S,
    TIME_ERROR,
    TIME_OK,
    change_stored_boot,
    wall_clock_step,
)
from tests.support.gateway import gateway_with_device
from tests.support.virtual_time import virtual_time

DEVICE_FILE = "holding_registers: {limit: {address: 0, mode: rw}}"
LEASE_S = 60
LEASED = 32
SAFE = 6
ADJTIMEX = {
    "synchronized": lambda _: TIME_OK,
    "unsynchronized": lambda _: TIME_ERROR,
    "forbidden": lambda _: -1,
    "missing": None,
}


@pytest.fixture(autouse=True)
def unsynchronized_clock(monkeypatch):
    monkeypatch.setattr(clock_correction, "_adjtimex", ADJTIMEX["unsynchronized"])


@asynccontextmanager
async def stopped_during_a_lease(directory, **rule):
    """Yield a gateway that has crashed, its device, and its state file."""
    settings = {"writes": {"limit": {"for": LEASE_S, "safe": SAFE, **rule}}}
    settings["groups"] = {"all": {"every": 3600}}
    async with gateway_with_device(directory, DEVICE_FILE, **settings) as (gateway, device):
        await gateway.write("pump", limit=LEASED)
        await gateway.abort()
        yield gateway, device, directory / "gateway.writes"


async def start(gateway):
    await gateway.start()
    await asyncio.sleep(3)


def remove_boot_id(path):
    """Convert a state file to the format of 0.6.0."""
    document = json.loads(path.read_text())
    del document["boot"]
    path.write_text(json.dumps(document))


# -- One gateway ----------------------------------------------------------------------------------


@virtual_time
async def test_shutdown_logs_the_value_only_during_its_lease(tmp_path, caplog):
    async with stopped_during_a_lease(tmp_path) as (gateway, _, _):
        await asyncio.sleep(LEASE_S)
        await start(gateway)
    [record] = [record for record in caplog.records if "stopping" in record.getMessage()]
    assert (record.levelname, record.args) == ("WARNING", ("limit", "pump", LEASED, SAFE))


@pytest.mark.parametrize("clock", ["unsynchronized", "forbidden", "missing"])
@virtual_time
async def test_reboot_ends_a_lease_unless_the_clock_is_known_to_be_synchronized(
    tmp_path, monkeypatch, caplog, clock
):
    monkeypatch.setattr(clock_correction, "_adjtimex", ADJTIMEX[clock])
    async with stopped_during_a_lease(tmp_path) as (gateway, device, path):
        change_stored_boot(path)
        device["limit"] = 0
        await start(gateway)
        assert device.written == [("limit", LEASED), ("limit", SAFE)]
    assert "rebooted" in caplog.text


@pytest.mark.medium
@pytest.mark.parametrize("event", ["restart", "upgrade", "synchronized reboot"])
@virtual_time
async def test_lease_of_known_age_expires_on_time(tmp_path, monkeypatch, event):
    async with stopped_during_a_lease(tmp_path) as (gateway, device, path):
        if event == "upgrade":
            remove_boot_id(path)
        elif event == "synchronized reboot":
            monkeypatch.setattr(clock_correction, "_adjtimex", ADJTIMEX["synchronized"])
            change_stored_boot(path)
        await gateway.start()
        await asyncio.sleep(LEASE_S - 1)
        assert device["limit"] == LEASED
        await asyncio.sleep(3)
        assert device["limit"] == SAFE


@pytest.mark.medium
@pytest.mark.parametrize("behind_s", [900, 1_700_000_000])
@virtual_time
async def test_clock_that_is_earlier_than_the_record_ends_a_lease(tmp_path, caplog, behind_s):
    async with stopped_during_a_lease(tmp_path) as (gateway, device, path):
        remove_boot_id(path)
        with wall_clock_step(-behind_s):
            await start(gateway)
            assert device["limit"] == SAFE
    assert "earlier" in caplog.text


@pytest.mark.medium
@virtual_time
async def test_reboot_after_an_upgrade_is_recognized(tmp_path):
    async with stopped_during_a_lease(tmp_path) as (gateway, device, path):
        await gateway.start()
        await asyncio.sleep(15)  # once the value has settled, nothing else saves the file
        await gateway.stop()
        remove_boot_id(path)
        await start(gateway)
        await gateway.stop()
        change_stored_boot(path)
        await start(gateway)
        assert device["limit"] == SAFE


@pytest.mark.medium
@virtual_time
async def test_second_restart_does_not_revive_a_lease_but_keeps_a_new_one(tmp_path):
    async with stopped_during_a_lease(tmp_path) as (gateway, device, path):
        change_stored_boot(path)
        with device.inject(Refuse(3), only="write"):
            await start(gateway)
            await gateway.stop()
        assert device["limit"] == LEASED, "the safe value is still due"
        await start(gateway)
        assert device["limit"] == SAFE
        await gateway.write("pump", limit=10)
        await gateway.stop()
        await start(gateway)
        assert device["limit"] == 10


@pytest.mark.medium
@virtual_time
async def test_watchdog_is_still_fed_if_its_lease_ended_before_the_clock_was_set(tmp_path):
    async with stopped_during_a_lease(tmp_path, repeats=True) as (gateway, device, _):
        with wall_clock_step(30 - time.time()):
            await start(gateway)
            await gateway.stop()
        await start(gateway)
        device["limit"] = 0
        await asyncio.sleep(10)
        assert device["limit"] == SAFE


# -- Peers ----------------------------------------------------------------------------------------


def lease(value, *, age_s):
    at = time.time() - age_s
    return SetPoint("pump", "limit", value, 0, SAFE, at + 600, False, "client", "g1", 0, 1, at)


def ended_lease(*, age_s):
    return replace(lease(SAFE, age_s=age_s), reverted=True)


def load_store(path, point, *, rebooted):
    document = {"set_points": [point.to_message()]}
    path.write_text(json.dumps({**document, "boot": "another"} if rebooted else document))
    pump = SimpleNamespace(unit=1, writes={"limit": WriteRule()})
    config = SimpleNamespace(devices={"pump": pump}, cluster=Cluster("g2", "127.0.0.1:0"))
    return SetPointStore(lambda: config, path, lambda _: None)


def merge(directory, stored, peers_record, *, behind_s, peer_rebooted=False):
    """Let a rebooted gateway and a peer exchange records, and return the one that they agree on."""
    peer = load_store(directory / "peer", peers_record, rebooted=peer_rebooted)
    from_peer = peer["pump", "limit"].to_message()
    with wall_clock_step(-behind_s):
        rebooted = load_store(directory / "rebooted", stored, rebooted=True)
        to_peer = rebooted["pump", "limit"].to_message()
        rebooted.receive(from_peer)
        [local] = rebooted
        result = local.value, local.phase(time.time())
    peer.receive(to_peer)
    [remote] = peer
    assert (remote.value, remote.phase(time.time())) == result
    return result


@pytest.mark.parametrize("behind_s", [0, DAY_S, 1_700_000_000])
@pytest.mark.parametrize(
    ("create_record", "expected"),
    [
        pytest.param(lambda: lease(10, age_s=50), (10, Phase.LEASED), id="later lease"),
        pytest.param(lambda: lease(LEASED, age_s=110), (LEASED, Phase.LEASED), id="same lease"),
        pytest.param(lambda: ended_lease(age_s=50), (SAFE, Phase.REVERTED), id="later end"),
        pytest.param(lambda: lease(10, age_s=200), (LEASED, Phase.EXPIRED), id="earlier lease"),
        pytest.param(lambda: ended_lease(age_s=200), (LEASED, Phase.EXPIRED), id="earlier end"),
    ],
)
@virtual_time
async def test_only_a_peers_current_record_supersedes_a_lease_of_unknown_age(
    tmp_path, behind_s, create_record, expected
):
    stored = lease(LEASED, age_s=100)
    assert merge(tmp_path, stored, create_record(), behind_s=behind_s) == expected


@pytest.mark.parametrize("behind_s", [0, DAY_S, 1_700_000_000])
@pytest.mark.parametrize(
    ("age_s", "phase"),
    [
        pytest.param(50, Phase.LEASED, id="later lease"),
        pytest.param(200, Phase.IDLE, id="earlier lease"),
        pytest.param(900, Phase.IDLE, id="earlier expired lease"),
    ],
)
@virtual_time
async def test_peer_that_missed_the_end_of_a_lease_does_not_revive_it_after_a_reboot(
    tmp_path, behind_s, age_s, phase
):
    overruled = replace(lease(LEASED, age_s=100), until=0.0)
    result = merge(tmp_path, overruled, lease(LEASED, age_s=age_s), behind_s=behind_s)
    assert result == (LEASED, phase)


@virtual_time
async def test_safe_value_stays_due_if_both_gateways_have_rebooted(tmp_path):
    records = lease(LEASED, age_s=100), ended_lease(age_s=50)
    result = merge(tmp_path, *records, behind_s=DAY_S, peer_rebooted=True)
    assert result == (LEASED, Phase.EXPIRED)


@virtual_time
async def test_new_lease_supersedes_one_of_unknown_age_although_its_clock_is_behind(tmp_path):
    rebooted = load_store(tmp_path / "writes", lease(LEASED, age_s=100), rebooted=True)
    with wall_clock_step(-DAY_S):
        message = lease(10, age_s=5).to_message()
    rebooted.receive(message)
    assert [point.value for point in rebooted] == [10]
