# SPDX-License-Identifier: Apache-2.0
"""Detects the application's signal handlers, which may use a `Device` at any point of a request."""

from __future__ import annotations

import signal
import threading
from typing import Any, Final

_NAMES: Final = ("SIGALRM", "SIGHUP", "SIGINT", "SIGQUIT", "SIGTERM", "SIGUSR1", "SIGUSR2")
_SIGNALS: Final = [getattr(signal, name) for name in _NAMES if hasattr(signal, name)]

# The public function converts its result to an enum, which is too slow for every request.
_signal_module: Final[Any] = signal
_get_handler: Final = _signal_module._signal.getsignal


def may_run_signal_handler() -> bool:
    """Return whether one of the application's signal handlers may interrupt this thread."""
    for handler in filter(callable, map(_get_handler, _SIGNALS)):
        if handler is signal.default_int_handler:
            continue
        if not str(getattr(handler, "__module__", "")).startswith("heliograph."):
            return threading.current_thread() is threading.main_thread()
    return False
