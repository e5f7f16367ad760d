# SPDX-License-Identifier: Apache-2.0
"""Stored requests are delivered intact and in order, or counted as dropped, even on a bad disk."""

from __future__ import annotations

import errno
import gc
import math
import os
import random
import resource
import shutil
import sys
import tempfile
import textwrap
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import pytest

from heliograph._util.otlp_requests import Frame
from heliograph.store import DiskBuffer, Store, Waiting
from heliograph.store import _clock_correction as clock
from heliograph.store import _locations as locations
from heliograph.store import _retention as retention
from heliograph.store import _segment as segments
from heliograph.store import _segment_files as segment_files
from heliograph.store import _store as stores
from heliograph.store._inspection import inspect_buffer, requests
from heliograph.store._locations import StoreLocations
from tests.store.support import drain, put_requests
from tests.support.processes import REPOSITORY, fork_child, run_process, wait_for_child
from tests.support.waiting import wait_until

Open = Callable[..., Store]


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    return tmp_path / "buffer"


@pytest.fixture
def open_store(directory: Path) -> Iterator[Open]:
    opened: list[Store] = []

    def make(**settings: Any) -> Store:
        disk_buffer = DiskBuffer(
            directory, **{"batch": 60, "journal": directory.parent / "memory", **settings}
        )
        opened.append(Store(disk_buffer))
        return opened[-1]

    yield make
    for store in opened:
        store.close()


def test_export_failure_moves_live_requests_to_the_backlog(open_store: Open) -> None:
    store = open_store()
    put_requests(store, 1, 2)
    assert store.next("metrics", live=False) is None
    store.interrupt("metrics", broken=True)
    put_requests(store, 3)
    assert drain(store, live=True) == [3]
    assert drain(store) == [1, 2]
    assert store.waiting("metrics").items == 0
    assert store.delivered("metrics") == 2 + 3 + 4


@pytest.fixture(params=["/dev/shm", None])
def memory(request: Any, tmp_path: Path) -> Iterator[Path]:
    """Return a staging directory in memory, as on a host, or on disk, as in a container."""
    with tempfile.TemporaryDirectory(dir=request.param or tmp_path) as name:
        yield Path(name)


def test_promptly_delivered_data_never_reaches_the_disk(
    open_store: Open, directory: Path, memory: Path
) -> None:
    store = open_store(journal=memory, sync=60)
    put_requests(store, 1, 2, 3)
    assert drain(store, live=True) == [1, 2, 3]
    store.commit()
    assert list(directory.glob("1/*.otlp")) == []
    store.close()
    assert list(directory.iterdir()) == list(memory.iterdir()) == []


