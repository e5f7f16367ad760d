# SPDX-License-Identifier: Apache-2.0
"""Files that several processes append to. These tests also run on Windows."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from heliograph._util.files.appending import lock, open_to_append


def test_open_file_stays_writable_after_a_rename(tmp_path: Path) -> None:
    path, moved = tmp_path / "lines", tmp_path / "lines.1"
    file = open_to_append(str(path), create=True)
    os.write(file, b"one\n")
    path.replace(moved)
    os.write(file, b"two\n")
    os.close(file)
    assert moved.read_bytes() == b"one\ntwo\n"
    assert not path.exists()


def test_file_is_only_created_on_request(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError):
        open_to_append(str(tmp_path / "lines"), create=False)


def test_lock_is_held_until_the_file_is_closed(tmp_path: Path) -> None:
    one, other = (open_to_append(str(tmp_path / "lines"), create=True) for _ in range(2))
    assert lock(one)
    assert not lock(other)
    os.write(other, b"a line\n")
    os.close(one)
    assert lock(other)
    os.close(other)
