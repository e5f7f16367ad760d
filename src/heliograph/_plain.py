# SPDX-License-Identifier: Apache-2.0
"""Serialize any value to JSON-compatible data, with depth and size limits and without raising.

Events can carry arbitrary objects, such as exceptions, addresses and results. `plain` converts
them for text and JSON output:

| value | result |
| --- | --- |
| None, bool, str, finite float | unchanged, except that lone surrogates are escaped |
| int | unchanged up to 64 bits, a decimal string up to 1024 bits, and only its size beyond that |
| infinity, NaN | `"Infinity"`, `"-Infinity"`, `"NaN"`, as in the protobuf JSON mapping |
| bytes | a hex string |
| mapping | an object with string keys; if converted keys collide, the last one wins |
| sequence, set, NumPy array | an array; a set of strings is sorted |
| `Ok(value)`, `Error(reason)` | `{"ok": value}`, `{"error": reason}` |
| exception | `{"type": ..., "message": ...}`, plus `exceptions` for a group |
| stack trace | its 16 innermost frames as `file:line in function`, innermost last |
| enum member, NumPy scalar | its value |
| date, time, decimal, path, UUID, IP address | its `str`; a decimal measurement is a number |
| t-string | its source, such as `password={password}`, because its `repr` defeats redaction |
| anything else | its `repr`, or `str` if it has no custom `repr`; its class name if that raises |

Iterators are never consumed. Other truncation is marked: a string ends in `… (5000 characters)`,
an array ends in `… 42 more`, and an object gets a `…` key. A container beyond the depth or node
limit becomes its class name, such as `<dict>`, and a circular reference becomes `<cycle>`.
"""

from __future__ import annotations

import datetime
import decimal
import ipaddress
import json
import math
import numbers
import pathlib
import uuid
from collections.abc import Callable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from itertools import islice
from string.templatelib import Template
from traceback import FrameSummary, StackSummary
from typing import Any, Final

from heliograph import Error, Ok
from heliograph._util.class_names import qualified_name
from heliograph._util.scalars import number_of, unwrapped

__all__ = [
    "NARROW",
    "WIDE",
    "Limits",
    "Plain",
    "pairs",
    "plain",
    "rendered",
    "text_of",
]

type Plain = "bool | int | float | str | list[Plain] | dict[str, Plain] | None"
"""The JSON-compatible data that `plain` returns."""


class Limits:
    """Limits beyond which `plain` truncates a value.

    Attributes:
        depth: Maximum nesting depth of containers.
        items: Maximum number of items per container.
        text: Maximum number of characters per string.
        nodes: Maximum total number of values.
        before_truncation: Rewrites a string that is too long before it is cut, for example to
            redact a secret that would be unrecognizable afterward.
        decode: Returns the text to show for some bytes, or None to show them in hexadecimal.
        rewrite_message: Rewrites the message of an exception.
        rewrite_record: Returns what to convert instead of a sequence with named fields.
        render_template: Formats a t-string with its values.
    """

    def __init__(
        self,
        depth: int = 6,
        items: int = 64,
        text: int = 2048,
        nodes: int = 1024,
        before_truncation: Callable[[str], str] | None = None,
        decode: Callable[[bytes], str | None] | None = None,
        rewrite_message: Callable[[str], str] = str,
        rewrite_record: Callable[[Any], object] | None = None,
        render_template: Callable[[Template], str] | None = None,
    ) -> None:
        self.depth = depth
        self.items = items
        self.text = text
        self.nodes = nodes
        self.before_truncation = before_truncation
        self.decode = decode
        self.rewrite_message = rewrite_message
        self.rewrite_record = rewrite_record
        self.render_template = render_template


WIDE: Final = Limits()
"""The default limits, which fit any typical event."""

NARROW: Final = Limits(depth=2, items=8, text=80, nodes=48)
"""Tight limits that preserve just enough of an oversized event to identify it."""

DICT_TYPES: Final[tuple[type[Any], ...]] = (dict, frozendict)
"""`dict`, and `frozendict`, which doesn't derive from it."""

_MAX_FRAMES: Final = 16
_DEFAULT_REPR: Final[Any] = object.__repr__  # only shows a memory address
_ELLIPSIS: Final = "…"
# Types whose `str` is the conventional notation, and more readable than their `repr`.
STRINGIFIED_TYPES: Final = (
    datetime.date,
    datetime.time,
    datetime.timedelta,
    decimal.Decimal,
    pathlib.PurePath,
    uuid.UUID,
    ipaddress.IPv4Address,
    ipaddress.IPv6Address,
    ipaddress.IPv4Network,
    ipaddress.IPv6Network,
)


def plain(value: object, limits: Limits = WIDE, *, messages: bool = True) -> Plain:
    """Convert a value to data that `json.dumps` accepts with `allow_nan=False`.

    With `messages=False`, exception messages are redacted and only the type remains, except
    within another object's `repr`. This never raises an `Exception`, even if the value's own
    methods do.
    """
    return _Converter(limits, messages).visit(value)


