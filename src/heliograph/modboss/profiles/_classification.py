# SPDX-License-Identifier: Apache-2.0
"""Determines what a value is, for Home Assistant, the gateway's page and the plausibility rules.

A mapping's `quantity`, `kind` and `meaning` always take precedence. Undeclared ones are inferred
from the mapping's unit and name.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection
from collections.abc import Mapping as MappingOf
from itertools import takewhile
from typing import Final, NamedTuple

from heliograph.modboss.profiles._vocabulary import PARTS, QUANTITIES, Meaning, meaning, usual_words
lazy from heliograph.modboss._schemas.mapping import Mapping
lazy from heliograph.modboss._schemas.value_types import Kind

METERED_QUANTITIES: Final = frozenset(
    {"energy", "gas", "monetary", "reactive_energy", "volume", "water"}
)
"""The quantities that accumulate. The contents of a battery or tank are separate quantities."""

_QUANTITY_BY_UNIT: Final = {
    unit: quantity
    for quantity, units in {
        "power": "W kW MW",
        "energy": "W.h kW.h MW.h GW.h Wh kWh MWh GWh MJ GJ",
        "voltage": "V mV kV",
        "current": "A mA kA",
        "apparent_power": "V.A kV.A VA kVA",
        "reactive_power": "var kvar",
        "frequency": "Hz kHz",
        "temperature": "Cel [degF] K °C °F",
        "pressure": "Pa hPa kPa bar mbar",
        "volume_flow_rate": "m3/h m³/h l/min L/min l/h L/h l/s L/s",
        "volume": "m3 m³ L l",
        "weight": "g kg",
        "speed": "m/s km/h",
        "distance": "mm cm m km",
        "duration": "ms s min h d",
        "irradiance": "W/m2 W/m²",
        "illuminance": "lx",
    }.items()
    for unit in units.split()
}
_RATIOS: Final = {"charge": "battery", "power_factor": "power_factor"}
"""The quantities of the standard names whose unit, 1, does not identify them."""

_SETTING_WORDS: Final = frozenset(
    {"max", "maximum", "min", "minimum", "limit", "rated", "nominal", "set", "setpoint", "sp",
     "target", "threshold", "offset", "reserved"}
)  # fmt: skip
_NON_MEASUREMENT_WORDS: Final = _SETTING_WORDS | {
    "peak", "demand", "average", "avg", "daily", "monthly", "annual", "thd", "harmonic", "angle",
    "raw", "sf", "scale",
}  # fmt: skip
"""Words that mark a setting, a statistic or an unscaled number instead of a live measurement."""
_DIAGNOSTIC_WORDS: Final = frozenset(
    {"serial", "version", "firmware", "manufacturer", "model", "id", "address", "baud", "baudrate",
     "parity", "modbus", "mac", "ip"}
)  # fmt: skip
_RESETTING_WORDS: Final = frozenset(
    {"today", "daily", "day", "week", "weekly", "month", "monthly", "year", "yearly", "annual"}
)
_STORAGE_WORDS: Final = frozenset(
    {"left", "stored", "storage", "remaining", "available", "capacity", "content", "level",
     "reserve"}
)  # fmt: skip
_SYNONYMS: Final = {
    r"(l[123])n": r"\1",
    r"(?:pv|mppt)_?([1-9])_([a-z]+)": r"pv_\2_\1",
    "real": "active",
    "(?:battery_)?(?:so_?c|state_of_charge)": "battery_charge",
}
"""Patterns for common spellings, and their equivalents in the profile vocabulary."""
_MIN_NAMES_FOR_PREFIX: Final = 3


class Classification(NamedTuple):
    """What a value is, in the terms of a mapping's `quantity` and `kind` options."""

    quantity: str | None
    kind: Kind


def classify(name: str, mapping: Mapping | None, unit: str | None) -> Classification:
    """Return a value's declared quantity and kind, and guess those that are not declared.

    Args:
        name: The value's name. For a part of a mapping, it starts with the mapping's name.
        mapping: The value's mapping, if known.
        unit: The value's unit, as a UCUM code or in a common spelling.
    """
    normalized = to_snake_case(name)
    words = {*normalized.split("_")}
    quantity, kind = (None, None) if mapping is None else (mapping.quantity, mapping.kind)
    standard = meaning((mapping and mapping.meaning) or normalized)
    if kind is None and mapping is not None and mapping.ignore.counter:
        kind = "total_increasing"
    is_lifetime = standard is not None and standard.quantity.startswith("energy")
    increases = is_lifetime or bool(words & _RESETTING_WORDS)
    if quantity is None:
        quantity = _guess_quantity(normalized, standard, unit)
        is_content = kind == "measurement" if kind else not increases and words & _STORAGE_WORDS
        if quantity in {"energy", "volume"} and is_content:
            quantity += "_storage"
    if kind is not None:
        return Classification(quantity, kind)
    if quantity in METERED_QUANTITIES:
        # Unless the name says otherwise, a decrease must not be taken for a meter reset.
        return Classification(quantity, "total_increasing" if increases else "total")
    if words & _DIAGNOSTIC_WORDS and not (unit or quantity):
        return Classification(quantity, "diagnostic")
    is_setting = not standard and (words & _SETTING_WORDS or (mapping and mapping.writable))
    return Classification(quantity, "setting" if is_setting else "measurement")


