# SPDX-License-Identifier: Apache-2.0
"""Tell from the call stack whether a span or block is being ended by its `with` statement.

From the innermost frame outward, the stack then consists of heliograph's event dispatch, one or
more exit methods (as with `ExitStack` or `@contextmanager`), and the function with the statement.
"""

from __future__ import annotations

import sys
from inspect import CO_ASYNC_GENERATOR, CO_GENERATOR, currentframe
from types import FrameType
from typing import Final

_EXIT_METHODS: Final = frozenset({"__exit__", "__aexit__"})


def is_exiting_with_statement() -> bool:
    """Return whether the caller runs because a `with` statement outside of a generator exits."""
    frame = currentframe()
    while frame is not None and not _is_exit_method(frame):
        if not frame.f_globals.get("__name__", "").startswith("heliograph."):
            return False  # the application emitted the event itself
        frame = frame.f_back
    while frame is not None and is_part_of_exit(frame):
        frame = frame.f_back
    return not (frame is None or _is_generator(frame) or _calls_exit_explicitly(frame))


def is_part_of_exit(frame: FrameType) -> bool:
    """Return whether a frame is an exit method, its helper, or a `@contextmanager` generator."""
    if _is_exit_method(frame):
        return True
    if frame.f_back is None or not _is_exit_method(frame.f_back):
        return False
    if _is_generator(frame):
        return not isinstance(sys.exception(), GeneratorExit)  # rules out `contextlib.closing`
    return _calls_exit_explicitly(frame)


def _is_exit_method(frame: FrameType) -> bool:
    return frame.f_code.co_name in _EXIT_METHODS


def _calls_exit_explicitly(frame: FrameType) -> bool:
    """Return whether a frame's code names an exit method, which a `with` statement doesn't do."""
    return not _EXIT_METHODS.isdisjoint(frame.f_code.co_names)


def _is_generator(frame: FrameType) -> bool:
    return bool(frame.f_code.co_flags & (CO_GENERATOR | CO_ASYNC_GENERATOR))
