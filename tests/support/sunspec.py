# SPDX-License-Identifier: Apache-2.0
"""Registers of SunSpec devices, made from what their models shall hold."""

from __future__ import annotations

import struct
from collections.abc import Mapping
from typing import Any

from heliograph.modboss.sunspec.models import Group, Point, model
from heliograph.modboss.virtual import VirtualDevice

NONE = {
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


def registers(point: Point, value: Any = None) -> list[int]:
    """What a point holds; what means "none" if the value is None."""
    if isinstance(value, str):
        data = value.encode().ljust(2 * point.size, b"\0")
    elif isinstance(value, float):
        data = struct.pack(">f" if point.size == 2 else ">d", value)
    else:
        bits = 16 * point.size
        number = NONE.get(point.type, (1 << bits) - 1) if value is None else value
        data = (number % (1 << bits)).to_bytes(2 * point.size, "big")
    return list(struct.unpack(f">{point.size}H", data))


def group(definition: Group, values: Mapping[str, Any]) -> list[int]:
    """A group; the groups within it are lists of values by their name."""
    found: list[int] = []
    for point in definition.points:
        found += registers(point, values.get(point.name))
    for inner in definition.groups:
        for each in values.get(inner.name, [{}] if inner.repeats == 1 else []):
            found += group(inner, each)
    return found


def model_block(number: int, length: int | None = None, **values: Any) -> list[int]:
    """A model with its number and length; cut or filled up if the length is given."""
    known = model(number)
    body = [] if known is None else group(known.group, values)[2:]
    if length is not None:
        body = (body + [0] * length)[:length]
    return [number, len(body), *body]


COMMON_MODEL = {"Mn": "Maker", "Md": "Model", "Vr": "1.0", "SN": "0000"}


def model_chain(*blocks: list[int], end: list[int] | None = None) -> list[int]:
    """The registers of a device, from the marker to the end."""
    found = [0x5375, 0x6E53]
    for each in blocks:
        found += each
    return found + ([0xFFFF, 0] if end is None else end)


def sunspec_device(
    *blocks: list[int], base: int = 40000, end: list[int] | None = None
) -> VirtualDevice:
    """A virtual device that has nothing else."""
    return VirtualDevice(raw={"holding_register": {base: model_chain(*blocks, end=end)}})
