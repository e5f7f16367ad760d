# SPDX-License-Identifier: Apache-2.0
"""Directories that workers can't share are rejected with a message that suggests a fix."""

from __future__ import annotations

import json
import os
from pathlib import Path

import pytest

from heliograph._util.files import filesystems as _mounts
from heliograph.metrics._shared import directory as module
from heliograph.metrics._shared.directory import _describe_wrong_owner, open_directory
from heliograph.metrics.errors import DirectoryError


def test_missing_directory_is_created_with_private_permissions(tmp_path: Path) -> None:
    directory = open_directory(tmp_path / "a" / "b", "shop")

    assert directory.path.stat().st_mode & 0o777 == 0o700
    assert directory.exists()
    assert open_directory(tmp_path / "a" / "b", "shop") is directory


def rejection_message(path: Path, service: str = "shop") -> str:
    with pytest.raises(DirectoryError) as failure:
        open_directory(path, service)
    return str(failure.value)


def test_directory_of_another_user_is_rejected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    user = os.geteuid()
    monkeypatch.setattr(os, "geteuid", lambda: user + 1)

    assert (
        f"{tmp_path} belongs to user {user}, but this process runs as user {user + 1}; "
        in rejection_message(tmp_path)
    )


@pytest.mark.parametrize(
    ("owner", "fix"),
    [
        (7, "use a directory that this user owns"),
        (0, "stop the service, delete it and run: install -d -m 700 -o 33 /run/shop"),
    ],
)
def test_wrong_owner_message_suggests_a_fix(owner: int, fix: str) -> None:
    message = f"/run/shop belongs to user {owner}, but this process runs as user 33; {fix}"
    assert _describe_wrong_owner(Path("/run/shop"), owner, 33) == message


def test_world_writable_directory_is_rejected(tmp_path: Path) -> None:
    tmp_path.chmod(0o777)

    assert (
        rejection_message(tmp_path)
        == f"every user can write to {tmp_path}; use a subdirectory of it"
    )


def test_volume_of_another_user_gets_the_advice_to_use_a_subdirectory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    tmp_path.chmod(0o777)
    monkeypatch.setattr("os.geteuid", lambda: tmp_path.stat().st_uid + 1)

    assert rejection_message(tmp_path).endswith("use a subdirectory of it")


def test_regular_file_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "file").touch()

    assert rejection_message(tmp_path / "file").endswith(
        "use a directory that the service's user can write to"
    )


@pytest.mark.parametrize("kind", ["nfs", "nfs4", "cifs", "9p", "fuse.sshfs"])
def test_network_file_system_is_rejected(
    kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    mounts = tmp_path / "mountinfo"
    mounts.write_text(
        "21 1 8:1 / / rw shared:1 - ext4 /dev/a rw\n"
        f"22 21 0:9 / {tmp_path}/with\\040space rw - {kind} server:/x rw\n"
        f"23 21 0:9 / {tmp_path}/with rw - {kind} server:/x rw\n"
    )
    monkeypatch.setattr(_mounts, "MOUNTS", mounts)

    assert f"is on a network file system ({kind})" in rejection_message(
        tmp_path / "with space" / "metrics"
    )
    assert open_directory(tmp_path / "without", "shop")
    monkeypatch.setattr(_mounts, "MOUNTS", tmp_path / "none")  # as on macOS
    assert open_directory(tmp_path / "with space", "shop")


def test_copy_on_write_file_system_is_rejected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    mounts = tmp_path / "mountinfo"
    mounts.write_text("21 1 0:9 / / rw shared:1 - btrfs /dev/a rw\n")
    monkeypatch.setattr(_mounts, "MOUNTS", mounts)

    assert rejection_message(tmp_path) == (
        f"{tmp_path} is on btrfs, where a full disk would crash the workers; use an in-memory "
        "directory, for example in /run or /dev/shm"
    )


@pytest.mark.parametrize(
    ("written", "message"),
    [
        ("{", "is corrupt"),
        ("[]", "is corrupt"),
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
def test_foreign_or_corrupt_service_file_is_rejected(
    written: str, message: str, tmp_path: Path
) -> None:
    (tmp_path / "service.json").write_text(written)

    assert message in rejection_message(tmp_path)


def test_applications_service_file_is_kept_and_deletion_is_not_suggested(tmp_path: Path) -> None:
    file = tmp_path / "service.json"
    file.write_text('{"port": 80}')

    message = rejection_message(tmp_path)

    assert "another application" in message
    assert "delete" not in message
    assert file.read_text() == '{"port": 80}'


def test_first_service_name_replaces_unknown_service(tmp_path: Path) -> None:
    # `opentelemetry-instrument` starts before the application sets its service name.
    unnamed = module.open_directory(tmp_path, "unknown_service:python3.11").instance

    assert module.open_directory(tmp_path, "shop").instance == unnamed
    assert "belongs to the service 'shop'" in rejection_message(tmp_path, "bakery")


def test_unnamed_process_is_told_to_set_the_service_name(tmp_path: Path) -> None:
    module.open_directory(tmp_path, "shop")

    assert "OTEL_SERVICE_NAME" in rejection_message(tmp_path, "unknown_service:python")


def test_empty_service_file_is_recreated(tmp_path: Path) -> None:
    (tmp_path / "service.json").touch()

    one = module.open_directory(tmp_path, "shop").instance
    assert one
    assert json.loads((tmp_path / "service.json").read_text())["instance"] == one


def test_slot_lock_is_exclusive(tmp_path: Path) -> None:
    directory = open_directory(tmp_path, "shop")

    assert directory.take(3)
    assert not directory.take(3)
    assert (directory.is_taken(3), directory.is_taken(4)) == (True, False)
    directory.leave(3)
    directory.leave(3)
    assert not directory.is_taken(3)
