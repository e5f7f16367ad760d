# SPDX-License-Identifier: Apache-2.0
"""A mistake that would cause wrong values turns off only its part, and is reported."""

from __future__ import annotations

import asyncio
import json
import sys
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from heliograph._cli.root import root
from heliograph.apps.gateway import GatewayConfig, load
from heliograph.apps.gateway._config.alarm_limits import comparable_numbers
from heliograph.apps.gateway._meter_registers import METERS, meter
from heliograph.catalog import ConfigError
from heliograph.modboss.profiles import profiles
from heliograph.testing import capture
from tests.support.gateway import gateway_with_device, gateway_with_proxy, run_gateway, serve_device
from tests.support.virtual_time import virtual_time

PUMP_FILE = """\
holding_registers:
  speed: {address: 0, codec: uint16, mode: rw}
  level: {address: 1, codec: int16}
  label: {address: 3, count: 4, codec: text}
  seconds: {address: 7, codec: uint16, unit: s, mode: rw}
  minutes: {address: 8, codec: uint16, unit: min, mode: rw}
  coarse: {address: 9, codec: uint16, unit: s, scale: 60, mode: w}
"""
AMBIGUOUS_MAPPING = "  volume: {address: 11, codec: uint16, multiply_by: 10}\n"
LISTEN = "127.0.0.1:5020"


@pytest.fixture(autouse=True)
def _device_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("pump.yaml").write_text(PUMP_FILE)


def load_devices(**devices: dict[str, Any]) -> GatewayConfig:
    """Load a gateway file whose devices default to the same address, unit and schema."""
    defaults = {"address": "tcp://127.0.0.1", "schema": "pump.yaml"}
    entries = {name: defaults | entry for name, entry in devices.items()}
    Path("gateway.yaml").write_text(json.dumps({"devices": entries}))
    return load("gateway.yaml")


def only(*names: str) -> dict[str, Any]:
    return {"groups": {"some": {"names": names}}}


def disabled_devices(config: GatewayConfig) -> list[str]:
    return [name for name, device in config.devices.items() if device.disabled]


# -- Devices --------------------------------------------------------------------------------------


def test_polled_bits_that_are_too_many_to_export_are_a_mistake() -> None:
    Path("pump.yaml").write_text(
        "coils: {few: {address: 0, count: 64, codec: bits}, "
        "many: {address: 64, count: 65, codec: bits}}"
    )

    config = load_devices(pump={}, other={"unit": 2, **only("few")})

    assert list(config.mistakes) == ["devices.pump.schema.many"]
    assert "split it" in config.mistakes["devices.pump.schema.many"]
    assert disabled_devices(config) == []


def test_ambiguous_device_file_turns_off_only_its_devices() -> None:
    Path("tank.yaml").write_text(PUMP_FILE + AMBIGUOUS_MAPPING)
    tank = {"schema": "tank.yaml", "writes": {"speed": {}}, "serve": [{"listen": LISTEN}]}

    config = load_devices(pump={}, tank=tank, spare={"schema": "tank.yaml", "unit": 2})

    assert disabled_devices(config) == ["tank", "spare"]
    assert "tank.yaml:8" in config.mistakes["devices.tank"]
    assert (config.devices["tank"].writes, config.devices["tank"].serve) == ({}, ())


