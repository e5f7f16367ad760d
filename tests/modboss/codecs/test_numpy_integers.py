# SPDX-License-Identifier: Apache-2.0
"""A NumPy integer is written or rejected like the `int` with the same value."""

import enum
import random
from fractions import Fraction

import numpy
import pytest

from heliograph.modboss import CodecError, ModbossError, Schema, holding_register
from heliograph.modboss.codecs._arrays import Array
from heliograph.modboss.codecs._base import Metadata
from heliograph.modboss.codecs._bits import BitField
from heliograph.modboss.codecs._enums_and_flags import Choice, Enumeration

KINDS = [numpy.dtype(f"{sign}{size}").type for sign in "iu" for size in (1, 2, 4, 8)]
INTEGER_CODECS = [f"{sign}int{bits}" for sign in ("", "u") for bits in (8, 16, 24, 32, 48, 64)]
NUMERIC_CODECS = [*INTEGER_CODECS, "float16", "float32", "float64", "bcd"]
NUMBER_OPTIONS = [
    {},
    {"scale": 0.1},
    {"scale": 0.01, "maximum": 600},
    {"scale": 10, "minimum": -1000},
    {"scale": -0.5, "offset": 40},
    {"offset": -273.15},
    {"scale": "1e-9", "missing": 0},
]


class Speed(enum.Enum):
    LOW = 1


class Tenths:
    def encode(self, value):
        return value * 10

    def decode(self, value):
        return value / 10


class Plant(Schema):
    raw = holding_register(0, mode="rw")
    unsigned = holding_register(1, "unsigned_int", mode="rw")
    signed = holding_register(2, "signed_int", mode="rw")
    boolean = holding_register(3, "boolean", mode="rw")
    stage = holding_register(4, "uint16", bit=(8, 15), mode="rw")
    level = holding_register(5, "uint16", bit=(4, 15), scale=0.1, mode="rw")
    state = holding_register(6, enum={0: "off"}, unlisted="number", mode="rw")
    part_state = holding_register(7, bit=(8, 15), enum={0: "off"}, unlisted="number", mode="rw")
    speed = holding_register(8, Enumeration(Speed, unlisted="number"), mode="rw")
    custom = holding_register(9, Tenths(), mode="rw")
    power = holding_register(10, "int16", scale_factor=11)  # only a virtual device encodes it
    raw_pair = holding_register(12, count=2, mode="rw")
    curve = holding_register(14, "int16[2]", scale=0.1, mode="rw")
    states = holding_register(
        16, Array(Choice({0: "off"}, "uint16", unlisted="number"), 2), mode="rw"
    )
    fields = holding_register(18, BitField({"low": (0, 7), "high": (8, 15)}), mode="rw")


def sample_numbers(kind, rng):
    """Return both limits of a NumPy type, and numbers of all magnitudes between them."""
    limits = numpy.iinfo(kind)
    numbers = [rng.randint(limits.min, limits.max) >> rng.randrange(limits.bits) for _ in range(8)]
    return [limits.min, limits.max, 0, 1, 30, *numbers]


def outcome(encode, *arguments):
    """Return the result's `repr`, which also shows any NumPy type, or the kind of error."""
    try:
        return repr(encode(*arguments))
    except (ModbossError, CodecError) as error:
        return type(error), getattr(error, "code", None)


@pytest.mark.parametrize("codec", NUMERIC_CODECS)
def test_numeric_codec_encodes_numpy_integers_like_int(codec):
    rng = random.Random(codec)
    for options in NUMBER_OPTIONS:
        definition = {"name": "x", "type": "holding_register", "address": 0, "mode": "rw"}
        schema = Schema.from_mappings("Any", [{**definition, "codec": codec, **options}])
        mapping = schema.mappings["x"]
        metadata = Metadata("x", "holding_register", mapping.address_count, {})
        for kind in KINDS:
            for number in sample_numbers(kind, rng):
                value = kind(number)
                assert outcome(mapping.encode, value) == outcome(mapping.encode, number), options
                # A custom codec may call a built-in one directly.
                direct = outcome(mapping.codec.encode, value, metadata)
                assert direct == outcome(mapping.codec.encode, number, metadata), options


@pytest.mark.parametrize("name", Plant.mappings)
def test_other_codec_encodes_numpy_integers_like_int(name):
    mapping = Plant.mappings[name]

    def put(number):
        if name == "fields":
            value = {"low": number, "high": number}
        else:
            value = [number, number] if name in {"raw_pair", "curve", "states"} else number
        return mapping.put(value, mapping.address_count * [0])

    assert put(1), "the mapping must accept integers"
    rng = random.Random(name)
    for kind in KINDS:
        for number in sample_numbers(kind, rng):
            assert outcome(put, kind(number)) == outcome(put, number)


def test_fraction_of_numpy_integers_does_not_wrap():
    value = Fraction(numpy.uint8(61), numpy.uint8(2))
    assert Plant.mappings["curve"].encode([value, value]) == [305, 305]


@pytest.mark.parametrize("name", ["unsigned", "level", "power"])
@pytest.mark.parametrize("unit", ["s", "ns"])
def test_numpy_timedelta_is_not_an_integer(name, unit):
    """NumPy derives it from its integers, but its number depends on the unit."""
    mapping = Plant.mappings[name]
    with pytest.raises(ModbossError):
        mapping.put(numpy.timedelta64(5, unit), mapping.address_count * [0])
