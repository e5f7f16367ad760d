# SPDX-License-Identifier: Apache-2.0
"""Codecs for strings, byte strings and network addresses."""

from __future__ import annotations

import ipaddress
import itertools
import struct
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from heliograph.modboss import CodecError, CodecInputError, Metadata
from heliograph.modboss.codecs import Codec, CodecOptionError, codec
from heliograph.modboss.codecs._strings import Utf8

ORDERS = list(itertools.product(("big", "little"), repeat=2))


def metadata_for(count: int) -> Metadata:
    return Metadata("m", "holding_register", count, {})


def encode(converter: Codec[Any], value: Any, count: int) -> list[int]:
    registers: list[int] = converter.encode(value, metadata_for(count))
    assert len(registers) == count
    assert all(0 <= register <= 0xFFFF for register in registers)
    return registers


def decode(converter: Codec[Any], registers: list[int]) -> Any:
    """Decode both directly and through the batch decoder."""
    value = converter.decode(registers, metadata_for(len(registers)))
    code, finish = converter.compiled(len(registers))
    (data,) = struct.unpack(f">{code}", struct.pack(f">{len(registers)}H", *registers))
    assert finish is not None
    assert finish(data) == value
    return value


def encode_error(converter: Codec[Any], value: Any, count: int) -> CodecError:
    with pytest.raises(CodecError) as caught:
        converter.encode(value, metadata_for(count))
    return caught.value


# -- Strings ---------------------------------------------------------------------------------------

ascii_texts = st.text(st.characters(min_codepoint=1, max_codepoint=126), max_size=16)
texts = st.text(st.characters(blacklist_characters="\0", blacklist_categories=["Cs"]), max_size=8)


@pytest.mark.medium
@pytest.mark.parametrize("byte_order", ["big", "little"])
@given(text=ascii_texts)
def test_ascii_round_trips(byte_order: str, text: str) -> None:
    converter = codec("ascii", byte_order=byte_order)

    assert decode(converter, encode(converter, text, 8)) == text


@pytest.mark.medium
@pytest.mark.parametrize("byte_order", ["big", "little"])
@given(text=texts)
def test_utf8_round_trips(byte_order: str, text: str) -> None:
    converter = codec("utf8", byte_order=byte_order)

    assert decode(converter, encode(converter, text, 16)) == text


@pytest.mark.medium
@given(text=texts)
def test_space_padding_is_stripped_when_decoding(text: str) -> None:
    converter = codec("utf8", pad="space")
    registers = encode(converter, text, 16)

    assert decode(converter, registers) == text.rstrip(" ")
    assert struct.pack(">16H", *registers) == text.encode().ljust(32)


@pytest.mark.parametrize("name", ["ascii", "utf8"])
def test_byte_order_swaps_the_characters_of_a_register(name: str) -> None:
    assert encode(codec(name), "ABC", 2) == [0x4142, 0x4300]
    assert encode(codec(name, byte_order="little"), "ABC", 2) == [0x4241, 0x0043]


def test_string_ends_at_the_first_nul() -> None:
    assert decode(codec("utf8"), [0x4100, 0x4242]) == "A"
    assert decode(codec("utf8", pad="space"), [0x4120, 0x0042]) == "A"


@pytest.mark.parametrize("name", ["ascii", "utf8", "utf16"])
@pytest.mark.parametrize(
    ("registers", "byte_order", "text"),
    [
        ([0x41, 0x42, 0x43, 0], "big", "ABC"),
        ([0x41, 0], "big", "A"),
        ([0x41, 0x42], "big", "AB"),
        ([0x4100, 0x4200, 0x4300, 0], "little", "ABC"),
        ([0x4D, 0xFC, 0x6C, 0x6C, 0, 0x41], "big", "Müll"),
        ([0, 0, 0], "big", ""),
    ],
)
def test_text_with_one_character_in_each_register_is_read(
    name: str, registers: list[int], byte_order: str, text: str
) -> None:
    assert decode(codec(name, byte_order=byte_order), registers) == text


@pytest.mark.parametrize("name", ["ascii", "utf8"])
def test_high_byte_layout_requires_three_characters(name: str) -> None:
    assert decode(codec(name), [0x4100, 0x4200, 0x4300, 0]) == "ABC"
    # "CAB", overwritten by "C" and its NUL, looks the same.
    assert decode(codec(name), [0x4300, 0x4200]) == "C"


@pytest.mark.medium
@given(text=texts)
def test_utf16_round_trips(text: str) -> None:
    assert decode(codec("utf16"), encode(codec("utf16"), text, 32)) == text


