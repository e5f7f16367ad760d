# SPDX-License-Identifier: Apache-2.0
"""Parses values entered as strings, such as `21.5`, `0x1F`, `on` or `[1, 2]`."""

from __future__ import annotations

import re
from collections.abc import Iterator
from datetime import UTC, date, datetime
from typing import Any, Final

from heliograph._util.files.reading_and_writing import parse_json
from heliograph.modboss.codecs._bits import Boolean
from heliograph.modboss.codecs._enums_and_flags import Enumeration, IntegerBackedCodec
from heliograph.modboss.errors import BadValueError, ModbossError
lazy from heliograph.modboss._schemas.mapping import Mapping

_KEYWORDS: Final = {"true": True, "on": True, "false": False, "off": False, "null": None}


def parse_value(text: str) -> Any:
    """Parse a number, boolean or JSON value, or else return the string. Quotes force a string."""
    if text.lower() in _KEYWORDS:
        return _KEYWORDS[text.lower()]
    try:
        return int(text, 0)
    except ValueError:
        pass
    try:
        return parse_json(text)
    except ValueError:
        return text


def parse_for_mapping(mapping: Mapping, text: str) -> Any:
    """Parse `text` into a value that the mapping's codec accepts.

    The same text may denote a number, a boolean, a string, an ISO 8601 time or hexadecimal bytes.
    The first interpretation that encodes wins. If none does, return the one that will produce the
    most helpful error: preferably one of the right type, such as a time that lacks a time zone.
    """
    if isinstance(mapping.codec, IntegerBackedCodec) and text in mapping.codec.labels():
        # A name such as 9600 must not be taken for an unlisted number.
        return mapping.codec.member(text) if isinstance(mapping.codec, Enumeration) else text
    first = parse_value(text)
    nearest = None
    for value in (first, *_iter_alternatives(first, text)):
        try:
            mapping.encode(value)
        except BadValueError:
            continue
        except ModbossError:
            nearest = value if nearest is None else nearest
            continue
        except TypeError, ValueError, ArithmeticError:  # raised by a custom codec
            continue
        return bool(value) if type(mapping.codec) is Boolean else value
    return first if nearest is None else nearest


def _iter_alternatives(first: Any, text: str) -> Iterator[Any]:
    if type(first) is int and first in {0, 1}:
        yield bool(first)
    yield text
    if first == text and re.fullmatch(r"[+-]?\d{0,30}\.?\d{1,30}", text):  # not JSON: 08, .5, +1.5
        yield float(text) if "." in text else int(text)
    if text == "now":
        # The aware time comes first, because a clock with a zone takes a naive time as its own.
        now = datetime.now(UTC).astimezone()
        yield now
        yield now.replace(tzinfo=None)
    for read in (datetime.fromisoformat, date.fromisoformat, bytes.fromhex):
        try:
            yield read(text)
        except ValueError:
            continue
