# SPDX-License-Identifier: Apache-2.0
"""Quick tests that let the `text` module skip its slow patterns for most text.

Every exported message is searched, including prompts of many kilobytes. `re` is over ten times as
fast for a pattern that starts with a literal character, so these tests start at a delimiter. To
find the name that precedes a delimiter, they search the reversed text.

A test may be true for a harmless text, but must never be false for one that its pattern matches.
"""

from __future__ import annotations

import re
from functools import lru_cache
from string import ascii_lowercase, ascii_uppercase
from typing import Final

from heliograph._secret_patterns.urls import is_secret
from heliograph._util.lazy_patterns import lazy_pattern

_FOLDING: Final = bytes.maketrans(
    f"{ascii_uppercase}?;#".encode(), f"{ascii_lowercase}&&&".encode()
)
# The ASCII ranges are redundant, but `re` tests them faster than `\w`.
_WORD: Final = r"a-zA-Z0-9_.\w-"
# `name:` or `"two words":`, reversed.
_REVERSED_NAME: Final = lazy_pattern(
    rf""":[ \t]*+([\\"'`\])]++[ {_WORD}]{{1,128}}+|[{_WORD}]{{1,128}}+)"""
)
_PAIR: Final = lazy_pattern(rf"""\(b?["']([{_WORD}]++)["'],""")
_LONG_OPTION: Final = lazy_pattern(r"--[\w-]++")
_SQL_PASSWORD: Final = re.compile(rb"password ++'")
_PARAMETER: Final = re.compile(rb'&[^&=\s"]*+=')
# The ends of names in a percent-encoded form, and in a multipart form or its `repr`.
_FORM_DELIMITERS: Final = ("%5", '"\r', '"\\r')
_LONG_SEGMENT: Final = lazy_pattern(r"/[\w.:=+~$%-]{20}")


def fold(text: str) -> bytes:
    """Return a lowercase copy of a string, with `&` in place of each delimiter of parameters.

    Bytes are much faster to convert and search than a string with a character beyond Latin-1.
    """
    return text.encode(errors="replace").translate(_FOLDING)


def find_names(text: str) -> set[str]:
    """Return the names that a value may follow, as in `name=x` and `("name", "x")`."""
    reversed_text = text[::-1].replace("=", ":")
    names = {*_PAIR.findall(text.replace("[", "("))}
    return names.union(*map(_names_in, {*_REVERSED_NAME.findall(reversed_text)}))


@lru_cache(4096)
def _names_in(reversed_match: str) -> tuple[str, str]:
    """Return a name and its last word, since the other words may belong to the message."""
    name = reversed_match[::-1].rstrip("\\\"'`])")
    return name, name.rpartition(" ")[2]


def may_name_a_secret(text: str, folded: bytes) -> bool:
    """Return whether a value in the text may follow a secret name."""
    return (
        any(map(is_secret, find_names(text)))
        or ("--" in text and any(map(is_secret, _LONG_OPTION.findall(text))))
        or ("'" in text and _SQL_PASSWORD.search(folded) is not None)
        or any(map(text.__contains__, _FORM_DELIMITERS))
    )


def may_have_parameter(folded: bytes) -> bool:
    """Return whether the text has something like a URL's `?name=`, which may be percent-encoded."""
    return b"%2" in folded or b"%3" in folded or _PARAMETER.search(folded) is not None


def may_have_one_time_link(text: str) -> bool:
    """Return whether the text has a path segment that is long enough to be a token."""
    return "%2" in text or _LONG_SEGMENT.search(text) is not None
