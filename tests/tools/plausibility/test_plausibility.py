# SPDX-License-Identifier: Apache-2.0
"""Correct device files cause no warning, and incorrect ones get the right correction."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from heliograph._tools.plausibility import Doubt, Plausibility, Watch, summaries
from heliograph._tools.plausibility.checks import doubts
from heliograph.modboss import Device, Schema, Tcp
from heliograph.modboss.profiles import profile, profiles
from heliograph.modboss.snapshot import Snapshot
from heliograph.modboss.sunspec import SunSpec
from heliograph.modboss.virtual import VirtualServer
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.tools.plausibility.evaluation import (
    START_HOURS,
    corrects_mistake,
    simulate_sensor_failures,
    simulate_week,
    suggested_changes,
    supported_sites,
)
from tests.tools.plausibility.simulation import (
    IMPLICIT_UNIT_FACTORS,
    MISTAKES,
    SimulatedPlant,
    SimulatedRegisters,
    Site,
    schema_with_mistake,
)
from tests.tools.plausibility.support import (
    METER_VALUES,
    doubts_after_misreading,
    meter_schema,
    three_phase_mappings,
    unitless_mappings,
)

DUMPS = Path("tests/data/devices")


@pytest.mark.medium
@pytest.mark.parametrize("name", [each.name for each in profiles()])
def test_correct_device_file_causes_no_warning_in_a_week(name: str) -> None:
    device_profile = profile(name)
    for site in supported_sites(device_profile):
        assert simulate_week(device_profile, device_profile.schema, site, 15000) == (41, [])


@pytest.mark.medium
@pytest.mark.parametrize("implicit_units", IMPLICIT_UNIT_FACTORS)
@pytest.mark.parametrize("name", ["eastron/sdm630", "huawei/sun2000", "victron/gx"])
def test_correct_device_file_without_units_causes_no_warning(
    name: str, implicit_units: str, tmp_path: Path
) -> None:
    device_profile = profile(name)
    schema = schema_with_mistake(device_profile, None, tmp_path, implicit_units)
    for site in supported_sites(device_profile):
        assert simulate_week(device_profile, schema, site, 15000) == (41, [])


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
    device_profile = profile(name)
    skipped = {"energy times 10", *NOT_DETECTED_IN_A_MINUTE.get(name, ())}
    for mistake in MISTAKES:
        if mistake not in skipped:
            changes = suggested_changes(
                device_profile,
                schema_with_mistake(device_profile, mistake, tmp_path),
                START_HOURS[1],
                60,
                10,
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
def test_energy_counter_reveals_a_mistake_within_hours(
    name: str, mistake: str, doubted: str, implicit_units: str | None, tmp_path: Path
) -> None:
    device_profile = profile(name)
    schema, registers = (
        schema_with_mistake(device_profile, mistake, tmp_path, implicit_units),
        SimulatedRegisters(device_profile),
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
def test_real_device_dumps_cause_no_warning(path: Path) -> None:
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


def test_warning_names_the_correction() -> None:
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


def test_broken_sensor_warns_without_a_correction() -> None:
    (doubt,) = doubts(meter_schema().mappings, {**METER_VALUES, "temperature": 2000.0})

    assert (doubt.name, doubt.change, doubt.fitting) == ("temperature", "", None)


def test_meaning_option_disables_or_enables_a_check() -> None:
    values = {**METER_VALUES, "frequency": 5.0}

    assert [warning.name for warning in doubts(meter_schema().mappings, values)] == ["frequency"]
    assert not doubts(meter_schema(frequency={"meaning": "other"}).mappings, values)

    mappings = meter_schema(frequency={"name": "f", "meaning": "grid_frequency"}).mappings
    assert [warning.name for warning in doubts(mappings, {**METER_VALUES, "f": 5.0})] == ["f"]


@pytest.mark.medium
def test_warning_needs_three_readings_and_is_reported_once() -> None:
    watch, wrong = Watch(meter_schema().mappings), {**METER_VALUES, "frequency": 500.0}

    assert [len(watch.take(wrong if n else METER_VALUES, 10.0 * n)) for n in range(8)] == [
        *(0, 0, 0, 1),
        *(0, 0, 0, 0),
    ]
    assert [*watch.doubts] == ["frequency"]


@pytest.mark.medium
def test_transient_inconsistency_causes_no_warning() -> None:
    watch = Watch(meter_schema().mappings)
    started = {**METER_VALUES, "current": 0.5}

    assert not any(watch.take(started if n % 3 else METER_VALUES, 10.0 * n) for n in range(50))


def test_power_is_not_compared_with_a_stale_current() -> None:
    watch, risen = Watch(meter_schema().mappings), {**METER_VALUES, "current": 1.0}

    assert not any(watch.take(risen, 10.0 * n, {"current"}) for n in range(10))


def test_pending_warning_survives_readings_with_stale_values() -> None:
    watch, wrong = Watch(meter_schema().mappings), {**METER_VALUES, "frequency": 500.0}

    warnings = [watch.take(wrong, 10.0 * n, {"frequency"} if n % 3 else set()) for n in range(7)]

    assert [len(new) for new in warnings] == [0, 0, 0, 0, 0, 0, 1]


@pytest.mark.parametrize(("codec", "bits"), [("uint32", 32), ("uint16", 16)])
def test_unsigned_export_power_needs_a_signed_codec(codec: str, bits: int) -> None:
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
def test_wrong_voltage_scale_is_corrected(voltage: float, text: str) -> None:
    (doubt,) = doubts(meter_schema().mappings, {**METER_VALUES, "voltage": voltage})

    assert f"{text} it would be 230 V (`scale: " in str(doubt)


def test_units_identify_values_with_nonstandard_names() -> None:
    names = {name: f"wert_{place}" for place, name in enumerate(METER_VALUES)}
    mappings = meter_schema(**{name: {"name": other} for name, other in names.items()}).mappings

    def changes(**values: float) -> list[str]:
        read = {names[name]: value for name, value in (METER_VALUES | values).items()}
        return [warning.change for warning in doubts(mappings, read)]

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
def test_name_or_meaning_identifies_a_value_without_a_unit(mappings: Any) -> None:
    (doubt,) = doubts(mappings, dict(zip(mappings, (2.3e6, 230.0, 10.0), strict=True)))

    assert str(doubt) == (
        f"{next(iter(mappings))} is 2.3e+06: it is far above voltage times current; with a scale "
        "1000 times smaller it would be 2300 (`scale: 0.001`)"
    )


def test_magnitude_is_checked_by_unit_alone() -> None:
    mappings = meter_schema(
        **{name: {"name": f"x{name}", "unit": "A"} for name in METER_VALUES}
    ).mappings

    assert Plausibility(mappings)
    assert [warning.name for warning in doubts(mappings, {"xcurrent": 2e8})] == ["xcurrent"]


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
def test_unitless_value_may_have_any_common_unit(values: dict[str, float]) -> None:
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
    device_profile = profile(name)
    schema, registers = (
        schema_with_mistake(device_profile, mistake, tmp_path),
        SimulatedRegisters(device_profile),
    )
    watch, plant = Watch(schema.mappings), SimulatedPlant(Site(load=3.0), time_s=20 * 3600)
    for _ in range(6):
        plant.advance(10)
        registers.update_from(plant)
        watch.take(registers.read(schema), plant.time_s)

    [doubt] = watch.doubts.values()
    assert doubt.change == MISTAKES[mistake].correction
    assert str(doubt).endswith(end)


def test_thousandfold_mismatch_names_both_power_and_power_factor() -> None:
    mappings = meter_schema(
        temperature={"name": "power_factor", "unit": "1", "scale": 1e-6}
    ).mappings

    (doubt,) = doubts(mappings, {**METER_VALUES, "active_power": 2070.0, "power_factor": 0.0009})

    assert "2.07 W (`scale: 0.0001`), or power_factor needs a scale 1000 times larger" in str(doubt)


def test_implausible_charge_with_a_common_scale_gets_no_correction() -> None:
    (doubt,) = doubts(profile("solaredge/battery").schema.mappings, {"battery_charge": 5.5})

    assert doubt.change == ""


def test_misspelled_meaning_is_reported() -> None:
    (doubt,) = doubts(meter_schema(voltage={"meaning": "voltag"}).mappings, METER_VALUES)

    assert "its `meaning` is not a standard name" in doubt.reason


@pytest.mark.parametrize("stuck", [[0x7FFF, 0xFFFF], [0x8000, 0], [0xFFFF, 0xFFFF], [0, 0]])
def test_saturated_sensor_gets_no_correction(stuck: list[int]) -> None:
    mappings = meter_schema().mappings
    for name, mapping in mappings.items():
        warnings = doubts(mappings, {**METER_VALUES, name: mapping.decode(stuck)})

        assert [warning.change for warning in warnings if warning.change] == [], name


@pytest.mark.medium
def test_coincidentally_empty_low_word_causes_no_warning(tmp_path: Path) -> None:
    mappings = schema_with_mistake(profile("abb/b23"), None, tmp_path, "kW").mappings
    phases = {"active_power_l1": 2.62144, "active_power_l2": 0.2, "active_power_l3": 2.6}

    assert doubts(mappings, {"active_power": 5.42144, **phases}) == []


def test_dead_phase_causes_no_warning_about_the_total() -> None:
    values = {
        "active_power": 3.0,
        "active_power_l1": 1500.0,
        "active_power_l2": 0.0,
        "active_power_l3": 1500.0,
    }

    assert doubts(profile("abb/b23").schema.mappings, values) == []


def test_saturated_voltage_does_not_rescale_the_powers() -> None:
    mappings = profile("growatt/sph").schema.mappings
    values = {"active_power": 191.4, "load_power": 150.0, "voltage_l1": 3276.7, "current_l1": 0.7}

    assert [warning.change for warning in doubts(mappings, values) if warning.change] == []


@pytest.mark.parametrize("factor", [0.1, 10, 1000])
def test_wrong_current_scale_is_offered_as_an_alternative(factor: float) -> None:
    mappings = meter_schema(temperature={"name": "power_factor", "unit": "1"}).mappings
    values = {**METER_VALUES, "active_power": 2070.0, "power_factor": 0.9, "current": 10 * factor}

    (doubt,) = doubts(mappings, values)

    size = "10 times larger" if factor < 1 else f"{factor} times smaller"
    assert f", or current needs a scale {size}" in str(doubt)


def test_consistent_value_is_not_rescaled_with_the_others() -> None:
    values = {"frequency": 500.0, "power_factor": 1000.0, "active_power": 5700.0}

    assert {warning.name for warning in doubts(unitless_mappings(*values), values)} == {
        "frequency",
        "power_factor",
    }


@pytest.mark.medium
@pytest.mark.parametrize("shift", [-1, 1])
@pytest.mark.parametrize("order", ["big", "little"])
def test_shifted_address_is_suggested_alongside_swapped_words(shift: int, order: str) -> None:
    right, wrong = (
        three_phase_mappings("int32", 4 + by, word_order=order, scale=0.1) for by in (0, shift)
    )

    [(doubt, text)] = summaries(doubts_after_misreading(right, wrong))

    assert f"an address one {'lower' if shift > 0 else 'higher'}" in doubt.change.split(" or ")
    assert text.endswith("Check the other values for it, too")


@pytest.mark.medium
def test_negative_address_is_never_suggested() -> None:
    warnings = doubts_after_misreading(
        three_phase_mappings("float32"), three_phase_mappings("float32", word_order="little")
    )

    assert warnings[0].change.startswith("swapped words")
    assert "lower" not in warnings[0].change


@pytest.mark.medium
@pytest.mark.parametrize(
    ("right", "wrong", "scale"), [("float32", "uint32", 1), ("int32", "float32", 0.1)]
)
def test_confused_float_and_integer_need_the_other_codec(
    right: str, wrong: str, scale: float
) -> None:
    warnings = doubts_after_misreading(
        three_phase_mappings(right, scale=scale), three_phase_mappings(wrong, scale=scale)
    )

    assert {warning.change for warning in warnings} == {f"the codec {right}"}
    assert warnings[0].fitting == pytest.approx(230.4)


def warning_messages(**values: tuple[float, str]) -> dict[str, str]:
    """Return the warning messages by name, for values that are passed as `(value, unit)`."""
    mappings = [
        {"name": name, "type": "input_register", "address": 2 * at, "codec": "float32", "unit": u}
        for at, (name, (_, u)) in enumerate(values.items())
    ]
    read = {name: value for name, (value, _) in values.items()}
    warnings = doubts(Schema.from_mappings("Meter", mappings).mappings, read)
    return {warning.name: str(warning) for warning in warnings}


@pytest.mark.parametrize("other", ["heat_output", "pv_power"])
def test_unrelated_value_with_the_same_unit_is_not_rescaled(other: str) -> None:
    values = {"power": (14500, "W"), "voltage": (231, "V"), "current": (6.5, "A")}

    assert [*warning_messages(**values, **{other: (5510, "W")})] == ["power"]


@pytest.mark.parametrize("total", ["power", "total_power"])
def test_correct_total_is_not_rescaled_with_its_phases(total: str) -> None:
    phase = {"power": (2200, "kW"), "voltage": (230, "V"), "current": (10, "A")}
    values = {f"{name}_l{n}": value for name, value in phase.items() for n in (1, 2, 3)}

    assert [*warning_messages(**values, **{total: (6600, "W")})] == [
        "power_l1",
        "power_l2",
        "power_l3",
    ]


@pytest.mark.parametrize("volts", [23.1, 2310])
def test_wrong_voltage_does_not_rescale_power_and_current(volts: float) -> None:
    warnings = warning_messages(power=(1450, "W"), voltage=(volts, "V"), current=(6.5, "A"))

    assert [*warnings] == ["voltage"]
    assert "it would be 231 V" in warnings["voltage"]
    assert warnings["voltage"].endswith(", or all values need that scale")


@pytest.mark.parametrize(("volts", "size"), [(31.86, "larger"), (3186, "smaller")])
def test_battery_voltage_scale_is_offered_as_an_alternative(volts: float, size: str) -> None:
    battery = {"power": (-2500, "W"), "voltage": (volts, "V"), "current": (-7.8, "A")}
    own = {"power": (2200, "W"), "voltage": (230, "V"), "current": (10, "A")}

    [text] = warning_messages(
        **own, **{f"battery_{name}": value for name, value in battery.items()}
    ).values()

    needs = f"needs a scale 10 times {size}"
    assert text.endswith(f", or battery_current {needs}, or battery_voltage {needs}")


def watch_meter(broken: dict[str, float], first: int = 0) -> dict[str, Doubt]:
    """Return the warnings for a fluctuating meter whose `broken` values start at reading `first`.

    A value is multiplied if its name ends with `*`, and frozen otherwise.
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