def test_ambiguous_class_turns_off_only_its_devices_in_every_load(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(sys, "path", [*sys.path])
    Path("ambiguous_tank.py").write_text(
        "from heliograph.modboss import Schema, input_register\n"
        "class Tank(Schema): volume = input_register(0, 'uint16', multiply_by=10)\n"
        "class Pump(Schema): speed = input_register(0, 'uint16')\n"
    )
    devices = {name: {"schema": f"ambiguous_tank:{name}"} for name in ("Tank", "Pump")}
    try:
        assert disabled_devices(load_devices(**devices)) == ["Tank"]
        assert disabled_devices(load_devices(**devices)) == ["Tank"]  # the module is now cached
    finally:
        del sys.modules["ambiguous_tank"]


def test_invalid_device_file_is_still_an_error() -> None:
    Path("pump.yaml").write_text(PUMP_FILE + AMBIGUOUS_MAPPING + "  odd: {address: 20, mode: x}")

    with pytest.raises(ConfigError, match="mode"):
        load_devices(pump={})


def test_only_a_copy_with_identical_values_is_turned_off() -> None:
    Path("valve.yaml").write_text("coils: {open: 0}")

    config = load_devices(
        pump={},
        copy={"address": "tcp://127.0.0.1:502?timeout=9"},
        other_unit={"unit": 2},
        other_schema={"schema": "valve.yaml"},
        other_values=only("level"),
    )

    assert disabled_devices(config) == ["copy"]
    assert "as pump" in config.mistakes["devices.copy"]


@pytest.mark.parametrize(
    ("first", "second", "disabled"),
    [
        ("tcp://h:802", "tls://h:802", ["b"]),
        ("tls://h:802", "tcp://h:802", ["b"]),
        ("tls://h?ca=pump.yaml", "tls://h", ["b"]),
        ("tls://h", "tls://h?timeout=9", []),
        ("rtu:///dev/x?baudrate=9600", "rtu:///dev/x?parity=E", []),
    ],
)
def test_device_whose_tls_conflicts_is_turned_off(
    first: str, second: str, disabled: list[str]
) -> None:
    config = load_devices(b={"address": second, "unit": 2}, a={"address": first})

    assert disabled_devices(config) == disabled
    for name in disabled:
        assert config.devices[name].transport == config.devices["a"].transport


# -- Write rules ----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("duration", "timer", "term"),
    [
        ("1 d", "seconds", "can't hold 86400 s"),
        ("20 s", "coarse", "set to 0"),
        ("80 s", "coarse", "expire after 60 s"),
        ("1 min", "minutes", "has the unit 'min'"),
        ("1 min", "speed", "is the value itself"),
    ],
)
def test_wrong_timer_turns_off_only_its_rule(duration: str, timer: str, term: str) -> None:
    writes = {"speed": {"safe": 0, "for": duration, "timer": timer}, "minutes": {}}

    config = load_devices(
        pump={"writes": writes, "serve": [{"listen": LISTEN, "writes": [*writes]}]}
    )

    assert term in config.mistakes["devices.pump.writes.speed"]
    assert [*config.devices["pump"].writes] == ["minutes"]
    assert config.devices["pump"].serve[0].writes == ("minutes",)


# -- Alarms ---------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("entry", "term"),
    [
        ({"alarms": {"level": {"above": 8}}, **only("speed")}, "is not polled"),
        ({"alarms": {"label": {"above": 8}}}, "is a string"),
        ({"alarms": {"level": {"above": 8}}, "ignore": {"level": {"above": 8}}}, "ignored above 8"),
        ({"alarms": {"level": {"below": 1}}, "ignore": {"level": {"below": 2}}}, "ignored below 2"),
    ],
)
def test_alarm_that_cannot_fire_is_a_mistake(entry: dict[str, Any], term: str) -> None:
    config = load_devices(pump=entry)

    [mistake] = config.mistakes.values()
    assert term in mistake
    assert disabled_devices(config) == []


@pytest.mark.parametrize(
    ("options", "register", "numbers", "is_mistake"),
    [
        ("enum: {0: ok, 1: fault, 9: fault}, alarm_above: 5", 9, [1, 9], True),
        ("enum: {0: ok, 1: fault, 9: fault}, alarm_below: 5", 9, [1, 9], True),
        ("enum: {0: ok, 1: fault, 9: fault}, alarm_above: 0", 0, [0], False),
        ("bit: 4-7, enum: {1: fault, 9: fault}, alarm_above: 5", 0x90, [1, 9], True),
        ("flags: {0: fault, 1: hot, 3: fault}, alarm_above: 5", 0b1010, [0b11, 0b1011], True),
        ("flags: {0: fault, 1: hot, 3: fault}, alarm_above: 0", 0b10, [0b10], False),
    ],
)
def test_limit_applies_to_every_number_of_a_shared_name(
    options: str, register: int, numbers: list[int], is_mistake: bool
) -> None:
    Path("pump.yaml").write_text(f"input_registers: {{status: {{address: 0, {options}}}}}")

    config = load_devices(pump={})

    mapping = config.devices["pump"].schema.mappings["status"]
    assert comparable_numbers(mapping, mapping.decode([register])) == numbers
    assert ("devices.pump.alarms.status" in config.mistakes) == is_mistake


