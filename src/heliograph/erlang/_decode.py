# SPDX-License-Identifier: Apache-2.0
"""Decode the Erlang External Term Format (ETF), like `binary_to_term`.

The format is specified in the Erlang/OTP documentation under "External Term Format". The input is
untrusted, and `DecodeError` is the only exception that it can cause.

Each reader function takes the position of a term and returns the term and the position after it.
For speed, readers don't check lengths against the end of the input. An overrun is instead detected
by the next read or by the final position check. Every loop therefore stops at the end of the input,
however large the declared element count is. Atoms are cached by their encoded bytes.
"""

from __future__ import annotations

import re
import zlib
from collections import Counter
from collections.abc import Callable
from functools import lru_cache
from itertools import repeat
from math import inf, isfinite
from struct import Struct
from struct import error as StructError  # noqa: N812 - a class with a lowercase name
from typing import Final

from heliograph.erlang._limits import DEFAULT_LIMITS, MAX_HASH_COLLISIONS, Limits
from heliograph.erlang._tags import (
    ATOM,
    ATOM_UTF8,
    BINARY,
    BIT_BINARY,
    COMPRESSED,
    EXPORT,
    FLOAT,
    INTEGER,
    LARGE_BIG,
    LARGE_TUPLE,
    LIST,
    MAP,
    NEW_FLOAT,
    NEW_FUN,
    NEW_PID,
    NEW_PORT,
    NEW_REFERENCE,
    NEWER_REFERENCE,
    NIL,
    PID,
    PORT,
    RECORD,
    SMALL_ATOM,
    SMALL_ATOM_UTF8,
    SMALL_BIG,
    SMALL_INTEGER,
    SMALL_TUPLE,
    STRING,
    V4_PORT,
    VERSION,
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
    term_map,
)
from heliograph.erlang.errors import DecodeError

__all__ = ["decode", "decode_forward", "decode_next"]

type Decoded = tuple[Term, int]
"""A term and the position after it."""
type ReadFunction = Callable[["_TermReader", bytes, int, int], Decoded]

_SHORT_ATOMS: Final = frozenset({SMALL_ATOM_UTF8, SMALL_ATOM})
_LONG_ATOMS: Final = frozenset({ATOM, ATOM_UTF8})
_LATIN_ATOMS: Final = frozenset({ATOM, SMALL_ATOM})

_ENCODED_NONE: Final = b"v\x00\x09undefined"
"""How `encode` writes None. Erlang itself writes `undefined` with a one-byte length."""

_u16: Final = Struct(">H").unpack_from
_u32: Final = Struct(">I").unpack_from
_i32: Final = Struct(">i").unpack_from
_u64: Final = Struct(">Q").unpack_from
_FLOAT_TEXT: Final = re.compile(rb"( *[+-]?[0-9]+\.[0-9]+(?:e[+-]?[0-9]+)?)\0*")
_double: Final = Struct(">d").unpack_from

_ATOM_CACHE: Final[dict[bytes, Atom | bool]] = {}
"""Atoms by their encoding. Keys include the tag and length, so a truncated atom never matches."""
_MAX_CACHED_ATOMS: Final = 4096


def decode(data: bytes, *, limits: Limits = DEFAULT_LIMITS) -> Term:
    """Decode exactly one term, which must start with the version byte 131.

    Args:
        data: The output of `term_to_binary` or of Partisan's own encoder.
        limits: The resource limits for the term.

    Raises:
        DecodeError: The data is malformed, has trailing bytes or exceeds a limit.
    """
    if type(data) is not bytes:
        data = bytes(memoryview(data))  # slices are used as cache keys and returned as binaries
    end = len(data)
    try:
        if data[0] != VERSION:
            raise DecodeError(f"a term starts with byte 131, not {data[0]}", 0)
        if data[1] == COMPRESSED:
            return _decode_compressed(data, limits)
        term, pos = _read(data, 1, end, limits)
    except IndexError, StructError:
        raise DecodeError("unexpected end of data inside a term", end) from None
    except RecursionError:
        raise DecodeError("terms are nested too deeply for the Python stack", 0) from None
    if pos != end:
        raise _length_error(pos, end)
    return term


