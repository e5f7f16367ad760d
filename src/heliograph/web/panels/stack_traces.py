# SPDX-License-Identifier: Apache-2.0
"""Formats stack traces (tracebacks): keeps application frames and collapses library frames."""

from __future__ import annotations

import os
import re
from itertools import groupby
from pathlib import Path
from typing import Final

from heliograph.web.panels.application_packages import application_packages

# The first line of a frame in a Python traceback. Its source code follows, indented further.
_FRAME: Final = re.compile(r'(\s*(?:[+|] +)*)File "(.*)", line (\d+)(?:, in (.+))?')
_LOCATION: Final = re.compile(r'File "(.*)", line (\d+), in (.+)')
# Captures the name of the third-party package that contains a file.
_LIBRARY: Final = re.compile(r"[/\\](?:site|dist)-packages[/\\]([^/\\]+?)(?:\.py)?(?:[/\\]|$)")
_OWN_DIRECTORY: Final = f"{Path(__file__).parents[2]}{os.sep}"
_STDLIB: Final = re.compile(r"<frozen |[/\\]lib[/\\]python3\.\d+t?[/\\]|[/\\]Lib[/\\]")
_TRACEBACK_HEADER: Final = re.compile(r"^.*Traceback \(most recent call last\):$", re.MULTILINE)
# The margin and separator lines in the traceback of an exception group.
_MARGIN: Final = re.compile(r"^ *(?:\| ?|\+-.*)", re.MULTILINE)
_FOLDED: Final = re.compile(r" *\(\d+ frames? of ")
# A library frame, listed below the line that it was collapsed into.
_FOLDED_FRAME: Final = re.compile(r"^[ |]*· (.*)\n?", re.MULTILINE)
_SINGLE_MEMBER: Final = " (1 sub-exception)"
_CHAIN_LABELS: Final = {
    "The above exception was": "Caused by ",
    "During handling of": "While handling ",
}
_MAX_LENGTH: Final = 3000
"""Longer stack traces lose their beginning, because the exception is at the end."""
# Folded frames have their own limits. Only the innermost ones are listed.
_MAX_FOLDED_FRAMES: Final = 100
_MAX_LOCATION_LENGTH: Final = 120


def collapse_library_frames(text: str) -> str:
    """Collapse each run of library frames into a summary line, followed by their locations.

    If there are only library frames, the last one is kept. If the result is still too long, whole
    lines are removed from its beginning.
    """
    parts = _split_frames(text.splitlines())
    frames = [index for index, (library, _) in enumerate(parts) if library is not None]
    if frames and all(parts[index][0] for index in frames):
        parts[frames[-1]] = ("", parts[frames[-1]][1])
    lines: list[tuple[str, list[str]]] = []
    for is_folded, group in groupby(parts, key=lambda part: bool(part[0])):
        found = list(group)
        if is_folded:
            names = ", ".join(dict.fromkeys(str(library) for library, _ in found))
            count = "1 frame" if len(found) == 1 else f"{len(found)} frames"
            matches = [frame for _, part in found if (frame := _FRAME.match(part[0]))]
            margin = matches[0][1]
            locations = [f"{margin}  · {_format_location(each)}" for each in matches]
            lines.append((f"{margin}({count} of {names})", locations))
        else:
            lines += ((line, []) for _, part in found for line in part)
    return _truncate(lines)


def without_folded_frames(text: str) -> str:
    """Remove the locations of library frames from a collapsed stack trace."""
    return _FOLDED_FRAME.sub("", text)


def sole_group_member(text: str) -> tuple[str, str] | None:
    """Return the type and message of the only member of an exception group, which may be nested.

    Returns None if the stack trace ends with any other exception.
    """
    margin, member = "  | ", None
    if not text.rstrip().endswith("-" * 8):  # the line that closes a group
        return None
    text = text.rpartition("  + Exception Group Traceback")[2]  # skip the groups that caused it
    raised = _last_exception_line(text, margin)
    while raised.endswith(_SINGLE_MEMBER):
        text, margin = text.rpartition(f"\n{margin}{raised}")[2], f"  {margin}"
        raised = _last_exception_line(text, margin)
        member = raised or member
    if member is None:
        return None
    kind, _, message = member.partition(": ")
    return kind, message


