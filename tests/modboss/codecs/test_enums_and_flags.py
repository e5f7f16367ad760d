# SPDX-License-Identifier: Apache-2.0
"""Codecs that reinterpret an integer: enums, flags, bit fields and bit lists."""

from __future__ import annotations

import enum
import itertools
import struct
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from heliograph.modboss import CodecError, CodecInputError, Metadata
from heliograph.modboss.codecs import Codec
from heliograph.modboss.codecs._bits import BitField, Bits, Part
from heliograph.modboss.codecs._enums_and_flags import Choice, Enumeration, NamedFlags

ORDERS = list(itertools.product(("big", "little"), repeat=2))


class Fan(enum.IntEnum):
    OFF = 0
    LOW = 1
    HIGH = 5
    FULL = 5  # an alias


class Valve(enum.Enum):
    SHUT = -1
    OPEN = 1


class Alarm(enum.IntFlag):
    HOT = 1
    WET = 1 << 15


class Strict(enum.Flag, boundary=enum.STRICT):  # the default since Python 3.11.4
    A = 1
    B = 2


def metadata_for(count: int, object_type: Any = "holding_register") -> Metadata:
    return Metadata("m", object_type, count, {})


def round_trip(codec: Codec[Any], value: Any, count: int = 1) -> Any:
    """Encode a value and decode it again, both directly and through the batch decoder."""
    fitted = codec.fitted(count)
    registers = fitted.encode(value, metadata_for(count))
    assert len(registers) == count
    back = fitted.decode(registers, metadata_for(count))
    code, finish = fitted.compiled(count)
    (raw,) = struct.unpack(f">{code}", struct.pack(f">{count}H", *registers))
    assert finish is not None
    assert finish(raw) == back
    return back


def encode_error(codec: Codec[Any], value: Any, count: int = 1) -> CodecError:
    with pytest.raises(CodecError) as caught:
        codec.fitted(count).encode(value, metadata_for(count))
    return caught.value


def decode_error(codec: Codec[Any], *registers: int) -> CodecError:
    with pytest.raises(CodecError) as caught:
        codec.fitted(len(registers)).decode(list(registers), metadata_for(len(registers)))
    return caught.value


# -- Enums ----------------------------------------------------------------------------------------


@pytest.mark.parametrize("count", [1, 2, 4])
@pytest.mark.parametrize(("word_order", "byte_order"), ORDERS)
@pytest.mark.parametrize("member", list(Fan))
def test_enum_member_round_trips(member: Fan, word_order: Any, byte_order: Any, count: int) -> None:
    assert round_trip(Enumeration(Fan, None, word_order, byte_order), member, count) is member


def test_negative_member_requires_a_signed_base() -> None:
    codec = Enumeration(Valve, "int32")

    assert round_trip(codec, Valve.SHUT, 2) is Valve.SHUT
    with pytest.raises(ValueError, match="Valve has -1, which uint16 cannot hold"):
        Enumeration(Valve).fitted(1)


def test_unknown_enum_number_fails_to_decode() -> None:
    error = decode_error(Enumeration(Fan), 7)

    assert (error.code, error.parameters) == ("not_a_member", {"codec": "Fan", "value": 7})
    assert str(error).startswith("7 is not a member of Fan, which has 0, 1, 5")


@pytest.mark.parametrize("value", [5, "OFF", None, Alarm.HOT])
def test_non_member_is_not_encoded(value: object) -> None:
    error = encode_error(Enumeration(Fan), value)

    assert (error.code, str(error).endswith("is not a member of Fan")) == ("not_a_member", True)


@pytest.mark.parametrize("count", [0, 3, 5])
def test_enum_takes_one_two_or_four_registers(count: int) -> None:
    with pytest.raises(ValueError, match=f"Fan takes 1, 2 or 4 registers, not {count}"):
        Enumeration(Fan).fitted(count)


def test_enum_has_the_size_of_its_base() -> None:
    with pytest.raises(ValueError, match="Valve takes 2 registers, not 1"):
        Enumeration(Valve, "int32").fitted(1)


def test_enum_without_integer_members_is_rejected() -> None:
    class Nothing(enum.Enum):
        pass

    class Words(enum.Enum):
        A = "a"

    for members in (Nothing, Words):
        with pytest.raises(ValueError, match="must have members, and integers as their values"):
            Enumeration(members)


# -- Flags ----------------------------------------------------------------------------------------


@pytest.mark.medium
@given(st.integers(0, 0xFFFF).map(Alarm))
def test_flags_round_trip_with_unnamed_bits(flags: Alarm) -> None:
    assert round_trip(Enumeration(Alarm), flags) == flags


def test_strict_flags_reject_unknown_bits() -> None:
    assert round_trip(Enumeration(Strict), Strict.A | Strict.B) == Strict.A | Strict.B
    assert decode_error(Enumeration(Strict), 4).code == "not_a_member"


