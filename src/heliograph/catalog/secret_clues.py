# SPDX-License-Identifier: Apache-2.0
"""Quick tests that let `text_patterns` skip its slow patterns for most text.

Every exported message is searched, including prompts of many kilobytes. `re` is over ten times as
fast for a pattern that starts with a literal character, so these tests start at a delimiter. To
find the name that precedes a delimiter, they search the reversed text.

A test may be true for a harmless text, but must never be false for one that its pattern matches.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Final

from heliograph._util.lazy_patterns import lazy_pattern
from heliograph.catalog.url_redaction import is_secret

# `name:` or `"two words":`, reversed.
_REVERSED_NAME: Final = lazy_pattern(r""":[ \t]*+([\\"'`\])]++[\w. -]{1,128}+|[\w.-]{1,128}+)""")
# `("name",`, reversed.
_REVERSED_PAIR: Final = lazy_pattern(r""",(["'][\w.-]++)["']b?[(\[]""")
_LONG_OPTION: Final = lazy_pattern(r"--[\w-]++")
_SQL_PASSWORD: Final = lazy_pattern(r"password ++'")
# The ends of names in a percent-encoded form, and in a multipart form or its `repr`.
_FORM_DELIMITERS: Final = ("%5", '"\r', '"\\r')
_LONG_SEGMENT: Final = lazy_pattern(r"/[\w.:=+~$%-]{20}")


def find_names(text: str) -> set[str]:
    """Return the names that a value may follow, as in `name=x` and `("name", "x")`."""
    reversed_text = text[::-1].replace("=", ":")
    matches = {*_REVERSED_NAME.findall(reversed_text), *_REVERSED_PAIR.findall(reversed_text)}
    return set().union(*map(_names_in, matches))


@lru_cache(4096)
def _names_in(reversed_match: str) -> tuple[str, str]:
    """Return a name and its last word, since the other words may belong to the message."""
    name = reversed_match[::-1].rstrip("\\\"'`])")
    return name, name.rpartition(" ")[2]


def may_name_a_secret(text: str, lowercase: str) -> bool:
    """Return whether a value in the text may follow a secret name."""
    return (
        any(map(is_secret, find_names(text)))
        or ("--" in text and any(map(is_secret, _LONG_OPTION.findall(text))))
        or ("'" in text and _SQL_PASSWORD.search(lowercase) is not None)
        or any(map(text.__contains__, _FORM_DELIMITERS))
    )


def may_have_one_time_link(text: str) -> bool:
    """Return whether the text has a path segment that is long enough to be a token."""
    return "%2" in text or _LONG_SEGMENT.search(text) is not None
