# SPDX-License-Identifier: Apache-2.0
"""Leases on a device that fails a write, returns a bad reading, or lacks function 5 or 6."""

import asyncio
import errno
import json
import time
from contextlib import asynccontextmanager

import pytest

from heliograph.apps.gateway._writes.set_point_store import SetPointStore
from heliograph.modboss.virtual import ApplyAfter, Delay, Refuse, Round, Silence
from heliograph.modboss.virtual._injected_faults import FaultPlan
from heliograph.testing import capture
from tests.apps.gateway.clock_steps import wall_clock_step
from tests.support.gateway import gateway_with_proxy, run_cluster, serve_device
from tests.support.virtual_time import virtual_time

DEVICE_FILE = """
holding_registers:
  power: {address: 0}
  limit: {address: 10, mode: rw}
  pump: {address: 20, bit: 0, mode: rw}
  fan: {address: 20, bit: 1, mode: rw}
  command: {address: 30, mode: w}
  energy: {address: 40, codec: uint32, mode: rw}
coils:
  relay: {address: 0, mode: rw}
"""
SETTINGS = {"groups": {"all": {"every": 5, "names": ["power"]}}, "attempts": 1, "timeout": 0.5}
SLOW_SETTINGS = {**SETTINGS, "timeout": 3}
SAFE = 6
DEFAULT = 32
LEASE = {"for": 60, "safe": SAFE}
SWITCH_LEASE = {"for": 60, "safe": False}
ILLEGAL_FUNCTION = Refuse(1)
LOST_REQUEST = Silence(skip_execution=True)


def charger(directory, name="limit", **rule):
    return site(directory, {name: {**LEASE, **rule}})


def site(directory, writes, **settings):
    settings |= SETTINGS
    return gateway_with_proxy(directory, DEVICE_FILE, {"limit": DEFAULT}, writes=writes, **settings)


async def write_fails(gateway, **values):
    message = {"device": "pump", "values": values, "writer": "operator", "reason": ""}
    return "error" in await gateway.send_command(message)


async def fail(gateway, device, *faults, **values):
    """Fail one write, by default with exception 4, and clear the device's log."""
    device.inject(*faults or [Refuse(4)], only="write", times=1)
    assert await write_fails(gateway, **values)
    device.clear_log()


def written(device):
    return [value for _, value in device.written]


def outcomes(events):
    return [event.event.rpartition(".")[2] for event in events]


def misread(device, *readings, register=10):
    """Script the next readings of a register. For `limit`, None is an exception response."""
    pending = list(readings)
    fetch = device.fetch
    failures = {number for number, value in enumerate(readings, 1) if value is None}
    if failures:
        device.inject(Refuse(4), names="limit", only="read", calls=failures)

    def fetch_or_misread(object_type, address, count):
        if address == register and pending and pending[0] is not None:
            return [pending.pop(0)]
        return fetch(object_type, address, count)

    device.fetch = fetch_or_misread


def remove_functions(device, *functions, fault=ILLEGAL_FUNCTION):
    """Make the device fail the requests that have these function codes."""
    admit = device.admit
    rejection = FaultPlan()
    rejection.inject(fault)

    def admit_if_supported(function, *arguments, plan=None, **options):
        plan = rejection if function in functions else plan
        return admit(function, *arguments, plan=plan, **options)

    device.admit = admit_if_supported


def write_functions(device):
    return [request.function for request in device.requests if request.values]


# -- Failed writes --------------------------------------------------------------------------------


@virtual_time
async def test_failed_write_is_followed_by_the_safe_value_after_the_settling_time(tmp_path):
    with capture("gateway.write.*") as events:
        async with charger(tmp_path) as (gateway, device, _):
            await fail(gateway, device, limit=10)
            await asyncio.sleep(12)
            assert written(device) == [SAFE]
    assert outcomes(events) == ["refused", "reverted"]


@pytest.mark.medium
@pytest.mark.parametrize("restart", [False, True])
@pytest.mark.parametrize("repeats", [False, True])
@pytest.mark.parametrize("fault", [Refuse(4), LOST_REQUEST], ids=str)
@pytest.mark.parametrize("name", ["limit", "command"])
@virtual_time
async def test_only_the_safe_value_follows_without_a_lease(tmp_path, name, fault, repeats, restart):
    async with charger(tmp_path, name, repeats=repeats) as (gateway, device, _):
        await fail(gateway, device, fault, **{name: 10})
        if restart:
            await gateway.abort()
            await gateway.start()
        await asyncio.sleep(65)
    assert set(written(device)) == {SAFE}
    assert repeats or written(device) == [SAFE]


