# SPDX-License-Identifier: Apache-2.0
"""Conversion of metadata values to metric attributes (tags): strings, integers, floats, booleans.

As in `heliograph.catalog._mapping.exported`, a tag has the type that its field declares. A value of
another type is converted if that is lossless, formatted if the tag is a string, and otherwise
omitted. The one exception is an integer beyond OTLP's 64 bits, which becomes a string. Enum
members, UUIDs, paths, dates and similar objects are replaced by their value or string form.

A series is looked up by its key, the tuple of its tag values. If a tag has no declared type, any
value other than a string is paired with its class, because `True`, `1` and `1.0` compare equal.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from enum import Enum
from functools import lru_cache
from math import isfinite
from typing import Any, Final

from heliograph._plain import text_of
from heliograph._secret_patterns.urls import redact_urls_in
from heliograph._util.scalars import number_of, unwrapped
from heliograph.metrics._definitions import Tag, TagType
from heliograph.metrics._points import TagValue

MAX_TAG_LENGTH: Final = 1024
"""Maximum length of a string tag, in characters. Longer values are truncated."""
_MAX_MAGNITUDE: Final = 2**1023
"""Integers of this magnitude or more are rejected, so that conversion to float can't overflow."""

_CLASSES: Final[Mapping[TagType, type]] = {
    "string": str,
    "int": int,
    "float": float,
    "number": float,
    "bool": bool,
}
_MAX_CACHED_ENUMS: Final = 256  # an application may create enums at runtime

STANDARD_ENUMS: Final[set[type]] = set()
"""The recently seen enums that don't override `value`, so that it equals a member's `_value_`."""


class InvalidTagError(Exception):
    """A value cannot be converted to the tag's declared type."""


def as_text(value: str) -> str:
    """Redact a string's URLs, truncate it, and escape the characters that UTF-8 cannot encode."""
    text = (redact_urls_in(value) if "://" in value else value)[:MAX_TAG_LENGTH]
    if not text.isascii():
        text = text.encode("utf-8", "backslashreplace").decode()[:MAX_TAG_LENGTH]
    return text


def as_tag(value: str) -> str | None:
    """Return a string as a tag, or None if it is empty, which Prometheus treats as missing."""
    return as_text(value) or None


def normalize_key(key: tuple[Any, ...]) -> tuple[Any, ...]:
    """Return a series key in which each string has been passed through `as_tag`."""
    # Every event beyond the cardinality limit gets here, so the usual strings avoid the calls.
    for part in key:
        if part.__class__ is str and not (
            0 < len(part) <= MAX_TAG_LENGTH and part.isascii() and "://" not in part
        ):
            return tuple([as_tag(tag) if tag.__class__ is str else tag for tag in key])
    return key


def convert_tag(value: Any, kind: TagType | None) -> TagValue:
    """Convert a value to `kind` (None keeps its type), or raise `InvalidTagError`."""
    value = unwrapped(value)
    if kind in {"int", "float", "number"} and not isinstance(value, (bool, str)):
        value = number_of(value)
    elif (text := text_of(value)) is not None:
        value = text
    if isinstance(value, str):
        if kind not in {"string", None}:
            raise InvalidTagError
        return as_text(str.__str__(value))
    if isinstance(value, bool):
        if kind == "string":
            return "true" if value else "false"
        if kind in {"bool", None}:
            return value
        raise InvalidTagError
    if isinstance(value, int):
        integer = int(value)
        if kind == "bool" or abs(integer) >= _MAX_MAGNITUDE:
            raise InvalidTagError
        if kind in {"float", "number"}:
            return float(integer)
        return _format_if_string(integer, kind if -(2**63) <= integer < 2**63 else "string")
    if isinstance(value, float) and isfinite(number := float(value)):
        if kind in {"float", "number", None, "string"}:
            return _format_if_string(number, kind)
        if kind == "int" and number.is_integer() and abs(number) < 2**63:
            return convert_tag(int(number), kind)
    raise InvalidTagError


def _format_if_string(value: float, kind: TagType | None) -> TagValue:
    return repr(value) if kind == "string" else value


def key_component(value: Any, kind: TagType | None) -> object:
    """Return the key component for a value that is not None, or raise `InvalidTagError`."""
    # For speed, common values bypass `convert_tag`, and classes without a metaclass skip a call.
    cls = value.__class__
    if type(cls) is not type and _is_standard_enum(cls):
        value = value._value_  # several times as fast as the `value` property
        cls = value.__class__
    if cls is str and (kind is None or kind == "string"):
        return value or None
    if cls is int:
        exact = -(2**63) <= value < 2**63
    else:
        exact = cls is bool or (cls is float and isfinite(value))
    if not exact or (kind is not None and cls is not _CLASSES[kind]):
        return key_component(convert_tag(value, kind), kind)
    return value if kind is not None else (cls, value)


@lru_cache(maxsize=_MAX_CACHED_ENUMS)
def _is_standard_enum(cls: type) -> bool:
    """Return whether `cls` is an enum that doesn't override `value`."""
    # `inspect.getattr_static` does the same, but is slow to import.
    if next((base for base in cls.__mro__ if "value" in vars(base)), None) is not Enum:
        return False
    if len(STANDARD_ENUMS) >= _MAX_CACHED_ENUMS:
        STANDARD_ENUMS.clear()
        _is_standard_enum.cache_clear()
    STANDARD_ENUMS.add(cls)
    return True


def key_of(tags: Sequence[Tag], values: Sequence[TagValue | None]) -> tuple[object, ...]:
    """Return the series key for converted tag values."""
    return tuple(
        (value.__class__, value) if tag.type is None and isinstance(value, (int, float)) else value
        for tag, value in zip(tags, values, strict=True)
    )


def tags_of(tags: Sequence[Tag], values: Sequence[TagValue | None]) -> Mapping[str, TagValue]:
    """Return the attributes for converted tag values, omitting those that are None."""
    return {
        tag.attribute: value for tag, value in zip(tags, values, strict=True) if value is not None
    }


def matches_any(value: Any, values: Sequence[Any]) -> bool:
    """Return whether `value` is one of `values`, treating True and 1 as different."""
    if value.__class__ is not int and value.__class__ is not str:
        value = unwrapped(value)
        value = text_of(value) or value
    is_bool = isinstance(value, bool)
    for expected in values:  # a loop is three times as fast as any()
        if isinstance(expected, bool) is is_bool and bool(value == expected):
            return True
    return False
