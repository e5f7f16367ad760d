# SPDX-License-Identifier: Apache-2.0
"""Released modules stay importable under their former names."""

from __future__ import annotations

import sys
from importlib import import_module

import pytest

from heliograph._util.module_aliases import MODULE_ALIASES
from heliograph.erlang.decode import decode
from heliograph.partisan import protocol, wire
from tests.support.processes import run_process


@pytest.mark.thorough
@pytest.mark.parametrize("package", MODULE_ALIASES)
def test_former_modules_can_be_imported_before_their_package(package: str) -> None:
    # In reverse order, a nested module precedes its parent.
    names = [f"{package}.{name}" for name in sorted(MODULE_ALIASES[package], reverse=True)]

    result = run_process(sys.executable, "-c", f"import {', '.join(names)}")

    assert result.returncode == 0, result.stderr


def test_former_name_refers_to_the_current_module() -> None:
    assert import_module("heliograph.partisan.protocol.partners") is protocol.peers
    assert protocol.partners is protocol.peers


def test_former_module_does_not_hide_an_exported_function() -> None:
    assert import_module("heliograph.partisan.wire.decode").decode is decode
    assert wire.decode is decode
