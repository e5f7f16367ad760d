# SPDX-License-Identifier: Apache-2.0
"""A shutdown lets the application read its inboxes and answer requests, and reports the rest."""

import asyncio
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import anyio
import pytest

from heliograph.partisan import (
    CallError,
    InboxClosedError,
    Limits,
    Node,
    NoReplyError,
    NotConnectedError,
    ProtocolConfig,
    RequestRejectedError,
)
from tests.partisan.node.support import assert_elapsed, receive_exactly
from tests.support.cluster import cluster, make_node, wait_until_connected
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.virtual_time import virtual_time
from tests.support.waiting import async_wait_until, wait_until

DEFAULTS = {"limits": Limits(), "protocol": ProtocolConfig()}
with_and_without_leave = pytest.mark.parametrize("leave", [True, False], ids=["leave", "exit"])


async def shut_down(nodes, node, leave):
    if leave:
        await node.leave()
    await nodes.stop(node)


async def send_jobs(sender, receiver, count):
    for job in range(count):
        await sender.send(receiver.name, "jobs", job, ack=True)
    assert await sender.flush() == 0


def total(telemetry_events, name, **metadata):
    events = telemetry_events.named(f"partisan.message.{name}")
    return sum(
        event.measurements["count"]
        for event in events
        if metadata.items() <= event.metadata.items()
    )


async def read_by_iterating(inbox, process):
    async for job in inbox:
        await process(job)


async def read_by_receiving(inbox, process):
    with suppress(InboxClosedError):
        while True:
            await process(await inbox.receive())


async def read_by_processing(inbox, process):
    with suppress(InboxClosedError):
        while True:
            async with inbox.processing() as job:
                await process(job)


@pytest.mark.parametrize("read", [read_by_iterating, read_by_receiving, read_by_processing])
@with_and_without_leave
def test_backlog_of_slow_jobs_is_processed_before_the_exit(run, caplog, leave, read):
    finished = []

    async def process(job):
        await anyio.sleep(1)
        finished.append(job)

    async def main():
        async with (
            cluster("shop", "worker", **DEFAULTS) as nodes,
            anyio.create_task_group() as tasks,
        ):
            shop, worker = nodes
            tasks.start_soon(read, worker.register("jobs"), process)
            await send_jobs(shop, worker, 4)

            with anyio.fail_after(4.1):
                await shut_down(nodes, worker, leave)

            assert finished == [0, 1, 2, 3]

    run(main)
    assert not caplog.messages


@pytest.mark.medium
@pytest.mark.parametrize("read", [read_by_iterating, read_by_receiving, read_by_processing])
@with_and_without_leave
@virtual_time
async def test_every_task_of_a_pool_finishes_its_last_job(leave, read):
    finished = []

    async def process(job):
        await asyncio.sleep(job / 2 + 1)
        finished.append(job)

    async with cluster("shop", "worker", **DEFAULTS) as nodes, asyncio.TaskGroup() as tasks:
        shop, worker = nodes
        jobs = worker.register("jobs")
        await send_jobs(shop, worker, 5)
        for _ in range(3):
            tasks.create_task(read(jobs, process))

        with assert_elapsed(4.5):
            await shut_down(nodes, worker, leave)

        assert finished == [0, 1, 2, 3, 4]


@virtual_time
async def test_exit_waits_for_the_tasks_that_a_loop_has_started(caplog):
    finished = []

    async def process(job):
        await asyncio.sleep(2)
        finished.append(job)

    async def start_a_task_per_job(jobs):
        async with asyncio.TaskGroup() as tasks:
            async for job in jobs:
                tasks.create_task(process(job))

    async with cluster("shop", "worker", **DEFAULTS) as nodes:
        shop, worker = nodes
        consumer = asyncio.create_task(start_a_task_per_job(worker.register("jobs")))
        await send_jobs(shop, worker, 3)

        await nodes.stop(worker)

        assert consumer.done()
        assert sorted(finished) == [0, 1, 2]
    assert not caplog.messages


@pytest.mark.medium
@with_and_without_leave
@virtual_time
async def test_task_whose_loop_ended_earlier_does_not_delay_the_shutdown(caplog, leave):
    async with cluster("shop", "worker", **DEFAULTS) as nodes:
        shop, worker = nodes
        jobs = worker.register("jobs")
        await send_jobs(shop, worker, 3)
        jobs.close()
        assert [job async for job in jobs] == [0, 1, 2]

        with assert_elapsed(0):
            await asyncio.create_task(shut_down(nodes, worker, leave))

    assert not caplog.messages


