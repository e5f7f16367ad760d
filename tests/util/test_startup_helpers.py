# SPDX-License-Identifier: Apache-2.0
"""The helpers that keep startup fast behave like the standard library calls that they replace."""

from __future__ import annotations

import gc
import re
import sys
import zipfile
from importlib.machinery import PathFinder
from typing import TYPE_CHECKING

import pytest

from heliograph._util.entry_points import entry_points
from heliograph._util.garbage_collection import gc_paused
from heliograph._util.lazy_patterns import lazy_pattern

if TYPE_CHECKING:
    from pathlib import Path

ENTRY_POINTS = "[shop.plugins]\ncard = shop:card\ncash = shop:cash\n"


def plugin_names(search_path: list[Path], group: str, name: str | None = None) -> list[str]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sys, "path", [str(entry) for entry in search_path])
        patch.setattr(sys, "meta_path", [PathFinder])
        return [point.name for point in entry_points(group=group, name=name)]


@pytest.mark.parametrize("directory", ["shop-1.0.dist-info", "shop.egg-info"])
def test_entry_points_are_selected_by_group_and_name(tmp_path: Path, directory: str) -> None:
    (tmp_path / "shop.py").touch()
    (tmp_path / "plain-1.0.dist-info").mkdir()
    (tmp_path / directory).mkdir()
    (tmp_path / directory / "METADATA").write_text("Name: shop\n", "utf-8")
    (tmp_path / directory / "entry_points.txt").write_text(ENTRY_POINTS, "utf-8")
    search_path = [tmp_path / "missing", tmp_path]

    assert plugin_names(search_path, "shop.plugins") == ["card", "cash"]
    assert plugin_names(search_path, "shop.plugins", "cash") == ["cash"]
    assert plugin_names(search_path, "depot.plugins") == []


def test_entry_points_are_found_in_a_zip_file(tmp_path: Path) -> None:
    with zipfile.ZipFile(tmp_path / "shop.zip", "w") as archive:
        archive.writestr("shop-1.0.dist-info/METADATA", "Name: shop\n")
        archive.writestr("shop-1.0.dist-info/entry_points.txt", ENTRY_POINTS)

    assert plugin_names([tmp_path / "shop.zip"], "shop.plugins") == ["card", "cash"]


@pytest.mark.parametrize("enabled", [False, True])
def test_garbage_collection_resumes_after_an_error(enabled: bool) -> None:
    with pytest.raises(KeyError), gc_paused(enabled=enabled):  # noqa: PT012 - checks the block
        assert gc.isenabled() is not enabled
        raise KeyError

    assert gc.isenabled()


@pytest.mark.parametrize("freeze_count", [0, 1])
def test_objects_are_promoted_unless_some_are_frozen(
    monkeypatch: pytest.MonkeyPatch, freeze_count: int
) -> None:
    calls: list[str] = []
    monkeypatch.setattr(gc, "get_freeze_count", lambda: freeze_count)
    monkeypatch.setattr(gc, "freeze", lambda: calls.append("freeze"))
    monkeypatch.setattr(gc, "unfreeze", lambda: calls.append("unfreeze"))

    with gc_paused(enabled=True):
        pass

    assert calls == ([] if freeze_count else ["freeze", "unfreeze"])


def test_lazy_pattern_is_compiled_on_first_use() -> None:
    invalid = lazy_pattern("(")

    assert lazy_pattern("a+", re.IGNORECASE).sub("-", "bAab") == "b-b"
    with pytest.raises(re.error):
        invalid.match("")