@pytest.mark.medium
@pytest.mark.parametrize("restart", [False, True])
@pytest.mark.parametrize("value", [8, 16])
@pytest.mark.parametrize("name", ["limit", "command"])
@virtual_time
async def test_watchdog_is_fed_until_the_original_expiry(tmp_path, name, value, restart):
    async with charger(tmp_path, name, repeats=True) as (gateway, device, _):
        await gateway.write("pump", **{name: 16})
        await asyncio.sleep(31)
        await fail(gateway, device, **{name: value})
        if restart:
            await gateway.abort()
            await gateway.start()
        await asyncio.sleep(25)
        assert set(written(device)) == {16}
        await asyncio.sleep(6)
        assert written(device)[-1] == SAFE


@pytest.mark.medium
@virtual_time
async def test_failing_writes_do_not_delay_the_feeds_of_the_safe_value(tmp_path):
    async with charger(tmp_path, repeats=True) as (gateway, device, _):
        await gateway.write("pump", limit=16)
        await asyncio.sleep(70)
        for _ in range(5):
            await fail(gateway, device, limit=8)
            await asyncio.sleep(1.2)
            if written(device):
                break
        assert written(device) == [SAFE]


@pytest.mark.medium
@pytest.mark.parametrize("restart", [False, True])
@pytest.mark.parametrize("repeats", [False, True])
@pytest.mark.parametrize("has_lease", [False, True])
@virtual_time
async def test_reading_confirms_a_failed_write(tmp_path, has_lease, repeats, restart):
    async with charger(tmp_path, repeats=repeats) as (gateway, device, _):
        if has_lease:
            await gateway.write("pump", limit=16)
            await asyncio.sleep(1)
        await fail(gateway, device, ApplyAfter(1.5), Silence(), limit=8)
        if restart:
            await gateway.abort()
            await asyncio.sleep(2)
            await gateway.start()
        await asyncio.sleep(25)
        device["limit"] = DEFAULT
        await asyncio.sleep(20)
        assert set(written(device)) == {8}
        await asyncio.sleep(17)
        assert device["limit"] == SAFE


@pytest.mark.medium
@virtual_time
async def test_reading_does_not_confirm_a_value_that_the_device_already_held(tmp_path):
    async with charger(tmp_path, repeats=True) as (gateway, device, _):
        await fail(gateway, device, limit=DEFAULT)
        await asyncio.sleep(30)
    assert set(written(device)) == {SAFE}


@pytest.mark.medium
@virtual_time
async def test_reading_does_not_confirm_a_failed_write_after_the_settling_time(tmp_path):
    async with charger(tmp_path, repeats=True) as (gateway, device, _):
        await gateway.write("pump", limit=16)
        await fail(gateway, device, limit=DEFAULT)
        await asyncio.sleep(15)
        device["limit"] = DEFAULT
        await asyncio.sleep(15)
        assert set(written(device)) == {16}


@pytest.mark.medium
@pytest.mark.parametrize("has_lease", [False, True])
@virtual_time
async def test_failed_write_that_the_device_rounds_ends_in_the_safe_value(tmp_path, has_lease):
    async with charger(tmp_path) as (gateway, device, _):
        if has_lease:
            await gateway.write("pump", limit=16)
        await fail(gateway, device, Round(2), Silence(), limit=9)
        await asyncio.sleep(62)
    assert written(device) == [SAFE]


@pytest.mark.medium
@virtual_time
async def test_confirmed_write_supersedes_a_failed_one(tmp_path):
    async with charger(tmp_path, repeats=True) as (gateway, device, _):
        await gateway.write("pump", limit=16)
        await asyncio.sleep(12)
        device.inject(ApplyAfter(6))
        await fail(gateway, device, Silence(), limit=24)
        await asyncio.sleep(4)
        await gateway.write("pump", limit=16)
        await asyncio.sleep(2)
        await gateway.write("pump", limit=16)  # reads 24
        await asyncio.sleep(30)
        assert device["limit"] == 16


