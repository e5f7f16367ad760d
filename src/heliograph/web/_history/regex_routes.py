# SPDX-License-Identifier: Apache-2.0
"""Displays routes that are regular expressions, such as Django REST framework's, as templates."""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final

_CHARACTER_CLASS: Final = r"\[(?:\\.|[^\]\\])*\]"
_ATOM: Final = rf"\\.|{_CHARACTER_CLASS}|[^()\[\\]"
# The group's pattern may contain one more level of parentheses.
_NAMED_GROUP: Final = re.compile(rf"\(\?P<(\w+)>(?:{_ATOM}|\((?:{_ATOM})*\))*\)")
_ESCAPED_PUNCTUATION: Final = re.compile(r"\\([.\-/])")
_REGEX_SYNTAX: Final = re.compile(r"[\\()\[\]*+?|^$]")


@lru_cache(maxsize=1024)
def as_template(route: str) -> str:
    """Convert a route such as `^orders/(?P<pk>[^/.]+)/$` to `orders/{pk}/`.

    Any other route is returned unchanged, including an expression that no template can represent.
    """
    if not (route.startswith("^") or route.endswith("$") or "(?P<" in route):
        return route
    template = _NAMED_GROUP.sub(r"{\1}", route)
    template = template.removeprefix("^").replace("/^", "/")
    template = template.removesuffix("$").removesuffix(r"\Z").removesuffix("/?")
    template = _ESCAPED_PUNCTUATION.sub(r"\1", template)
    return route if _REGEX_SYNTAX.search(template) else template or "/"
