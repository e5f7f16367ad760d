# SPDX-License-Identifier: Apache-2.0
"""The JSON Lines handler's format, rotation, drop reports and concurrency."""

from __future__ import annotations

import gc
import json
import os
import signal
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from heliograph import Error, Telemetry
from heliograph.events import JSONLINES_DROPPED
from heliograph.handlers import JsonLines, json_line
from heliograph.handlers import _jsonlines as jsonlines
from heliograph.handlers import _rotating_file as rotating_file
from heliograph.testing import FrozenClock, frozen_clock
from tests.support.processes import fork_child, wait_for_child
from tests.support.threads import run_concurrently

if sys.platform != "win32":
    import fcntl
    import resource

SECOND = 1_000_000_000


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "events.jsonl"


@pytest.fixture
def drops(telemetry: Telemetry) -> list[tuple[int, str]]:
    """Count and reason of each `heliograph.jsonlines.dropped`."""
    seen: list[tuple[int, str]] = []
    telemetry.attach(
        "drops", JSONLINES_DROPPED.name, lambda _e, m, d, _c: seen.append((m["count"], d["reason"]))
    )
    return seen


@pytest.fixture
def clock() -> Iterator[FrozenClock]:
    """A manual clock that starts at 2026-01-02 03:04:05.000000006."""
    with frozen_clock(time_ns=1_767_323_045_000_000_006) as clock:
        yield clock


def power_of_ten(exponent: int) -> int:
    """Return a power of ten. Python can't format one with more than about 4300 digits."""
    return int(10**exponent)


def read(path: Path) -> list[Any]:
    """Parse every line of a file as JSON."""
    text = path.read_bytes().decode("utf-8")
    assert text.endswith("\n")
    return [json.loads(line) for line in text.split("\n")[:-1]]


def numbers(path: Path) -> list[int]:
    return [record["measurements"]["n"] for record in read(path)]


def emit(lines: JsonLines, *given: int) -> None:
    for number in given:
        lines("a.b", {"n": number}, {})