def decode_next(data: bytes, start: int = 0) -> Decoded:
    """Decode the term whose version byte is at `start`, and return it and the position after it.

    This is needed for Erlang distribution frames, which contain two consecutive terms. The default
    limits apply.

    Raises:
        DecodeError: The data is malformed or exceeds a limit.
    """
    end = len(data)
    try:
        if data[start] != VERSION:
            raise DecodeError(f"a term starts with byte 131, not {data[start]}", start)
        term, pos = _read(data, start + 1, end)
    except IndexError, StructError:
        pos = end + 1
    except RecursionError:
        raise DecodeError("terms are nested too deeply for the Python stack", start) from None
    if pos > end:
        raise DecodeError("unexpected end of data inside a term", end)
    return term, pos


def decode_forward(data: bytes, start: int = 0, end: int | None = None) -> tuple[Atom, Term] | None:
    """Decode `{forward_message, Name, Message}` to name and message; return None for other terms.

    This is a fast path for almost all frames in a busy cluster. It reads `data[start:end]` in place
    and applies the default limits.

    Raises:
        DecodeError: The data starts like such a tuple, but is malformed or exceeds a limit.
    """
    if end is None:
        end = len(data)
    if data.startswith(_FORWARD, start):
        pos = start + _FORWARD_LENGTH
    elif data.startswith(_FORWARD_LATIN, start):
        pos = start + _FORWARD_LATIN_LENGTH
    else:
        return None
    try:
        tag = data[pos]
        if tag == SMALL_ATOM_UTF8:
            after = pos + 2 + data[pos + 1]
        elif tag in _LONG_ATOMS:
            after = pos + 3 + (data[pos + 1] << 8) + data[pos + 2]
        else:
            return None
        raw = data[pos:after]
        try:
            name = _ATOM_CACHE[raw]
        except KeyError:
            name, _ = _read_atom(data, pos)
        if type(name) is not Atom:
            return None
        if data[after] == BINARY:
            pos = after + 5 + _u32(data, after + 1)[0]
            message: Term = data[after + 5 : pos]
        elif (call := _CALL.match(data, after, end)) and end - start <= DEFAULT_LIMITS.elements:
            message, pos = _read_call(data, call, end - start)
        else:
            message, pos = _read(data, after, end - start, level=1)
    except IndexError, StructError:
        raise DecodeError("unexpected end of data inside a term", end - start) from None
    except RecursionError:
        raise DecodeError("terms are nested too deeply for the Python stack", 0) from None
    except DecodeError as error:
        raise DecodeError(error.reason, error.offset - start) from None
    if pos != end:
        raise _length_error(pos - start, end - start)
    return name, message


def _read_call(data: bytes, head: re.Match[bytes], size: int) -> Decoded:
    """Read `{'$gen_call', {Caller, Tag}, Request}`, of which `head` extends up to the tag."""
    try:
        caller = _decode_caller(head[1])
    except DecodeError:  # the pattern doesn't check the lengths, so it may have been misled
        return _read(data, head.start(), size, level=1)
    tag, pos = _read(data, head.end(), size, level=3)
    request, pos = _read(data, pos, size, level=2)
    return (_GEN_CALL, (caller, tag), request), pos


@lru_cache(maxsize=4096)  # a node reuses the reply addresses of its requests
def _decode_caller(encoded: bytes) -> Term:
    return decode(bytes([VERSION]) + encoded)


def decode_forward_to_pid(data: bytes, start: int, end: int) -> tuple[str, Term] | None:
    """Decode `{forward_message, {encoded_pid, "<0.1.0>"}, Message}` to `0.1.0` and the message.

    This is the fast path for replies. It returns None for other terms, and leaves those that are
    malformed or may exceed a limit to `decode`.
    """
    match = _FORWARD_TO_PID.match(data, start, end)
    if match is None or end - start > DEFAULT_LIMITS.elements:
        return None
    try:
        message, pos = _read(data, match.end(), end - start, level=1)
    except DecodeError, IndexError, RecursionError, StructError:
        return None
    length, pid = match.groups()
    if pos != end or ord(length) != len(pid):
        return None
    return pid[1:-1].decode(), message


def _length_error(pos: int, end: int) -> DecodeError:
    if pos > end:
        return DecodeError("unexpected end of data inside a term", end)
    return DecodeError(f"{end - pos} bytes follow the term", pos)


