# SPDX-License-Identifier: Apache-2.0
"""Maps SunSpec points to the standard names of the profile vocabulary.

For example, `active_power` is the power of an inverter or a meter, whichever model provides it.
Every point is also available by model ID and point name, as in `103.Evt1`, which is the only name
for points outside the vocabulary.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from heliograph.modboss.sunspec.vendor_quirks import exports_positive

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from heliograph.modboss.sunspec.model_chain import FoundModel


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
REPEATED: Final = frozenset({1, *_INVERTERS, *_METERS})
"""Models that may occur several times on a device. Each meter has its own model 1."""
_POINTS_BY_MODEL: Final[dict[int, dict[str, tuple[str, ...]]]] = {
    1: _COMMON,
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
    models: Sequence[FoundModel], manufacturer: str | None
) -> dict[str, list[PointSource]]:
    """Return the standard names that a device provides, each with its sources by preference.

    On an inverter, the first meter is assumed to measure the grid, and later meters are numbered.
    `manufacturer` selects the sign convention; see `vendor_quirks`.
    """
    inverter = any(found.number in _INVERTERS for found in models)
    reversed_meter = exports_positive(manufacturer)
    names: dict[str, list[PointSource]] = {}
    meters: list[int] = []
    for found in models:
        prefix = ""
        if found.number in _METERS:
            # One meter may expose both an integer and a float model, such as 203 and 213.
            if not any(abs(each - found.number) == 10 for each in meters[-1:]):
                meters.append(found.number)
            prefix = "grid_" if inverter else ""
            prefix = prefix if len(meters) == 1 else f"meter_{len(meters)}_"
        elif found.place > 1:
            continue  # another inverter, or a meter's common model: `103#2.W`, `1#2.Mn`
        for name, points in _POINTS_BY_MODEL.get(found.number, {}).items():
            base_name = _strip_phase(name)
            for point in points:
                source = PointSource(
                    f"{found.key}.{point}",
                    _NAMES[base_name][1],
                    base_name in _SIGNED and found.number in _METERS and reversed_meter,
                )
                names.setdefault(prefix + name, []).append(source)
    return names


def all_names() -> Iterator[str]:
    """Return every possible standard name, allowing for two meters besides the grid meter."""
    found: dict[str, None] = {}
    for names in _POINTS_BY_MODEL.values():
        found.update(dict.fromkeys(names))
    for part in ("grid", "meter_2", "meter_3"):
        found.update(dict.fromkeys(f"{part}_{name}" for name in METER))
    return iter(found)