@pytest.mark.medium
@virtual_time
async def test_task_that_outlives_its_loop_is_logged_after_the_grace_period(caplog):
    async def read_and_linger(jobs):
        await read_by_iterating(jobs, asyncio.sleep)
        await anyio.sleep_forever()

    async with cluster("worker", **DEFAULTS) as nodes:
        (worker,) = nodes
        consumer = asyncio.create_task(read_and_linger(worker.register("jobs")))
        await asyncio.sleep(1)

        with assert_elapsed(5):
            await nodes.stop(worker)

        consumer.cancel()

    (message,) = caplog.messages
    assert "'jobs'" in message


@pytest.mark.medium
@virtual_time
async def test_closed_inbox_is_drained_although_its_name_was_registered_again():
    async with cluster("shop", "worker", **DEFAULTS) as nodes:
        shop, worker = nodes
        jobs = worker.register("jobs")
        await send_jobs(shop, worker, 3)
        jobs.close()
        worker.register("jobs")
        consumer = asyncio.create_task(read_by_iterating(jobs, asyncio.sleep))

        await nodes.stop(worker)

        assert consumer.done()


@virtual_time
async def test_generator_can_receive_if_each_step_is_a_task():
    async def read(inbox):
        with suppress(InboxClosedError):
            while True:
                yield await inbox.receive()

    async with cluster("worker", **DEFAULTS) as nodes:
        (worker,) = nodes
        jobs = worker.register("jobs")
        await send_jobs(worker, worker, 1)
        stream = read(jobs)

        assert await asyncio.create_task(anext(stream)) == 0
        jobs.close()
        assert await asyncio.create_task(anext(stream, "closed")) == "closed"


async def receive_one(inbox):
    await inbox.receive()


async def poll_one(inbox):
    await inbox.receive(timeout=0)


async def process_one(inbox):
    async with inbox.processing():
        pass


@pytest.mark.parametrize("read", [receive_one, poll_one, process_one])
def test_closed_inbox_yields_to_the_event_loop_before_it_raises(run, read):
    async def main():
        async with make_node("worker") as worker:
            jobs = worker.register("jobs")
            jobs.close()
            with pytest.raises(InboxClosedError):
                await read(jobs)

            async def cancel():
                tasks.cancel_scope.cancel()

            async with anyio.create_task_group() as tasks:
                tasks.start_soon(cancel)
                for _ in range(10):
                    with suppress(InboxClosedError):
                        await read(jobs)
                pytest.fail("the loop has blocked the task that cancels it")

    run(main)


@virtual_time
async def test_receiver_that_replaces_a_finished_one_is_waited_for():
    async with cluster("shop", "worker", **DEFAULTS) as nodes:
        shop, worker = nodes
        jobs = worker.register("jobs")
        await send_jobs(shop, worker, 3)
        await asyncio.create_task(jobs.receive())
        consumer = asyncio.create_task(read_by_receiving(jobs, asyncio.sleep))

        await nodes.stop(worker)

        assert consumer.done()


@virtual_time
async def test_canceled_leave_does_not_shorten_the_grace_period_of_later_calls():
    async with cluster("shop", "worker", **DEFAULTS) as nodes:
        shop, worker = nodes
        worker.serve("orders", "book", asyncio.sleep)
        first = asyncio.create_task(shop.call(worker.name, "orders", "book", [4]))
        await asyncio.sleep(0.1)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(worker.leave(), 3)
        await first
        second = asyncio.create_task(shop.call(worker.name, "orders", "book", [4, "booked"]))
        await asyncio.sleep(0.1)

        await nodes.stop(worker)

        assert await second == "booked"


@pytest.mark.medium
@virtual_time
async def test_unread_work_is_accounted_for_after_a_drain_of_over_a_minute(telemetry_events):
    async with cluster(
        "shop", "worker", **{**DEFAULTS, "limits": Limits(shutdown_timeout=70)}
    ) as nodes:
        shop, worker = nodes
        worker.register("orders")
        jobs = worker.register("jobs")
        consumer = asyncio.create_task(read_by_iterating(jobs, lambda _: anyio.sleep_forever()))
        await send_jobs(worker, worker, 3)
        response = asyncio.create_task(shop.request(worker.name, "orders", 1, timeout=100))
        await asyncio.sleep(0.1)

        await nodes.stop(worker)

        consumer.cancel()
        with pytest.raises(RequestRejectedError):
            await response
    assert total(telemetry_events, "dropped", reason="unread") == 2