def _decode_compressed(data: bytes, limits: Limits) -> Term:
    size = _u32(data, 2)[0]
    if size > limits.inflated:
        raise DecodeError(
            f"a compressed term declares {size} bytes, but the limit is {limits.inflated}", 2
        )
    stream = zlib.decompressobj()
    try:
        # Request one extra byte to detect output that is longer than declared.
        inflated = stream.decompress(data[6:], size + 1)
    except zlib.error as error:
        raise DecodeError(f"a compressed term cannot be inflated: {error}", 6) from None
    if len(inflated) != size or not stream.eof:
        raise DecodeError(f"a compressed term does not inflate to the declared {size} bytes", 2)
    if stream.unused_data:
        trailing = len(stream.unused_data)
        raise DecodeError(f"{trailing} bytes follow the term", len(data) - trailing)
    try:
        term, pos = _read(inflated, 0, size, limits)
    except IndexError, StructError:
        pos = size + 1
    except DecodeError as error:
        raise DecodeError(f"{error.reason} in the inflated data", error.offset) from None
    if pos != size:
        length_error = _length_error(pos, size)
        raise DecodeError(f"{length_error.reason} in the inflated data", length_error.offset)
    return term


def _read_atom(data: bytes, pos: int) -> tuple[Atom | bool, int]:
    """Read the atom whose tag is at `pos`."""
    tag = data[pos]
    if tag in _SHORT_ATOMS:
        start = pos + 2
        end = start + data[pos + 1]
    elif tag in _LONG_ATOMS:
        start = pos + 3
        end = start + _u16(data, pos + 1)[0]
    else:
        raise DecodeError(f"expected an atom, got a term with the tag {tag}", pos)
    raw = data[pos:end]
    atom = _ATOM_CACHE.get(raw)
    if atom is None:
        if end > len(data):
            raise DecodeError("unexpected end of data inside a term", len(data))
        try:
            text = data[start:end].decode("latin-1" if tag in _LATIN_ATOMS else "utf-8")
        except UnicodeDecodeError as error:
            raise DecodeError("an atom is not UTF-8", start + error.start) from None
        if len(text) > 255:
            raise DecodeError(f"an atom has {len(text)} characters, at most 255 are allowed", pos)
        atom = text == "true" if text in {"true", "false"} else Atom(text)
        if len(_ATOM_CACHE) >= _MAX_CACHED_ATOMS:
            _ATOM_CACHE.clear()  # atoms that are in regular use are quickly cached again
        _ATOM_CACHE[raw] = atom
    return atom, end


def _read_plain_atom(data: bytes, pos: int) -> tuple[Atom, int]:
    """Read an atom without converting `true` and `false` to booleans."""
    atom, end = _read_atom(data, pos)
    return (atom if isinstance(atom, Atom) else Atom("true" if atom else "false")), end


def _decode_text(body: bytes) -> str | bytes:
    """Decode a string written by `encode`, or return the bytes if they aren't valid UTF-8."""
    try:
        return body.decode("utf-8", "surrogatepass")
    except UnicodeDecodeError:
        return body


def _check_hash_collisions(keys: list[Term], pos: int) -> None:
    """Guard against hash flooding by rejecting a map with too many keys of the same hash.

    An attacker can easily choose integers that collide, and a dict of n such keys takes n² steps
    to build.
    """
    try:
        counts = Counter(map(hash, keys))
    except TypeError:
        return  # unhashable keys go into a `TermMap`, which hashes bytes instead
    if max(counts.values()) > MAX_HASH_COLLISIONS:
        raise DecodeError("too many keys of a map have the same hash", pos)


