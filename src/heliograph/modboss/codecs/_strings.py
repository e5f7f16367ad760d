# SPDX-License-Identifier: Apache-2.0
"""Codecs for strings, byte strings, and IP and MAC addresses."""

import ipaddress
import re
from abc import abstractmethod
from typing import Any, Final, Literal

from heliograph._util.lazy_patterns import lazy_pattern
from heliograph.modboss.codecs._base import Endian, Metadata, Order, RegisterCodec
from heliograph.modboss.errors import CodecError, CodecInputError, shown

_SURROGATE: Final = lazy_pattern("[\ud800-\udfff]")

type Pad = Literal["nul", "space"]
"""The padding that fills the registers after a string."""

_PADS: Final[dict[Pad, bytes]] = {"nul": b"\0", "space": b" "}


def text_in(data: bytes) -> tuple[bytes, bool]:
    """Return a string's bytes up to the first NUL, and whether it has one character per register.

    Some devices store one character per register, with NUL in the other byte. Read as two
    characters per register, such a string would be empty or end after its first character.

    This layout is not assumed for a single register, or for only two characters in the high bytes,
    because leftovers after a shorter string look the same.
    """
    high = data[::2]
    low = data[1::2]
    if not any(high) and len(low) > 1 and low[0]:
        return low.partition(b"\0")[0], True
    if not any(low) and len(text := high.partition(b"\0")[0]) > 2:
        return text, True
    return data.partition(b"\0")[0], False


class _Ordered[T](RegisterCodec[T]):
    """Base class of the codecs with configurable word order and byte order."""

    def __init__(self, word_order: Endian = "big", byte_order: Endian = "big") -> None:
        self._order = Order(word_order, byte_order)

    @abstractmethod
    def encode_bytes(self, value: T, size: int, /) -> bytes:
        """Encode into big-endian bytes."""

    @abstractmethod
    def decode_bytes(self, data: bytes, /) -> T:
        """Decode big-endian bytes."""

    def to_bytes(self, value: T, size: int, /) -> bytes:
        return self._order(self.encode_bytes(value, size))

    def from_bytes(self, data: bytes, /) -> T:
        return self.decode_bytes(self._order(data))


class _PaddedText(_Ordered[str]):
    """A string that is padded with NUL or spaces and ends at the first NUL.

    Args:
        byte_order: `little` if the first byte is the low byte of its register.
        pad: The padding after the string: `nul`, or `space`, which is stripped when decoding.
    """

    _encoding: str
    _byte_label = "bytes"

    def __init__(self, byte_order: Endian = "big", pad: Pad = "nul") -> None:
        super().__init__("big", byte_order)
        if pad not in _PADS:
            raise ValueError(f"pad is {shown(pad)}; it must be 'nul' or 'space'")
        self._pad = _PADS[pad]

    def encode_bytes(self, value: str, size: int, /) -> bytes:
        data = self._encode_text(value)
        if len(data) > size:
            registers = size // 2
            text = f"its {len(data)} {self._byte_label} do not fit {registers} registers of 2 bytes"
            raise CodecError(text, "text_too_long", registers=registers, max_bytes=size)
        return (data + size * self._pad)[:size]

    def _encode_text(self, value: str) -> bytes:
        if not isinstance(value, str):
            raise CodecInputError(f"text is encoded from a string, not {shown(value)}")
        if "\0" in value:
            raise CodecError(
                f"{shown(value)} contains NUL, where the device would truncate it", "has_nul"
            )
        try:
            return value.encode(self._encoding)
        except UnicodeEncodeError:
            text = f"{shown(value)} has characters that {self._encoding} cannot hold"
            raise CodecError(text, f"not_{self.name}") from None


