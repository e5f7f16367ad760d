# SPDX-License-Identifier: Apache-2.0
"""Folders that workers can't share are refused with a message that says what to do."""

from __future__ import annotations

import json
import os
from pathlib import Path

import pytest

from heliograph._util.files import filesystems as _mounts
from heliograph.metrics.shared import directory as module
from heliograph.metrics.shared.directory import (
    DirectoryError,
    _describe_wrong_owner,
    open_directory,
)


def test_a_missing_folder_is_made_for_its_user_alone(tmp_path: Path) -> None:
    made = open_directory(tmp_path / "a" / "b", "shop")

    assert made.path.stat().st_mode & 0o777 == 0o700
    assert made.exists()
    assert open_directory(tmp_path / "a" / "b", "shop") is made


def refused(path: Path, service: str = "shop") -> str:
    with pytest.raises(DirectoryError) as failure:
        open_directory(path, service)
    return str(failure.value)


def test_a_folder_of_another_user(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    own = os.geteuid()
    monkeypatch.setattr(os, "geteuid", lambda: own + 1)

    assert (
        f"{tmp_path} belongs to user {own}, but this process runs as user {own + 1}; "
        in refused(tmp_path)
    )


@pytest.mark.parametrize(
    ("owner", "fix"),
    [
        (7, "use a directory that this user owns"),
        (0, "stop the service, delete it and run: install -d -m 700 -o 33 /run/shop"),
    ],
)
def test_the_fix_for_a_folder_of_another_user(owner: int, fix: str) -> None:
    said = f"/run/shop belongs to user {owner}, but this process runs as user 33; {fix}"
    assert _describe_wrong_owner(Path("/run/shop"), owner, 33) == said


def test_a_folder_that_all_users_can_write_to(tmp_path: Path) -> None:
    tmp_path.chmod(0o777)

    assert refused(tmp_path) == f"every user can write to {tmp_path}; use a subdirectory of it"


def test_a_file_in_place_of_the_folder(tmp_path: Path) -> None:
    (tmp_path / "file").touch()

    assert refused(tmp_path / "file").endswith(
        "use a directory that the service's user can write to"
    )


@pytest.mark.parametrize("kind", ["nfs", "nfs4", "cifs", "9p", "fuse.sshfs"])
def test_a_network_file_system(kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    mounts = tmp_path / "mountinfo"
    mounts.write_text(
        "21 1 8:1 / / rw shared:1 - ext4 /dev/a rw\n"
        f"22 21 0:9 / {tmp_path}/with\\040space rw - {kind} server:/x rw\n"
        f"23 21 0:9 / {tmp_path}/with rw - {kind} server:/x rw\n"
    )
    monkeypatch.setattr(_mounts, "MOUNTS", mounts)

    assert f"is on a network file system ({kind})" in refused(tmp_path / "with space" / "metrics")
    assert open_directory(tmp_path / "without", "shop")
    monkeypatch.setattr(_mounts, "MOUNTS", tmp_path / "none")  # as on macOS
    assert open_directory(tmp_path / "with space", "shop")


def test_a_file_system_on_which_a_full_disk_ends_workers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    mounts = tmp_path / "mountinfo"
    mounts.write_text("21 1 0:9 / / rw shared:1 - btrfs /dev/a rw\n")
    monkeypatch.setattr(_mounts, "MOUNTS", mounts)

    assert refused(tmp_path) == (
        f"{tmp_path} is on btrfs, where a full disk would crash the workers; use an in-memory "
        "directory, for example in /run or /dev/shm"
    )


@pytest.mark.parametrize(
    ("written", "said"),
    [
        ("{", "is corrupt; stop the service, delete"),
        ("[]", "is corrupt; stop the service, delete"),
        (
            json.dumps({"format": 0, "service": "shop", "instance": "a"}),
            "another version of heliograph uses",
        ),
        (
            json.dumps({"format": module.FORMAT_VERSION, "service": "bakery", "instance": "a"}),
            "belongs to the service 'bakery', not 'shop'",
        ),
    ],
)
def test_a_folder_of_something_else(written: str, said: str, tmp_path: Path) -> None:
    (tmp_path / "service.json").write_text(written)

    assert said in refused(tmp_path)


def test_the_first_name_of_a_service_is_that_of_its_folder(tmp_path: Path) -> None:
    # `opentelemetry-instrument` begins before the program says how it is called.
    unnamed = module.open_directory(tmp_path, "unknown_service:python3.11").instance

    assert module.open_directory(tmp_path, "shop").instance == unnamed
    assert "belongs to the service 'shop'" in refused(tmp_path, "bakery")


def test_an_empty_file_from_the_time_of_a_full_disk_is_as_good_as_none(tmp_path: Path) -> None:
    (tmp_path / "service.json").touch()

    one = module.open_directory(tmp_path, "shop").instance
    assert one
    assert json.loads((tmp_path / "service.json").read_text())["instance"] == one


def test_a_slot_belongs_to_one_at_a_time(tmp_path: Path) -> None:
    folder = open_directory(tmp_path, "shop")

    assert folder.take(3)
    assert not folder.take(3)
    assert (folder.is_taken(3), folder.is_taken(4)) == (True, False)
    folder.leave(3)
    folder.leave(3)
    assert not folder.is_taken(3)
