# SPDX-License-Identifier: Apache-2.0
"""Prepares stack traces (tracebacks) for storage, and reads the stored ones.

A stack trace is parsed, then redacted, then shortened. The order matters:

*   Each message and each frame's source is redacted separately, so that a secret without an end,
    such as an unclosed quote, can't swallow the frames that follow it.
*   Shortening comes last, because it could cut off the text by which a secret is recognized.

The result is stored as text in Python's format, in which library frames are folded:

    File "/srv/shop/views.py", line 12, in order
      return json.loads(text)
    (2 frames of Python)
      · json/__init__.py:346 in loads
      · json/decoder.py:337 in decode

`static/attributes.js` reads this format too, and earlier releases have stored it.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import groupby
from pathlib import Path
from typing import Final, Literal, NamedTuple

from heliograph.catalog._redaction.display_redactor import DisplayRedactor
from heliograph.web._panels.application_packages import application_packages

# In an exception group, each line starts with a margin such as "    | ".
_GROUP_MARGIN: Final = re.compile(r" *\| ?")
_FRAME: Final = re.compile(
    r'(?P<margin>[\s|+]*)File "(?P<file>.*)", line (?P<line>\d+)(?:, in (?P<function>.+))?'
)
_REPETITION: Final = re.compile(r"[ |]*\[Previous line repeated (\d{1,9}) more times?\]")
_FOLD_SUMMARY: Final = re.compile(r"(?P<margin>[ |]*)(?P<summary>\(\d+ frames? of .*)")
_FOLDED_LOCATION: Final = re.compile(r"^[ |]*· (.*)\n?", re.MULTILINE)
_TRACEBACK_HEADER: Final = re.compile(
    r"[ |+]*(?:Exception Group )?Traceback \(most recent call last\):"
)
# The line above each member of an exception group, and below the last one.
_GROUP_RULE: Final = re.compile(r" +\+(?:-\+)?-{16}(?: \S+ )?-+")
# Maps the sentence between two chained exceptions to the label of the earlier one.
_CHAIN_LABELS: Final = {
    "The above exception was the direct cause of the following exception:": "Caused by ",
    "During handling of the above exception, another exception occurred:": "While handling ",
}
# In the stack trace of an undeclared span, each cause follows the frames that it led to.
_CAUSE_WITHOUT_MESSAGE: Final = re.compile(r"Caused by [\w.<>]+")
_SINGLE_MEMBER_SUFFIX: Final = " (1 sub-exception)"
# A class name has several capitalized parts, unlike a status such as "Timeout" or "UNKNOWN".
_EXCEPTION_CLASS: Final = re.compile(r"(?:\w+\.)*(?:_?[A-Z]\w*[A-Z][a-z]\w*|Exception)(?::|$)")

# Captures the name of the third-party package that contains a file.
_INSTALLED_PACKAGE: Final = re.compile(
    r"[/\\](?:site|dist)-packages[/\\]([^/\\]+?)(?:\.py)?(?:[/\\]|$)"
)
_HELIOGRAPH_DIRECTORY: Final = f"{Path(__file__).parents[2]}{os.sep}"
_STDLIB: Final = re.compile(r"<frozen |[/\\]lib(?:64)?[/\\]python3\.\d+t?[/\\]|[/\\]Lib[/\\]")
_CYTHON_SUFFIXES: Final = (".pyx", ".pxd", ".pxi")
# Code that the user typed has no file either, but it isn't generated.
_INTERACTIVE_FILES: Final = ("<stdin", "<console", "<python-input", "<ipython-input")

_ELLIPSIS: Final = "…"
_MAX_LENGTH: Final = 3000
# With these, several frames and causes fit within `_MAX_LENGTH`.
_MAX_MESSAGE_LENGTH: Final = 800
_MAX_SOURCE_LENGTH: Final = 500
# The locations of folded frames don't count toward `_MAX_LENGTH`.
_MAX_FOLDED_LOCATIONS: Final = 100
_MAX_LOCATION_LENGTH: Final = 120

# The history redacts the result again, because only it knows the routes with secret parameters.
_REDACTOR: Final = DisplayRedactor()


class DisplayLine(NamedTuple):
    """A line of a stack trace as the page displays it. The kind selects its style."""

    kind: Literal["place", "code", "library", "folded", "cause"]
    text: str


class SourceLocation(NamedTuple):
    """A line of the application's source code."""

    file: str
    line: str
    function: str


