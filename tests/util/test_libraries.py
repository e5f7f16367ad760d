# SPDX-License-Identifier: Apache-2.0
"""Recognition of other libraries' exceptions."""

from __future__ import annotations

import sys
from types import SimpleNamespace

import pytest

from heliograph._util.libraries import find_loaded, is_successful_exit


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
