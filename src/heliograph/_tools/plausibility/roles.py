# SPDX-License-Identifier: Apache-2.0
"""Classifies values by physical quantity and groups those that can be cross-checked."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from collections.abc import Mapping as MappingOf
from math import log10
from typing import Final, NamedTuple

from heliograph._tools.plausibility.growth import Flow
from heliograph._tools.plausibility.map_changes import UnsignedRange, number_range, unsigned_range
from heliograph.modboss._object_types import REGISTERS
from heliograph.modboss.profiles._classification import classify, standard_names, to_snake_case
from heliograph.modboss.profiles._vocabulary import QUANTITIES, UNIT_CONVERSIONS, Meaning, meaning
lazy from heliograph.modboss._schemas.mapping import Mapping

_UNDECLARED_UNIT_FACTORS: Final[dict[str, tuple[float, ...]]] = {
    "W": (1, 1e3, 1e6),
    "W.h": (1, 1e3, 1e6),
    "V": (1, 1e3, 1e-3),
    "A": (1, 1e-3),
    "Hz": (1,),
    "1": (1, 1e-2),
    "Cel": (1, 0.5),  # half of a number in °F or K is within the range of °C
}
"""Possible conversion factors to each base unit, for values that declare no unit."""
_AMBIGUOUS_QUANTITIES: Final = {"frequency": "hertz", "temperature": "", "charge": "", "health": ""}
"""Ambiguous names (drives and kilns use them too), and the weaker quantity to assume instead."""
_BASE_UNITS: Final = {
    "power": "W",
    "energy": "W.h",
    "voltage": "V",
    "current": "A",
    "frequency": "Hz",
    "temperature": "Cel",
    "battery": "1",
    "power_factor": "1",
}
"""The base unit of each `quantity`, for values that declare no unit."""
_RATIO_RULES: Final = {"battery": "charge", "power_factor": "power_factor"}
"""The rules that apply to every measurement of a `quantity`, whatever its name."""

PHASES: Final = ("l1", "l2", "l3")
DC_PARTS: Final = ("pv", "battery", "dc")
"""The system parts that carry direct current."""


class Role(NamedTuple):
    """The physical meaning and numeric properties of a value."""

    measured: str
    """The base unit."""
    factor: float
    """The conversion factor from the value's unit to the base unit."""
    step: float
    """The value of one count, or 0 unless the value is a multi-register integer."""
    range_limits: frozenset[float]
    """The decoded limits of the integer range, which devices use to indicate a missing value."""
    units: tuple[float, ...]
    """Possible additional multipliers for `factor`. Only 1 if the value declares a unit."""
    quantity: str = ""
    part: str | None = None
    place: str | None = None
    unsigned: UnsignedRange | None = None
    """The range of a temperature that is read as an unsigned integer."""


class Circuit(NamedTuple):
    """A power and the voltage and current pairs that produce it."""

    power: str
    pairs: tuple[tuple[str, str], ...]
    most: float
    """The maximum plausible ratio of active to apparent power."""
    factor: str | None = None
    """The name of the power factor, None if unknown, or an empty string for direct current."""


class Sum(NamedTuple):
    """A total power and its per-phase components."""

    total: str
    phases: tuple[str, ...]


def roles_of(mappings: MappingOf[str, Mapping]) -> dict[str, Role]:
    """Return the role of each value that a rule applies to."""
    meanings = standard_names(mappings)
    roles = {
        name: _derive_role(mapping, meanings[name])
        for name, mapping in mappings.items()
        if mapping.readable
    }
    return {name: role for name, role in roles.items() if role is not None}


def _derive_role(mapping: Mapping, standard: Meaning | None) -> Role | None:
    """Derive a value's role from its meaning and unit. Return None if no rule applies."""
    if mapping.meaning == "other" or mapping.object_type not in REGISTERS:
        return None
    misnamed = standard is None and mapping.meaning is not None
    standard_unit = "1" if misnamed else standard and QUANTITIES[standard.quantity].unit
    classified, kind = classify(mapping.name, mapping, mapping.unit)
    if (
        unit := mapping.unit or standard_unit or _BASE_UNITS.get(classified or "")
    ) not in UNIT_CONVERSIONS:
        return None
    measured, factor = UNIT_CONVERSIONS[unit]
    step, _, range_limits = number_range(mapping)
    role = Role(
        measured,
        factor,
        step,
        range_limits,
        (1,) if mapping.unit else _UNDECLARED_UNIT_FACTORS[measured],
        unsigned=unsigned_range(mapping) if measured == "Cel" else None,
    )
    rule = _RATIO_RULES.get(classified or "")
    if rule and not (standard or misnamed) and (measured, kind) == ("1", "measurement"):
        # Its phase is unknown, so use its name as `part` to exclude it from every circuit.
        return role._replace(quantity=rule, part=mapping.name)
    if standard is None or standard_unit != measured:
        return role._replace(quantity="misnamed" if misnamed else "")
    quantity, part, place = standard
    if part is None and not (mapping.meaning or (mapping.unit and meaning(mapping.name))):
        quantity = _AMBIGUOUS_QUANTITIES.get(quantity, quantity)
    if not mapping.meaning and _is_ambiguous(mapping, standard):
        return role
    if (part, quantity) == ("battery", "energy") and not mapping.unit:
        return None  # it may be the state of charge, which has no fixed ratio to the power
    # The vocabulary has two names for this quantity, but the rules treat them alike.
    quantity = "power" if quantity == "active_power" else quantity
    return role._replace(quantity=quantity, part=part, place=place)