class _TermReader:
    """Reads terms while enforcing limits.

    `_READERS` has a reader function for each tag. Each takes the data, the position of the tag and
    the remaining nesting depth, and returns the term and the position after it.

    If `counts` is true, the reader enforces the element limit and can only be used for one term.
    Counting is unnecessary if the input has no more bytes than the element limit.
    """

    __slots__ = ("counts", "elements_left", "limits")

    def __init__(self, limits: Limits, *, counts: bool = True) -> None:
        self.limits = limits
        self.counts = counts
        self.elements_left = limits.elements

    def read_nested(self, data: bytes, start: int, depth_left: int) -> Decoded:
        """Read a tuple, a list or a map.

        Most elements are atoms and small integers, so those are decoded inline to save a call.
        """
        if not depth_left:
            raise self.too_deep(start)
        depth_left -= 1
        tag = data[start]
        if tag == SMALL_TUPLE:
            item_count, pos = data[start + 1], start + 2
        else:
            item_count, pos = _u32(data, start + 1)[0], start + 5
        # A map goes directly into a dict as long as its keys are atoms. Other keys may collide, or
        # be equal in Python but not in Erlang, so `items` then collects keys and values in turn.
        atom_keys_only = tag == MAP
        if atom_keys_only:
            item_count *= 2
        pairs: dict[Term, Term] = {}
        key: Atom | None = None
        atoms, readers = _ATOM_CACHE, _READERS
        items: list[Term] = []
        while True:
            if self.counts:
                self.count(item_count, start)
            for _ in repeat(None, item_count):
                item_tag = data[pos]
                if item_tag == SMALL_INTEGER:
                    term: Term = data[pos + 1]
                    pos += 2
                elif item_tag == SMALL_ATOM_UTF8 or item_tag == ATOM:  # noqa: PLR1714, SIM109 - a set is slow
                    # An `ATOM` over 255 bytes misses the cache and takes the slow path.
                    after = pos + 3 + data[pos + 2] if item_tag == ATOM else pos + 2 + data[pos + 1]
                    try:
                        term = atoms[data[pos:after]]
                        pos = after
                    except KeyError:
                        term, pos = _read_atom(data, pos)
                else:
                    term, pos = readers[item_tag](self, data, pos, depth_left)
                if not atom_keys_only:
                    items.append(term)
                elif key is not None:
                    pairs[key] = term
                    key = None
                elif term.__class__ is Atom:
                    key = term
                else:
                    atom_keys_only = False
                    items = [item for pair in pairs.items() for item in pair]
                    items.append(term)
            if tag == MAP:
                if atom_keys_only and 2 * len(pairs) == item_count:
                    return pairs, pos
                return _build_map(items, item_count, start), pos
            if tag != LIST:
                return tuple(items), pos
            item_tag = data[pos]
            if item_tag == NIL:
                return items, pos + 1
            if item_tag != LIST:
                break
            # If the tail is another list, continue with its elements.
            item_count, start, pos = _u32(data, pos + 1)[0], pos, pos + 5
        tail, after = readers[item_tag](self, data, pos, depth_left)
        if isinstance(tail, list):  # a string as the tail
            return items + tail, after
        if not items:
            raise DecodeError("a list without elements has a tail", pos)
        return ImproperList(tuple(items), tail), after

    def too_deep(self, pos: int) -> DecodeError:
        return DecodeError(f"terms are nested deeper than {self.limits.depth} levels", pos)

    def count(self, element_count: int, pos: int) -> None:
        self.elements_left -= element_count
        if self.elements_left < 0:
            limit = self.limits.elements
            raise DecodeError(f"a term exceeds the limit of {limit} elements", pos)

    def read_fun(self, data: bytes, pos: int, depth_left: int) -> Decoded:
        if not depth_left:
            raise self.too_deep(pos)
        end = pos + 1 + _u32(data, pos + 1)[0]
        index, free_count = _u32(data, pos + 22)[0], _u32(data, pos + 26)[0]
        module, after = _read_plain_atom(data, pos + 30)
        # OldIndex, OldUniq, the creator's pid and the free variables follow. Only OldUniq is used,
        # but all of them must be valid terms.
        if self.counts:
            self.count(free_count, pos)
        items = []
        for _ in range(3 + free_count):
            term, after = _READERS[data[after]](self, data, after, depth_left - 1)
            items.append(term)
        unique = items[1]
        if after != end or not isinstance(unique, int):
            raise DecodeError("malformed fun", pos)
        return Fun(module, index, unique, data[pos:end]), after

    def read_record(self, data: bytes, pos: int, depth_left: int) -> Decoded:
        if not depth_left:
            raise self.too_deep(pos)
        field_count = _u32(data, pos + 1)[0]
        flags = data[pos + 5]
        if flags > 1:
            raise DecodeError(f"the flags of a record are 0 or 1, not {flags}", pos + 5)
        if self.counts:
            self.count(2 * field_count, pos)
        module, after = _read_plain_atom(data, pos + 6)
        name, after = _read_plain_atom(data, after)
        # All field names come before the first value.
        field_names = []
        for _ in range(field_count):
            field_name, after = _read_plain_atom(data, after)
            field_names.append(field_name)
        fields = []
        for field_name in field_names:
            term, after = _READERS[data[after]](self, data, after, depth_left - 1)
            fields.append((field_name, term))
        return Record(module, name, tuple(fields), exported=bool(flags)), after

    def read_string(self, data: bytes, pos: int, _depth_left: int) -> Decoded:
        after = pos + 3 + _u16(data, pos + 1)[0]
        if self.counts:
            self.count(after - pos - 3, pos)
        return list(data[pos + 3 : after]), after


