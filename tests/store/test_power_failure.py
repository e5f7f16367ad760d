# SPDX-License-Identifier: Apache-2.0
"""Power failures, which only synced data survives."""

from __future__ import annotations

import os
import re
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from heliograph._util.otlp_requests import Frame
from heliograph.store import DiskBuffer, Store
from heliograph.store._journal import Journal, read_journals
from tests.store.support import deliver_requests, drain, put_requests

FRAME = Frame(((1, b""),), 1)


class FakeDisk:
    """Tracks the files that would survive a power failure.

    Syncing a file makes its content safe, and syncing its directory makes its name safe.
    """

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self._contents: dict[int, bytes] = {}
        self._names: dict[Path, dict[str, int]] = {}
        for name in ("fsync", "fdatasync"):
            monkeypatch.setattr(os, name, self._record_after(getattr(os, name)))

    def _record_after(self, sync: Any) -> Any:
        def sync_and_record(file: int) -> None:
            sync(file)
            path = Path(f"/proc/self/fd/{file}").readlink()
            if path.is_dir():
                self._names[path] = {child.name: child.stat().st_ino for child in path.iterdir()}
            else:
                self._contents[os.fstat(file).st_ino] = path.read_bytes()

        return sync_and_record

    def copy_synced_files(self, directory: Path, into: Path) -> None:
        """Copy the files of `directory` that would survive a power failure to `into`."""
        for path, names in self._names.items():
            for name, number in names.items():
                if number in self._contents:
                    copy = into / path.relative_to(directory) / name
                    copy.parent.mkdir(parents=True, exist_ok=True)
                    copy.write_bytes(self._contents[number])


@pytest.fixture(params=["memory", "disk"])
def journal(request: Any, tmp_path: Path) -> Iterator[Path]:
    """Return a staging directory in memory, as on a host, or on disk, as in a container."""
    if request.param == "disk":
        yield tmp_path / "journal"
        return
    with tempfile.TemporaryDirectory(dir="/dev/shm") as directory:
        yield Path(directory)


@pytest.mark.medium
def test_power_failure_loses_at_most_one_batch(
    tmp_path: Path, journal: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    disk = FakeDisk(monkeypatch)
    directory = tmp_path / "buffer"
    store = Store(DiskBuffer(directory, batch=60, sync=0, journal=journal))
    store.interrupt("metrics", broken=True)  # the collector is unreachable
    series = store.journal.series(FRAME, b"")
    for batch in range(10):
        for number in range(10):
            store.journal.extend([(series, b"<%d>" % (10 * batch + number))])
        disk.copy_synced_files(directory, tmp_path / f"{batch}")
        store.commit()
    disk.copy_synced_files(directory, tmp_path / "10")
    store.close()

    for batch in range(11):
        recovered = Store(DiskBuffer(tmp_path / f"{batch}", journal=tmp_path / f"memory-{batch}"))
        numbers = []
        for request in deliver_requests(recovered):
            numbers += re.findall(rb"<(\d+)>", request)
        assert [int(match) for match in numbers] == list(range(10 * batch))
        assert recovered.dropped("metrics") == {}
        recovered.close()


def test_partially_written_journal_yields_only_intact_items(tmp_path: Path) -> None:
    """The kernel writes a journal's pages back at any time, and in any order."""
    journal = Journal(tmp_path, lambda: None, lambda _: None)
    series = journal.series(FRAME, b"")
    for number in range(1000):
        journal.extend([(series, b"<%d>" % number)])
    (path,) = tmp_path.glob("*.items0")
    content = bytearray(path.read_bytes())
    content[4096:8192] = content[100 : 100 + 4096]  # an older state of the second page
    path.write_bytes(content)

    (batch,) = read_journals(tmp_path)

    numbers = [int(match) for match in re.findall(rb"<(\d+)>", batch.request)]
    assert numbers == list(range(len(numbers)))
    assert len(numbers) > 200
    assert batch.request.count(b"<") == len(numbers)


def test_power_failure_after_shutdown_loses_nothing(tmp_path, journal, monkeypatch):
    disk = FakeDisk(monkeypatch)
    store = Store(DiskBuffer(tmp_path / "buffer", batch=60, sync=60, journal=journal))
    put_requests(store, 1, 2)
    store.close()

    disk.copy_synced_files(tmp_path / "buffer", tmp_path / "recovered")

    recovered = Store(DiskBuffer(tmp_path / "recovered", journal=tmp_path / "memory"))
    assert drain(recovered) == [1, 2]
    recovered.close()