def _is_ambiguous(mapping: Mapping, standard: Meaning) -> bool:
    """Return whether this name is also commonly used for values that the rules don't fit."""
    words = {*to_snake_case(mapping.name).split("_")}
    if standard.quantity == "charge":  # it may be in ampere-hours
        return not (mapping.unit or words & {"soc", "state"})
    # An EV charger's only current is often the limit that it offers to the car.
    return standard == ("current", None, None) and bool(words & _CHARGERS)


_CHARGERS: Final = frozenset({"evse", "wallbox", "charger", "charging"})


def possible_ratios(
    numerators: Iterable[float], denominators: Collection[float]
) -> tuple[float, ...]:
    """Return the possible ratios between two values with undeclared units, starting with 1."""
    return tuple(
        dict.fromkeys(10.0 ** round(log10(a / b)) for a in numerators for b in denominators)
    )


def circuits_of(roles: MappingOf[str, Role]) -> Iterator[Circuit]:
    """Find the powers whose voltages and currents are known."""
    places: dict[tuple[str | None, str], dict[str | None, str]] = {}
    for name, role in roles.items():
        places.setdefault((role.part, role.quantity), {}).setdefault(role.place, name)
    for (part, quantity), powers in places.items():
        if quantity != "power":
            continue
        voltages, currents, factors = (
            places.get((part, key), {}) for key in ("voltage", "current", "power_factor")
        )
        alternating = part not in DC_PARTS
        for place, power in powers.items():
            factor = factors.get(place) if alternating else ""
            if place in voltages and place in currents:
                pair = voltages[place], currents[place]
                max_ratio = (
                    _MAX_RATIO_UNKNOWN_PHASES
                    if alternating and place is None
                    else _MAX_RATIO_ONE_PHASE
                )
                yield Circuit(power, (pair,), max_ratio, factor)
            elif place is None and voltages.keys() == currents.keys() in ({"l1"}, {*PHASES}):
                pairs = tuple((voltages[key], currents[key]) for key in voltages)
                yield Circuit(power, pairs, MAX_RATIO_ALL_PHASES, factor)


# Values for `Circuit.most`, the maximum plausible ratio of active to apparent power.
_MAX_RATIO_ONE_PHASE: Final = 3.0
"""The power may cover two or three conductors while the voltage is that of only one."""
_MAX_RATIO_UNKNOWN_PHASES: Final = 4.0
"""An EV charger or a heater may report the power of three phases but the current of one."""
MAX_RATIO_ALL_PHASES: Final = 30.0
"""An inverter's total may include power to local loads that bypasses its current sensors."""
MAX_RATIO_UNRELATED: Final = 3000.0
"""Values that are matched only by their units may belong to different parts of a device."""


def sums_of(roles: MappingOf[str, Role]) -> Iterator[Sum]:
    """Find the totals whose three phases are known."""
    names = {(role.quantity, role.part, role.place): name for name, role in roles.items()}
    for (quantity, part, place), total in names.items():
        phases = tuple(
            names[quantity, part, phase] for phase in PHASES if (quantity, part, phase) in names
        )
        if quantity == "power" and place is None and len(phases) == len(PHASES):
            yield Sum(total, phases)


# Energy counter -> (sign of the power that it accumulates, name of the unidirectional power).
_FLOWS: Final = {
    "energy": (1, ""),
    "energy_import": (1, "power_import"),
    "energy_export": (-1, "power_export"),
    "energy_produced": (1, ""),
    "energy_charged": (-1, "power_charge"),
    "energy_discharged": (1, "power_discharge"),
}


def flows_of(roles: MappingOf[str, Role]) -> Iterator[tuple[str, Flow]]:
    """Yield each energy counter with the power that it accumulates."""
    names = {(role.quantity, role.part, role.place): name for name, role in roles.items()}
    has_battery = any(part == "battery" for _, part, _ in names)
    for (quantity, part, place), name in names.items():
        if quantity not in _FLOWS or place is not None:
            continue
        if quantity == "energy_produced" and has_battery:
            continue  # a battery stores part of the production and releases it later
        sign, one_way_power = _FLOWS[quantity]
        if power := names.get((one_way_power, part, None)):
            yield name, Flow(power, 1, possible_ratios(roles[name].units, roles[power].units))
        elif power := names.get(("power", part, None)):
            phases = [names.get(("power", part, phase)) for phase in PHASES]
            units = possible_ratios(roles[name].units, roles[power].units)
            yield name, Flow(power, sign, units, tuple(phase for phase in phases if phase))
