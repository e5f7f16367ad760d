# SPDX-License-Identifier: Apache-2.0
"""Reinitialization of locks in a child that was forked without Python's fork hooks."""

from __future__ import annotations

from threading import Event, RLock

import pytest

from heliograph._util.forks import locks


def test_held_lock_is_reset_when_only_one_level_is_registered(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    lock = RLock()
    monkeypatch.setattr(locks, "_locks", {})
    monkeypatch.setattr(locks, "_child_callbacks", [])
    restarted = Event()
    locks.hold_during_fork("metrics", lambda: [lock], restarted.set)
    lock.acquire()

    locks.reinit_after_fork()

    assert restarted.is_set()
    with pytest.raises(RuntimeError, match="un-acquired"):
        lock.release()