def test_staged_files_keep_their_order(open_store: Open, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(locations, "_MAX_STAGED_SEGMENT_BYTES", 1)
    monkeypatch.setattr(StoreLocations, "uses_page_cache", lambda _: False)
    store = open_store(sync=3600)
    staging = store.places.memory
    assert staging is not None

    store.places.retry_at = math.inf  # as with a failing disk, so that the requests stay staged
    put_requests(store, 1, 2, 3)
    shutil.copytree(staging, staging.with_name("2"))  # as if a killed process had left them

    assert drain(open_store()) == [1, 2, 3]


def test_resend_is_found_in_a_segment_whose_other_requests_are_deferred(open_store: Open) -> None:
    store = open_store()
    put_requests(store, 1, 2)
    store.close()
    store = open_store(resend_window=3600)
    rejected = store.next("metrics", live=False)
    assert rejected is not None
    store.put_off("metrics", rejected[0])
    assert drain(store) == [2]

    store.interrupt("metrics", broken=True)
    assert drain(store) == [2]


def test_in_flight_request_can_be_moved_to_disk(
    open_store: Open, directory: Path, memory: Path
) -> None:
    store = open_store(journal=memory, sync=0)
    put_requests(store, 1, 2, 3)
    sent = store.next("metrics", live=True)
    assert sent is not None
    store.done("metrics", sent[0], 2)
    sent = store.next("metrics", live=True)
    assert sent is not None
    put_off, deferred_body = sent
    store.put_off("metrics", put_off)
    sent = store.next("metrics", live=True)
    assert sent is not None

    store.commit()

    assert len(list(directory.glob("1/*.otlp"))) == 1
    assert store.holds("metrics", sent[0])
    store.done("metrics", sent[0], 4)
    assert drain(store, live=True) == drain(store) == []
    assert store.waiting("metrics").items == 3
    assert store.read("metrics", put_off) == deferred_body
    store.done("metrics", put_off, 3)
    assert store.read("metrics", put_off) is None
    assert store.waiting("metrics").items == 0


@pytest.mark.medium
def test_reused_page_cache_files_preserve_the_order(open_store: Open, memory: Path) -> None:
    """Staged requests are newer than those on disk, regardless of their file names."""
    store = open_store(journal=memory, sync=0)
    for number in range(1, 9, 2):
        put_requests(store, number, number + 1)
        store.commit()  # both go to the disk
        store._rotate_files(math.inf)
    put_requests(store, 9)
    store._rotate_files(math.inf)
    put_requests(store, 10)
    store.places.claim.release()  # simulates a kill

    waiting = [
        int(request.split()[0]) for request in requests(store.settings.directory, "metrics", memory)
    ]
    assert waiting == [*range(1, 11)]
    (contents,) = inspect_buffer(store.settings.directory, memory)
    assert contents.waiting["metrics"] == store.waiting("metrics")
    store = open_store(journal=memory, sync=60)
    put_requests(store, 11)
    store.interrupt("metrics", broken=False)
    assert drain(store) == [*range(1, 12)]


def test_time_order_sends_the_oldest_request_first(open_store: Open) -> None:
    store = open_store(order="time")
    put_requests(store, 1, 2)
    store.interrupt("metrics", broken=True)
    put_requests(store, 3)
    assert drain(store, live=True) == []
    assert drain(store) == [1, 2, 3]


@pytest.mark.medium
def test_order_after_a_restart_is_independent_of_timestamps(open_store: Open) -> None:
    store = open_store()
    put_requests(store, 1, 2, time_ns=4_000_000_000_000_000_000)  # in the year 2096
    put_requests(store, 3, time_ns=5)  # in 1970
    store.close()

    store = open_store(age=3600)
    put_requests(store, 4, time_ns=1_800_000_000_000_000_000)
    store.interrupt("metrics", broken=False)
    store._expire()

    assert drain(store) == [1, 2, 3, 4]
    assert store.dropped("metrics") == {}


@pytest.mark.medium
def test_process_claims_a_directory_and_takes_over_orphaned_ones(
    open_store: Open, directory: Path
) -> None:
    first, second = open_store(), open_store()
    put_requests(first, 1)
    put_requests(second, 2, 3)
    second.journal.extend([(second.journal.series(Frame(((1, b""),), 1), b""), b"")])
    first.inherit()
    first.interrupt("metrics", broken=False)
    assert {path.name for path in directory.iterdir()} == {"1", "2"}
    assert first.waiting("metrics").items == 2  # the second store is still open

    second.close()
    first.inherit()

    assert second.waiting("metrics").items == 3 + 4 + 1
    assert first.waiting("metrics").items == 2 + 3 + 4 + 1
    assert drain(first, max_requests=2) == [2, 3]


@pytest.mark.medium
def test_forked_child_releases_the_parents_directory(open_store: Open) -> None:
    parent = open_store()
    put_requests(parent, 1)
    series = parent.journal.series(Frame(((1, b""),), 1), b"")
    ready, proceed = os.pipe(), os.pipe()

    def restart_store() -> None:  # pragma: no cover - in the child, where nothing is measured
        journal = parent.journal
        parent.restart()
        journal.extend([(series, b"")])  # a stale reference must not write to the parent's files
        put_requests(parent, 2)
        os.write(ready[1], b"%d" % parent.places.claim.number)
        os.read(proceed[0], 1)

    child = fork_child(restart_store)
    assert os.read(ready[0], 1) == b"2"
    assert parent.journal.waiting() == 0
    parent.close()

    store = open_store()
    assert store.places.claim.number == 1  # even though the child is still running
    assert drain(store) == [1]
    os.write(proceed[1], b".")
    assert wait_for_child(child) == 0
    store.inherit()
    assert drain(store) == [2]


@pytest.mark.medium
def test_full_buffer_evicts_spans_then_logs_then_metrics(open_store: Open) -> None:
    store = open_store(size=1024**2)
    put_requests(store, *range(5), signal="traces", size=70_000)
    put_requests(store, *range(5), signal="logs", size=70_000)
    put_requests(store, *range(14), size=70_000)
    store.interrupt("metrics", broken=False)

    assert store.dropped("traces") == {"store_full": 1 + 2 + 3 + 4 + 5}
    assert store.dropped("logs") == {"store_full": 1 + 2 + 3 + 4 + 5}
    dropped = store.dropped("metrics").get("store_full", 0)
    delivered = drain(store)
    assert delivered == list(range(14 - len(delivered), 14))  # the newest ones
    assert sum(number % 10 + 1 for number in range(14)) == dropped + store.delivered("metrics")

    put_requests(store, 1, size=900_000)
    put_requests(store, 7, signal="traces", size=200_000)  # no span displaces a reading
    assert store.dropped("traces") == {"store_full": 15 + 8}


def test_expired_data_is_dropped_and_counted(
    open_store: Open, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = open_store(age=100)
    put_requests(store, 1)
    uptime = clock.uptime()
    monkeypatch.setattr(clock, "uptime", lambda: uptime + 101)
    put_requests(store, 2, signal="logs")
    store._expire()
    assert (store.dropped("metrics"), store.dropped("logs")) == ({"too_old": 2}, {})


@pytest.mark.medium
@pytest.mark.parametrize("resend_window", [0, 30])
def test_resend_window_repeats_recent_deliveries_after_a_kill(
    resend_window: float, open_store: Open
) -> None:
    store = open_store(resend_window=resend_window)
    put_requests(store, 1, 2, 3)
    assert drain(store, live=True, max_requests=2) == [1, 2]
    store.places.claim.release()  # simulates a kill

    store = open_store(resend_window=resend_window)
    assert drain(store) == ([1, 2, 3] if resend_window else [3])
    store.close()

    store = open_store(resend_window=resend_window)  # after a clean shutdown
    assert drain(store) == []


def deliver_and_list_resends(store: Store) -> dict[int, bool]:
    """Deliver the backlog, and return whether each request was a resend, by its number."""
    resends = {}
    while (pending := store.next("metrics", live=False)) is not None:
        entry, _ = pending
        (number,) = drain(store, max_requests=1)
        resends[number] = entry.segment.is_resend(entry)
    return resends


@pytest.mark.parametrize("restart", [False, True])
def test_only_delivered_requests_become_resends(restart: bool, open_store: Open) -> None:
    store = open_store(resend_window=3600)
    put_requests(store, 1)
    store.interrupt("metrics", broken=False)
    store.resume("metrics")
    put_requests(store, 2, 3, 4)
    assert drain(store, live=True, max_requests=1) == [2]
    rejected = store.next("metrics", live=True)
    assert rejected is not None
    store.done("metrics", rejected[0], delivered=0)
    store.interrupt("metrics", broken=True)
    if restart:
        store.close()
        store = open_store(resend_window=3600)

    assert deliver_and_list_resends(store) == {1: False, 2: True, 4: False}
    assert store.delivered("metrics") == (2 + 5 if restart else 2 + 3 + 5)


@pytest.mark.medium
def test_deliveries_of_a_killed_process_become_resends(open_store: Open) -> None:
    store = open_store(resend_window=3600)
    put_requests(store, 1, 2)
    assert drain(store, live=True, max_requests=1) == [1]
    store.places.claim.release()  # simulates a kill

    store = open_store(resend_window=3600)
    assert deliver_and_list_resends(store) == {1: True, 2: False}
    assert store.delivered("metrics") == 3


@pytest.mark.medium
def test_segment_that_needs_the_whole_bitmap_keeps_its_deliveries() -> None:
    """Releases up to 0.3 wrote such segments."""
    storage = segment_files.MemoryBuffer()
    segment = segments.Segment(storage, 1)
    entries = [segment.append(b"x", 1, 1) for _ in range(segments._MAX_NEW_RECORDS + 1)]
    segment.mark(entries[-1])
    segment.mark(entries[1])
    segment.mark(entries[1], done=False)

    reopened = segments.Segment(storage, 1)
    assert reopened.is_done(entries[-1])
    assert not reopened.is_resend(entries[0])


@pytest.mark.medium
def test_recovery_scans_only_unfinished_segments(
    open_store: Open, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = open_store(size=2 * 1024**2)
    put_requests(store, *range(31), size=50_000)
    store.places.claim.release()
    read: list[Any] = []
    scan = segments.Segment._scan
    monkeypatch.setattr(segments.Segment, "_scan", lambda self: [read.append(self), scan(self)][1])

    store = open_store(size=2 * 1024**2)

    assert len(list(directory.glob("1/*.otlp"))) >= 10
    assert len(read) <= 3  # the last segment on disk, and the staged ones
    assert drain(store) == list(range(31))


# -- Damage ----------------------------------------------------------------------------------------


def damage(path: Path, kind: str, random: random.Random) -> None:
    content = bytearray(path.read_bytes())
    offset = random.randrange(len(content))
    if kind == "bit":
        content[offset] ^= 1 << random.randrange(8)
    elif kind == "block":
        content[offset : offset + 4096] = bytes(min(4096, len(content) - offset))
    elif kind == "end":
        del content[offset:]
    else:
        del content[offset : offset + 100]
    path.write_bytes(content)


@pytest.mark.thorough
@pytest.mark.parametrize("kind", ["bit", "block", "end", "gap"])
def test_corrupt_segment_loses_only_the_damaged_records(
    kind: str, open_store: Open, directory: Path
) -> None:
    rng = random.Random(kind)
    for _ in range(15):
        store = open_store()
        put_requests(store, *range(100), size=300)
        store.close()
        (path,) = directory.glob("1/*.otlp")
        damage(path, kind, rng)

        store = open_store()
        delivered = drain(store)
        lost = sum(item % 10 + 1 for item in set(range(100)) - set(delivered))
        counted = store.dropped("metrics").get("damaged", 0)
        store.close()

        assert delivered == sorted(set(delivered))
        if kind != "end":
            assert len(delivered) >= 85
            assert counted == lost
        for item in directory.glob("1/*"):
            item.unlink()


def test_files_of_earlier_releases_are_read(directory: Path, open_store: Open) -> None:
    """Never regenerate these files: every release must deliver its predecessors' data."""
    shutil.copytree(Path(__file__).parents[1] / "data/store", directory)
    delivered = list(requests(directory, "logs", directory.parent / "memory"))
    assert delivered == [b"\n\x00second", b"\n\x00third"]  # the first one had been delivered

    store = open_store()
    assert store.waiting("logs") == Waiting(8, 4310, 1_766_000_000_000_000_000)


@pytest.mark.medium
def test_segment_of_a_newer_version_is_skipped(
    open_store: Open, directory: Path, monkeypatch: pytest.MonkeyPatch, caplog: Any
) -> None:
    with monkeypatch.context() as patched:
        patched.setattr(segments, "VERSION", 2)
        store = open_store()
        put_requests(store, 1)
        store.close()
    (path,) = directory.glob("1/*.otlp")
    before = path.read_bytes()

    store = open_store()
    put_requests(store, 2)
    store.interrupt("metrics", broken=False)

    assert drain(store) == [2]
    assert path.read_bytes() == before
    (line,) = caplog.messages
    assert line.endswith(
        "is skipped: its version is 2, and this release reads 1. Update heliograph to send it."
    )


# -- Failing disks ---------------------------------------------------------------------------------


def run_with_small_disk(script: str, tmp_path: Path, mebibytes: int = 2) -> None:
    """Run a script in a mount namespace with a small file system at `disk`."""
    program = textwrap.dedent(script)
    mount = f'mount -t tmpfs -o size={mebibytes}m tmpfs "$1" && exec "$2" -c "$3" "$1" "$4"'
    disk, memory = tmp_path / "disk", tmp_path / "memory"
    disk.mkdir()
    memory.mkdir()
    shell = ["unshare", "-rm", "sh", "-c", mount, "sh"]
    done = run_process(*shell, disk, sys.executable, program, memory, cwd=REPOSITORY)
    assert done.returncode == 0, done.stderr


@pytest.mark.medium
def test_full_disk_is_reported_and_can_be_drained(tmp_path: Path) -> None:
    run_with_small_disk(
        """
        import os, signal, sys
        from pathlib import Path
        from heliograph.store import _locations as locations
        from heliograph.store import DiskBuffer, Store
        from tests.store.support import drain, put_requests

        disk, memory = Path(sys.argv[1]), sys.argv[2]
        disk_buffer = DiskBuffer(disk / "buffer", journal=memory, batch=60, sync=0)
        if os.fork() == 0:
            store = Store(disk_buffer)
            put_requests(store, *range(10), size=50_000)
            store.commit()
            assert store.problem is None
            with (disk / "other").open("wb", buffering=0) as other:
                try:
                    while True:
                        other.write(bytes(10_000))
                except OSError:
                    pass
            put_requests(store, *range(10, 20), size=50_000)
            store.commit()
            assert "No space left on device" in store.problem, store.problem
            os.kill(os.getpid(), signal.SIGKILL)
        os.wait()

        locations._DISK_RETRY_DELAY_S = 0
        store = Store(disk_buffer)
        assert store.waiting("metrics").items == 2 * 55
        assert drain(store) == list(range(20))
        store.commit()  # removes the delivered segments
        assert store.problem is None
        put_requests(store, 20, 21, size=50_000)
        assert drain(store, live=True) == [20, 21]
        assert store.dropped("metrics") == {}
        store.close()
        """,
        tmp_path,
    )


@pytest.mark.medium
def test_journal_is_reopened_after_a_full_disk_recovers(tmp_path: Path) -> None:
    run_with_small_disk(
        """
        import os, signal, sys
        from pathlib import Path
        from heliograph.store import _locations as locations
        from heliograph.store import DiskBuffer, Store
        from heliograph._util.otlp_requests import Frame

        locations._DISK_RETRY_DELAY_S = 0
        Store._run = lambda _: None  # a kill during the thread's commit would cause duplicates
        disk = Path(sys.argv[1])
        disk_buffer = DiskBuffer(disk / "buffer", journal=disk, batch=60)  # as in a container
        if os.fork() == 0:
            (disk / "other").write_bytes(bytes(os.statvfs(disk).f_bavail * 4096))
            store = Store(disk_buffer)
            assert "No space left on device" in store.problem, store.problem
            series = store.journal.series(Frame(((1, b""),), 1), b"")
            store.away.add("metrics")
            store.journal.extend([(series, b"")])
            (disk / "other").unlink()
            store.commit()
            store.journal.extend([(series, b"")])
            store.commit()
            store.journal.extend([(series, b"")])
            os.kill(os.getpid(), signal.SIGKILL)
        os.wait()
        store = Store(disk_buffer)
        assert store.waiting("metrics").items == 3, store.waiting("metrics")
        store.close()
        """,
        tmp_path,
        mebibytes=16,
    )


@pytest.mark.medium
def test_read_only_disk_loses_no_data(tmp_path: Path) -> None:
    run_with_small_disk(
        """
        import subprocess, sys
        from pathlib import Path
        from heliograph.store import _locations as locations
        from heliograph.store import DiskBuffer, Store
        from tests.store.support import drain, put_requests

        def mount(how):
            subprocess.run(["mount", "-o", f"remount,{how}", sys.argv[1]], check=True)

        locations._DISK_RETRY_DELAY_S = 0
        disk_buffer = DiskBuffer(Path(sys.argv[1]) / "buffer", journal=sys.argv[2], batch=60)
        store = Store(disk_buffer)
        put_requests(store, 1, 2)
        store.close()
        mount("ro")
        store = Store(disk_buffer)
        put_requests(store, 3, 4)
        assert "Read-only file system" in store.problem, store.problem
        assert drain(store) == [1, 2]
        assert drain(store, live=True) == [3, 4]
        put_requests(store, 5)
        store.commit()
        store.close()
        mount("rw")
        store = Store(disk_buffer)
        assert sorted(drain(store)) == [1, 2, 5]  # the deliveries couldn't be recorded
        put_requests(store, 6)
        assert store.problem is None
        store.close()
        """,
        tmp_path,
    )


def test_full_disk_is_detected_between_syncs(
    open_store: Open, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(directory: Path) -> None:
        raise OSError(errno.ENOSPC, "No space left on device", str(directory))

    monkeypatch.setattr(stores, "_MAX_UNDIVIDED_WAIT_S", 0.01)
    monkeypatch.setattr(stores, "_STEPS_PER_ROTATION", 10_000)
    store = open_store(batch=0.02, sync=10_000)
    store.interrupt("metrics", broken=False)
    monkeypatch.setattr(locations, "check_free_space", full)
    wait_until(lambda: store.problem is not None)
    assert "No space left on device" in str(store.problem)


@pytest.mark.medium
def test_memory_is_bounded_while_the_disk_is_failing(
    open_store: Open, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(retention, "MAX_IN_MEMORY_BYTES", 500_000)
    directory.write_text("a file where a directory should be")
    store = open_store(size=2 * 1024**2)
    put_requests(store, *range(20), size=50_000)
    store.interrupt("metrics", broken=False)
    delivered = drain(store)
    assert delivered == list(range(20 - len(delivered), 20))
    assert 5 <= len(delivered) <= 10
    assert store.dropped("metrics") == {
        "disk_full": sum(number % 10 + 1 for number in range(20 - len(delivered)))
    }


@pytest.mark.medium
def test_data_held_in_memory_is_saved_or_counted(
    open_store: Open, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(*_: Any) -> segments.Segment:
        raise OSError(errno.ENOSPC, "No space left on device")

    store = open_store()
    with monkeypatch.context() as patch:
        patch.setattr(StoreLocations, "_create_segment", full)
        patch.setattr(StoreLocations, "_create_page_cache_segment", full)
        put_requests(store, 1, 2)
    store.places.retry_at = 0.0  # some seconds later
    put_requests(store, 3)
    store.commit()
    store.places.claim.release()  # simulates a kill

    store = open_store()
    assert sorted(drain(store)) == [1, 2, 3]
    with monkeypatch.context() as patch:
        patch.setattr(StoreLocations, "_create_segment", full)
        patch.setattr(StoreLocations, "_create_page_cache_segment", full)
        put_requests(store, 4, signal="logs")
        store.close()
    assert store.dropped("logs") == {"shutdown": 5}
    assert store.waiting("logs").items == 0


def test_unusable_directory_is_reported_once(
    open_store: Open, directory: Path, caplog: Any
) -> None:
    directory.write_text("a file where a directory should be")
    store = open_store()
    put_requests(store, 1, 2)
    store.interrupt("metrics", broken=False)
    assert store.problem is not None
    assert drain(store) == [1, 2]
    (line,) = caplog.messages
    assert line.startswith(f"Cannot buffer data in {directory}: Not a directory.")


@pytest.mark.medium
def test_store_works_without_a_staging_directory(
    open_store: Open, directory: Path, tmp_path: Path, caplog: Any
) -> None:
    (tmp_path / "file").touch()
    store = open_store(journal=tmp_path / "file")
    store.journal.extend([(store.journal.series(Frame(((1, b""),), 1), b""), b"")])
    store._reopen()
    put_requests(store, 1)
    assert store.problem is None
    assert caplog.messages == []
    store.places.claim.release()  # simulates a kill
    assert open_store().waiting("metrics").items == 1 + 2


def test_readings_added_after_close_are_counted(open_store: Open) -> None:
    store = open_store()
    series = store.journal.series(Frame(((1, b""),), 1), b"")
    store.close()
    store.journal.extend([(series, b"")])
    assert store.dropped("metrics") == {"shutdown": 1}


@pytest.mark.medium
def test_directory_is_claimed_when_it_becomes_usable(
    open_store: Open, directory: Path, monkeypatch: pytest.MonkeyPatch, caplog: Any
) -> None:
    monkeypatch.setattr(locations, "_DISK_RETRY_DELAY_S", 0)
    directory.write_text("a file where a directory should be")
    store = open_store(journal=directory / "journal")  # as in a container
    series = store.journal.series(Frame(((1, b""),), 1), b"")
    put_requests(store, 1, 2)
    store.commit()
    assert store.problem is not None
    directory.unlink()

    store._reopen()
    put_requests(store, 3)
    store.commit()
    for _ in range(3):  # the journal goes to its file with the next batch
        store.journal.extend([(series, b"")])
        store.commit()
    store.journal.extend([(series, b"")])

    assert store.problem is None
    assert caplog.messages[1:] == [f"{directory} is writable again"]
    # Simulate a kill. The locks keep the store's thread from moving the files meanwhile.
    with store._committing, store._lock:
        store.places.claim.release()
        assert open_store(journal=directory / "journal").waiting("metrics").items == 2 + 3 + 4 + 4


@pytest.mark.medium
def test_deleted_directory_is_recreated(
    open_store: Open, directory: Path, monkeypatch: pytest.MonkeyPatch, caplog: Any
) -> None:
    monkeypatch.setattr(locations, "_DISK_RETRY_DELAY_S", 0)
    store = open_store(sync=0)
    put_requests(store, 1)
    shutil.rmtree(directory)
    store.commit()
    assert "No such file or directory" in str(store.problem)
    put_requests(store, 2)

    store._reopen()
    store.commit()

    assert store.problem is None
    store.places.claim.release()  # simulates a kill
    assert drain(open_store()) == [1, 2]  # the first one could still be read


@pytest.mark.medium
@pytest.mark.parametrize("deleted", ["data", "data/memory"])
def test_readings_survive_a_kill_after_the_journal_was_deleted(deleted, tmp_path, monkeypatch):
    monkeypatch.setattr(locations, "_DISK_RETRY_DELAY_S", 0)
    monkeypatch.setattr(Store, "_run", lambda _: None)
    settings = DiskBuffer(tmp_path / "data/buffer", sync=3600, journal=tmp_path / "data/memory")
    with closing(Store(settings)), closing(Store(settings)) as store:
        series = store.journal.series(Frame(((1, b""),), 1), b"")
        store.journal.extend([(series, b"")])
        store.commit()  # this reading is staged, and the next one is in the journal
        store.journal.extend([(series, b"")])
        shutil.rmtree(tmp_path / deleted)

        store._check_disk()
        store._reopen()
        store._save_due()
        store.journal.extend([(series, b"")])
        store.places.claim.release()  # simulates a kill

        contents = inspect_buffer(settings.directory, settings.journal)[-1]
        assert (contents.number, contents.waiting["metrics"].items) == (2, 3)


def test_deleted_journal_is_not_recreated_where_others_can_write(tmp_path, monkeypatch):
    monkeypatch.setattr(Store, "_run", lambda _: None)
    monkeypatch.setenv("RUNTIME_DIRECTORY", str(tmp_path))
    with closing(Store(DiskBuffer(tmp_path / "buffer"))) as store:
        staging = store.places.shared[1]
        shutil.rmtree(staging / "1")
        staging.chmod(0o777)

        store.commit()
        store._reopen()

        assert list(staging.iterdir()) == []


def open_store_with_closed_files(open_store: Open) -> Store:
    """Return a store with requests 1 and 2 in separate files that it has not opened."""
    for number in (1, 2):
        before = open_store(sync=0)
        put_requests(before, number)
        before.close()
    return open_store(sync=0)


@pytest.mark.medium
def test_closed_files_in_a_deleted_directory_are_counted_as_lost(
    open_store: Open, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(locations, "_DISK_RETRY_DELAY_S", 0)
    store = open_store_with_closed_files(open_store)
    shutil.rmtree(directory)
    store.commit()

    assert store.dropped("metrics") == {"damaged": 2 + 3}
    assert store.waiting("metrics").items == 0
    put_requests(store, 3)
    store.interrupt("metrics", broken=False)
    assert drain(store) == [3]


@pytest.mark.medium
def test_deleted_file_is_counted_during_an_outage(open_store: Open, directory: Path) -> None:
    store = open_store_with_closed_files(open_store)
    store.interrupt("metrics", broken=False)
    max(directory.glob("1/metrics-*.otlp")).unlink()
    store.commit()

    assert (store.dropped("metrics"), store.waiting("metrics").items) == ({"damaged": 3}, 2)


@pytest.mark.medium
def test_deleted_file_does_not_block_the_backlog(open_store: Open, directory: Path) -> None:
    store = open_store_with_closed_files(open_store)
    min(directory.glob("1/metrics-*.otlp")).unlink()

    assert drain(store) == [2]
    assert store.dropped("metrics") == {"damaged": 2}
    assert store.waiting("metrics").items == 0


@pytest.mark.parametrize("signal", ["traces", "logs"])
def test_outage_of_another_signal_does_not_delay_readings(open_store: Open, signal: Any) -> None:
    store = open_store(batch=0.01, sync=3600)
    store.interrupt(signal, broken=False)
    series = store.journal.series(Frame(((1, b""),), 1), b"")

    for _ in range(3):  # the first wait may have started before the outage
        store.journal.extend([(series, b"")])
        wait_until(lambda: store.journal.waiting() == 0)

    assert store.waiting("metrics").items == 3


def test_deleted_directory_is_recreated_between_syncs(
    open_store: Open, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(locations, "_DISK_RETRY_DELAY_S", 0)
    monkeypatch.setattr(stores, "_STEPS_PER_ROTATION", 1000)
    store = open_store(sync=3600)
    store.away.add("metrics")
    put_requests(store, 1)
    # Rename it first, or the store could recreate files while they are being deleted.
    shutil.rmtree(directory.rename(directory.with_name("deleted")))
    wait_until(lambda: (disk := store.places.disk) is not None and disk.exists())


@pytest.mark.medium
def test_permission_error_is_logged_once_and_recovered_from(tmp_path: Path) -> None:
    program = textwrap.dedent(
        """
        import logging, os, sys, threading
        from pathlib import Path
        from heliograph.store import _locations as locations
        from heliograph.store import DiskBuffer, Store
        from heliograph.store import _store as stores
        from tests.store.support import drain, put_requests
        from tests.support.waiting import wait_until

        logging.basicConfig(format="%(message)s", stream=sys.stdout)
        locations._DISK_RETRY_DELAY_S = 0
        stores._STEPS_PER_ROTATION = 1000
        # Hold the store's thread back, or it could report the result of an outdated check.
        run, resume = Store._run, threading.Event()
        Store._run = lambda store: resume.wait() and run(store)
        directory = Path(sys.argv[1], "buffer")
        store = Store(DiskBuffer(directory, journal=sys.argv[1] + "/memory", batch=60, sync=0))
        put_requests(store, 1)
        store.commit()
        os.chmod(directory, 0)
        for number in range(2, 9):
            put_requests(store, number)
            store.commit()
        assert "Permission denied" in store.problem, store.problem
        os.chmod(directory, 0o700)
        put_requests(store, 9)
        store.commit()
        assert store.problem is None, store.problem
        assert drain(store, live=True) == list(range(1, 10))

        store._wake.clear()
        resume.set()
        os.chmod(store.places.disk, 0o500)  # nothing is pending, so nothing is written
        wait_until(lambda: store.problem is not None)
        assert "Permission denied" in store.problem, store.problem
        os.chmod(store.places.disk, 0o700)
        store.close()
        """
    )
    # Root ignores file permissions unless it loses these capabilities.
    drop_capabilities = ["setpriv", "--bounding-set", "-dac_override,-dac_read_search"]
    done = run_process(
        *(drop_capabilities if os.geteuid() == 0 else ()),
        sys.executable,
        "-c",
        program,
        tmp_path,
        cwd=REPOSITORY,
    )
    assert done.returncode == 0, done.stderr
    kept = tmp_path / "buffer"
    failure, recovery, *_ = done.stdout.splitlines()
    assert failure.startswith(
        f"Cannot buffer data in {kept}: Permission denied. Until that is fixed"
    )
    assert recovery == f"{kept} is writable again"


def test_oversized_request_is_dropped_and_counted(
    open_store: Open, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stores, "_MAX_REQUEST_BYTES", 10)
    store = open_store()
    put_requests(store, 3, size=10)
    store.put("metrics", b"", 0, 1)
    assert store.dropped("metrics") == {"unencodable": 4}
    assert store.waiting("metrics").items == 0


def test_data_added_after_close_is_counted(open_store: Open, directory: Path) -> None:
    store = open_store()
    put_requests(store, 1)
    store.close()
    files = {path: path.read_bytes() for path in directory.glob("1/*")}
    put_requests(store, 2)
    store.close()
    assert store.dropped("metrics") == {"shutdown": 3}
    assert {path: path.read_bytes() for path in directory.glob("1/*")} == files


@pytest.mark.parametrize("size", [2e6, 1e7])
def test_size_may_be_a_float(size, open_store, memory):
    store = open_store(size=size, journal=memory, sync=0)

    put_requests(store, 1, 2)
    store.commit()

    assert drain(store, live=True) == [1, 2]


@pytest.mark.medium
def test_relative_directories_survive_a_change_of_working_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    store = Store(DiskBuffer("buffer", journal="memory", batch=60, sync=60))
    (tmp_path / "elsewhere").mkdir()
    monkeypatch.chdir(tmp_path / "elsewhere")

    put_requests(store, 1)

    assert list(requests(tmp_path / "buffer", "metrics", tmp_path / "memory")) == [b"1 "]
    store.close()


def test_rejected_requests_are_saved_after_a_restart(open_store, directory):
    for request in (b"first", b"second"):
        store = open_store()
        store.set_aside("logs", request, 1)
        store.close()

    assert list(requests(directory, "logs", refused=True)) == [b"first", b"second"]


def test_empty_segment_file_is_not_reported_as_unreadable(directory):
    (directory / "1").mkdir(parents=True)
    (directory / "1" / "logs-001000000000.otlp").touch()

    (contents,) = inspect_buffer(directory)

    assert contents.unreadable == {}


def test_inspection_reports_a_subdirectory_that_it_cannot_list(open_store, directory, monkeypatch):
    store = open_store()
    put_requests(store, 1)
    store.close()
    list_directory = os.listdir

    def deny_subdirectory(path):
        if Path(path) == directory / "1":
            raise PermissionError(errno.EACCES, "Permission denied")
        return list_directory(path)

    monkeypatch.setattr(os, "listdir", deny_subdirectory)

    (contents,) = inspect_buffer(directory)

    assert "Permission denied" in contents.unreadable[str(directory / "1")]


# -- Resources -------------------------------------------------------------------------------------


def count_cached_entries():
    gc.collect()
    return sum(type(item) is segments.SegmentEntry for item in gc.get_objects())


def count_open_files(directory):
    descriptors = Path("/proc/self/fd").iterdir()
    return sum(Path(os.path.realpath(path)).is_relative_to(directory) for path in descriptors)


@pytest.mark.medium
def test_long_outage_does_not_accumulate_open_files_or_memory(open_store, directory):
    entries_before = count_cached_entries()
    store = open_store(size=2 * 1024**2, sync=0)
    for number in range(150):
        put_requests(store, number, size=10_000)
        store.interrupt("metrics", broken=True)
        store.commit()

    assert len(list(directory.glob("1/*.otlp"))) >= 10
    assert count_open_files(directory) <= 2  # the lock and the newest segment
    assert count_cached_entries() - entries_before < 20
    assert drain(store) == list(range(150))


@contextmanager
def no_free_file_descriptors():
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (0, limits[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)


@pytest.mark.medium
@pytest.mark.parametrize("killed", [False, True])
def test_backlog_survives_running_out_of_file_descriptors(killed, open_store, monkeypatch):
    monkeypatch.setattr(locations, "_DISK_RETRY_DELAY_S", 0)
    store = open_store(sync=0)
    put_requests(store, 1, 2, 3)
    store.commit()
    if killed:
        store.places.claim.release()
    else:
        store.close()
    store = open_store()
    notifications = []
    store.on_put("metrics", lambda: notifications.append("ready"))

    with no_free_file_descriptors():
        pending = store.next("metrics", live=False)
    assert pending is None
    assert "Too many open files" in store.problem

    store.commit()
    assert notifications == ["ready"]
    assert drain(store) == [1, 2, 3]
    assert store.dropped("metrics") == {}


def test_segment_that_is_delivered_during_its_sync_is_no_disk_failure(open_store, monkeypatch):
    store = open_store(sync=0)
    put_requests(store, 1)
    sync = segment_files.DiskFile.sync

    def remove_then_sync(file):
        file.remove()
        sync(file)

    monkeypatch.setattr(segment_files.DiskFile, "sync", remove_then_sync)
    store.commit()

    assert store.problem is None


@pytest.mark.medium
def test_directory_that_is_claimed_late_keeps_its_inherited_segments(
    open_store, directory, monkeypatch
):
    monkeypatch.setattr(locations, "_DISK_RETRY_DELAY_S", 0)
    first = open_store()
    second = open_store()
    put_requests(second, 1)
    second.close()
    first.inherit()
    put_requests(first, 2)
    first.close()
    unmounted = directory.rename(directory.with_name("unmounted"))
    directory.write_text("a file where a directory should be")
    store = open_store()
    directory.unlink()
    unmounted.rename(directory)

    store._reopen()

    assert drain(store) == [1, 2]


@pytest.mark.medium
def test_inspection_includes_a_group_writable_journal(directory):
    store = Store(DiskBuffer(directory, batch=60, journal=directory / "elsewhere"))
    put_requests(store, 1)
    store.places.claim.release()  # as after a kill
    journal = store.places.shared[1].rename(directory / "journal")
    journal.chmod(0o775)  # as with a umask of 002, or Kubernetes's `fsGroup`

    assert list(requests(directory, "metrics")) == [b"1 "]