@pytest.mark.medium
def test_fluctuating_value_with_a_wrong_scale_gets_a_correction() -> None:
    assert (
        watch_meter({"grid_frequency*": 10})["grid_frequency"].change == "a scale 10 times smaller"
    )


@pytest.mark.medium
@pytest.mark.parametrize("first", [0, 3])
@pytest.mark.parametrize(
    ("name", "value"), [("grid_frequency", 499.65), ("grid_frequency", 712.3), ("current", 1.0123)]
)
def test_frozen_sensor_warns_without_a_correction(name: str, value: float, first: int) -> None:
    [doubt] = watch_meter({name: value}, first).values()

    assert (doubt.name, doubt.change) == (name, "")
    assert str(doubt).endswith("and it is frozen, so its sensor may be broken")


@pytest.mark.medium
@pytest.mark.parametrize("name", ["grid_frequency", "active_power"])
def test_previously_plausible_file_gets_no_correction(name: str) -> None:
    [doubt] = watch_meter({f"{name}*": 10}, first=2).values()

    assert (doubt.name, doubt.change) == (name, "")
    assert "earlier readings were plausible" in doubt.reason


@pytest.mark.medium
def test_frozen_value_among_other_wrong_values_gets_a_correction(
    tmp_path: Path,
) -> None:
    device_profile = profile("carlo-gavazzi/em340")
    schema = schema_with_mistake(device_profile, "bytes swapped", tmp_path, "W")

    assert suggested_changes(device_profile, schema, START_HOURS[0], 60, 10) == {"swapped bytes"}


