# SPDX-License-Identifier: Apache-2.0
"""Callbacks that run after the application's `atexit` handlers."""

from __future__ import annotations

import pytest

from heliograph._util import at_exit
from tests.support.processes import run_python


def test_exit_hook_calls_all_callbacks(monkeypatch: pytest.MonkeyPatch) -> None:
    called: list[int] = []
    monkeypatch.setattr(
        at_exit, "final_callbacks", [lambda: called.append(1), lambda: called.append(2)]
    )

    at_exit._run_callbacks()

    assert called == [1, 2]


@pytest.mark.medium
def test_callbacks_run_after_other_atexit_handlers() -> None:
    program = """
import atexit
import heliograph._util.at_exit
atexit.register(print, "the library's")
heliograph._util.at_exit.final_callbacks.append(lambda: print("ours"))
"""
    output = run_python("-c", program)
    assert output.splitlines() == ["the library's", "ours"]
