# SPDX-License-Identifier: Apache-2.0
"""Parses flags that are given as strings, for which `bool("false")` would be true."""

from __future__ import annotations

from typing import Final

SPELLINGS: Final = "true or false, 1 or 0, yes or no, or on or off"
_TRUE: Final = frozenset({"true", "1", "yes", "on"})
_FALSE: Final = frozenset({"false", "0", "no", "off", ""})


def parse_flag(text: str) -> bool:
    """Return the boolean that `text` spells, ignoring case and surrounding whitespace.

    The empty string is false. An empty environment variable counts as unset instead, so check for
    that first if the variable's default is true.

    Raises:
        ValueError: `text` is not one of the accepted spellings.
    """
    word = text.strip().lower()
    if word not in _TRUE and word not in _FALSE:
        raise ValueError(f"invalid flag {text!r}: expected {SPELLINGS}")
    return word in _TRUE


def parse_flag_argument[Value](value: Value | str) -> Value | bool:
    """Parse an argument with `parse_flag` if it is a string, and otherwise return it unchanged."""
    return parse_flag(value) if isinstance(value, str) else value
