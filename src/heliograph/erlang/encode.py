# SPDX-License-Identifier: Apache-2.0
"""Encode terms in the Erlang External Term Format (ETF), like `term_to_binary` in OTP 26 and later.

The format is specified in the Erlang/OTP documentation under "External Term Format". Like Erlang,
the encoder writes atoms as UTF-8 and lists of bytes as strings. OTP 20 and later can read this.

`str` and None use encodings that Erlang reads as a binary and as `undefined` but never produces: a
bit string with 8 bits in its last byte, and an atom with a two-byte length. That lets
`heliograph.erlang.decode` distinguish them from `bytes` and `Atom("undefined")`.

The empty string is the exception: a bit string of no bytes crashes the VM of recent Erlang/OTP
releases, such as 29.0. Data for Erlang must therefore be encoded with `for_erlang=True`.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable, Iterable, Mapping
from math import isfinite
from struct import Struct
from struct import error as StructError  # noqa: N812 - a class with a lowercase name
from typing import Any, Final

from heliograph.erlang.errors import EncodeError
from heliograph.erlang.limits import DEFAULT_LIMITS
from heliograph.erlang.tags import (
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
from heliograph.erlang.terms import (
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
    TermMap,
)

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
_tag_i32: Final = Struct(">Bi").pack
_tag_double: Final = Struct(">Bd").pack
_u8x2: Final = Struct(">BB").pack
_u32: Final = Struct(">I").pack
_u32x2: Final = Struct(">II").pack
_u32x3: Final = Struct(">III").pack
_u64_u32: Final = Struct(">QI").pack

Add = Callable[[bytes], object]
"""Appends a chunk to the output."""


def encode(term: Term, *, compression: int = 0, within: int = 0, for_erlang: bool = False) -> bytes:
    """Encode a term in the External Term Format, starting with the version byte 131.

    Args:
        term: One of the types listed in `heliograph.erlang.terms`. Subclasses are encoded like
            their base class, and any mapping like a `dict`.
        compression: The zlib level, from 0 to 9. As in Erlang, the term is only compressed if that
            makes it smaller.
        within: The nesting depth at which the term will be embedded in another term.
        for_erlang: Whether to write `""` like `b""`. Set this if Erlang will read the result,
            because the encoding that distinguishes the two crashes recent versions of its VM.

    Raises:
        EncodeError: The term contains an unsupported type, NaN or infinity, is too large for the
            format, or is nested deeper than 128 levels.
    """
    parts = pieces(term, within=within)
    if for_erlang:
        # Compare by identity, because the content of a binary may be the same six bytes.
        parts = [_BINARY_HEADERS[0] if part is ENCODED_EMPTY_STR else part for part in parts]
    uncompressed = b"".join(parts)
    if compression:
        packed = zlib.compress(memoryview(uncompressed)[1:], compression)
        if len(packed) + 5 < len(uncompressed) - 1:
            return b"\x83P" + _u32(len(uncompressed) - 1) + packed
    return uncompressed


def pieces(term: Term, *, within: int = 0) -> list[bytes]:
    """Like `encode`, but return a list of chunks so that the caller can build a frame in one copy.

    Raises:
        EncodeError: See `encode`.
    """
    parts = [b"\x83"]
    try:
        _write(term, parts.append, DEFAULT_LIMITS.depth - within)
    except RecursionError:
        raise EncodeError("terms are nested too deeply for the Python stack") from None
    return parts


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


def _write(term: Any, add: Add, depth_left: int) -> None:
    # Check exact types first, because subclasses are rare. The loops here and in `_write_map`
    # repeat the most common cases of `_write_leaf`, which saves a call per element.
    kind = type(term)
    elements: Iterable[Any]
    if kind is dict or kind is TermMap:
        _write_map(term, add, depth_left)
        return
    if kind is tuple:
        size = len(term)
        add(_TUPLE_HEADERS[size] if size < 256 else _tag_u32(LARGE_TUPLE, size))
        elements = term
    elif kind is list:
        size = len(term)
        if not size:
            add(_ENCODED_NIL)
            return
        if type(term[0]) is int and size < 65536 and _is_string(term):
            add(_tag_u16(STRING, size))
            add(bytes(term))
            return
        add(_LIST_HEADERS[size] if size < 256 else _tag_u32(LIST, size))
        elements = term
    elif kind is ImproperList:
        add(_tag_u32(LIST, len(term.elements)))
        elements = (*term.elements, term.tail)
    else:
        _write_leaf(term, kind, add, depth_left)
        return

    if not depth_left:
        raise _too_deep()
    depth_left -= 1
    for element in elements:
        element_type = type(element)
        if element_type is Atom:
            try:
                add(_ATOM_CACHE[element])
            except KeyError:
                add(_encode_atom(element))
        elif element_type is int and 0 <= element < 256:
            add(_SMALL_INTEGERS[element])
        elif element_type is bytes and len(element) < 256:
            add(_BINARY_HEADERS[len(element)])
            add(element)
        elif element_type is bytes:
            _write_binary(element, add)
        elif element_type is dict:
            _write_map(element, add, depth_left)
        else:
            _write(element, add, depth_left)
    if kind is list:
        add(_ENCODED_NIL)


def _write_map(term: Mapping[Any, Any], add: Add, depth_left: int) -> None:
    if not depth_left:
        raise _too_deep()
    depth_left -= 1
    size = len(term)
    add(_MAP_HEADERS[size] if size < 256 else _tag_u32(MAP, size))
    for key, value in term.items():
        if type(key) is Atom:
            try:
                add(_ATOM_CACHE[key])
            except KeyError:
                add(_encode_atom(key))
        else:
            _write(key, add, depth_left)
        value_type = type(value)
        if value_type is bool:
            add(_TRUE if value else _FALSE)
        elif value_type is int and 0 <= value < 256:
            add(_SMALL_INTEGERS[value])
        elif value_type is Atom:
            add(_ATOM_CACHE.get(value) or _encode_atom(value))
        elif value_type is dict:
            _write_map(value, add, depth_left)
        else:
            _write(value, add, depth_left)


def _write_leaf(term: Any, kind: type, add: Add, depth_left: int) -> None:
    if kind is Atom:
        add(_encode_atom(term))
    elif kind is int:
        _write_integer(term, add)
    elif kind is bytes:
        _write_binary(term, add)
    elif kind is str:
        _write_text(term, add)
    elif term is None:
        add(_ENCODED_NONE)
    elif kind is bool:
        add(_TRUE if term else _FALSE)
    elif kind is float:
        if not isfinite(term):
            raise EncodeError(
                f"cannot encode the float {term}: Erlang's term format, which all nodes use, has no"
                " NaN or infinity. Send None or a string instead"
            )
        add(_tag_double(NEW_FLOAT, term))
    elif isinstance(term, Mapping):
        _write_map(term, add, depth_left)
    else:
        _write_uncommon(term, add, depth_left)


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


def _write_integer(number: int, add: Add) -> None:
    if 0 <= number < 256:
        add(_SMALL_INTEGERS[number])
    elif -0x8000_0000 <= number < 0x8000_0000:
        add(_tag_i32(INTEGER, number))
    else:
        size = (number.bit_length() + 7) // 8
        if size > DEFAULT_LIMITS.integer:
            raise EncodeError(
                f"an integer has at most {DEFAULT_LIMITS.integer} bytes, not {size}; send a binary"
            )
        add(bytes([SMALL_BIG, size]) if size < 256 else _tag_u32(LARGE_BIG, size))
        add(b"\x01" if number < 0 else b"\x00")
        add(abs(number).to_bytes(size, "little"))


def _write_binary(data: bytes, add: Add) -> None:
    if len(data) > 0xFFFF_FFFF:
        raise EncodeError(f"a binary has at most {0xFFFF_FFFF} bytes, not {len(data)}")
    add(_tag_u32(BINARY, len(data)))
    add(data)


def _write_text(text: str, add: Add) -> None:
    if not text:
        add(ENCODED_EMPTY_STR)
        return
    data = text.encode("utf-8", "surrogatepass")
    add(_tag_u32(BIT_BINARY, len(data)) + b"\x08")
    add(data)


def _write_uncommon(term: Any, add: Add, depth_left: int) -> None:
    if isinstance(term, Pid | Reference | Port | Export | BitString | Fun):
        try:
            add(_encode_special(term))
        except StructError:
            raise EncodeError(f"a number is too large for the format: {term!r}") from None
    elif isinstance(term, Record):
        _write_record(term, add, depth_left)
    elif isinstance(term, Atom):
        add(_encode_atom(term))
    elif isinstance(term, int):
        _write_integer(int(term), add)
    elif isinstance(term, bytes | bytearray | memoryview):
        _write_binary(bytes(term), add)
    elif isinstance(term, float):
        _write(float(term), add, depth_left)
    elif isinstance(term, tuple):
        _write(tuple(term), add, depth_left)
    elif isinstance(term, list):
        _write(list(term), add, depth_left)
    elif isinstance(term, str):
        _write_text(term, add)
    else:
        raise EncodeError(
            f"cannot write {type(term).__qualname__} as an Erlang term: {term!r:.200}. Use str,"
            " bytes, numbers, True, False, None, lists, tuples and dicts"
        )


def _write_record(record: Record, add: Add, depth_left: int) -> None:
    if not depth_left:
        raise _too_deep()
    add(_tag_u32(RECORD, len(record.fields)))
    add(b"\x01" if record.exported else b"\x00")
    add(_encode_atom(record.module))
    add(_encode_atom(record.name))
    for name, _ in record.fields:
        add(_encode_atom(name))
    for _, value in record.fields:
        _write(value, add, depth_left - 1)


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
