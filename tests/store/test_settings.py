# SPDX-License-Identifier: Apache-2.0
"""Settings that can't be used are refused by name; the folder in memory is one that is safe."""

from __future__ import annotations

import os
import shutil
import time
from pathlib import Path
from typing import Any

import pytest

from heliograph.store import DiskBuffer, Store, directories
from heliograph.store.directories import staging_directory
from heliograph.store.inspection import requests


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"directory": ""}, "`directory` is empty; specify a directory"),
        ({"size": 1000}, "`size` is 1000; pass a number of at least 1.04858e+06"),
        ({"age": "7 days"}, "`age` is '7 days'; pass a number"),
        ({"sync": True}, "`sync` is True; pass a number"),
        ({"rate": 0}, "`rate` is 0; pass a number of at least 1"),
        ({"batch": float("nan")}, "`batch` is nan; pass a number of at least 0.01"),
        ({"order": "newest"}, "`order` is 'newest'; choose live or time"),
    ],
)
def test_invalid_settings_are_rejected(settings: dict[str, Any], message: str) -> None:
    with pytest.raises((TypeError, ValueError)) as raised:
        DiskBuffer(**{"directory": "kept", **settings})
    assert str(raised.value) == message


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A machine that is no container, with memory in the folders `shm` and `run`."""
    monkeypatch.setattr(directories, "_CONTAINER_MARKERS", ())
    monkeypatch.setattr(
        directories, "_HOST_PID_NAMESPACE_INODE", Path("/proc/self/ns/pid").stat().st_ino
    )
    monkeypatch.setattr(directories, "_SYSTEMD_MARKER", str(tmp_path / "systemd"))
    monkeypatch.setattr(directories, "_SHM_PATH", str(tmp_path / "shm"))
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
    monkeypatch.delenv("RUNTIME_DIRECTORY", raising=False)
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(tmp_path / "run"))
    for name in ("shm", "run", "service"):
        (tmp_path / name).mkdir()
    return tmp_path


def test_readings_on_their_way_are_in_memory_that_outlives_the_process(
    machine: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    kept = machine / "kept"
    assert staging_directory(kept, None).parent == machine / "shm"

    # systemd deletes what people and dynamic users have there.
    (machine / "systemd").mkdir()
    monkeypatch.setattr(os, "getuid", lambda: 61184)
    assert staging_directory(kept, None) == kept / "journal"
    monkeypatch.undo()


def test_a_service_of_systemd_has_memory_of_its_own(
    machine: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("RUNTIME_DIRECTORY", f"{machine}/service:{machine}/other")
    assert staging_directory(machine / "kept", None).parent == machine / "service"


def test_any_container_is_known_by_its_processes(
    machine: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(directories, "_HOST_PID_NAMESPACE_INODE", 1)
    assert staging_directory(machine / "kept", None) == machine / "kept" / "journal"


def keep_one(folder: Path) -> Store:
    store = Store(DiskBuffer(folder, sync=60))
    store.put("logs", b"request", 3, time.time_ns())
    return store


def test_staged_data_is_found_in_any_environment(
    machine: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    kept = machine / "kept"
    monkeypatch.setenv("RUNTIME_DIRECTORY", str(machine / "service"))
    keep_one(kept).places.claim.release()  # as if it had been killed
    monkeypatch.delenv("RUNTIME_DIRECTORY")

    assert list(requests(kept, "logs")) == [b"request"]
    store = Store(DiskBuffer(kept, sync=60))
    assert store.places.memory is not None
    assert store.places.memory.parent.parent == machine / "shm"
    assert store.waiting("logs").items == 3
    store.close()
    assert list(requests(kept, "logs")) == [b"request"]
    assert sorted(each.name for each in kept.iterdir()) == ["1"]
    assert [*(machine / "shm").iterdir(), *(machine / "service").iterdir()] == []


def test_memory_that_was_deleted_with_a_killed_process_is_not_trusted_again(
    machine: Path, caplog: pytest.LogCaptureFixture
) -> None:
    kept = machine / "kept"
    for waiting in (3, 3, 6):  # the first three are lost, and nothing after them
        store = keep_one(kept)
        assert store.waiting("logs").items == waiting
        store.places.claim.release()  # as if it had been killed
        for each in (machine / "shm").iterdir():
            shutil.rmtree(each)

    assert caplog.text.count(f"Data is now staged in {kept}.") == 2


def test_a_folder_in_memory_is_used_only_if_it_is_safe(
    machine: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    tmp_path = machine
    kept = tmp_path / "kept"

    found = staging_directory(kept, None)
    assert found.parent == tmp_path / "shm"
    assert found.stat().st_mode & 0o777 == 0o700
    assert staging_directory(kept, None) == found

    found.chmod(0o777)  # somebody else could have written there
    assert staging_directory(kept, None) == tmp_path / "run" / found.name
    found.rmdir()
    found.symlink_to(tmp_path)
    assert staging_directory(kept, None) == tmp_path / "run" / found.name

    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "10.0.0.1")
    assert staging_directory(kept, None) == kept / "journal"
    assert staging_directory(kept, tmp_path / "mine").parent == tmp_path / "mine"


def test_a_folder_that_everybody_uses_is_full_at_some_time(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(directories, "_MAX_PROCESSES", 2)
    first = directories.claim([tmp_path])
    with pytest.raises(OSError, match="give this one its own directory"):
        directories.claim([tmp_path])
    first.release()
    directories.claim([tmp_path]).release()
    assert [each.name for each in tmp_path.iterdir()] == ["1"]
