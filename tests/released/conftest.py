# SPDX-License-Identifier: Apache-2.0
"""Fixtures that provide the recorded releases."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.released.releases import RELEASES, Release

# The recorded examples include test files, which `test_programs.py` runs in a subprocess.
collect_ignore_glob = ["*/examples/*"]


@pytest.fixture(params=RELEASES, ids=lambda release: release.name)
def release(request: pytest.FixtureRequest) -> Release:
    """Provide each recorded release in turn."""
    return request.param


@pytest.fixture
def release_dir(release: Release, tmp_path: Path) -> Path:
    """Provide a complete copy of a release's record, which tests and programs may modify."""
    return release.copy_to(tmp_path / "release")
