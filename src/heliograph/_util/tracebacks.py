# SPDX-License-Identifier: Apache-2.0
"""Format tracebacks exactly as `traceback` does, but each of their frames only once.

To place a frame's carets, `traceback` parses its source twice, which takes longer than exporting a
span. A service fails in few places, so the text of each frame is cached. Messages, notes and the
layout of causes and groups are left to `traceback`. The cache keeps no code or frame alive.
"""

from __future__ import annotations

import ast  # noqa: F401 - `traceback` would import it to place carets
import linecache
import sys
import unicodedata  # noqa: F401 - the same, for a line that isn't ASCII
import weakref
from contextlib import suppress
from functools import lru_cache
from traceback import FrameSummary, StackSummary, TracebackException, extract_tb, format_exception
from types import CodeType, TracebackType
from typing import Any, Final

from heliograph._util.forks.locks import pause_during_fork

_MAX_CACHED_FRAMES: Final = 4096


class _Frame:
    """A formatted frame, which is valid while its file still has `source` at `line_range`."""

    def __init__(
        self,
        filename: str,
        lineno: int | None,
        name: str,
        text: str,
        code: weakref.ref[CodeType],
        line_range: slice,
        source: list[str],
    ) -> None:
        self.filename = filename
        self.lineno = lineno
        self.name = name
        self.text = text
        self.code = code
        self.line_range = line_range
        self.source = source


class _FormattedStack(StackSummary):
    """A list of `_Frame` objects. The base class abbreviates recursion."""

    def format_frame_summary(self, frame_summary: Any, **_options: Any) -> str:
        return str(frame_summary.text)


class _SummarizedStack(StackSummary):
    """A list of `FrameSummary` objects, of which those with one plain line are cached."""

    def format_frame_summary(self, frame_summary: FrameSummary, **_options: Any) -> str:
        frame = frame_summary
        if frame.colno is None and not frame.locals and (line := frame.line):
            return _format_line(frame.filename, frame.lineno, frame.name, line)
        return super().format_frame_summary(frame)


# The key has the code's address, because code is slow to hash, and equal even if its file differs.
_frames: Final[dict[tuple[int, int, int], _Frame]] = {}


def format_traceback(exception: BaseException) -> str:
    """Return `"".join(traceback.format_exception(exception))`."""
    if hasattr(sys, "tracebacklimit"):
        return "".join(format_exception(exception))
    outermost = TracebackException.from_exception(exception, limit=0, compact=True)
    files: dict[str, list[str]] = {}
    pending: list[tuple[TracebackException | None, Any]] = [(outermost, exception)]
    while pending:
        summary, link = pending.pop()
        if summary is None or link is None:
            continue
        summary.stack = _format_frames(link.__traceback__, files)
        pending.append((summary.__cause__, link.__cause__))
        pending.append((summary.__context__, link.__context__))
        if summary.exceptions:
            pending += zip(summary.exceptions, link.exceptions, strict=False)
    return "".join(outermost.format())


def format_stack(stack: StackSummary) -> str:
    """Return `"".join(stack.format())`."""
    if type(stack) is StackSummary:  # a subclass may have its own format
        stack = _SummarizedStack(stack)
    return "".join(stack.format())


@lru_cache(_MAX_CACHED_FRAMES)
def _format_line(filename: str, lineno: int | None, name: str, line: str) -> str:
    return "".join(StackSummary([FrameSummary(filename, lineno, name, line=line)]).format())


def _format_frames(entry: TracebackType | None, files: dict[str, list[str]]) -> _FormattedStack:
    """Format a traceback's frames. `files` collects the lines of the files that were checked."""
    frames: list[Any] = []
    while entry is not None:
        code = entry.tb_frame.f_code
        filename = code.co_filename
        lines = files.get(filename)
        if lines is None:
            linecache.lazycache(filename, entry.tb_frame.f_globals)
            linecache.checkcache(filename)
            lines = files[filename] = linecache.getlines(filename)
        key = id(code), entry.tb_lasti, entry.tb_lineno
        frame = _frames.get(key)
        if frame is None or frame.code() is not code or frame.source != lines[frame.line_range]:
            if len(_frames) >= _MAX_CACHED_FRAMES:
                _frames.clear()
            frame = _frames[key] = _format_frame(entry, lines)
        frames.append(frame)
        entry = entry.tb_next
    return _FormattedStack(frames)


def _format_frame(entry: TracebackType, lines: list[str]) -> _Frame:
    stack = extract_tb(entry, limit=1)
    frame = stack[0]
    text = "".join(stack.format())
    code = weakref.ref(entry.tb_frame.f_code)
    line_range = slice(max(0, (frame.lineno or 0) - 1), frame.end_lineno or 0)
    source = lines[line_range]
    return _Frame(frame.filename, frame.lineno, frame.name, text, code, line_range, source)


def _load_theme(_timeout_s: float) -> None:
    """Have `traceback` import its color theme, or wait for the thread that is importing it.

    A child that is forked during that import would hang at its first traceback. Importing the theme
    during setup would make `configure` about 9% slower, so only a process that forks pays for it.
    """
    with suppress(Exception):  # `traceback` tries again
        format_exception(Exception())


pause_during_fork(_load_theme, resume=lambda: None, restart=lambda: None)
