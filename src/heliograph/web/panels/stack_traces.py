# SPDX-License-Identifier: Apache-2.0
"""Stack traces for people: the application's own frames, with those of libraries folded."""

from __future__ import annotations

import re
from itertools import groupby
from typing import Final

# Of Python's stack traces: the line that names a frame's file. Its code follows, further indented.
_FRAME: Final = re.compile(r'\s*(?:[+|] +)*File "(.*)", line \d+')
_PLACE: Final = re.compile(r'File "(.*)", line (\d+), in (.+)')
# The package that a file belongs to, if it is not the application's.
_LIBRARY: Final = re.compile(r"[/\\](?:site|dist)-packages[/\\]([^/\\]+?)(?:\.py)?(?:[/\\]|$)")
_PYTHON: Final = re.compile(r"<frozen |[/\\]lib[/\\]python3\.\d+t?[/\\]|[/\\]Lib[/\\]")
_BEGINNING: Final = re.compile(r"^.*Traceback \(most recent call last\):$", re.MULTILINE)
# What stands before each line of an exception group, and between its exceptions.
_MARGIN: Final = re.compile(r"^ *(?:\| ?|\+-.*)", re.MULTILINE)
_FOLDED: Final = re.compile(r" *\(\d+ frames? of ")
_CHAINS: Final = {"The above exception was": "Caused by ", "During handling of": "While handling "}
_MOST: Final = 3000
"""Characters that are kept of a stack trace. The error stands at the end, so that end is kept."""


def folded(text: str) -> str:
    """Return a stack trace in which one line stands for neighbouring frames of libraries.

    If all frames are of libraries, the last one stays. A text that is still too long loses whole
    lines at its beginning.
    """
    parts = _parts(text.splitlines())
    frames = [at for at, (library, _) in enumerate(parts) if library is not None]
    if frames and all(parts[at][0] for at in frames):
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
    return _end("\n".join(lines))


def failed_line_first(text: str) -> list[tuple[str, str]]:
    """Return the lines of a folded stack trace in the order in which people look for the fault.

    The application's frames come first, the innermost at the top. The frames of libraries follow,
    and then each cause in the same way. Each line has its kind: `place`, `code`, `library` or
    `cause`. The stack traces of other languages have this order already.
    """
    found: list[tuple[str, str]] = []
    for part in reversed(_BEGINNING.split(_MARGIN.sub("", text))):
        frames: list[tuple[str, str]] = []
        libraries, words = [], []
        for library, lines in _parts(part.splitlines()):
            first, *code = (line.strip() for line in lines)
            if library is not None:
                frames[:0] = [("place", first), *(("code", c) for c in code if c.strip("~^"))]
            elif _FOLDED.match(first):
                libraries.append(("library", first))
            elif first.strip("…"):
                words.append(first)
        if found and words:
            chain = (said for begin, said in _CHAINS.items() if words[-1].startswith(begin))
            found.append(("cause", next(chain, "") + words[0]))
        found += frames + libraries
    return found or [("place", line.strip()) for line in text.splitlines()]


def has_own_frames(text: str) -> bool:
    """Whether a stack trace reaches the application. That of a library's span ends before it."""
    return any(not _library(frame[1]) for frame in map(_FRAME.match, text.splitlines()) if frame)


def failed_place(text: str) -> tuple[str, str, str] | None:
    """Return file, line and function of the application's innermost frame; None without one.

    The file has one folder: many are called `views.py`, and the others may change with a deploy.
    """
    places = (_PLACE.match(line) for kind, line in failed_line_first(text) if kind == "place")
    found = next(filter(None, places), None)
    return found and ("/".join(re.split(r"[/\\]", found[1])[-2:]), found[2], found[3])


def _parts(lines: list[str]) -> list[tuple[str | None, list[str]]]:
    """Divide a stack trace: each frame with its library, "" for the application; None for text."""
    parts: list[tuple[str | None, list[str]]] = []
    indent = -1
    for line in lines:
        depth = len(line) - len(line.lstrip())
        if frame := _FRAME.match(line):
            parts.append((_library(frame[1]), [line]))
            indent = depth
        elif 0 <= indent < depth:
            parts[-1][1].append(line)
        else:
            parts.append((None, [line]))
            indent = -1
    return parts


def _library(file: str) -> str:
    if found := _LIBRARY.search(file):
        return found[1]
    return "Python" if _PYTHON.search(file) else ""


def _end(text: str) -> str:
    if len(text) <= _MOST:
        return text
    _, _, rest = text[-_MOST:].partition("\n")
    return f"…\n{rest}" if rest else text[-_MOST:]
