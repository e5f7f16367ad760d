# SPDX-License-Identifier: Apache-2.0
"""The names and units that all profiles and SunSpec have in common.

A name is a quantity, perhaps with the part of a system before it and a phase or a number behind it:
`active_power`, `grid_active_power_l1`, `pv_power_2`. Power from the grid is positive, and so is
power from a battery and from PV modules.
"""

from __future__ import annotations

import re
from types import MappingProxyType
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Mapping

__all__ = ["PARTS", "QUANTITIES", "Meaning", "Quantity", "meaning"]


class Quantity(NamedTuple):
    """What a name stands for."""

    unit: str | None
    """By UCUM."""
    text: str
    hardware: str | None = None
    """The metric that OpenTelemetry's conventions for hardware have for it."""
    factor: int = 1
    """By what a value is multiplied for that metric."""


class Meaning(NamedTuple):
    """What the parts of a name say."""

    quantity: str
    part: str | None
    """Such as `grid`; None for the device itself."""
    place: str | None
    """The phase, `l1` to `l3`, or the number of a string of modules."""


PARTS: Final = ("grid", "pv", "battery", "load", "dc", "meter_2", "meter_3")

QUANTITIES: Final[dict[str, Quantity]] = {
    "active_power": Quantity("W", "Active power", "hw.power"),
    "power": Quantity("W", "Power of a part", "hw.power"),
    "power_import": Quantity("W", "Power taken from the grid; 0 while it is given"),
    "power_export": Quantity("W", "Power given to the grid; 0 while it is taken"),
    "power_charge": Quantity("W", "Power that charges the battery; 0 while it discharges"),
    "power_discharge": Quantity("W", "Power that the battery gives; 0 while it charges"),
    "apparent_power": Quantity("V.A", "Apparent power"),
    "reactive_power": Quantity("var", "Reactive power"),
    "power_factor": Quantity("1", "Power factor, from -1 to 1"),
    "voltage": Quantity("V", "Voltage, of a phase to neutral", "hw.voltage"),
    "current": Quantity("A", "Current"),
    "frequency": Quantity("Hz", "Frequency of the grid"),
    "energy": Quantity("W.h", "Energy since it was installed", "hw.energy", 3600),
    "energy_import": Quantity("W.h", "Energy taken since it was installed", "hw.energy", 3600),
    "energy_export": Quantity("W.h", "Energy given since it was installed", "hw.energy", 3600),
    "energy_produced": Quantity("W.h", "Energy produced since then", "hw.energy", 3600),
    "energy_charged": Quantity("W.h", "Energy that went into the battery", "hw.energy", 3600),
    "energy_discharged": Quantity("W.h", "Energy that came out of it", "hw.energy", 3600),
    "temperature": Quantity("Cel", "Temperature of the device", "hw.temperature"),
    "charge": Quantity("1", "Charge of the battery, from 0 to 1", "hw.battery.charge"),
    "charging": Quantity(None, "Whether the battery is being charged"),
    "health": Quantity("1", "Capacity of the battery as a share of the new one's"),
    "state": Quantity(None, "What the device does, by its maker's names or numbers"),
    "alarms": Quantity(None, "The alarm bits that are set, by its maker's names"),
    "manufacturer": Quantity(None, "The maker of the device"),
    "model": Quantity(None, "The name that its maker gave it"),
    "firmware": Quantity(None, "Version of its firmware"),
    "serial_number": Quantity(None, "Its serial number"),
}

_NAME: Final = re.compile(
    rf"(?:(?P<part>{'|'.join(PARTS)})_)?(?P<quantity>{'|'.join(sorted(QUANTITIES, reverse=True))})"
    r"(?:_(?P<place>l[123]|[1-9][0-9]?))?"
)


def meaning(name: str) -> Meaning | None:
    """Take a name apart; None if it is none of the vocabulary."""
    found = _NAME.fullmatch(name)
    return None if found is None else Meaning(found["quantity"], found["part"], found["place"])


_PHASE: Final = re.compile(r"_(?:l([123])|(?:phase|line|ph)_([123abcrst])|([abcrst])_phase)(?=_)")
_PHASES: Final = MappingProxyType(dict(zip("123abcrst", "123" * 3, strict=True)))
# Words that change nothing about what is measured.
_FILLERS: Final = frozenset(
    {"ac", "instantaneous", "line", "n", "neutral", "of", "phase", "sum", "supply", "system", "to",
     "total"}
)  # fmt: skip
_MEANT: Final[Mapping[frozenset[str], str]] = MappingProxyType(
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
    """Take apart a name as makers write it, such as `phase_1_line_to_neutral_volts`.

    The words that say neither quantity nor phase are its part: `inverter` of `l1_inverter_amps`.
    """
    text = f"_{name}_"
    phases = {_PHASES[found[1] or found[2] or found[3]] for found in _PHASE.finditer(text)}
    words = {*_PHASE.sub("", text).split("_")} - {""}
    neutral = bool(words & {"n", "neutral"})
    if len(phases) > 1 or (neutral and not phases) or ("line" in words and not neutral):
        return None  # between two phases, or of the neutral conductor
    said = max((each for each in _MEANT if each <= words), key=len, default=None)
    if said is None:
        return None
    part = "_".join(sorted(words - said - _FILLERS)) or None
    return Meaning(_MEANT[said], part, f"l{phases.pop()}" if phases else None)
