# SPDX-License-Identifier: Apache-2.0
"""Register maps for emulating the energy meters that EV chargers and batteries support."""

from __future__ import annotations

import struct
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import cache, lru_cache
from hashlib import blake2b
from math import nan
from typing import Any, Final, NamedTuple

from heliograph.modboss import ModbossError
from heliograph.modboss.profiles import named_schema
from heliograph.modboss.profiles._vocabulary import QUANTITIES, UNIT_CONVERSIONS, meaning
lazy from heliograph.modboss.sunspec._models import model
lazy from heliograph.modboss.sunspec._point_names import METER

METERS: Final = ("eastron/sdm630", "carlo-gavazzi/em24-ethernet", "sunspec/213")
"""The meters that can be emulated. The last is SunSpec's three-phase floating-point model."""

type DeviceValues = "Mapping[str, float | None]"
"""A device's polled values in their standard units, by name. Missing values are None."""

_GRID_PREFIX: Final = "grid_"
_TOTAL_POWER: Final = "active_power"
_MAX_VALUE_REGISTERS: Final = 2
_UNIT_CONVERSIONS: Final[Mapping[str, tuple[str, float]]] = {
    **UNIT_CONVERSIONS,
    "VA": ("V.A", 1),
    "kVA": ("V.A", 1e3),
    "kV.A": ("V.A", 1e3),
    "kvar": ("var", 1e3),
}
_PHASES: Final = ("l1", "l2", "l3")
_GRID_POWER_NAMES: Final = frozenset(
    {"grid_active_power", *(f"grid_active_power_{phase}" for phase in _PHASES)}
)
_SUMMED_QUANTITIES: Final = ("active_power", "current")
"""The quantities whose total is the sum of the phases."""


class MeterRegister(NamedTuple):
    """A value's address and encoder. `encode` rejects None unless the format can represent it."""

    address: int
    encode: Callable[[Any], Sequence[int]]


class MissingValues(NamedTuple):
    """The names of a meter's values that a device can't supply."""

    required: list[str]
    optional: list[str]


class Meter(NamedTuple):
    """The register map of one meter model.

    Attributes:
        functions: The function codes that can read it.
        ranges: The valid address ranges.
        values: The location of each value by name. Names that start with `_` are placeholders for
            values that the gateway never supplies.
        constants: The registers by which clients identify the meter, by starting address.
    """

    functions: frozenset[int]
    ranges: tuple[range, ...]
    values: Mapping[str, MeterRegister]
    constants: Mapping[int, Sequence[int]]

    def uses(self, names: Collection[str]) -> bool:
        """Return whether the meter serves any of these values, or derives one from them."""
        unprefixed = {name.removeprefix(_GRID_PREFIX) for name in names}
        return any(
            name in unprefixed or name.rpartition("_l")[0] in unprefixed for name in self.values
        )

    def has_registers(self, address: int, count: int) -> bool:
        """Return whether all of these registers exist."""
        last_address = address + count - 1
        return any(address in block and last_address in block for block in self.ranges)

    def read(
        self, address: int, count: int, values: DeviceValues, supplied: Collection[str]
    ) -> list[int]:
        """Return registers filled with a device's values.

        Args:
            address: The first register.
            count: The number of registers.
            values: The current values.
            supplied: The names for which the device has ever had a value.

        Raises:
            LookupError: The total power, or a value that the device has had before, is missing.
            ModbossError: The meter's registers can't represent a value, or its absence.
            OverflowError: A value is too large for a 32-bit float.
        """
        usual_values = {name: 1.0 if name in supplied else None for name in values}
        registers: dict[int, int] = {}
        for name, location in self.values.items():
            if not address - _MAX_VALUE_REGISTERS < location.address < address + count:
                continue
            value = _derive_value(name, values)
            if value is None and (
                name == _TOTAL_POWER or _derive_value(name, usual_values) is not None
            ):
                raise LookupError(f"{name} is missing")
            registers.update(enumerate(location.encode(value), location.address))
        for start, constant in self.constants.items():
            # Carlo Gavazzi meters return their ID code instead of a voltage if it is read alone.
            if count == 1 or start != _ID_CODE_ADDRESS:
                registers.update(enumerate(constant, start))
        return [registers.get(register, 0) for register in range(address, address + count)]

    def missing_values(self, names: Collection[str]) -> MissingValues:
        """Return the values that a device with `names` can't supply."""
        values = dict.fromkeys(names, 1.0)
        missing = MissingValues(required=[], optional=[])
        for name, location in self.values.items():
            if name.startswith("_") or _derive_value(name, values) is not None:
                continue
            if name == _TOTAL_POWER or not _can_encode_absence(location):
                missing.required.append(name)
            else:
                missing.optional.append(name)
        return missing

    def unconvertible_names(self, units: Mapping[str, str | None]) -> list[str]:
        """Return the served names whose unit, given by `units`, doesn't fit their quantity."""
        has_grid_values = _source_prefix(units) == _GRID_PREFIX
        return [
            name
            for name, unit in units.items()
            if conversion_factor(name, unit) is None
            and name.startswith(_GRID_PREFIX) == has_grid_values
            and self.uses([name])
        ]


