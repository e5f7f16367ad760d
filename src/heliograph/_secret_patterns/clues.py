# SPDX-License-Identifier: Apache-2.0
"""Quick tests that let the `text` module skip its slow patterns for most text.

Every exported message is searched, including prompts of many kilobytes. `re` is over ten times as
fast for a pattern that starts with a literal character, so these tests start at a delimiter. To
find the name that precedes a delimiter, they search the reversed text. A test for a single
character is faster still, so it comes first where it can rule out a whole pass.

A test may be true for a harmless text, but must never be false for one that its pattern matches.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from typing import Final

from heliograph._secret_patterns.urls import (
    ONE_TIME_KEYWORD,
    find_all,
    is_secret,
    is_secret_parameter,
)
from heliograph._util.lazy_patterns import lazy_pattern

# The ASCII ranges are redundant, but `re` tests them faster than `\w`.
_WORD: Final = r"a-zA-Z0-9_.\w-"
# `name:` or `"two words":`, reversed.
_REVERSED_NAME: Final = lazy_pattern(
    rf""":[ \t]*+([\\"'`\])]++[ {_WORD}]{{1,128}}+|[{_WORD}]{{1,128}}+)"""
)
_PAIR: Final = lazy_pattern(rf"""\(b?["']([{_WORD}]{{1,128}}+)["'],""")
_LONG_OPTION: Final = lazy_pattern(r"(--[\w-]{1,126}+)")
_SQL_PASSWORD: Final = lazy_pattern(r"(?i)password ++'")
_PARAMETER: Final = lazy_pattern(r'&([^&=\s"]{0,768}+)=')
_END_OF_ENCODED_NAME: Final = lazy_pattern(r"%[0-9A-Fa-f]{2}[\w.+-]*+=")
_LONG_SEGMENT: Final = lazy_pattern(r"/[\w.:=+~$%-]{20}")
_PATH_KEYWORDS: Final = {
    *ONE_TIME_KEYWORD.lower().split("|"),
    *("/bot", "/services/", "/webhooks/"),
}


def fold(text: str) -> str:
    """Return a copy of a string in which to search for lowercase ASCII.

    It has one byte per character, which is much faster to convert and search. It isn't `bytes`,
    whose `in` operator raises and catches an exception internally.
    """
    return text.encode(errors="replace").lower().decode("latin-1")


def has_name(text: str, is_wanted: Callable[[str], bool]) -> bool:
    """Return whether a value may follow a wanted name, as in `name=x` and `("name", "x")`."""
    if ":" in text or "=" in text:
        for reversed_name in find_all(_REVERSED_NAME, text[::-1].replace("=", ":")):
            name, last_word = _names_in(reversed_name)
            if is_wanted(name) or is_wanted(last_word):
                return True
    has_pair = ("(" in text or "[" in text) and ("'" in text or '"' in text)
    return (
        (has_pair and any(map(is_wanted, find_all(_PAIR, text.replace("[", "(")))))
        # The ends of names in a percent-encoded form, and in a multipart form or its `repr`.
        or ("%" in text and "%5" in text)
        or ("\r" in text and '"\r' in text)
        or ("\\" in text and '"\\r' in text)
    )


@lru_cache(4096)
def _names_in(reversed_match: str) -> tuple[str, str]:
    """Return a name and its last word, since the other words may belong to the message."""
    name = reversed_match[::-1].rstrip("\\\"'`])")
    return name, name.rpartition(" ")[2]


def may_name_a_secret(text: str, folded: str) -> bool:
    """Return whether a value in the text may follow a secret name."""
    return (
        has_name(text, is_secret)
        or ("-" in text and "--" in text and any(map(is_secret, find_all(_LONG_OPTION, text))))
        or ("'" in text and "password " in folded and _SQL_PASSWORD.search(text) is not None)
    )


def has_encoded_name(text: str) -> bool:
    """Return whether a name with a percent-encoded character precedes an equals sign."""
    return _END_OF_ENCODED_NAME.search(text) is not None


def may_have_parameter(text: str) -> bool:
    """Return whether the text has a URL's `?secret=`, or may have a percent-encoded one."""
    if "%" in text and ("%2" in text or "%3" in text):
        return True
    if "=" not in text:
        return False
    unified = text.replace("?", "&").replace(";", "&").replace("#", "&")
    return any(map(is_secret_parameter, find_all(_PARAMETER, unified)))


def may_have_path_token(text: str) -> bool:
    """Return whether the text has a path segment that could be a token, and a keyword."""
    if ("%" in text and "%2" in text) or ("/" in text and _LONG_SEGMENT.search(text)):
        return any(map(fold(text).__contains__, _PATH_KEYWORDS))
    return False
