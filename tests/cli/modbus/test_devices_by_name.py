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
from tests.cli.conftest import Call, call, call_json, folder
from tests.support.sunspec import COMMON_MODEL, model_block, sunspec_device

__all__ = ["call", "call_json", "folder"]

DATA = Path(__file__).parents[2] / "data" / "devices"


def test_profiles_are_listed_and_shown(call: Call, call_json: Callable[..., Any]) -> None:
    listed = call("modbus", "profiles", "eastron").stdout
    shown = call("modbus", "profiles", "eastron/sdm630").stdout
    document = call_json("modbus", "profiles", "eastron/sdm72-v2")

    assert "eastron/sdm120\tEastron SDM120 and SDM230\tnot tested on a device" in listed
    assert "source\thttps://github.com/" in shown
    assert "voltage_l1\tV\tinput_register:0-1" in shown
    assert document["profiles"][0]["tried_on"] == "an SDM72 with one phase connected"
    assert document["profiles"][0]["connection"] == {"unit": 1}


def test_profiles_can_all_be_shown(call: Call) -> None:
    for each in profiles():
        shown = call("modbus", "profiles", each.name)
        assert shown.exit_code == 0, each.name
        assert all(name in shown.stdout for name in each.schema.mappings)


@pytest.mark.parametrize(
    ("word", "fix"), [("toaster", "heliograph modbus import"), ("Eastrn", "did you mean 'eastron'")]
)
def test_a_word_without_a_profile_fails(call: Call, word: str, fix: str) -> None:
    result = call("modbus", "profiles", word)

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
def test_a_device_is_identified_by_reads_alone(call: Call, dump: str, schema: str) -> None:
    virtual = Snapshot.load(DATA / f"{dump}.json").virtual()
    with VirtualServer(virtual) as server:
        result = call("modbus", "identify", server.url)

    assert result.exit_code == ExitCode.OK
    assert schema in result.stdout
    assert f"--unit {virtual.unit}" in result.stderr
    assert all(request.values is None for request in virtual.requests)


def test_a_device_that_fits_nothing_is_said_to_be_unknown(call: Call) -> None:
    with VirtualServer(VirtualDevice(raw={"holding_register": {0: [1, 2, 3]}})) as server:
        result = call("modbus", "identify", server.url, "--unit", "1")

    assert result.exit_code == ExitCode.FINDINGS
    assert "unknown device" in result.stdout


def test_a_device_at_an_unusual_unit_is_to_be_searched_for(call: Call) -> None:
    virtual = Snapshot.load(DATA / "eastron-sdm630.json").virtual()
    with VirtualServer(virtual) as server:
        result = call("modbus", "identify", server.url)

    assert result.exit_code == ExitCode.FINDINGS
    assert f"heliograph modbus scan {server.url}" in result.stderr


def test_a_profile_that_may_fit_is_named_as_such(call: Call) -> None:
    virtual = Snapshot.load(DATA / "sma-modbus-battery.json").virtual()
    with VirtualServer(virtual) as server:
        result = call("modbus", "identify", server.url)

    assert result.exit_code == ExitCode.FINDINGS
    assert "Not sure" in result.stderr
    assert "-s sma/modbus" in result.stderr


def test_a_model_that_cannot_be_read_is_named_beside_the_values(call: Call) -> None:
    with VirtualServer(
        sunspec_device(
            model_block(1, **COMMON_MODEL), model_block(103, W=5, W_SF=0), model_block(803, 6)
        )
    ) as it:
        result = call("modbus", "read", it.url, "-s", "sunspec")

    assert result.exit_code == ExitCode.FINDINGS
    assert "active_power\t5\tW" in result.stdout
    assert "model 803 has 6 registers" in result.stderr


@pytest.mark.parametrize("schema", ["eastron/sdm360", "SDM630"])
def test_a_profile_that_there_is_not_is_a_wrong_option(call: Call, schema: str) -> None:
    result = call("modbus", "read", "127.0.0.1:1", "-s", schema)

    assert result.exit_code == ExitCode.USAGE
    assert "did you mean 'eastron/sdm630'" in result.stderr


def test_a_sunspec_device_is_dumped_as_a_whole_and_served_again(call: Call, folder: Path) -> None:
    virtual = Snapshot.load(DATA / "sunspec-solaredge.json").virtual()
    with VirtualServer(virtual) as server:
        assert call("modbus", "dump", server.url, "-s", "sunspec", "-o", "a.json").exit_code == 0
        refused = call("modbus", "write", server.url, "-s", "sunspec", "active_power=5")

    taken = Snapshot.load(folder / "a.json").objects
    assert taken["holding_register"] == virtual.objects()["holding_register"]
    assert refused.exit_code == ExitCode.USAGE
    assert "cannot write" in refused.stderr
    assert "simulated from a dump" in call("modbus", "serve", "-s", "sunspec").stderr


def test_a_setting_of_a_sunspec_device_is_written_by_name(call: Call) -> None:
    controls = model_block(123, WMaxLimPct=1000, WMaxLimPct_SF=-1, WMaxLim_Ena=0)
    with VirtualServer(sunspec_device(model_block(1, **COMMON_MODEL), controls)) as server:
        settings = ("123.WMaxLimPct=62.54", "123.WMaxLim_Ena=ENABLED")
        result = call("modbus", "write", server.url, "-s", "sunspec", *settings, "--verify")

    assert result.exit_code == 0
    assert "123.WMaxLimPct\t62.5\t%" in result.stdout  # as the device can hold it


def test_a_profile_for_another_model_is_doubted(call: Call) -> None:
    registers = dict.fromkeys(range(40), 0x4800)
    with VirtualServer(VirtualDevice(raw={"input_register": registers})) as server:
        result = call("modbus", "read", server.url, "-s", "eastron/sdm630")

    assert "frequency\trefused" in result.stdout
    assert "Implausible values: voltage_l1" in result.stderr
    assert f"identify {server.url}" in result.stderr


def test_a_float_has_no_more_digits_than_the_device_knows(call: Call) -> None:
    with VirtualServer(Snapshot.load(DATA / "eastron-sdm630.json").virtual()) as server:
        names = ("active_power", "energy_import")
        found = call("modbus", "read", server.url, "-s", "eastron/sdm630", "-u", "11", *names)

    assert "active_power\t11155.122\tW" in found.stdout
    assert "energy_import\t2314087.0\tW.h" in found.stdout


@pytest.mark.medium
def test_a_profile_of_which_the_device_has_nothing_is_doubted(call: Call) -> None:
    with VirtualServer(Snapshot.load(DATA / "goodwe-et.json").virtual()) as server:
        arguments = ("-s", "Huawei/SUN2000", "--unit", "247")
        result = call("modbus", "read", server.url, *arguments)

    assert result.exit_code == ExitCode.FINDINGS
    assert f"Is it another model? `heliograph modbus identify {server.url}`" in result.stderr


def test_a_sunspec_device_is_found_at_the_unit_of_its_maker(call: Call) -> None:
    virtual = sunspec_device(model_block(1, **COMMON_MODEL), model_block(103, W=5, W_SF=0))
    virtual.unit = 126
    other = VirtualDevice(raw={"holding_register": {0: [0, 0]}}, unit=1)
    with VirtualServer(virtual, other) as server:
        found = call("modbus", "read", server.url, "-s", "sunspec", "active_power")
        told = call("modbus", "read", server.url, "-s", "sunspec", "--unit", "1")

    assert "active_power\t5\tW" in found.stdout
    assert "at unit 126" in found.stderr
    assert "no SunSpec marker" in told.stderr
