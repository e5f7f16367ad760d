# SPDX-License-Identifier: Apache-2.0
"""Files that need not reach the device, and what they do where a disk refuses."""

from __future__ import annotations

import errno
import math
import os
from pathlib import Path

import pytest

from heliograph.store import segment_files
from heliograph.store.segment_files import DiskFile, PageCacheFile, UnmappedFile

SIZE = 256 * 1024


def test_a_young_file_moves_before_its_pages_are_old(tmp_path: Path) -> None:
    removed: list[PageCacheFile] = []
    young = PageCacheFile([tmp_path / name for name in "abc"], SIZE, removed)
    young.write(0, b"first" + bytes(100_000))
    young.renew(young.size(), 0)
    assert young.path == tmp_path / "a"

    for name, others in (("b", "ac"), ("c", "ab"), ("a", "bc")):
        young.renew(young.size(), math.inf)
        young.write(5, name.encode())
        assert young.path == tmp_path / name
        assert (tmp_path / name).read_bytes().rstrip(b"\0") == b"first" + name.encode()
        assert {(tmp_path / each).read_bytes() for each in others} == {bytes(SIZE)}
        assert young.read(0, 10**9) == b"first" + name.encode() + bytes(99_999)

    young.remove()
    assert removed == [young]
    assert {each.read_bytes() for each in tmp_path.iterdir()} == {bytes(SIZE)}
    young.delete()
    assert list(tmp_path.iterdir()) == []


def test_a_young_file_takes_what_fits(tmp_path: Path) -> None:
    young = PageCacheFile([tmp_path / name for name in "abc"], SIZE)
    young.write(0, bytes(SIZE))
    with pytest.raises(OSError, match="No space left"):
        young.write(SIZE, b"more")
    young.remove()
    assert list(tmp_path.iterdir()) == []


def test_a_young_file_that_cannot_move_stays(tmp_path: Path) -> None:
    young = PageCacheFile([tmp_path / name for name in "abc"], SIZE)
    young.write(0, b"content")
    (tmp_path / "b").unlink()
    young.renew(young.size(), math.inf)
    assert young.read(0, 100) == b"content"
    assert young.path == tmp_path / "a"


def test_a_file_frees_the_room_that_it_did_not_need(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    taken = []
    for name in ("large", "small"):
        file = DiskFile(tmp_path / name, new=True, max_size=SIZE)
        file.write(0, b"content")
        taken.append(512 * (tmp_path / name).stat().st_blocks)
        file.trim()
        file.release()
        assert (tmp_path / name).read_bytes() == b"content"
        assert 512 * (tmp_path / name).stat().st_blocks <= os.statvfs(tmp_path).f_bsize
        monkeypatch.setattr(segment_files, "_fallocate", None)  # as on other systems
    assert taken[0] >= SIZE > taken[1]


def test_failed_writes_to_a_full_disk_are_skipped() -> None:
    full = UnmappedFile(Path("/dev/full"))
    full[0] = 1
    full[1:3] = b"ab"
    full.close()


def test_a_file_of_another_user_can_be_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Only a file's owner may read it without a trace."""
    (tmp_path / "a").write_bytes(b"content")
    real = os.open

    def open_(path: Path, flags: int, mode: int = 0o777) -> int:
        if flags & os.O_NOATIME:
            raise PermissionError(errno.EPERM, "Operation not permitted")
        return real(path, flags, mode)

    monkeypatch.setattr(os, "open", open_)
    file = DiskFile(tmp_path / "a", writable=False)
    assert file.read(0, 100) == b"content"
    file.release()


def test_a_young_file_needs_nothing_that_macos_lacks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr(os, "posix_fallocate")
    young = PageCacheFile([tmp_path / name for name in "abc"], SIZE)
    assert {each.read_bytes() for each in tmp_path.iterdir()} == {bytes(SIZE)}
    young.write(0, b"first")
    assert young.read(0, 5) == b"first"
    young.delete()
