# SPDX-License-Identifier: Apache-2.0
"""Custom codecs that derive from built-in ones, and options that derive from built-in types."""

from __future__ import annotations

from typing import Any

import pytest

from heliograph.modboss import ImpossibleValueError, Metadata, Schema, read
from heliograph.modboss.codecs import Codec
from heliograph.modboss.codecs._dates_and_times import Timestamp
from heliograph.modboss.codecs._numbers import Bcd, SignedInt
from heliograph.modboss.codecs._strings import Ascii


class Halves(Codec[float]):
    name = "halves"
    registers = 1

    def encode(self, value: float, metadata: Metadata, /) -> int:
        return round(value * 2)

    def decode(self, value: int, metadata: Metadata, /) -> float:
        return value / 2


class LabeledFloat(float):
    """A float whose repr isn't a number, like NumPy's."""

    def __repr__(self) -> str:
        return f"LabeledFloat({float(self)})"


def read_value(registers: list[int], **options: Any) -> Any:
    row = {"name": "value", "type": "holding_register", "address": range(len(registers))}
    return read(Schema.from_mappings("Device", [row | options]), "value", lambda *_: registers)


@pytest.mark.parametrize(
    ("base", "method", "count"),
    [
        (SignedInt, "decode", 1),
        (Ascii, "decode", 1),
        (Timestamp, "decode", 2),
        (Timestamp, "from_bytes", 2),
        (Bcd, "decode", 1),
        (Bcd, "from_bytes", 1),
    ],
)
def test_read_uses_the_overridden_method(base: type, method: str, count: int) -> None:
    subclass = type("Custom", (base,), {method: lambda *_: "overridden"})

    assert read_value(count * [0x4142], codec=subclass()) == "overridden"


def test_float_subclass_scales_like_a_float() -> None:
    assert read_value([215], codec="int16", scale=LabeledFloat(0.1)) == 21.5


def test_custom_codec_supports_ignore_rules() -> None:
    assert read_value([99], codec=Halves(), ignore_above=50) == 49.5
    with pytest.raises(ImpossibleValueError):
        read_value([101], codec=Halves(), ignore_above=50)