# -- Parsing --------------------------------------------------------------------------------------


@dataclass(slots=True)
class _Frame:
    margin: str
    file: str
    line: str
    function: str | None
    """None for the location of a syntax error."""
    library: str | None
    """None for application code."""
    source: list[str] = field(default_factory=list)
    """The code and its underlining, including their margins."""
    repetitions: int = 0
    """The number of identical frames that Python omitted after this one."""

    @property
    def heading(self) -> str:
        function = f", in {self.function}" if self.function else ""
        return f'File "{self.file}", line {self.line}{function}'

    @property
    def repetition_note(self) -> str:
        times = "time" if self.repetitions == 1 else "times"
        return f"[Previous line repeated {self.repetitions} more {times}]"


@dataclass(slots=True)
class _Fold:
    """Consecutive library frames, outermost first."""

    margin: str
    summary: str
    locations: list[str] = field(default_factory=list)


@dataclass(slots=True)
class _Message:
    """An exception's type, message and notes, or any other text that isn't recognized."""

    lines: list[str]


@dataclass(slots=True)
class _Separator:
    """A line between two exceptions: a header, a chaining sentence or a group's rule."""

    line: str


type _Block = _Frame | _Fold | _Message | _Separator


@dataclass(slots=True)
class _RaisedException:
    """One of the exceptions in a stack trace."""

    frames: list[_Frame] = field(default_factory=list)
    folds: list[_Fold] = field(default_factory=list)
    headline: str = ""
    """The type and the first line of the message."""
    depth: int = 0
    """0 outside an exception group, 1 for the outermost group, 2 for its members, and so on."""
    chain_label: str = ""
    """How it relates to the next exception, if they are chained."""


def _parse_blocks(text: str) -> list[_Block]:
    """Parse a stack trace in Python's format or in the stored one."""
    blocks: list[_Block] = []
    # `splitlines` would drop carriage returns, by which redaction recognizes a multipart form.
    for line in text.rstrip("\n").split("\n"):
        previous = blocks[-1] if blocks else None
        if frame := _FRAME.fullmatch(line):
            file = frame["file"]
            function = frame["function"]
            library = _library_name(file, function)
            blocks.append(_Frame(frame["margin"], file, frame["line"], function, library))
        elif isinstance(previous, _Frame) and line.startswith(f"{previous.margin} "):
            previous.source.append(line)
        elif repetition := _REPETITION.fullmatch(line):
            if isinstance(previous, _Frame):  # earlier releases also stored it after a fold
                previous.repetitions = int(repetition[1])
        elif fold := _FOLD_SUMMARY.fullmatch(line):
            blocks.append(_Fold(fold["margin"], fold["summary"]))
        elif isinstance(previous, _Fold) and (location := _FOLDED_LOCATION.match(line)):
            previous.locations.append(location[1])
        elif _is_separator(line):
            blocks.append(_Separator(line))
        elif isinstance(previous, _Message):
            previous.lines.append(line)
        else:
            blocks.append(_Message([line]))
    return blocks


def _is_separator(line: str) -> bool:
    return bool(
        _TRACEBACK_HEADER.fullmatch(line)
        or _GROUP_RULE.fullmatch(line)
        or _strip_margin(line) in _CHAIN_LABELS
    )


def _strip_margin(line: str) -> str:
    margin = _GROUP_MARGIN.match(line)
    return line[margin.end() if margin else 0 :].strip()


def _parse_exceptions(text: str) -> list[_RaisedException]:
    """Return the exceptions in a stack trace: causes first, and a group before its members."""
    current = _RaisedException()
    exceptions = [current]
    for block in _parse_blocks(text):
        if isinstance(block, _Frame):
            current.frames.append(block)
        elif isinstance(block, _Fold):
            current.folds.append(block)
        elif isinstance(block, _Separator):
            current.chain_label = _CHAIN_LABELS.get(_strip_margin(block.line), "")
            current = _RaisedException()
            exceptions.append(current)
        elif _CAUSE_WITHOUT_MESSAGE.fullmatch(block.lines[-1]):
            current = _RaisedException(headline=block.lines[-1])
            exceptions.insert(0, current)
        elif not current.headline:
            lines = (line for line in block.lines if _strip_margin(line).strip(_ELLIPSIS))
            first_line = next(lines, "")
            current.headline = _strip_margin(first_line)
            if _GROUP_MARGIN.match(first_line):
                current.depth = first_line.index("|") // 2
    return [raised for raised in exceptions if raised.headline or raised.frames or raised.folds]


