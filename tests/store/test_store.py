# SPDX-License-Identifier: Apache-2.0
"""What was put comes out again, whole and in order, or is counted, whatever the disk does."""

from __future__ import annotations

import errno
import math
import os
import random
import shutil
import sys
import tempfile
import textwrap
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from heliograph.store import DiskBuffer, Frame, Store, Waiting, locations, retention
from heliograph.store import clock_correction as clock
from heliograph.store import segment as segments
from heliograph.store import store as stores
from heliograph.store.inspection import inspect_buffer, requests
from heliograph.store.locations import StoreLocations
from tests.store.support import drain, put_requests
from tests.support.processes import REPOSITORY, fork_child, run_process, wait_for_child
from tests.support.waiting import wait_until

Open = Callable[..., Store]


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    return tmp_path / "kept"


@pytest.fixture
def open_store(folder: Path) -> Iterator[Open]:
    opened: list[Store] = []

    def make(**settings: Any) -> Store:
        disk_buffer = DiskBuffer(
            folder, **{"batch": 60, "journal": folder.parent / "memory", **settings}
        )
        opened.append(Store(disk_buffer))
        return opened[-1]

    yield make
    for store in opened:
        store.close()


def test_live_requests_are_told_from_the_backlog(open_store: Open) -> None:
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
    """A folder in memory, which is another device than the disk; or on it, as in a container."""
    with tempfile.TemporaryDirectory(dir=request.param or tmp_path) as name:
        yield Path(name)


def test_promptly_delivered_data_never_reaches_the_disk(
    open_store: Open, folder: Path, memory: Path
) -> None:
    store = open_store(journal=memory, sync=60)
    put_requests(store, 1, 2, 3)
    assert drain(store, live=True) == [1, 2, 3]
    store.commit()
    assert list(folder.glob("1/*.otlp")) == []
    store.close()
    assert list(folder.iterdir()) == list(memory.iterdir()) == []


def test_a_request_may_go_to_the_disk_while_it_is_sent(
    open_store: Open, folder: Path, memory: Path
) -> None:
    store = open_store(journal=memory, sync=0)
    put_requests(store, 1, 2, 3)
    sent = store.next("metrics", live=True)
    assert sent is not None
    store.done("metrics", sent[0], 2)
    sent = store.next("metrics", live=True)
    assert sent is not None
    put_off = sent[0]
    store.put_off("metrics", put_off)
    sent = store.next("metrics", live=True)
    assert sent is not None

    store.commit()

    assert len(list(folder.glob("1/*.otlp"))) == 1
    assert store.holds("metrics", sent[0])
    store.done("metrics", sent[0], 4)
    assert drain(store, live=True) == drain(store) == []
    assert store.waiting("metrics").items == 3
    store.done("metrics", put_off, 3)
    assert store.waiting("metrics").items == 0


def test_files_that_are_used_again_keep_the_order(open_store: Open, memory: Path) -> None:
    """What has not come to the disk yet is newer than what has, whatever its files are called."""
    store = open_store(journal=memory, sync=0)
    for number in range(1, 9, 2):
        put_requests(store, number, number + 1)
        store.commit()  # both go to the disk
        store._rotate_files(math.inf)
    put_requests(store, 9)
    store._rotate_files(math.inf)
    put_requests(store, 10)
    store.places.claim.release()  # as if it had been killed

    waiting = [
        int(each.split()[0]) for each in requests(store.settings.directory, "metrics", memory)
    ]
    assert waiting == [*range(1, 11)]
    (contents,) = inspect_buffer(store.settings.directory, memory)
    assert contents.waiting["metrics"] == store.waiting("metrics")
    store = open_store(journal=memory, sync=60)
    put_requests(store, 11)
    store.interrupt("metrics", broken=False)
    assert drain(store) == [*range(1, 12)]


def test_in_the_order_of_time_there_are_no_live_requests(open_store: Open) -> None:
    store = open_store(order="time")
    put_requests(store, 1, 2)
    store.interrupt("metrics", broken=True)
    put_requests(store, 3)
    assert drain(store, live=True) == []
    assert drain(store) == [1, 2, 3]


def test_the_next_process_goes_on_in_order_whatever_the_clock_says(open_store: Open) -> None:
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


def test_process_claims_a_directory_and_takes_over_orphaned_ones(
    open_store: Open, folder: Path
) -> None:
    first, second = open_store(), open_store()
    put_requests(first, 1)
    put_requests(second, 2, 3)
    second.journal.add(second.journal.series(Frame(((1, b""),), 1), b""), b"")
    first.inherit()
    first.interrupt("metrics", broken=False)
    assert {each.name for each in folder.iterdir()} == {"1", "2"}
    assert first.waiting("metrics").items == 2  # the other one lives

    second.close()
    first.inherit()

    assert second.waiting("metrics").items == 3 + 4 + 1
    assert first.waiting("metrics").items == 2 + 3 + 4 + 1
    assert drain(first, max_requests=2) == [2, 3]