# -- Emulated meters ------------------------------------------------------------------------------


def load_meter(*mappings: str) -> GatewayConfig:
    Path("meter.yaml").write_text("input_registers: {" + ", ".join(mappings) + "}")
    serve = [{"listen": LISTEN, "as": "eastron/sdm630"}, {"listen": "127.0.0.1:5021"}]
    return load_devices(main={"schema": "meter.yaml", "serve": serve})


POWER = "active_power: {address: 0, unit: kW}"
VOLTAGE = "voltage: {address: 1, unit: V}"
SINGLE_PHASE = "active_power_l1: {add: [active_power], unit: kW}"


@pytest.mark.parametrize(
    ("mappings", "term"),
    [
        (["active_power: 0"], "active_power has none instead of W"),
        ([POWER, "energy_import: {address: 2, unit: kW}"], "energy_import has kW"),
        ([POWER, VOLTAGE], "active_power_l1"),
        ([POWER, VOLTAGE, SINGLE_PHASE, "current_l2: {address: 2, unit: A}"], "voltage_l1"),
    ],
)
def test_meter_that_would_guess_is_turned_off(mappings: list[str], term: str) -> None:
    config = load_meter(*mappings)

    assert term in config.mistakes[f"devices.main.serve.{LISTEN}"]
    assert [serve.meter for serve in config.devices["main"].serve] == [None]


@pytest.mark.parametrize(
    "mappings",
    [
        [POWER, "power_factor: 2", "pulses: 3"],
        [POWER, VOLTAGE, SINGLE_PHASE],
        [POWER, "voltage_l1: {address: 1, unit: V}"],
        ["active_power: {address: 0, unit: '%'}", "grid_active_power: {address: 1, unit: kW}"],
    ],
)
def test_meter_whose_served_values_are_clear_is_emulated(mappings: list[str]) -> None:
    assert load_meter(*mappings).mistakes == {}


@pytest.mark.medium
def test_profiles_have_no_mistakes_as_any_meter_that_they_can_emulate() -> None:
    schemas = {profile.name: profile.schema for profile in profiles()}
    for name, schema in schemas.items():
        kinds = [
            kind for kind in METERS if not meter(kind, "a").missing_values(schema.mappings).required
        ]
        serve = [{"listen": f"127.0.0.1:{port}", "as": kind} for port, kind in enumerate(kinds, 1)]
        entry = {"schema": name, "serve": serve} if serve else {"schema": name}
        assert load_devices(a=entry).mistakes == {}
    # The gateway takes such a profile for a single-phase device.
    single_phase = [
        name
        for name, schema in schemas.items()
        if schema.mappings.keys() & {"voltage", "grid_voltage"}
    ]
    assert single_phase == ["eastron/sdm120"]


def test_sunspec_device_can_emulate_a_meter() -> None:
    serve = [{"listen": LISTEN, "as": "sunspec/213"}]

    assert load_devices(a={"schema": "sunspec", "serve": serve}).mistakes == {}


# -- Reporting ------------------------------------------------------------------------------------


@pytest.mark.medium
def test_check_names_a_mistake_but_succeeds_and_the_doctor_fails() -> None:
    Path("pump.yaml").write_text(PUMP_FILE + AMBIGUOUS_MAPPING)
    load_devices(pump={})

    check = CliRunner().invoke(root, ["gateway", "gateway.yaml", "--check"])
    doctor = CliRunner().invoke(root, ["doctor", "gateway.yaml"])

    assert check.exit_code == 0
    assert "mistake: pump is turned off" in check.stderr
    assert doctor.exit_code == 1
    assert "pump is turned off" in doctor.stdout


