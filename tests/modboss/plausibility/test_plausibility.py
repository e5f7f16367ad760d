# SPDX-License-Identifier: Apache-2.0
"""Right device files are never doubted, and those with a mistake are, with what mends them."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from heliograph.modboss import Device, Schema, Tcp
from heliograph.modboss.plausibility import Doubt, Plausibility, Watch, doubts, summaries
from heliograph.modboss.profiles import profile, profiles
from heliograph.modboss.snapshot import Snapshot
from heliograph.modboss.sunspec import SunSpec
from heliograph.modboss.virtual import VirtualServer
from tests.modboss.plausibility.evaluation import (
    START_HOURS,
    corrects_mistake,
    simulate_sensor_failures,
    simulate_week,
    suggested_changes,
    supported_sites,
)
from tests.modboss.plausibility.simulation import (
    IMPLICIT_UNIT_FACTORS,
    MISTAKES,
    SimulatedPlant,
    SimulatedRegisters,
    Site,
    schema_with_mistake,
)
from tests.modboss.plausibility.support import (
    METER_VALUES,
    doubts_after_misreading,
    meter_schema,
    three_phase_mappings,
    unitless_mappings,
)
from tests.support.timeouts import WAIT_TIMEOUT_S

DUMPS = Path("tests/data/devices")


@pytest.mark.medium
@pytest.mark.parametrize("name", [each.name for each in profiles()])
def test_a_right_device_file_is_not_doubted_in_a_week(name: str) -> None:
    found = profile(name)
    for site in supported_sites(found):
        assert simulate_week(found, found.schema, site, 15000) == (41, [])


@pytest.mark.medium
@pytest.mark.parametrize("implicit_units", IMPLICIT_UNIT_FACTORS)
@pytest.mark.parametrize("name", ["eastron/sdm630", "huawei/sun2000", "victron/gx"])
def test_a_right_device_file_without_units_is_not_doubted(
    name: str, implicit_units: str, tmp_path: Path
) -> None:
    found = profile(name)
    schema = schema_with_mistake(found, None, tmp_path, implicit_units)
    for site in supported_sites(found):
        assert simulate_week(found, schema, site, 15000) == (41, [])


# Mistakes that a minute of readings can't reveal: only the energy counters have two words, no value
# has two words, or the neighboring registers hold plausible values.
NOT_DETECTED_IN_A_MINUTE = {
    "deye/hybrid-3p-lv": {"words swapped", "address one too high"},
    "solax/hybrid": {"address one too high"},
    "victron/gx": {"words swapped", "address one too high"},
    "victron/gx-grid-meter": {"words swapped"},
}


@pytest.mark.slow
@pytest.mark.parametrize("name", [each.name for each in profiles()])
def test_mistakes_are_detected_within_a_minute(name: str, tmp_path: Path) -> None:
    found = profile(name)
    skipped = {"energy times 10", *NOT_DETECTED_IN_A_MINUTE.get(name, ())}
    for mistake in MISTAKES:
        if mistake not in skipped:
            changes = suggested_changes(
                found, schema_with_mistake(found, mistake, tmp_path), START_HOURS[1], 60, 10
            )
            assert corrects_mistake(changes, mistake), (mistake, changes)


@pytest.mark.medium
@pytest.mark.parametrize(
    ("name", "mistake", "doubted"),
    [
        ("eastron/sdm120", "energy times 10", "energy_import"),
        ("victron/gx-grid-meter", "words swapped", "energy_import"),
    ],
)
@pytest.mark.parametrize("implicit_units", [None, "kWh"])
def test_a_counter_shows_a_mistake_within_hours(
    name: str, mistake: str, doubted: str, implicit_units: str | None, tmp_path: Path
) -> None:
    found = profile(name)
    schema, registers = (
        schema_with_mistake(found, mistake, tmp_path, implicit_units),
        SimulatedRegisters(found),
    )
    watch, plant = (
        Watch(schema.mappings),
        SimulatedPlant(Site(phases=1, load=5.0, pv=0.0), time_s=8 * 3600),
    )
    for _ in range(180):
        plant.advance(60)
        registers.update_from(plant)
        watch.take(registers.read(schema), plant.time_s)

    assert [*watch.doubts] == [doubted]
    assert watch.doubts[doubted].change == MISTAKES[mistake].correction


@pytest.mark.medium
@pytest.mark.parametrize("path", sorted(DUMPS.glob("*.expected.json")), ids=lambda each: each.name)
def test_registers_of_real_devices_are_not_doubted(path: Path) -> None:
    about = json.loads(path.read_text("utf-8"))
    virtual = Snapshot.load(path.with_name(path.name.replace(".expected", ""))).virtual()
    schema = SunSpec if about["schema"] == "sunspec" else profile(about["schema"]).schema
    with VirtualServer(virtual) as server:
        tcp = Tcp("127.0.0.1", server.port, timeout=WAIT_TIMEOUT_S)
        with Device(schema, tcp, virtual.unit, connect_delay=0, message_spacing=0) as device:
            values = device.read("all", on_refusal="split", on_decode_error="omit")
            mappings = device.schema.mappings

    assert Plausibility(mappings).numbers(values)
    assert doubts(mappings, values) == []


def test_a_doubt_names_the_change_that_makes_the_value_right() -> None:
    values = {**METER_VALUES, "active_power": 2300000.0}

    (doubt,) = doubts(meter_schema().mappings, values)

    assert str(doubt) == (
        "active_power is 2.3e+06 W: it is far above voltage times current; with a scale 1000 times "
        "smaller it would be 2300 W (`scale: 0.0001`)"
    )


def test_summary_lists_all_values_with_the_same_mistake() -> None:
    values = {name: value * 10 for name, value in METER_VALUES.items()}

    ((first, text),) = summaries(doubts(meter_schema().mappings, values))

    assert first.name == "voltage"
    assert text.endswith("V (`scale: 0.01`). The same is true of active_power, current, frequency")


def test_a_broken_sensor_is_doubted_without_a_change() -> None:
    (doubt,) = doubts(meter_schema().mappings, {**METER_VALUES, "temperature": 2000.0})

    assert (doubt.name, doubt.change, doubt.fitting) == ("temperature", "", None)


def test_a_meaning_ends_a_doubt_or_makes_one_possible() -> None:
    values = {**METER_VALUES, "frequency": 5.0}

    assert [each.name for each in doubts(meter_schema().mappings, values)] == ["frequency"]
    assert not doubts(meter_schema(frequency={"meaning": "other"}).mappings, values)

    mappings = meter_schema(frequency={"name": "f", "meaning": "grid_frequency"}).mappings
    assert [each.name for each in doubts(mappings, {**METER_VALUES, "f": 5.0})] == ["f"]


def test_a_doubt_has_to_last_and_comes_once() -> None:
    watch, wrong = Watch(meter_schema().mappings), {**METER_VALUES, "frequency": 500.0}

    assert [len(watch.take(wrong if n else METER_VALUES, 10.0 * n)) for n in range(8)] == [
        *(0, 0, 0, 1),
        *(0, 0, 0, 0),
    ]
    assert [*watch.doubts] == ["frequency"]


def test_a_moment_in_which_a_motor_starts_is_no_doubt() -> None:
    watch = Watch(meter_schema().mappings)
    started = {**METER_VALUES, "current": 0.5}

    assert not any(watch.take(started if n % 3 else METER_VALUES, 10.0 * n) for n in range(50))


def test_a_power_is_not_compared_with_an_old_current() -> None:
    watch, risen = Watch(meter_schema().mappings), {**METER_VALUES, "current": 1.0}

    assert not any(watch.take(risen, 10.0 * n, {"current"}) for n in range(10))


def test_a_doubt_lasts_through_readings_that_lack_its_slow_values() -> None:
    watch, wrong = Watch(meter_schema().mappings), {**METER_VALUES, "frequency": 500.0}

    found = [watch.take(wrong, 10.0 * n, {"frequency"} if n % 3 else set()) for n in range(7)]

    assert [len(each) for each in found] == [0, 0, 0, 0, 0, 0, 1]


@pytest.mark.parametrize(("codec", "bits"), [("uint32", 32), ("uint16", 16)])
def test_feed_in_that_is_read_without_a_sign_needs_a_signed_codec(codec: str, bits: int) -> None:
    mappings = meter_schema(active_power={"codec": codec, "scale": 1}).mappings

    (doubt,) = doubts(mappings, {**METER_VALUES, "active_power": (1 << bits) - 2300})

    assert (doubt.name, doubt.change, doubt.fitting) == ("active_power", "a signed codec", -2300)


@pytest.mark.parametrize(
    ("voltage", "text"),
    [
        (23.0, "it does not fit active_power; with a scale 10 times larger"),
        (2300.0, "nor the power and current; with a scale 10 times smaller"),
    ],
)
def test_a_voltage_alone_has_a_wrong_scale(voltage: float, text: str) -> None:
    (doubt,) = doubts(meter_schema().mappings, {**METER_VALUES, "voltage": voltage})

    assert f"{text} it would be 230 V (`scale: " in str(doubt)


def test_units_say_what_values_of_any_name_are() -> None:
    names = {name: f"wert_{place}" for place, name in enumerate(METER_VALUES)}
    mappings = meter_schema(**{name: {"name": other} for name, other in names.items()}).mappings

    def changes(**values: float) -> list[str]:
        read = {names[name]: value for name, value in (METER_VALUES | values).items()}
        return [each.change for each in doubts(mappings, read)]

    assert changes(frequency=500.0) == ["a scale 10 times smaller"]
    assert changes(active_power=2300.0 * 65536)[0].startswith("swapped words")
    assert changes(frequency=5.0, active_power=23000.0) == []  # a drive, and another part's power


@pytest.mark.parametrize(
    "mappings",
    [
        unitless_mappings("active_power_l1", "voltage_l1", "current_l1"),
        unitless_mappings("ActivePowerL1", "Voltage L1", "current-l1"),
        unitless_mappings(p="active_power", u="voltage", i="current"),
    ],
)
def test_a_name_or_a_meaning_is_enough_and_no_unit_is_made_up(mappings: Any) -> None:
    (doubt,) = doubts(mappings, dict(zip(mappings, (2.3e6, 230.0, 10.0), strict=True)))

    assert str(doubt) == (
        f"{next(iter(mappings))} is 2.3e+06: it is far above voltage times current; with a scale "
        "1000 times smaller it would be 2300 (`scale: 0.001`)"
    )


def test_a_unit_is_enough() -> None:
    mappings = meter_schema(
        **{name: {"name": f"x{name}", "unit": "A"} for name in METER_VALUES}
    ).mappings

    assert Plausibility(mappings)
    assert [each.name for each in doubts(mappings, {"xcurrent": 2e8})] == ["xcurrent"]


@pytest.mark.parametrize(
    "values",
    [
        {"power": 2300, "voltage": 230, "current": 10000, "power_factor": 100},  # W, mA and %
        {"power": 460, "voltage": 230, "current": 2000, "power_factor": 1},  # kW
        {"power": 1150000, "voltage": 11.5, "current": 100, "power_factor": 1},  # W and kV
        {"power": 2300, "voltage": 230, "current": 500, "power_factor": 2},  # 2 %
        {"power": 3, "power_l1": 1000, "power_l2": 1000, "power_l3": 1000},  # kW and W
        {"battery_charge": 55, "battery_temperature": 600, "battery_voltage": 3300000},
        {"frequency": 5, "temperature": 1100, "charge": 280, "health": 255},  # a drive, a kiln
        {"voltage": -48, "current": 10, "power": 480},
    ],
)
def test_a_value_without_a_unit_may_have_any_usual_one(values: dict[str, float]) -> None:
    assert doubts(unitless_mappings(*values), values) == []


@pytest.mark.parametrize(
    ("name", "mistake", "end"),
    [
        ("solaredge/battery", "all values times 10", ", or all values need that scale"),
        ("solaredge/battery", "power times 1000", "_discharged needs a scale 1000 times larger"),
    ],
)
def test_warning_names_both_changes_if_two_fit(
    name: str, mistake: str, end: str, tmp_path: Path
) -> None:
    found = profile(name)
    schema, registers = schema_with_mistake(found, mistake, tmp_path), SimulatedRegisters(found)
    watch, plant = Watch(schema.mappings), SimulatedPlant(Site(load=3.0), time_s=20 * 3600)
    for _ in range(6):
        plant.advance(10)
        registers.update_from(plant)
        watch.take(registers.read(schema), plant.time_s)

    [doubt] = watch.doubts.values()
    assert doubt.change == MISTAKES[mistake].correction
    assert str(doubt).endswith(end)


def test_a_power_or_its_factor_is_wrong_by_1000() -> None:
    mappings = meter_schema(
        temperature={"name": "power_factor", "unit": "1", "scale": 1e-6}
    ).mappings

    (doubt,) = doubts(mappings, {**METER_VALUES, "active_power": 2070.0, "power_factor": 0.0009})

    assert "2.07 W (`scale: 0.0001`), or power_factor needs a scale 1000 times larger" in str(doubt)


def test_a_broken_charge_with_a_usual_scale_gets_no_change() -> None:
    (doubt,) = doubts(profile("solaredge/battery").schema.mappings, {"battery_charge": 5.5})

    assert doubt.change == ""


def test_a_misspelt_meaning_does_not_end_the_checks_in_silence() -> None:
    (doubt,) = doubts(meter_schema(voltage={"meaning": "voltag"}).mappings, METER_VALUES)

    assert "its `meaning` is not a standard name" in doubt.reason


@pytest.mark.parametrize("stuck", [[0x7FFF, 0xFFFF], [0x8000, 0], [0xFFFF, 0xFFFF], [0, 0]])
def test_no_change_is_proposed_for_a_sensor_at_the_end_of_its_range(stuck: list[int]) -> None:
    mappings = meter_schema().mappings
    for name, mapping in mappings.items():
        found = doubts(mappings, {**METER_VALUES, name: mapping.decode(stuck)})

        assert [each.change for each in found if each.change] == [], name


def test_a_power_whose_last_register_is_empty_by_chance_needs_no_scale(tmp_path: Path) -> None:
    mappings = schema_with_mistake(profile("abb/b23"), None, tmp_path, "kW").mappings
    phases = {"active_power_l1": 2.62144, "active_power_l2": 0.2, "active_power_l3": 2.6}

    assert doubts(mappings, {"active_power": 5.42144, **phases}) == []


def test_a_dead_phase_does_not_prove_a_scale_of_the_total() -> None:
    values = {
        "active_power": 3.0,
        "active_power_l1": 1500.0,
        "active_power_l2": 0.0,
        "active_power_l3": 1500.0,
    }

    assert doubts(profile("abb/b23").schema.mappings, values) == []


def test_a_stuck_voltage_does_not_prove_a_scale_of_all_powers() -> None:
    mappings = profile("growatt/sph").schema.mappings
    values = {"active_power": 191.4, "load_power": 150.0, "voltage_l1": 3276.7, "current_l1": 0.7}

    assert [each.change for each in doubts(mappings, values) if each.change] == []


@pytest.mark.parametrize("factor", [0.1, 10, 1000])
def test_a_right_power_is_not_blamed_alone_for_the_scale_of_a_current(factor: float) -> None:
    mappings = meter_schema(temperature={"name": "power_factor", "unit": "1"}).mappings
    values = {**METER_VALUES, "active_power": 2070.0, "power_factor": 0.9, "current": 10 * factor}

    (doubt,) = doubts(mappings, values)

    size = "10 times larger" if factor < 1 else f"{factor} times smaller"
    assert f", or current needs a scale {size}" in str(doubt)


def test_a_scale_is_not_proposed_for_values_that_fit_without_it() -> None:
    values = {"frequency": 500.0, "power_factor": 1000.0, "active_power": 5700.0}

    assert {each.name for each in doubts(unitless_mappings(*values), values)} == {
        "frequency",
        "power_factor",
    }


@pytest.mark.parametrize("shift", [-1, 1])
@pytest.mark.parametrize("order", ["big", "little"])
def test_an_address_is_named_beside_swapped_words_that_give_the_next_phase(
    shift: int, order: str
) -> None:
    right, wrong = (
        three_phase_mappings("int32", 4 + by, word_order=order, scale=0.1) for by in (0, shift)
    )

    [(doubt, text)] = summaries(doubts_after_misreading(right, wrong))

    assert f"an address one {'lower' if shift > 0 else 'higher'}" in doubt.change.split(" or ")
    assert text.endswith("Check the other values for it, too")


def test_no_address_below_0_is_proposed() -> None:
    found = doubts_after_misreading(
        three_phase_mappings("float32"), three_phase_mappings("float32", word_order="little")
    )

    assert found[0].change.startswith("swapped words")
    assert "lower" not in found[0].change


@pytest.mark.parametrize(
    ("right", "wrong", "scale"), [("float32", "uint32", 1), ("int32", "float32", 0.1)]
)
def test_floats_and_integers_that_are_mixed_up_need_the_other_codec(
    right: str, wrong: str, scale: float
) -> None:
    found = doubts_after_misreading(
        three_phase_mappings(right, scale=scale), three_phase_mappings(wrong, scale=scale)
    )

    assert {each.change for each in found} == {f"the codec {right}"}
    assert found[0].fitting == pytest.approx(230.4)


def advice(**values: tuple[float, str]) -> dict[str, str]:
    """Give the texts of the doubts about values with these units, by name."""
    mappings = [
        {"name": name, "type": "input_register", "address": 2 * at, "codec": "float32", "unit": u}
        for at, (name, (_, u)) in enumerate(values.items())
    ]
    read = {name: value for name, (value, _) in values.items()}
    found = doubts(Schema.from_mappings("Meter", mappings).mappings, read)
    return {each.name: str(each) for each in found}


@pytest.mark.parametrize("other", ["heat_output", "pv_power"])
def test_a_scale_is_not_proposed_for_a_value_that_only_has_the_same_unit(other: str) -> None:
    given = {"power": (14500, "W"), "voltage": (231, "V"), "current": (6.5, "A")}

    assert [*advice(**given, **{other: (5510, "W")})] == ["power"]


@pytest.mark.parametrize("total", ["power", "total_power"])
def test_a_right_total_keeps_its_scale_if_that_of_the_phases_is_wrong(total: str) -> None:
    phase = {"power": (2200, "kW"), "voltage": (230, "V"), "current": (10, "A")}
    given = {f"{name}_l{n}": each for name, each in phase.items() for n in (1, 2, 3)}

    assert [*advice(**given, **{total: (6600, "W")})] == ["power_l1", "power_l2", "power_l3"]


@pytest.mark.parametrize("volts", [23.1, 2310])
def test_a_wrong_voltage_does_not_change_the_scale_of_power_and_current(volts: float) -> None:
    found = advice(power=(1450, "W"), voltage=(volts, "V"), current=(6.5, "A"))

    assert [*found] == ["voltage"]
    assert "it would be 231 V" in found["voltage"]
    assert found["voltage"].endswith(", or all values need that scale")


@pytest.mark.parametrize(("volts", "size"), [(31.86, "larger"), (3186, "smaller")])
def test_the_voltage_of_a_battery_may_have_the_wrong_scale(volts: float, size: str) -> None:
    battery = {"power": (-2500, "W"), "voltage": (volts, "V"), "current": (-7.8, "A")}
    own = {"power": (2200, "W"), "voltage": (230, "V"), "current": (10, "A")}

    [text] = advice(**own, **{f"battery_{name}": each for name, each in battery.items()}).values()

    needs = f"needs a scale 10 times {size}"
    assert text.endswith(f", or battery_current {needs}, or battery_voltage {needs}")


def watched(broken: dict[str, float], first: int = 0) -> dict[str, Doubt]:
    """Watch a meter whose values move; from one reading on, some are multiplied or stand still.

    A name that ends with `*` has a factor, any other one its value.
    """
    watch = Watch(
        unitless_mappings(*(names := ("active_power", "voltage", "current", "grid_frequency")))
    )
    for n in range(8):
        volts, amperes = 229.13 + n % 5 / 3, 10.011 + n % 7 / 9
        values = dict(zip(names, (volts * amperes, volts, amperes, 49.981 + n / 999), strict=True))
        for name, value in broken.items() if n >= first else ():
            values[name.rstrip("*")] = value * (values[name[:-1]] if name.endswith("*") else 1)
        watch.take(values, 10.0 * n)
    return watch.doubts


def test_a_value_that_moves_with_a_wrong_scale_gets_its_change() -> None:
    assert watched({"grid_frequency*": 10})["grid_frequency"].change == "a scale 10 times smaller"


@pytest.mark.medium
@pytest.mark.parametrize("first", [0, 3])
@pytest.mark.parametrize(
    ("name", "value"), [("grid_frequency", 499.65), ("grid_frequency", 712.3), ("current", 1.0123)]
)
def test_a_sensor_that_stands_still_is_doubted_and_no_change_proposed(
    name: str, value: float, first: int
) -> None:
    [doubt] = watched({name: value}, first).values()

    assert (doubt.name, doubt.change) == (name, "")
    assert str(doubt).endswith("and it is frozen, so its sensor may be broken")


@pytest.mark.parametrize("name", ["grid_frequency", "active_power"])
def test_no_change_is_proposed_for_a_device_file_that_has_fitted(name: str) -> None:
    [doubt] = watched({f"{name}*": 10}, first=2).values()

    assert (doubt.name, doubt.change) == (name, "")
    assert "earlier readings were plausible" in doubt.reason


@pytest.mark.medium
def test_a_value_that_stands_still_among_other_wrong_ones_is_no_broken_sensor(
    tmp_path: Path,
) -> None:
    found = profile("carlo-gavazzi/em340")
    schema = schema_with_mistake(found, "bytes swapped", tmp_path, "W")

    assert suggested_changes(found, schema, START_HOURS[0], 60, 10) == {"swapped bytes"}


def test_a_sign_that_shows_only_with_feed_in_gets_its_change() -> None:
    watch = Watch(meter_schema(active_power={"codec": "uint16", "scale": 1}).mappings)

    for n in range(8):
        watch.take({**METER_VALUES, "active_power": 2300 if n < 4 else (1 << 16) - 2300}, 10.0 * n)

    assert watch.doubts["active_power"].change == "a signed codec"


@pytest.mark.parametrize(
    ("first", "stuck", "doubted"), [(80, False, "energy_import"), (0, True, "active_power")]
)
def test_a_broken_power_does_not_change_the_scale_of_its_counter(
    first: int, stuck: bool, doubted: str
) -> None:
    watch, energy = Watch(unitless_mappings("active_power", "energy_import", "voltage")), 1e5
    for n in range(180):
        power = 150.01 + n % 7
        energy += power / 60
        shown = power if n < first else 1534.7 if stuck else 10 * power
        values = {"active_power": shown, "energy_import": energy, "voltage": 229.13 + n % 5}
        watch.take(values, 60.0 * n)

    assert {name: each.change for name, each in watch.doubts.items()} == {doubted: ""}


@pytest.mark.medium
def test_no_broken_sensor_of_a_small_meter_gets_a_change() -> None:
    said = {each for _, each in simulate_sensor_failures(profile("eastron/sdm120"), START_HOURS[1])}

    assert said == {"doubted", "quiet"}


def test_single_value_is_not_shifted_into_its_neighbor() -> None:
    mappings = profile("victron/gx-grid-meter").schema.mappings
    phase = {"active_power": -139, "voltage": 230.0, "current": 0.7}
    values = {f"{name}_l{n}": each for name, each in phase.items() for n in (1, 2, 3)}

    found = doubts(mappings, values | {"active_power": -417, "active_power_l2": 24216})

    assert [each.change for each in found if "address" in each.change] == []


@pytest.mark.parametrize(
    "names",
    [
        ("L1 Power", "L1 Voltage", "L1 Current"),
        ("Phase A real power", "Volts (phase A)", "A-phase Current"),
        ("Barn - Total Power", "Barn - Voltage", "Barn - Current"),
        ("Meter phase B active power", "Meter voltage L2N", "L2_Meter_Current"),
        ("Roof PV1 Power", "Roof PV1-Voltage", "Roof MPPT 1 Current"),
        ("Shed Battery Power", "Shed Battery Voltage", "Shed Battery Current"),
    ],
)
def test_names_as_people_write_them_are_compared(names: tuple[str, ...]) -> None:
    (doubt,) = doubts(
        unitless_mappings(*names), dict(zip(names, (2.3e6, 230.0, 10.0), strict=True))
    )

    assert (doubt.name, doubt.change) == (names[0], "a scale 1000 times smaller")


@pytest.mark.parametrize(
    "names",
    [
        ("Max charge power", "Max charge voltage", "Max charge current"),
        ("Max power L1", "Max voltage L1", "Max current L1"),
        ("Shed Max Power", "Shed Max Voltage", "Shed Max Current"),
        ("Backup power L1", "Grid voltage L1", "Grid current L1"),
        ("Power L1", "Voltage L1-L2", "Current L1"),
        ("Power demand", "Voltage", "Current"),
        ("Power", "Voltage", "Neutral current"),
        ("Total power", "Power sum", "Voltage", "Current"),
    ],
)
def test_names_that_may_mean_something_else_are_not_compared(names: tuple[str, ...]) -> None:
    values = dict(zip(names[::-1], (10.0, 230.0, 23000.0, 23000.0), strict=False))

    assert doubts(unitless_mappings(*names), values) == []


def test_a_state_of_charge_is_a_share_and_a_setting_for_charging_is_none() -> None:
    values = {"Shed Battery SOC": 643.0, "Shed Grid Charge": 643.0, "Shed Min SOC": 643.0}

    assert [each.name for each in doubts(unitless_mappings(*values), values)] == [
        "Shed Battery SOC"
    ]


def phases(**wrong: float) -> dict[str, tuple[float, str]]:
    """A meter whose names are of both kinds: those of profiles, and those that people write."""
    phase = {"power": (2200.0, "W"), "voltage": (230.0, "V"), "current": (10.0, "A")}
    given = {f"{name}_l{n}": each for name, each in phase.items() for n in (1, 2, 3)}
    given["total_power"] = (6600.0, "W")
    return {name: (wrong.get(name, value), unit) for name, (value, unit) in given.items()}


def test_phases_add_up_to_their_total_however_both_are_called() -> None:
    [text] = advice(**phases(total_power=66000)).values()

    assert text.startswith("total_power is 66000 W: the phases do not add up to it; with a scale")


def test_the_total_shows_that_the_current_of_one_phase_is_wrong() -> None:
    assert advice(**phases(current_l2=1)) == {
        "current_l2": "current_l2 is 1 A: it does not fit power_l2; with a scale 10 times larger "
        "it would be 10 A (`scale: 10`)"
    }


def test_the_current_of_one_string_may_have_the_wrong_scale() -> None:
    string = {"power": (2660, "W"), "voltage": (380, "V"), "current": (7, "A")}
    given = {f"pv{n}_{name}": each for name, each in string.items() for n in (1, 2)}

    [text] = advice(**given | {"pv1_current": (0.7, "A")}).values()

    assert ", or pv1_current needs a scale 10 times larger" in text


def test_a_factor_of_10_is_not_called_one_of_1000_for_lack_of_units() -> None:
    phase = {"power": 3136.0, "voltage": 231.0, "current": 14.0, "power_factor": 0.97}
    values = {f"{at}_l1_{name}": each for at in ("house", "barn") for name, each in phase.items()}
    values |= {name.replace("l1", "l2"): each for name, each in values.items()}
    values |= {"barn_l1_current": 1.4, "barn_l2_current": 1.4}

    assert {each.change for each in doubts(unitless_mappings(*values), values)} == {
        "a scale 10 times smaller"
    }


def test_a_wallbox_may_give_the_power_of_three_phases_and_the_current_of_one() -> None:
    assert advice(power=(11300, "W"), voltage=(230, "V"), current=(16, "A")) == {}


def test_the_pilot_signal_of_a_wallbox_is_no_grid() -> None:
    rules = Plausibility(meter_schema(frequency={"name": "cp_frequency"}).mappings)

    assert not rules.verdict({"cp_frequency": 1000}).problems
    assert rules.verdict({"cp_frequency": 500}).problems


@pytest.mark.parametrize("device", ["EVSE", "Garage Wallbox", "Charger", "Charging"])
def test_the_one_current_of_a_wallbox_may_be_its_limit(device: str) -> None:
    values = {f"{device} Power": 8148.0, f"{device} Voltage": 230.0, f"{device} Current": 6.0}

    assert doubts(unitless_mappings(*values), values) == []


@pytest.mark.parametrize(
    "mappings",
    [
        unitless_mappings("EVSE Power L1", "EVSE Voltage L1", "EVSE Current L1"),
        unitless_mappings("Charger PV Power", "Charger PV Voltage", "Charger PV Current"),
        unitless_mappings("EVSE Power", "EVSE Voltage", **{"EVSE Current": "current"}),
    ],
)
def test_a_phase_a_part_or_a_meaning_says_that_a_charger_measures_a_current(mappings: Any) -> None:
    (doubt,) = doubts(mappings, dict(zip(mappings, (2.3e6, 230.0, 10.0), strict=True)))

    assert doubt.change == "a scale 1000 times smaller"


def test_a_charge_without_a_unit_may_be_in_ampere_hours() -> None:
    assert doubts(unitless_mappings("battery_charge"), {"battery_charge": 187.0}) == []
    assert doubts(unitless_mappings("BatteryStateOfCharge"), {"BatteryStateOfCharge": 187.0})
    assert doubts(unitless_mappings(level="battery_charge"), {"level": 187.0})
    assert advice(battery_charge=(187, "%"))


def test_the_current_of_a_phase_is_not_blamed_for_its_voltage() -> None:
    assert advice(**phases(voltage_l2=23)) == {
        "voltage_l2": "voltage_l2 is 23 V: it does not fit power_l2; with a scale 10 times larger "
        "it would be 230 V (`scale: 10`)"
    }


def test_the_voltage_of_a_battery_is_not_blamed_alone_for_its_current() -> None:
    [text] = advice(
        battery_voltage=(52.8, "V"), battery_current=(267, "A"), battery_power=(1410, "W")
    ).values()

    assert "or battery_current needs a scale 10 times smaller" in text
    assert "or battery_power needs a scale 10 times larger" in text


@pytest.mark.parametrize(
    "values",
    [
        {"battery_voltage": 5281.0, "battery_current": 26.7, "battery_power": 1410.0},
        {"battery_voltage": 52.81, "battery_current": 2670.0, "battery_power": 1410.0},
        {"power": 36.0, "power_l1": 1100.0, "power_l2": 1200.0, "power_l3": 1300.0},
    ],
)
def test_a_factor_of_100_is_not_called_one_of_10_for_lack_of_units(
    values: dict[str, float],
) -> None:
    assert doubts(unitless_mappings(*values), values) == []


def test_a_right_string_keeps_its_scale_though_it_would_fit_in_kilowatts() -> None:
    string = {"power": 2660.0, "voltage": 380.0, "current": 7.0}
    values = {f"pv{n}_{name}": each for name, each in string.items() for n in (1, 2)}

    found = doubts(unitless_mappings(*values), values | {"pv1_power": 2.66e6})

    assert [(each.name, each.fitting) for each in found] == [("pv1_power", 2660)]
