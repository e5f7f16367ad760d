# SPDX-License-Identifier: Apache-2.0
"""Keeps background threads out of a uWSGI process that is going to fork unsafely.

By default, uWSGI loads the application once and forks its workers in C, without holding the GIL or
running Python's fork hooks. If another thread holds the GIL at that moment, the worker waits for it
forever. Python offers no way to guard such a fork, so the server has to be configured differently.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path
from typing import Any, Final

_HOOKS_OPTION: Final = "py-call-uwsgi-fork-hooks"
_HOOKS_VARIABLE: Final = "UWSGI_PY_CALL_UWSGI_FORK_HOOKS"
_FALSE_VALUES: Final = frozenset({b"0", b"false", b"no", b"off"})
_PROGRAMS: Final = frozenset({"pyuwsgi", "uwsgi", "uwsgi-core"})


class UnsafeForkError(RuntimeError):
    """A thread wasn't started, because it could hang the server's workers."""

    def __init__(self, fix: str) -> None:
        super().__init__(
            "uWSGI's workers can hang if heliograph's threads run in the process that forks them; "
            f"{fix}"
        )


def check_uwsgi_forks() -> None:
    """Raise `UnsafeForkError` if uWSGI may fork this process without running Python's hooks."""
    uwsgi: Any = sys.modules.get("uwsgi")
    if hasattr(uwsgi, "masterpid"):
        if _forks_workers(uwsgi) and not _is_enabled(uwsgi.opt.get(_HOOKS_OPTION)):
            raise UnsafeForkError(
                f"start uWSGI with --{_HOOKS_OPTION} (2.0.21 or later), or with --lazy-apps"
            )
    elif _is_uwsgi_starting() and not _is_enabled(os.fsencode(os.getenv(_HOOKS_VARIABLE, "0"))):
        raise UnsafeForkError(f"set {_HOOKS_VARIABLE}=1, which requires uWSGI 2.0.21 or later")


def _forks_workers(uwsgi: Any) -> bool:
    if master := uwsgi.masterpid():
        return bool(master == os.getpid())
    # Without a master, the first process forks the others before it becomes a worker itself.
    return bool(uwsgi.numproc > 1 and uwsgi.worker_id() == 0)


def _is_uwsgi_starting() -> bool:
    """Return whether this is uWSGI, although its module and options aren't available yet.

    `opentelemetry-instrument` runs that early, and therefore in the master even with `--lazy-apps`.
    """
    script = sys.argv[0] if sys.argv else ""
    return Path(script or os.path.realpath("/proc/self/exe")).name in _PROGRAMS


def _is_enabled(value: list[bytes | bool] | bytes | bool | None) -> bool:
    if isinstance(value, list):  # the option is repeated
        value = value[-1]
    if isinstance(value, bytes):
        return value.lower() not in _FALSE_VALUES
    return bool(value)
