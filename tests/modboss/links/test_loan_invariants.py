# SPDX-License-Identifier: Apache-2.0
"""The invariants of a loan, which let a signal handler use a `Device` at any point of a request."""

from __future__ import annotations

import itertools
import select
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from types import SimpleNamespace

import pytest

from heliograph.modboss import Device, DeviceError, Link
from heliograph.modboss._links import loan, loop_thread
from heliograph.modboss.virtual import Refuse, VirtualDevice, VirtualServer
from heliograph.testing import capture
from tests.modboss.links.loan_bench import VALUES, Bank, both_paths, holding_the_turn, open_bench
from tests.modboss.support import interrupted_at
from tests.support.processes import run_python
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import wait_until

pytestmark = [
    pytest.mark.skipif(not hasattr(select, "epoll"), reason="lending needs epoll"),
    # An interrupt can fall between creating a coroutine and starting it.
    pytest.mark.filterwarnings("ignore:coroutine .* was never awaited"),
]
over_both_framings = pytest.mark.parametrize("over", ["tcp", "rtu+tcp"])


@pytest.fixture(autouse=True)
def _short_turn_wait(monkeypatch):
    monkeypatch.setattr(loan, "_MAX_TURN_WAIT_S", 0.002)


def end_loan(link):
    async def take_back():
        link._loan.take_back()

    loop_thread.run(take_back())


# -- The link catches up with the record ----------------------------------------------------------


@pytest.mark.medium
def test_link_only_learns_of_requests_when_the_loan_ends():
    with open_bench() as bench:
        reads = bench.device.link.probe_histories[1].reads
        for name in "cbac":
            bench.device.read(name)
        assert [read.address for read in reads.list_answered()] == [3]
        end_loan(bench.device.link)
        assert [read.address for read in reads.list_answered()] == [2, 0, 1, 3]


@pytest.mark.medium
def test_probes_know_an_early_read_after_a_long_loan(monkeypatch):
    monkeypatch.setattr(loan, "_MAX_ANSWERED_REQUESTS", 8)
    with open_bench() as bench:
        link = bench.device.link
        bench.device.read("c")
        for value in range(30):
            bench.device.write({"a": value})
            assert len(link._loan._answered) <= 8
        end_loan(link)
        assert [read.address for read in link.probe_histories[1].reads.list_answered()] == [2, 3]


@pytest.mark.medium
def test_transaction_ids_continue_across_loans():
    with open_bench() as bench:
        framer = bench.device.link._client.frames
        encode = framer.encode
        ids = []
        framer.encode = lambda unit, number, pdu: ids.append(number) or encode(unit, number, pdu)
        for _ in range(2):
            bench.warm_up()
            end_loan(bench.device.link)
    assert ids == list(range(4, 10))


@pytest.mark.medium
def test_first_response_after_an_outage_is_recorded_immediately():
    second = VirtualDevice(Bank, VALUES, unit=2)
    with (
        VirtualServer(VirtualDevice(Bank, VALUES), second) as server,
        Link(server.transport) as link,
    ):
        healthy = Device(Bank, link, 1)
        recovering = Device(Bank, link, 2, retry=None)
        with second.inject(Refuse(10)), pytest.raises(DeviceError):
            recovering.read("a")
        for _ in range(3):
            healthy.read("a")
        assert not link._loan.has_ended
        assert 2 in link._silent_units.silences
        recovering.read("a")
        assert 2 not in link._silent_units.silences


# -- The loop takes over at any point -------------------------------------------------------------


@pytest.mark.thorough
@both_paths
@over_both_framings
@pytest.mark.parametrize("call", ["read", "write"])
def test_returning_handler_loses_and_repeats_no_request_or_event(call, over, lends):
    with open_bench(over, lends=lends) as bench:
        for point in itertools.count():
            bench.warm_up()
            bench.virtual.clear_log()
            handler = partial(bench.device.write, {"b": point})
            with (
                capture("modboss.response.received") as events,
                interrupted_at(point, handler) as was_interrupted,
            ):
                if call == "read":
                    assert bench.device.read("a") == VALUES["a"]
                else:
                    bench.device.write({"a": point})
            if not was_interrupted.is_set():
                break
            assert sorted(request.address for request in bench.virtual.requests) == [0, 1]
            assert len(events) == 2
    assert point > 20


@pytest.mark.thorough
@over_both_framings
@pytest.mark.parametrize("writer", ["handler", "thread", "finally"])
def test_safe_value_comes_last_after_an_exit_at_any_point(writer, over):
    def write_safe_value():
        bench.device.write({"a": 0})

    def shut_down():
        if writer == "handler":
            write_safe_value()
        elif writer == "thread":
            pool.submit(write_safe_value).result()
        raise SystemExit

    with open_bench(over) as bench, ThreadPoolExecutor(1) as pool:
        for point in itertools.count():
            bench.virtual.clear_log()
            with suppress(SystemExit), interrupted_at(point, shut_down) as was_interrupted:
                bench.device.write({"a": 1})
            if not was_interrupted.is_set():
                break
            if writer == "finally":
                write_safe_value()
            bench.warm_up()
            assert bench.virtual.written in ([("a", 0)], [("a", 1), ("a", 0)])
    assert point > 20


