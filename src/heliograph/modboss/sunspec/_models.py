# SPDX-License-Identifier: Apache-2.0
"""SunSpec information models: point definitions, decoding and scale factors.

Models are looked up by ID. All values are big-endian in both word order and byte order.
"""

from __future__ import annotations

import ipaddress
import json
import re
import struct
from collections.abc import Mapping, Sequence
from functools import cache
from importlib.resources import files
from typing import Any, Final, NamedTuple


class Point(NamedTuple):
    """One value of a model."""

    name: str
    type: str
    """Such as `int16`, `acc32` or `string`."""
    size: int
    """The size in registers."""
    factor: str | int | None = None
    """The name of the scale factor point, or a constant scale factor."""
    unit: str | None = None
    """The UCUM code."""
    mandatory: bool = False
    label: str | None = None
    symbols: Mapping[str, int] = {}
    """Enum values or bit positions, by name."""
    writable: bool = False


class Group(NamedTuple):
    """A group of points, which may repeat."""

    name: str
    repeats: int | str
    """The repeat count, the name of the point that holds it, or 0 to fill the rest of the model."""
    points: tuple[Point, ...]
    groups: tuple[Group, ...]

    @property
    def size(self) -> int:
        """The size in registers, excluding nested groups."""
        return sum(point.size for point in self.points)


class Model(NamedTuple):
    """The definition of a SunSpec model."""

    number: int
    label: str
    group: Group


def _parse_group(raw: Any) -> Group:
    name, count, points, groups = raw
    return Group(
        name,
        count,
        tuple(Point(*point) for point in points),
        tuple(_parse_group(group) for group in groups),
    )


@cache
def _load_models() -> dict[str, Any]:
    definitions: dict[str, Any] = json.loads(
        files(__package__).joinpath("models.json").read_bytes()
    )
    return definitions


@cache
def model(number: int) -> Model | None:
    """Return the model with this ID, or None if the SunSpec Alliance has not published one."""
    raw = _load_models().get(str(number))
    if raw is None:
        return None
    label, group = raw
    return Model(number, label or group[0], _parse_group(group))


def numbers() -> tuple[int, ...]:
    """Return the IDs of all known models."""
    return tuple(map(int, _load_models()))


SETTINGS: Final = frozenset({*range(2, 20), 120, 121, 123, *range(125, 160), *range(702, 713), 715})
"""Models that hold ratings, settings and curves, which are read only when they are requested."""


_VALID_SCALE_FACTORS: Final = range(-10, 11)
"""Scale factors that the specification allows."""

_FLOAT32_LIMIT: Final = 3.4e38
"""The limit of float32. Some devices return the extreme value to indicate a missing value."""
BLANK: Final = frozenset({0x8000, 0xFFFF})
"""The "not implemented" values. Some devices fill entire models with them during startup."""

_ALARM: Final = re.compile("Evt|Alr?m|fault")
_VENDOR: Final = re.compile("Ve?nd")


def decoded(point: Point, registers: Sequence[int], *, signed: bool = False) -> Any:
    """Decode a point without scaling it. Return None if the device does not implement it.

    `signed` means that the device counts exported energy down from 0.
    """
    kind = point.type
    data = struct.pack(f">{len(registers)}H", *registers)
    sentinel = 0 if _is_lifetime_counter(point) else None
    if kind == "string":
        return _decode_string(data)
    if kind in {"float32", "float64"}:
        [number] = struct.unpack(">f" if kind == "float32" else ">d", data)
        return number if number != sentinel and abs(number) < _FLOAT32_LIMIT else None
    if kind in {"ipaddr", "ipv6addr"}:
        return str(ipaddress.ip_address(data)) if any(data) else None
    if kind == "eui48":
        return data[-6:].hex(":") if set(data[-6:]) != {0xFF} and any(data[-6:]) else None
    bits = 8 * len(data)
    number = int.from_bytes(data, "big")
    if kind.startswith("acc"):
        return _decode_counter(number, bits, signed=signed)
    if kind.startswith(("int", "sunssf")):
        number = int.from_bytes(data, "big", signed=True)
        return None if number == -1 << bits - 1 else number
    if number in {sentinel, (1 << bits) - 1}:
        return None
    if kind.startswith("bitfield"):
        # If the highest bit is set, the other bits are meaningless.
        return None if number >> bits - 1 else _decode_flags(number, point)
    if kind.startswith("enum"):
        return next((name for name, value in point.symbols.items() if value == number), number)
    return number


def _decode_string(data: bytes) -> str | None:
    content = data.partition(b"\0")[0].rstrip(b"\xff")  # 0xFF is erased memory
    try:
        string = content.decode("utf-8")
    except UnicodeDecodeError:
        string = content.decode("latin-1")  # for example, a vendor name with an umlaut
    return string.strip() or None


def _is_lifetime_counter(point: Point) -> bool:
    """Return whether a point is a lifetime counter.

    Such a counter is only truly 0 on a new device. Others report 0 while asleep or starting.
    """
    energy = point.unit is not None and point.unit.endswith(".h")
    return point.type.startswith("acc") or (energy and point.size > 1)


def _decode_counter(number: int, bits: int, *, signed: bool) -> int | None:
    half = 1 << bits - 1
    if number in {0, half, 2 * half - 1}:  # the last two are other types' "not implemented" values
        return None
    if signed and number > half:
        return 2 * half - number
    return number if bits < 64 or number < half else None


def _decode_flags(number: int, point: Point) -> frozenset[str]:
    """Return the names of the set bits, like the `flags` codec."""
    names = {bit: name for name, bit in point.symbols.items()}
    set_bits = [bit for bit in range(number.bit_length()) if number >> bit & 1]
    return frozenset(names.get(bit, f"bit{bit}") for bit in set_bits)


class Symbols:
    """Converts enum and bit field names back to numbers, for comparison with alarm limits."""

    def __init__(self, point: Point) -> None:
        self._point = point

    @property
    def alarms(self) -> bool:
        """Whether the bits are alarms. Vendor-defined bits are not, as they can mean anything."""
        name = self._point.name
        return _ALARM.search(name) is not None and not _VENDOR.search(name)

    def labels(self) -> tuple[str, ...]:
        """Return the names of the states or bits."""
        return tuple(self._point.symbols)

    def to_number(self, value: Any) -> int:
        """Convert a result of `decoded` back to its number."""
        symbols = self._point.symbols
        if isinstance(value, frozenset):
            return sum(1 << (symbols[flag] if flag in symbols else int(flag[3:])) for flag in value)
        return value if isinstance(value, int) else symbols[value]


def factor_of(registers: Sequence[int]) -> int | None:
    """Decode a scale factor, or return None if it is not implemented."""
    factor = registers[0] - 0x10000 if registers[0] > 0x7FFF else registers[0]
    if factor == -0x8000:
        return None
    if factor not in _VALID_SCALE_FACTORS:
        raise ValueError(f"its scale factor is {factor}; the specification has -10 to 10")
    return factor


def scaled(number: Any, exponent: int) -> Any:
    """Multiply a number by a power of ten, rounding only once."""
    if not exponent or not isinstance(number, int | float):
        return number
    return number * 10**exponent if exponent > 0 else number / 10**-exponent
