# SPDX-License-Identifier: Apache-2.0
"""What the values of a device file are, and which of them belong together."""

from __future__ import annotations

import re
from collections import Counter
from itertools import takewhile
from math import log10
from typing import TYPE_CHECKING, Final, NamedTuple

from heliograph.modboss.object_types import REGISTERS
from heliograph.modboss.plausibility.growth import Flow
from heliograph.modboss.plausibility.map_changes import number_range
from heliograph.modboss.profiles.vocabulary import PARTS, QUANTITIES, meaning, usual_words

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator
    from collections.abc import Mapping as MappingOf

    from heliograph.modboss.profiles.vocabulary import Meaning
    from heliograph.modboss.schemas.mapping import Mapping

# Unit -> what it measures, and how many of the base unit it is.
UNITS: Final[dict[str, tuple[str, float]]] = {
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

_UNSAID: Final[dict[str, tuple[float, ...]]] = {
    "W": (1, 1e3, 1e6),
    "W.h": (1, 1e3, 1e6),
    "V": (1, 1e3, 1e-3),
    "A": (1, 1e-3),
    "Hz": (1,),
    "1": (1, 1e-2),
    "Cel": (1, 0.5),  # half of a number in °F or K is within the range of °C
}
"""Base unit -> how many of it a value may mean that has no unit."""
_VAGUE: Final = {"frequency": "hertz", "temperature": "", "charge": "", "health": ""}
"""Words that are also said of drives, kilns and states -> the quantity that is sure then."""

PHASES: Final = ("l1", "l2", "l3")
DIRECT: Final = ("pv", "battery", "dc")
"""The parts with direct current."""


class Role(NamedTuple):
    """What a value is."""

    measured: str
    """The base unit."""
    factor: float
    """How many base units its own unit is."""
    step: float
    """By how much the value grows with its last register; 0 if it has one, or is no integer."""
    ends: frozenset[float]
    """The ends of its range, as the value shows them; devices mean by them that there is none."""
    units: tuple[float, ...]
    """By what `factor` may have to be multiplied: by 1 alone, if the value has a unit."""
    quantity: str = ""
    part: str | None = None
    place: str | None = None


class Circuit(NamedTuple):
    """A power, and the voltages and currents that it is made of."""

    power: str
    pairs: tuple[tuple[str, str], ...]
    most: float
    """From how many times the apparent power on the power is strange."""
    factor: str | None = None
    """The power factor; `` for direct current, which needs none."""


class Sum(NamedTuple):
    """A total, and what adds up to it."""

    total: str
    phases: tuple[str, ...]


def roles_of(mappings: MappingOf[str, Mapping]) -> dict[str, Role]:
    """Say what the values are that any rule is about."""
    spelt = {name: _spelt_as_in_profiles(name) for name in mappings}
    device = _device(spelt.values())
    said = {name: meaning(each.meaning or spelt[name]) for name, each in mappings.items()}
    guessed = {
        name: _guess(spelt[name].removeprefix(device)) or _guess(spelt[name])
        for name, each in mappings.items()
        if not (said[name] or each.meaning)
    }
    # Of two values that seem to be one thing, either may be something else.
    counts = Counter([*said.values(), *guessed.values()])
    said |= {name: found for name, found in guessed.items() if counts[found] == 1}
    roles = {name: _role(each, said[name]) for name, each in mappings.items() if each.readable}
    return {name: role for name, role in roles.items() if role is not None}


def _device(names: Collection[str]) -> str:
    """Give the words with which all names begin, as far as they can only name the device."""
    columns = zip(*(name.split("_") for name in names), strict=False)
    words = [each[0] for each in takewhile(lambda column: len({*column}) == 1, columns)]
    own = takewhile(lambda word: word not in PARTS and word not in _NOT_PRESENT, words)
    return "" if len(names) < 3 else "_".join(own)


def _guess(name: str) -> Meaning | None:
    """Say what a name such as `l1_inverter_voltage` or `battery_soc` surely means."""
    for word, usual in _SHORT.items():
        name = re.sub(rf"(?<![a-z0-9]){word}(?![a-z0-9])", usual, name)
    found = meaning(name.strip("_")) or usual_words(name)
    if found is None or (found.quantity == "charge" and found.part != "battery"):
        return None  # `grid_charge` is a setting
    if found.part in {None, *PARTS}:
        return found
    # Without a phase, other words may make it anything: `max_charge_current`, `daily_power`.
    words = {*(found.part or "").split("_")}
    return found if found.place and not words & _NOT_PRESENT else None


_SHORT: Final = {
    r"(l[123])n": r"\1",
    r"(?:pv|mppt)_?([1-9])_([a-z]+)": r"pv_\2_\1",
    "real": "active",
    "(?:battery_)?(?:soc|state_of_charge)": "battery_charge",
}
"""What people write -> the words of profiles."""
_NOT_PRESENT: Final = frozenset(
    {"max", "maximum", "min", "minimum", "peak", "limit", "rated", "nominal", "set", "setpoint",
     "demand", "average", "avg", "daily", "monthly", "annual", "thd", "harmonic", "angle", "raw",
     "sf", "scale"}
)  # fmt: skip
"""Words that make of a phase's value a setting, a statistic or a number without its scale."""


def _role(mapping: Mapping, found: Meaning | None) -> Role | None:
    """Say what a value is, by its meaning and its unit; None if no rule is about it."""
    if mapping.meaning == "other" or mapping.object_type not in REGISTERS:
        return None
    misnamed = found is None and mapping.meaning is not None
    known = "1" if misnamed else found and QUANTITIES[found.quantity].unit
    if (unit := mapping.unit or known) not in UNITS:
        return None
    measured, factor = UNITS[unit]
    step, _, ends = number_range(mapping)
    role = Role(measured, factor, step, ends, (1,) if mapping.unit else _UNSAID[measured])
    if found is None or known != measured:
        return role._replace(quantity="misnamed" if misnamed else "")
    quantity, part, place = found
    if part is None and not (mapping.meaning or (mapping.unit and meaning(mapping.name))):
        quantity = _VAGUE.get(quantity, quantity)
    if not mapping.meaning and _is_ambiguous(mapping, found):
        return role
    if (part, quantity) == ("battery", "energy") and not mapping.unit:
        return None  # it may be the charge in percent, which grows by the power at any ratio
    # `Power L1` and `Total Power` are of one kind, though profiles have two words for it.
    quantity = "power" if quantity == "active_power" else quantity
    return role._replace(quantity=quantity, part=part, place=place)


def _is_ambiguous(mapping: Mapping, found: Meaning) -> bool:
    """Say whether people also give this name to a value for which its rules do not hold."""
    words = {*_spelt_as_in_profiles(mapping.name).split("_")}
    if found.quantity == "charge":  # it may be in ampere-hours
        return not (mapping.unit or words & {"soc", "state"})
    # The one current of a wallbox is often the limit that it offers to the car.
    return found == ("current", None, None) and bool(words & _CHARGERS)


_CHARGERS: Final = frozenset({"evse", "wallbox", "charger", "charging"})


def _spelt_as_in_profiles(name: str) -> str:
    """Give `power_factor_l1` for `PowerFactorL1` and for `Power factor L1`."""
    return re.sub(r"[\W_]+|(?<=[a-z])(?=[A-Z])", "_", name).strip("_").lower()


def quotients(above: Iterable[float], below: Collection[float]) -> tuple[float, ...]:
    """Give the factors that unsaid units may put between two values, 1 first."""
    return tuple(dict.fromkeys(10.0 ** round(log10(a / b)) for a in above for b in below))


def circuits_of(roles: MappingOf[str, Role]) -> Iterator[Circuit]:
    """Find the powers whose voltages and currents are known."""
    places: dict[tuple[str | None, str], dict[str | None, str]] = {}
    for name, role in roles.items():
        places.setdefault((role.part, role.quantity), {}).setdefault(role.place, name)
    for (part, quantity), powers in places.items():
        if quantity != "power":
            continue
        voltages, currents, factors = (
            places.get((part, each), {}) for each in ("voltage", "current", "power_factor")
        )
        alternating = part not in DIRECT
        for place, power in powers.items():
            factor = factors.get(place) if alternating else ""
            if place in voltages and place in currents:
                pair = voltages[place], currents[place]
                most = _THREE_PHASES if alternating and place is None else _PHASE
                yield Circuit(power, (pair,), most, factor)
            elif place is None and voltages.keys() == currents.keys() in ({"l1"}, {*PHASES}):
                pairs = tuple((voltages[each], currents[each]) for each in voltages)
                yield Circuit(power, pairs, ALL_PHASES, factor)


_PHASE: Final = 3.0
"""A voltage may be that of one of two or three conductors of which the power is."""
_THREE_PHASES: Final = 4.0
"""A wallbox or a heater may give the power of three phases, and the current of one of them."""
ALL_PHASES: Final = 30.0
"""The total of an inverter may have what flows past its currents, to loads of its own."""
UNRELATED: Final = 3000.0
"""Values that only their units bring together may be of different parts of a device."""


def sums_of(roles: MappingOf[str, Role]) -> Iterator[Sum]:
    """Find the totals whose three phases are known."""
    names = {(each.quantity, each.part, each.place): name for name, each in roles.items()}
    for (quantity, part, place), total in names.items():
        phases = tuple(
            names[quantity, part, each] for each in PHASES if (quantity, part, each) in names
        )
        if quantity == "power" and place is None and len(phases) == len(PHASES):
            yield Sum(total, phases)


# Counter of energy -> the power that it adds up: its sign, and what it is called if it has a value
# for one direction alone.
_FLOWS: Final = {
    "energy": (1, ""),
    "energy_import": (1, "power_import"),
    "energy_export": (-1, "power_export"),
    "energy_produced": (1, ""),
    "energy_charged": (-1, "power_charge"),
    "energy_discharged": (1, "power_discharge"),
}


def flows_of(roles: MappingOf[str, Role]) -> Iterator[tuple[str, Flow]]:
    """Find the power that each counter of energy adds up."""
    names = {(each.quantity, each.part, each.place): name for name, each in roles.items()}
    stores = any(part == "battery" for _, part, _ in names)
    for (quantity, part, place), name in names.items():
        if quantity not in _FLOWS or place is not None:
            continue
        if quantity == "energy_produced" and stores:
            continue  # a battery takes a part of what is produced, and gives it later
        sign, directed = _FLOWS[quantity]
        if power := names.get((directed, part, None)):
            yield name, Flow(power, 1, quotients(roles[name].units, roles[power].units))
        elif power := names.get(("power", part, None)):
            phases = [names.get(("power", part, phase)) for phase in PHASES]
            units = quotients(roles[name].units, roles[power].units)
            yield name, Flow(power, sign, units, tuple(phase for phase in phases if phase))
