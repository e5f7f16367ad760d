# SPDX-License-Identifier: Apache-2.0
"""Binding fields to a context with `bind`, in blocks, generators and requests."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import gc
import itertools
import multiprocessing
import sys
import threading
import tracemalloc
import weakref
from collections.abc import AsyncIterator, Callable, Generator, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import anyio
import pytest

import heliograph
from heliograph import Telemetry
from heliograph._core.context import (
    MAX_BOUND_FIELDS,
    SavedBindings,
    Scope,
    bound_as_baggage,
    with_bound,
)
from heliograph.otel._recording.handled_request import HandledRequest

Seen = list[Mapping[str, Any]]


@pytest.fixture(autouse=True)
def context() -> Iterator[None]:
    """Keep a test's bindings from reaching the next test."""
    with heliograph.bind():
        yield
    assert heliograph.bound() == {}


@pytest.fixture
def seen(telemetry: Telemetry) -> Seen:
    """The bound fields that a handler saw at each `shop.order.placed` event."""
    snapshots: Seen = []
    telemetry.attach("seen", "shop.order.placed", lambda *_: snapshots.append(heliograph.bound()))
    return snapshots


def test_handler_sees_the_bound_fields(telemetry: Telemetry, seen: Seen) -> None:
    telemetry.execute("shop.order.placed", {})
    heliograph.bind(tenant="acme")
    telemetry.execute("shop.order.placed", {})
    heliograph.bind({"order id": 17}, tenant="ajax")
    telemetry.execute("shop.order.placed", {})

    assert seen == [{}, {"tenant": "acme"}, {"tenant": "ajax", "order id": 17}]


def test_none_unbinds_a_field() -> None:
    heliograph.bind(tenant="acme", user=7)
    heliograph.bind(tenant=None)

    assert heliograph.bound() == {"user": 7}


def test_bound_fields_are_immutable() -> None:
    heliograph.bind(tenant="acme")

    with pytest.raises(TypeError):
        heliograph.bound()["tenant"] = "ajax"  # type: ignore[index]


def test_block_undoes_all_bindings_inside_it() -> None:
    heliograph.bind(service="web")
    with heliograph.bind(tenant="acme"):
        heliograph.bind(order=17, service="shop")
        with heliograph.bind(tenant="ajax"):
            assert heliograph.bound() == {"service": "shop", "tenant": "ajax", "order": 17}
        assert heliograph.bound() == {"service": "shop", "tenant": "acme", "order": 17}

    assert heliograph.bound() == {"service": "web"}


def test_block_is_undone_by_an_exception() -> None:
    with pytest.raises(KeyError), heliograph.bind(tenant="acme"):
        raise KeyError

    assert heliograph.bound() == {}


def test_exit_without_enter_has_no_effect() -> None:
    binding = heliograph.bind(tenant="acme")
    binding.__exit__()
    assert heliograph.bound() == {"tenant": "acme"}

    with binding:
        pass
    binding.__exit__()
    assert heliograph.bound() == {}


@pytest.mark.security
def test_tasks_inherit_fields_and_are_isolated_from_each_other() -> None:
    async def request(tenant: str) -> Mapping[str, Any]:
        heliograph.bind(tenant=tenant)
        await asyncio.sleep(0)
        return await asyncio.create_task(work())

    async def work() -> Mapping[str, Any]:
        await asyncio.sleep(0)
        return await asyncio.to_thread(heliograph.bound)

    async def serve() -> list[Mapping[str, Any]]:
        heliograph.bind(service="shop")
        return await asyncio.gather(request("acme"), request("ajax"))

    assert asyncio.run(serve()) == [
        {"service": "shop", "tenant": "acme"},
        {"service": "shop", "tenant": "ajax"},
    ]


def test_task_that_outlives_a_block_keeps_its_fields() -> None:
    async def serve() -> Mapping[str, Any]:
        ended = asyncio.Event()

        async def send_mail() -> Mapping[str, Any]:
            await ended.wait()
            return heliograph.bound()

        with heliograph.bind(tenant="acme"):
            mail = asyncio.create_task(send_mail())
        ended.set()
        return await mail

    assert asyncio.run(serve()) == {"tenant": "acme"}