@pytest.mark.medium
@virtual_time
async def test_polling_consumer_is_waited_for_while_it_makes_progress():
    async with cluster("shop", "worker", **DEFAULTS) as nodes:
        shop, worker = nodes
        jobs = worker.register("jobs")
        await send_jobs(shop, worker, 10)

        stopping = asyncio.create_task(nodes.stop(worker))
        for job in range(10):
            await asyncio.sleep(0.3)
            assert worker.running
            assert jobs.receive_nowait() == job
        await stopping


@pytest.mark.medium
@pytest.mark.parametrize("read", [read_by_iterating, read_by_receiving, read_by_processing])
@with_and_without_leave
@virtual_time
async def test_idle_node_exits_immediately(leave, read):
    async with cluster("shop", "worker", **DEFAULTS) as nodes:
        shop, worker = nodes
        consumer = asyncio.create_task(read(worker.register("jobs"), asyncio.sleep))
        news = worker.subscribe("news")
        await send_jobs(shop, worker, 1)
        await shop.broadcast("news", 1)
        async for _ in news:
            break
        await asyncio.sleep(1)

        with assert_elapsed(0):
            await shut_down(nodes, worker, leave)

        await consumer


@pytest.mark.medium
@virtual_time
async def test_block_that_has_stopped_reading_does_not_wait_for_itself():
    async with make_node("shop", **DEFAULTS) as shop:
        with anyio.fail_after(1):
            async with make_node("worker", **DEFAULTS) as worker:
                jobs = worker.register("jobs")
                await shop.sync_join(worker.name, worker.listen_addrs)
                await send_jobs(shop, worker, 3)
                await jobs.receive()


@pytest.mark.medium
@virtual_time
async def test_consumer_that_leaves_does_not_wait_for_itself():
    async with cluster("shop", "worker", **DEFAULTS) as (shop, worker):
        jobs = worker.register("jobs")
        await send_jobs(shop, worker, 1)

        async for _ in jobs:
            with assert_elapsed(0):
                await worker.leave()
            jobs.close()


@pytest.mark.medium
@pytest.mark.parametrize(
    ("situation", "lost_count"),
    [("exit", 0), ("leave", 2), ("rejoin", 2), ("sender stops", 2), ("sender restarts", 2)],
)
@virtual_time
async def test_unread_messages_are_reported_within_one_grace_period(
    caplog, telemetry_events, situation, lost_count
):
    async with cluster("shop", "worker", **DEFAULTS) as nodes:
        shop, worker = nodes
        jobs = worker.register("jobs")
        consumer = asyncio.create_task(read_by_iterating(jobs, lambda _: anyio.sleep_forever()))
        await send_jobs(shop, worker, 3)
        await shop.send(worker.name, "jobs", "unacknowledged")
        await asyncio.sleep(1)
        if situation == "rejoin":
            await worker.leave()
            await worker.sync_join(shop.name, shop.listen_addrs)
        elif situation == "sender stops":
            await nodes.stop(shop)
        elif situation == "sender restarts":
            await nodes.restart(shop, join=worker)
            await wait_until_connected(nodes)

        with assert_elapsed(5.5 if situation == "leave" else 5):
            await shut_down(nodes, worker, leave=situation == "leave")

        consumer.cancel()

    assert total(telemetry_events, "unread", target="jobs") == 2
    assert total(telemetry_events, "dropped", reason="unread") == lost_count
    assert "2 in 'jobs'" in caplog.text


@pytest.mark.medium
@pytest.mark.parametrize("sender_kind", ["local", "erlang"])
@virtual_time
async def test_unread_messages_that_nobody_retains_count_as_dropped(telemetry_events, sender_kind):
    options = {"emulate_erlang": sender_kind == "erlang"}
    async with cluster("shop", "worker", **options) as nodes:
        shop, worker = nodes
        jobs = worker.register("jobs")
        await send_jobs(worker if sender_kind == "local" else shop, worker, 6)
        jobs.receive_nowait()

        await nodes.stop(worker)

    assert total(telemetry_events, "unread") == 5
    assert total(telemetry_events, "dropped", reason="unread") == 5


