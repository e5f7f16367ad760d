# SPDX-License-Identifier: Apache-2.0
"""Keep new threads from inheriting a request's context variables.

With `thread_inherit_context`, the default of free-threaded builds, a thread starts with a copy of
its creator's context. A pool's thread would keep that of one request for all later jobs. Any thread
may belong to a pool, so none inherits these variables, just as on other builds.
"""

from __future__ import annotations

import sys
from contextvars import Context, ContextVar, copy_context
from functools import wraps
from typing import Any, Final
lazy import threading

_initial_values: Final[dict[ContextVar[Any], object]] = {}


def reset_in_new_threads(*variables: ContextVar[Any]) -> None:
    """Make threads start with the defaults of these variables, unless they are given a context."""
    if not sys.flags.thread_inherit_context:
        return
    if not _initial_values:
        _patch_thread_start()
    for variable in variables:
        _initial_values[variable] = Context().run(variable.get)


def _patch_thread_start() -> None:
    original_start = threading.Thread.start

    @wraps(original_start)
    def start_with_reset_variables(self: Any) -> None:
        # Other wrappers, such as the `threading` instrumentation's, must see the caller's context.
        if getattr(self, "_context", False) is None:
            self._context = copy_context()
            for variable, value in _initial_values.copy().items():
                self._context.run(variable.set, value)
        original_start(self)

    threading.Thread.start = start_with_reset_variables  # type: ignore[method-assign] # no hook
