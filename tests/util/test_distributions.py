# SPDX-License-Identifier: Apache-2.0
"""A distribution without readable metadata counts as not installed."""

from __future__ import annotations

from importlib.metadata import PathDistribution
from pathlib import Path

import pytest

from heliograph._util.distributions import distribution_name, installed_version, normalize_name


@pytest.mark.parametrize("content", [None, b"Name: \xff"], ids=["missing", "not UTF-8"])
def test_distribution_with_unreadable_metadata_is_skipped(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, content: bytes | None
) -> None:
    leftover = tmp_path / "first" / "till-1.0.dist-info"
    valid = tmp_path / "second" / "till-2.0.dist-info"
    leftover.mkdir(parents=True)
    valid.mkdir(parents=True)
    if content is not None:
        (leftover / "METADATA").write_bytes(content)
    (valid / "METADATA").write_text("Name: till\nVersion: 2.0\n", "utf-8")

    monkeypatch.syspath_prepend(leftover.parent)
    assert distribution_name(PathDistribution(leftover)) is None
    assert installed_version("till") is None

    monkeypatch.syspath_prepend(valid.parent)
    monkeypatch.syspath_prepend(leftover.parent)
    assert distribution_name(PathDistribution(valid)) == "till"
    assert installed_version("till") == "2.0"


def test_entry_point_without_a_distribution_has_no_name() -> None:
    assert distribution_name(None) is None


def test_name_is_normalized_without_the_rest_of_its_requirement() -> None:
    assert normalize_name("Till_Work.core[fast]>=1; extra == 'a'") == "till-work-core"
