# SPDX-License-Identifier: Apache-2.0
"""Modbus function codes, as named in MODBUS Application Protocol V1.1b3, section 6.

They are plain integers rather than an enum, because events carry them and hot paths compare them.
"""

from __future__ import annotations

from typing import Final

READ_COILS: Final = 1
READ_DISCRETE_INPUTS: Final = 2
READ_HOLDING_REGISTERS: Final = 3
READ_INPUT_REGISTERS: Final = 4
WRITE_SINGLE_COIL: Final = 5
WRITE_SINGLE_REGISTER: Final = 6
WRITE_MULTIPLE_COILS: Final = 15
WRITE_MULTIPLE_REGISTERS: Final = 16
MASK_WRITE_REGISTER: Final = 22
READ_WRITE_MULTIPLE_REGISTERS: Final = 23
READ_DEVICE_IDENTIFICATION: Final = 43

BIT_READS: Final = frozenset({READ_COILS, READ_DISCRETE_INPUTS})
REGISTER_READS: Final = frozenset({READ_HOLDING_REGISTERS, READ_INPUT_REGISTERS})
READS: Final = BIT_READS | REGISTER_READS
SINGLE_WRITES: Final = frozenset({WRITE_SINGLE_COIL, WRITE_SINGLE_REGISTER})
COIL_WRITES: Final = frozenset({WRITE_SINGLE_COIL, WRITE_MULTIPLE_COILS})
WRITES: Final = SINGLE_WRITES | COIL_WRITES | {WRITE_MULTIPLE_REGISTERS, MASK_WRITE_REGISTER}

EXCEPTION_BIT: Final = 0x80
"""The bit that an exception response sets in the request's function code."""
