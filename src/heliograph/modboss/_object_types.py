# SPDX-License-Identifier: Apache-2.0
"""The Modbus data model: the four object types and the maximum quantity per request."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final, Literal, TypeAlias, get_args

ObjectType: TypeAlias = Literal["holding_register", "input_register", "coil", "discrete_input"]
"""The four primary tables of the Modbus data model."""

Mode: TypeAlias = Literal["r", "rw", "w"]
"""Whether a mapping can be read, written, or both."""

OBJECT_TYPES: Final[tuple[ObjectType, ...]] = get_args(ObjectType)
REGISTERS: Final[frozenset[ObjectType]] = frozenset({"holding_register", "input_register"})
BITS: Final[frozenset[ObjectType]] = frozenset({"coil", "discrete_input"})
WRITABLE: Final[frozenset[ObjectType]] = frozenset({"holding_register", "coil"})

MAX_ADDRESS: Final = 0xFFFF
"""Largest address that a Modbus request can hold."""

# Maximum addresses per request: Modbus Application Protocol V1.1b3, sections 6.1 to 6.12.
READ_LIMITS: Final[Mapping[ObjectType, int]] = {
    "holding_register": 125,
    "input_register": 125,
    "coil": 2000,
    "discrete_input": 2000,
}
WRITE_LIMITS: Final[Mapping[ObjectType, int]] = {"holding_register": 123, "coil": 1968}


def contiguous_ranges(addresses: Iterable[int]) -> list[range]:
    """Group addresses into ascending ranges without gaps."""
    runs: list[range] = []
    for address in sorted(addresses):
        if runs and runs[-1].stop == address:
            runs[-1] = range(runs[-1].start, address + 1)
        else:
            runs.append(range(address, address + 1))
    return runs