@pytest.mark.medium
@virtual_time
async def test_message_that_is_still_being_processed_at_the_exit_is_logged(caplog):
    async with cluster("shop", "worker", **DEFAULTS) as nodes:
        shop, worker = nodes
        jobs = worker.register("jobs")
        consumer = asyncio.create_task(read_by_iterating(jobs, lambda _: anyio.sleep_forever()))
        await send_jobs(shop, worker, 1)

        await nodes.stop(worker)

        consumer.cancel()

    (message,) = caplog.messages
    assert "still processing" in message
    assert "'jobs'" in message


@pytest.mark.medium
def test_keyboard_interrupt_during_the_drain_reports_unread_messages_on_trio(telemetry_events):
    async def interrupt_once_closed(inbox):
        await async_wait_until(lambda: inbox.closed)
        signal.raise_signal(signal.SIGINT)

    async def run_worker(tasks):
        async with make_node("worker", limits=Limits(shutdown_timeout=WAIT_TIMEOUT_S)) as worker:
            jobs = worker.register("jobs")
            tasks.start_soon(read_by_iterating, jobs, lambda _: anyio.sleep_forever())
            tasks.start_soon(interrupt_once_closed, jobs)
            await send_jobs(worker, worker, 3)
            await async_wait_until(lambda: len(jobs) == 2)

    async def main():
        async with anyio.create_task_group() as tasks:
            with pytest.raises(KeyboardInterrupt):
                await run_worker(tasks)
            tasks.cancel_scope.cancel()

    # This option makes Trio raise the interrupt in the main task, as it does while all tasks wait.
    options = {"restrict_keyboard_interrupt_to_checkpoints": True}
    anyio.run(main, backend="trio", backend_options=options)

    assert total(telemetry_events, "dropped", reason="unread") == 2


@pytest.mark.medium
@with_and_without_leave
def test_accepted_requests_are_answered_while_new_ones_are_rejected(
    run, caplog, telemetry_events, leave
):
    replies = []

    async def respond(request):
        await anyio.sleep(1)
        request.reply(request.message)

    async def main():
        async def request(number):
            replies.append(await shop.request(worker.name, "orders", number))

        async def request_during_the_shutdown():
            await anyio.sleep(0.5)
            with assert_elapsed(0), pytest.raises(RequestRejectedError) as rejection:
                await request(-1)
            assert rejection.value.reason == "shutdown"
            assert not rejection.value.may_have_started

        async with (
            cluster("shop", "worker", **DEFAULTS) as nodes,
            anyio.create_task_group() as tasks,
        ):
            shop, worker = nodes
            tasks.start_soon(read_by_iterating, worker.register("orders"), respond)
            for number in range(3):
                tasks.start_soon(request, number)
            await anyio.sleep(0.1)
            tasks.start_soon(request_during_the_shutdown)
            await shut_down(nodes, worker, leave)

    run(main)
    assert sorted(replies) == [0, 1, 2]
    assert not caplog.messages
    assert total(telemetry_events, "dropped") == 0


@pytest.mark.medium
@pytest.mark.parametrize(("wait_s", "exit_s"), [(3, 3), (60, 5)])
@virtual_time
async def test_unanswered_request_only_delays_the_exit_while_it_is_awaited(wait_s, exit_s):
    async with cluster("shop", "worker", **DEFAULTS) as nodes:
        shop, worker = nodes
        orders = worker.register("orders")
        response = asyncio.create_task(shop.request(worker.name, "orders", 1, timeout=wait_s))
        request = await orders.receive()
        started_at = anyio.current_time()

        await nodes.stop(worker)

        assert anyio.current_time() - started_at == pytest.approx(exit_s, abs=0.05)
        with pytest.raises((NoReplyError, NotConnectedError)) as failure:
            await response
        assert failure.value.may_have_started
        assert not request.reply(2)


@pytest.mark.medium
@with_and_without_leave
@virtual_time
async def test_request_that_nobody_reads_is_rejected_and_removed(leave):
    async with cluster("shop", "worker", **DEFAULTS) as nodes:
        shop, worker = nodes
        orders = worker.register("orders")
        response = asyncio.create_task(shop.request(worker.name, "orders", 1))
        await asyncio.sleep(0.1)

        await shut_down(nodes, worker, leave)

        with pytest.raises(RequestRejectedError):
            await response
        assert not len(orders)


