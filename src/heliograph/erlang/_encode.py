# SPDX-License-Identifier: Apache-2.0
"""Encode terms in the Erlang External Term Format (ETF), like `term_to_binary` in OTP 26 and later.

The format is specified in the Erlang/OTP documentation under "External Term Format". Like Erlang,
the encoder writes atoms as UTF-8 and lists of bytes as strings. OTP 20 and later can read this.

`str` and None use encodings that Erlang reads as a binary and as `undefined` but never produces: a
bit string with 8 bits in its last byte, and an atom with a two-byte length. That lets
`heliograph.erlang.decode` distinguish them from `bytes` and `Atom("undefined")`.

The empty string is the exception: a bit string of no bytes crashes the VM of recent Erlang/OTP
releases, such as 29.0. `encode` therefore writes it as an empty binary. Nodes use
`encode_lossless`, and rewrite a frame if its receiver may be an Erlang node.
"""

from __future__ import annotations

import sys
import zlib
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from enum import Enum
from itertools import chain
from math import isfinite
from struct import Struct
from struct import error as StructError  # noqa: N812 - a class with a lowercase name
from types import NoneType
from typing import Any, Final

from heliograph.erlang._decode import decode
from heliograph.erlang._limits import DEFAULT_LIMITS, MAX_HASH_COLLISIONS, Limits
from heliograph.erlang._tags import (
    ATOM_UTF8,
    BINARY,
    BIT_BINARY,
    EXPORT,
    INTEGER,
    LARGE_BIG,
    LARGE_TUPLE,
    LIST,
    MAP,
    NEW_FLOAT,
    NEW_PID,
    NEW_PORT,
    NEWER_REFERENCE,
    NIL,
    RECORD,
    SMALL_ATOM_UTF8,
    SMALL_BIG,
    SMALL_INTEGER,
    SMALL_TUPLE,
    STRING,
    V4_PORT,
)
from heliograph.erlang._terms import (
    Atom,
    BitString,
    Export,
    Fun,
    ImproperList,
    Pid,
    Port,
    Record,
    Reference,
    Term,
)
from heliograph.erlang.errors import DecodeError, EncodeError

__all__ = ["encode"]

_ATOM_CACHE: Final[dict[Atom, bytes]] = {}
"""The encoding of each recently used atom."""
_MAX_CACHE_SIZE: Final = 4096

_SMALL_INTEGERS: Final = tuple([bytes([SMALL_INTEGER, number]) for number in range(256)])
_ENCODED_NIL: Final = bytes([NIL])
_TRUE: Final = b"w\x04true"
_FALSE: Final = b"w\x05false"
_ENCODED_NONE: Final = b"v\x00\x09undefined"
ENCODED_EMPTY_STR: Final = b"M\x00\x00\x00\x00\x00"
"""How `""` is written for other heliograph nodes. It must never reach an Erlang node."""
_TUPLE_HEADERS: Final = tuple([bytes([SMALL_TUPLE, size]) for size in range(256)])
_BINARY_HEADERS: Final = tuple([bytes([BINARY, 0, 0, 0, size]) for size in range(256)])
_LIST_HEADERS: Final = tuple([bytes([LIST, 0, 0, 0, size]) for size in range(256)])
_MAP_HEADERS: Final = tuple([bytes([MAP, 0, 0, 0, size]) for size in range(256)])

_tag_u16: Final = Struct(">BH").pack
_tag_u32: Final = Struct(">BI").pack
_tag_u32_u8: Final = Struct(">BIB").pack
_tag_i32: Final = Struct(">Bi").pack
_tag_double: Final = Struct(">Bd").pack
_u8x2: Final = Struct(">BB").pack
_u32: Final = Struct(">I").pack
_u32x2: Final = Struct(">II").pack
_u32x3: Final = Struct(">III").pack
_u64_u32: Final = Struct(">QI").pack