def test_sign_error_that_appears_later_gets_a_correction() -> None:
    watch = Watch(meter_schema(active_power={"codec": "uint16", "scale": 1}).mappings)

    for n in range(8):
        watch.take({**METER_VALUES, "active_power": 2300 if n < 4 else (1 << 16) - 2300}, 10.0 * n)

    assert watch.doubts["active_power"].change == "a signed codec"


@pytest.mark.parametrize(
    ("first", "stuck", "doubted"), [(80, False, "energy_import"), (0, True, "active_power")]
)
def test_broken_power_sensor_does_not_rescale_its_counter(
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
def test_simulated_sensor_failures_get_no_correction() -> None:
    said = {each for _, each in simulate_sensor_failures(profile("eastron/sdm120"), START_HOURS[1])}

    assert said == {"doubted", "quiet"}


def test_single_value_is_not_shifted_into_its_neighbor() -> None:
    mappings = profile("victron/gx-grid-meter").schema.mappings
    phase = {"active_power": -139, "voltage": 230.0, "current": 0.7}
    values = {f"{name}_l{n}": value for name, value in phase.items() for n in (1, 2, 3)}

    warnings = doubts(mappings, values | {"active_power": -417, "active_power_l2": 24216})

    assert [warning.change for warning in warnings if "address" in warning.change] == []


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
def test_vendor_style_names_are_compared(names: tuple[str, ...]) -> None:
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
def test_ambiguous_names_are_not_compared(names: tuple[str, ...]) -> None:
    values = dict(zip(names[::-1], (10.0, 230.0, 23000.0, 23000.0), strict=False))

    assert doubts(unitless_mappings(*names), values) == []


def test_state_of_charge_is_checked_but_charge_settings_are_not() -> None:
    values = {"Shed Battery SOC": 643.0, "Shed Grid Charge": 643.0, "Shed Min SOC": 643.0}

    assert [warning.name for warning in doubts(unitless_mappings(*values), values)] == [
        "Shed Battery SOC"
    ]


def phases(**wrong: float) -> dict[str, tuple[float, str]]:
    """Return a three-phase meter's values, with standard and vendor-style names."""
    phase = {"power": (2200.0, "W"), "voltage": (230.0, "V"), "current": (10.0, "A")}
    values = {f"{name}_l{n}": value for name, value in phase.items() for n in (1, 2, 3)}
    values["total_power"] = (6600.0, "W")
    return {name: (wrong.get(name, value), unit) for name, (value, unit) in values.items()}


def test_total_is_compared_with_phases_across_naming_styles() -> None:
    [text] = warning_messages(**phases(total_power=66000)).values()

    assert text.startswith("total_power is 66000 W: the phases do not add up to it; with a scale")


def test_total_reveals_a_wrong_phase_current() -> None:
    assert warning_messages(**phases(current_l2=1)) == {
        "current_l2": "current_l2 is 1 A: it does not fit power_l2; with a scale 10 times larger "
        "it would be 10 A (`scale: 10`)"
    }


def test_pv_string_current_scale_is_offered_as_an_alternative() -> None:
    string = {"power": (2660, "W"), "voltage": (380, "V"), "current": (7, "A")}
    values = {f"pv{n}_{name}": value for name, value in string.items() for n in (1, 2)}

    [text] = warning_messages(**values | {"pv1_current": (0.7, "A")}).values()

    assert ", or pv1_current needs a scale 10 times larger" in text


@pytest.mark.medium
def test_unitless_tenfold_error_is_not_reported_as_thousandfold() -> None:
    phase = {"power": 3136.0, "voltage": 231.0, "current": 14.0, "power_factor": 0.97}
    values = {f"{at}_l1_{name}": each for at in ("house", "barn") for name, each in phase.items()}
    values |= {name.replace("l1", "l2"): value for name, value in values.items()}
    values |= {"barn_l1_current": 1.4, "barn_l2_current": 1.4}

    assert {warning.change for warning in doubts(unitless_mappings(*values), values)} == {
        "a scale 10 times smaller"
    }


def test_ev_charger_may_report_three_phase_power_with_one_current() -> None:
    assert warning_messages(power=(11300, "W"), voltage=(230, "V"), current=(16, "A")) == {}


def test_ev_charger_pilot_frequency_is_plausible() -> None:
    rules = Plausibility(meter_schema(frequency={"name": "cp_frequency"}).mappings)

    assert not rules.verdict({"cp_frequency": 1000}).problems
    assert rules.verdict({"cp_frequency": 500}).problems


@pytest.mark.parametrize("device", ["EVSE", "Garage Wallbox", "Charger", "Charging"])
def test_ev_charger_current_may_be_a_limit(device: str) -> None:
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
def test_ev_charger_current_with_a_phase_part_or_meaning_is_compared(mappings: Any) -> None:
    (doubt,) = doubts(mappings, dict(zip(mappings, (2.3e6, 230.0, 10.0), strict=True)))

    assert doubt.change == "a scale 1000 times smaller"


def test_unitless_charge_may_be_in_ampere_hours() -> None:
    assert doubts(unitless_mappings("battery_charge"), {"battery_charge": 187.0}) == []
    assert doubts(unitless_mappings("BatteryStateOfCharge"), {"BatteryStateOfCharge": 187.0})
    assert doubts(unitless_mappings(level="battery_charge"), {"level": 187.0})
    assert warning_messages(battery_charge=(187, "%"))


def test_wrong_phase_voltage_is_not_blamed_on_its_current() -> None:
    assert warning_messages(**phases(voltage_l2=23)) == {
        "voltage_l2": "voltage_l2 is 23 V: it does not fit power_l2; with a scale 10 times larger "
        "it would be 230 V (`scale: 10`)"
    }


def test_battery_mismatch_names_current_and_power_as_alternatives() -> None:
    [text] = warning_messages(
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
def test_unitless_hundredfold_error_is_not_reported_as_tenfold(
    values: dict[str, float],
) -> None:
    assert doubts(unitless_mappings(*values), values) == []


def test_correct_pv_string_is_not_rescaled_with_a_wrong_one() -> None:
    string = {"power": 2660.0, "voltage": 380.0, "current": 7.0}
    values = {f"pv{n}_{name}": value for name, value in string.items() for n in (1, 2)}

    warnings = doubts(unitless_mappings(*values), values | {"pv1_power": 2.66e6})

    assert [(warning.name, warning.fitting) for warning in warnings] == [("pv1_power", 2660)]