def _last_exception_line(text: str, margin: str) -> str:
    """Return "type: message" of the last exception in a chain, at one nesting level of a group."""
    found = ""
    for line in (each[len(margin) :] for each in text.splitlines() if each.startswith(margin)):
        if line.startswith(tuple(_CHAIN_LABELS)):
            found = ""
        elif not found and line[:1].strip() and not _TRACEBACK_HEADER.match(line):
            found = line
    return found


def failed_line_first(text: str) -> list[tuple[str, str]]:
    """Reorder a collapsed stack trace so that the failing line comes first.

    Application frames come first, starting with the innermost. Library frames follow, and then each
    chained exception in the same order. Stack traces of other languages already have this order.

    Returns:
        Pairs of a kind (`place`, `code`, `library` or `cause`) and the text of the line. The
        locations of folded frames follow their `library` line, with the kind `folded`.
    """
    found: list[tuple[str, str]] = []
    for part in reversed(_TRACEBACK_HEADER.split(_MARGIN.sub("", text))):
        frames: list[tuple[str, str]] = []
        libraries: list[list[tuple[str, str]]] = []
        messages = []
        for library, lines in _split_frames(part.splitlines()):
            first, *code = (line.strip() for line in lines)
            if library is not None:
                frames[:0] = [("place", first), *(("code", c) for c in code if c.strip("~^"))]
            elif _FOLDED.match(first):
                libraries.append([("library", first)])
            elif libraries and (folded := _FOLDED_FRAME.match(first)):
                libraries[-1].insert(1, ("folded", folded[1]))
            elif first.strip("…"):
                messages.append(first)
        if found and messages:
            chain = (
                label for prefix, label in _CHAIN_LABELS.items() if messages[-1].startswith(prefix)
            )
            found.append(("cause", next(chain, "") + messages[0]))
        found += frames + [line for library in reversed(libraries) for line in library]
    return found or [("place", line.strip()) for line in text.splitlines()]


def has_own_frames(text: str) -> bool:
    """Return whether a stack trace has application frames. One from a library's span may not."""
    return any(
        not _get_library_name(frame[2]) for frame in map(_FRAME.match, text.splitlines()) if frame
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
    code_prefix = None  # includes the margin of an exception group
    for line in lines:
        if frame := _FRAME.match(line):
            parts.append((_get_library_name(frame[2]), [line]))
            code_prefix = f"{frame[1]} "
        elif code_prefix and line.startswith(code_prefix):
            parts[-1][1].append(line)
        else:
            parts.append((None, [line]))
            code_prefix = None
    return parts


def _get_library_name(file: str) -> str:
    if found := _LIBRARY.search(file):
        return "" if found[1] in application_packages() else found[1]
    if file.startswith(_OWN_DIRECTORY):  # an editable installation
        return "heliograph"
    return "Python" if _STDLIB.search(file) else ""


def _format_location(frame: re.Match[str]) -> str:
    """Format a library frame, with its path relative to the directory it was installed in."""
    file = frame[2]
    if found := _LIBRARY.search(file):
        file = file[found.start(1) :]
    elif not file.startswith("<"):
        file = _STDLIB.split(file)[-1]
    return f"{file}:{frame[3]} in {frame[4] or '?'}"[-_MAX_LOCATION_LENGTH:]


def _truncate(lines: list[tuple[str, list[str]]]) -> str:
    """Join as many of the last lines, each with its folded frames, as the limits allow."""
    kept: list[str] = []
    length, folded_count = -1, 0
    for line, folded in reversed(lines):
        length += len(line) + 1
        if length > _MAX_LENGTH:
            kept.append("…" if kept else line[-_MAX_LENGTH:])
            break
        listed = folded[::-1][: _MAX_FOLDED_FRAMES - folded_count]
        folded_count += len(listed)
        kept += [*listed, line]
    return "\n".join(reversed(kept))
