# SPDX-License-Identifier: Apache-2.0
"""Streams without an event loop: `with`, and a blocking `for`."""

from __future__ import annotations

import signal
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import anyio
import anyio.to_thread
import pytest

from heliograph import Telemetry
from heliograph.stream import Stream, events
from tests.support.processes import run_in_child
from tests.support.threads import run_concurrently
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import wait_until

each_backend = pytest.mark.parametrize("backend", ["asyncio", "trio"])


@pytest.fixture
def pool() -> Iterator[ThreadPoolExecutor]:
    with ThreadPoolExecutor() as pool:
        yield pool


@pytest.fixture
def stream(telemetry: Telemetry, pool: ThreadPoolExecutor) -> Iterator[Stream]:
    """A stream that is closed before the pool waits for its readers."""
    stream = events("a.b", telemetry=telemetry)
    yield stream
    stream.close()


@pytest.fixture
def without_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep the reader's own timeout from hiding a missing wake-up."""
    monkeypatch.setattr("heliograph.stream._MAX_BLOCKING_WAIT_S", 2 * WAIT_TIMEOUT_S)


def emit(telemetry: Telemetry, *numbers: int) -> None:
    for number in numbers:
        telemetry.execute("a.b", {"n": number})


def read_all(stream: Stream) -> list[int]:
    return [snapshot.measurements["n"] for snapshot in stream]


def wait_for_reader(stream: Stream) -> None:
    wait_until(lambda: stream._buffer.wake is not None)


def test_with_closes_the_stream_and_keeps_its_buffer(telemetry: Telemetry) -> None:
    with events("a.b", telemetry=telemetry) as stream:
        emit(telemetry, 1, 2)
    emit(telemetry, 3)

    assert telemetry.list_handlers() == []
    assert read_all(stream) == [1, 2]
    assert read_all(stream) == []


def test_with_closes_the_stream_and_propagates_an_exception(stream: Stream) -> None:
    with pytest.raises(LookupError), stream:
        raise LookupError

    assert stream.closed


@pytest.mark.usefixtures("without_timeout")
def test_event_wakes_a_waiting_thread(
    stream: Stream, telemetry: Telemetry, pool: ThreadPoolExecutor
) -> None:
    reader = pool.submit(next, stream)
    wait_for_reader(stream)
    emit(telemetry, 1)

    assert reader.result(WAIT_TIMEOUT_S).measurements == {"n": 1}


@pytest.mark.usefixtures("without_timeout")
def test_close_from_another_thread_ends_the_loop(stream: Stream, pool: ThreadPoolExecutor) -> None:
    reader = pool.submit(read_all, stream)
    wait_for_reader(stream)
    stream.close()

    assert reader.result(WAIT_TIMEOUT_S) == []


@pytest.mark.medium
def test_loop_ends_although_an_emitter_was_interrupted_before_waking_it(
    stream: Stream, telemetry: Telemetry, pool: ThreadPoolExecutor
) -> None:
    def interrupt() -> None:
        raise KeyboardInterrupt

    reader = pool.submit(read_all, stream)
    wait_for_reader(stream)
    with pytest.raises(KeyboardInterrupt), stream, stream._buffer.lock:  # noqa: PT012 - one step
        stream._buffer.wake = interrupt
        emit(telemetry, 1)

    assert reader.result(WAIT_TIMEOUT_S) == [1]


@pytest.mark.medium
def test_loop_ends_in_a_child_that_was_forked_while_a_thread_was_reading(
    stream: Stream, pool: ThreadPoolExecutor
) -> None:
    pool.submit(read_all, stream)
    wait_for_reader(stream)

    assert run_in_child(partial(read_all, stream)) == 0


@pytest.mark.usefixtures("without_timeout")
def test_event_that_arrives_just_before_the_wait_is_not_missed(
    stream: Stream, telemetry: Telemetry, pool: ThreadPoolExecutor
) -> None:
    emit(telemetry, 1)  # as if the reader had just found the buffer empty

    pool.submit(stream._buffer.block_until_ready).result(WAIT_TIMEOUT_S)

    assert next(stream).measurements == {"n": 1}


def test_overflow_is_counted_at_the_gap(telemetry: Telemetry) -> None:
    with events("a.b", capacity=2, telemetry=telemetry) as stream:
        emit(telemetry, *range(5))

    assert [(item.measurements["n"], item.dropped) for item in stream] == [(3, 3), (4, 0)]