def _build_map(items: list[Term], item_count: int, pos: int) -> Term:
    """Build a map from alternating keys and values, for any type of key."""
    if len(items) != item_count:
        raise DecodeError("a map has the same key twice", pos)
    if item_count > 2 * MAX_HASH_COLLISIONS:
        _check_hash_collisions(items[::2], pos)
    try:
        return term_map([*zip(items[::2], items[1::2], strict=True)])
    except ValueError as error:
        raise DecodeError(str(error), pos) from None


def _reject_unknown_tag(_reader: _TermReader, data: bytes, pos: int, _depth_left: int) -> Decoded:
    raise DecodeError(f"unknown tag {data[pos]}", pos)


def _read_any_atom(_reader: _TermReader, data: bytes, pos: int, _depth_left: int) -> Decoded:
    if data.startswith(_ENCODED_NONE, pos):
        return None, pos + len(_ENCODED_NONE)
    return _read_atom(data, pos)


def _read_small_integer(_reader: _TermReader, data: bytes, pos: int, _depth_left: int) -> Decoded:
    return data[pos + 1], pos + 2


def _read_integer(_reader: _TermReader, data: bytes, pos: int, _depth_left: int) -> Decoded:
    return _i32(data, pos + 1)[0], pos + 5


def _read_big_integer(reader: _TermReader, data: bytes, pos: int, _depth_left: int) -> Decoded:
    if data[pos] == SMALL_BIG:
        size, start = data[pos + 1], pos + 3
    else:
        size, start = _u32(data, pos + 1)[0], pos + 6
        limit = reader.limits.integer
        if size > limit:
            raise DecodeError(f"an integer has {size} bytes, but the limit is {limit}", pos)
    sign = data[start - 1]
    if sign > 1:
        raise DecodeError(f"the sign of an integer is 0 or 1, not {sign}", start - 1)
    after = start + size
    number = int.from_bytes(data[start:after], "little")
    return -number if sign else number, after


def _read_float(_reader: _TermReader, data: bytes, pos: int, _depth_left: int) -> Decoded:
    number = _double(data, pos + 1)[0]
    if not isfinite(number):
        raise DecodeError("a float is infinite or not a number", pos)
    return number, pos + 9


def _read_old_float(_reader: _TermReader, data: bytes, pos: int, _depth_left: int) -> Decoded:
    match = _FLOAT_TEXT.fullmatch(data, pos + 1, pos + 32)
    number = float(match[1]) if match else inf
    if not isfinite(number):
        raise DecodeError("a float's string is not a number", pos)
    return number, pos + 32


def _read_nil(_reader: _TermReader, _data: bytes, pos: int, _depth_left: int) -> Decoded:
    return [], pos + 1


def _read_binary(_reader: _TermReader, data: bytes, pos: int, _depth_left: int) -> Decoded:
    after = pos + 5 + _u32(data, pos + 1)[0]
    return data[pos + 5 : after], after


def _read_bit_string(_reader: _TermReader, data: bytes, pos: int, _depth_left: int) -> Decoded:
    size, bits = _u32(data, pos + 1)[0], data[pos + 5]
    after = pos + 6 + size
    if bits > 8 or (bits == 0) != (size == 0):
        raise DecodeError(f"a bit string of {size} bytes cannot end on {bits} bits", pos)
    body = data[pos + 6 : after]
    if bits in {0, 8}:
        return _decode_text(body), after
    if after > len(data):
        raise DecodeError("unexpected end of data inside a term", len(data))
    return BitString(body, bits), after


def _read_pid(_reader: _TermReader, data: bytes, pos: int, _depth_left: int) -> Decoded:
    node, after = _read_plain_atom(data, pos + 1)
    number, serial = _u32(data, after)[0], _u32(data, after + 4)[0]
    if data[pos] == PID:
        return Pid(node, number, serial, data[after + 8]), after + 9
    return Pid(node, number, serial, _u32(data, after + 8)[0]), after + 12


