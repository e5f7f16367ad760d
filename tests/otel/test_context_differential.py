# SPDX-License-Identifier: Apache-2.0
"""Runs context scenarios with heliograph's spans and with the SDK's, and compares the results."""

from __future__ import annotations

import asyncio
import contextvars
import inspect
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, asynccontextmanager, closing, contextmanager, suppress
from functools import partial

import pytest
from opentelemetry import baggage, context, trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.sampling import ALWAYS_OFF, DEFAULT_ON

from heliograph.otel._auto_instrumentation.api_spans import UnsampledApiSpan
from heliograph.otel._conversion.spans import SpanBridge
from heliograph.otel._propagation.propagator import OtelPropagator
from tests.support.bakery import bakery_catalog
from tests.support.exporting import run_script

KNEAD = "bakery.knead"
TRACER = TracerProvider(shutdown_on_exit=False).get_tracer("library")
REMOTE = trace.SpanContext(0xAB, 0xCD, is_remote=True, trace_flags=trace.TraceFlags(1))
HEADERS = {"traceparent": f"00-{'12' * 16}-{'34' * 8}-01", "baggage": "sender=till"}


class Worker:
    """Opens spans for a scenario, and records what is current at its checkpoints."""

    def __init__(self, span):
        self.span = span
        self.suspended = []
        self.observed = []
        self._names = {0: "nothing", REMOTE.span_id: "remote"}

    def name(self, name):
        """Name the current span."""
        if span_id := trace.get_current_span().get_span_context().span_id:
            self._names[span_id] = name

    def observe(self):
        """Record the parent and the baggage keys that an outgoing request would carry."""
        span_id = trace.get_current_span().get_span_context().span_id
        self.observed.append("+".join([self._names.get(span_id, "unnamed"), *baggage.get_all()]))

    def suspend(self, span=None):
        """Return a generator that is suspended inside a span."""

        def rows():
            with span or self.span():
                self.name("generator")
                yield

        self.suspended.append(rows())
        next(self.suspended[-1])
        return self.suspended[-1]


def run(scenario, span=partial(TRACER.start_as_current_span, "job")):  # noqa: B008 - stateless
    worker = Worker(span)
    isolated = contextvars.Context()
    result = isolated.run(scenario, worker)
    if inspect.iscoroutine(result):
        isolated.run(asyncio.run, result)
    for generator in worker.suspended:
        isolated.run(generator.close)
    return worker.observed


@pytest.fixture(params=["sampled", "unsampled", "two bridges"])
def span(request, create_harness):
    harness = create_harness(sampler=ALWAYS_OFF if request.param == "unsampled" else DEFAULT_ON)
    second = SpanBridge(
        bakery_catalog(),
        tracer_provider=TracerProvider(shutdown_on_exit=False),
        telemetry=harness.telemetry,
        handler_id="second",
    )
    if request.param == "two bridges":
        second.attach()
    yield partial(harness.telemetry.span, KNEAD)
    open_count = harness.span_bridge.open_count
    second.detach()
    assert open_count == 0
    assert harness.span_bridge.counts == second.counts == {}


# -- What a body leaves attached -------------------------------------------------------------------


def attach_baggage(_worker):
    context.attach(baggage.set_baggage("tenant", "acme"))


def attach_remote_parent(_worker):
    context.attach(trace.set_span_in_context(trace.NonRecordingSpan(REMOTE), context.Context()))


def attach_empty_context(_worker):
    context.attach(context.Context())


def suspend_generators(worker):
    worker.suspend()
    attach_baggage(worker)
    worker.suspend()


def end_span_on_another_thread(worker):
    with ThreadPoolExecutor(1) as pool:
        pool.submit(worker.suspend().close).result()


def suspend_library_generator(worker):
    worker.suspend(TRACER.start_as_current_span("stream"))


LEAKS = [
    attach_baggage,
    attach_remote_parent,
    attach_empty_context,
    suspend_generators,
    end_span_on_another_thread,
]


# -- How the span is opened ------------------------------------------------------------------------


def block(leak, worker):
    with worker.span():
        leak(worker)
    worker.observe()


def failing_block(leak, worker):
    with suppress(KeyError), worker.span():
        leak(worker)
        raise KeyError
    worker.observe()


def nested_block(leak, worker):
    context.attach(baggage.set_baggage("region", "west"))
    with worker.span():
        worker.name("outer")
        block(leak, worker)
    worker.observe()


def wrapped_block(leak, worker):
    @contextmanager
    def job():
        with worker.span():
            yield

    with ExitStack() as stack:
        stack.enter_context(job())
        leak(worker)
    worker.observe()


def block_with_delegated_exit(leak, worker):
    class Job:  # like the span of a standalone module
        def __enter__(self):
            self.span = worker.span()
            self.span.__enter__()

        def __exit__(self, *_):
            self.finish()

        def finish(self):
            self.span.__exit__(None, None, None)

    with Job():
        leak(worker)
    worker.observe()