@virtual_time
async def test_gateway_polls_the_other_devices_and_reports_the_mistake(tmp_path: Path) -> None:
    (tmp_path / "tank.yaml").write_text(PUMP_FILE + AMBIGUOUS_MAPPING)
    async with serve_device(tmp_path, PUMP_FILE) as (_, config):
        pump = config["devices"]["pump"]
        config["devices"]["tank"] = {**pump, "schema": "tank.yaml", "writes": {"speed": {}}}
        with capture("gateway.part.failing", "gateway.device.value") as events:
            async with run_gateway(tmp_path, {**config, "page": "127.0.0.1:0"}) as gateway:
                await gateway.wait_for_device("pump")
                await gateway.wait_for_device("tank", "disabled")
                health = await gateway.health()
                page = await gateway.page()
                command = {"device": "tank", "values": {"speed": 1}, "writer": "", "reason": ""}
                response = await gateway.send_command(command)

    [failure] = health["failures"]
    assert (failure["part"], failure["about"]) == ("config", "devices.tank")
    assert [problem["failure"] for problem in page["problems"]] == [failure["failure"]]
    assert "tank is turned off" in response["error"]
    assert events.names.count("gateway.part.failing") == 1
    assert {event.metadata.get("device") for event in events} == {"pump", None}


@pytest.mark.medium
@virtual_time
async def test_reload_rejects_a_new_mistake_but_can_correct_one_of_several(tmp_path: Path) -> None:
    async with gateway_with_device(tmp_path, PUMP_FILE) as (gateway, _):
        devices = gateway.config["devices"]
        devices["east"] = devices["west"] = devices["pump"]
        with capture("gateway.reload.refused") as events:
            gateway.reload()
            await events.until("gateway.reload.refused")
        assert [*gateway.gateway.config.devices] == ["pump"]

        await gateway.restart()
        devices["east"] = {**devices["pump"], **only("level")}
        gateway.reload()
        await gateway.wait_for_device("east")
        await gateway.wait_for_health(
            lambda health: [failure["about"] for failure in health["failures"]] == ["devices.west"]
        )


@pytest.mark.medium
@pytest.mark.parametrize("mistake", ["schema", "timer", "copy"])
@virtual_time
async def test_stored_lease_of_a_part_that_is_turned_off_ends_in_safe(
    tmp_path: Path, mistake: str
) -> None:
    rule = {"for": 60, "safe": 5}
    async with gateway_with_device(tmp_path, PUMP_FILE, writes={"speed": rule}) as (gateway, pump):
        await gateway.write("pump", speed=90)
        stored_lease = (tmp_path / "gateway.writes").read_bytes()
        await gateway.stop()
        # This is the state after a crash.
        (tmp_path / "gateway.writes").write_bytes(stored_lease)
        pump["speed"] = 90
        if mistake == "schema":
            (tmp_path / "pump.yaml").write_text(PUMP_FILE + AMBIGUOUS_MAPPING)
        elif mistake == "timer":
            rule["timer"] = "minutes"
        else:
            entry = gateway.config["devices"]["pump"]
            gateway.config["devices"] = {"original": {**entry, "writes": {}}, "pump": entry}

        await gateway.start()
        await asyncio.sleep(70)

        assert len(gateway.gateway.config.mistakes) == 1
        assert (pump["speed"], pump["minutes"]) == (5, 0)


@pytest.mark.medium
@virtual_time
async def test_byte_next_to_a_bit_is_no_mistake_and_keeps_that_bit(tmp_path: Path) -> None:
    schema = """
    holding_registers:
      trim: {address: 0, codec: int8, mode: rw}
      fan: {address: 0, bit: 9}
    """
    proxy = gateway_with_proxy(tmp_path, schema, {"fan": True}, writes={"trim": {}})
    async with proxy as (gateway, device, client):
        await gateway.write("pump", trim=-5)
        assert (device["trim"], device["fan"]) == (-5, True)
        assert (await client.write_register(0, 0x0007)).isError()
        assert not (await client.write_register(0, 0x0207)).isError()
        assert (device["trim"], device["fan"]) == (7, True)


@pytest.mark.medium
@virtual_time
async def test_page_has_every_digit_of_a_long_integer(tmp_path: Path) -> None:
    schema = "holding_registers: {serial: {address: 0, codec: uint64}}"
    async with (
        serve_device(tmp_path, schema, {"serial": 1234567890123456}) as (_, config),
        run_gateway(tmp_path, {**config, "page": "127.0.0.1:0"}) as gateway,
    ):
        await gateway.wait_for_device("pump")
        [entry] = (await gateway.page("/device?name=pump"))["values"]

    assert entry["value"] == "1234567890123456"
