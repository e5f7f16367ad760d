# SPDX-License-Identifier: Apache-2.0
"""Conversion of a table's names and units to the standard ones."""

from __future__ import annotations

import random

import pytest

from heliograph._tools.importers.common_names import common_names, common_units, qualified_name_of
from heliograph._tools.importers.proposed_device_file import propose
from heliograph.modboss import Schema


@pytest.mark.parametrize(
    ("name", "unit", "common"),
    [
        ("voltage_l1_n", "V", "voltage_l1"),
        ("phase_b_current", "mA", "current_l2"),
        ("r_phase_power", "kW", "active_power_l1"),
        ("total_active_power", "W", "active_power"),
        ("total_import_active_energy", "kW.h", "energy_import"),
        ("total_power_factor", None, "power_factor"),
        # A switch, another quantity, between two phases, of the neutral conductor, and a setting.
        ("power", None, None),
        ("total_import_reactive_energy", "kvar.h", None),
        ("voltage_l1_l2", "V", None),
        ("line_voltage", "V", None),
        ("neutral_current", "A", None),
        ("active_power_limit", "W", None),
    ],
)
def test_standard_name_is_only_used_if_unambiguous(name, unit, common):
    assert common_names([name], [unit]) == [common or name]


def test_standard_name_is_not_assigned_twice():
    names = ["power", "total_power", "voltage", "system_voltage"]

    assert common_names(names, ["W", "W", "V", "V"]) == names


@pytest.mark.parametrize(
    ("name", "options", "unit", "scale"),
    [
        ("energy_import", {"unit": "kW.h", "scale": 0.01}, "W.h", 10),
        ("battery_charge", {"unit": "%"}, "1", 0.01),
        ("active_power", {"unit": "kW", "scale": 0.001}, "W", None),
        ("pump_power", {"unit": "kW"}, "kW", None),
        ("frequency", {"unit": "Hz"}, "Hz", None),
    ],
)
def test_standard_name_implies_the_standard_unit(name, options, unit, scale):
    common_units(name, options)

    assert (options["unit"], options.get("scale")) == (unit, scale)


@pytest.mark.parametrize(("name", "sign"), [("energy_import", 0), ("active_power", None)])
def test_energy_total_of_zero_is_missing(name, sign):
    options = {"unit": "W.h"}
    common_units(name, options)

    assert options.get("missing") == sign


@pytest.mark.parametrize(
    ("title", "name"),
    [
        ("Import energy (today)", "import_energy_today"),
        ("Energy import [today] (kWh)", "energy_import_today"),
        ("Voltage (max)", "voltage_max"),
        ("Voltage (min)", "voltage_min"),
        ("Voltage (A)", "voltage_a"),
        ("Voltage (mV)", "voltage"),
        ("Temperature (°F)", "temperature"),
        ("Export energy (day)", "export_energy_day"),
        ("Import energy (0.1 kWh)", "import_energy"),
        ("Import energy (1)", "import_energy"),
        ("Pump speed (signed)", "pump_speed"),
        ("State (0: off, 1: on)", "state"),
    ],
)
def test_qualifier_is_kept_if_the_name_would_pass_for_a_standard_one(title, name):
    assert qualified_name_of(title) == name


def test_period_after_a_quantity_is_not_its_unit(tmp_path):
    (tmp_path / "table.csv").write_text("Address,Name\n0,Voltage (min)\n1,Delay (min)\n")

    assert [row.get("unit") for row in propose(tmp_path / "table.csv").mappings] == [None, "min"]


@pytest.mark.parametrize(("codec", "scale"), [("uint16", 0.001), ("uint32", 0.00001)])
def test_small_percent_scale_is_a_ratio_only_if_100_percent_does_not_fit(codec, scale):
    options = {"unit": "%", "scale": 0.001}

    assert "ratio" in common_units("battery_charge", options, codec)
    assert options == {"unit": "1", "scale": scale}


def test_raw_zero_is_a_reading_if_a_total_has_an_offset():
    options = {"unit": "kW.h", "offset": 100}
    common_units("energy_import", options)

    assert "missing" not in options


CONVERSIONS = [
    ("active_power", "kW", 1000),
    ("apparent_power", "kV.A", 1000),
    ("reactive_power", "kvar", 1000),
    ("energy_import", "kW.h", 1000),
    ("energy_export", "MW.h", 1_000_000),
    ("current_l1", "mA", 0.001),
    ("voltage", "mV", 0.001),
    ("battery_charge", "%", 0.01),
]
OPTION_VALUES = {
    "scale": [0.01, 0.1, 0.25, -0.1, 10],
    "offset": [-3200, -0.5, 40],
    "missing": [1, 0x7FFF],
    "word_order": ["little"],
    "minimum": [-100, 0.5],
    "maximum": [99.5, 150],
    "ignore_below": [-20.005, 1.005],
    "ignore_above": [90.005, 2000.005],
    "alarm_below": [-1, 2.5],
    "alarm_above": [80, 99.9],
    "counter": [True, 2.5],
    "scale_factor": [10],
}


def build_mapping(name, codec, options):
    definition = {"name": name, "type": "holding_register", "address": 0, "codec": codec}
    return Schema.from_mappings("device", [definition | options]).mappings[name]


@pytest.mark.medium
@pytest.mark.parametrize(("name", "unit", "factor"), CONVERSIONS)
def test_conversion_preserves_the_physical_value(name, unit, factor):
    generator = random.Random(name)

    def converted(number):
        return None if number is None else pytest.approx(float(number) * factor, rel=1e-9)

    for _ in range(40):
        codec = generator.choice(["int16", "uint16", "int32", "uint32", "int64"])
        options = {
            option: generator.choice(values)
            for option, values in OPTION_VALUES.items()
            if generator.random() < 0.5
        }
        options["unit"] = unit
        before = build_mapping(name, codec, options)
        limits = {key: options[key] for key in ("minimum", "maximum") if key in options}
        common_units(name, options, codec)
        after = build_mapping(name, codec, options)

        assert after.unit != unit
        assert after.alarm_below == converted(before.alarm_below)
        assert after.alarm_above == converted(before.alarm_above)
        for key, limit in limits.items():
            assert options[key] == converted(limit)
        rate = before.ignore.counter
        assert after.ignore.counter == (rate if isinstance(rate, bool) else converted(rate))
        for _ in range(5):
            registers = [generator.choice([1, 2, 500, 32015, 0x7FFF]) for _ in before.addresses]
            if "scale_factor" in options:
                registers[-1] = generator.randrange(3)
            old, new = before.decode(registers), after.decode(registers)
            assert new == converted(old), options
            assert bool(after.ignore.reason(new)) == bool(before.ignore.reason(old)), options
