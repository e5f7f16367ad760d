# SPDX-License-Identifier: Apache-2.0
"""Small meters for testing the plausibility checks."""

from __future__ import annotations

from typing import Any

from heliograph._tools.plausibility import Doubt
from heliograph._tools.plausibility.checks import doubts
from heliograph.modboss import Schema

METER_VALUES = {
    "active_power": 2300.0,
    "voltage": 230.0,
    "current": 10.0,
    "frequency": 50.0,
    "temperature": 20.0,
}
METER_UNITS = {
    "active_power": "W",
    "voltage": "V",
    "current": "A",
    "frequency": "Hz",
    "temperature": "Cel",
}


def meter_schema(**options: dict[str, Any]) -> type[Schema]:
    """Build the schema of a small meter. `options` has extra mapping options by name."""
    mappings = [
        {
            "name": name,
            "type": "input_register",
            "address": 2 * index,
            "codec": "int32",
            "scale": 0.1,
            "unit": unit,
            **options.get(name, {}),
        }
        for index, (name, unit) in enumerate(METER_UNITS.items())
    ]
    return Schema.from_mappings("Meter", mappings)


def unitless_mappings(*names: str, **meanings: str) -> Any:
    """Build the mappings of a device file without units."""
    options = [{"name": name} for name in names] + [
        {"name": name, "meaning": meaning} for name, meaning in meanings.items()
    ]
    mappings = [
        {**mapping, "type": "input_register", "address": 2 * index, "codec": "float32"}
        for index, mapping in enumerate(options)
    ]
    return Schema.from_mappings("Meter", mappings).mappings


def three_phase_mappings(codec: str, shift: int = 0, **options: Any) -> Any:
    """Build the mappings of a meter without units that has gaps between its blocks of values."""
    blocks = {"voltage": 0, "current": 12, "active_power": 18}
    addresses = {
        f"{name}_l{phase + 1}": start + 2 * phase
        for name, start in blocks.items()
        for phase in range(3)
    }
    common = {"type": "input_register", "codec": codec, **options}
    mappings = [
        {"name": name, "address": address + shift, **common} for name, address in addresses.items()
    ]
    return Schema.from_mappings("Meter", mappings).mappings


def doubts_after_misreading(correct: Any, wrong: Any) -> list[Doubt]:
    """Return the warnings from reading a device with the wrong mappings."""
    values = (230.4, 231.8, 228.9, 15.9, 13.5, 14.6, 3400.0, 2900.0, 3100.0)
    registers = {
        address: register
        for mapping, value in zip(correct.values(), values, strict=True)
        for address, register in zip(mapping.addresses, mapping.encode(value), strict=True)
    }
    misread_values = {
        name: mapping.decode([registers.get(address, 0) for address in mapping.addresses])
        for name, mapping in wrong.items()
    }
    return doubts(wrong, misread_values)
