# SPDX-License-Identifier: Apache-2.0
"""Power cuts: what was synced is all that survives them, and costs one batch at most."""

from __future__ import annotations

import os
import re
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from heliograph.store import DiskBuffer, Frame, Store
from heliograph.store.journal import Journal, read_journals
from tests.store.support import deliver_requests

FRAME = Frame(((1, b""),), 1)


class Device:
    """Has what a disk would have after a power cut: synced contents under synced names.

    Syncing a file makes its content safe, and syncing its folder makes its name safe.
    """

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self._contents: dict[int, bytes] = {}
        self._names: dict[Path, dict[str, int]] = {}
        for name in ("fsync", "fdatasync"):
            monkeypatch.setattr(os, name, self._note_after(getattr(os, name)))

    def _note_after(self, sync: Any) -> Any:
        def note(file: int) -> None:
            sync(file)
            path = Path(f"/proc/self/fd/{file}").readlink()
            if path.is_dir():
                self._names[path] = {each.name: each.stat().st_ino for each in path.iterdir()}
            else:
                self._contents[os.fstat(file).st_ino] = path.read_bytes()

        return note

    def cut(self, folder: Path, into: Path) -> None:
        """Write what is left of a folder to another one."""
        for path, names in self._names.items():
            for name, number in names.items():
                if number in self._contents:
                    copy = into / path.relative_to(folder) / name
                    copy.parent.mkdir(parents=True, exist_ok=True)
                    copy.write_bytes(self._contents[number])


@pytest.fixture(params=["memory", "disk"])
def journal(request: Any, tmp_path: Path) -> Iterator[Path]:
    """A folder apart from the disk, as on most machines, or on it, as in a container."""
    if request.param == "disk":
        yield tmp_path / "journal"
        return
    with tempfile.TemporaryDirectory(dir="/dev/shm") as folder:
        yield Path(folder)


@pytest.mark.medium
def test_a_power_cut_costs_one_batch_at_most(
    tmp_path: Path, journal: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    device, kept = Device(monkeypatch), tmp_path / "kept"
    store = Store(DiskBuffer(kept, batch=60, sync=0, journal=journal))
    store.interrupt("metrics", broken=True)  # the collector is away
    series = store.journal.series(FRAME, b"")
    for batch in range(10):
        for number in range(10):
            store.journal.add(series, b"<%d>" % (10 * batch + number))
        device.cut(kept, tmp_path / f"{batch}")
        store.commit()
    device.cut(kept, tmp_path / "10")
    store.close()

    for batch in range(11):
        left = Store(DiskBuffer(tmp_path / f"{batch}", journal=tmp_path / f"memory-{batch}"))
        found = []
        for request in deliver_requests(left):
            found += re.findall(rb"<(\d+)>", request)
        assert [int(each) for each in found] == list(range(10 * batch))
        assert left.dropped("metrics") == {}
        left.close()


def test_a_journal_of_which_some_pages_were_written_alters_nothing(tmp_path: Path) -> None:
    """The system writes the pages of a journal on a disk when it likes, and in any order."""
    journal = Journal(tmp_path, lambda: None, lambda _: None)
    series = journal.series(FRAME, b"")
    for number in range(1000):
        journal.add(series, b"<%d>" % number)
    (path,) = (each for each in tmp_path.glob("*.items0"))
    content = bytearray(path.read_bytes())
    content[4096:8192] = content[100 : 100 + 4096]  # an older state of the second page
    path.write_bytes(content)

    (batch,) = read_journals(tmp_path)

    found = [int(each) for each in re.findall(rb"<(\d+)>", batch.request)]
    assert found == list(range(len(found)))
    assert len(found) > 200
    assert batch.request.count(b"<") == len(found)