class Ascii(_PaddedText):
    """A NUL-terminated ASCII string with two characters per register, the first in the high byte.

    Encoding only supports holding registers and rejects non-ASCII characters. Decoding treats bytes
    above 127 as Latin-1, and also accepts one character per register; use `utf16` to write that
    layout.

    Args:
        byte_order: `little` if the first character is the low byte of its register.
        pad: The padding after the string: `nul`, or `space`, which is stripped when decoding.

    Raises:
        ValueError: An option is invalid.
    """

    name = "ascii"
    bits = True

    def encode(self, value: Any, metadata: Metadata, /) -> list[int]:
        if not isinstance(value, str):
            raise CodecInputError(f"text is encoded from a string, not {shown(value)}")
        if metadata.object_type != "holding_register":
            raise CodecInputError(f"text fits holding registers only, not a {metadata.object_type}")
        return super().encode(value, metadata)

    def encode_bytes(self, value: str, size: int, /) -> bytes:
        if not isinstance(value, str):
            raise CodecInputError(f"text is encoded from a string, not {shown(value)}")
        # DEL (0x7F) is rejected too, as in ModBoss.
        if any(character >= "\x7f" for character in value):
            raise CodecError(f"{shown(value)} has characters that are not ASCII", "not_ascii")
        if len(value) > size:
            count = size // 2
            detail = f"{len(value)} characters do not fit {count} registers of 2 characters"
            raise CodecError(detail, "text_too_long", registers=count, max_chars=size)
        return value.encode("ascii").ljust(size, self._pad)

    def decode(self, value: Any, _metadata: Metadata, /) -> str:
        registers = value if isinstance(value, list) else [value]
        if not all(type(register) is int for register in registers):
            raise CodecInputError(f"text is decoded from registers, not {shown(value)}")
        data = b"".join([(register & 0xFFFF).to_bytes(2, "big") for register in registers])
        return self.from_bytes(data)

    def decode_bytes(self, data: bytes, /) -> str:
        text, _ = text_in(data)
        return (text.rstrip(b" ") if self._pad == b" " else text).decode("latin-1")


class Utf8(_PaddedText):
    """A NUL-terminated UTF-8 string with two bytes per register.

    Decoding also accepts one character per register; use `utf16` to write that layout.
    """

    name = "utf8"
    _encoding = "utf-8"
    _byte_label = "bytes of UTF-8"

    def decode_bytes(self, data: bytes, /) -> str:
        text, one_per_register = text_in(data)
        if self._pad == b" ":
            text = text.rstrip(b" ")
        try:
            return text.decode()
        except UnicodeDecodeError as error:
            if one_per_register:  # each byte is then a code point, not part of a UTF-8 sequence
                return text.decode("latin-1")
            detail = f"byte 0x{text[error.start]:02x} is not UTF-8"
            raise CodecError(detail, "not_utf8", position=error.start) from None


class Text(_PaddedText):
    """A leniently decoded string for display, such as a manufacturer's name.

    It ends at the first NUL, and trailing spaces are stripped. Invalid bytes decode to `�` (U+FFFD)
    instead of raising an error.
    """

    name = "text"

    def __init__(
        self, encoding: str = "utf-8", byte_order: Endian = "big", pad: Pad = "nul"
    ) -> None:
        super().__init__(byte_order, pad)
        raw_encoding: Any = encoding
        try:
            "A".encode(raw_encoding)
        except LookupError, TypeError, ValueError:
            text = f"encoding is {shown(encoding)}; expected a character set such as 'latin-1'"
            raise ValueError(text) from None
        self._encoding = encoding
        self._has_wide_units = b"\0" in "A".encode(encoding)
        if self._has_wide_units:
            # Take the second of two characters, because the first may follow a byte order mark.
            character = self._pad.decode()
            self._pad = (2 * character).encode(encoding)[len(character.encode(encoding)) :]

    def decode_bytes(self, data: bytes, /) -> str:
        if self._has_wide_units:  # in UTF-16 and UTF-32, a NUL byte doesn't end the string
            return data.decode(self._encoding, "replace").partition("\0")[0].rstrip(" ")
        text, _ = text_in(data)
        return text.decode(self._encoding, "replace").rstrip(" ")


class Utf16(_PaddedText):
    """A NUL-terminated UTF-16 string with one code unit per register.

    Use this for devices that store one character per register, such as 0x0041 for `A`.
    """

    name = "utf16"
    _encoding = "utf-16-be"

    def encode_bytes(self, value: str, size: int, /) -> bytes:
        data = self._encode_text(value)
        registers = size // 2
        if len(data) > size:
            text = f"its {len(data) // 2} characters do not fit {registers} registers"
            raise CodecError(text, "text_too_long", registers=registers, max_chars=registers)
        return data + (size - len(data)) // 2 * (b"\0" + self._pad)

    def decode_bytes(self, data: bytes, /) -> str:
        text = data.decode(self._encoding, "surrogatepass").partition("\0")[0]
        if surrogate := _SURROGATE.search(text):
            detail = f"0x{ord(surrogate[0]):04x} is an unpaired UTF-16 surrogate"
            raise CodecError(detail, "not_utf16", position=surrogate.start())
        return text.rstrip(" ") if self._pad == b" " else text


