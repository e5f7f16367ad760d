# SPDX-License-Identifier: Apache-2.0
"""The vocabulary of standard names and units shared by all profiles and SunSpec.

A name is a quantity with an optional system part as prefix and an optional phase or number as
suffix: `active_power`, `grid_active_power_l1`, `pv_power_2`. Power is positive when it is drawn
from the grid, from a battery, or from PV modules.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final, NamedTuple

__all__ = ["PARTS", "QUANTITIES", "Meaning", "Quantity", "meaning"]


class Quantity(NamedTuple):
    """A standard quantity."""

    unit: str | None
    """The UCUM code."""
    text: str
    hardware: str | None = None
    """The corresponding metric in OpenTelemetry's hardware semantic conventions."""
    factor: int = 1
    """The conversion factor to that metric's unit."""


class Meaning(NamedTuple):
    """The components of a standard name."""

    quantity: str
    part: str | None
    """Such as `grid`; None for the device itself."""
    place: str | None
    """The phase (`l1` to `l3`), or the number of a PV string."""


PARTS: Final = ("grid", "pv", "battery", "load", "dc", "meter_2", "meter_3")

QUANTITIES: Final[dict[str, Quantity]] = {
    "active_power": Quantity("W", "Active power", "hw.power"),
    "power": Quantity("W", "Power of a system part", "hw.power"),
    "power_import": Quantity("W", "Power imported from the grid; 0 while exporting"),
    "power_export": Quantity("W", "Power exported to the grid; 0 while importing"),
    "power_charge": Quantity("W", "Battery charging power; 0 while discharging"),
    "power_discharge": Quantity("W", "Battery discharging power; 0 while charging"),
    "apparent_power": Quantity("V.A", "Apparent power"),
    "reactive_power": Quantity("var", "Reactive power"),
    "power_factor": Quantity("1", "Power factor, from -1 to 1"),
    "voltage": Quantity("V", "Voltage (phase to neutral)", "hw.voltage"),
    "current": Quantity("A", "Current"),
    "frequency": Quantity("Hz", "Grid frequency"),
    "energy": Quantity("W.h", "Lifetime energy", "hw.energy", 3600),
    "energy_import": Quantity("W.h", "Lifetime energy imported", "hw.energy", 3600),
    "energy_export": Quantity("W.h", "Lifetime energy exported", "hw.energy", 3600),
    "energy_produced": Quantity("W.h", "Lifetime energy produced", "hw.energy", 3600),
    "energy_charged": Quantity("W.h", "Energy charged into the battery", "hw.energy", 3600),
    "energy_discharged": Quantity("W.h", "Energy discharged from the battery", "hw.energy", 3600),
    "temperature": Quantity("Cel", "Device temperature", "hw.temperature"),
    "charge": Quantity("1", "Battery state of charge, from 0 to 1", "hw.battery.charge"),
    "charging": Quantity(None, "Whether the battery is being charged"),
    "health": Quantity("1", "Battery state of health, as a fraction of the original capacity"),
    "state": Quantity(None, "Operating state, as a vendor-specific name or number"),
    "alarms": Quantity(None, "Active alarm bits, by their vendor-specific names"),
    "manufacturer": Quantity(None, "Manufacturer"),
    "model": Quantity(None, "Model name"),
    "firmware": Quantity(None, "Firmware version"),
    "serial_number": Quantity(None, "Serial number"),
}

UNIT_CONVERSIONS: Final[dict[str, tuple[str, float]]] = {
    "W": ("W", 1),
    "kW": ("W", 1e3),
    "MW": ("W", 1e6),
    "V": ("V", 1),
    "mV": ("V", 1e-3),
    "kV": ("V", 1e3),
    "A": ("A", 1),
    "mA": ("A", 1e-3),
    "kA": ("A", 1e3),
    "Hz": ("Hz", 1),
    "W.h": ("W.h", 1),
    "Wh": ("W.h", 1),
    "kW.h": ("W.h", 1e3),
    "kWh": ("W.h", 1e3),
    "MW.h": ("W.h", 1e6),
    "MWh": ("W.h", 1e6),
    "1": ("1", 1),
    "%": ("1", 1e-2),
    "Cel": ("Cel", 1),
    "°C": ("Cel", 1),
}
"""Maps a unit to the standard unit of its quantity, and to the factor that converts to it."""

_NAME: Final = re.compile(
    rf"(?:(?P<part>{'|'.join(PARTS)})_)?(?P<quantity>{'|'.join(sorted(QUANTITIES, reverse=True))})"
    r"(?:_(?P<place>l[123]|[1-9][0-9]?))?"
)


def meaning(name: str) -> Meaning | None:
    """Parse a standard name, or return None if it is not in the vocabulary."""
    match = _NAME.fullmatch(name)
    return None if match is None else Meaning(match["quantity"], match["part"], match["place"])


_PHASE: Final = re.compile(r"_(?:l([123])|(?:phase|line|ph)_([123abcrst])|([abcrst])_phase)(?=_)")
_PHASES: Final = frozendict(zip("123abcrst", "123" * 3, strict=True))
# Words that don't affect which quantity a name refers to.
_FILLERS: Final = frozenset(
    {"ac", "instantaneous", "line", "n", "neutral", "of", "phase", "sum", "supply", "system", "to",
     "total"}
)  # fmt: skip
_QUANTITY_BY_WORDS: Final[Mapping[frozenset[str], str]] = frozendict(
    {
        frozenset(words.split()): quantity
        for quantity, variants in {
            "voltage": ("voltage", "volts"),
            "current": ("current", "amps"),
            "active_power": ("power", "active power", "watts"),
            "reactive_power": ("reactive power",),
            "apparent_power": ("apparent power",),
            "power_factor": ("power factor", "pf", "cos phi"),
            "frequency": ("frequency", "frequency voltages"),
            "energy_import": ("import energy", "import active energy", "import kwh"),
            "energy_export": ("export energy", "export active energy", "export kwh"),
        }.items()
        for words in variants
    }
)


def usual_words(name: str) -> Meaning | None:
    """Parse a vendor-style name, such as `phase_1_line_to_neutral_volts`.

    Words that denote neither quantity nor phase become the part: `inverter` in `l1_inverter_amps`.
    """
    text = f"_{name}_"
    phases = {_PHASES[match[1] or match[2] or match[3]] for match in _PHASE.finditer(text)}
    words = {*_PHASE.sub("", text).split("_")} - {""}
    neutral = bool(words & {"n", "neutral"})
    if len(phases) > 1 or (neutral and not phases) or ("line" in words and not neutral):
        return None  # a phase-to-phase or neutral conductor value
    matched = max(
        (variant for variant in _QUANTITY_BY_WORDS if variant <= words), key=len, default=None
    )
    if matched is None:
        return None
    part = "_".join(sorted(words - matched - _FILLERS)) or None
    return Meaning(_QUANTITY_BY_WORDS[matched], part, f"l{phases.pop()}" if phases else None)
