# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

from heliograph._util.files import filesystems as _mounts
from heliograph._util.files.filesystems import filesystem, overwrites_in_place


def test_the_nearest_mount_says_which_file_system_it_is(tmp_path, monkeypatch):
    mounts = tmp_path / "mountinfo"
    mounts.write_text(
        "21 1 8:1 / / rw shared:1 - ext4 /dev/a rw\n"
        f"22 21 0:9 / {tmp_path}/my\\040disk rw - btrfs /dev/b rw\n"
        f"23 22 0:9 / {tmp_path}/my\\040disk/memory rw - tmpfs tmpfs rw\n"
    )
    monkeypatch.setattr(_mounts, "MOUNTS", mounts)

    disk = tmp_path / "my disk"
    found = [filesystem(each) for each in (tmp_path, disk / "new", disk / "memory" / "a")]
    assert found == ["ext4", "btrfs", "tmpfs"]
    assert [overwrites_in_place(each) for each in (tmp_path, disk, disk / "memory")] == [
        True,
        False,
        True,
    ]


def test_a_system_that_says_nothing_is_taken_for_a_usual_one(tmp_path, monkeypatch):
    monkeypatch.setattr(_mounts, "MOUNTS", tmp_path / "none")
    assert filesystem(tmp_path) == ""
    assert overwrites_in_place(tmp_path)
