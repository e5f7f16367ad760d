# SPDX-License-Identifier: Apache-2.0
"""Maps SunSpec points to the standard names of the profile vocabulary.

For example, `active_power` is the power of an inverter or a meter, whichever model provides it.
Every point is also available by model ID and point name, as in `103.Evt1`, which is the only name
for points outside the vocabulary.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from heliograph.modboss.sunspec._model_chain import ModelInstance
from heliograph.modboss.sunspec._vendor_quirks import exports_positive


class PointSource(NamedTuple):
    """A point that can provide the value for a standard name."""

    point: str
    """The model key and point name, as in `103.W`."""
    shift: int = 0
    """A power of ten that is applied in addition to the point's scale factor."""
    negative: bool = False
    """Whether to invert the sign."""


_PHASES: Final = (("A", "l1"), ("B", "l2"), ("C", "l3"))
_NAMES: Final[dict[str, tuple[str | None, int]]] = {
    # name: unit, shift
    "active_power": ("W", 0),
    "apparent_power": ("V.A", 0),
    "reactive_power": ("var", 0),
    "power_factor": ("1", 0),
    "voltage": ("V", 0),
    "current": ("A", 0),
    "frequency": ("Hz", 0),
    "temperature": ("Cel", 0),
    "energy_produced": ("W.h", 0),
    "energy_import": ("W.h", 0),
    "energy_export": ("W.h", 0),
    "dc_power": ("W", 0),
    "dc_voltage": ("V", 0),
    "dc_current": ("A", 0),
    "battery_charge": ("1", -2),
    "battery_health": ("1", -2),
    "battery_voltage": ("V", 0),
    "battery_current": ("A", 0),
    "state": (None, 0),
    "manufacturer": (None, 0),
    "model": (None, 0),
    "firmware": (None, 0),
    "serial_number": (None, 0),
}


def _build_phase_names(*pairs: tuple[str, str]) -> dict[str, tuple[str, ...]]:
    return {
        f"{name}_{phase}": (f"{point}ph{letter}",)
        for name, point in pairs
        for letter, phase in _PHASES
    }


_COMMON: Final[dict[str, tuple[str, ...]]] = {
    "manufacturer": ("Mn",),
    "model": ("Md",),
    "firmware": ("Vr",),
    "serial_number": ("SN",),
}
_INVERTER: Final = {
    "active_power": ("W",),
    "apparent_power": ("VA",),
    "reactive_power": ("VAr",),
    "power_factor": ("PF",),
    **_build_phase_names(("voltage", "PhV"), ("current", "A")),
    "current": ("A",),
    "frequency": ("Hz",),
    "energy_produced": ("WH",),
    "dc_power": ("DCW",),
    "dc_voltage": ("DCV",),
    "dc_current": ("DCA",),
    "temperature": ("TmpCab", "TmpSnk", "TmpTrns", "TmpOt"),
    "state": ("St",),
}
METER: Final[dict[str, tuple[str, ...]]] = {
    "active_power": ("W",),
    "apparent_power": ("VA",),
    "reactive_power": ("VAR",),
    "power_factor": ("PF",),
    "voltage": ("PhV",),
    "current": ("A",),
    **_build_phase_names(
        ("voltage", "PhV"), ("current", "A"), ("active_power", "W"), ("power_factor", "PF")
    ),
    "frequency": ("Hz",),
    "energy_import": ("TotWhImp",),
    "energy_export": ("TotWhExp",),
}
_DER: Final = {
    "active_power": ("W",),
    "apparent_power": ("VA",),
    "reactive_power": ("Var",),
    "power_factor": ("PF",),
    "voltage": ("LNV",),
    "current": ("A",),
    **{
        f"{name}_l{phase}": (f"{point}L{phase}",)
        for name, point in (
            ("voltage", "V"),
            ("current", "A"),
            ("active_power", "W"),
            ("power_factor", "PF"),
        )
        for phase in (1, 2, 3)
    },
    "frequency": ("Hz",),
    "energy_produced": ("TotWhInj",),
    "temperature": ("TmpCab", "TmpSnk", "TmpTrns", "TmpSw", "TmpOt"),
    "state": ("InvSt",),
}
_INVERTERS: Final = frozenset({101, 102, 103, 111, 112, 113, 701})
_METERS: Final = frozenset({201, 202, 203, 204, 211, 212, 213, 214})
_COMMON_MODEL_ID: Final = 1
_FLOAT_MODEL_OFFSET: Final = 10
"""The difference between the IDs of an integer model and its float equivalent."""
REPEATED: Final = frozenset({_COMMON_MODEL_ID, *_INVERTERS, *_METERS})
"""Models that may occur several times on a device. Each meter has its own model 1."""
_POINTS_BY_MODEL: Final[dict[int, dict[str, tuple[str, ...]]]] = {
    _COMMON_MODEL_ID: _COMMON,
    **dict.fromkeys(_INVERTERS, _INVERTER),
    701: _DER,
    **dict.fromkeys(_METERS, METER),
    124: {"battery_charge": ("ChaState",), "battery_voltage": ("InBatV",)},
    713: {"battery_charge": ("SoC",), "battery_health": ("SoH",)},
    802: {
        "battery_charge": ("SoC",),
        "battery_health": ("SoH",),
        "battery_voltage": ("V",),
        "battery_current": ("A",),
    },
}
_SIGNED: Final = ("active_power",)
"""Quantities whose sign convention differs between meters."""


