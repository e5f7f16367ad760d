# SPDX-License-Identifier: Apache-2.0
"""A worker knows whether it can read the totals, which decides whether it may serve them."""

from __future__ import annotations

import errno
import os
import shutil
from pathlib import Path
from typing import NoReturn

import pytest

from heliograph.metrics._shared.slot_files import Slot
from heliograph.metrics._shared.workers import Workers
from heliograph.metrics.errors import DirectoryError
from tests.metrics.support import ORDER_COUNTER, FakeWorker


def test_reader_only_creates_the_directory_on_request(tmp_path: Path) -> None:
    workers = Workers(tmp_path / "metrics")

    assert workers.open_for_reading() is None
    assert not workers.directory.exists()
    assert workers.open_for_reading(create=True) is not None


def test_directory_of_another_service_is_unreadable(tmp_path: Path) -> None:
    Workers(tmp_path, "mill").join()

    with pytest.raises(DirectoryError, match="mill"):
        Workers(tmp_path, "bakery").open_for_reading()


def test_deleted_directory_is_unreadable(tmp_path: Path) -> None:
    workers = Workers(tmp_path / "metrics")
    workers.join()
    shutil.rmtree(workers.directory)

    with pytest.raises(DirectoryError, match="deleted"):
        workers.open_for_reading()


def test_directory_is_unreadable_while_descriptors_are_exhausted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_arguments: object) -> NoReturn:
        raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))

    workers = Workers(tmp_path)
    with monkeypatch.context() as patch:
        patch.setattr(os, "open", fail)
        with pytest.raises(DirectoryError):
            workers.open_for_reading()

    assert workers.open_for_reading() is not None


def test_failed_collection_makes_the_directory_unreadable_until_the_next_retry(
    tmp_path: Path,
) -> None:
    workers = Workers(tmp_path)
    workers.join()
    (tmp_path / "0.series").write_text("invalid\n")
    assert workers.collect(0) is None

    with pytest.raises(DirectoryError, match="corrupt"):
        workers.open_for_reading()
    workers.retry()
    assert workers.open_for_reading() is not None


def test_full_disk_leaves_the_totals_readable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_arguments: object) -> NoReturn:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    worker = FakeWorker(tmp_path, ORDER_COUNTER)
    monkeypatch.setattr(Slot, "_append", fail)
    worker.emit(1)

    workers = worker.workers
    assert workers.problem is not None
    assert workers.open_for_reading() is not None
