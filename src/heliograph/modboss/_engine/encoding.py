# SPDX-License-Identifier: Apache-2.0
"""Fast encoding of writes. Whatever may be invalid is left to `Mapping.encode`, which raises."""

from __future__ import annotations

import math
import struct
from collections.abc import Callable, Sequence
from collections.abc import Mapping as MappingOf
from functools import partial
from typing import Any

from heliograph.modboss._engine.batches import Batch
from heliograph.modboss._schemas.mapping import Mapping
from heliograph.modboss.codecs._base import Encoder
from heliograph.modboss.codecs._bits import BitChange
from heliograph.modboss.codecs._numbers import Number

type BulkEncoder = Callable[[Sequence[Any]], list[Any] | None]
"""Converts a write's values to the payload of each batch, or to None if it can't encode one."""


def build_bulk_encoder(mappings: Sequence[Mapping], batches: Sequence[Batch]) -> BulkEncoder | None:
    """Return an encoder that needs no call per value, if all mappings are plain numbers."""
    codes: dict[Mapping, str] = {}
    types: list[type] = []
    for mapping in mappings:
        codec = mapping.codec
        if type(codec) is not Number or mapping.shares or codec.plain_format is None:
            return None
        codes[mapping], value_type = codec.plain_format
        types.append(value_type)
    positions = {mapping: position for position, mapping in enumerate(mappings)}
    has_floats = float in types
    layouts = []  # a write's batches have neither gaps nor overlaps
    for batch in batches:
        values_format = struct.Struct(">" + "".join(codes[mapping] for mapping in batch.mappings))
        registers_format = struct.Struct(f">{batch.address_count}H")
        order = [positions[mapping] for mapping in batch.mappings]
        select = tuple if order == list(range(len(mappings))) else _build_selector(order)
        layouts.append((select, values_format.pack, registers_format.unpack))

    def encode(values: Sequence[Any]) -> list[Any] | None:
        if [*map(type, values)] != types:
            return None
        payloads = []
        try:
            if has_floats and not all(map(math.isfinite, values)):
                return None
            for select, pack, unpack in layouts:
                registers = unpack(pack(*select(values)))
                payloads.append(registers[0] if len(registers) == 1 else [*registers])
        except OverflowError, struct.error:
            return None
        return payloads

    return encode


def _build_selector(positions: list[int]) -> Callable[[Sequence[Any]], Sequence[Any]]:
    return lambda values: [values[position] for position in positions]


def build_encoder(mapping: Mapping) -> Encoder:
    """Return a mapping's encoder. If the mapping shares its registers, it returns bit changes."""
    if mapping.shares:
        return partial(_encode_bit_changes, mapping)
    if type(mapping.codec) is Number:  # a subclass may override the conversion
        return mapping.codec.build_encoder(mapping.encode)
    return mapping.encode


def _encode_bit_changes(
    mapping: Mapping, value: Any, context: MappingOf[str, Any]
) -> list[BitChange]:
    """Return which bits of its registers a value sets and clears."""
    count = mapping.address_count
    lowest = mapping.put(value, count * [0], context)
    highest = mapping.put(value, count * [0xFFFF], context)
    return [BitChange(low, 0xFFFF - high) for low, high in zip(lowest, highest, strict=True)]