async def canceled_async_block(leak, worker):
    @asynccontextmanager
    async def job():
        with worker.span():
            yield

    with suppress(asyncio.CancelledError):
        async with job():
            leak(worker)
            asyncio.current_task().cancel()
            await asyncio.sleep(0)
    worker.observe()


@pytest.mark.parametrize(
    "job",
    [
        block,
        failing_block,
        nested_block,
        wrapped_block,
        block_with_delegated_exit,
        canceled_async_block,
    ],
)
def test_span_discards_what_its_body_left_attached(span, job):
    expected = ["outer+region", "nothing+region"] if job is nested_block else ["nothing"]
    for leak in (*LEAKS, suspend_library_generator):
        scenario = partial(job, leak)
        assert run(scenario, span) == run(scenario) == expected, leak


def test_extracted_context_ends_despite_what_its_span_left_attached(span):
    def scenario(leak, worker):
        with OtelPropagator().extract(HEADERS), worker.span():
            leak(worker)
        worker.observe()

    for leak in LEAKS:
        assert run(partial(scenario, leak), span) == ["nothing"], leak


MESSAGES = [HEADERS, {"baggage": "sender=till"}, {}]


def extract(headers=HEADERS):
    return OtelPropagator().extract(headers)


@pytest.mark.parametrize("headers", MESSAGES)
def test_extract_discards_what_its_body_left_attached(span, headers):
    def scenario(leak, worker):
        with worker.span():
            worker.name("poll")
            with extract(headers):
                leak(worker)
            worker.observe()
            for generator in worker.suspended:
                generator.close()
            worker.observe()

    for leak in LEAKS:
        if leak is not suspend_generators:  # their spans are still open
            assert run(partial(scenario, leak), span) == ["poll", "poll"], leak


@pytest.mark.parametrize("depth", [1, 2])
def test_span_that_outlives_extract_stays_current_and_then_discards_its_context(span, depth):
    def scenario(worker):
        with ExitStack() as request:
            with extract():
                for _ in range(depth):
                    attach_baggage(worker)
                    request.enter_context(worker.span())
                worker.name("request")
            worker.observe()
        worker.observe()

    assert run(scenario, span) == ["request+sender+tenant", "nothing"]


def test_library_span_that_outlives_extract_stays_current():
    def scenario(worker):
        with ExitStack() as request:
            with extract():
                request.enter_context(worker.span())
                worker.name("request")
            worker.observe()

    assert run(scenario) == ["request+sender"]


async def close_a_stream_in_another_task(worker):
    async def stream():
        with worker.span():
            yield

    with extract():
        words = stream()
        await anext(words)
        await asyncio.ensure_future(words.aclose())
    worker.observe()


def test_extract_is_restored_if_another_task_has_ended_its_span(span):
    assert run(close_a_stream_in_another_task, span) == ["nothing"]


@pytest.mark.parametrize("is_sampled", [True, False])
def test_extract_is_restored_if_another_task_has_ended_a_library_span(is_sampled):
    def library_span():
        ids = trace.SpanContext(0xAB, 0xEF, is_remote=False)
        started = TRACER.start_span("chat") if is_sampled else UnsampledApiSpan(ids)
        return trace.use_span(started, end_on_exit=True)

    assert run(close_a_stream_in_another_task, library_span) == ["nothing"]


def test_extract_is_restored_if_a_span_was_left_behind_on_a_library_span(span):
    @contextmanager
    def nested_spans():
        with TRACER.start_as_current_span("chat"), span():
            yield

    assert run(close_a_stream_in_another_task, nested_spans) == ["nothing"]


@pytest.mark.parametrize("headers", MESSAGES)
@pytest.mark.parametrize("job", [failing_block, wrapped_block, canceled_async_block])
def test_wrapped_or_failing_extract_discards_baggage(job, headers):
    assert run(partial(job, attach_baggage), partial(extract, headers)) == ["nothing"]


@pytest.mark.parametrize("headers", MESSAGES)
def test_extract_in_a_generator_discards_its_consumers_baggage(headers):
    def scenario(worker):
        messages = worker.suspend(extract(headers))
        attach_baggage(worker)
        list(messages)
        worker.observe()

    assert run(scenario) == ["nothing"]


@pytest.mark.parametrize("headers", MESSAGES)
def test_blocks_that_outlive_extract_do_not_bring_its_context_back(span, headers):
    def scenario(worker):
        attach_baggage(worker)
        for inner in (worker.span(), extract({})):
            with ExitStack() as stack, extract(headers):
                stack.enter_context(inner)
            worker.observe()
        with extract(headers):
            messages = worker.suspend(extract({"traceparent": HEADERS["traceparent"]}))
        messages.close()
        worker.observe()

    assert run(scenario, span) == ["nothing+tenant"] * 3


def test_extract_that_exits_out_of_order_leaves_a_later_span_current(span):
    def scenario(worker):
        messages = worker.suspend(extract())
        with worker.span():
            worker.name("job")
            messages.close()
            worker.observe()
        worker.observe()

    assert run(scenario, span) == ["job+sender", "nothing"]