def _library_name(file: str, function: str | None) -> str | None:
    """Return the name of the library that a frame belongs to, or None for application code."""
    if package := _INSTALLED_PACKAGE.search(file):
        return None if package[1] in application_packages() else package[1]
    if file.startswith(_HELIOGRAPH_DIRECTORY):  # an editable installation
        return "heliograph"
    if _STDLIB.search(file):
        return "Python"
    if file.startswith("<") and not file.startswith(_INTERACTIVE_FILES):
        return "generated code"
    # Cython reports the path at build time, which doesn't show where the package is installed.
    # Unlike Python, it qualifies most function names, even if it compiled a .py file.
    top_level_module, dot, _ = (function or "").partition(".")
    if dot and file.endswith((".py", *_CYTHON_SUFFIXES)):
        return top_level_module
    return "Cython" if file.endswith(_CYTHON_SUFFIXES) else None


# -- Preparing a stack trace for storage ----------------------------------------------------------


def prepare_stack_trace(text: str) -> str:
    """Redact a stack trace, fold its library frames, and shorten it.

    Long messages lose their end. If the result is still too long, it loses its beginning, because
    Python prints the failing line last. Other languages print it first, so they lose their end.
    """
    blocks = _parse_blocks(text)
    if not any(isinstance(block, _Frame) for block in blocks):
        return _redact_and_shorten([text], _MAX_LENGTH)
    return _format_last_blocks(list(_fold_library_frames(blocks)))


def _redact_and_shorten(lines: Iterable[str], max_length: int) -> str:
    text = _REDACTOR.text("\n".join(lines))
    return text if len(text) <= max_length else text[: max_length - 1] + _ELLIPSIS


def _fold_library_frames(blocks: Sequence[_Block]) -> Iterator[_Block]:
    """Replace each run of library frames with a fold.

    If there are no application frames, the last frame stays, so that the failure has a location.
    """
    frames = [block for block in blocks if isinstance(block, _Frame)]
    exempt_frame = frames[-1] if all(frame.library for frame in frames) else None

    def is_foldable(block: _Block) -> bool:
        return isinstance(block, _Frame) and block is not exempt_frame and block.library is not None

    for foldable, run in groupby(blocks, is_foldable):
        if foldable:
            yield _build_fold([block for block in run if isinstance(block, _Frame)])
        else:
            yield from run


def _build_fold(frames: Sequence[_Frame]) -> _Fold:
    libraries = ", ".join(dict.fromkeys(frame.library for frame in frames if frame.library))
    count = sum(1 + frame.repetitions for frame in frames)
    noun = "frame" if count == 1 else "frames"
    locations = [_format_location(frame) for frame in frames]
    return _Fold(frames[0].margin, f"({count} {noun} of {libraries})", locations)


def _format_location(frame: _Frame) -> str:
    """Format a library frame, with its path relative to the directory it was installed in."""
    file = frame.file
    if package := _INSTALLED_PACKAGE.search(file):
        file = file[package.start(1) :]
    elif not file.startswith("<"):
        file = _STDLIB.split(file)[-1]
    return f"{file}:{frame.line} in {frame.function or '?'}"[-_MAX_LOCATION_LENGTH:]


def _format_last_blocks(blocks: Sequence[_Block]) -> str:
    """Format as many of the last blocks, and of their folded locations, as the limits allow."""
    reversed_lines: list[str] = []
    remaining_length = _MAX_LENGTH
    remaining_locations = _MAX_FOLDED_LOCATIONS
    for block in reversed(blocks):
        text = _format_block(block)
        remaining_length -= len(text) + 1
        if remaining_length < 0:
            reversed_lines.append(_ELLIPSIS)
            break
        if isinstance(block, _Fold):
            innermost = block.locations[::-1][:remaining_locations]
            remaining_locations -= len(innermost)
            reversed_lines += (f"{block.margin}  · {location}" for location in innermost)
        reversed_lines.append(text)
    return "\n".join(reversed(reversed_lines))


