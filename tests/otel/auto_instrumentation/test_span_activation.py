# SPDX-License-Identifier: Apache-2.0
"""`start_as_current_span` behaves like the SDK's, against which every test runs too."""

import asyncio
import contextvars

import pytest
from opentelemetry import baggage, context, trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.sdk.trace.sampling import ALWAYS_OFF, DEFAULT_ON
from opentelemetry.trace import INVALID_SPAN, StatusCode, get_current_span

from heliograph.otel._auto_instrumentation.providers import _Tracers
from heliograph.otel._recording.ids import RandomIds
from heliograph.otel._settings.configuration import Options, resolve_settings


def heliograph_tracer(sampler=DEFAULT_ON):
    """Return a tracer, and a function that returns its finished spans."""
    settings = resolve_settings(Options(), {})
    provider = _Tracers(settings.resource, settings)
    finished = []
    provider.spans.put = finished.append
    provider.set_sampling(sampler, RandomIds())
    return provider.get_tracer("library"), finished.copy


def sdk_tracer(sampler=DEFAULT_ON):
    exporter = InMemorySpanExporter()
    provider = TracerProvider(sampler, shutdown_on_exit=False)
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    return provider.get_tracer("library"), lambda: list(exporter.get_finished_spans())


@pytest.fixture(params=[heliograph_tracer, sdk_tracer])
def create_tracer(request):
    return request.param


@pytest.mark.parametrize("sampler", [DEFAULT_ON, ALWAYS_OFF])
def test_span_is_current_only_in_its_block_and_keeps_baggage(create_tracer, sampler):
    tracer, _ = create_tracer(sampler)
    token = context.attach(baggage.set_baggage("tenant", "acme"))
    with tracer.start_as_current_span("pay") as span:
        assert get_current_span() is span
        assert span.get_span_context().is_valid
        assert baggage.get_baggage("tenant") == "acme"
    assert get_current_span() is INVALID_SPAN
    context.detach(token)


def test_span_starts_when_its_block_is_entered(create_tracer):
    tracer, finished = create_tracer()
    prepared = tracer.start_as_current_span("child")
    with tracer.start_as_current_span("parent") as parent, prepared:
        pass
    assert finished()[0].parent == parent.get_span_context()


@pytest.mark.parametrize("fails", [False, True])
def test_span_stays_open_without_end_on_exit(create_tracer, fails):
    tracer, _ = create_tracer()
    manager = tracer.start_as_current_span("pay", end_on_exit=False)
    span = manager.__enter__()
    manager.__exit__(*((KeyError, KeyError(1), None) if fails else (None, None, None)))
    assert span.is_recording()
    assert get_current_span() is INVALID_SPAN


@pytest.mark.parametrize("kind", [KeyError, StopIteration, GeneratorExit, KeyboardInterrupt])
@pytest.mark.parametrize(
    "options", [{}, {"record_exception": False}, {"set_status_on_exception": False}]
)
def test_failure_is_recorded_as_by_the_sdk(kind, options):
    def fail(tracer, finished):
        with pytest.raises(kind) as raised, tracer.start_as_current_span("pay", **options):
            raise kind("declined")
        assert get_current_span() is INVALID_SPAN
        [span] = finished()
        events = [dict(event.attributes) for event in span.events]
        return span.status.status_code, span.status.description, events, len(raised.traceback)

    assert fail(*heliograph_tracer()) == fail(*sdk_tracer())


def test_decorator_starts_a_span_for_each_call(create_tracer):
    tracer, finished = create_tracer()

    @tracer.start_as_current_span("function")
    def pay():
        return get_current_span().name

    @tracer.start_as_current_span("coroutine")
    async def ship():
        await asyncio.sleep(0)
        return get_current_span().name

    names = [pay(), pay(), asyncio.run(ship())]
    assert names == [span.name for span in finished()] == ["function", "function", "coroutine"]


def test_abandoned_block_ends_its_span(create_tracer):
    tracer, finished = create_tracer()
    tracer.start_as_current_span("pay").__enter__()
    assert [span.status.status_code for span in finished()] == [StatusCode.UNSET]
    assert get_current_span() is INVALID_SPAN


def test_exit_in_another_context_ends_the_span(create_tracer, caplog):
    tracer, finished = create_tracer()
    manager = tracer.start_as_current_span("pay")
    contextvars.Context().run(manager.__enter__)
    manager.__exit__(None, None, None)
    assert len(finished()) == 1
    assert "detach" in caplog.text


def test_other_object_in_place_of_a_span_is_not_a_parent(create_tracer):
    tracer, finished = create_tracer()
    with tracer.start_as_current_span("pay", trace.set_span_in_context(object())):
        pass
    assert finished()[0].parent is None
