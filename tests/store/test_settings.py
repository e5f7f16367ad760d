# SPDX-License-Identifier: Apache-2.0
"""Validation of the settings, and the choice of the staging directory."""

from __future__ import annotations

import os
import shutil
import time
from pathlib import Path
from typing import Any

import pytest

from heliograph.store import DiskBuffer, Store
from heliograph.store import _directories as directories
from heliograph.store._directories import staging_directory
from heliograph.store._inspection import requests


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"directory": ""}, "`directory` is empty; specify a directory"),
        ({"size": 1000}, "`size` is 1000; pass a number of at least 1048576"),
        ({"age": "7 days"}, "`age` is '7 days'; pass a number"),
        ({"sync": True}, "`sync` is True; pass a number"),
        ({"rate": 0}, "`rate` is 0; pass a number of at least 1"),
        ({"batch": float("nan")}, "`batch` is nan; pass a number of at least 0.01"),
        ({"order": "newest"}, "`order` is 'newest'; choose live or time"),
    ],
)
def test_invalid_settings_are_rejected(settings: dict[str, Any], message: str) -> None:
    with pytest.raises((TypeError, ValueError)) as raised:
        DiskBuffer(**{"directory": "buffer", **settings})
    assert str(raised.value) == message


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Simulate a host, not a container, with the in-memory directories `shm` and `run`."""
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


def test_staging_uses_shared_memory_only_if_it_outlives_the_process(
    machine: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    directory = machine / "buffer"
    assert staging_directory(directory, None).parent == machine / "shm"

    # systemd deletes the shared memory of regular and dynamic users.
    (machine / "systemd").mkdir()
    monkeypatch.setattr(os, "getuid", lambda: 61184)
    assert staging_directory(directory, None) == directory / "journal"
    monkeypatch.undo()


def test_systemd_service_stages_in_its_runtime_directory(
    machine: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("RUNTIME_DIRECTORY", f"{machine}/service:{machine}/other")
    assert staging_directory(machine / "buffer", None).parent == machine / "service"


def test_container_is_detected_by_its_pid_namespace(
    machine: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(directories, "_HOST_PID_NAMESPACE_INODE", 1)
    assert staging_directory(machine / "buffer", None) == machine / "buffer" / "journal"


def open_store_with_one_request(directory: Path) -> Store:
    store = Store(DiskBuffer(directory, sync=60))
    store.put("logs", b"request", 3, time.time_ns())
    return store


@pytest.mark.medium
def test_staged_data_is_found_in_any_environment(
    machine: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    directory = machine / "buffer"
    monkeypatch.setenv("RUNTIME_DIRECTORY", str(machine / "service"))
    with monkeypatch.context() as patch:
        # The thread would survive the simulated kill, and recreate the staging directory.
        patch.setattr(Store, "_run", lambda _store: None)
        open_store_with_one_request(directory).places.claim.release()  # simulates a kill
    monkeypatch.delenv("RUNTIME_DIRECTORY")

    assert list(requests(directory, "logs")) == [b"request"]
    store = Store(DiskBuffer(directory, sync=60))
    assert store.places.memory is not None
    assert store.places.memory.parent.parent == machine / "shm"
    assert store.waiting("logs").items == 3
    store.close()
    assert list(requests(directory, "logs")) == [b"request"]
    assert sorted(path.name for path in directory.iterdir()) == ["1"]
    assert [*(machine / "shm").iterdir(), *(machine / "service").iterdir()] == []


@pytest.mark.medium
def test_staging_directory_deleted_with_its_process_is_not_reused(
    machine: Path, caplog: pytest.LogCaptureFixture
) -> None:
    directory = machine / "buffer"
    for waiting in (3, 3, 6):  # only the first process's items are lost
        store = open_store_with_one_request(directory)
        assert store.waiting("logs").items == waiting
        store.places.claim.release()  # simulates a kill
        for path in (machine / "shm").iterdir():
            shutil.rmtree(path)

    assert caplog.text.count(f"Data is now staged in {directory}.") == 2


def test_unsafe_staging_directory_is_not_used(
    machine: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    tmp_path = machine
    directory = tmp_path / "buffer"

    staging = staging_directory(directory, None)
    assert staging.parent == tmp_path / "shm"
    assert staging.stat().st_mode & 0o777 == 0o700
    assert staging_directory(directory, None) == staging

    staging.chmod(0o777)  # another user could have written there
    assert staging_directory(directory, None) == tmp_path / "run" / staging.name
    staging.rmdir()
    staging.symlink_to(tmp_path)
    assert staging_directory(directory, None) == tmp_path / "run" / staging.name

    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "10.0.0.1")
    assert staging_directory(directory, None) == directory / "journal"
    assert staging_directory(directory, tmp_path / "mine").parent == tmp_path / "mine"


def test_claim_raises_at_the_process_limit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(directories, "_MAX_PROCESSES", 2)
    first = directories.claim([tmp_path])
    with pytest.raises(OSError, match="give this one its own directory"):
        directories.claim([tmp_path])
    first.release()
    directories.claim([tmp_path]).release()
    assert [path.name for path in tmp_path.iterdir()] == ["1"]


def test_application_file_named_like_the_staging_link_is_preserved(machine):
    directory = machine / "buffer"
    directory.mkdir()
    (directory / "memory").write_text("application data")

    Store(DiskBuffer(directory)).close()

    assert (directory / "memory").read_text() == "application data"