def assumed_phase_prefix(names: Collection[str]) -> str | None:
    """Return the prefix of the served values if they only seem to be of one phase, or else None.

    A three-phase device may report totals and a single voltage too. Only the power of L1, without
    any value of the other phases, shows that there is just one.
    """
    prefix = _source_prefix(names)
    has_other_phases = any(
        f"{prefix}{quantity}_{phase}" in names
        for quantity in ("voltage", *_SUMMED_QUANTITIES)
        for phase in _PHASES[1:]
    )
    is_confirmed = f"{prefix}active_power_l1" in names and not has_other_phases
    return prefix if _has_single_voltage(names, prefix) and not is_confirmed else None


def _has_single_voltage(names: Collection[str], prefix: str) -> bool:
    return f"{prefix}voltage" in names and f"{prefix}voltage_l1" not in names


def standard_unit(name: str) -> str | None:
    """Return the unit in which all meters expect a value, or None if its name is not standard."""
    standard = meaning(name)
    return None if standard is None else QUANTITIES[standard.quantity].unit


@lru_cache(1024)  # every request converts all of a device's values
def conversion_factor(name: str, unit: str | None) -> float | None:
    """Return the factor that converts a value to its standard unit, or None if there is none."""
    if not unit:  # only a ratio needs none
        return 1.0 if standard_unit(name) in {None, "1"} else None
    converted_unit, factor = _UNIT_CONVERSIONS.get(unit, (unit, 1.0))
    return factor if converted_unit == standard_unit(name) else None


def _can_encode_absence(location: MeterRegister) -> bool:
    try:
        location.encode(None)
    except ModbossError:
        return False
    return True


def _source_prefix(names: Iterable[str]) -> str:
    """Return the prefix of the values to serve.

    An inverter may measure both its output and the grid's power. A meter must report the grid's.
    """
    return "" if _GRID_POWER_NAMES.isdisjoint(names) else _GRID_PREFIX


def _derive_value(name: str, values: DeviceValues) -> float | None:
    """Return a value, deriving it from others if that is exact, or None if it is unavailable."""
    prefix = _source_prefix(values)
    if (value := values.get(prefix + name)) is not None:
        return value
    if name in _SUMMED_QUANTITIES:
        phases = [values.get(f"{prefix}{name}_{phase}") for phase in _PHASES]
        available = [value for value in phases if value is not None]
        return sum(available) if len(available) == len(phases) else None
    if prefix + name in values:  # the device measures it, so the total is no substitute
        return None
    quantity, _, phase = name.rpartition("_")
    if phase in _PHASES and _has_single_voltage(values, prefix):
        return values.get(prefix + quantity) if phase == "l1" else 0.0
    return None


# -- The meters -----------------------------------------------------------------------------------

_ID_CODE_ADDRESS: Final = 0x000B
_SUNSPEC_BASE_ADDRESS: Final = 40_000


@cache
def meter(kind: str, device: str) -> Meter:
    """Build the register map for a meter model, with a serial number derived from `device`."""
    serial = blake2b(device.encode(), digest_size=7).hexdigest()
    if kind == "sunspec/213":
        return _sunspec(serial)
    schema = named_schema(kind)
    assert schema is not None
    values = {
        name: MeterRegister(mapping.starting_address, mapping.encode)
        for name, mapping in schema.mappings.items()
    }
    if kind == "eastron/sdm630":
        taken = {location.address for location in values.values()}
        unused = [address for address in range(0, 384, 2) if address not in taken]
        values |= {f"_{address}": MeterRegister(address, _encode_float) for address in unused}
        return Meter(frozenset({4}), (range(384),), values, {})
    constants = {
        _ID_CODE_ADDRESS: [1648],  # EM24DINAV23XE1X
        0x0302: [0x1000],  # hardware and firmware versions
        0x0304: [0x1000],
        0x1002: [0],  # three phases with neutral
        0x5000: _encode_text(serial, 7),
        0xA000: [7],  # the application setting that selects this register layout
        0xA100: [3],  # the switch is locked
    }
    ranges = [range(0x60)]
    ranges += [range(start, start + len(constant)) for start, constant in constants.items()]
    return Meter(frozenset({3, 4}), tuple(ranges), values, constants)


def _sunspec(serial: str) -> Meter:
    """Build a chain of models 1 and 213 (SunSpec Information Model Specification, chapter 6)."""
    common_model = [
        1,  # the model ID
        66,  # its length
        *_encode_text("heliograph", 16),  # manufacturer
        *_encode_text("meter", 16),  # model
        *_encode_text("", 16),  # options and version
        *_encode_text(serial, 16),
        1,  # the unit ID
        0,  # padding
    ]
    meter_start = _SUNSPEC_BASE_ADDRESS + 2 + len(common_model)
    meter_model = model(213)
    assert meter_model is not None
    names = {point: name for name, (point, *_) in METER.items()}
    values = {}
    address = meter_start
    for point in meter_model.group.points:
        if point.type == "float32":
            values[names.get(point.name, f"_{point.name}")] = MeterRegister(address, _encode_float)
        address += point.size
    constants = {
        _SUNSPEC_BASE_ADDRESS: [*_encode_text("SunS", 2), *common_model],
        meter_start: [213, address - meter_start - 2],
        address: [0xFFFF, 0],  # the end of the chain
    }
    return Meter(frozenset({3}), (range(_SUNSPEC_BASE_ADDRESS, address + 2),), values, constants)


def _encode_float(value: Any) -> Sequence[int]:
    return struct.unpack(">HH", struct.pack(">f", nan if value is None else value))


def _encode_text(text: str, registers: int) -> Sequence[int]:
    return struct.unpack(f">{registers}H", text.encode().ljust(2 * registers, b"\0"))