def test_utf16_has_one_character_in_each_register() -> None:
    assert encode(codec("utf16"), "5 €", 4) == [0x35, 0x20, 0x20AC, 0]
    spaced = codec("utf16", pad="space", byte_order="little")
    assert encode(spaced, "AB", 4) == [0x4100, 0x4200, 0x2000, 0x2000]
    assert decode(spaced, [0x4100, 0x4200, 0x2000, 0x2000]) == "AB"
    assert encode_error(codec("utf16"), "ABC", 2).code == "text_too_long"
    assert encode_error(codec("utf16"), "\ud800", 2).code == "not_utf16"
    with pytest.raises(CodecError, match="0xd800 is an unpaired UTF-16 surrogate"):
        codec("utf16").decode([0x41, 0xD800], metadata_for(2))


@pytest.mark.parametrize("name", ["ascii", "utf8"])
def test_string_that_is_too_long_is_rejected(name: str) -> None:
    error = encode_error(codec(name), "ABCDE", 2)

    assert (error.code, error.parameters["registers"]) == ("text_too_long", 2)


def test_utf8_length_is_counted_in_bytes() -> None:
    assert encode(codec("utf8"), "é", 1) == [0xC3A9]
    error = encode_error(codec("utf8"), "éé", 1)

    assert str(error) == "its 4 bytes of UTF-8 do not fit 1 registers of 2 bytes"


def test_nul_and_lone_surrogates_are_rejected() -> None:
    assert encode_error(codec("utf8"), "A\0B", 2).code == "has_nul"
    assert encode_error(codec("utf8"), "\ud800", 2).code == "not_utf8"


def test_invalid_utf8_fails_to_decode() -> None:
    with pytest.raises(CodecError, match=r"byte 0xff is not UTF-8") as caught:
        codec("utf8").decode([0x41FF], metadata_for(1))

    assert (caught.value.code, caught.value.parameters) == ("not_utf8", {"position": 1})


@pytest.mark.parametrize("value", [None, 5, b"AB", ["A"]])
@pytest.mark.parametrize("name", ["ascii", "utf8", "mac"])
def test_text_codecs_reject_non_strings(name: str, value: object) -> None:
    with pytest.raises(CodecInputError, match=r"is encoded from a string, not"):
        codec(name).encode(value, metadata_for(3))


def test_single_register_may_be_a_bare_integer() -> None:
    assert codec("utf8").decode(0x4142, metadata_for(1)) == "AB"


def test_unknown_padding_is_rejected() -> None:
    with pytest.raises(ValueError, match=r"pad is 'x'; it must be 'nul' or 'space'"):
        Utf8(pad="x")  # type: ignore[arg-type]  # a checker says so, too


# -- Bytes ----------------------------------------------------------------------------------------


@pytest.mark.medium
@pytest.mark.parametrize(("word_order", "byte_order"), ORDERS)
@given(data=st.binary(min_size=8, max_size=8))
def test_bytes_round_trip(word_order: str, byte_order: str, data: bytes) -> None:
    converter = codec("bytes", word_order=word_order, byte_order=byte_order)

    assert decode(converter, encode(converter, data, 4)) == data
    assert encode(converter, bytearray(data), 4) == encode(converter, memoryview(data), 4)


def test_bytes_must_fill_the_registers() -> None:
    error = encode_error(codec("bytes"), b"abc", 2)

    assert (error.code, error.parameters) == ("wrong_length", {"expected": 4, "received": 3})


def test_bytes_codec_rejects_strings() -> None:
    with pytest.raises(CodecInputError, match="bytes are encoded from bytes, not 'ab'"):
        codec("bytes").encode("ab", metadata_for(1))


# -- Addresses ------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize(("word_order", "byte_order"), ORDERS)
@given(address=st.ip_addresses(v=4))
def test_ipv4_address_round_trips(
    word_order: str, byte_order: str, address: ipaddress.IPv4Address
) -> None:
    converter = codec("ipv4", word_order=word_order, byte_order=byte_order)

    assert decode(converter, encode(converter, address, 2)) == address
    assert encode(converter, str(address), 2) == encode(converter, address, 2)


@pytest.mark.medium
@given(address=st.ip_addresses(v=6))
def test_ipv6_address_round_trips(address: ipaddress.IPv6Address) -> None:
    converter = codec("ipv6")

    assert decode(converter, encode(converter, address, 8)) == address
    assert encode(converter, str(address), 8) == encode(converter, address, 8)


def test_addresses_are_in_network_byte_order() -> None:
    assert encode(codec("ipv4"), "192.168.1.2", 2) == [0xC0A8, 0x0102]
    assert encode(codec("ipv6"), "fe80::1", 8) == [0xFE80, 0, 0, 0, 0, 0, 0, 1]
    assert encode(codec("mac"), "00:1A:2b:3c:4d:5e", 3) == [0x001A, 0x2B3C, 0x4D5E]


