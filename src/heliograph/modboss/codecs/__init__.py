# SPDX-License-Identifier: Apache-2.0
"""Codecs that convert between Python values and Modbus registers or bits.

A mapping usually selects its codec by name, such as `"float32"`, with options such as
`word_order="little"`. Subclass `Codec` or `RegisterCodec` for an encoding that no name
expresses.

`raw`, `boolean`, `unsigned_int`, `signed_int` and `ascii` behave as in ModBoss 0.2.0, with two
fixes: a negative `signed_int` is encoded as two's complement, and `unsigned_int` rejects floats.
"""

from heliograph.modboss.codecs._base import Codec, RegisterCodec
from heliograph.modboss.codecs._codec_lookup import array, codec
from heliograph.modboss.errors import CodecOptionError, UnknownCodecError

__all__ = ["Codec", "CodecOptionError", "RegisterCodec", "UnknownCodecError", "array", "codec"]