def test_flag_value_beyond_the_registers_is_rejected() -> None:
    assert encode_error(Enumeration(Alarm), Alarm(1 << 16)).code == "out_of_range"


@pytest.mark.medium
@given(st.sets(st.sampled_from(["alarm", "running", *(f"bit{each}" for each in range(1, 15))])))
def test_named_flags_round_trip(names: set[str]) -> None:
    codec = NamedFlags({0: "alarm", 15: "running"})

    assert round_trip(codec, names) == names


def test_flag_bits_are_numbered_across_registers() -> None:
    codec = NamedFlags({0: "low", 31: "high"}).fitted(2)

    assert codec.encode(frozenset({"high"}), metadata_for(2)) == [0x8000, 0]
    assert codec.encode(frozenset({"low"}), metadata_for(2)) == [0, 1]
    assert NamedFlags({31: "high"}, "uint32", "little").encode(
        frozenset({"high"}), metadata_for(2)
    ) == [
        0,
        0x8000,
    ]


def test_unknown_flag_is_rejected() -> None:
    error = encode_error(NamedFlags({0: "alarm"}), ["alram"])

    assert (error.code, str(error)) == ("not_a_member", "'alram' is not one of 'alarm'")


@pytest.mark.parametrize("value", ["alarm", 5, None])
def test_flags_reject_strings_and_non_iterables(value: object) -> None:
    with pytest.raises(CodecInputError, match="flags are encoded from a set of names"):
        NamedFlags({0: "alarm"}).encode(value, metadata_for(1))  # type: ignore[arg-type]  # on purpose


def test_flags_must_fit_the_registers() -> None:
    with pytest.raises(ValueError, match="flags has 65536, which uint16 cannot hold"):
        NamedFlags({16: "alarm"}).fitted(1)
    with pytest.raises(ValueError, match=r"flags have bits from 0 to 63, not \[64\]"):
        NamedFlags({64: "alarm"})


# -- Enums from dictionaries -----------------------------------------------------------------------


@pytest.mark.parametrize("name", ["off", "auto"])
def test_enum_name_round_trips(name: str) -> None:
    assert round_trip(Choice({0: "off", 7: "auto"}), name) == name


def test_unnamed_number_fails_to_decode() -> None:
    error = decode_error(Choice({0: "off", 7: "auto"}), 1)

    assert (error.code, str(error)) == ("not_a_member", "1 is not a member of enum, which has 0, 7")


@pytest.mark.parametrize("value", ["on", 0, None, []])
def test_unknown_enum_name_is_rejected(value: object) -> None:
    error = encode_error(Choice({0: "off", 7: "auto"}), value)

    assert str(error).endswith("is not one of 'off', 'auto'")


def test_error_truncates_a_long_list_of_members() -> None:
    error = decode_error(Choice({number: f"n{number}" for number in range(5000)}), 6000)

    assert str(error).endswith("which has 0, 1, 2, 3, 4, 5, 6, 7 and 4992 more")


@pytest.mark.parametrize("make", [Choice, NamedFlags])
@pytest.mark.parametrize(
    ("names", "text"),
    [
        ({}, "has names by number"),
        ("off", "has names by number"),
        ({"x": "off"}, "has 'x': 'off'; expected an integer and a name"),
        ({0: 5}, "has 0: 5; expected an integer and a name"),
        ({0: ""}, "has 0: ''; expected an integer and a name"),
    ],
    ids=repr,
)
def test_invalid_name_table_is_rejected(make: Any, names: object, text: str) -> None:
    with pytest.raises(ValueError, match=text):
        make(names)


def test_several_numbers_may_have_one_name() -> None:
    state = Choice({0: "off", 1: "off", 2: "heating"})
    alarms = NamedFlags({3: "hot", 7: "hot", 8: "wet"})

    assert [state.from_number(number) for number in range(3)] == ["off", "off", "heating"]
    assert (state.to_number("off"), state.shared()) == (0, {"off": [0, 1]})
    assert [alarms.from_number(1 << bit) for bit in (3, 7, 8)] == [{"hot"}, {"hot"}, {"wet"}]
    assert (alarms.to_number({"hot"}), alarms.shared()) == (8, {"hot": [3, 7]})


# -- Bit fields -----------------------------------------------------------------------------------


@pytest.mark.thorough
@pytest.mark.parametrize(("word_order", "byte_order"), ORDERS)
@given(st.booleans(), st.integers(0, 7), st.integers(0, 15))
def test_bit_field_round_trips(
    word_order: Any, byte_order: Any, running: bool, stage: int, fault: int
) -> None:
    codec = BitField(
        {"running": 0, "stage": (1, 3), "fault": (28, 31)}, None, word_order, byte_order
    )
    value = {"running": int(running), "stage": stage, "fault": fault}

    assert round_trip(codec, value, 2) == value