@pytest.mark.medium
@given(data=st.binary(min_size=6, max_size=6))
def test_mac_address_round_trips(data: bytes) -> None:
    text = data.hex(":")

    assert decode(codec("mac"), encode(codec("mac"), text, 3)) == text
    assert encode(codec("mac"), data.hex("-").upper(), 3) == encode(codec("mac"), text, 3)


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("ipv4", "192.168.1"),
        ("ipv4", "fe80::1"),
        ("ipv6", "192.168.1.2"),
        ("ipv6", "x"),
        ("mac", "00:1a:2b:3c:4d"),
        ("mac", "00:1a:2b:3c:4d-5e"),
        ("mac", "00:1a:2b:3c:4d:5e:6f"),
        ("mac", "001a2b3c4d5e"),
        ("mac", "0g:1a:2b:3c:4d:5e"),
    ],
)
def test_invalid_network_address_is_rejected(name: str, value: str) -> None:
    converter = codec(name)

    assert encode_error(converter, value, converter.registers or 0).code == "not_an_address"


@pytest.mark.parametrize("name", ["ipv4", "ipv6"])
@pytest.mark.parametrize("value", [None, 5, b"abcd"])
def test_ip_codecs_reject_other_types(name: str, value: object) -> None:
    with pytest.raises(CodecInputError, match="an IP address is encoded from one, or a string"):
        codec(name).encode(value, metadata_for(2))


def test_ipv4_rejects_an_ipv6_address() -> None:
    with pytest.raises(CodecInputError):
        codec("ipv4").encode(ipaddress.IPv6Address("::1"), metadata_for(2))


def test_ipv6_scope_is_rejected() -> None:
    assert encode_error(codec("ipv6"), "fe80::1%eth0", 8).code == "has_scope"


@pytest.mark.parametrize(("name", "count"), [("ipv4", 1), ("ipv6", 4), ("mac", 2)])
def test_address_codecs_reject_other_register_counts(name: str, count: int) -> None:
    with pytest.raises(ValueError, match=rf"{name} takes \d registers, not {count}"):
        codec(name).fitted(count)


def decoded(converter: Codec[Any], data: bytes) -> Any:
    data += b"\0" * (len(data) % 2)
    return decode(converter, list(struct.unpack(f">{len(data) // 2}H", data)))


def test_text_codec_decodes_leniently() -> None:
    converter = codec("text")

    assert decoded(converter, b"SMA\xfc  ") == "SMA\ufffd"
    assert decoded(converter, "Münch ".encode()) == "Münch"
    assert decoded(codec("text", encoding="latin-1"), b"M\xfcnch\0") == "Münch"
    assert decoded(codec("text", encoding="gbk"), "固德威".encode("gbk")) == "固德威"
    assert decoded(converter, b"\0A\0B\0C") == "ABC"


def test_text_codec_writes_in_its_encoding() -> None:
    converter = codec("text", encoding="latin-1", pad="space")

    assert decode(converter, encode(converter, "Mü", 2)) == "Mü"
    assert encode_error(converter, "€", 2).code == "not_text"
    assert encode_error(converter, "Münch", 2).code == "text_too_long"


@pytest.mark.parametrize("encoding", ["klingon", 5, "hex"])
def test_unknown_encoding_is_rejected(encoding: Any) -> None:
    with pytest.raises(CodecOptionError, match="expected a character set such as 'latin-1'"):
        codec("text", encoding=encoding)


def test_ascii_strips_spaces_only_with_space_padding() -> None:
    assert decoded(codec("ascii"), b"AB  ") == "AB  "
    assert decoded(codec("ascii", pad="space"), b"AB  ") == "AB"
    assert decode(codec("ascii", pad="space"), encode(codec("ascii", pad="space"), "AB", 3)) == "AB"


def test_eui48_uses_the_last_three_of_four_registers() -> None:
    converter = codec("eui48")

    assert decoded(converter, bytes.fromhex("0000001a2b3c4d5e")) == "00:1a:2b:3c:4d:5e"
    assert decode(converter, encode(converter, "00:1a:2b:3c:4d:5e", 4)) == "00:1a:2b:3c:4d:5e"
    assert decoded(converter, b"\0" * 8) is None


@pytest.mark.parametrize("pad", ["nul", "space"])
@pytest.mark.parametrize("encoding", ["utf-16-be", "utf-16-le", "utf-16", "utf-32-be"])
def test_text_with_a_wide_encoding_round_trips(encoding: str, pad: str) -> None:
    text = codec("text", encoding=encoding, pad=pad)
    metadata = Metadata("label", "holding_register", 12, {})

    assert text.decode(text.encode("ABCD", metadata), metadata) == "ABCD"
