# SPDX-License-Identifier: Apache-2.0
"""Builds the registers of SunSpec devices from the values of their points."""

from __future__ import annotations

import struct
from collections.abc import Mapping
from typing import Any

from heliograph.modboss.sunspec._models import Group, Point, model
from heliograph.modboss.virtual import VirtualDevice

_NOT_IMPLEMENTED = {
    "int16": 0x8000,
    "int32": 0x80000000,
    "int64": 1 << 63,
    "sunssf": 0x8000,
    "acc16": 0,
    "acc32": 0,
    "acc64": 0,
    "float32": 0x7FC00000,
    "float64": 0x7FF8 << 48,
    "string": 0,
    "ipaddr": 0,
    "ipv6addr": 0,
}


def _encode_point(point: Point, value: Any = None) -> list[int]:
    """Encode a point's value, or its "not implemented" value for None."""
    if isinstance(value, str):
        data = value.encode().ljust(2 * point.size, b"\0")
    elif isinstance(value, float):
        data = struct.pack(">f" if point.size == 2 else ">d", value)
    else:
        bits = 16 * point.size
        number = _NOT_IMPLEMENTED.get(point.type, (1 << bits) - 1) if value is None else value
        data = (number % (1 << bits)).to_bytes(2 * point.size, "big")
    return list(struct.unpack(f">{point.size}H", data))


def _encode_group(definition: Group, values: Mapping[str, Any]) -> list[int]:
    """Encode a group. A subgroup's value is a list with the values of each instance."""
    registers: list[int] = []
    for point in definition.points:
        registers += _encode_point(point, values.get(point.name))
    for subgroup in definition.groups:
        for instance in values.get(subgroup.name, [{}] if subgroup.repeats == 1 else []):
            registers += _encode_group(subgroup, instance)
    return registers


def model_block(number: int, length: int | None = None, **values: Any) -> list[int]:
    """Encode a model with its ID and length. Passing `length` truncates or pads the model."""
    definition = model(number)
    body = [] if definition is None else _encode_group(definition.group, values)[2:]
    if length is not None:
        body = (body + [0] * length)[:length]
    return [number, len(body), *body]


COMMON_MODEL = {"Mn": "Maker", "Md": "Model", "Vr": "1.0", "SN": "0000"}


def model_chain(*blocks: list[int], end: list[int] | None = None) -> list[int]:
    """Return a device's registers, from the SunSpec marker to the end model."""
    registers = [0x5375, 0x6E53]
    for block in blocks:
        registers += block
    return registers + ([0xFFFF, 0] if end is None else end)


def sunspec_device(
    *blocks: list[int], base: int = 40000, end: list[int] | None = None
) -> VirtualDevice:
    """Create a virtual device that only has these models."""
    return VirtualDevice(raw={"holding_register": {base: model_chain(*blocks, end=end)}})