@pytest.mark.medium
@virtual_time
async def test_failed_write_does_not_cancel_a_lease_whose_rule_has_lost_for(tmp_path):
    async with charger(tmp_path) as (gateway, device, _):
        await gateway.write("pump", limit=16)
        gateway.config["devices"]["pump"]["writes"] = {"limit": {}}
        await gateway.restart()
        await gateway.wait_for_device("pump")
        await fail(gateway, device, limit=8)
        await asyncio.sleep(62)
    assert written(device) == [SAFE]


@pytest.mark.medium
@pytest.mark.parametrize("fan_rule", [{}, SWITCH_LEASE])
@virtual_time
async def test_repeat_of_one_bit_does_not_carry_the_failed_write_of_another(tmp_path, fan_rule):
    writes = {"pump": {**SWITCH_LEASE, "repeats": True}, "fan": fan_rule}
    async with site(tmp_path, writes) as (gateway, device, _):
        await gateway.write("pump", pump=True)
        await asyncio.sleep(12)
        for _ in range(2):
            await fail(gateway, device, fan=True)
        await asyncio.sleep(15)
        assert (device["pump"], device["fan"]) == (True, False)


@pytest.mark.medium
@virtual_time
async def test_repeat_of_one_bit_does_not_undo_the_failed_write_of_another(tmp_path):
    writes = {"pump": {**SWITCH_LEASE, "repeats": True}, "fan": {}}
    async with site(tmp_path, writes) as (gateway, device, _):
        device["fan"] = True
        await gateway.write("pump", pump=True)
        await asyncio.sleep(11)
        await fail(gateway, device, ApplyAfter(1.5), Silence(), fan=False)
        await asyncio.sleep(20)
        assert (device["pump"], device["fan"]) == (True, False)


@pytest.mark.medium
@virtual_time
async def test_block_that_a_shutdown_interrupts_is_not_written_after_the_restart(tmp_path):
    device_file = "holding_registers: {low: {address: 0, mode: rw}, high: {address: 1, mode: rw}}"
    writes = {"low": LEASE, "high": LEASE}
    proxied = gateway_with_proxy(tmp_path, device_file, {}, writes=writes, timeout=20)
    async with proxied as (gateway, device, client):
        device.inject(LOST_REQUEST, only="write", times=1)
        request = asyncio.ensure_future(client.write_registers(0, [32, 32]))
        await asyncio.sleep(1)
        await gateway.restart()
        await asyncio.sleep(15)
        request.cancel()
        await asyncio.gather(request, return_exceptions=True)
    assert written(device) == [SAFE, SAFE]


@pytest.mark.medium
@virtual_time
async def test_shutdown_warns_that_the_device_may_hold_a_failed_value(tmp_path, caplog):
    async with charger(tmp_path) as (gateway, device, _):
        await fail(gateway, device, limit=10)
        device.inject(Refuse(4), only="write")
    assert "may hold 10" in caplog.text


@pytest.mark.medium
@virtual_time
async def test_lease_survives_the_loss_of_the_failed_value_from_its_record(tmp_path):
    """Version 0.7.0 drops that field when it saves or shares the record."""
    async with charger(tmp_path) as (gateway, device, _):
        await gateway.write("pump", limit=16)
        await fail(gateway, device, ApplyAfter(1.5), Silence(), limit=8)
        await gateway.abort()
        path = tmp_path / "gateway.writes"
        document = json.loads(path.read_text())
        assert document["set_points"][0].pop("failed") == 8
        path.write_text(json.dumps(document))
        await gateway.start()
        await asyncio.sleep(62)
    assert 8 not in written(device)
    assert device["limit"] == SAFE