def pairs(
    mapping: object,
    limits: Limits = WIDE,
    without: AbstractSet[str] = frozenset(),
    *,
    messages: bool = True,
    measuring: bool = False,
) -> dict[str, Plain]:
    """Convert an event's measurements or metadata like `plain`, omitting the keys in `without`.

    With `measuring=True`, decimals become numbers instead of strings. If `mapping` is not a
    readable mapping, the result describes it under the key `"…"`.
    """
    converter = _Converter(limits, messages, measuring)
    try:
        if not isinstance(mapping, Mapping):
            return {_ELLIPSIS: converter.visit(mapping)}
        kept: Mapping[Any, Any] = mapping
        if without:
            kept = {key: value for key, value in mapping.items() if key not in without}
        return converter.mapping(kept)
    except Exception:  # noqa: BLE001 - a custom mapping can raise anything
        return {_ELLIPSIS: _placeholder(mapping)}


def text_of(value: object) -> str | None:
    """Return the `str` of a date, decimal, path, UUID or IP address, and None for other types."""
    return str(value) if isinstance(value, STRINGIFIED_TYPES) else None


def rendered(value: Plain) -> str:
    """Format plain data as the value of a `key=value` pair in a log line.

    Unambiguous strings are left unquoted, and everything else is written as JSON. Unprintable
    characters, including terminal control codes, are escaped.
    """
    if isinstance(value, str) and _needs_no_quotes(value):
        return value
    text = json.dumps(value, ensure_ascii=False, allow_nan=False, separators=(",", ":"))
    return text if text.isprintable() else "".join([_escape(character) for character in text])


_NEEDS_QUOTES: Final = frozenset(" \"'=\\{}[],")
_JSON_WORDS: Final = frozenset({"null", "true", "false"})


def _needs_no_quotes(text: str) -> bool:
    if not text or not text.isprintable() or _NEEDS_QUOTES.intersection(text):
        return False
    # Quote strings that look like another type, so that "12" can be told apart from 12.
    return text not in _JSON_WORDS and not text[0].isdigit() and text[0] != "-"


def _escape(character: str) -> str:
    if character.isprintable():
        return character
    code = ord(character)
    return f"\\u{code:04x}" if code < 0x10000 else f"\\U{code:08x}"


