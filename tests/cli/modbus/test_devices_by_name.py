# SPDX-License-Identifier: Apache-2.0
"""`heliograph modbus profiles` and `identify`, and devices that are read by their names."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from heliograph.cli import ExitCode
from heliograph.modboss.profiles import profiles
from heliograph.modboss.snapshot import Snapshot
from heliograph.modboss.virtual import VirtualDevice, VirtualServer
from tests.support.cli import RunCli
from tests.support.modbus import serve_on_virtual_time
from tests.support.sunspec import COMMON_MODEL, model_block, sunspec_device

DATA = Path(__file__).parents[2] / "data" / "devices"


def test_profiles_are_listed_and_shown(run_cli: RunCli, run_cli_json: Callable[..., Any]) -> None:
    listed = run_cli("modbus", "profiles", "eastron").stdout
    shown = run_cli("modbus", "profiles", "eastron/sdm630").stdout
    document = run_cli_json("modbus", "profiles", "eastron/sdm72-v2")

    assert "eastron/sdm120\tEastron SDM120 and SDM230\tnot tested on a device" in listed
    assert "source\thttps://github.com/" in shown
    assert "voltage_l1\tV\tinput_register:0-1" in shown
    assert document["profiles"][0]["tried_on"] == "an SDM72 with one phase connected"
    assert document["profiles"][0]["connection"] == {"unit": 1}


def test_profiles_can_all_be_shown(run_cli: RunCli) -> None:
    for each in profiles():
        shown = run_cli("modbus", "profiles", each.name)
        assert shown.exit_code == 0, each.name
        assert all(name in shown.stdout for name in each.schema.mappings)


@pytest.mark.parametrize(
    ("word", "fix"), [("toaster", "heliograph modbus import"), ("Eastrn", "did you mean 'eastron'")]
)
def test_a_word_without_a_profile_fails(run_cli: RunCli, word: str, fix: str) -> None:
    result = run_cli("modbus", "profiles", word)

    assert result.exit_code == ExitCode.FINDINGS
    assert fix in result.stderr


@pytest.mark.parametrize(
    ("dump", "schema"),
    [
        ("sunspec-solaredge", "sunspec"),
        ("goodwe-et", "goodwe/et"),
        ("huawei-sun2000", "huawei/sun2000"),
        ("eastron-sdm72-v2", "eastron/sdm72-v2"),
    ],
)
def test_a_device_is_identified_by_reads_alone(run_cli: RunCli, dump: str, schema: str) -> None:
    virtual = Snapshot.load(DATA / f"{dump}.json").virtual()
    with VirtualServer(virtual) as server:
        result = run_cli("modbus", "identify", server.url)

    assert result.exit_code == ExitCode.OK
    assert schema in result.stdout
    assert f"--unit {virtual.unit}" in result.stderr
    assert all(request.values is None for request in virtual.requests)


def test_a_device_that_fits_nothing_is_said_to_be_unknown(run_cli: RunCli) -> None:
    with VirtualServer(VirtualDevice(raw={"holding_register": {0: [1, 2, 3]}})) as server:
        result = run_cli("modbus", "identify", server.url, "--unit", "1")

    assert result.exit_code == ExitCode.FINDINGS
    assert "unknown device" in result.stdout


def test_a_device_at_an_unusual_unit_is_to_be_searched_for(run_cli: RunCli) -> None:
    virtual = Snapshot.load(DATA / "eastron-sdm630.json").virtual()
    with VirtualServer(virtual) as server:
        result = run_cli("modbus", "identify", server.url)

    assert result.exit_code == ExitCode.FINDINGS
    assert f"heliograph modbus scan {server.url}" in result.stderr


def test_a_profile_that_may_fit_is_named_as_such(run_cli: RunCli) -> None:
    virtual = Snapshot.load(DATA / "sma-modbus-battery.json").virtual()
    with VirtualServer(virtual) as server:
        result = run_cli("modbus", "identify", server.url)

    assert result.exit_code == ExitCode.FINDINGS
    assert "Not sure" in result.stderr
    assert "-s sma/modbus" in result.stderr


def test_a_model_that_cannot_be_read_is_named_beside_the_values(run_cli: RunCli) -> None:
    with VirtualServer(
        sunspec_device(
            model_block(1, **COMMON_MODEL), model_block(103, W=5, W_SF=0), model_block(803, 6)
        )
    ) as it:
        result = run_cli("modbus", "read", it.url, "-s", "sunspec")

    assert result.exit_code == ExitCode.FINDINGS
    assert "active_power\t5\tW" in result.stdout
    assert "model 803 has 6 registers" in result.stderr


@pytest.mark.parametrize("schema", ["eastron/sdm360", "SDM630"])
def test_a_profile_that_there_is_not_is_a_wrong_option(run_cli: RunCli, schema: str) -> None:
    result = run_cli("modbus", "read", "127.0.0.1:1", "-s", schema)

    assert result.exit_code == ExitCode.USAGE
    assert "did you mean 'eastron/sdm630'" in result.stderr


def test_a_sunspec_device_is_dumped_as_a_whole_and_served_again(
    run_cli: RunCli, workdir: Path
) -> None:
    virtual = Snapshot.load(DATA / "sunspec-solaredge.json").virtual()
    with VirtualServer(virtual) as server:
        assert run_cli("modbus", "dump", server.url, "-s", "sunspec", "-o", "a.json").exit_code == 0
        refused = run_cli("modbus", "write", server.url, "-s", "sunspec", "active_power=5")

    taken = Snapshot.load(workdir / "a.json").objects
    assert taken["holding_register"] == virtual.objects()["holding_register"]
    assert refused.exit_code == ExitCode.USAGE
    assert "cannot write" in refused.stderr
    assert "simulated from a dump" in run_cli("modbus", "serve", "-s", "sunspec").stderr


def test_a_setting_of_a_sunspec_device_is_written_by_name(run_cli: RunCli) -> None:
    controls = model_block(123, WMaxLimPct=1000, WMaxLimPct_SF=-1, WMaxLim_Ena=0)
    with VirtualServer(sunspec_device(model_block(1, **COMMON_MODEL), controls)) as server:
        settings = ("123.WMaxLimPct=62.54", "123.WMaxLim_Ena=ENABLED")
        result = run_cli("modbus", "write", server.url, "-s", "sunspec", *settings, "--verify")

    assert result.exit_code == 0
    assert "123.WMaxLimPct\t62.5\t%" in result.stdout  # as the device can hold it


def test_a_profile_for_another_model_is_doubted(run_cli: RunCli) -> None:
    registers = dict.fromkeys(range(40), 0x4800)
    with VirtualServer(VirtualDevice(raw={"input_register": registers})) as server:
        result = run_cli("modbus", "read", server.url, "-s", "eastron/sdm630")

    assert "frequency\trefused" in result.stdout
    assert "Implausible values: voltage_l1" in result.stderr
    assert f"identify {server.url}" in result.stderr


def test_a_float_has_no_more_digits_than_the_device_knows(run_cli: RunCli) -> None:
    with VirtualServer(Snapshot.load(DATA / "eastron-sdm630.json").virtual()) as server:
        names = ("active_power", "energy_import")
        found = run_cli("modbus", "read", server.url, "-s", "eastron/sdm630", "-u", "11", *names)

    assert "active_power\t11155.122\tW" in found.stdout
    assert "energy_import\t2314087.0\tW.h" in found.stdout


def test_a_profile_of_which_the_device_has_nothing_is_doubted(run_cli: RunCli) -> None:
    server = VirtualServer(Snapshot.load(DATA / "goodwe-et.json").virtual(), port=5020)
    with serve_on_virtual_time(server):
        arguments = ("-s", "Huawei/SUN2000", "--unit", "247")
        result = run_cli("modbus", "read", server.url, *arguments)

    assert result.exit_code == ExitCode.FINDINGS
    assert f"Is it another model? `heliograph modbus identify {server.url}`" in result.stderr


def test_a_sunspec_device_is_found_at_the_unit_of_its_maker(run_cli: RunCli) -> None:
    virtual = sunspec_device(model_block(1, **COMMON_MODEL), model_block(103, W=5, W_SF=0))
    virtual.unit = 126
    other = VirtualDevice(raw={"holding_register": {0: [0, 0]}}, unit=1)
    with VirtualServer(virtual, other) as server:
        found = run_cli("modbus", "read", server.url, "-s", "sunspec", "active_power")
        unrecognized = run_cli("modbus", "read", server.url, "-s", "sunspec", "--unit", "1")

    assert "active_power\t5\tW" in found.stdout
    assert "at unit 126" in found.stderr
    assert "no SunSpec marker" in unrecognized.stderr