def test_thread_inherits_fields_through_a_copied_context() -> None:
    heliograph.bind(tenant="acme")
    snapshots: Seen = []

    def work() -> None:
        snapshots.append(heliograph.bound())

    run = contextvars.copy_context().run
    thread = threading.Thread(target=run, args=(work,))
    thread.start()
    thread.join()
    with ThreadPoolExecutor(1) as pool:
        pool.submit(contextvars.copy_context().run, work).result()

    assert snapshots == [{"tenant": "acme"}] * 2


def _bind_and_report(fields: Mapping[str, Any], queue: Any) -> None:
    with heliograph.bind(fields):
        queue.put(dict(heliograph.bound()))


@pytest.mark.medium
def test_spawned_process_can_bind_fields_passed_as_an_argument() -> None:
    heliograph.bind(tenant="acme")
    context = multiprocessing.get_context("spawn")
    queue = context.SimpleQueue()
    process = context.Process(target=_bind_and_report, args=(dict(heliograph.bound()), queue))
    process.start()

    assert queue.get() == {"tenant": "acme"}
    process.join()


def test_interleaved_generators_leave_no_fields_bound() -> None:
    def rows(tenant: str) -> Iterator[Mapping[str, Any]]:
        with heliograph.bind(tenant=tenant):
            yield heliograph.bound()

    one, other = rows("acme"), rows("ajax")
    assert [next(one), next(other)] == [{"tenant": "acme"}, {"tenant": "ajax"}]
    assert next(one, None) is None
    assert next(other, None) is None

    assert heliograph.bound() == {}


@pytest.mark.medium
def test_abandoned_async_generator_leaves_no_fields_bound() -> None:
    async def rows(tenant: str) -> AsyncIterator[int]:
        with heliograph.bind(tenant=tenant):
            yield 1
            yield 2

    async def work() -> list[Mapping[str, Any]]:
        snapshots = []
        for tenant in ("acme", "ajax"):
            async for _ in rows(tenant):
                break  # asyncio closes the generator in a separate task
            gc.collect()
            for _ in range(5):
                await asyncio.sleep(0)
            snapshots.append(heliograph.bound())
            heliograph.bind(job=tenant)
            with heliograph.bind(step=1):
                snapshots.append(heliograph.bound())
        return snapshots

    assert asyncio.run(work()) == [
        {},
        {"job": "acme", "step": 1},
        {"job": "acme"},
        {"job": "ajax", "step": 1},
    ]


@pytest.mark.medium
def test_repeated_binding_does_not_leak_memory() -> None:
    def work(times: int) -> None:
        for job in range(times):
            heliograph.bind(job=job)
            with heliograph.bind(step=job):
                heliograph.bind(detail=job)

    work(100)
    tracemalloc.start()
    before, _ = tracemalloc.get_traced_memory()
    work(2000)
    after, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()

    assert after - before < 50_000  # 25 bytes per iteration, less than any mapping


def test_oldest_fields_are_evicted_beyond_the_limit() -> None:
    for number in range(MAX_BOUND_FIELDS + 5):
        heliograph.bind({f"field {number}": number})

    assert len(heliograph.bound()) == MAX_BOUND_FIELDS
    assert "field 4" not in heliograph.bound()
    assert "field 5" in heliograph.bound()


def test_bind_rejects_invalid_arguments() -> None:
    with pytest.raises(TypeError, match="field names must be strings, got 7"):
        heliograph.bind({7: "seven"})  # type: ignore[dict-item]
    with pytest.raises(TypeError, match="use bind"):
        heliograph.bind(baggage="3 bags")  # type: ignore[arg-type]

    assert heliograph.bound() == {}


def test_only_baggage_and_declared_fields_are_propagated() -> None:
    heliograph.bind(tenant="acme", baggage=True)
    heliograph.bind(user=7, region="north")
    assert bound_as_baggage() == {"tenant": "acme"}
    assert bound_as_baggage(frozenset({"region"})) == {"tenant": "acme", "region": "north"}

    heliograph.bind(tenant="ajax")
    assert bound_as_baggage() == {}


def test_local_fields_override_received_baggage(monkeypatch: pytest.MonkeyPatch) -> None:
    sender: dict[str, Any] = {}
    monkeypatch.setattr("heliograph._core.context.baggage_sources", [lambda: sender])
    heliograph.bind(user=7)
    assert heliograph.bound() == {"user": 7}

    sender |= {"user": 8, "tenant": "acme"}
    assert heliograph.bound() == {"user": 7, "tenant": "acme"}


