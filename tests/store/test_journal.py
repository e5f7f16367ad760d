# SPDX-License-Identifier: Apache-2.0
"""The journal batches individual readings, and recovers them after a kill."""

from __future__ import annotations

import signal
import subprocess
import sys
import textwrap
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from heliograph.store import DiskBuffer, Store
from heliograph.store._inspection import inspect_buffer, requests
from heliograph.store._journal import MAX_BATCH_ITEMS, Batch, Journal, read_journals
from tests.store.gauge_points import GAUGE_FRAME, decode_points, encode_attributes, encode_point
from tests.store.support import deliver_requests
from tests.support.processes import REPOSITORY
from tests.support.waiting import wait_until


def test_batch_groups_items_by_series(tmp_path: Path) -> None:
    batches: list[Batch] = []
    journal = Journal(tmp_path, lambda: None, lambda _: None)
    boiler, pump = (
        journal.series(GAUGE_FRAME, encode_attributes("boiler")),
        journal.series(GAUGE_FRAME, encode_attributes("pump")),
    )
    for time in (1, 2):
        journal.extend([(boiler, encode_point(time, 0.5))])
        journal.extend([(pump, encode_point(time, 7.25))])
    assert journal.waiting() == 4

    journal.commit(batches.append)
    journal.commit(batches.append)  # nothing was added since the last commit
    journal.extend([(pump, encode_point(3, 8.5)), (boiler, encode_point(3, 0.75))])
    journal.commit(batches.append)
    journal.close()

    assert [decode_points(batch.request) for batch in batches] == [
        [("boiler", 1, 0.5), ("boiler", 2, 0.5), ("pump", 1, 7.25), ("pump", 2, 7.25)],
        [("boiler", 3, 0.75), ("pump", 3, 8.5)],
    ]
    assert [batch.items for batch in batches] == [4, 2]
    assert list(tmp_path.iterdir()) == []


def test_reregistered_series_is_stored_once(tmp_path: Path) -> None:
    journal = Journal(tmp_path, lambda: None, lambda _: None)
    first = journal.series(GAUGE_FRAME, encode_attributes("pump"))
    used = sum(item.stat().st_size for item in tmp_path.iterdir())

    again = [journal.series(GAUGE_FRAME, encode_attributes("pump")) for _ in range(1000)]

    assert {id(item) for item in again} == {id(first)}
    assert sum(item.stat().st_size for item in tmp_path.iterdir()) == used
    journal.close()


@pytest.mark.medium
def test_full_batch_notifies_and_limits_the_request_size(tmp_path: Path) -> None:
    full: list[None] = []
    batches: list[Batch] = []
    journal = Journal(tmp_path, lambda: full.append(None), lambda _: None)
    series = journal.series(GAUGE_FRAME, encode_attributes("pump"))
    for time in range(MAX_BATCH_ITEMS + 1):
        journal.extend([(series, encode_point(time, 1.0))])
    assert full == [None]

    journal.commit(batches.append)
    journal.close()

    assert [batch.items for batch in batches] == [MAX_BATCH_ITEMS, 1]
    points = [point for batch in batches for point in decode_points(batch.request)]
    assert points == [("pump", time, 1.0) for time in range(MAX_BATCH_ITEMS + 1)]


def test_journal_overflow_is_counted(tmp_path: Path) -> None:
    lost: list[int] = []
    journal = Journal(tmp_path, lambda: None, lost.append)
    series = journal.series(GAUGE_FRAME, encode_attributes("pump"))
    for _ in range(5):
        journal.extend([(series, bytes(500_000))])
    assert (journal.waiting(), sum(lost)) == (4, 1)

    assert journal.close() == 4
    journal.extend([(series, b"")])
    assert sum(lost) == 2


def test_extend_keeps_the_items_that_fit(tmp_path: Path) -> None:
    lost: list[int] = []
    journal = Journal(tmp_path, lambda: None, lost.append)
    series = journal.series(GAUGE_FRAME, encode_attributes("pump"))

    journal.extend([])
    journal.extend([(series, bytes(500_000))] * 6)

    assert (journal.waiting(), sum(lost)) == (4, 2)
    assert journal.close() == 4


def test_kill_between_writes_does_not_resurrect_old_items(tmp_path: Path) -> None:
    class Killed(BaseException):
        pass

    class MemoryBuffer:
        """Accepts one write, and then simulates a kill."""

        def __init__(self, memory: Any) -> None:
            self.memory = memory

        def __setitem__(self, at: Any, data: Any) -> None:
            if self.memory is None:
                raise Killed
            self.memory[at], self.memory = data, None

    journal = Journal(tmp_path, lambda: None, lambda _: None)
    series = journal.series(GAUGE_FRAME, encode_attributes("pump"))
    for _ in range(2):  # both halves
        journal.extend([(series, encode_point(at, 1.0)) for at in range(9)])
        journal.commit(lambda _: None)
    memory = journal._active.memory
    journal._active.memory = MemoryBuffer(memory)
    with pytest.raises(Killed):
        journal.extend([(series, encode_point(at, 2.0)) for at in range(3)])

    assert list(read_journals(tmp_path, remove=False)) == []
    journal._active.memory = memory
    journal.close()


