# SPDX-License-Identifier: Apache-2.0
"""Formats stack traces (tracebacks): keeps application frames and collapses library frames."""

from __future__ import annotations

import re
from itertools import groupby
from typing import Final

# The first line of a frame in a Python traceback. Its source code follows, indented further.
_FRAME: Final = re.compile(r'\s*(?:[+|] +)*File "(.*)", line \d+')
_LOCATION: Final = re.compile(r'File "(.*)", line (\d+), in (.+)')
# Captures the name of the third-party package that contains a file.
_LIBRARY: Final = re.compile(r"[/\\](?:site|dist)-packages[/\\]([^/\\]+?)(?:\.py)?(?:[/\\]|$)")
_STDLIB: Final = re.compile(r"<frozen |[/\\]lib[/\\]python3\.\d+t?[/\\]|[/\\]Lib[/\\]")
_TRACEBACK_HEADER: Final = re.compile(r"^.*Traceback \(most recent call last\):$", re.MULTILINE)
# The margin and separator lines in the traceback of an exception group.
_MARGIN: Final = re.compile(r"^ *(?:\| ?|\+-.*)", re.MULTILINE)
_FOLDED: Final = re.compile(r" *\(\d+ frames? of ")
_CHAIN_LABELS: Final = {
    "The above exception was": "Caused by ",
    "During handling of": "While handling ",
}
_MAX_LENGTH: Final = 3000
"""Longer stack traces lose their beginning, because the exception is at the end."""


def collapse_library_frames(text: str) -> str:
    """Collapse each run of library frames in a stack trace into one line.

    If there are only library frames, the last one is kept. If the result is still too long, whole
    lines are removed from its beginning.
    """
    parts = _split_frames(text.splitlines())
    frames = [index for index, (library, _) in enumerate(parts) if library is not None]
    if frames and all(parts[index][0] for index in frames):
        parts[frames[-1]] = ("", parts[frames[-1]][1])
    lines: list[str] = []
    for is_folded, group in groupby(parts, key=lambda part: bool(part[0])):
        found = list(group)
        if is_folded:
            names = ", ".join(dict.fromkeys(str(library) for library, _ in found))
            count = "1 frame" if len(found) == 1 else f"{len(found)} frames"
            lines.append(f"  ({count} of {names})")
        else:
            lines += (line for _, part in found for line in part)
    return _truncate("\n".join(lines))


def failed_line_first(text: str) -> list[tuple[str, str]]:
    """Reorder a collapsed stack trace so that the failing line comes first.

    Application frames come first, starting with the innermost. Library frames follow, and then each
    chained exception in the same order. Stack traces of other languages already have this order.

    Returns:
        Pairs of a kind (`place`, `code`, `library` or `cause`) and the text of the line.
    """
    found: list[tuple[str, str]] = []
    for part in reversed(_TRACEBACK_HEADER.split(_MARGIN.sub("", text))):
        frames: list[tuple[str, str]] = []
        libraries, messages = [], []
        for library, lines in _split_frames(part.splitlines()):
            first, *code = (line.strip() for line in lines)
            if library is not None:
                frames[:0] = [("place", first), *(("code", c) for c in code if c.strip("~^"))]
            elif _FOLDED.match(first):
                libraries.append(("library", first))
            elif first.strip("…"):
                messages.append(first)
        if found and messages:
            chain = (
                label for prefix, label in _CHAIN_LABELS.items() if messages[-1].startswith(prefix)
            )
            found.append(("cause", next(chain, "") + messages[0]))
        found += frames + libraries
    return found or [("place", line.strip()) for line in text.splitlines()]


def has_own_frames(text: str) -> bool:
    """Return whether a stack trace has application frames. One from a library's span may not."""
    return any(
        not _get_library_name(frame[1]) for frame in map(_FRAME.match, text.splitlines()) if frame
    )


def failure_location(text: str) -> tuple[str, str, str] | None:
    """Return the file, line and function of the innermost application frame, if there is one.

    The path keeps one directory, because names such as `views.py` are ambiguous on their own and
    the leading directories may change with each deployment.
    """
    frame_matches = (
        _LOCATION.match(line) for kind, line in failed_line_first(text) if kind == "place"
    )
    found = next(filter(None, frame_matches), None)
    return found and ("/".join(re.split(r"[/\\]", found[1])[-2:]), found[2], found[3])


def _split_frames(lines: list[str]) -> list[tuple[str | None, list[str]]]:
    """Split a stack trace into frames and other lines, each paired with its origin.

    The origin is a library's name, "" for an application frame, or None for any other line.
    """
    parts: list[tuple[str | None, list[str]]] = []
    indent = -1
    for line in lines:
        depth = len(line) - len(line.lstrip())
        if frame := _FRAME.match(line):
            parts.append((_get_library_name(frame[1]), [line]))
            indent = depth
        elif 0 <= indent < depth:
            parts[-1][1].append(line)
        else:
            parts.append((None, [line]))
            indent = -1
    return parts


def _get_library_name(file: str) -> str:
    if found := _LIBRARY.search(file):
        return found[1]
    return "Python" if _STDLIB.search(file) else ""


def _truncate(text: str) -> str:
    if len(text) <= _MAX_LENGTH:
        return text
    _, _, rest = text[-_MAX_LENGTH:].partition("\n")
    return f"…\n{rest}" if rest else text[-_MAX_LENGTH:]