@pytest.mark.medium
@pytest.mark.parametrize(
    ("faults", "fed"), [([Refuse(4)], 16), ([ApplyAfter(0.7), Silence()], 8)], ids=["lost", "late"]
)
@virtual_time
async def test_standby_feeds_the_confirmed_value_until_the_original_expiry(tmp_path, faults, fed):
    writes = {"limit": {**LEASE, "repeats": True}}
    async with (
        serve_device(tmp_path, DEVICE_FILE, writes=writes, **SETTINGS) as (device, config),
        run_cluster(tmp_path, dict.fromkeys(["g1@127.0.0.1", "g2@127.0.0.1"], config)) as gateways,
    ):
        await asyncio.sleep(10)
        [active] = [
            gateway
            for gateway in gateways.values()
            if "state" in gateway.gateway.state()["devices"]["pump"]
        ]
        await active.write("pump", limit=16)
        await asyncio.sleep(22)
        await fail(active, device, *faults, limit=8)
        await active.stop()
        await asyncio.sleep(35)
        assert set(written(device)) == {fed}
        await asyncio.sleep(5)
        assert device["limit"] == SAFE


@pytest.mark.medium
@pytest.mark.parametrize(("value", "repeats"), [(16, True), (SAFE, False)])
@virtual_time
async def test_lease_with_a_failed_write_logs_its_start_the_failure_and_its_end(
    tmp_path, value, repeats
):
    with capture("gateway.write.*") as events:
        async with charger(tmp_path, repeats=repeats) as (gateway, device, _):
            await gateway.write("pump", limit=value)
            await asyncio.sleep(22)
            await fail(gateway, device, limit=8)
            await asyncio.sleep(60)
    assert outcomes(events) == ["done", "refused", "reverted"]


# -- Clock steps ----------------------------------------------------------------------------------

every_clock_step = pytest.mark.parametrize(
    "step_s", [3600, pytest.param(-3600, marks=pytest.mark.medium)]
)


@asynccontextmanager
async def charger_with_a_lease(directory):
    """Yield a device and a client, 20 s into a lease of 16 that lasts 60 s."""
    async with gateway_with_proxy(
        directory, DEVICE_FILE, {"limit": DEFAULT}, writes={"limit": LEASE}, **SLOW_SETTINGS
    ) as (_, device, client):
        assert not (await client.write_register(10, 16)).isError()
        await asyncio.sleep(20)
        yield device, client


async def check_lease_ends(device, client, value, step_s, *, fails, remaining_s):
    """Start a write, step the clock half a second later, and check when `safe` follows."""
    started_at = time.monotonic()
    request = asyncio.ensure_future(client.write_register(10, value))
    await asyncio.sleep(0.5)
    with wall_clock_step(step_s):
        assert (await request).isError() == fails
        await asyncio.sleep(started_at + remaining_s - 1 - time.monotonic())
        assert device["limit"] != SAFE
        await asyncio.sleep(3)
        assert device["limit"] == SAFE


@every_clock_step
@pytest.mark.parametrize(
    ("faults", "remaining_s"),
    [
        pytest.param([Delay(2), Refuse(4)], 40, id="failed"),
        pytest.param([Delay(2), Refuse(3)], 40, id="rejected"),
        pytest.param([Delay(0.51), Refuse(4)], 40, id="failed before the next tick"),
        pytest.param([Delay(0.1), Refuse(4)], 40, id="failed before the step"),
        pytest.param([Delay(2)], 60, id="confirmed"),
    ],
)
@virtual_time
async def test_clock_step_during_a_write_does_not_move_the_expiry(
    tmp_path, step_s, faults, remaining_s
):
    async with charger_with_a_lease(tmp_path) as (device, client):
        device.inject(*faults, only="write", times=1)
        fails = isinstance(faults[-1], Refuse)
        await check_lease_ends(device, client, 8, step_s, fails=fails, remaining_s=remaining_s)


@pytest.mark.medium
@every_clock_step
@virtual_time
async def test_clock_step_during_a_renewals_last_read_does_not_move_the_expiry(tmp_path, step_s):
    async with charger_with_a_lease(tmp_path) as (device, client):
        device.inject(Delay(2), names="limit", only="read", calls={2})
        await check_lease_ends(device, client, 16, step_s, fails=False, remaining_s=60)


@pytest.mark.medium
@every_clock_step
@virtual_time
async def test_clock_step_during_a_failing_save_does_not_move_the_expiry(
    tmp_path, monkeypatch, step_s
):
    async def fail_slowly(_store):
        await asyncio.sleep(2)
        monkeypatch.undo()
        raise OSError(errno.ENOSPC, "No space left on device")

    async with charger_with_a_lease(tmp_path) as (device, client):
        monkeypatch.setattr(SetPointStore, "_save", fail_slowly)
        await check_lease_ends(device, client, 8, step_s, fails=True, remaining_s=40)


