# SPDX-License-Identifier: Apache-2.0
"""`heliograph modbus profiles` and `identify`, and devices that are read by their names."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from heliograph._cli import ExitCode
from heliograph.modboss.profiles import profiles
from heliograph.modboss.snapshot import Snapshot
from heliograph.modboss.virtual import Close, VirtualDevice, VirtualServer
from tests.support.cli import RunCli
from tests.support.modbus import serve_on_virtual_time
from tests.support.sunspec import COMMON_MODEL, model_block, sunspec_device
from tests.support.timeouts import WAIT_TIMEOUT_S

DATA = Path(__file__).parents[2] / "data" / "devices"
# The default is so short that a response on a real socket may miss it on a busy machine.
LONG_TIMEOUT = f"--timeout={WAIT_TIMEOUT_S}"


def test_profiles_are_listed_and_shown(run_cli: RunCli, run_cli_json: Callable[..., Any]) -> None:
    listed = run_cli("modbus", "profiles", "eastron").stdout
    shown = run_cli("modbus", "profiles", "eastron/sdm630").stdout
    document = run_cli_json("modbus", "profiles", "eastron/sdm72-v2")

    assert "eastron/sdm120\tEastron SDM120 and SDM230\tnot tested on a device" in listed
    assert "source\thttps://github.com/" in shown
    assert "voltage_l1\tV\tinput_register:0-1" in shown
    assert document["profiles"][0]["tried_on"] == "an SDM72 with one phase connected"
    assert document["profiles"][0]["connection"] == {"unit": 1}


@pytest.mark.medium
def test_profiles_can_all_be_shown(run_cli: RunCli) -> None:
    for profile in profiles():
        shown = run_cli("modbus", "profiles", profile.name)
        assert shown.exit_code == 0, profile.name
        assert all(name in shown.stdout for name in profile.schema.mappings)


@pytest.mark.parametrize(
    ("word", "fix"), [("toaster", "heliograph modbus import"), ("Eastrn", "did you mean 'eastron'")]
)
def test_profile_search_without_a_match_fails_with_a_hint(
    run_cli: RunCli, word: str, fix: str
) -> None:
    result = run_cli("modbus", "profiles", word)

    assert result.exit_code == ExitCode.FINDINGS
    assert fix in result.stderr


@pytest.mark.medium
@pytest.mark.parametrize(
    ("dump", "schema"),
    [
        ("sunspec-solaredge", "sunspec"),
        ("goodwe-et", "goodwe/et"),
        ("huawei-sun2000", "huawei/sun2000"),
        ("eastron-sdm72-v2", "eastron/sdm72-v2"),
    ],
)
def test_identify_detects_the_device_without_writing(
    run_cli: RunCli, dump: str, schema: str
) -> None:
    virtual = Snapshot.load(DATA / f"{dump}.json").virtual()
    with VirtualServer(virtual) as server:
        result = run_cli("modbus", "identify", server.url, LONG_TIMEOUT)

    assert result.exit_code == ExitCode.OK
    assert schema in result.stdout
    assert f"--unit {virtual.unit}" in result.stderr
    assert all(request.values is None for request in virtual.requests)


@pytest.mark.medium
def test_identify_reports_an_unknown_device(run_cli: RunCli) -> None:
    with VirtualServer(VirtualDevice(raw={"holding_register": {0: [1, 2, 3]}})) as server:
        result = run_cli("modbus", "identify", server.url, LONG_TIMEOUT, "--unit", "1")

    assert result.exit_code == ExitCode.FINDINGS
    assert "unknown device" in result.stdout


def test_identify_suggests_a_scan_for_an_unusual_unit_id(run_cli: RunCli) -> None:
    virtual = Snapshot.load(DATA / "eastron-sdm630.json").virtual()
    with VirtualServer(virtual) as server:
        result = run_cli("modbus", "identify", server.url, LONG_TIMEOUT)

    assert result.exit_code == ExitCode.FINDINGS
    assert f"heliograph modbus scan {server.url}" in result.stderr


@pytest.mark.medium
def test_identify_marks_a_possible_match_as_uncertain(run_cli: RunCli) -> None:
    virtual = Snapshot.load(DATA / "sma-modbus-battery.json").virtual()
    with VirtualServer(virtual) as server:
        result = run_cli("modbus", "identify", server.url, LONG_TIMEOUT)

    assert result.exit_code == ExitCode.FINDINGS
    assert "Not sure" in result.stderr
    assert "-s sma/modbus" in result.stderr


def test_unreadable_model_is_reported_alongside_the_values(run_cli: RunCli) -> None:
    with VirtualServer(
        sunspec_device(
            model_block(1, **COMMON_MODEL), model_block(103, W=5, W_SF=0), model_block(803, 6)
        )
    ) as server:
        result = run_cli("modbus", "read", server.url, "-s", "sunspec")

    assert result.exit_code == ExitCode.FINDINGS
    assert "active_power\t5\tW" in result.stdout
    assert "model 803 has 6 registers" in result.stderr


@pytest.mark.parametrize("schema", ["eastron/sdm360", "SDM630"])
def test_unknown_profile_is_a_usage_error(run_cli: RunCli, schema: str) -> None:
    result = run_cli("modbus", "read", "127.0.0.1:1", "-s", schema)

    assert result.exit_code == ExitCode.USAGE
    assert "did you mean 'eastron/sdm630'" in result.stderr


def test_sunspec_device_is_dumped_whole_and_rejects_invalid_commands(
    run_cli: RunCli, workdir: Path
) -> None:
    virtual = Snapshot.load(DATA / "sunspec-solaredge.json").virtual()
    with VirtualServer(virtual) as server:
        assert run_cli("modbus", "dump", server.url, "-s", "sunspec", "-o", "a.json").exit_code == 0
        refused = run_cli("modbus", "write", server.url, "-s", "sunspec", "active_power=5")

    dumped = Snapshot.load(workdir / "a.json").objects
    assert dumped["holding_register"] == virtual.objects()["holding_register"]
    assert refused.exit_code == ExitCode.USAGE
    assert "cannot write" in refused.stderr
    assert "simulated from a dump" in run_cli("modbus", "serve", "-s", "sunspec").stderr


def test_sunspec_setting_is_written_by_name(run_cli: RunCli) -> None:
    controls = model_block(123, WMaxLimPct=1000, WMaxLimPct_SF=-1, WMaxLim_Ena=0)
    with VirtualServer(sunspec_device(model_block(1, **COMMON_MODEL), controls)) as server:
        settings = ("123.WMaxLimPct=62.54", "123.WMaxLim_Ena=ENABLED")
        result = run_cli("modbus", "write", server.url, "-s", "sunspec", *settings, "--verify")

    assert result.exit_code == 0
    assert "123.WMaxLimPct\t62.5\t%" in result.stdout  # rounded to the scale factor


@pytest.mark.medium
def test_implausible_values_suggest_another_profile(run_cli: RunCli) -> None:
    registers = dict.fromkeys(range(40), 0x4800)
    with VirtualServer(VirtualDevice(raw={"input_register": registers})) as server:
        result = run_cli("modbus", "read", server.url, "-s", "eastron/sdm630")

    assert "frequency\trefused" in result.stdout
    assert "Implausible values: voltage_l1" in result.stderr
    assert f"identify {server.url}" in result.stderr


def test_float32_is_shown_with_single_precision(run_cli: RunCli) -> None:
    with VirtualServer(Snapshot.load(DATA / "eastron-sdm630.json").virtual()) as server:
        names = ("active_power", "energy_import")
        result = run_cli("modbus", "read", server.url, "-s", "eastron/sdm630", "-u", "11", *names)

    assert "active_power\t11155.122\tW" in result.stdout
    assert "energy_import\t2314087.0\tW.h" in result.stdout


def test_fully_rejected_profile_suggests_identify(run_cli: RunCli) -> None:
    server = VirtualServer(Snapshot.load(DATA / "goodwe-et.json").virtual(), port=5020)
    with serve_on_virtual_time(server):
        arguments = ("-s", "Huawei/SUN2000", "--unit", "247")
        result = run_cli("modbus", "read", server.url, *arguments)

    assert result.exit_code == ExitCode.FINDINGS
    assert f"Is it another model? `heliograph modbus identify {server.url}`" in result.stderr


@pytest.mark.medium
def test_sunspec_device_is_found_at_a_vendor_default_unit_id(run_cli: RunCli) -> None:
    virtual = sunspec_device(model_block(1, **COMMON_MODEL), model_block(103, W=5, W_SF=0))
    virtual.unit = 126
    other = VirtualDevice(raw={"holding_register": {0: [0, 0]}}, unit=1)
    with VirtualServer(virtual, other) as server:
        result = run_cli("modbus", "read", server.url, "-s", "sunspec", "active_power")
        document = run_cli("modbus", "read", server.url, "-s", "sunspec", "--json").stdout
        unrecognized = run_cli("modbus", "read", server.url, "-s", "sunspec", "--unit", "1")

    assert "active_power\t5\tW" in result.stdout
    assert "at unit 126" in result.stderr
    assert json.loads(document)["device"]["unit"] == 126
    assert "no SunSpec marker" in unrecognized.stderr


@pytest.mark.parametrize("command", [["identify"], ["read", "-s", "SunSpec"]], ids=" ".join)
def test_unit_search_continues_after_a_closed_connection(
    run_cli: RunCli, command: list[str]
) -> None:
    absent = VirtualDevice(raw={"holding_register": {0: 0}}, unit=1)
    absent.inject(Close())
    inverter = sunspec_device(model_block(1, **COMMON_MODEL), model_block(103, W=5, W_SF=0))
    inverter.unit = 126
    server = VirtualServer(absent, inverter, port=5020)
    with serve_on_virtual_time(server):
        result = run_cli("modbus", *command, server.url)

    assert result.exit_code == ExitCode.OK
    assert "unit 126" in result.stderr


@pytest.mark.medium
def test_identify_survives_a_disconnect_at_another_profiles_registers(run_cli: RunCli) -> None:
    meter = Snapshot.load(DATA / "eastron-sdm72-v2.json").virtual()
    meter.inject(Close(), object_type="holding_register", addresses=range(39000))
    server = VirtualServer(meter, port=5020)
    with serve_on_virtual_time(server):
        result = run_cli("modbus", "identify", server.url)

    assert result.exit_code == ExitCode.OK
    assert "eastron/sdm72-v2" in result.stdout


def test_watch_table_shows_a_sunspec_name_that_the_device_lacks(
    run_cli: RunCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("FORCE_COLOR", "1")
    server = VirtualServer(sunspec_device(model_block(103, W=1234, W_SF=0)), port=5020)
    with serve_on_virtual_time(server):
        names = ("grid_active_power", "active_power")
        result = run_cli("modbus", "watch", server.url, "-s", "sunspec", *names, "--updates", "2")

    assert "1234" in result.stdout
    assert "missing" in result.stdout


def test_warning_about_an_infinite_value_is_valid_json(run_cli: RunCli) -> None:
    with VirtualServer(VirtualDevice(raw={"input_register": {12: [0x7F80, 0]}})) as server:
        options = ("-s", "eastron/sdm120", "--json")
        result = run_cli("modbus", "read", server.url, *options, "active_power")

    assert json.loads(result.stdout)["doubts"][0]["value"] == "Infinity"


@pytest.mark.medium
def test_identify_tries_the_other_framing_after_a_disconnect(run_cli: RunCli) -> None:
    inverter = sunspec_device(model_block(1, **COMMON_MODEL), model_block(103, W=5, W_SF=0))
    server = VirtualServer(inverter, port=5020)
    with serve_on_virtual_time(server):
        result = run_cli("modbus", "identify", f"rtu+{server.url}", "--unit", "1")

    assert f"heliograph modbus read {server.url} " in result.stderr