_DISTINCT_KEY_TYPES: Final = frozenset({str, Atom, bytes, int, float, NoneType})
"""Unequal values of these types remain unequal. `True` is encoded like `Atom("true")`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """Settings of `write_term`."""

    empty_str: bytes = ENCODED_EMPTY_STR
    """The encoding of `""`."""
    checks_keys: bool = False
    """Whether to reject a map whose keys the decoder would reject."""
    max_bytes: int = sys.maxsize
    """The output size at which encoding is aborted. Not every element is followed by a check, so
    the caller must check the final size."""
    too_large: Callable[[int], EncodeError] = EncodeError
    """Creates the error for an output that has exceeded `max_bytes`, given its size so far."""


_LOSSLESS: Final = Options()
_FOR_ERLANG: Final = Options(empty_str=_BINARY_HEADERS[0])


def encode(term: Term, *, compression: int = 0, within: int = 0, for_erlang: bool = True) -> bytes:
    """Encode a term in the External Term Format, starting with the version byte 131.

    Args:
        term: One of the types of `heliograph.erlang.Term`. Subclasses are encoded like
            their base class, and any mapping like a `dict`.
        compression: The zlib level, from 0 to 9. As in Erlang, the term is only compressed if that
            makes it smaller.
        within: The nesting depth at which the term will be embedded in another term.
        for_erlang: Whether to write `""` like `b""`. Pass False only if Erlang will never read the
            result, because the encoding that distinguishes the two crashes recent versions of its
            VM.

    Raises:
        EncodeError: The term contains an unsupported type, NaN or infinity, is too large for the
            format, or is nested deeper than 128 levels.
    """
    output = bytearray()
    write_term(term, output, _FOR_ERLANG if for_erlang else _LOSSLESS, within)
    if compression:
        packed = zlib.compress(output, compression)
        if len(packed) + 5 < len(output):
            return b"\x83P" + _u32(len(output)) + packed
    return b"\x83" + output


def encode_lossless(term: Term) -> bytes:
    """Encode a term so that `decode` distinguishes `""` from `b""`. Erlang must not read this."""
    output = bytearray()
    write_term(term, output, _LOSSLESS)
    return b"\x83" + output


def write_term(term: Term, output: bytearray, options: Options, within: int = 0) -> None:
    """Append a term without the version byte.

    Copy the result instead of calling `take_bytes`, which shrinks the buffer. The C allocator then
    maps new memory for each large message, which doubled the CPU time of sending one of 1 MB.

    Raises:
        EncodeError: See `encode` and `Options`.
    """
    try:
        _write(term, output, options, DEFAULT_LIMITS.depth - within)
    except RecursionError:
        raise EncodeError("terms are nested too deeply for the Python stack") from None


def require_decodable(encoded: bytes, limits: Limits = DEFAULT_LIMITS) -> Term:
    """Decode the encoder's own output, and raise `EncodeError` if a receiver would reject it."""
    try:
        return decode(encoded, limits=limits)
    except DecodeError as error:
        raise EncodeError(f"the receiver would reject this message: {error.reason}") from None


def _encode_atom(atom: Atom) -> bytes:
    encoded = _ATOM_CACHE.get(atom)
    if encoded is None:
        if len(atom) > 255:
            raise EncodeError(f"an atom has at most 255 characters, not {len(atom)}")
        try:
            text = atom.encode()
        except UnicodeEncodeError as error:
            raise EncodeError(f"the atom {atom!r} cannot be written as UTF-8: {error}") from None
        if len(text) < 256:
            encoded = bytes([SMALL_ATOM_UTF8, len(text)]) + text
        else:
            encoded = _tag_u16(ATOM_UTF8, len(text)) + text
        if len(_ATOM_CACHE) >= _MAX_CACHE_SIZE:
            _ATOM_CACHE.clear()  # atoms that are in regular use are quickly cached again
        _ATOM_CACHE[atom] = encoded
    return encoded


def _write(term: Any, output: bytearray, options: Options, depth_left: int) -> None:
    # Check exact types first, because subclasses are rare. The loops here and in `_write_map`
    # repeat the most common cases of `_write_leaf`, which saves a call per element.
    kind = type(term)
    elements: Iterable[Any]
    if kind is tuple:
        size = len(term)
        output += _TUPLE_HEADERS[size] if size < 256 else _tag_u32(LARGE_TUPLE, size)
        elements = term
    elif kind is dict:
        _write_map(term, output, options, depth_left)
        return
    elif kind is list:
        size = len(term)
        if not size:
            output += _ENCODED_NIL
            return
        if type(term[0]) is int and size < 65536 and _is_string(term):
            output += _tag_u16(STRING, size)
            output += bytes(term)
            return
        output += _LIST_HEADERS[size] if size < 256 else _tag_u32(LIST, size)
        elements = term
    elif kind is ImproperList:
        output += _tag_u32(LIST, len(term.elements))
        elements = (*term.elements, term.tail)
    else:
        _write_leaf(term, kind, output, options, depth_left)
        return

    if not depth_left:
        raise _too_deep()
    depth_left -= 1
    for element in elements:
        element_type = type(element)
        if element_type is Atom:
            try:
                output += _ATOM_CACHE[element]
            except KeyError:
                output += _encode_atom(element)
            continue  # atoms and small integers are too short to be worth a size check
        if element_type is int and 0 <= element < 256:
            output += _SMALL_INTEGERS[element]
            continue
        if element_type is tuple or element_type is list or element_type is ImproperList:
            _write(element, output, options, depth_left)
        elif element_type is bytes and len(element) < 256:
            output += _BINARY_HEADERS[len(element)]
            output += element
        elif element_type is str:
            _write_text(element, output, options)
        elif element_type is dict:
            _write_map(element, output, options, depth_left)
        else:
            _write_leaf(element, element_type, output, options, depth_left)
        if len(output) > options.max_bytes:
            raise options.too_large(len(output))
    if kind is list:
        output += _ENCODED_NIL


