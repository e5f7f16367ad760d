# SPDX-License-Identifier: Apache-2.0
"""Warnings clear, name the option to change, and recognize temperatures below zero."""

import pytest

from heliograph._tools.plausibility import Watch
from heliograph._tools.plausibility.checks import doubts
from heliograph.modboss import Schema
from tests.tools.plausibility.support import (
    METER_VALUES,
    doubts_after_misreading,
    meter_schema,
    three_phase_mappings,
    unitless_mappings,
)


def single(name, **options):
    row = {"name": name, "type": "input_register", "address": 0, **options}
    return Schema.from_mappings("device", [row]).mappings


def active(watch, readings, start=0):
    """Return the names with a warning after each reading."""
    found = []
    for number, reading in enumerate(readings, start):
        watch.take(reading, 10.0 * number)
        found.append(sorted(watch.doubts))
    return found


@pytest.mark.parametrize("readings", [3, 20])  # 20 reaches the cooldown of the search
@pytest.mark.parametrize("wrong", [{"frequency": 500.0}, {"voltage": 23.0}])
def test_warning_clears_after_three_plausible_readings(wrong, readings):
    watch = Watch(meter_schema().mappings)
    active(watch, [METER_VALUES | wrong] * readings)
    assert watch.since == 20

    found = active(
        watch,
        [
            METER_VALUES,
            METER_VALUES,
            METER_VALUES | wrong,
            METER_VALUES,
            METER_VALUES,
            METER_VALUES,
        ],
        readings,
    )

    assert found == [[*wrong]] * 5 + [[]]
    assert watch.since is None


@pytest.mark.medium
def test_cleared_warning_is_reported_again():
    watch, wrong = Watch(meter_schema().mappings), METER_VALUES | {"temperature": 2000.0}

    readings = [wrong] * 3 + [METER_VALUES] * 3 + [wrong] * 3
    new = [len(watch.take(each, 10.0 * number)) for number, each in enumerate(readings)]

    assert (new, watch.since) == ([0, 0, 1, 0, 0, 0, 0, 0, 1], 80)


@pytest.mark.medium
def test_broken_sensor_does_not_keep_other_warnings_active():
    watch, broken = Watch(meter_schema().mappings), METER_VALUES | {"temperature": 2000.0}

    found = active(watch, [broken | {"frequency": 500.0}] * 3 + [broken] * 3)

    assert (found[2], found[5]) == (["frequency", "temperature"], ["temperature"])


@pytest.mark.medium
def test_stale_value_does_not_clear_its_warning():
    watch, wrong = Watch(meter_schema().mappings), METER_VALUES | {"frequency": 500.0}
    active(watch, [wrong] * 3)

    for number in range(3, 10):
        watch.take(wrong, 10.0 * number, {"frequency"})

    assert [*watch.doubts] == ["frequency"]


def test_counter_warning_lasts_until_the_counter_matches_the_power():
    watch, energy, found = Watch(unitless_mappings("active_power", "energy_import")), 1e5, []
    for minute in range(120):
        power = 150.01 + minute % 7
        energy += power / 60 * (10 if minute < 80 else 1)
        watch.take({"active_power": power, "energy_import": energy}, 60.0 * minute)
        found.append([*watch.doubts])

    assert found[62:80] == [["energy_import"]] * 18
    watch.take({"active_power": power, "energy_import": energy + power / 60}, 60.0 * 120)
    assert not watch.doubts


