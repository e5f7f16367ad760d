# SPDX-License-Identifier: Apache-2.0
"""Encoding detection, size and depth limits, and atomic writes."""

from __future__ import annotations

import errno
import os
import resource
import signal
import stat
import sys
from pathlib import Path

import pytest

from heliograph._util.files.reading_and_writing import (
    MAX_BYTES,
    MAX_DEPTH,
    decoded,
    parse_json,
    parse_toml,
    read_bytes,
    write_bytes,
)
from tests.support.threads import run_concurrently

SERVICE_ID = 1234
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a file away")


@pytest.mark.parametrize(
    "raw",
    [
        "a = 'ü'".encode(),
        "a = 'ü'".encode("utf-8-sig"),
        "\ufeffa = 'ü'".encode("utf-16-le"),
        "\ufeffa = 'ü'".encode("utf-16-be"),
        "a = 'ü'".encode("utf-16-le"),
        "a = 'ü'".encode("utf-16-be"),
    ],
    ids=["plain", "BOM", "powershell", "big-endian", "no BOM", "no BOM, big-endian"],
)
def test_utf8_and_utf16_give_the_same_text(raw: bytes) -> None:
    assert decoded(raw) == "a = 'ü'"
    assert parse_toml(raw) == {"a": "ü"}


def test_legacy_code_page_is_rejected() -> None:
    with pytest.raises(UnicodeDecodeError, match="save the file as UTF-8") as caught:
        decoded(b"\xef\xbb\xbfM\xfcll")
    assert (caught.value.object, caught.value.start) == (b"M\xfcll", 1)


def test_read_rejects_oversized_files_and_invalid_paths(tmp_path: Path) -> None:
    path = tmp_path / "large"
    path.write_bytes(b"x" * MAX_BYTES)
    assert len(read_bytes(path)) == MAX_BYTES
    with pytest.raises(ValueError, match="larger than the 1 MiB limit"):
        read_bytes(path, 1024**2)
    with pytest.raises(OSError, match="null byte"):
        read_bytes("a\0b")


@pytest.mark.parametrize("levels", [MAX_DEPTH + 1, 200_000])
def test_deep_nesting_is_rejected(levels: int) -> None:
    nested = "[" * levels + "]" * levels
    with pytest.raises(ValueError, match="nested deeper than 64 levels; flatten it"):
        parse_json(nested)
    with pytest.raises(ValueError, match="nested deeper than 64 levels; flatten it"):
        parse_toml(f"a = {nested}".encode())


def test_data_at_max_depth_is_read() -> None:
    inner = parse_json(b'{"a":' * 32 + b"[" * 32 + b"1" + b"]" * 32 + b"}" * 32)
    for _ in range(32):
        inner = inner["a"]
    for _ in range(32):
        inner = inner[0]
    assert inner == 1


def test_duplicate_json_key_is_rejected() -> None:
    assert parse_json('{"a": {"b": 1}, "b": 2}') == {"a": {"b": 1}, "b": 2}
    with pytest.raises(ValueError, match="key 'b' is repeated in an object"):
        parse_json('{"a": 1, "b": 1, "c": 1, "b": 2}')


def test_write_follows_a_symlink(tmp_path: Path) -> None:
    (tmp_path / "disk").mkdir()
    real, link = tmp_path / "disk" / "state", tmp_path / "state"
    link.symlink_to(real)

    write_bytes(link, b"old")
    write_bytes(link, b"new")

    assert link.is_symlink()
    assert real.read_bytes() == b"new"
    assert [child.name for child in real.parent.iterdir()] == ["state"]


def test_full_disk_leaves_the_old_file_intact(tmp_path: Path) -> None:
    path = tmp_path / "site.json"
    write_bytes(path, b"old")
    path.chmod(0o640)
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    previous_handler = signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
    resource.setrlimit(resource.RLIMIT_FSIZE, (2, limits[1]))
    try:
        with pytest.raises(OSError, match=r"File too large: '.*site\.json'"):
            write_bytes(path, b"new")
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
        signal.signal(signal.SIGXFSZ, previous_handler)

    assert path.read_bytes() == b"old"
    write_bytes(path, b"new")
    assert (path.read_bytes(), stat.S_IMODE(path.stat().st_mode)) == (b"new", 0o640)
    assert [child.name for child in tmp_path.iterdir()] == ["site.json"]


