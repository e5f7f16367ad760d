# SPDX-License-Identifier: Apache-2.0
"""A buffer file that is truncated at any length loses only the records beyond that length."""

from __future__ import annotations

import gzip
import os
from contextlib import closing
from pathlib import Path

import pytest

from heliograph.store import DiskBuffer, Store
from heliograph.store._inspection import inspect_buffer, requests
from heliograph.store._journal import Journal, read_journals
from heliograph.store._segment import Segment
from heliograph.store._segment_files import DiskFile
from tests.store.gauge_points import GAUGE_FRAME, decode_points, encode_attributes, encode_point
from tests.store.support import deliver_requests

REQUESTS = (b"first", b"second", b"third")
FILES_PER_STORE = 64
TOTALS_END = 128
"""The offset at which a segment's header has stated its number of items."""


@pytest.fixture
def settings(tmp_path: Path) -> DiskBuffer:
    return DiskBuffer(tmp_path / "buffer", batch=60, journal=tmp_path / "memory")


def write_segment(path: Path, *, killed: bool = False) -> dict[bytes, int]:
    """Write one record for each request, and return the offset at which each ends."""
    segment = Segment(DiskFile(path, new=True), 0)
    ends = {}
    for body in REQUESTS:
        segment.append(gzip.compress(body, mtime=0), 1, 1)
        ends[body] = segment.size
    if killed:
        segment.storage.release()
    else:
        segment.close()
    return ends


def write_truncated_copies(directory: Path, suffix: str, content: bytes, lengths: range) -> None:
    directory.mkdir(parents=True, exist_ok=True)
    for length in lengths:
        (directory / f"logs-{length + 1:012}{suffix}").write_bytes(content[:length])


@pytest.mark.parametrize("killed", [False, True], ids=["closed", "killed"])
@pytest.mark.parametrize(
    "stride",
    [pytest.param(257, id="some lengths"), pytest.param(1, id="all", marks=pytest.mark.slow)],
)
def test_truncated_segment_loses_only_its_incomplete_records(
    settings: DiskBuffer, tmp_path: Path, stride: int, killed: bool
) -> None:
    ends = write_segment(tmp_path / "original", killed=killed)
    content = (tmp_path / "original").read_bytes()
    all_lengths = range(len(content), -1, -stride)[::-1]

    for start in range(0, len(all_lengths), FILES_PER_STORE):
        lengths = all_lengths[start : start + FILES_PER_STORE]
        write_truncated_copies(tmp_path / "buffer/1", ".otlp", content, lengths)
        expected = [body for length in lengths for body in REQUESTS if ends[body] <= length]

        (contents,) = inspect_buffer(settings.directory, settings.journal)
        assert (contents.waiting["logs"].items, contents.unreadable) == (len(expected), {}), lengths
        assert list(requests(settings.directory, "logs", settings.journal)) == expected, lengths
        with closing(Store(settings)) as store:
            assert list(deliver_requests(store, "logs")) == expected, lengths
            if lengths[0] >= TOTALS_END and not killed:
                lost = len(REQUESTS) * len(lengths) - len(expected)
                assert store.dropped("logs").get("damaged", 0) == lost, lengths
        assert not list(tmp_path.glob("buffer/1/*.otlp")), lengths


@pytest.mark.parametrize(("length", "counted"), [(0, 0), (8, 0), (12, 0), (TOTALS_END, 3)])
def test_store_starts_with_a_truncated_header(
    settings: DiskBuffer, tmp_path: Path, length: int, counted: int
) -> None:
    path = tmp_path / "buffer/1/logs-000000000001.otlp"
    path.parent.mkdir(parents=True)
    write_segment(path)
    write_segment(path.with_name("logs-000000000002.otlp"))
    os.truncate(path, length)

    with closing(Store(settings)) as store:
        assert tuple(deliver_requests(store, "logs")) == REQUESTS
        assert store.dropped("logs").get("damaged", 0) == counted


@pytest.mark.slow
def test_truncated_file_of_rejected_requests_yields_its_complete_records(
    settings: DiskBuffer, tmp_path: Path
) -> None:
    ends = write_segment(tmp_path / "original")
    content = (tmp_path / "original").read_bytes()
    lengths = range(len(content) + 1)
    write_truncated_copies(tmp_path / "buffer/1", ".refused", content, lengths)

    rejected = list(requests(settings.directory, "logs", settings.journal, refused=True))

    assert rejected == [body for length in lengths for body in REQUESTS if ends[body] <= length]


@pytest.mark.medium
@pytest.mark.parametrize("pattern", ["*.series", "*.items0"])
def test_truncated_journal_loses_only_its_incomplete_readings(tmp_path: Path, pattern: str) -> None:
    journal = Journal(tmp_path, lambda: None, lambda _: None)
    (path,) = tmp_path.glob(pattern)
    ends = {}
    for device in ("boiler", "pump", "valve"):
        journal.extend(
            [(journal.series(GAUGE_FRAME, encode_attributes(device)), encode_point(1, 0.1))]
        )
        ends[device] = len(path.read_bytes().rstrip(b"\0"))
    files = {file: file.read_bytes().rstrip(b"\0") for file in tmp_path.iterdir()}
    journal.close()

    for length in range(len(files[path]) + 1):
        for file, content in files.items():
            file.write_bytes(content[:length] if file == path else content)

        batches = read_journals(tmp_path)
        devices = [device for batch in batches for device, _, _ in decode_points(batch.request)]
        assert devices == [device for device, end in ends.items() if end <= length], length
        assert not list(tmp_path.iterdir())
