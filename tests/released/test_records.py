# SPDX-License-Identifier: Apache-2.0
"""Every release has a complete record of the data that it stored."""

from __future__ import annotations

import re

import pytest

from tests.released.releases import RECORDS_DIR, RELEASES, ROOT, Release

# The commits whose stored data must open, including those without a version of their own,
# and the stored data that each record must contain. Never remove an entry.
REQUIRED_DATA = {
    "d3764c0": [
        "written/membership-a.state",
        "written/dump-by-schema.json",
        "written/events.jsonl",
        "written/device.yaml",
        "samples/catalogs.tar.gz",
        "examples/handlers/handlers.yaml",
        "examples/gateway/gateway.yaml",
    ],
    "cdc7698e": [
        "samples/disk-buffer.tar.gz",
        "samples/gateway-buffer.tar.gz",
        "samples/multiprocess-metrics.tar.gz",
    ],
    "149e6237": ["samples/gateway-state.tar.gz"],
    "86144a73": [
        "samples/standalone-module.tar.gz",
        "samples/imported-devices.tar.gz",
        "samples/page-database.tar.gz",
    ],
    "c2ee8011": [
        "samples/standalone-module.tar.gz",
        "samples/imported-devices.tar.gz",
        "samples/page-database.tar.gz",
    ],
    "69167834": [
        "samples/disk-buffer.tar.gz",
        "samples/gateway-buffer.tar.gz",
        "samples/gateway-state.tar.gz",
        "samples/multiprocess-metrics.tar.gz",
        "samples/page-database.tar.gz",
        "samples/standalone-module.tar.gz",
    ],
    "2e76dcf0": [
        "samples/disk-buffer.tar.gz",
        "samples/gateway-buffer.tar.gz",
        "samples/gateway-state.tar.gz",
        "samples/multiprocess-metrics.tar.gz",
        "samples/page-database.tar.gz",
        "samples/standalone-module.tar.gz",
    ],
    "f06cc5a1": [
        "samples/disk-buffer.tar.gz",
        "samples/gateway-buffer.tar.gz",
        "samples/gateway-state.tar.gz",
        "samples/multiprocess-metrics.tar.gz",
        "samples/page-database.tar.gz",
        "samples/pickled-handles.tar.gz",
        "samples/standalone-module.tar.gz",
        "examples/shop/events.py",
    ],
    "75eb5ee9": [
        "samples/disk-buffer.tar.gz",
        "samples/gateway-buffer.tar.gz",
        "samples/gateway-state.tar.gz",
        "samples/multiprocess-metrics.tar.gz",
        "samples/page-database.tar.gz",
        "samples/pickled-handles.tar.gz",
        "samples/standalone-module.tar.gz",
        "examples/shop/events.py",
    ],
    "d441aa8c": [
        "samples/disk-buffer.tar.gz",
        "samples/gateway-buffer.tar.gz",
        "samples/gateway-state.tar.gz",
        "samples/multiprocess-metrics.tar.gz",
        "samples/page-database.tar.gz",
        "samples/pickled-handles.tar.gz",
        "samples/standalone-module.tar.gz",
        "examples/shop/events.py",
    ],
    "d8842161": [
        "samples/disk-buffer.tar.gz",
        "samples/gateway-buffer.tar.gz",
        "samples/gateway-state.tar.gz",
        "samples/multiprocess-metrics.tar.gz",
        "samples/page-database.tar.gz",
        "samples/standalone-module.tar.gz",
    ],
    "81fb304c": [
        "samples/disk-buffer.tar.gz",
        "samples/gateway-buffer.tar.gz",
        "samples/gateway-state.tar.gz",
        "samples/imported-devices.tar.gz",
        "samples/multiprocess-metrics.tar.gz",
        "samples/page-database.tar.gz",
        "samples/standalone-module.tar.gz",
    ],
    "806dc1a6": [
        "samples/disk-buffer.tar.gz",
        "samples/gateway-buffer.tar.gz",
        "samples/gateway-state.tar.gz",
        "samples/multiprocess-metrics.tar.gz",
        "samples/page-database.tar.gz",
    ],
    "5f492606": [
        "samples/disk-buffer.tar.gz",
        "samples/gateway-buffer.tar.gz",
        "samples/gateway-state.tar.gz",
        "samples/multiprocess-metrics.tar.gz",
        "samples/page-database.tar.gz",
    ],
    "7aa85003": [
        "samples/disk-buffer.tar.gz",
        "samples/gateway-buffer.tar.gz",
        "samples/gateway-state.tar.gz",
        "samples/imported-devices.tar.gz",
        "samples/multiprocess-metrics.tar.gz",
        "samples/page-database.tar.gz",
        "samples/pickled-handles.tar.gz",
        "samples/standalone-module.tar.gz",
        "examples/shop/events.py",
    ],
}


@pytest.mark.parametrize("commit", REQUIRED_DATA)
def test_supported_commit_has_a_record(commit: str) -> None:
    records = [release for release in RELEASES if release.commit.startswith(commit)]

    assert len(records) == 1, f"run: python -m tests.released.releases NAME {commit}"
    required = REQUIRED_DATA[commit]
    assert [path for path in required if not (records[0].directory / path).is_file()] == []


def test_version_in_the_changelog_has_a_record() -> None:
    changelog = (ROOT / "CHANGELOG.md").read_text("utf-8")
    versions = set(re.findall(r"^## \[(\d[\d.]*)\]", changelog, re.MULTILINE))

    assert versions == {release.name for release in RELEASES if "." in release.name}


def test_shared_files_exist_only_in_their_owner(release: Release) -> None:
    for owner, paths in release.read_json("manifest.json")["shared"].items():
        for path in paths:
            assert (RECORDS_DIR / owner / path).is_file()
            assert not (release.directory / path).exists()
