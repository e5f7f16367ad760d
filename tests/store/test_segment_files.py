# SPDX-License-Identifier: Apache-2.0
"""The storage backends of segments, including their behavior on a failing disk."""

from __future__ import annotations

import errno
import math
import os
from pathlib import Path

import pytest

from heliograph.store import _segment_files as segment_files
from heliograph.store._segment_files import DiskFile, PageCacheFile, UnmappedFile

SIZE = 256 * 1024


def test_page_cache_file_rotates_before_writeback(tmp_path: Path) -> None:
    removed: list[PageCacheFile] = []
    file = PageCacheFile([tmp_path / name for name in "abc"], SIZE, removed)
    file.write(0, b"first" + bytes(100_000))
    file.renew(file.size(), 0)
    assert file.path == tmp_path / "a"

    for name, others in (("b", "ac"), ("c", "ab"), ("a", "bc")):
        file.renew(file.size(), math.inf)
        file.write(5, name.encode())
        assert file.path == tmp_path / name
        assert (tmp_path / name).read_bytes().rstrip(b"\0") == b"first" + name.encode()
        assert {(tmp_path / path).read_bytes() for path in others} == {bytes(SIZE)}
        assert file.read(0, 10**9) == b"first" + name.encode() + bytes(99_999)

    file.remove()
    assert removed == [file]
    assert {path.read_bytes() for path in tmp_path.iterdir()} == {bytes(SIZE)}
    file.delete()
    assert list(tmp_path.iterdir()) == []


def test_page_cache_file_rejects_writes_beyond_its_capacity(tmp_path: Path) -> None:
    file = PageCacheFile([tmp_path / name for name in "abc"], SIZE)
    file.write(0, bytes(SIZE))
    with pytest.raises(OSError, match="No space left"):
        file.write(SIZE, b"more")
    file.remove()
    assert list(tmp_path.iterdir()) == []


def test_page_cache_file_keeps_its_content_if_rotation_fails(tmp_path: Path) -> None:
    file = PageCacheFile([tmp_path / name for name in "abc"], SIZE)
    file.write(0, b"content")
    (tmp_path / "b").unlink()
    file.renew(file.size(), math.inf)
    assert file.read(0, 100) == b"content"
    assert file.path == tmp_path / "a"


def test_trim_frees_unused_preallocated_space(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    allocated = []
    for name in ("large", "small"):
        file = DiskFile(tmp_path / name, new=True, max_size=SIZE)
        file.write(0, b"content")
        allocated.append(512 * (tmp_path / name).stat().st_blocks)
        file.trim()
        file.release()
        assert (tmp_path / name).read_bytes() == b"content"
        assert 512 * (tmp_path / name).stat().st_blocks <= os.statvfs(tmp_path).f_bsize
        monkeypatch.setattr(segment_files, "_fallocate", None)  # as on other systems
    assert allocated[0] >= SIZE > allocated[1]


def test_failed_writes_to_a_full_disk_are_skipped() -> None:
    full = UnmappedFile(Path("/dev/full"))
    full[0] = 1
    full[1:3] = b"ab"
    full.close()


def test_file_of_another_user_is_readable(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Only a file's owner may open it with `O_NOATIME`."""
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


def test_page_cache_file_works_without_posix_fallocate(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr(os, "posix_fallocate")
    file = PageCacheFile([tmp_path / name for name in "abc"], SIZE)
    assert {path.read_bytes() for path in tmp_path.iterdir()} == {bytes(SIZE)}
    file.write(0, b"first")
    assert file.read(0, 5) == b"first"
    file.delete()
