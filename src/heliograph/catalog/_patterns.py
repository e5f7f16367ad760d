# SPDX-License-Identifier: Apache-2.0
"""Glob patterns for event names.

A plain name matches itself. `*` matches one whole segment or any part of one (`queue_*`), and `**`
matches zero or more segments. For example, `modboss.*.stop` matches the stop event of every
modboss operation, and `partisan.membership.**` matches every name with that prefix.
"""

from __future__ import annotations

import re
from collections.abc import Collection

from heliograph._util.files.problems import did_you_mean, listing


def is_glob(pattern: str) -> bool:
    """Return whether a pattern contains a wildcard."""
    return "*" in pattern


def compile_pattern(pattern: str) -> re.Pattern[str]:
    """Compile a pattern to a regex. Append a dot to an event name before matching it."""
    parts: list[str] = []
    for segment in pattern.split("."):
        if segment == "**":
            # Collapse consecutive `**`, which are equivalent to one but cause excessive
            # backtracking.
            if parts[-1:] != [_ANY_SEGMENTS]:
                parts.append(_ANY_SEGMENTS)
        elif segment == "*":
            parts.append(r"[^.]+\.")
        else:
            literals = re.split(r"\*+", segment)
            parts.append("[^.]*".join(map(re.escape, literals)) + r"\.")
    return re.compile("".join(parts))


_ANY_SEGMENTS = r"(?:[^.]+\.)*"


def suggest(pattern: str, names: Collection[str]) -> str:
    """Return a suggestion for a pattern that matches no name."""
    if not names:
        return "the catalog has no events"
    segments = pattern.split(".")
    candidates: list[str] = list(names)
    depth = 0
    # Find the first segment that no name matches.
    while depth < len(segments) and segments[depth] != "**":
        prefix_regex = compile_pattern(".".join([*segments[: depth + 1], "**"]))
        matching = [name for name in candidates if prefix_regex.fullmatch(f"{name}.")]
        if not matching:
            break
        candidates = matching
        depth += 1
    if depth == len(segments):
        deeper = pattern + "*" if segments[-1] == "*" else pattern + ".**"
        return f"did you mean {deeper!r}?"
    if not is_glob(pattern) and (near := did_you_mean(pattern, names)):
        return near
    prefix = ".".join(segments[:depth])
    following = dict.fromkeys(
        name.split(".")[depth] for name in candidates if name.count(".") >= depth
    )
    near = did_you_mean(segments[depth], following)
    if near:
        return f"at {segments[depth]!r}: {near}"
    if not following:
        return f"there are no events under {prefix!r}"
    listed = listing(following)
    return f"available under {prefix!r}: {listed}" if prefix else f"event names start with {listed}"
