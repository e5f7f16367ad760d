# SPDX-License-Identifier: Apache-2.0
"""Recognition of other libraries' exceptions and threads."""

from __future__ import annotations

import sys
from types import SimpleNamespace

import pytest

from heliograph._util.libraries import find_loaded, in_anyio_worker_thread, is_successful_exit


class TyperExit(RuntimeError):
    """Like `typer.Exit` in the versions in which it doesn't derive from click's `Exit`."""

    def __init__(self, code: int) -> None:
        self.exit_code = code


def test_typer_exit_is_successful_only_with_status_0(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "typer", SimpleNamespace(Exit=TyperExit))

    assert is_successful_exit(TyperExit(0))
    assert not is_successful_exit(TyperExit(1))


def test_name_in_a_module_that_is_not_loaded_is_not_found() -> None:
    assert find_loaded("not_loaded.errors.Timeout") is None


def test_thread_is_not_an_anyio_worker_unless_anyio_is_imported(monkeypatch):
    monkeypatch.delitem(sys.modules, "anyio", raising=False)

    assert not in_anyio_worker_thread()