def test_full_journal_applies_backpressure(tmp_path: Path) -> None:
    lost: list[int] = []
    batches: list[Batch] = []

    def wait(is_full: Callable[[], bool], emptied: Callable[[], int]) -> bool:
        before = emptied()
        assert is_full()
        journal.commit(batches.append)
        return not is_full() and emptied() == before + 1

    journal = Journal(tmp_path, lambda: None, lost.append, wait=wait)
    series = journal.series(GAUGE_FRAME, encode_attributes("pump"))
    for _ in range(10):
        journal.extend([(series, bytes(500_000))])
    journal.commit(batches.append)
    assert (sum(batch.items for batch in batches), lost) == (10, [])

    journal.close()
    journal.extend([(series, b"")])
    assert lost == [1]


def test_journal_falls_back_to_process_memory(tmp_path: Path) -> None:
    for directory in (None, tmp_path / "absent"):
        batches: list[Batch] = []
        journal = Journal(directory, lambda: None, lambda _: None)
        journal.extend(
            [(journal.series(GAUGE_FRAME, encode_attributes("pump")), encode_point(1, 2.0))]
        )
        journal.commit(batches.append)
        journal.close()
        assert decode_points(batches[0].request) == [("pump", 1, 2.0)]


WRITER_SCRIPT = """
    import itertools, os, sys, threading, time
    from heliograph._util.files import filesystems as _mounts
    from heliograph.store import _segment_files as segment_files
    from heliograph.store import DiskBuffer, Store
    from tests.store.gauge_points import GAUGE_FRAME, encode_attributes, encode_point

    segment_files.MAX_DIRTY_AGE_S = float(sys.argv[4])
    _mounts.filesystem = lambda _: sys.argv[5]
    store = Store(DiskBuffer(sys.argv[1], batch=0.02, journal=sys.argv[1] + "/memory"))
    devices = ("boiler", "pump")
    series = [store.journal.series(GAUGE_FRAME, encode_attributes(name)) for name in devices]
    out = os.open(sys.argv[2], os.O_WRONLY | os.O_APPEND | os.O_CREAT)
    for number in itertools.count(int(sys.argv[3])):
        store.journal.extend([(series[number % 2], encode_point(number, number / 10))])
        os.write(out, b"%d\\n" % number)
"""


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("max_dirty_age", "filesystem"), [("28", "ext4"), ("0", "ext4"), ("28", "btrfs")]
)
def test_killed_process_loses_no_added_item(
    tmp_path: Path, max_dirty_age: str, filesystem: str
) -> None:
    """Kill a writer repeatedly at arbitrary points, and find every item that it logged.

    With a maximum age of 0, the journal rotates its files constantly. On btrfs, it isn't mapped.
    """
    directory, notes = tmp_path / "store", tmp_path / "notes"
    notes.touch()
    first = 0
    for _ in range(5):
        process = subprocess.Popen(
            [
                sys.executable,
                "-c",
                textwrap.dedent(WRITER_SCRIPT),
                directory,
                notes,
                str(first),
                max_dirty_age,
                filesystem,
            ],
            cwd=REPOSITORY,
        )
        target = notes.stat().st_size + 5000
        try:
            wait_until(
                lambda size=target: notes.stat().st_size >= size, interval=0.001, process=process
            )
        finally:
            process.kill()
        assert process.wait() == -signal.SIGKILL
        first = int(notes.read_text().split()[-1]) + 2  # one may be added but not logged

    logged = {int(item) for item in notes.read_text().split()}
    inspected = [
        point
        for item in requests(directory, "metrics", directory / "memory")
        for point in decode_points(item)
    ]
    assert logged <= {time for _, time, _ in inspected}
    assert sum(
        item.waiting["metrics"].items for item in inspect_buffer(directory, directory / "memory")
    ) == len(inspected)

    store = Store(DiskBuffer(directory, journal=directory / "memory"))
    delivered = [point for request in deliver_requests(store) for point in decode_points(request)]
    store.close()

    assert logged <= {time for _, time, _ in delivered}
    assert all(value == time / 10 for _, time, value in delivered)
    assert all(device == ("boiler", "pump")[time % 2] for device, time, _ in delivered)


def test_truncated_series_file_yields_the_complete_series(tmp_path: Path) -> None:
    journal = Journal(tmp_path, lambda: None, lambda _: None)
    series = journal.series(GAUGE_FRAME, encode_attributes("pump"))
    journal.extend([(series, encode_point(1, 1.0))])
    (names,) = tmp_path.glob("*.series")
    with names.open("ab") as file:
        file.write(b"\x02\x09\0\0\0\xff\0\0\0torn")

    (batch,) = read_journals(tmp_path)

    assert decode_points(batch.request) == [("pump", 1, 1.0)]
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    "content", [bytes(64), b"\x02\x01\0\0\0\x04\0\0\0\x07\0\0\0"], ids=["zeros", "unknown frame"]
)
def test_corrupt_journal_does_not_block_later_ones(content, tmp_path):
    (tmp_path / "0-1.series").write_bytes(content)
    journal = Journal(tmp_path, lambda: None, lambda _: None)
    journal.extend([(journal.series(GAUGE_FRAME, encode_attributes("pump")), encode_point(1, 1.0))])

    (batch,) = read_journals(tmp_path)

    assert decode_points(batch.request) == [("pump", 1, 1.0)]
    assert list(tmp_path.iterdir()) == []