def _write_map(
    term: Mapping[Any, Any], output: bytearray, options: Options, depth_left: int
) -> None:
    if not depth_left:
        raise _too_deep()
    depth_left -= 1
    size = len(term)
    output += _MAP_HEADERS[size] if size < 256 else _tag_u32(MAP, size)
    has_other_keys = False
    for key, value in term.items():
        key_type = type(key)
        if key_type is Atom:
            try:
                output += _ATOM_CACHE[key]
            except KeyError:
                output += _encode_atom(key)
        elif key_type is str:
            _write_text(key, output, options)
        elif key_type is int:
            output += _encode_integer(key)
        else:
            has_other_keys = True
            _write(key, output, options, depth_left)
        value_type = type(value)
        if value_type is Atom:
            output += _ATOM_CACHE.get(value) or _encode_atom(value)
        elif value_type is int:
            output += _SMALL_INTEGERS[value] if 0 <= value < 256 else _encode_integer(value)
        elif value_type is bool:
            output += _TRUE if value else _FALSE
        elif value_type is str:
            _write_text(value, output, options)
        elif value_type is dict:
            _write_map(value, output, options, depth_left)
        else:
            _write(value, output, options, depth_left)
        if len(output) > options.max_bytes:
            raise options.too_large(len(output))
    if options.checks_keys and (
        has_other_keys or size > MAX_HASH_COLLISIONS or type(term) is not dict
    ):
        _check_keys(term)


def _check_keys(term: Mapping[Any, Any]) -> None:
    """Raise `EncodeError` if the decoder would find duplicate keys or a hash flood in a map.

    Decoding is slow, so it is skipped for the maps that can't fail.
    """
    if _has_distinct_keys(term) and (
        len(term) <= MAX_HASH_COLLISIONS
        or len(term) - len(set(map(hash, term))) < MAX_HASH_COLLISIONS
    ):
        return
    require_decodable(encode_lossless(term))


def _has_distinct_keys(term: Mapping[Any, Any]) -> bool:
    """Return whether a map's keys are certain to be distinct after encoding."""
    if not isinstance(term, (dict, frozendict)):
        return False  # other mappings, such as those for HTTP headers, may repeat a key
    key_types = set(map(type, term))
    if key_types == {tuple}:
        key_types = set(map(type, chain.from_iterable(term)))
    return key_types <= _DISTINCT_KEY_TYPES or all(issubclass(kind, Enum) for kind in key_types)


def _write_leaf(
    term: Any, kind: type, output: bytearray, options: Options, depth_left: int
) -> None:
    if kind is bytes:
        _write_binary(term, output, options)
    elif kind is str:
        _write_text(term, output, options)
    elif kind is int:
        output += _encode_integer(term)
    elif kind is float:
        if not isfinite(term):
            raise EncodeError(
                f"cannot encode the float {term}: Erlang's term format, which all nodes use, has no"
                " NaN or infinity. Send None or a string instead"
            )
        output += _tag_double(NEW_FLOAT, term)
    elif term is None:
        output += _ENCODED_NONE
    elif kind is bool:
        output += _TRUE if term else _FALSE
    elif kind is Atom:
        output += _encode_atom(term)
    elif isinstance(term, Mapping):
        _write_map(term, output, options, depth_left)
    else:
        _write_uncommon(term, output, options, depth_left)


def _too_deep() -> EncodeError:
    return EncodeError(
        f"terms are nested deeper than {DEFAULT_LIMITS.depth} levels, including the message"
        " envelope; is there a circular reference?"
    )


def _is_string(term: list[object]) -> bool:
    """Return whether Erlang would encode the list as a string: only ints from 0 to 255."""
    if set(map(type, term)) != {int}:
        return False
    try:
        bytes(term)  # type: ignore[arg-type]  # checked above
    except ValueError:
        return False
    return True