class TestLineFormat:
    def test_line_has_the_time_event_measurements_and_metadata(
        self, path: Path, clock: FrozenClock
    ) -> None:
        with JsonLines(path) as lines:
            lines("a.b", {"n": 1}, {"who": "ä", "result": Error(ValueError("x"))})
        assert path.read_text(encoding="utf-8") == (
            '{"time":"2026-01-02T03:04:05.000000006Z","severity":"INFO","event":"a.b",'
            '"measurements":{"n":1},'
            '"metadata":{"who":"ä","result":{"error":{"type":"ValueError","message":"x"}}}}\n'
        )

    @pytest.mark.medium
    @pytest.mark.parametrize(
        ("system_time", "time"),
        [
            (1_500_000_000_123_456_789, "2017-07-14T02:40:00.123456789Z"),
            (0, "1970-01-01T00:00:00.000000000Z"),
            (-1, "2026-01-02T03:04:05.000000006Z"),
            (2**63, "2026-01-02T03:04:05.000000006Z"),
            ("noon", "2026-01-02T03:04:05.000000006Z"),
        ],
    )
    def test_line_uses_the_events_system_time(
        self, path: Path, clock: FrozenClock, system_time: object, time: str
    ) -> None:
        with JsonLines(path) as lines:
            lines("a.b", {"system_time": system_time}, {})
        assert read(path)[0]["time"] == time

    def test_sensitive_fields_are_omitted(self, path: Path, shop_catalog: Path) -> None:
        with JsonLines(path, catalog=shop_catalog) as lines:
            lines("shop.order.placed", {"count": 1, "margin": 0.5}, {"order_id": "x", "card": "4"})
            lines("other.event", {}, {"card": "kept: nobody has called it sensitive here"})
        placed, other = read(path)
        assert placed["measurements"] == {"count": 1}
        assert placed["metadata"] == {"order_id": "x"}
        assert other["metadata"].keys() == {"card"}

    @pytest.mark.medium
    def test_oversize_line_is_written_with_less_detail(self, path: Path) -> None:
        with JsonLines(path, max_line=1000) as lines:
            lines("a.b", {"n": 1}, {"long": "x" * 5000, "many": list(range(1000))})
        ((record),) = read(path)
        assert record["measurements"] == {"n": 1}
        assert record["metadata"]["long"].endswith("… (5000 characters)")
        assert record["metadata"]["many"][-1] == "… 992 more"
        assert path.stat().st_size <= 1000

    @pytest.mark.medium
    def test_line_that_stays_oversize_is_dropped(
        self, path: Path, telemetry: Telemetry, drops: list[tuple[int, str]]
    ) -> None:
        with JsonLines(path, max_line=256, telemetry=telemetry) as lines:
            lines("a.b", {"n": 1}, {f"key{n}": "x" * 1000 for n in range(8)})
            lines("a.b", {"n": 2}, {})
            assert lines.dropped == 1
        assert numbers(path) == [2]
        assert drops == [(1, "oversize")]

    @pytest.mark.medium
    def test_lone_surrogate_in_a_name_is_escaped(self, path: Path) -> None:
        with JsonLines(path) as lines:
            lines("\ud800", {"n": 1}, {})
        assert [record["event"] for record in read(path)] == ["\\ud800"]

    @pytest.mark.medium
    @pytest.mark.parametrize("event", [["a", "b"], 17, None])
    def test_unencodable_line_is_dropped(
        self, path: Path, telemetry: Telemetry, drops: list[tuple[int, str]], event: Any
    ) -> None:
        with JsonLines(path, telemetry=telemetry) as lines:
            lines(event, {"n": 1}, {})
            emit(lines, 2)
        assert numbers(path) == [2]
        assert drops == [(1, "unencodable")]

    @pytest.mark.slow
    @settings(suppress_health_check=[HealthCheck.function_scoped_fixture], max_examples=50)
    @given(
        event=st.text(st.characters()),
        measurements=st.dictionaries(st.text(), st.floats() | st.integers()),
        metadata=st.dictionaries(
            st.text(st.characters()) | st.integers() | st.binary(),
            st.recursive(
                st.text(st.characters())
                | st.binary()
                | st.floats()
                | st.integers(4_000, 6_000).map(power_of_ten),
                lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner),
            ),
        ),
        max_line=st.integers(256, 20_000),
    )
    def test_any_event_yields_valid_json_within_max_line(
        self,
        tmp_path_factory: pytest.TempPathFactory,
        event: str,
        measurements: dict[str, Any],
        metadata: dict[Any, Any],
        max_line: int,
    ) -> None:
        path = tmp_path_factory.mktemp("any") / "events.jsonl"
        with JsonLines(path, max_line=max_line, telemetry=Telemetry()) as lines:
            lines(event, measurements, metadata)
            lines("a.b", {"n": 1}, {})
        assert len(read(path)) + lines.dropped == 2
        assert max(map(len, path.read_bytes().splitlines(keepends=True))) <= max_line