@pytest.mark.thorough
@pytest.mark.parametrize("error_type", [TimeoutError, ValueError])
def test_handlers_exception_is_not_taken_for_a_socket_error(error_type):
    def interrupt():
        raise error_type

    with open_bench() as bench:
        for point in itertools.count():
            bench.warm_up()
            try:
                with interrupted_at(point, interrupt) as was_interrupted:
                    bench.device.read("a")
            except error_type:
                continue
            assert not was_interrupted.is_set()
            break
    assert point > 20


@pytest.mark.medium
def test_loop_waits_for_a_system_call_in_progress():
    is_writing = threading.Event()

    with open_bench() as bench, ThreadPoolExecutor(1) as pool:
        lent = bench.device.link._loan
        file = lent._file

        def write_after_the_loop_has_closed_the_file(frame):
            descriptor = file.fileno()
            is_writing.set()
            wait_until(lambda: file.closed)
            with open(descriptor, "wb", buffering=0, closefd=False) as socket_file:
                return socket_file.write(frame)

        lent._file = SimpleNamespace(
            write=write_after_the_loop_has_closed_the_file,
            read=file.read,
            fileno=file.fileno,
            close=file.close,
        )
        writing = pool.submit(bench.device.write, {"a": 7})
        assert is_writing.wait(WAIT_TIMEOUT_S)
        end_loan(bench.device.link)
        writing.result()
        bench.warm_up()
        assert bench.virtual.written == [("a", 7)]


WITH_TELEMETRY = """
import itertools, sys
from heliograph import otel
from heliograph.modboss import Device, Schema, transport_from_url
from tests.modboss.support import interrupted_at

otel.configure(sys.argv[2], service_name="boiler")
mapping = {"name": "a", "type": "holding_register", "address": 0, "mode": "rw"}
schema = Schema.from_mappings("Bank", [mapping])
transport = transport_from_url(sys.argv[1])
with Device(schema, transport) as lent, Device(schema, transport, close_after=600) as on_loop:
    for point in itertools.count():
        with interrupted_at(point, lambda: on_loop.write({"a": point})) as was_interrupted:
            lent.read("a")
        if not was_interrupted.is_set():
            break
print(point)
"""


@pytest.mark.thorough
def test_handler_does_not_deadlock_with_the_interrupted_requests_telemetry(collector, pytestconfig):
    virtual = VirtualDevice(Bank, VALUES)
    with VirtualServer(virtual) as server:
        arguments = server.url, collector.endpoint()
        points = int(run_python("-c", WITH_TELEMETRY, *arguments, cwd=pytestconfig.rootpath))
    assert points > 20
    assert virtual.written == [("a", point) for point in range(points)]


# -- Order ----------------------------------------------------------------------------------------


@pytest.mark.medium
@pytest.mark.parametrize("takes_over", [False, True])
def test_queued_writes_keep_their_order(takes_over):
    with open_bench() as bench, ThreadPoolExecutor(5) as pool:
        with holding_the_turn(bench):
            writes = []
            for value in range(5):
                writes.append(pool.submit(bench.device.write, {"a": value}))
                bench.wait_for_queue(value + 2)
            if takes_over:
                end_loan(bench.device.link)
        bench.device.write({"a": 5})
        for write in writes:
            write.result()
        assert bench.virtual.written == [("a", value) for value in range(6)]


@pytest.mark.medium
def test_borrower_does_not_overtake_a_call_on_its_way_to_the_loop():
    may_resume = threading.Event()
    with open_bench() as bench, ThreadPoolExecutor(2) as pool:
        link = bench.device.link
        paced = Device(Bank, link, message_spacing=0.001)
        link._scheduler.loop.call_soon_threadsafe(may_resume.wait)
        try:
            first = pool.submit(paced.write, {"a": 1})
            wait_until(lambda: len(link._unqueued_calls) == 1)
            second = pool.submit(bench.device.write, {"a": 0})
            wait_until(lambda: second.done() or len(link._unqueued_calls) == 2)
            assert not bench.virtual.written
        finally:
            may_resume.set()
        first.result()
        second.result()
        assert sorted(bench.virtual.written) == [("a", 0), ("a", 1)]


@pytest.mark.medium
def test_write_that_is_interrupted_in_the_queue_is_not_sent():
    def interrupt(*_):
        raise KeyboardInterrupt

    def send_signal():
        bench.wait_for_queue(2)
        signal.pthread_kill(main_thread, signal.SIGURG)

    main_thread = threading.get_ident()
    previous = signal.signal(signal.SIGURG, interrupt)
    try:
        with open_bench() as bench, ThreadPoolExecutor(1) as pool:
            with holding_the_turn(bench), pytest.raises(KeyboardInterrupt):  # noqa: PT012 - the signal may come early
                pool.submit(send_signal)
                bench.device.write({"a": 7})
            bench.warm_up()
            assert bench.virtual.written == []
    finally:
        signal.signal(signal.SIGURG, previous)