class _Converter:
    """The state of one conversion: the remaining node budget and the enclosing containers."""

    __slots__ = ("ancestors", "limits", "measuring", "messages", "nodes_left")

    def __init__(self, limits: Limits, messages: bool, measuring: bool = False) -> None:
        self.limits = limits
        self.messages = messages
        self.measuring = measuring
        self.nodes_left = limits.nodes
        self.ancestors: set[int] = set()

    def visit(self, value: object) -> Plain:
        self.nodes_left -= 1
        try:
            # Fast paths for the most common types.
            if type(value) is str:
                return self.text(value)
            if type(value) is int:
                return _integer(value)
            if value is None or value is True or value is False:
                return value
            return self.convert(value)
        except Exception:  # noqa: BLE001 - the value's methods can raise anything
            return _placeholder(value)

    def convert(self, value: object) -> Plain:
        if (inner := unwrapped(value)) is not value:
            return self.visit(inner)
        if isinstance(value, str):
            return self.text(value)
        if isinstance(value, numbers.Number):
            return self.number(value)
        if isinstance(value, (bytes, bytearray, memoryview)):
            return self.binary(memoryview(value).cast("B"))
        if isinstance(value, STRINGIFIED_TYPES):
            return self.text(str(value))
        if isinstance(value, FrameSummary):
            return self.frame(value)
        if isinstance(value, BaseException):
            return self.container(value, self.exception)
        if isinstance(value, Ok):
            return self.container(value, self.ok)
        if isinstance(value, Error):
            return self.container(value, self.error)
        if isinstance(value, Mapping):
            return self.container(value, self.mapping)
        if isinstance(value, StackSummary):
            return self.container(value[-_MAX_FRAMES:], self.sequence)
        if isinstance(value, (set, frozenset)):
            return self.container(value, self.unordered)
        if isinstance(value, (Sequence, AbstractSet)) or _is_array(value):
            rewrite = self.limits.rewrite_record
            if rewrite and hasattr(value, "_fields") and (record := rewrite(value)) is not value:
                return self.visit(record)
            return self.container(value, self.sequence)
        if isinstance(value, Template):
            return self.text((self.limits.render_template or _source_of)(value))
        return self.text(str(value) if type(value).__repr__ is _DEFAULT_REPR else repr(value))

    def container(self, value: Any, convert: Any) -> Plain:
        """Convert a container, unless it exceeds the depth or node limit or contains itself."""
        if id(value) in self.ancestors:
            return "<cycle>"
        if len(self.ancestors) >= self.limits.depth or self.nodes_left <= 0:
            return _placeholder(value)
        self.ancestors.add(id(value))
        try:
            converted: Plain = convert(value)
            return converted
        finally:
            self.ancestors.discard(id(value))

    def mapping(self, value: Mapping[Any, Any]) -> dict[str, Plain]:
        result: dict[str, Plain] = {}
        taken = list(islice(value.items(), self.limits.items))
        for seen, (key, item) in enumerate(taken):
            if self.nodes_left <= 0:
                result[_ELLIPSIS] = f"{len(value) - seen} more"
                return result
            result[self.key(key)] = self.visit(item)
        if len(taken) < len(value):
            result[_ELLIPSIS] = f"{len(value) - len(taken)} more"
        return result

    def key(self, key: object) -> str:
        if type(key) is str:
            return self.text(key)
        if type(key) is bytes and self.limits.decode:
            return self.binary(memoryview(key))
        # JSON keys must be strings, so serialize any other key after converting it.
        converted = _Converter(NARROW, self.messages).visit(key)
        return converted if isinstance(converted, str) else json.dumps(converted)

    def sequence(self, value: Sequence[Any] | AbstractSet[Any]) -> list[Plain]:
        result: list[Plain] = []
        for item in islice(value, self.limits.items):
            if self.nodes_left <= 0:
                break
            result.append(self.visit(item))
        if len(result) < len(value):
            result.append(f"{_ELLIPSIS} {len(value) - len(result)} more")
        return result

    def unordered(self, value: AbstractSet[Any]) -> list[Plain]:
        """Convert a set. Strings are sorted, because hash randomization would shuffle them."""
        result = self.sequence(value)
        strings = [item for item in result if isinstance(item, str)]
        if len(strings) < len(result):
            return result
        return [*sorted(strings, key=lambda text: (text.startswith(_ELLIPSIS), text))]

    def text(self, value: str) -> str:
        value = str.__str__(value)  # a plain `str`, without the overrides of a subclass
        length = len(value)
        if length > self.limits.text:
            if self.limits.before_truncation:
                value = self.limits.before_truncation(value)
            value = f"{value[: self.limits.text]}{_ELLIPSIS} ({length} characters)"
        if value.isascii():
            return value
        # Escape lone surrogates, which can't be encoded as UTF-8.
        return value.encode("utf-8", "backslashreplace").decode("utf-8")

    def binary(self, value: memoryview) -> str:
        decode = self.limits.decode
        if decode and (text := decode(bytes(value[: self.limits.text]))) is not None:
            return self.text(text)
        kept = value[: self.limits.text // 2].hex()
        return kept if len(value) * 2 == len(kept) else f"{kept}{_ELLIPSIS} ({len(value)} bytes)"

    def number(self, value: numbers.Number) -> Plain:
        if isinstance(value, decimal.Decimal):
            return self.visit(number_of(value) if self.measuring else str(value))
        if isinstance(value, numbers.Integral):
            return _integer(value)
        if isinstance(value, numbers.Real):
            return _real(float(value))
        return self.text(repr(value))

    def frame(self, value: FrameSummary) -> str:
        return self.text(f"{value.filename}:{value.lineno} in {value.name}")

    def ok(self, value: Ok[Any]) -> dict[str, Plain]:
        return {"ok": self.visit(value.value)}

    def error(self, value: Error[Any]) -> dict[str, Plain]:
        return {"error": self.visit(value.reason)}

    def exception(self, value: BaseException) -> dict[str, Plain]:
        result: dict[str, Plain] = {"type": qualified_name(type(value))}
        if self.messages:
            result["message"] = self.message(value)
        if isinstance(value, BaseExceptionGroup):
            result["exceptions"] = self.visit(value.exceptions)
        return result

    def message(self, value: BaseException) -> Plain:
        try:
            return self.text(self.limits.rewrite_message(str(value)))
        except Exception:  # noqa: BLE001 - the exception's type is still useful
            return None


def _source_of(template: Template) -> str:
    return "".join(part if isinstance(part, str) else f"{{{part.expression}}}" for part in template)


def _is_array(value: object) -> bool:
    return type(value).__module__ == "numpy" and bool(getattr(value, "ndim", 0))


def _integer(value: int | numbers.Integral) -> int | str:
    exact = int(value)
    bits = exact.bit_length()
    if bits <= 64:
        return exact
    # 1024 bits are 309 digits, which is below the minimum of `sys.set_int_max_str_digits`.
    return str(exact) if bits <= 1024 else f"<int of {bits} bits>"


def _real(value: float) -> float | str:
    if math.isfinite(value):
        return value
    return "NaN" if math.isnan(value) else "Infinity" if value > 0 else "-Infinity"


def _placeholder(value: object) -> str:
    # Use the descriptor of `type` itself, because a metaclass can override `__name__`.
    name: str = type.__dict__["__name__"].__get__(type(value))
    return f"<{name}>"
