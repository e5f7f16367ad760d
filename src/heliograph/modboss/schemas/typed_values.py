# SPDX-License-Identifier: Apache-2.0
"""Values as people and programs write them: `21.5`, `0x1F`, `on`, `[1, 2]`, text."""

from __future__ import annotations

from datetime import UTC, date, datetime
from typing import TYPE_CHECKING, Any, Final

from heliograph._util.files.reading_and_writing import parse_json
from heliograph.modboss.errors import BadValueError, ModbossError

if TYPE_CHECKING:
    from collections.abc import Iterator

    from heliograph.modboss.schemas.mapping import Mapping

_WORDS: Final = {"true": True, "on": True, "false": False, "off": False, "null": None}


def parse_value(text: str) -> Any:
    """A value; what is neither number, truth value nor JSON is text. Quotes make anything text."""
    if text.lower() in _WORDS:
        return _WORDS[text.lower()]
    try:
        return int(text, 0)
    except ValueError:
        pass
    try:
        return parse_json(text)
    except ValueError:
        return text


def fitting(mapping: Mapping, text: str) -> Any:
    """The value that a text stands for, as a mapping takes it.

    What looks like a number may be meant as text, a bit, bytes in hexadecimal digits or, written as
    ISO 8601 has it, a time: the first of these that the mapping's codec takes. If it takes none, it
    is asked to say why: best of a value of its kind, such as a time without the zone that it needs.
    """
    first = parse_value(text)
    nearest = None
    for value in (first, *_readings(first, text)):
        try:
            mapping.encode(value)
        except BadValueError:
            continue
        except ModbossError:
            nearest = value if nearest is None else nearest
            continue
        except (TypeError, ValueError, ArithmeticError):  # a codec of your own
            continue
        return value
    return first if nearest is None else nearest


def _readings(first: Any, text: str) -> Iterator[Any]:
    if type(first) is int and first in {0, 1}:
        yield bool(first)
    yield text
    if text == "now":
        yield datetime.now()  # noqa: DTZ005 - as devices have it that know no zone
        yield datetime.now(UTC)
    for read in (datetime.fromisoformat, date.fromisoformat, bytes.fromhex):
        try:
            yield read(text)
        except ValueError:
            continue