def test_pipe_descriptor_is_written(tmp_path: Path) -> None:
    reader, writer = os.pipe()
    try:
        write_bytes(f"/dev/fd/{writer}", b"dump")
        assert os.read(reader, 10) == b"dump"
    finally:
        os.close(reader)
        os.close(writer)


def test_bind_mounted_file_is_overwritten_in_place(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def raise_busy(_new: Path, target: Path) -> None:
        raise OSError(errno.EBUSY, "Device or resource busy", str(target))

    path = tmp_path / "site.json"
    path.write_bytes(b"old")
    monkeypatch.setattr(Path, "replace", raise_busy)  # a real mount would need root

    write_bytes(path, b"new")

    assert path.read_bytes() == b"new"
    with pytest.raises(OSError, match="busy"):
        write_bytes(tmp_path / "another", b"new")


def test_failed_write_leaves_no_temporary_file(tmp_path: Path) -> None:
    (tmp_path / "state").mkdir()

    with pytest.raises(IsADirectoryError):
        write_bytes(tmp_path / "state", b"new")
    with pytest.raises(FileNotFoundError):
        write_bytes(tmp_path / "nowhere" / "state", b"new")

    assert [child.name for child in tmp_path.iterdir()] == ["state"]


def test_write_leaves_similarly_named_files_alone(tmp_path: Path) -> None:
    draft = tmp_path / "gateway.yaml.new"
    draft.write_bytes(b"draft")

    write_bytes(tmp_path / "gateway.yaml", b"new")

    assert draft.read_bytes() == b"draft"


def test_concurrent_writes_all_succeed(tmp_path: Path) -> None:
    path = tmp_path / "site.json"

    def write_repeatedly() -> None:
        for _ in range(10):
            write_bytes(path, b"new")
            assert path.read_bytes() == b"new"

    run_concurrently(write_repeatedly, write_repeatedly)

    assert list(tmp_path.iterdir()) == [path]


def test_file_with_the_longest_possible_name_is_written(tmp_path: Path) -> None:
    path = tmp_path / ("x" * 255)

    write_bytes(path, b"new")

    assert path.read_bytes() == b"new"


@pytest.fixture
def service_file(tmp_path: Path) -> Path:
    """A file that belongs to another user and group."""
    path = tmp_path / "gateway.yaml"
    path.write_bytes(b"old")
    os.chown(path, SERVICE_ID, SERVICE_ID)
    return path


def deny_chown(*_: object) -> None:
    raise PermissionError(errno.EPERM, "Operation not permitted")


@needs_root
@pytest.mark.parametrize("may_chown", [True, False])
def test_write_preserves_owner_and_group(
    service_file: Path, monkeypatch: pytest.MonkeyPatch, may_chown: bool
) -> None:
    if not may_chown:
        monkeypatch.setattr(os, "fchown", deny_chown)

    write_bytes(service_file, b"new")

    status = service_file.stat()
    assert (status.st_uid, status.st_gid) == (SERVICE_ID, SERVICE_ID)
    assert service_file.read_bytes() == b"new"


@needs_root
def test_unwritable_file_of_another_user_is_replaced(
    service_file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "fchown", deny_chown)
    monkeypatch.setattr(os, "access", lambda *_: False)

    write_bytes(service_file, b"new")

    assert service_file.read_bytes() == b"new"
    assert service_file.stat().st_uid == os.geteuid()


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_redirected_descriptor_is_appended_to(tmp_path: Path) -> None:
    log = tmp_path / "job.log"
    with log.open("ab", buffering=0) as output:
        output.write(b"before ")
        write_bytes(f"/dev/fd/{output.fileno()}", b"dump")
        output.write(b" after")

    assert log.read_bytes() == b"before dump after"


def test_named_pipe_is_written_and_not_replaced(tmp_path: Path) -> None:
    fifo = tmp_path / "fifo"
    os.mkfifo(fifo)
    with os.fdopen(os.open(fifo, os.O_RDONLY | os.O_NONBLOCK), "rb") as reader:
        write_bytes(fifo, b"dump")
        assert reader.read() == b"dump"
