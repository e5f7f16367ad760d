# SPDX-License-Identifier: Apache-2.0
"""Format where an exception was raised, for a stack trace that must not contain its message."""

from __future__ import annotations

from traceback import StackSummary
from typing import Final

from heliograph._core.spans import stacktrace
from heliograph._util.class_names import qualified_name

_MAX_FRAMES: Final = 80
_MAX_CAUSES: Final = 8
_MAX_FRAMES_OF_CAUSE: Final = 16
_MAX_VISITED_CAUSES: Final = 64


def format_locations(stack: StackSummary, max_frames: int = _MAX_FRAMES) -> str:
    """Format a stack's innermost frames without their source lines, which can contain secrets."""
    return "".join(
        f'  File "{frame.filename}", line {frame.lineno}, in {frame.name}\n'
        for frame in stack[-max_frames:]
    )


def format_causes(exception: BaseException | None) -> str:
    """Format the classes and locations of an exception's causes and members, innermost last.

    An exception that was merely being handled is omitted, because it may be unrelated.
    """
    links = [] if exception is None else [exception]
    for link in links:  # the list grows
        members = link.exceptions if isinstance(link, BaseExceptionGroup) else ()
        for cause in link.__cause__, *members[:_MAX_CAUSES]:
            has_room = len(links) < _MAX_VISITED_CAUSES
            if has_room and cause is not None and id(cause) not in map(id, links):
                links.append(cause)
    return "".join(
        f"Caused by {qualified_name(type(cause))}\n"
        + format_locations(stacktrace(cause), _MAX_FRAMES_OF_CAUSE)
        for cause in links[1:][-_MAX_CAUSES:]
    )