def _encode_integer(number: int) -> bytes:
    if 0 <= number < 256:
        return _SMALL_INTEGERS[number]
    if -0x8000_0000 <= number < 0x8000_0000:
        return _tag_i32(INTEGER, number)
    size = (number.bit_length() + 7) // 8
    if size > DEFAULT_LIMITS.integer:
        raise EncodeError(
            f"an integer has at most {DEFAULT_LIMITS.integer} bytes, not {size}; send a binary"
        )
    header = _u8x2(SMALL_BIG, size) if size < 256 else _tag_u32(LARGE_BIG, size)
    sign = b"\x01" if number < 0 else b"\x00"
    return header + sign + abs(number).to_bytes(size, "little")


def _write_binary(data: bytes, output: bytearray, options: Options) -> None:
    size = len(data)
    if size > options.max_bytes:
        raise options.too_large(len(output) + size)
    if size > 0xFFFF_FFFF:
        raise EncodeError(f"a binary has at most {0xFFFF_FFFF} bytes, not {size}")
    output += _tag_u32(BINARY, size)
    output += data


def _write_text(text: str, output: bytearray, options: Options) -> None:
    if not text:
        output += options.empty_str
        return
    if len(text) > options.max_bytes:
        raise options.too_large(len(output) + len(text))
    data = text.encode("utf-8", "surrogatepass")
    output += _tag_u32_u8(BIT_BINARY, len(data), 8)
    output += data


def _write_uncommon(term: Any, output: bytearray, options: Options, depth_left: int) -> None:
    if isinstance(term, Pid | Reference | Port | Export | BitString | Fun):
        try:
            output += _encode_special(term)
        except StructError:
            raise EncodeError(f"a number is too large for the format: {term!r}") from None
    elif isinstance(term, Record):
        _write_record(term, output, options, depth_left)
    elif isinstance(term, Atom):
        output += _encode_atom(term)
    elif isinstance(term, int):
        output += _encode_integer(int(term))
    elif isinstance(term, bytes | bytearray | memoryview):
        _write_binary(bytes(term), output, options)
    elif isinstance(term, float):
        _write(float(term), output, options, depth_left)
    elif isinstance(term, tuple):
        _write(tuple(term), output, options, depth_left)
    elif isinstance(term, list):
        _write(list(term), output, options, depth_left)
    elif isinstance(term, str):
        _write_text(term, output, options)
    else:
        raise EncodeError(
            f"cannot write {type(term).__qualname__} as an Erlang term: {term!r:.200}. Use str,"
            " bytes, numbers, True, False, None, lists, tuples and dicts"
        )


def _write_record(record: Record, output: bytearray, options: Options, depth_left: int) -> None:
    if not depth_left:
        raise _too_deep()
    output += _tag_u32(RECORD, len(record.fields))
    output += b"\x01" if record.exported else b"\x00"
    output += _encode_atom(record.module)
    output += _encode_atom(record.name)
    for name, _ in record.fields:
        output += _encode_atom(name)
    for _, value in record.fields:
        _write(value, output, options, depth_left - 1)
        if len(output) > options.max_bytes:
            raise options.too_large(len(output))


def _encode_special(term: Pid | Reference | Port | Export | BitString | Fun) -> bytes:
    if isinstance(term, Fun):
        return term.data
    if isinstance(term, BitString):
        return _tag_u32(BIT_BINARY, len(term.data)) + bytes([term.bits]) + term.data
    if isinstance(term, Export):
        return (
            bytes([EXPORT])
            + _encode_atom(term.module)
            + _encode_atom(term.function)
            + _u8x2(SMALL_INTEGER, term.arity)
        )
    node = _encode_atom(term.node)
    if isinstance(term, Pid):
        return bytes([NEW_PID]) + node + _u32x3(term.id, term.serial, term.creation)
    if isinstance(term, Port):
        if term.id < 1 << 32:
            return bytes([NEW_PORT]) + node + _u32x2(term.id, term.creation)
        return bytes([V4_PORT]) + node + _u64_u32(term.id, term.creation)
    words = term.words
    if not 1 <= len(words) <= 5:
        raise EncodeError(f"a reference has 1 to 5 words: {term!r}")
    return b"".join(
        [
            _tag_u16(NEWER_REFERENCE, len(words)),
            node,
            _u32(term.creation),
            *[_u32(word) for word in words],
        ]
    )