@pytest.mark.medium
@every_clock_step
@virtual_time
async def test_clock_step_during_a_failing_first_write_does_not_move_the_safe_value(
    tmp_path, step_s
):
    async with gateway_with_proxy(
        tmp_path, DEVICE_FILE, {}, writes={"command": LEASE}, **SLOW_SETTINGS
    ) as (gateway, device, _):
        device.inject(Delay(2), Refuse(4), only="write", times=1)
        request = asyncio.create_task(write_fails(gateway, command=8))
        await asyncio.sleep(0.5)
        with wall_clock_step(step_s):
            assert await request
            await asyncio.sleep(57)
            assert written(device) == []
            await asyncio.sleep(3)
            assert written(device) == [SAFE]


@pytest.mark.medium
@every_clock_step
@virtual_time
async def test_clock_step_during_a_save_does_not_move_the_standbys_expiry(
    tmp_path, monkeypatch, step_s
):
    save = SetPointStore._save

    async def save_slowly(store):
        monkeypatch.undo()
        await asyncio.sleep(2)
        await save(store)

    names = ["g1@127.0.0.1", "g2@127.0.0.1"]
    async with (
        serve_device(tmp_path, DEVICE_FILE, writes={"limit": LEASE}, **SETTINGS) as (device, entry),
        run_cluster(tmp_path, dict.fromkeys(names, entry)) as gateways,
    ):
        await asyncio.sleep(10)
        [active] = [
            running
            for running in gateways.values()
            if "state" in running.gateway.state()["devices"]["pump"]
        ]
        monkeypatch.setattr(SetPointStore, "_save", save_slowly)
        started_at = time.monotonic()
        request = asyncio.create_task(active.write("pump", limit=8))
        await asyncio.sleep(0.5)
        with wall_clock_step(step_s):
            await request
            await asyncio.sleep(3)
            await active.stop()
            await asyncio.sleep(started_at + 58 - time.monotonic())
            assert device["limit"] == 8
            await asyncio.sleep(5)
            assert device["limit"] == SAFE


# -- Bad readings ---------------------------------------------------------------------------------


@virtual_time
async def test_one_bad_reading_does_not_end_a_lease(tmp_path):
    with capture("gateway.write.*") as events:
        async with charger(tmp_path) as (gateway, device, _):
            await gateway.write("pump", limit=16)
            await asyncio.sleep(15)
            misread(device, 65535)
            await asyncio.sleep(47)
    assert written(device) == [16, SAFE]
    assert outcomes(events) == ["done", "reverted"]


@pytest.mark.medium
@pytest.mark.parametrize("repeats", [False, True])
@pytest.mark.parametrize("readings", [[0], [65535, None]], ids=["once", "then an error"])
@pytest.mark.parametrize("after_s", [7, 25, 57], ids=["read-back", "check", "expiry"])
@virtual_time
async def test_lease_ends_in_the_safe_value_despite_a_bad_reading(
    tmp_path, after_s, readings, repeats
):
    with capture("gateway.write.*") as events:
        async with charger(tmp_path, repeats=repeats) as (gateway, device, _):
            await gateway.write("pump", limit=16)
            await asyncio.sleep(after_s)
            misread(device, *readings)
            await asyncio.sleep(62 - after_s)
    assert device["limit"] == SAFE
    assert outcomes(events) == ["done", "reverted"]


@pytest.mark.medium
@pytest.mark.parametrize("after_s", [7, 25])
@virtual_time
async def test_bad_reading_is_not_taken_for_the_rounded_value(tmp_path, after_s):
    async with charger(tmp_path) as (gateway, device, _):
        await gateway.write("pump", limit=2)
        device["limit"] = 5  # its minimum, which is farther from 2 than 0 is
        await asyncio.sleep(after_s)
        misread(device, 0)
        await asyncio.sleep(62 - after_s)
    assert device["limit"] == SAFE


@pytest.mark.medium
@pytest.mark.parametrize("has_lease", [False, True])
@virtual_time
async def test_bad_reading_does_not_make_a_write_look_redundant(tmp_path, has_lease):
    async with charger(tmp_path) as (gateway, device, _):
        if has_lease:
            await gateway.write("pump", limit=16)
            await asyncio.sleep(25)
        misread(device, 0)
        await gateway.write("pump", limit=0)
        assert device["limit"] == 0
        await asyncio.sleep(62)
    assert device["limit"] == SAFE