@pytest.mark.parametrize(
    ("options", "registers", "codec"),
    [
        ({"codec": "uint16", "scale": 0.1, "unit": "Cel"}, [0xFFE2], "int16"),
        ({"codec": "uint16", "scale": 0.01, "unit": "°C"}, [0xF830], "int16"),
        ({"codec": "uint16", "scale": 0.1, "offset": -10, "unit": "Cel"}, [0xFFE2], "int16"),
        ({"codec": "uint16", "scale": 0.1, "quantity": "temperature"}, [0xFFE2], "int16"),
        ({"codec": "uint32", "scale": 0.1, "unit": "Cel"}, [0xFFFF, 0xFFE2], "int32"),
        ({"unit": "Cel"}, [0xFFFD], "int16"),
    ],
)
def test_unsigned_temperature_below_zero_needs_a_signed_codec(options, registers, codec):
    wrong, right = single("Außen", **options), single("Außen", **options | {"codec": codec})

    [warning] = doubts(wrong, {"Außen": wrong["Außen"].decode(registers)})

    assert warning.fitting == pytest.approx(right["Außen"].decode(registers))
    assert str(warning).endswith(f"(`codec: {codec}`)")


def test_unsigned_temperature_of_all_ones_may_be_a_missing_value():
    [warning] = doubts(single("t", codec="uint16", scale=0.1, unit="Cel"), {"t": 6553.5})

    assert str(warning).endswith(
        "-0.1 Cel (`codec: int16`), or it means 'no value' (`missing: 0xFFFF`)"
    )


@pytest.mark.parametrize(("scale", "value"), [(0.1, 1250.0), (0.01, 520.0), (0.001, 64.0)])
def test_high_temperature_is_not_taken_for_a_negative_one(scale, value):
    assert doubts(single("kiln", codec="uint16", scale=scale, unit="Cel"), {"kiln": value}) == []


@pytest.mark.parametrize(
    ("right", "wrong", "options"),
    [
        ({}, {"word_order": "little"}, "`word_order: little`"),
        ({"word_order": "little"}, {}, "`word_order: little`"),
        ({}, {"byte_order": "little"}, "`byte_order: little`"),
    ],
)
def test_warning_names_the_order_to_set(right, wrong, options):
    found = doubts_after_misreading(
        three_phase_mappings("float32", **right), three_phase_mappings("float32", **wrong)
    )

    assert found[0].options.startswith(options.replace("little", "big") if wrong else options)


def test_declared_quantity_enables_its_rule_for_any_name():
    assert doubts(single("Ladung", codec="uint16", unit="%"), {"Ladung": 640}) == []
    [warning] = doubts(
        single("Ladung", codec="uint16", unit="%", quantity="battery"), {"Ladung": 640}
    )

    assert warning.reason == "a percentage is between 0 and 100 %"


def test_declared_setting_is_not_compared_with_measurements():
    values = METER_VALUES | {"current": 1.0}

    assert doubts(meter_schema().mappings, values)
    assert doubts(meter_schema(current={"kind": "setting"}).mappings, values) == []


@pytest.mark.medium
def test_swapped_words_are_named_even_if_a_shifted_address_hides_another_error():
    rows = [
        ("voltage_l2", 3, "int32", 0.1, "V", 229.8),
        ("voltage_l3", 5, "int32", 0.1, "V", 232.4),
        ("current_l1", 7, "int32", 0.01, "A", 5.21),
        ("current_l3", 11, "int32", 0.01, "A", 6.02),
        ("frequency", 18, "int16", 0.1, "Hz", 500.2),  # its scale is wrong, too
        ("active_power_l1", 32, "int32", 1, "W", 1170),
    ]
    keys = ("name", "address", "codec", "scale", "unit")
    mappings = [{"type": "input_register", **dict(zip(keys, row, strict=False))} for row in rows]
    right, wrong = (
        Schema.from_mappings("meter", mappings, word_order=order).mappings
        for order in ("big", "little")
    )
    values = {name: wrong[name].decode(right[name].encode(value)) for name, *_, value in rows}

    first, *_ = doubts(wrong, values)

    assert first.change.startswith("an address one higher or swapped words")
    assert first.options.startswith("`address` +1 or `word_order: big`")


def test_integer_with_the_bits_of_an_infinite_float_is_checked():
    schema = meter_schema(frequency={"scale": 1})

    warnings = doubts(schema.mappings, {**METER_VALUES, "frequency": 0x7F80_0000})

    assert [warning.name for warning in warnings] == ["frequency"]