class Bytes(_Ordered[bytes]):
    """A byte string with two bytes per register that fills the whole mapping."""

    name = "bytes"

    def encode_bytes(self, value: bytes, size: int, /) -> bytes:
        if not isinstance(value, bytes | bytearray | memoryview):
            raise CodecInputError(f"bytes are encoded from bytes, not {shown(value)}")
        data = bytes(value)
        if len(data) != size:
            text = f"got {len(data)} bytes, but the registers hold {size}"
            raise CodecError(text, "wrong_length", expected=size, received=len(data))
        return data

    def decode_bytes(self, data: bytes, /) -> bytes:
        return data


class IPv4(_Ordered[ipaddress.IPv4Address]):
    """An IPv4 address in two registers, the first octet in the high byte of the first."""

    name = "ipv4"
    registers: int | None = 2

    def encode_bytes(self, value: ipaddress.IPv4Address | str, _size: int, /) -> bytes:
        return _parse_address(ipaddress.IPv4Address, value).packed

    def decode_bytes(self, data: bytes, /) -> ipaddress.IPv4Address:
        return ipaddress.IPv4Address(data)


class IPv6(_Ordered[ipaddress.IPv6Address]):
    """An IPv6 address in eight registers, in network byte order."""

    name = "ipv6"
    registers: int | None = 8

    def encode_bytes(self, value: ipaddress.IPv6Address | str, _size: int, /) -> bytes:
        address = _parse_address(ipaddress.IPv6Address, value)
        if address.scope_id is not None:
            raise CodecError(f"{address} has a scope, which its registers cannot hold", "has_scope")
        return address.packed

    def decode_bytes(self, data: bytes, /) -> ipaddress.IPv6Address:
        return ipaddress.IPv6Address(data)


class Mac(_Ordered[str]):
    """A MAC address in three registers, as a string such as `00:1a:2b:3c:4d:5e`."""

    name = "mac"
    registers: int | None = 3

    def encode_bytes(self, value: str, _size: int, /) -> bytes:
        return _parse_mac(value)

    def decode_bytes(self, data: bytes, /) -> str:
        return data.hex(":")


class Eui48(_Ordered[str | None]):
    """A MAC address in the last three of four registers, as defined by SunSpec.

    All zeros and all ones decode to None. The first register of an address is written as 0.
    """

    name = "eui48"
    registers: int | None = 4

    def encode_bytes(self, value: str | None, size: int, /) -> bytes:
        return b"\xff" * size if value is None else b"\0\0" + _parse_mac(value)

    def decode_bytes(self, data: bytes, /) -> str | None:
        address = data[2:]
        return None if address in {b"\0" * 6, b"\xff" * 6} else address.hex(":")


def _parse_mac(value: object) -> bytes:
    if not isinstance(value, str):
        raise CodecInputError(f"a MAC address is encoded from a string, not {shown(value)}")
    if not _MAC.fullmatch(value):
        text = f"{shown(value)} is not six pairs of hexadecimal digits with colons between them"
        raise CodecError(text, "not_an_address")
    return bytes.fromhex(re.sub("[:-]", "", value))


_PAIR: Final = "[0-9a-fA-F]{2}"
_MAC: Final = lazy_pattern(f"(?:{_PAIR}:){{5}}{_PAIR}|(?:{_PAIR}-){{5}}{_PAIR}")


def _parse_address[A: (ipaddress.IPv4Address, ipaddress.IPv6Address)](
    kind: type[A], value: object
) -> A:
    if isinstance(value, kind):
        return value
    if not isinstance(value, str):
        raise CodecInputError(f"an IP address is encoded from one, or a string, not {shown(value)}")
    try:
        return kind(value)
    except ValueError as error:
        raise CodecError(str(error), "not_an_address") from None