def _guess_quantity(name: str, standard: Meaning | None, unit: str | None) -> str | None:
    if unit not in {None, "1", "%"}:
        return _QUANTITY_BY_UNIT.get(unit)
    if unit == "%" and re.search("battery_level|(?<![a-z])so_?c(?![a-z])|state_of_charge", name):
        return None if is_qualified(name) else "battery"
    if standard is None or (standard.quantity == "charge" and unit is None):
        return None  # a charge without a unit may be in ampere-hours
    return _RATIOS.get(standard.quantity)


def standard_names(mappings: MappingOf[str, Mapping]) -> dict[str, Meaning | None]:
    """Return each value's standard name: its `meaning`, its own name, or an unambiguous guess."""
    normalized = {name: to_snake_case(name) for name in mappings}
    device = _device_prefix(normalized.values())
    meanings = {
        name: meaning(mapping.meaning or normalized[name]) for name, mapping in mappings.items()
    }
    guessed = {
        name: _guess_meaning(normalized[name].removeprefix(device))
        or _guess_meaning(normalized[name])
        for name, mapping in mappings.items()
        if not (meanings[name] or mapping.meaning)
    }
    # If two values appear to have the same meaning, neither guess is reliable.
    counts = Counter([*meanings.values(), *guessed.values()])
    meanings |= {name: candidate for name, candidate in guessed.items() if counts[candidate] == 1}
    return {
        name: None if candidate is None or _contradicts(mappings[name], candidate) else candidate
        for name, candidate in meanings.items()
    }


def _contradicts(mapping: Mapping, standard: Meaning) -> bool:
    """Return whether a mapping's declarations rule out the meaning that its name suggests."""
    if mapping.meaning:
        return False
    implied = _RATIOS.get(standard.quantity) or _QUANTITY_BY_UNIT.get(
        QUANTITIES[standard.quantity].unit or ""
    )
    return mapping.kind == "setting" or mapping.quantity not in {None, implied}


def is_qualified(name: str) -> bool:
    """Return whether a name suggests a limit or a statistic, such as `Peak power`."""
    return not _NON_MEASUREMENT_WORDS.isdisjoint(to_snake_case(name).split("_"))


def _device_prefix(names: Collection[str]) -> str:
    """Return the prefix shared by all names, limited to words that can only name the device."""
    columns = zip(*(name.split("_") for name in names), strict=False)
    words = [column[0] for column in takewhile(lambda column: len({*column}) == 1, columns)]
    prefix_words = takewhile(
        lambda word: word not in PARTS and word not in _NON_MEASUREMENT_WORDS, words
    )
    return "" if len(names) < _MIN_NAMES_FOR_PREFIX else "_".join(prefix_words)


def _guess_meaning(name: str) -> Meaning | None:
    """Infer the meaning of a name such as `l1_inverter_voltage` or `battery_soc`, if certain."""
    for word, canonical in _SYNONYMS.items():
        name = re.sub(rf"(?<![a-z0-9]){word}(?![a-z0-9])", canonical, name)
    guess = meaning(name.strip("_")) or usual_words(name)
    if guess is None or (guess.quantity == "charge" and guess.part != "battery"):
        return None  # `grid_charge` is a setting
    if guess.part in {None, *PARTS}:
        return guess
    # Without a phase, extra words can change the meaning: `max_charge_current`, `daily_power`.
    return guess if guess.place and not is_qualified(guess.part or "") else None


def default_display_name(name: str) -> str:
    """Convert a name such as `voltage_l1` to "Voltage L1", for a value without a `display_name`."""
    text = re.sub(r"\bl([123])\b", r"L\1", re.sub(r"[_.]", " ", name))
    return text[:1].upper() + text[1:]


def to_snake_case(name: str) -> str:
    """Convert a name such as `PowerFactorL1` or `Power factor L1` to `power_factor_l1`."""
    return re.sub(r"[\W_]+|(?<=[a-z])(?=[A-Z])", "_", name).strip("_").lower()
