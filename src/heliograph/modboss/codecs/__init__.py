# SPDX-License-Identifier: Apache-2.0
"""Codecs that convert between Python values and Modbus registers or bits.

A mapping usually selects its codec by name, such as `"float32"`, with options such as
`word_order="little"`. Use these classes for encodings that a name cannot express, or as building
blocks for custom codecs.

`raw`, `boolean`, `unsigned_int`, `signed_int` and `ascii` behave as in ModBoss 0.2.0, with two
fixes: a negative `signed_int` is encoded as two's complement, and `unsigned_int` rejects floats.
"""

from heliograph.modboss.codecs.arrays import Array
from heliograph.modboss.codecs.base import Codec, RegisterCodec
from heliograph.modboss.codecs.bits import BitField, Bits, Raw
from heliograph.modboss.codecs.codec_lookup import (
    CODEC_OPTIONS,
    NAMES,
    CodecOptionError,
    UnknownCodecError,
    array,
    codec,
)
from heliograph.modboss.codecs.dates_and_times import Date
from heliograph.modboss.codecs.enums_and_flags import Choice, Enumeration
from heliograph.modboss.codecs.numbers import (
    FloatName,
    IntName,
    Number,
    Scale,
    integer,
)
from heliograph.modboss.codecs.strings import IPv4, IPv6

__all__ = [
    "CODEC_OPTIONS",
    "NAMES",
    "Array",
    "BitField",
    "Bits",
    "Choice",
    "Codec",
    "CodecOptionError",
    "Date",
    "Enumeration",
    "FloatName",
    "IPv4",
    "IPv6",
    "IntName",
    "Number",
    "Raw",
    "RegisterCodec",
    "Scale",
    "UnknownCodecError",
    "array",
    "codec",
    "integer",
]