def _read_port(_reader: _TermReader, data: bytes, pos: int, _depth_left: int) -> Decoded:
    node, after = _read_plain_atom(data, pos + 1)
    if data[pos] == V4_PORT:
        return Port(node, _u64(data, after)[0], _u32(data, after + 8)[0]), after + 12
    number = _u32(data, after)[0]
    if data[pos] == PORT:
        return Port(node, number, data[after + 4]), after + 5
    return Port(node, number, _u32(data, after + 4)[0]), after + 8


def _read_reference(_reader: _TermReader, data: bytes, pos: int, _depth_left: int) -> Decoded:
    word_count = _u16(data, pos + 1)[0]
    if not 1 <= word_count <= 5:
        raise DecodeError(f"a reference has 1 to 5 words, not {word_count}", pos)
    node, after = _read_plain_atom(data, pos + 3)
    if data[pos] == NEW_REFERENCE:
        creation, after = data[after], after + 1
    else:
        creation, after = _u32(data, after)[0], after + 4
    words = tuple([_u32(data, after + 4 * index)[0] for index in range(word_count)])
    return Reference(node, creation, words), after + 4 * word_count


def _read_export(_reader: _TermReader, data: bytes, pos: int, _depth_left: int) -> Decoded:
    module, after = _read_plain_atom(data, pos + 1)
    function, after = _read_plain_atom(data, after)
    if data[after] != SMALL_INTEGER:
        raise DecodeError("expected the arity of a function", after)
    return Export(module, function, data[after + 1]), after + 2


_BY_TAG: Final[dict[int, ReadFunction]] = {
    SMALL_TUPLE: _TermReader.read_nested,
    LARGE_TUPLE: _TermReader.read_nested,
    LIST: _TermReader.read_nested,
    MAP: _TermReader.read_nested,
    RECORD: _TermReader.read_record,
    STRING: _TermReader.read_string,
    NEW_FUN: _TermReader.read_fun,
    ATOM: _read_any_atom,
    ATOM_UTF8: _read_any_atom,
    SMALL_ATOM: _read_any_atom,
    SMALL_ATOM_UTF8: _read_any_atom,
    SMALL_INTEGER: _read_small_integer,
    INTEGER: _read_integer,
    SMALL_BIG: _read_big_integer,
    LARGE_BIG: _read_big_integer,
    NEW_FLOAT: _read_float,
    FLOAT: _read_old_float,
    NIL: _read_nil,
    BINARY: _read_binary,
    BIT_BINARY: _read_bit_string,
    NEW_PID: _read_pid,
    PID: _read_pid,
    NEW_PORT: _read_port,
    PORT: _read_port,
    V4_PORT: _read_port,
    NEWER_REFERENCE: _read_reference,
    NEW_REFERENCE: _read_reference,
    EXPORT: _read_export,
}
_READERS: Final = tuple([_BY_TAG.get(tag, _reject_unknown_tag) for tag in range(256)])

_NON_COUNTING_READER: Final = _TermReader(DEFAULT_LIMITS, counts=False)


def _read(
    data: bytes, pos: int, size: int, limits: Limits = DEFAULT_LIMITS, level: int = 0
) -> Decoded:
    """Read the term at `pos`. `size` is an upper bound on its length in bytes."""
    uncounted = limits is DEFAULT_LIMITS and size <= limits.elements
    reader = _NON_COUNTING_READER if uncounted else _TermReader(limits)
    return _READERS[data[pos]](reader, data, pos, limits.depth - level)


_FORWARD: Final = b"\x83h\x03w\x0fforward_message"
_FORWARD_LATIN: Final = b"\x83h\x03d\x00\x0fforward_message"
_GEN_CALL: Final = Atom("$gen_call")
# The group is a caller such as `['a@host'|<<"#Pid<0.1.0>">>]`.
_CALL: Final = re.compile(
    rb"h\x03w\x09\$gen_callh\x02(l\0\0\0\x01w.[ -~]{1,255}m\0\0\0.#Pid<[\d.]{5,32}>)", re.DOTALL
)
_FORWARD_TO_PID: Final = re.compile(
    _FORWARD + rb"h\x02w\x0bencoded_pidk\x00(.)(<\d{1,10}\.\d{1,10}\.\d{1,10}>)", re.DOTALL
)
_FORWARD_LENGTH: Final = len(_FORWARD)
_FORWARD_LATIN_LENGTH: Final = len(_FORWARD_LATIN)
