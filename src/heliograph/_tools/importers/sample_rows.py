# SPDX-License-Identifier: Apache-2.0
"""Describes a few imported rows in words, so that the user can compare them with the manual."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any, Final

from heliograph._tools.importers.proposed_device_file import Proposal
from heliograph.modboss._schemas.mapping import Mapping
from heliograph.modboss._schemas.schema import Schema

_MAX_SAMPLES: Final = 5
_RAW_NUMBER: Final = 2305
_RAW_BYTE: Final = 23
_NUMBER_CODEC: Final = re.compile("(?:u?int|float)[0-9]+")
_ENCODING_OPTIONS: Final[tuple[str, ...]] = ("name", "codec", "word_order", "byte_order")

# Each of these shows another decision. The first row with each distinct result is a sample.
_DECISIONS: Final[tuple[Callable[[dict[str, Any]], object], ...]] = (
    lambda row: "scale" in row,
    lambda row: "mode" in row,
    lambda row: row["type"],
    lambda row: row["codec"],
)


def describe_samples(proposal: Proposal) -> list[str]:
    """Describe the rows that best show how the table was understood."""
    samples: dict[str, dict[str, Any]] = {}
    for decision in _DECISIONS:
        for row in proposal.mappings:
            is_new = decision(row) not in map(decision, samples.values())
            if is_new and len(samples) < _MAX_SAMPLES:
                samples[row["name"]] = row
    mappings = proposal.schema().mappings
    return [_describe(row, mappings[name], proposal) for name, row in samples.items()]


def _describe(row: dict[str, Any], mapping: Mapping, proposal: Proposal) -> str:
    if "scale_factor" in row:  # the mapping then starts at whichever register comes first
        return f"{row['name']} is a {row['codec']}, scaled by {row['scale_factor']}"
    access = "writable " if mapping.writable else ""
    object_type = mapping.object_type.replace("_", " ")
    location = f"{row['name']} is the {access}{object_type} at address {mapping.starting_address}"
    if row["address"] != mapping.starting_address:
        location += f" (listed as {row['address']})"
    if not _NUMBER_CODEC.fullmatch(row["codec"]) or row.keys() & {"bit", "flags"}:
        return f"{location}, {row['codec']}"

    raw = _RAW_BYTE if row["codec"].endswith("8") or row["codec"] == "float16" else _RAW_NUMBER
    raw = min(row.get("enum", [raw]))
    value = mapping.decode(_registers_of(raw, row, proposal))
    meaning = f"{value!r} {mapping.unit or ''}".rstrip()
    return f"{location}, {row['codec']}: raw {raw} means {meaning}"


def _registers_of(raw: int, row: dict[str, Any], proposal: Proposal) -> list[Any]:
    """Encode a raw number as the device would send it."""
    unscaled = {option: row[option] for option in _ENCODING_OPTIONS if option in row}
    unscaled |= {"type": "holding_register", "address": 0, "mode": "rw"}
    word_order = proposal.options.get("word_order", "big")
    schema = Schema.from_mappings("sample", [unscaled], word_order=word_order)
    return schema.mappings[row["name"]].encode(raw)