@pytest.mark.medium
@pytest.mark.parametrize("readings", [[1, 65535], [1, 1, 65535]])
@virtual_time
async def test_repeat_of_a_bit_does_not_write_a_bad_reading_to_its_register(tmp_path, readings):
    async with charger(tmp_path, "pump", safe=False, repeats=True) as (gateway, device, _):
        await gateway.write("pump", pump=True)
        await asyncio.sleep(17)
        misread(device, *readings, register=20)
        await asyncio.sleep(10)
        assert device.fetch("holding_register", 20, 1) == [1]


@pytest.mark.medium
@virtual_time
async def test_second_reading_decides_that_another_client_has_taken_over(tmp_path):
    with capture("gateway.write.overruled") as events:
        async with charger(tmp_path) as (gateway, device, _):
            await gateway.write("pump", limit=16)
            await asyncio.sleep(15)
            device["limit"] = 20
            misread(device, 65535)
            await asyncio.sleep(60)
    assert written(device) == [16]
    assert [event.metadata["new"] for event in events] == ["20"]


# -- Devices without function 5 or 6 --------------------------------------------------------------


@virtual_time
async def test_lease_begun_with_function_16_ends_on_a_device_without_function_6(tmp_path):
    async with charger(tmp_path) as (_, device, client):
        remove_functions(device, 6)
        assert (await client.write_register(10, 16)).exception_code == 1
        assert not (await client.write_registers(10, [16])).isError()
        await asyncio.sleep(62)
    assert written(device) == [16, SAFE]
    assert write_functions(device) == [6, 16, 6, 16]


@pytest.mark.medium
@pytest.mark.parametrize("repeats", [False, True])
@pytest.mark.parametrize("name", ["relay", "fan"])
@virtual_time
async def test_lease_of_a_coil_or_bit_ends_on_a_device_without_single_writes(
    tmp_path, name, repeats
):
    with capture("gateway.write.*") as events:
        async with charger(tmp_path, name, safe=False, repeats=repeats) as (gateway, device, _):
            remove_functions(device, 5, 6, 22)
            await gateway.write("pump", **{name: True})
            assert device[name]
            await asyncio.sleep(62)
    assert not device[name]
    assert outcomes(events) == ["done", "reverted"]


@pytest.mark.medium
@pytest.mark.parametrize(
    ("name", "single_writes", "code", "functions"),
    [
        ("limit", True, 1, [6, 16]),
        ("limit", True, 4, [6]),
        ("limit", False, 1, [16]),
        ("energy", True, 1, [16]),
    ],
)
@virtual_time
async def test_only_an_illegal_single_write_is_sent_again(
    tmp_path, name, single_writes, code, functions
):
    async with site(tmp_path, {name: {}}, single_writes=single_writes) as (gateway, device, _):
        device.inject(Refuse(code), only="write")
        assert await write_fails(gateway, **{name: 16})
    assert write_functions(device) == functions


@pytest.mark.medium
@pytest.mark.parametrize("ending", ["expiry", "shutdown"])
@pytest.mark.parametrize("fault", [LOST_REQUEST, Refuse(11)], ids=str)
@pytest.mark.parametrize(("name", "address"), [("limit", 10), ("command", 30)])
@virtual_time
async def test_safe_value_reaches_a_device_that_ignores_function_6(
    tmp_path, name, address, fault, ending
):
    async with charger(tmp_path, name) as (gateway, device, client):
        remove_functions(device, 6, fault=fault)
        assert not (await client.write_registers(address, [16])).isError()
        await (gateway.stop() if ending == "shutdown" else asyncio.sleep(65))
        assert written(device) == [16, SAFE]


@pytest.mark.medium
@virtual_time
async def test_lost_request_does_not_keep_the_safe_value_from_a_device_without_function_16(
    tmp_path,
):
    async with charger(tmp_path) as (gateway, device, _):
        remove_functions(device, 16)
        await gateway.write("pump", limit=16)
        device.inject(LOST_REQUEST, only="write", times=1)
        await asyncio.sleep(66)
        assert written(device) == [16, SAFE]