class TestFile:
    @pytest.mark.medium
    def test_file_is_created_on_the_first_write(self, path: Path) -> None:
        lines = JsonLines(path)
        assert not path.exists()
        emit(lines, 1)
        assert numbers(path) == [1]
        lines.close()

    @pytest.mark.medium
    def test_path_is_unaffected_by_a_change_of_directory(
        self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.chdir(tmp_path)
        lines = JsonLines("events.jsonl")
        monkeypatch.chdir("/")
        emit(lines, 1)
        lines.close()
        assert numbers(tmp_path / "events.jsonl") == [1]

    @pytest.mark.medium
    def test_existing_file_is_appended_to(self, path: Path) -> None:
        for number in range(3):
            with JsonLines(path) as lines:
                emit(lines, number)
        assert numbers(path) == [0, 1, 2]

    @pytest.mark.medium
    def test_partial_last_line_is_terminated_before_the_next(self, path: Path) -> None:
        path.write_text('{"torn')
        with JsonLines(path) as lines:
            emit(lines, 1, 2)
        first, *rest = path.read_text().splitlines()
        assert first == '{"torn'
        assert [json.loads(line)["measurements"]["n"] for line in rest] == [1, 2]

    @pytest.mark.medium
    def test_moved_or_removed_file_is_recreated(self, path: Path) -> None:
        with JsonLines(path) as lines:
            emit(lines, 1)
            path.rename(path.with_suffix(".old"))
            emit(lines, 2)
            path.unlink()
            emit(lines, 3)
        assert numbers(path.with_suffix(".old")) == [1]
        assert numbers(path) == [3]

    def test_file_is_rotated_before_it_exceeds_max_bytes(self, path: Path) -> None:
        with JsonLines(path, max_line=256, max_bytes=1000, backups=2) as lines:
            emit(lines, *range(100))
        files = [path.with_name("events.jsonl.2"), path.with_name("events.jsonl.1"), path]
        assert sorted(path.parent.iterdir()) == sorted(files)
        assert all(file.stat().st_size <= 1000 for file in files)
        kept = [number for file in files for number in numbers(file)]
        assert kept == list(range(100))[-len(kept) :]
        assert len(kept) > 15

    @pytest.mark.medium
    def test_full_file_with_an_external_reader_keeps_its_lines(self, path: Path) -> None:
        with JsonLines(path, max_line=256, max_bytes=1000, backups=20) as lines:
            emit(lines, 0)
            with path.open():  # this prevents renaming on Windows
                emit(lines, *range(1, 50))
        assert sorted(n for file in path.parent.iterdir() for n in numbers(file)) == [*range(50)]

    @pytest.mark.medium
    def test_rotation_without_backups_discards_old_lines(self, path: Path) -> None:
        with JsonLines(path, max_line=256, max_bytes=300, backups=0) as lines:
            emit(lines, *range(10))
        assert list(path.parent.iterdir()) == [path]
        assert path.stat().st_size <= 300
        assert numbers(path)[-1] == 9

    @pytest.mark.medium
    def test_concurrent_rotation_is_left_to_the_other_process(self, path: Path) -> None:
        with JsonLines(path, max_line=256, max_bytes=256) as lines:
            emit(lines, 1)
            with path.open() as others:
                fcntl.flock(others, fcntl.LOCK_EX)
                emit(lines, 2, 3)
            assert numbers(path) == [1, 2, 3]
            emit(lines, 4, 5, 6)
        assert path.with_name("events.jsonl.1").exists()

    @pytest.mark.medium
    def test_concurrent_rotation_is_not_repeated(
        self, path: Path, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        rotated = path.with_name("rotated")

        def flock_after_rotation(file: int, operation: int) -> None:
            path.rename(rotated)

        with JsonLines(path, max_line=256, max_bytes=256) as lines:
            emit(lines, 1, 2)
            monkeypatch.setattr(fcntl, "flock", flock_after_rotation)
            emit(lines, 3)
        assert numbers(rotated) + numbers(path) == [1, 2, 3]
        assert not path.with_name("events.jsonl.1").exists()

    @pytest.mark.medium
    def test_externally_closed_descriptor_is_reopened(self, path: Path, tmp_path: Path) -> None:
        with JsonLines(path) as lines:
            emit(lines, 1)
            assert lines._file.descriptor is not None
            os.close(lines._file.descriptor)
            emit(lines, 2)
            # The descriptor's number is now reused for another file.
            descriptor = lines._file.descriptor
            other = os.open(tmp_path / "other", os.O_RDWR | os.O_CREAT)
            os.dup2(other, descriptor)
            os.close(other)
            emit(lines, 3)
            os.write(descriptor, b"still open")
            os.close(descriptor)
        assert numbers(path) == [1, 2, 3]
        assert (tmp_path / "other").read_text() == "still open"

    @pytest.mark.medium
    def test_pipe_receives_every_line(self, tmp_path: Path) -> None:
        pipe = tmp_path / "pipe"
        os.mkfifo(pipe)
        reader = os.open(pipe, os.O_RDONLY | os.O_NONBLOCK)
        with JsonLines(pipe, max_line=256, max_bytes=256) as lines:
            emit(lines, *range(5))
            got = os.read(reader, 65536)
        os.close(reader)
        assert [json.loads(line)["measurements"]["n"] for line in got.splitlines()] == [
            0,
            1,
            2,
            3,
            4,
        ]

    @pytest.mark.medium
    def test_file_is_closed_when_the_handler_is_collected(self, path: Path) -> None:
        lines = JsonLines(path)
        emit(lines, 1)
        descriptor = lines._file.descriptor
        assert descriptor is not None
        del lines
        gc.collect()
        with pytest.raises(OSError, match="Bad file descriptor"):
            os.fstat(descriptor)

    @pytest.mark.medium
    def test_finalizer_does_not_raise_at_interpreter_shutdown(
        self, path: Path, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        lines = JsonLines(path)
        emit(lines, 1)
        with monkeypatch.context() as ending:
            # Simulate the state of modules during interpreter shutdown.
            ending.setattr(rotating_file, "os", None)
            lines.__del__()
        lines.close()


@contextmanager
def file_size_limit(size: int) -> Iterator[None]:
    """Limit file sizes, so that a write across the limit is partial and the next one fails."""
    ignored = signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))
        signal.signal(signal.SIGXFSZ, ignored)


class TestDroppedLines:
    @pytest.mark.medium
    def test_drops_are_reported_and_writing_recovers(
        self, tmp_path: Path, telemetry: Telemetry, drops: list[tuple[int, str]], clock: FrozenClock
    ) -> None:
        path = tmp_path / "missing" / "events.jsonl"
        with JsonLines(path, telemetry=telemetry) as lines:
            emit(lines, 1, 2, 3)
            assert drops == [(1, "write_failed")]
            clock.advance(1)
            emit(lines, 4)
            assert drops == [(1, "write_failed"), (3, "write_failed")]
            emit(lines, 5)
            path.parent.mkdir()
            emit(lines, 6)
            assert drops == [(1, "write_failed"), (3, "write_failed"), (1, "write_failed")]
            assert lines.dropped == 5
        assert numbers(path) == [6]

    @pytest.mark.medium
    def test_close_reports_pending_drops(
        self, tmp_path: Path, telemetry: Telemetry, drops: list[tuple[int, str]], clock: FrozenClock
    ) -> None:
        lines = JsonLines(tmp_path / "missing" / "events.jsonl", telemetry=telemetry)
        emit(lines, 1, 2)
        lines.close()
        lines.close()
        assert drops == [(1, "write_failed"), (1, "write_failed")]
        clock.advance(1)
        emit(lines, 3)
        assert drops[2:] == [(1, "closed")]

    @pytest.mark.medium
    def test_drop_event_includes_the_path(self, path: Path, telemetry: Telemetry) -> None:
        seen = []
        telemetry.attach("drops", JSONLINES_DROPPED.name, lambda *event: seen.append(event[1:3]))
        lines = JsonLines(path, telemetry=telemetry)
        lines.close()
        emit(lines, 1)
        assert seen == [({"count": 1}, {"path": str(path), "reason": "closed"})]

    @pytest.mark.medium
    def test_drops_are_counted_without_a_listener(self, path: Path, telemetry: Telemetry) -> None:
        lines = JsonLines(path, telemetry=telemetry)
        lines.close()
        emit(lines, 1)
        assert lines.dropped == 1
        assert repr(lines) == f"<JSON lines to {str(path)!r}: 1 dropped>"

    @pytest.mark.medium
    @pytest.mark.parametrize("time_passes", [0, SECOND])
    def test_handling_its_own_drop_events_does_not_loop(
        self, path: Path, telemetry: Telemetry, clock: FrozenClock, time_passes: int
    ) -> None:
        lines = JsonLines(path.parent / "missing" / "x", telemetry=telemetry)
        telemetry.attach_many("lines", ["a.b", JSONLINES_DROPPED.name], lines, on_failure="keep")
        for _ in range(3):
            telemetry.execute("a.b", {"n": 1})
            clock.advance(ns=time_passes)
        lines.close()
        assert lines.dropped < 20

    @pytest.mark.medium
    def test_partial_line_on_a_full_disk_does_not_corrupt_later_lines(
        self, path: Path, telemetry: Telemetry, drops: list[tuple[int, str]]
    ) -> None:
        with JsonLines(path, telemetry=telemetry) as lines:
            emit(lines, 1)
            size = path.stat().st_size
            with file_size_limit(size + 20):
                emit(lines, 2, 3)
            emit(lines, 4, 5)
            assert lines.dropped == 2
        first, torn, *rest = path.read_bytes().splitlines()
        assert len(torn) == 20
        assert [json.loads(line)["measurements"]["n"] for line in (first, *rest)] == [1, 4, 5]

    @pytest.mark.medium
    def test_line_is_dropped_on_a_full_device(
        self, telemetry: Telemetry, drops: list[tuple[int, str]]
    ) -> None:
        full = Path("/dev/full")
        if not full.exists():
            pytest.skip("there is no /dev/full here")
        with JsonLines(full, telemetry=telemetry) as lines:
            emit(lines, 1)
        assert drops == [(1, "write_failed")]


class TestConcurrency:
    @pytest.mark.medium
    def test_concurrent_threads_write_every_line_intact(self, path: Path) -> None:
        def work(first: int) -> None:
            emit(lines, *range(first, first + 200))

        with JsonLines(path, max_line=256, max_bytes=20_000, backups=100) as lines:
            run_concurrently(*[partial(work, 200 * n) for n in range(8)])
        written = [number for file in path.parent.iterdir() for number in numbers(file)]
        assert sorted(written) == list(range(1600))

    @pytest.mark.medium
    def test_two_handlers_share_a_rotating_file_without_loss(self, path: Path) -> None:
        options: dict[str, Any] = {"max_line": 256, "max_bytes": 3_000, "backups": 500}

        def work(lines: JsonLines, first: int) -> None:
            emit(lines, *range(first, first + 300))

        with JsonLines(path, **options) as one, JsonLines(path, **options) as other:
            run_concurrently(partial(work, one, 0), partial(work, other, 300))
        written = [number for file in path.parent.iterdir() for number in numbers(file)]
        assert sorted(written) == list(range(600))

    @pytest.mark.medium
    def test_forked_child_writes_to_the_same_file(self, path: Path, telemetry: Telemetry) -> None:
        lines = JsonLines(path, max_line=256, max_bytes=2_000, backups=100, telemetry=telemetry)
        emit(lines, 0)

        def emit_in_child() -> None:
            emit(lines, *range(100, 200))
            assert lines.dropped == 0

        with lines._lock:  # held while forking: the child must not wait for it
            child = fork_child(emit_in_child)
        emit(lines, *range(1, 100))
        assert wait_for_child(child) == 0
        lines.close()
        written = [number for file in path.parent.iterdir() for number in numbers(file)]
        assert sorted(written) == list(range(200))

    @pytest.mark.medium
    def test_forked_child_does_not_report_its_parents_drops(
        self, path: Path, telemetry: Telemetry, drops: list[tuple[int, str]], clock: FrozenClock
    ) -> None:
        lines = JsonLines(path.parent / "missing" / "x", telemetry=telemetry)
        emit(lines, 1, 2)
        jsonlines._reset_in_child()
        lines.close()
        assert drops == [(1, "write_failed")]

    @pytest.mark.medium
    def test_reentrant_event_is_written_after_the_current_line(
        self, path: Path, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        # A signal handler that emits, called in the middle of a write.
        real_write = os.write

        def interrupted_write(file: int, data: Any) -> int:
            monkeypatch.undo()
            emit(lines, 2, 3)
            return real_write(file, data)

        with JsonLines(path) as lines:
            monkeypatch.setattr(os, "write", interrupted_write)
            emit(lines, 1)
        assert numbers(path) == [1, 2, 3]


class TestConfig:
    @pytest.mark.medium
    def test_json_line_writes_to_the_configured_file(
        self, path: Path, telemetry: Telemetry
    ) -> None:
        telemetry.attach("file", "a.b", json_line, {"path": str(path), "max_line": 300})
        telemetry.execute("a.b", {"n": 1})
        telemetry.execute("a.b", {"n": 2})
        assert numbers(path) == [1, 2]

    @pytest.mark.parametrize(
        ("config", "message"),
        [
            (None, "the option 'path' is missing; the options are path, max_line, max_bytes"),
            ({"path": "x", "rotate": True}, "unknown option 'rotate'; the options are path"),
            ({"path": "x", "max_line": 3}, "max_line must be at least 256, got 3"),
        ],
    )
    def test_invalid_config_is_rejected_at_attach(
        self, telemetry: Telemetry, config: Any, message: str
    ) -> None:
        with pytest.raises(ValueError, match=message):
            telemetry.attach("file", "a.b", json_line, config)
        assert telemetry.list_handlers() == []

    @pytest.mark.parametrize(
        ("options", "error", "message"),
        [
            ({"max_line": 255}, ValueError, "max_line must be at least 256, got 255"),
            (
                {"max_line": 1000, "max_bytes": 999},
                ValueError,
                "max_bytes must be at least 1000, got 999",
            ),
            ({"backups": -1}, ValueError, "backups must be at least 0, got -1"),
            ({"backups": 1.5}, TypeError, "backups must be an integer, got 1.5"),
            ({"max_line": True}, TypeError, "max_line must be an integer, got True"),
            ({"path": "a\0b"}, ValueError, "null character"),
        ],
    )
    def test_invalid_options_are_rejected(
        self, options: Mapping[str, Any], error: type[Exception], message: str
    ) -> None:
        with pytest.raises(error, match=message):
            JsonLines(**{"path": "x", **options})
