# SPDX-License-Identifier: Apache-2.0
"""The ways in which a process can know a catalog without being told to export it."""

from __future__ import annotations

import sys
from pathlib import Path
from types import ModuleType
from typing import Final

import pytest

from heliograph._core import declared_catalogs
from heliograph._tools.generators import python, standalone
from heliograph.catalog import load, load_text

SOURCES: Final = [
    "loaded",
    "typed module",
    pytest.param("standalone module", marks=pytest.mark.medium),
    pytest.param("standalone module imported before heliograph", marks=pytest.mark.medium),
]


def make_known(source: str, text: str) -> None:
    """Make the catalog `text` known in one of the `SOURCES`, without emitting any of its events.

    This may write a file to the working directory. Afterward, clear `declared_catalogs.declared`.
    """
    if source == "loaded":
        Path("known.yaml").write_text(text)
        load("known.yaml")
        return
    generator = python if source == "typed module" else standalone
    code = generator.render(load_text(text))
    module = sys.modules["known_events"] = ModuleType("known_events")
    try:
        if source.endswith("before heliograph"):
            with pytest.MonkeyPatch.context() as before_import:
                before_import.delitem(sys.modules, "heliograph")
                exec(code, vars(module))
            declared_catalogs.register_imported()  # as importing heliograph does
        else:
            exec(code, vars(module))
    finally:
        del sys.modules["known_events"]