@pytest.mark.medium
def test_the_child_of_a_fork_holds_nothing_of_its_parent(open_store: Open) -> None:
    parent = open_store()
    put_requests(parent, 1)
    series = parent.journal.series(Frame(((1, b""),), 1), b"")
    ready, go_on = os.pipe(), os.pipe()

    def restart_store() -> None:  # pragma: no cover - in the child, where nothing is measured
        journal = parent.journal
        parent.restart()
        journal.add(series, b"")  # what an old reference does is not the parent's
        put_requests(parent, 2)
        os.write(ready[1], b"%d" % parent.places.claim.number)
        os.read(go_on[0], 1)

    child = fork_child(restart_store)
    assert os.read(ready[0], 1) == b"2"
    assert parent.journal.waiting() == 0
    parent.close()

    store = open_store()
    assert store.places.claim.number == 1  # though the child lives
    assert drain(store) == [1]
    os.write(go_on[1], b".")
    assert wait_for_child(child) == 0
    store.inherit()
    assert drain(store) == [2]


def test_the_oldest_spans_make_room_before_log_events_and_readings(open_store: Open) -> None:
    store = open_store(size=1024**2)
    put_requests(store, *range(5), signal="traces", size=70_000)
    put_requests(store, *range(5), signal="logs", size=70_000)
    put_requests(store, *range(14), size=70_000)
    store.interrupt("metrics", broken=False)

    assert store.dropped("traces") == {"store_full": 1 + 2 + 3 + 4 + 5}
    assert store.dropped("logs") == {"store_full": 1 + 2 + 3 + 4 + 5}
    dropped = store.dropped("metrics").get("store_full", 0)
    found = drain(store)
    assert found == list(range(14 - len(found), 14))  # the newest ones
    assert sum(each % 10 + 1 for each in range(14)) == dropped + store.delivered("metrics")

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


@pytest.mark.parametrize("resend_window", [0, 30])
def test_after_a_kill_what_was_delivered_last_is_sent_again_if_wanted(
    resend_window: float, open_store: Open
) -> None:
    store = open_store(resend_window=resend_window)
    put_requests(store, 1, 2, 3)
    assert drain(store, live=True, max_requests=2) == [1, 2]
    store.places.claim.release()  # as if it had been killed

    store = open_store(resend_window=resend_window)
    assert drain(store) == ([1, 2, 3] if resend_window else [3])
    store.close()

    store = open_store(resend_window=resend_window)  # ended by itself: the collector had answered
    assert drain(store) == []