def test_parts_are_counted_from_the_least_significant_bit() -> None:
    codec = BitField({"running": 0, "stage": (1, 3)})

    assert codec.encode({"running": True, "stage": 5}, metadata_for(1)) == [0b1011]
    assert codec.decode([0b1111_0110], metadata_for(1)) == {"running": 0, "stage": 3}


@pytest.mark.parametrize("value", [2, -1, 1.0, None])
def test_bit_field_part_out_of_range_is_rejected(value: object) -> None:
    error = encode_error(BitField({"running": 0}), {"running": value})

    assert str(error) == f"running is {value!r}, which is not an integer from 0 to 1"


@pytest.mark.parametrize("value", [{}, {"running": 1, "other": 2}])
def test_bit_field_write_requires_all_parts(value: dict[str, int]) -> None:
    assert "must have exactly 'running'" in str(encode_error(BitField({"running": 0}), value))


def test_bit_field_rejects_non_dicts() -> None:
    with pytest.raises(CodecInputError, match="a bit field is encoded from a dict, not 5"):
        BitField({"running": 0}).encode(5, metadata_for(1))  # type: ignore[arg-type]  # on purpose


@pytest.mark.parametrize(
    ("parts", "text"),
    [
        ({}, "a bit field has parts"),
        ([1], "a bit field has parts"),
        ({"a": "x"}, r"bits of 'a' are 'x'; expected a bit number or \(first, last\)"),
        ({"a": -1}, "bits of 'a' are -1"),
        ({"a": 64}, "bits of 'a' are 64"),
        ({"a": (3, 1)}, r"bits of 'a' are \(3, 1\)"),
        ({"a": (1, 2, 3)}, r"bits of 'a' are \(1, 2, 3\)"),
        ({"a": (1, True)}, r"bits of 'a' are \(1, True\)"),
        ({"a": (0, 3), "b": 2}, "bits of 'b' overlap another part"),
    ],
    ids=repr,
)
def test_invalid_bit_field_parts_are_rejected(parts: Any, text: str) -> None:
    with pytest.raises(ValueError, match=text):
        BitField(parts)


def test_bit_field_must_fit_the_registers() -> None:
    with pytest.raises(ValueError, match="bitfield has 65536, which uint16 cannot hold"):
        BitField({"a": 16}).fitted(1)


# -- Bits -----------------------------------------------------------------------------------------


@pytest.mark.medium
@given(
    st.integers(1, 3).flatmap(lambda n: st.lists(st.booleans(), min_size=16 * n, max_size=16 * n))
)
def test_register_bits_round_trip(bits: list[bool]) -> None:
    count = len(bits) // 16
    registers = Bits().encode(bits, metadata_for(count))

    assert Bits().decode(registers, metadata_for(count)) == bits


@pytest.mark.medium
@given(st.lists(st.booleans(), min_size=1, max_size=40))
def test_coils_round_trip(bits: list[bool]) -> None:
    sent = Bits().encode(bits, metadata_for(len(bits), "coil"))

    assert sent == list(map(int, bits))
    assert Bits().decode(sent, metadata_for(len(bits), "coil")) == bits


def test_bit_list_starts_with_the_least_significant_bit() -> None:
    bits = [True, *[False] * 15]

    assert Bits().encode(bits, metadata_for(1)) == [1]
    assert Bits().decode(0x8000, metadata_for(1)) == bits[::-1]


@pytest.mark.parametrize("value", [[True], [True] * 17])
def test_bits_write_requires_all_bits(value: list[bool]) -> None:
    assert encode_error(Bits(), value).parameters == {"expected": 16, "received": len(value)}


@pytest.mark.parametrize("value", [5, "0101", [1, 0], None])
def test_bits_are_encoded_from_booleans(value: object) -> None:
    with pytest.raises(CodecInputError, match="bits are encoded from a list of booleans"):
        Bits().encode(value, metadata_for(1))


@pytest.mark.parametrize("value", [None, "x", [1, None], 1.5])
def test_bits_are_decoded_from_integers(value: object) -> None:
    with pytest.raises(CodecInputError, match="bits are decoded from integers"):
        Bits().decode(value, metadata_for(1))


@pytest.mark.parametrize(
    ("codec", "labels"),
    [
        (Choice({0: "off", 1: "on", 2: "on"}), ("off", "on")),
        (Enumeration(Valve), ("SHUT", "OPEN")),
        (Enumeration(Alarm), ("HOT", "WET")),
        (NamedFlags({3: "leak"}), ("leak",)),
        (BitField({"speed": (0, 3)}), ()),
        (Part((0, 1), enum={0: "off", 3: "on"}), ("off", "on")),
        (Part(4), ()),
    ],
)
def test_labels_lists_the_names_of_states_and_bits(codec: Any, labels: tuple[str, ...]) -> None:
    assert codec.labels() == labels