def _format_block(block: _Block) -> str:
    """Return the redacted and shortened text of a block, without the locations of a fold."""
    if isinstance(block, _Separator):
        return block.line
    if isinstance(block, _Message):
        return _redact_and_shorten(block.lines, _MAX_MESSAGE_LENGTH)
    if isinstance(block, _Fold):
        return block.margin + block.summary
    lines = [block.margin + block.heading]
    if block.source:
        lines.append(_redact_and_shorten(block.source, _MAX_SOURCE_LENGTH))
    if block.repetitions:
        lines.append(block.margin + block.repetition_note)
    return "\n".join(lines)


def sole_group_member(text: str) -> tuple[str, str] | None:
    """Return the type and message of the only member of an exception group, which may be nested.

    Returns None if the stack trace ends with any other exception.
    """
    if _SINGLE_MEMBER_SUFFIX not in text:
        return None
    exceptions = _parse_exceptions(text)
    if not exceptions or exceptions[-1].depth == 0:  # the group is only a cause
        return None
    # At each depth, the causes come first, so the last exception is the one that was raised.
    headlines = {raised.depth: raised.headline for raised in exceptions}
    depth = 1
    while headlines.get(depth, "").endswith(_SINGLE_MEMBER_SUFFIX) and depth + 1 in headlines:
        depth += 1
    if depth == 1:
        return None
    exception_type, _, message = headlines[depth].partition(": ")
    return exception_type, message


# -- Reading a stored stack trace -----------------------------------------------------------------


def names_exception(failure: str) -> bool:
    """Return whether a failure starts with an exception class, rather than being a mere status."""
    return _EXCEPTION_CLASS.match(failure) is not None


def without_folded_frames(text: str) -> str:
    """Remove the locations of library frames from a stored stack trace."""
    return _FOLDED_LOCATION.sub("", text)


def failed_line_first(text: str, failure: str = "") -> list[DisplayLine]:
    """Reorder a stored stack trace so that the failing line comes first.

    Application frames come first, starting with the innermost. Library frames follow, and then each
    chained exception in the same order. Stack traces of other languages already have this order.

    Args:
        text: The stack trace.
        failure: The "type: message" that the page displays above the result. The first exception is
            only named if it is a different one, such as one of several members of a group.
    """
    exceptions = _parse_exceptions(text)
    if not any(raised.frames or raised.folds for raised in exceptions):
        return [DisplayLine("place", line.strip()) for line in text.splitlines()]
    lines: list[DisplayLine] = []
    for raised in reversed(exceptions):
        is_other_exception = failure and _class_name(raised.headline) != _class_name(failure)
        if raised.headline and (lines or is_other_exception):
            lines.append(DisplayLine("cause", raised.chain_label + raised.headline))
        for frame in reversed(raised.frames):
            lines += _display_frame(frame)
        for fold in reversed(raised.folds):
            lines.append(DisplayLine("library", fold.summary))
            lines += (DisplayLine("folded", location) for location in reversed(fold.locations))
    return lines


def _class_name(headline: str) -> str:
    return headline.partition(":")[0].rpartition(".")[2]


def _display_frame(frame: _Frame) -> Iterator[DisplayLine]:
    yield DisplayLine("place", frame.heading)
    for code in map(_strip_margin, frame.source):
        if code.strip("~^"):  # skip the underlining
            yield DisplayLine("code", code)
    if frame.repetitions:
        yield DisplayLine("code", frame.repetition_note)


def has_own_frames(text: str) -> bool:
    """Return whether a stack trace has application frames. One from a library's span may not."""
    return any(isinstance(block, _Frame) and not block.library for block in _parse_blocks(text))


def failure_location(text: str) -> SourceLocation | None:
    """Return the innermost frame of a stored stack trace that isn't folded, if there is one.

    The path keeps one directory, because names such as `views.py` are ambiguous on their own and
    the leading directories may change with each deployment.
    """
    for block in reversed(_parse_blocks(text)):
        if isinstance(block, _Frame) and block.function:
            short_path = "/".join(re.split(r"[/\\]", block.file)[-2:])
            return SourceLocation(short_path, block.line, block.function)
    return None