@pytest.mark.medium
def test_events_of_several_threads_arrive_once_and_in_order(
    telemetry: Telemetry, pool: ThreadPoolExecutor
) -> None:
    batches = [range(start, start + 1000) for start in range(0, 4000, 1000)]
    with events("a.b", capacity=4000, telemetry=telemetry) as stream:
        reader = pool.submit(read_all, stream)
        run_concurrently(*(partial(emit, telemetry, *batch) for batch in batches))

    numbers = reader.result(WAIT_TIMEOUT_S)
    for batch in batches:
        assert [number for number in numbers if number in batch] == list(batch)


@pytest.mark.skipif(sys.platform == "win32", reason="needs pthread_kill")
class TestSignals:
    @pytest.fixture(autouse=True)
    def default_interrupt_handler(self) -> Iterator[None]:
        previous = signal.signal(signal.SIGINT, signal.default_int_handler)
        yield
        signal.signal(signal.SIGINT, previous)

    @staticmethod
    def interrupt(stream: Stream, thread_id: int | None) -> None:
        wait_for_reader(stream)
        signal.pthread_kill(thread_id or threading.get_ident(), signal.SIGINT)

    @pytest.mark.parametrize("receiver", ["the reader", "another thread"])
    def test_ctrl_c_interrupts_the_loop_and_leaves_the_stream_readable(
        self, stream: Stream, telemetry: Telemetry, pool: ThreadPoolExecutor, receiver: str
    ) -> None:
        pool.submit(
            self.interrupt, stream, threading.get_ident() if receiver == "the reader" else None
        )
        # If Ctrl-C lands in coverage's callback, Python leaves `sys.exception()` set, which would
        # affect later tests. A generator has its own exception state, and discards it.
        events = (event for event in stream)
        with pytest.raises(KeyboardInterrupt):
            next(events)

        emit(telemetry, 1)
        assert next(stream).measurements == {"n": 1}

    def test_signal_handler_can_emit_and_close(
        self, stream: Stream, telemetry: Telemetry, pool: ThreadPoolExecutor
    ) -> None:
        def shut_down(*_: object) -> None:
            emit(telemetry, 1)
            stream.close()

        signal.signal(signal.SIGINT, shut_down)
        pool.submit(self.interrupt, stream, threading.get_ident())

        assert read_all(stream) == [1]


@each_backend
class TestEventLoops:
    def test_open_stream_refuses_to_block_a_loop_even_if_an_event_is_buffered(
        self, stream: Stream, telemetry: Telemetry, backend: str
    ) -> None:
        async def main() -> None:
            emit(telemetry, 1)
            with pytest.raises(RuntimeError, match="async for"):
                next(stream)
            assert (await anext(stream)).measurements == {"n": 1}

        anyio.run(main, backend=backend)

    def test_closed_stream_can_be_drained_on_a_loop(
        self, stream: Stream, telemetry: Telemetry, backend: str
    ) -> None:
        async def main() -> list[int]:
            with stream:
                emit(telemetry, 1, 2)
            return read_all(stream)

        assert anyio.run(main, backend=backend) == [1, 2]

    def test_thread_is_rejected_while_a_task_reads(
        self, stream: Stream, telemetry: Telemetry, backend: str
    ) -> None:
        async def read() -> None:
            assert (await anext(stream)).measurements == {"n": 1}

        async def main() -> None:
            async with anyio.create_task_group() as group:
                group.start_soon(read)
                await anyio.wait_all_tasks_blocked()
                with pytest.raises(RuntimeError, match="one stream for each reader"):
                    await anyio.to_thread.run_sync(read_all, stream)
                emit(telemetry, 1)

        anyio.run(main, backend=backend)

    def test_other_readers_are_rejected_while_a_thread_reads(
        self, stream: Stream, telemetry: Telemetry, pool: ThreadPoolExecutor, backend: str
    ) -> None:
        reader = pool.submit(read_all, stream)
        wait_for_reader(stream)

        with pytest.raises(RuntimeError, match="one stream for each reader"):
            anyio.run(anext, stream, backend=backend)
        with pytest.raises(RuntimeError, match="one stream for each reader"):
            next(stream)
        emit(telemetry, 1)
        stream.close()

        assert reader.result(WAIT_TIMEOUT_S) == [1]
