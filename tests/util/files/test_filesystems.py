# SPDX-License-Identifier: Apache-2.0
"""Detection of the file system type."""

from __future__ import annotations

from heliograph._util.files import filesystems
from heliograph._util.files.filesystems import filesystem, overwrites_in_place


def test_nearest_mount_determines_the_type(tmp_path, monkeypatch):
    mounts = tmp_path / "mountinfo"
    mounts.write_text(
        "21 1 8:1 / / rw shared:1 - ext4 /dev/a rw\n"
        f"22 21 0:9 / {tmp_path}/my\\040disk rw - btrfs /dev/b rw\n"
        f"23 22 0:9 / {tmp_path}/my\\040disk/memory rw - tmpfs tmpfs rw\n"
    )
    monkeypatch.setattr(filesystems, "MOUNTS", mounts)

    disk = tmp_path / "my disk"
    types = [filesystem(path) for path in (tmp_path, disk / "new", disk / "memory" / "a")]
    assert types == ["ext4", "btrfs", "tmpfs"]
    assert [overwrites_in_place(path) for path in (tmp_path, disk, disk / "memory")] == [
        True,
        False,
        True,
    ]


def test_unknown_type_is_assumed_to_overwrite_in_place(tmp_path, monkeypatch):
    monkeypatch.setattr(filesystems, "MOUNTS", tmp_path / "none")
    assert filesystem(tmp_path) == ""
    assert overwrites_in_place(tmp_path)
