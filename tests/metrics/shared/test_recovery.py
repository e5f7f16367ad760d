# SPDX-License-Identifier: Apache-2.0
"""Shared totals stay correct when the directory is full, unreadable, deleted or damaged."""

from __future__ import annotations

import errno
import os
import shutil
import time
from pathlib import Path
from typing import NoReturn

import pytest

from heliograph.metrics._shared.slot_files import Slot
from tests.metrics.support import ORDER_COUNTER, FakeWorker


def fail_with_full_disk(*_arguments: object) -> NoReturn:
    raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def fail_with_too_many_files(*_arguments: object) -> NoReturn:
    raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))


def test_running_out_of_descriptors_does_not_look_like_a_counter_reset(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    first = FakeWorker(tmp_path, ORDER_COUNTER)
    second = FakeWorker(tmp_path, ORDER_COUNTER)
    first.emit(1)
    second.emit(1, 1)

    with monkeypatch.context() as patch:
        patch.setattr(Path, "read_bytes", fail_with_too_many_files)
        assert first.read() == first.read() == {}

    assert first.read() == {("shop.orders",): 3}
    (message,) = caplog.messages
    assert "ulimit" in message


def test_deleting_a_full_directory_does_not_double_the_totals(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    worker = FakeWorker(tmp_path / "metrics", ORDER_COUNTER)
    worker.emit(1, country="de")
    with monkeypatch.context() as patch:
        patch.setattr(Slot, "_append", fail_with_full_disk)
        worker.emit(1, country="fr")

    shutil.rmtree(tmp_path / "metrics")
    worker.aggregate.share_again()

    assert worker.read() == {("shop.orders", "fr"): 1}  # only that series was never reported


def test_recreated_directory_is_not_read_with_the_old_index(tmp_path: Path) -> None:
    first = FakeWorker(tmp_path / "metrics", ORDER_COUNTER)
    first.emit(1, country="de")
    first.read()
    shutil.rmtree(tmp_path / "metrics")
    FakeWorker(tmp_path / "metrics", ORDER_COUNTER).emit(1, 1, 1, country="fr")

    assert first.read() == {("shop.orders", "de"): 1}


def test_retrying_on_a_full_disk_leaks_no_descriptors(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Slot, "_append", fail_with_full_disk)
    closed: list[Slot] = []
    close = Slot.close
    monkeypatch.setattr(Slot, "close", lambda slot: (closed.append(slot), close(slot)))

    FakeWorker(tmp_path, ORDER_COUNTER).emit(1)

    assert closed


def test_unrelated_file_in_the_directory_is_ignored(tmp_path: Path) -> None:
    worker = FakeWorker(tmp_path, ORDER_COUNTER)
    worker.emit(1)
    shutil.copy(tmp_path / "0.series", tmp_path / "0 copy.series")

    assert worker.read() == {("shop.orders",): 1}


def test_truncated_cells_are_reported_as_corrupt(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    survivor = FakeWorker(tmp_path, ORDER_COUNTER)
    survivor.emit(1)
    shutil.copy(tmp_path / "0.series", tmp_path / "1.series")
    (tmp_path / "1.cells").touch()  # as after a power loss

    assert survivor.read() == {("shop.orders",): 1}
    assert "1.cells is corrupt" in caplog.text


def test_ending_a_series_survives_an_unreadable_directory(tmp_path: Path) -> None:
    worker = FakeWorker(tmp_path, ORDER_COUNTER)
    worker.emit(1)
    (tmp_path / "1.series").write_bytes(b"\0\n")

    assert worker.workers.list_series(ORDER_COUNTER) == []


def test_running_out_of_descriptors_at_the_first_event_does_not_look_like_a_counter_reset(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    FakeWorker(tmp_path, ORDER_COUNTER).emit(1, 1)
    worker = FakeWorker(tmp_path, ORDER_COUNTER)

    with monkeypatch.context() as patch:
        patch.setattr(Path, "read_text", fail_with_too_many_files)
        worker.emit(1)
        assert worker.read() == {}
        assert not worker.workers.exports()

    worker.aggregate.share_again()
    assert worker.read() == {("shop.orders",): 3}


def test_files_are_touched_so_that_tmp_cleaners_keep_them(tmp_path: Path) -> None:
    worker = FakeWorker(tmp_path, ORDER_COUNTER)
    worker.emit(1)
    last_week = time.time() - 7 * 86400
    for file in tmp_path.iterdir():
        os.utime(file, (last_week, last_week))

    worker.aggregate.share_again()

    untouched = [file for file in tmp_path.iterdir() if file.stat().st_mtime < last_week + 86400]
    assert untouched == [tmp_path / "stream.json"]  # its timestamp is that of the last export


def test_unusable_directory_is_not_logged_while_recording(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    # A log handler that records a metric would wait for a lock that the recording thread holds.
    (tmp_path / "file").touch()
    worker = FakeWorker(tmp_path / "file" / "metrics", ORDER_COUNTER)

    worker.emit(1)
    assert caplog.messages == []

    worker.aggregate.share_again()
    (message,) = caplog.messages
    assert "Not a directory" in message
