# SPDX-License-Identifier: Apache-2.0
"""Processes that share a disk buffer may export different signals, or run as different users."""

from __future__ import annotations

import os
import shutil
import sys
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from heliograph._util.otlp_requests import Frame
from heliograph.store import DiskBuffer, Store
from heliograph.store import _clock_correction as clock_correction
from tests.store.support import drain, put_requests
from tests.support.processes import REPOSITORY, run_process


@pytest.fixture
def settings(tmp_path: Path) -> DiskBuffer:
    return DiskBuffer(tmp_path / "buffer", batch=3600, journal=tmp_path / "memory")


def leave_backlog(settings: DiskBuffer) -> None:
    with closing(Store(settings)) as store:
        put_requests(store, 1, signal="metrics")
        put_requests(store, 2, signal="logs")


def test_starting_store_only_takes_the_signals_that_it_sends(settings: DiskBuffer) -> None:
    leave_backlog(settings)

    with closing(Store(settings, signals=["metrics"])) as first, closing(Store(settings)) as second:
        assert drain(first, "metrics") == [1]
        assert drain(second, "logs") == [2]
        assert drain(second, "metrics") == []


@pytest.mark.medium
def test_store_without_metrics_leaves_journaled_readings(
    settings: DiskBuffer, tmp_path: Path
) -> None:
    with closing(Store(replace(settings, directory=tmp_path / "other"))) as killed:
        killed.journal.extend([(killed.journal.series(Frame(((1, b""),), 1), b""), b"")])
        assert killed.places.memory is not None
        shutil.copytree(killed.places.memory, tmp_path / "buffer" / "1")

    with closing(Store(settings, signals=["logs"])), closing(Store(settings)) as store:
        assert store.waiting("metrics").items == 1


@pytest.mark.medium
@pytest.mark.parametrize("subdirectory", ["1", "2"])
def test_store_without_metrics_removes_the_unused_journal_of_a_killed_process(
    settings: DiskBuffer, tmp_path: Path, subdirectory: str
) -> None:
    other = replace(settings, directory=tmp_path / "other")
    with closing(Store(other, signals=["logs"])) as killed:
        assert killed.places.memory is not None
        shutil.copytree(killed.places.memory, tmp_path / "buffer" / subdirectory)

    with closing(Store(settings, signals=["logs"])) as store:
        store.inherit()
    assert list((tmp_path / "buffer").iterdir()) == []


@pytest.mark.medium
def test_backlog_of_a_signal_that_no_process_sends_expires(
    settings: DiskBuffer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    leave_backlog(settings)
    for path in tmp_path.glob("buffer/1/*"):
        os.utime(path, (0, 0))
    monkeypatch.setattr(clock_correction, "age", lambda *_, **__: settings.age + 1)

    with closing(Store(settings, signals=["metrics"])) as store:
        store._expire()
        assert store.dropped("logs") == {"too_old": 3}
    assert list((tmp_path / "buffer").iterdir()) == []


PRELUDE = """
import os, sys
from heliograph.store import DiskBuffer, Store
from heliograph._util.otlp_requests import Frame
from tests.store.support import drain, put_requests

os.chdir(sys.argv[1])
settings = DiskBuffer("buffer", batch=3600, journal="memory")
"""


def run_unprivileged(program: str, directory: Path) -> str:
    """Run a program to which file permissions apply, even as root, and return its log."""
    drop_capabilities = ["setpriv", "--bounding-set", "-dac_override,-dac_read_search"]
    python = [*(drop_capabilities if os.geteuid() == 0 else ()), sys.executable]
    result = run_process(*python, "-c", PRELUDE + program, directory, cwd=REPOSITORY)
    assert result.returncode == 0, result.stderr
    return result.stderr


@pytest.mark.medium
@pytest.mark.parametrize("name", ["1", "1/lock"])
def test_subdirectory_of_another_user_is_skipped(
    settings: DiskBuffer, tmp_path: Path, name: str
) -> None:
    leave_backlog(settings)
    (tmp_path / "buffer" / name).chmod(0)
    program = """
store = Store(settings)
store.inherit()
assert store.problem is None, store.problem
assert drain(store) == []
put_requests(store, 3)
store.close()
"""
    log = run_unprivileged(program, tmp_path)
    (tmp_path / "buffer" / name).chmod(0o700)

    assert log.count("permission denied") == 1
    with closing(Store(settings)) as first, closing(Store(settings)) as second:
        assert drain(first) == [1]
        assert drain(second) == [3]


@pytest.mark.medium
def test_backlog_survives_a_change_of_user(settings: DiskBuffer, tmp_path: Path) -> None:
    program = """
store = Store(settings)
former_directories = store.places.claim.directories
# Only root may call `setuid`, so this imitates its effects.
for path in former_directories:
    path.chmod(0)
os.getuid = lambda: os.geteuid() + 1
put_requests(store, 1, signal="logs")
store.journal.extend([(store.journal.series(Frame(((1, b""),), 1), b""), b"")])
store.close()
for path in former_directories:
    path.chmod(0o700)
"""
    run_unprivileged(program, tmp_path)

    with closing(Store(settings)) as store:
        store.inherit()
        assert drain(store, "logs") == [1]
        assert store.waiting("metrics").items == 1
