# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

import pickle
import tracemalloc

import pytest
from hypothesis import given
from hypothesis import strategies as st

from heliograph.erlang._frames import FRAME_LIMIT, frame
from heliograph.partisan.errors import FrameError
from heliograph.partisan.wire import FrameReader


@pytest.mark.medium
@given(st.lists(st.binary(max_size=40)), st.data())
def test_frames_round_trip_for_any_chunking(payloads: list[bytes], data: st.DataObject) -> None:
    stream = b"".join(map(frame, payloads))
    cuts = sorted(data.draw(st.lists(st.integers(0, len(stream)))))
    reader = FrameReader()

    frames = [
        payload
        for start, end in zip([0, *cuts], [*cuts, len(stream)], strict=True)
        for payload in reader.feed(stream[start:end])
    ]

    assert frames == payloads


@pytest.mark.medium
@pytest.mark.parametrize("chunk_size", [1, 3, 4096, 5000, 70_000])
def test_large_frame_is_reassembled(chunk_size: int) -> None:
    payload = bytes(range(256)) * 800
    stream = frame(payload) + frame(b"next")
    reader = FrameReader()

    frames = [
        received
        for start in range(0, len(stream), chunk_size)
        for received in reader.feed(stream[start : start + chunk_size])
    ]

    assert frames == [payload, b"next"]


def test_chunks_of_mixed_sizes_stay_in_order() -> None:
    payload = bytes(range(256)) * 100
    stream = frame(payload)
    reader = FrameReader()
    start = 0
    frames: list[bytes] = []
    for size in (10, 5000, 10, 10, 4090, 6000, 1, 20_000):
        frames += reader.feed(stream[start : start + size])
        start += size

    assert frames == [payload]


@pytest.mark.slow
def test_memory_is_bounded_for_one_byte_chunks() -> None:
    size = 300_000
    stream = frame(bytes(size))
    reader = FrameReader()

    tracemalloc.start()
    try:
        frames = [
            received for i in range(len(stream)) for received in reader.feed(stream[i : i + 1])
        ]
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert frames == [bytes(size)]
    assert peak < 3 * size


def test_declared_frame_length_allocates_no_memory() -> None:
    reader = FrameReader()

    tracemalloc.start()
    try:
        assert list(reader.feed(FRAME_LIMIT.to_bytes(4) + b"some")) == []
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert peak < 10_000


@pytest.mark.security
def test_oversized_frame_raises_after_earlier_frames_are_yielded() -> None:
    reader = FrameReader(limit=10)
    frames = reader.feed(frame(b"x" * 10) + b"\x00\x00\x00\x0b")

    assert next(frames) == b"x" * 10
    with pytest.raises(FrameError, match="announces 11 bytes, but the limit is 10") as caught:
        next(frames)
    assert (caught.value.length, caught.value.limit) == (11, 10)
    assert str(pickle.loads(pickle.dumps(caught.value))) == str(caught.value)
    # The usual cause is an HTTP client.
    with pytest.raises(FrameError, match="a different protocol"):
        list(FrameReader().feed(b"GET / HTTP/1.1\r\n"))


def test_zero_limit_is_rejected() -> None:
    with pytest.raises(ValueError, match="at least 1 byte, not 0"):
        FrameReader(limit=0)


def test_caller_may_reuse_its_read_buffer() -> None:
    data = frame(b"a" * 10_000)
    reader = FrameReader()
    buffer = bytearray(data[:5000])

    assert list(reader.feed(buffer)) == []
    buffer[:] = b"z" * 5000
    assert list(reader.feed(data[5000:])) == [b"a" * 10_000]