@pytest.mark.medium
@virtual_time
async def test_closed_inbox_counts_as_a_shutdown_for_a_minute(telemetry_events):
    async with cluster("shop", "worker", **DEFAULTS) as (shop, worker):
        worker.register("orders").close()

        await shop.send(worker.name, "orders", 1)
        for requester in (shop, worker):
            with pytest.raises(RequestRejectedError):
                await requester.request(worker.name, "orders", 1)
        await asyncio.sleep(61)
        with pytest.raises(NoReplyError) as timeout:
            await shop.request(worker.name, "orders", 1)

    assert not isinstance(timeout.value, CallError)
    drops = telemetry_events.named("partisan.message.dropped")
    assert [drop.metadata["reason"] for drop in drops] == ["closed", "unknown_name"]


@pytest.mark.medium
@virtual_time
async def test_refusal_is_only_logged_if_it_outlasts_a_restart(caplog):
    async with cluster("shop", "worker", **DEFAULTS) as nodes:
        shop, worker = nodes
        worker.register("jobs").close()
        for name in ("jobs", "misspelled"):
            await shop.send(worker.name, name, 1, ack=True)
        await asyncio.sleep(5)
        await nodes.stop(worker)
        await asyncio.sleep(20)

        worker = await nodes.restart(worker, join=shop)
        assert await receive_exactly(worker.register("jobs"), 1) == [1]
        assert not caplog.messages
        await asyncio.sleep(20)

        [warning] = caplog.messages
        assert "'misspelled'" in warning


@pytest.mark.medium
@with_and_without_leave
def test_blocking_node_lets_threads_finish_jobs_and_requests(caplog, leave):
    finished = []
    has_request = threading.Event()

    def is_shutting_down():
        with pytest.raises(CallError) as failure:
            shop.call(worker.name, "orders", "missing", timeout=WAIT_TIMEOUT_S)
        return failure.value.reason == "shutdown"

    def work(jobs):
        for job in jobs:
            wait_until(is_shutting_down)  # fails once the worker has disconnected
            finished.append(job)

    def respond(orders):
        request = orders.receive()
        has_request.set()
        wait_until(is_shutting_down)
        request.reply("booked")

    with ThreadPoolExecutor() as pool, Node("shop@127.0.0.1") as shop:
        with Node("worker@127.0.0.1", limits=Limits(shutdown_timeout=WAIT_TIMEOUT_S)) as worker:
            pool.submit(work, worker.register("jobs"))
            pool.submit(respond, worker.register("orders"))
            shop.sync_join(worker.name, worker.listen_addrs, timeout=WAIT_TIMEOUT_S)
            for job in range(5):
                shop.send(worker.name, "jobs", job, ack=True)
            assert shop.flush(timeout=WAIT_TIMEOUT_S) == 0
            response = pool.submit(shop.request, worker.name, "orders", 1, timeout=WAIT_TIMEOUT_S)
            assert has_request.wait(WAIT_TIMEOUT_S)
            if leave:
                worker.leave()

        assert finished == [0, 1, 2, 3, 4]
        assert response.result() == "booked"
    assert not caplog.messages


@pytest.mark.medium
def test_blocking_node_waits_for_every_thread_that_receives(caplog):
    has_job = threading.Semaphore(0)

    def work(jobs, may_finish):
        jobs.receive()
        has_job.release()
        wait_until(may_finish)
        with suppress(InboxClosedError):
            while True:
                jobs.receive()

    def is_closed():
        return unused.closed

    with ThreadPoolExecutor() as pool:
        with Node("a@127.0.0.1", limits=Limits(shutdown_timeout=WAIT_TIMEOUT_S)) as node:
            jobs = node.register("jobs")
            unused = node.run(node.node.register, "unused")
            for job in range(3):
                node.send(node.name, "jobs", job, ack=True)
            fast = pool.submit(work, jobs, is_closed)
            assert has_job.acquire(timeout=WAIT_TIMEOUT_S)
            # `run` raises if the node stops in the meantime.
            slow = pool.submit(
                work, jobs, lambda: fast.done() and node.run(asyncio.sleep, 0.3, True)
            )
            assert has_job.acquire(timeout=WAIT_TIMEOUT_S)

        assert [fast.exception(), slow.exception()] == [None, None]
    assert not caplog.messages


def test_blocking_consumer_that_leaves_does_not_wait_for_itself():
    def leave_on_request():
        with Node("a@127.0.0.1", limits=Limits(shutdown_timeout=2 * WAIT_TIMEOUT_S)) as node:
            commands = node.register("commands")
            node.send(node.name, "commands", "leave")
            for _ in commands:
                return node.leave()
        return None

    with ThreadPoolExecutor() as pool:
        assert pool.submit(leave_on_request).result(WAIT_TIMEOUT_S) == 0