def test_after_a_kill_only_the_last_files_are_read_whole(
    open_store: Open, folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = open_store(size=2 * 1024**2)
    put_requests(store, *range(31), size=50_000)
    store.places.claim.release()
    read: list[Any] = []
    scan = segments.Segment._scan
    monkeypatch.setattr(segments.Segment, "_scan", lambda self: [read.append(self), scan(self)][1])

    store = open_store(size=2 * 1024**2)

    assert len(list(folder.glob("1/*.otlp"))) >= 10
    assert len(read) <= 3  # the last one on the disk, and what had not come there yet
    assert drain(store) == list(range(31))


# -- Damage ----------------------------------------------------------------------------------------


def damage(path: Path, kind: str, random: random.Random) -> None:
    content = bytearray(path.read_bytes())
    at = random.randrange(len(content))
    if kind == "bit":
        content[at] ^= 1 << random.randrange(8)
    elif kind == "block":
        content[at : at + 4096] = bytes(min(4096, len(content) - at))
    elif kind == "end":
        del content[at:]
    else:
        del content[at : at + 100]
    path.write_bytes(content)


@pytest.mark.thorough
@pytest.mark.parametrize("kind", ["bit", "block", "end", "gap"])
def test_a_damaged_file_costs_what_is_damaged(kind: str, open_store: Open, folder: Path) -> None:
    chance = random.Random(kind)
    for _ in range(15):
        store = open_store()
        put_requests(store, *range(100), size=300)
        store.close()
        (path,) = folder.glob("1/*.otlp")
        damage(path, kind, chance)

        store = open_store()
        found = drain(store)
        lost = sum(each % 10 + 1 for each in set(range(100)) - set(found))
        counted = store.dropped("metrics").get("damaged", 0)
        store.close()

        assert found == sorted(set(found))
        if kind != "end":
            assert len(found) >= 85
            assert counted == lost
        for each in folder.glob("1/*"):
            each.unlink()


def test_files_of_earlier_releases_are_read(folder: Path, open_store: Open) -> None:
    """Never write these files again: what a release has kept, the next one has to deliver."""
    shutil.copytree(Path(__file__).parents[1] / "data/store", folder)
    found = list(requests(folder, "logs", folder.parent / "memory"))
    assert found == [b"\n\x00second", b"\n\x00third"]  # the first one had been delivered

    store = open_store()
    assert store.waiting("logs") == Waiting(8, 4310, 1_766_000_000_000_000_000)


def test_a_file_of_a_newer_version_is_left_alone(
    open_store: Open, folder: Path, monkeypatch: pytest.MonkeyPatch, caplog: Any
) -> None:
    with monkeypatch.context() as patched:
        patched.setattr(segments, "VERSION", 2)
        store = open_store()
        put_requests(store, 1)
        store.close()
    (path,) = folder.glob("1/*.otlp")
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


# -- Disks that take nothing -----------------------------------------------------------------------


def in_a_small_disk(script: str, tmp_path: Path, mebibytes: int = 2) -> None:
    """Run a script with a small file system of its own, mounted at `disk`."""
    program = textwrap.dedent(script)
    mount = f'mount -t tmpfs -o size={mebibytes}m tmpfs "$1" && exec "$2" -c "$3" "$1" "$4"'
    disk, memory = tmp_path / "disk", tmp_path / "memory"
    disk.mkdir()
    memory.mkdir()
    shell = ["unshare", "-rm", "sh", "-c", mount, "sh"]
    done = run_process(*shell, disk, sys.executable, program, memory, cwd=REPOSITORY)
    assert done.returncode == 0, done.stderr


@pytest.mark.medium
def test_a_full_disk_takes_nothing_new_and_can_be_drained(tmp_path: Path) -> None:
    in_a_small_disk(
        """
        import os, signal, sys
        from pathlib import Path
        from heliograph.store import DiskBuffer, Store, locations
        from tests.store.support import drain, put_requests

        disk, memory = Path(sys.argv[1]), sys.argv[2]
        disk_buffer = DiskBuffer(disk / "kept", journal=memory, batch=60, sync=0)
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
        store.commit()  # removes what is delivered
        assert store.problem is None
        put_requests(store, 20, 21, size=50_000)
        assert drain(store, live=True) == [20, 21]
        assert store.dropped("metrics") == {}
        store.close()
        """,
        tmp_path,
    )


@pytest.mark.medium
def test_readings_outlive_a_kill_once_a_full_disk_has_room(tmp_path: Path) -> None:
    in_a_small_disk(
        """
        import os, signal, sys
        from pathlib import Path
        from heliograph.store import Frame, DiskBuffer, Store, locations

        locations._DISK_RETRY_DELAY_S = 0
        disk = Path(sys.argv[1])
        disk_buffer = DiskBuffer(disk / "kept", journal=disk, batch=60)  # as in a container
        if os.fork() == 0:
            (disk / "other").write_bytes(bytes(os.statvfs(disk).f_bavail * 4096))
            store = Store(disk_buffer)
            assert "No space left on device" in store.problem, store.problem
            series = store.journal.series(Frame(((1, b""),), 1), b"")
            store.away.add("metrics")
            store.journal.add(series, b"")
            (disk / "other").unlink()
            store.commit()
            store.journal.add(series, b"")
            store.commit()
            store.journal.add(series, b"")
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
def test_a_disk_that_becomes_read_only_costs_nothing(tmp_path: Path) -> None:
    in_a_small_disk(
        """
        import subprocess, sys
        from pathlib import Path
        from heliograph.store import DiskBuffer, Store, locations
        from tests.store.support import drain, put_requests

        def mount(how):
            subprocess.run(["mount", "-o", f"remount,{how}", sys.argv[1]], check=True)

        locations._DISK_RETRY_DELAY_S = 0
        disk_buffer = DiskBuffer(Path(sys.argv[1]) / "kept", journal=sys.argv[2], batch=60)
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
        assert sorted(drain(store)) == [1, 2, 5]  # nobody could note that two were delivered
        put_requests(store, 6)
        assert store.problem is None
        store.close()
        """,
        tmp_path,
    )


def test_a_full_disk_is_seen_soon_while_little_is_written(
    open_store: Open, folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(folder: Path) -> None:
        raise OSError(errno.ENOSPC, "No space left on device", str(folder))

    monkeypatch.setattr(stores, "_MAX_UNDIVIDED_WAIT_S", 0.01)
    monkeypatch.setattr(stores, "_STEPS_PER_ROTATION", 10_000)
    store = open_store(batch=0.02, sync=10_000)
    store.interrupt("metrics", broken=False)
    monkeypatch.setattr(locations, "check_free_space", full)
    wait_until(lambda: store.problem is not None)
    assert "No space left on device" in str(store.problem)


def test_memory_is_bounded_while_the_disk_takes_nothing(
    open_store: Open, folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(retention, "MAX_IN_MEMORY_BYTES", 500_000)
    folder.write_text("a file where a folder should be")
    store = open_store(size=2 * 1024**2)
    put_requests(store, *range(20), size=50_000)
    store.interrupt("metrics", broken=False)
    found = drain(store)
    assert found == list(range(20 - len(found), 20))
    assert 5 <= len(found) <= 10
    assert store.dropped("metrics") == {
        "disk_full": sum(each % 10 + 1 for each in range(20 - len(found)))
    }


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
    store.places.claim.release()  # as if it had been killed

    store = open_store()
    assert sorted(drain(store)) == [1, 2, 3]
    with monkeypatch.context() as patch:
        patch.setattr(StoreLocations, "_create_segment", full)
        patch.setattr(StoreLocations, "_create_page_cache_segment", full)
        put_requests(store, 4, signal="logs")
        store.close()
    assert store.dropped("logs") == {"shutdown": 5}
    assert store.waiting("logs").items == 0


def test_a_folder_that_cannot_be_used_is_reported_once(
    open_store: Open, folder: Path, caplog: Any
) -> None:
    folder.write_text("a file where a folder should be")
    store = open_store()
    put_requests(store, 1, 2)
    store.interrupt("metrics", broken=False)
    assert store.problem is not None
    assert drain(store) == [1, 2]
    (line,) = caplog.messages
    assert line.startswith(f"Cannot buffer data in {folder}: Not a directory.")


def test_a_store_can_do_without_a_folder_in_memory(
    open_store: Open, folder: Path, tmp_path: Path, caplog: Any
) -> None:
    (tmp_path / "file").touch()
    store = open_store(journal=tmp_path / "file")
    store.journal.add(store.journal.series(Frame(((1, b""),), 1), b""), b"")
    store._reopen()
    put_requests(store, 1)
    assert store.problem is None
    assert caplog.messages == []
    store.places.claim.release()  # as if it had been killed
    assert open_store().waiting("metrics").items == 1 + 2


def test_readings_that_come_after_the_end_are_counted(open_store: Open) -> None:
    store = open_store()
    series = store.journal.series(Frame(((1, b""),), 1), b"")
    store.close()
    store.journal.add(series, b"")
    assert store.dropped("metrics") == {"shutdown": 1}


def test_a_folder_is_used_as_soon_as_it_can_be(
    open_store: Open, folder: Path, monkeypatch: pytest.MonkeyPatch, caplog: Any
) -> None:
    monkeypatch.setattr(locations, "_DISK_RETRY_DELAY_S", 0)
    folder.write_text("a file where a folder should be")
    store = open_store(journal=folder / "journal")  # as in a container
    series = store.journal.series(Frame(((1, b""),), 1), b"")
    put_requests(store, 1, 2)
    store.commit()
    assert store.problem is not None
    folder.unlink()

    store._reopen()
    put_requests(store, 3)
    store.commit()
    for _ in range(3):  # the journal goes to its file with the next batch
        store.journal.add(series, b"")
        store.commit()
    store.journal.add(series, b"")

    assert store.problem is None
    assert caplog.messages[1:] == [f"{folder} is writable again"]
    # As if it had been killed: its thread was woken, and must not move what the next store reads.
    with store._committing, store._lock:
        store.places.claim.release()
        assert open_store(journal=folder / "journal").waiting("metrics").items == 2 + 3 + 4 + 4


def test_a_folder_that_is_removed_is_made_again(
    open_store: Open, folder: Path, monkeypatch: pytest.MonkeyPatch, caplog: Any
) -> None:
    monkeypatch.setattr(locations, "_DISK_RETRY_DELAY_S", 0)
    store = open_store(sync=0)
    put_requests(store, 1)
    shutil.rmtree(folder)
    store.commit()
    assert "No such file or directory" in str(store.problem)
    put_requests(store, 2)

    store._reopen()
    store.commit()

    assert store.problem is None
    store.places.claim.release()  # as if it had been killed
    assert drain(open_store()) == [1, 2]  # the first one could still be read


def with_closed_files(open_store: Open) -> Store:
    """A store whose requests 1 and 2 are in a file each, which it has not opened."""
    for number in (1, 2):
        before = open_store(sync=0)
        put_requests(before, number)
        before.close()
    return open_store(sync=0)


def test_closed_files_of_a_removed_folder_are_counted_as_lost_at_once(
    open_store: Open, folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(locations, "_DISK_RETRY_DELAY_S", 0)
    store = with_closed_files(open_store)
    shutil.rmtree(folder)
    store.commit()

    assert store.dropped("metrics") == {"damaged": 2 + 3}
    assert store.waiting("metrics").items == 0
    put_requests(store, 3)
    store.interrupt("metrics", broken=False)
    assert drain(store) == [3]


def test_a_removed_file_is_counted_while_the_collector_is_away(
    open_store: Open, folder: Path
) -> None:
    store = with_closed_files(open_store)
    store.interrupt("metrics", broken=False)
    max(folder.glob("1/metrics-*.otlp")).unlink()
    store.commit()

    assert (store.dropped("metrics"), store.waiting("metrics").items) == ({"damaged": 3}, 2)


def test_a_removed_file_does_not_hold_up_the_backlog(open_store: Open, folder: Path) -> None:
    store = with_closed_files(open_store)
    min(folder.glob("1/metrics-*.otlp")).unlink()

    assert drain(store) == [2]
    assert store.dropped("metrics") == {"damaged": 2}
    assert store.waiting("metrics").items == 0


def test_a_removed_folder_is_made_again_long_before_the_next_sync(
    open_store: Open, folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(locations, "_DISK_RETRY_DELAY_S", 0)
    monkeypatch.setattr(stores, "_STEPS_PER_ROTATION", 1000)
    store = open_store(sync=3600)
    store.away.add("metrics")
    put_requests(store, 1)
    shutil.rmtree(folder)
    wait_until(lambda: (disk := store.places.disk) is not None and disk.exists())


@pytest.mark.medium
def test_a_folder_without_rights_is_named_once_and_used_when_it_has_them(tmp_path: Path) -> None:
    program = textwrap.dedent(
        """
        import logging, os, sys
        from pathlib import Path
        from heliograph.store import DiskBuffer, Store, locations
        from heliograph.store import store as stores
        from tests.store.support import drain, put_requests
        from tests.support.waiting import wait_until

        logging.basicConfig(format="%(message)s", stream=sys.stdout)
        locations._DISK_RETRY_DELAY_S = 0
        stores._STEPS_PER_ROTATION = 1000
        folder = Path(sys.argv[1], "kept")
        store = Store(DiskBuffer(folder, journal=sys.argv[1] + "/memory", batch=60, sync=0))
        put_requests(store, 1)
        store.commit()
        os.chmod(folder, 0)
        for number in range(2, 9):
            put_requests(store, number)
            store.commit()
        assert "Permission denied" in store.problem, store.problem
        os.chmod(folder, 0o700)
        put_requests(store, 9)
        store.commit()
        assert store.problem is None, store.problem
        assert drain(store, live=True) == list(range(1, 10))

        os.chmod(store.places.disk, 0o500)  # nothing waits, so nothing is written
        wait_until(lambda: store.problem is not None)
        assert "Permission denied" in store.problem, store.problem
        os.chmod(store.places.disk, 0o700)
        store.close()
        """
    )
    # Root may do everything, unless this is taken away.
    rights = ["setpriv", "--bounding-set", "-dac_override,-dac_read_search"]
    done = run_process(
        *(rights if os.geteuid() == 0 else ()),
        sys.executable,
        "-c",
        program,
        tmp_path,
        cwd=REPOSITORY,
    )
    assert done.returncode == 0, done.stderr
    kept = tmp_path / "kept"
    refused, taken, *_ = done.stdout.splitlines()
    assert refused.startswith(
        f"Cannot buffer data in {kept}: Permission denied. Until that is fixed"
    )
    assert taken == f"{kept} is writable again"


def test_a_request_beyond_every_limit_is_counted(
    open_store: Open, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stores, "_MAX_REQUEST_BYTES", 10)
    store = open_store()
    put_requests(store, 3, size=10)
    store.put("metrics", b"", 0, 1)
    assert store.dropped("metrics") == {"unencodable": 4}
    assert store.waiting("metrics").items == 0


def test_data_added_after_close_is_counted(open_store: Open, folder: Path) -> None:
    store = open_store()
    put_requests(store, 1)
    store.close()
    files = {each: each.read_bytes() for each in folder.glob("1/*")}
    put_requests(store, 2)
    store.close()
    assert store.dropped("metrics") == {"shutdown": 3}
    assert {each: each.read_bytes() for each in folder.glob("1/*")} == files
