# SPDX-License-Identifier: Apache-2.0
"""Support for the rare imports that setup can't foresee, and that a background thread may run.

Examples are requests, for a proxy that the application configures later, and the catalog loader,
for a library that is imported later.
"""

from __future__ import annotations

import logging  # noqa: F401 - registers its fork hook
from functools import cache
from importlib.util import find_spec
from threading import RLock
from typing import Any, Final

from heliograph._util.forks.locks import acquire_before_other_hooks, hold_during_fork
from heliograph._util.import_errors import Extra


class _ImportLock:
    """A reentrant lock in a slot, where eventlet's `monkey_patch` doesn't look for locks.

    Its replacement can't wake another native thread, so the senders' first exports would hang.
    """

    __slots__ = ("_lock",)

    def __init__(self) -> None:
        self._lock = RLock()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._lock, name)

    def __enter__(self) -> None:
        self._lock.acquire()

    def __exit__(self, *_: object) -> None:
        self._lock.release()


import_lock: Final = _ImportLock()
"""Held around a lazy import, so that a fork waits for it.

Otherwise, the child would inherit the module's lock in the locked state, and could never import it.
"""
hold_during_fork("imports", lambda: [import_lock])
# The fork hook of `logging` acquires a lock that `getLogger` needs. If that hook ran first, an
# import that creates a logger could not finish while the fork waits for it.
acquire_before_other_hooks()


def is_importing() -> bool:
    """Return whether another thread is in a lazy import."""
    if not import_lock.acquire(blocking=False):
        return True
    import_lock.release()
    return False


@cache  # a forked child may be unable to read the installation
def require_installed(*modules: str) -> None:
    """Check that modules of the `otel` extra are installed, without importing them.

    Raises:
        ModuleNotFoundError: One of the modules is missing.
    """
    with Extra("otel", "heliograph.otel"):
        for module in modules:
            if find_spec(module) is None:
                raise ModuleNotFoundError(name=module)