class TestRequests:
    """The fields that a request's span receives, and those that remain bound afterward."""

    def test_request_collects_fields_bound_in_tasks(self) -> None:
        request = HandledRequest()
        heliograph.bind(tenant="unknown", step="ask")
        contextvars.copy_context().run(heliograph.bind, tenant="acme", step=None)

        assert request.bound() == {"tenant": "acme"}
        assert heliograph.bound() == {"tenant": "unknown", "step": "ask"}

    def test_request_omits_fields_with_conflicting_values(self) -> None:
        class Incomparable:
            def __eq__(self, _: object) -> bool:
                raise ValueError

            __hash__ = None  # type: ignore[assignment]

        request = HandledRequest()
        for number in range(3):
            with heliograph.bind(line=number, order="A-17", odd=Incomparable()):
                pass
            with heliograph.bind(line=None):
                pass
        assert request.bound() == {"order": "A-17"}

    @pytest.mark.parametrize("temporary", ["recipient", "sender", None])
    def test_block_overrides_a_request_field_only_until_it_exits(self, temporary) -> None:
        request = HandledRequest()
        heliograph.bind(user="sender")
        for _ in range(2):
            with heliograph.bind(user=temporary, gift=7):
                pass
            assert request.bound() == {"user": "sender", "gift": 7}

    def test_request_keeps_the_value_of_the_outermost_block(self) -> None:
        request = HandledRequest()
        with heliograph.bind(user="a"), heliograph.bind(user="b"), heliograph.bind(user="c"):
            pass
        assert request.bound() == {"user": "a"}

    def test_request_omits_a_field_that_a_running_task_overrides(self) -> None:
        request = HandledRequest()
        heliograph.bind(user="sender")
        contextvars.copy_context().run(lambda: heliograph.bind(user="recipient").__enter__())
        assert request.bound() == {}

    def test_block_does_not_restore_a_value_that_another_task_has_replaced(self) -> None:
        request = HandledRequest()
        heliograph.bind(user="anonymous")
        task = contextvars.copy_context()
        with heliograph.bind(user="recipient"):
            task.run(heliograph.bind, user="sender")
        assert request.bound() == {}

    def test_request_keeps_a_value_that_replaces_a_middlewares_default(self) -> None:
        request = HandledRequest()
        with heliograph.bind(user="anonymous"):
            heliograph.bind(user="sender")
        assert request.bound() == {"user": "sender"}

    def test_ending_a_request_unbinds_its_fields(self) -> None:
        with heliograph.bind(service="shop"):
            request = HandledRequest()
            heliograph.bind(tenant="acme")
            task = contextvars.copy_context()
            inner = HandledRequest()
            heliograph.bind(order=17)
            request.end()  # the inner one never ends
            assert heliograph.bound() == {"service": "shop"}
            inner.end()
            assert heliograph.bound() == {"service": "shop"}
        # A task that outlives the request keeps its fields, but can't add any to the span.
        task.run(heliograph.bind, late=True)
        assert task.run(heliograph.bound) == {"service": "shop", "tenant": "acme", "late": True}
        assert request.bound() == {"tenant": "acme"}

    def test_request_limits_the_number_of_fields(self) -> None:
        request = HandledRequest()
        for number in range(MAX_BOUND_FIELDS + 1):
            contextvars.copy_context().run(heliograph.bind, {f"field {number}": number})
        assert len(request.bound()) == MAX_BOUND_FIELDS

    @pytest.mark.medium
    def test_concurrent_worker_threads_stay_within_the_field_limit(
        self, frequent_thread_switches: None
    ) -> None:
        def work(name: str) -> None:
            for number in range(MAX_BOUND_FIELDS):
                heliograph.bind({f"{name} {number}": number})
                with heliograph.bind():
                    pass

        async def handle() -> HandledRequest:
            request = HandledRequest()
            await asyncio.gather(*(anyio.to_thread.run_sync(work, name) for name in "abcd"))
            return request

        assert 0 < len(asyncio.run(handle()).bound()) <= MAX_BOUND_FIELDS

    def test_entering_a_binding_tolerates_a_bind_during_garbage_collection(self) -> None:
        # On Python 3.11, any allocation can start a collection, whose finalizers run Python code
        # and let other threads run. The callback stands in for such a thread.
        def work() -> None:
            heliograph.bind({f"field {number}": number for number in range(MAX_BOUND_FIELDS)})
            binding = heliograph.bind()
            other_thread = contextvars.copy_context()
            names = (f"late {number}" for number in itertools.count())
            # Empty the free list of pairs, because reusing one doesn't start a collection.
            pairs = [(number, number) for number in range(5000)]

            def bind_elsewhere(*_: object) -> None:
                other_thread.run(heliograph.bind, {next(names): True})

            thresholds = gc.get_threshold()
            gc.collect(0)
            gc.callbacks.append(bind_elsewhere)
            gc.set_threshold(MAX_BOUND_FIELDS // 2)
            try:
                with binding:
                    gc.set_threshold(*thresholds)
                    assert heliograph.bound()["field 127"] == 127
            finally:
                gc.set_threshold(*thresholds)
                gc.callbacks.remove(bind_elsewhere)
                pairs.clear()

        async def handle() -> None:
            HandledRequest()
            await anyio.to_thread.run_sync(work)

        asyncio.run(handle())

    def test_worker_thread_shares_its_bindings_with_the_awaiting_task(self) -> None:
        def find_tenant() -> None:
            heliograph.bind(tenant="acme", baggage=True)
            heliograph.bind(user=7, step=None)
            with heliograph.bind(part="address"):
                assert heliograph.bound()["part"] == "address"

        def find_seat() -> None:
            heliograph.bind(seat=1)

        async def handle() -> None:
            HandledRequest()
            heliograph.bind(tenant="unknown", step="ask", baggage=True)
            await anyio.to_thread.run_sync(find_tenant)
            assert heliograph.bound() == {"tenant": "acme", "user": 7}
            assert bound_as_baggage() == {"tenant": "acme"}
            heliograph.bind(user=8)
            await anyio.to_thread.run_sync(find_seat)
            assert heliograph.bound() == {"tenant": "acme", "user": 8, "seat": 1}
            await asyncio.to_thread(heliograph.bind, user=9)
            assert heliograph.bound()["user"] == 8

        asyncio.run(handle())

    def test_bindings_are_not_shared_without_anyio(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.delitem(sys.modules, "anyio")
        request = HandledRequest()
        heliograph.bind(tenant="acme")
        assert not request.shares_bindings()


async def abandon_generator() -> None:
    """Leave a generator's `with bind` block open, for the event loop to close later."""

    async def rows() -> AsyncIterator[int]:
        with heliograph.bind(table="orders", region=None, baggage=True):
            yield 1
            yield 2

    async for _ in rows():
        break


async def let_the_loop_close_generators() -> None:
    for _ in range(3):
        await asyncio.sleep(0)


def test_abandoned_generator_only_unbinds_its_own_fields() -> None:
    async def consume() -> None:
        heliograph.bind(region="eu")
        await abandon_generator()
        heliograph.bind(user="ada")
        with heliograph.bind(tenant="acme"):
            await let_the_loop_close_generators()
            assert heliograph.bound() == {"region": "eu", "user": "ada", "tenant": "acme"}
            assert bound_as_baggage() == {}
        assert heliograph.bound() == {"region": "eu", "user": "ada"}

    asyncio.run(consume())


def test_abandoned_generator_leaves_a_field_that_a_later_block_binds_again() -> None:
    async def consume() -> None:
        await abandon_generator()
        with heliograph.bind(table="orders"):
            await let_the_loop_close_generators()
            assert heliograph.bound() == {"table": "orders"}
        assert heliograph.bound() == {}

    asyncio.run(consume())


def test_field_that_is_bound_again_is_not_evicted_by_the_same_call() -> None:
    heliograph.bind({f"field_{number}": number for number in range(MAX_BOUND_FIELDS)})

    heliograph.bind(field_0="again", extra="new")

    assert heliograph.bound()["field_0"] == "again"
    assert "field_1" not in heliograph.bound()
    assert len(heliograph.bound()) == MAX_BOUND_FIELDS


def read_rows() -> Generator[str]:
    with heliograph.bind(file="a.csv"):
        yield "header"
        yield "row"


def test_closing_a_generator_keeps_the_fields_that_its_consumer_bound() -> None:
    tenants = []
    for tenant in "ABC":
        heliograph.bind(tenant=tenant)
        reader = read_rows()  # closes the previous generator
        next(reader)
        tenants.append(heliograph.bound()["tenant"])
    reader.close()

    assert tenants == ["A", "B", "C"]
    assert heliograph.bound() == {"tenant": "C"}


def test_exhausting_a_generator_keeps_the_fields_of_its_consumers_block() -> None:
    reader = read_rows()
    next(reader)
    with heliograph.bind(tenant="acme"):
        list(reader)
        assert heliograph.bound() == {"tenant": "acme"}

    assert heliograph.bound() == {}


def test_suspended_generator_keeps_only_its_own_fields_after_the_consumers_block() -> None:
    reader = read_rows()
    with heliograph.bind(request=1):
        next(reader)
        heliograph.bind(tenant="acme")
    assert heliograph.bound() == {"file": "a.csv"}

    reader.close()
    assert heliograph.bound() == {}


def test_block_without_fields_also_unbinds_those_of_a_suspended_generator() -> None:
    reader = read_rows()
    with heliograph.bind():
        next(reader)
    assert heliograph.bound() == {}

    heliograph.bind(tenant="acme")
    list(reader)
    assert heliograph.bound() == {"tenant": "acme"}


def test_task_keeps_the_fields_of_a_generator_that_was_closed() -> None:
    reader = read_rows()
    next(reader)
    task = contextvars.copy_context()
    reader.close()

    assert task.run(heliograph.bound) == {"file": "a.csv"}


def test_work_that_reschedules_itself_in_a_block_releases_earlier_values() -> None:
    class Attempt:
        pass

    alive: weakref.WeakSet[Attempt] = weakref.WeakSet()

    def poll() -> contextvars.Context:
        attempt = Attempt()
        alive.add(attempt)
        with heliograph.bind(attempt=attempt):
            return contextvars.copy_context()

    with heliograph.bind(job="poll"):
        successor = poll()
    for _ in range(50):
        successor = successor.run(poll)

    assert len(alive) <= 2
    assert successor.run(heliograph.bound)["job"] == "poll"


def test_bindings_can_be_created_before_they_are_entered() -> None:
    heliograph.bind(user=1)
    with contextlib.ExitStack() as stack:
        for binding in [heliograph.bind(tenant="acme"), heliograph.bind(user=7)]:
            stack.enter_context(binding)
        assert heliograph.bound() == {"tenant": "acme", "user": 7}

    assert heliograph.bound() == {"user": 1}


def test_binding_can_be_entered_again_after_it_has_exited() -> None:
    binding = heliograph.bind(tenant="acme")
    for _ in range(2):
        with binding:
            assert heliograph.bound() == {"tenant": "acme"}
            with pytest.raises(RuntimeError, match="already entered"), binding:
                pass
        assert heliograph.bound() == {}


def test_block_restores_the_field_that_it_evicted() -> None:
    fields = {f"field_{number}": number for number in range(MAX_BOUND_FIELDS)}
    heliograph.bind(fields)
    with heliograph.bind(extra="new"):
        assert "field_0" not in heliograph.bound()

    assert heliograph.bound() == fields


def test_unbound_names_do_not_evict_a_field() -> None:
    heliograph.bind(tenant="acme")
    for number in range(2 * MAX_BOUND_FIELDS):
        heliograph.bind({f"field_{number}": number})
        heliograph.bind({f"field_{number}": None})

    assert heliograph.bound() == {"tenant": "acme"}


def test_ending_a_request_unbinds_the_fields_of_all_nested_requests() -> None:
    request = HandledRequest()
    for depth in range(3):
        heliograph.bind(depth=depth)
        HandledRequest()
    request.end()

    assert heliograph.bound() == {}


def fields_after_worker_thread(function: Callable[[], object]) -> Mapping[str, Any]:
    """Run a function as FastAPI runs a synchronous dependency, and return what is then bound."""

    async def handle() -> Mapping[str, Any]:
        HandledRequest()
        await anyio.to_thread.run_sync(function)
        return heliograph.bound()

    return asyncio.run(handle())


def test_block_in_a_worker_thread_restores_the_field_that_it_replaced() -> None:
    def find_tenant() -> None:
        heliograph.bind(tenant="acme")
        with heliograph.bind(tenant="system"):
            pass

    assert fields_after_worker_thread(find_tenant) == {"tenant": "acme"}


def test_block_in_a_worker_thread_undoes_the_bindings_inside_it() -> None:
    def import_line() -> None:
        with heliograph.bind():
            heliograph.bind(line=7)

    assert fields_after_worker_thread(import_line) == {}


def test_block_undoes_the_bindings_of_a_worker_thread_that_it_awaited() -> None:
    async def handle() -> None:
        HandledRequest()
        with heliograph.bind(order=17):
            await anyio.to_thread.run_sync(heliograph.bind, {"line": 7})
            assert heliograph.bound() == {"order": 17, "line": 7}
        assert heliograph.bound() == {}

    asyncio.run(handle())


def test_blocks_in_concurrent_worker_threads_are_isolated(frequent_thread_switches: None) -> None:
    def import_line(line: int) -> None:
        for _ in range(100):
            with heliograph.bind(line=line):
                assert heliograph.bound() == {"line": line}

    async def handle() -> None:
        HandledRequest()
        await asyncio.gather(*(anyio.to_thread.run_sync(import_line, line) for line in range(4)))
        assert heliograph.bound() == {}

    asyncio.run(handle())


def test_block_unbinds_the_fields_of_a_scope_that_was_left_open() -> None:
    with heliograph.bind(job=1):
        scope = Scope()
        heliograph.bind(tenant="acme")
    heliograph.bind(user=7)
    scope.end()

    assert heliograph.bound() == {"user": 7}


def test_binding_from_an_earlier_block_can_be_entered() -> None:
    with heliograph.bind():
        binding = heliograph.bind(tenant="acme")
    with binding:
        assert heliograph.bound() == {"tenant": "acme"}

    assert heliograph.bound() == {}


def test_saved_bindings_are_swapped_in_and_out() -> None:
    with heliograph.bind(tenant="acme"):
        saved = SavedBindings()
    saved.swap()
    assert heliograph.bound() == {"tenant": "acme"}

    saved.swap()
    assert heliograph.bound() == {}


def test_new_scope_discards_the_fields_of_all_scopes_that_ended_elsewhere() -> None:
    outer = Scope()
    heliograph.bind(tenant="acme")
    inner = Scope()
    heliograph.bind(order=17)
    connection = contextvars.copy_context()
    inner.end()
    outer.end()

    connection.run(Scope)

    assert connection.run(heliograph.bound) == {}


@pytest.mark.parametrize("is_nested", [False, True])
def test_new_scope_outlives_the_scope_in_which_it_started(is_nested: bool) -> None:
    heliograph.bind(region="north")
    if is_nested:
        Scope()
    receive = Scope()
    heliograph.bind(partition=3)
    message = Scope()
    receive.end()

    heliograph.bind(tenant="acme")
    assert heliograph.bound() == {"region": "north", "tenant": "acme"}
    message.end()
    assert heliograph.bound() == {"region": "north"}


def test_binding_skips_scopes_that_were_handed_over_but_are_not_in_use() -> None:
    class DispatchedScope(Scope):
        is_handed_over = False

        def on_handover(self) -> None:
            self.is_handed_over = True

        def is_dispatched(self) -> bool:
            return self.is_handed_over

    messages = []
    for _ in range(2):
        receive = Scope()
        messages.append(DispatchedScope())
        receive.end()

    heliograph.bind(region="north")
    for message in messages:
        message.end()

    assert heliograph.bound() == {"region": "north"}


def test_inner_scope_that_has_fields_is_left_with_the_outer_one() -> None:
    outer = Scope()
    inner = Scope()
    heliograph.bind(tenant="acme")
    outer.end()
    heliograph.bind(region="north")
    inner.end()

    assert heliograph.bound() == {"region": "north"}


def test_scopes_that_never_end_do_not_accumulate() -> None:
    class AbandonedScope(Scope):
        pass  # unlike its base, it supports weak references

    abandoned: weakref.WeakSet[Scope] = weakref.WeakSet()
    for _ in range(100):
        request = Scope()
        abandoned.add(AbandonedScope())
        request.end()
    gc.collect()

    assert len(abandoned) < 20


def test_metadata_that_is_not_a_mapping_gets_no_bound_fields() -> None:
    metadata: Any = object()

    with heliograph.bind(tenant="acme"):
        assert with_bound(metadata) is metadata