def _strip_phase(name: str) -> str:
    """Return a name without its phase."""
    head, _, tail = name.rpartition("_")
    return head if tail in {"l1", "l2", "l3"} else name


def units(name: str) -> str | None:
    """Return the unit of a standard name, ignoring any meter prefix."""
    for part in ("grid_", "meter_"):
        if name.startswith(part):
            name = name.removeprefix(part).lstrip("0123456789_")
    return _NAMES[_strip_phase(name)][0]


def names_of(
    models: Sequence[ModelInstance], manufacturer: str | None
) -> dict[str, list[PointSource]]:
    """Return the standard names that a device provides, each with its sources by preference.

    On an inverter, the first meter is assumed to measure the grid, and later meters are numbered.
    `manufacturer` selects the sign convention; see `vendor_quirks`.
    """
    prefixes = _assign_prefixes(models)
    reversed_meter = exports_positive(manufacturer)
    names: dict[str, list[PointSource]] = {}
    for model in models:
        if model.key not in prefixes:
            continue
        for name, points in _POINTS_BY_MODEL.get(model.number, {}).items():
            base_name = _strip_phase(name)
            _, shift = _NAMES[base_name]
            negative = base_name in _SIGNED and model.number in _METERS and reversed_meter
            names.setdefault(prefixes[model.key] + name, []).extend(
                PointSource(f"{model.key}.{point}", shift, negative) for point in points
            )
    return names


def _assign_prefixes(models: Sequence[ModelInstance]) -> dict[str, str]:
    """Return the prefix of each model's standard names, by model key.

    A second inverter and repeated models other than meters have no standard names, so they are
    omitted. Their points remain available, as in `103#2.W` or `1#2.Mn`.
    """
    prefixes: dict[str, str] = {}
    meters: list[list[ModelInstance]] = []
    has_inverter = False
    for device in _split_devices(models):
        device_meters = _group_meters(device)
        meters += device_meters
        describes_inverter = any(model.number in _INVERTERS for model in device)
        # An inverter model that follows a meter continues the first inverter's models.
        is_second_inverter = has_inverter and describes_inverter and not device_meters
        has_inverter |= describes_inverter
        for model in device:
            if model.ordinal == 1 and not (is_second_inverter and model.number in _INVERTERS):
                prefixes[model.key] = ""
    first_meter_prefix = "grid_" if has_inverter else ""
    for number, meter in enumerate(meters, 1):
        for model in meter:
            prefixes[model.key] = first_meter_prefix if number == 1 else f"meter_{number}_"
    return prefixes


def _split_devices(models: Sequence[ModelInstance]) -> list[list[ModelInstance]]:
    """Split a chain of models into devices, each of which starts with a common model."""
    devices: list[list[ModelInstance]] = []
    for model in models:
        if model.number == _COMMON_MODEL_ID or not devices:
            devices.append([])
        devices[-1].append(model)
    return devices


def _group_meters(device: Sequence[ModelInstance]) -> list[list[ModelInstance]]:
    """Return the models of each meter, which may have an integer and a float one (203 and 213)."""
    meters: list[list[ModelInstance]] = []
    for model in device:
        if model.number not in _METERS:
            continue
        for meter in meters:
            if len(meter) == 1 and abs(meter[0].number - model.number) == _FLOAT_MODEL_OFFSET:
                meter.append(model)
                break
        else:
            meters.append([model])
    return meters


def all_names() -> Iterator[str]:
    """Return every possible standard name, allowing for two meters besides the grid meter."""
    unique_names: dict[str, None] = {}
    for names in _POINTS_BY_MODEL.values():
        unique_names.update(dict.fromkeys(names))
    for part in ("grid", "meter_2", "meter_3"):
        unique_names.update(dict.fromkeys(f"{part}_{name}" for name in METER))
    return iter(unique_names)