def test_extract_can_exit_in_a_copy_of_its_context():
    def scenario(worker):
        messages = worker.suspend(extract())
        task = contextvars.copy_context()
        task.run(messages.close)
        task.run(worker.observe)

    assert run(scenario) == ["nothing"]


def test_task_that_outlives_such_a_span_stays_its_child(span):
    def scenario(leak, worker):
        with worker.span():
            worker.name("job")
            task = contextvars.copy_context()
            leak(worker)
        task.run(worker.observe)

    for leak in LEAKS:
        assert run(partial(scenario, leak), span) == run(partial(scenario, leak)) == ["job"], leak


def test_generator_span_discards_its_baggage(span):
    def scenario(worker):
        def jobs():
            with worker.span():
                attach_baggage(worker)
                yield

        list(jobs())
        worker.observe()

    assert run(scenario, span) == run(scenario) == ["nothing"]


@pytest.mark.medium
@pytest.mark.usefixtures("disable_gc")
def test_span_restores_the_context_after_a_recursion_error(harness):
    def walk(worker):
        # Only the deepest frames have a span, because each one formats the whole traceback.
        try:
            walk(worker)
        except RecursionError:
            with worker.span():
                raise KeyError from None

    def scenario(worker):
        with suppress(KeyError), worker.span():
            walk(worker)
        worker.observe()

    assert run(scenario, partial(harness.telemetry.span, KNEAD)) == run(scenario) == ["nothing"]


# -- Spans that end out of order, after which the SDK has the wrong span current -------------------


def generator_finishes_in_a_later_span(worker):
    rows = worker.suspend()
    with worker.span():
        worker.name("job")
        list(rows)
        worker.observe()
    worker.observe()


def generator_is_closed_in_a_library_span(worker):
    rows = worker.suspend()
    with TRACER.start_as_current_span("query"):
        worker.name("job")
        with closing(rows):
            pass
        worker.observe()
    worker.observe()


def callback_ends_an_earlier_span(worker):
    earlier = worker.span()
    earlier.__enter__()
    with worker.span():
        worker.name("job")
        earlier.__exit__(None, None, None)
        worker.observe()
    worker.observe()


def generators_are_closed_during_the_next_job(worker):
    with worker.span():
        suspend_generators(worker)
    with worker.span():
        worker.name("job")
        for generator in worker.suspended:
            generator.close()
        worker.observe()
    worker.observe()


def library_generator_is_closed_after_the_job(worker):
    with worker.span():
        worker.name("job")
        worker.observe()
        suspend_library_generator(worker)
    worker.suspended[0].close()
    worker.observe()


def exit_stack_outlives_the_job(worker):
    with ExitStack() as stack, worker.span():
        worker.name("job")
        worker.observe()
        stack.enter_context(worker.span())
    worker.observe()


def exit_stack_outlives_a_library_span(worker):
    def connect():
        with ExitStack() as stack, TRACER.start_as_current_span("connect"):
            stack.enter_context(worker.span())

    with TRACER.start_as_current_span("request"):
        worker.name("job")
        connect()
        worker.observe()
    connect()
    worker.observe()


def block_exits_in_another_context(worker):
    def finish(stack):
        with worker.span():
            worker.name("job")
            with stack:
                pass
            worker.observe()

    stack = ExitStack()
    stack.enter_context(worker.span())
    contextvars.Context().run(finish, stack)
    worker.observe()


@pytest.mark.parametrize(
    "scenario",
    [
        generator_finishes_in_a_later_span,
        generator_is_closed_in_a_library_span,
        callback_ends_an_earlier_span,
        generators_are_closed_during_the_next_job,
        library_generator_is_closed_after_the_job,
        exit_stack_outlives_the_job,
        exit_stack_outlives_a_library_span,
        block_exits_in_another_context,
    ],
)
def test_span_that_ends_out_of_order_affects_no_other_span(span, scenario):
    assert run(scenario, span) == ["job", "nothing"] != run(scenario)


def test_stop_event_leaves_a_later_span_current(harness):
    def scenario(worker):
        harness.telemetry.execute(f"{KNEAD}.start", {}, {"telemetry_span_context": "earlier"})
        with worker.span():
            worker.name("job")
            harness.telemetry.execute(f"{KNEAD}.stop", {}, {"telemetry_span_context": "earlier"})
            worker.observe()
        worker.observe()

    assert run(scenario, partial(harness.telemetry.span, KNEAD)) == ["job", "nothing"]


UNDECLARED_JOB = """
import heliograph
from heliograph import otel
from opentelemetry import context, propagate

otel.configure(undeclared="export")

@heliograph.traced("shop.job")
def job():
    headers = {"traceparent": f"00-{'ab' * 16}-{'cd' * 8}-01", "baggage": "tenant=acme"}
    context.attach(propagate.extract(headers))

job()
job()
assert context.get_current() == {}
"""


@pytest.mark.thorough
def test_decorator_restores_the_safe_context(collector, tmp_path):
    run_script(UNDECLARED_JOB, export_to=collector, cwd=tmp_path, OTEL_PYTHON_CONTEXT="heliograph")

    assert len({span.trace_id for span in collector.spans}) == 2
