# SPDX-License-Identifier: Apache-2.0
"""Patterns over event names.

A name matches itself. `*` stands for one whole segment, or for any part of one (`queue_*`); `**`
stands for any number of segments, none included. So `modboss.*.stop` is the stop of every modboss
operation, and `partisan.membership.**` whatever begins with that.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from heliograph._util.files.problems import did_you_mean, listing

if TYPE_CHECKING:
    from collections.abc import Collection


def is_glob(pattern: str) -> bool:
    """Return whether a pattern stands for more than one name."""
    return "*" in pattern


def compile_pattern(pattern: str) -> re.Pattern[str]:
    """Return an expression for the names that `pattern` matches, each with a dot at its end."""
    parts: list[str] = []
    for segment in pattern.split("."):
        if segment == "**":
            # Join repeated `**`: they mean the same as one, and would make the regular expression
            # very slow.
            if parts[-1:] != [_ANY]:
                parts.append(_ANY)
        elif segment == "*":
            parts.append(r"[^.]+\.")
        else:
            literals = re.split(r"\*+", segment)
            parts.append("[^.]*".join(map(re.escape, literals)) + r"\.")
    return re.compile("".join(parts))


_ANY = r"(?:[^.]+\.)*"


def suggest(pattern: str, names: Collection[str]) -> str:
    """Return a suggestion for a pattern that matches no name."""
    if not names:
        return "the catalog has no events"
    segments = pattern.split(".")
    reached: list[str] = list(names)
    depth = 0
    # Find the first segment at which no name matches any more.
    while depth < len(segments) and segments[depth] != "**":
        begins = compile_pattern(".".join([*segments[: depth + 1], "**"]))
        further = [name for name in reached if begins.fullmatch(f"{name}.")]
        if not further:
            break
        reached = further
        depth += 1
    if depth == len(segments):
        return f"did you mean {f'{pattern}.**'!r}?"
    if not is_glob(pattern) and (near := did_you_mean(pattern, names)):
        return near
    begun = ".".join(segments[:depth])
    following = dict.fromkeys(
        name.split(".")[depth] for name in reached if name.count(".") >= depth
    )
    near = did_you_mean(segments[depth], following)
    if near:
        return f"at {segments[depth]!r}: {near}"
    if not following:
        return f"nothing is below {begun!r}"
    listed = listing(following)
    return f"below {begun!r} are {listed}" if begun else f"names begin with {listed}"
