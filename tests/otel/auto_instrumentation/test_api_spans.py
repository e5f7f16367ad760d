# SPDX-License-Identifier: Apache-2.0
"""Spans created through OpenTelemetry's API export the same data as the SDK's."""

from __future__ import annotations

import json
import time
from collections.abc import Callable
from itertools import product
from typing import Any
from unittest.mock import Mock
from warnings import catch_warnings

import pytest
from opentelemetry.sdk.trace import ReadableSpan, Span, Tracer, TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.sdk.trace.sampling import (
    ALWAYS_OFF,
    ALWAYS_ON,
    DEFAULT_ON,
    Decision,
    ParentBased,
    ParentBasedTraceIdRatio,
    Sampler,
    SamplingResult,
    TraceIdRatioBased,
)
from opentelemetry.trace import (
    INVALID_SPAN_CONTEXT,
    Link,
    NonRecordingSpan,
    SpanContext,
    SpanKind,
    Status,
    StatusCode,
    TraceFlags,
    TraceState,
    use_span,
)

from heliograph.otel._auto_instrumentation.providers import _LoggerProvider, _Tracers
from heliograph.otel._auto_instrumentation.shared_instruments import Meters
from heliograph.otel._recording.ids import RandomIds
from heliograph.otel._settings.configuration import Options, resolve_settings
from heliograph.testing import frozen_clock

REMOTE = SpanContext(1, 2, True, TraceFlags(1))


def plain(tracer: Tracer) -> None:
    tracer.start_span("plain", start_time=5).end(7)


def everything(tracer: Tracer) -> None:
    with tracer.start_as_current_span(
        "outer",
        kind=SpanKind.SERVER,
        attributes={"a": 1, "list": ["x"], "unusable": object()},
        links=[Link(REMOTE, {"of": "queue"})],
    ) as outer:
        outer.set_attribute("b", 0.5)
        outer.set_attributes({"a": 2})
        outer.add_event("happened", {"c": True}, 9)
        outer.add_link(REMOTE)
        outer.update_name("renamed")
        with tracer.start_as_current_span("inner", kind=SpanKind.CLIENT) as inner:
            assert isinstance(inner, ReadableSpan)
            with catch_warnings(action="ignore", category=DeprecationWarning):
                assert inner.instrumentation_info.name == inner.instrumentation_scope.name
            inner.set_status(Status(StatusCode.OK))
            inner.set_status(StatusCode.ERROR, "too late")
        outer.set_status(StatusCode.ERROR, "failed")
    outer.set_attribute("after", "the end")


def failing(tracer: Tracer) -> None:
    for number, span in enumerate(
        (
            tracer.start_as_current_span("current"),
            tracer.start_span("by hand"),
            tracer.start_span("silent", record_exception=False, set_status_on_exception=False),
        )
    ):
        with pytest.raises(KeyError), span:
            raise KeyError(number)


def linked(tracer: Tracer) -> None:
    """Link spans to what a message without a span has, and to what is known of no span."""
    nowhere: Any = None
    stated = SpanContext(0, 0, True, trace_state=TraceState([("vendor", "1")]))
    links = [Link(nowhere), nowhere, Link(INVALID_SPAN_CONTEXT), Link(stated), Link(REMOTE)]
    with tracer.start_as_current_span(
        "linked", links=[*links, Link(INVALID_SPAN_CONTEXT, {"shelf": "B4"})]
    ) as span:
        for link in links:
            if link is not None:
                span.add_link(link.context)
        span.add_link(INVALID_SPAN_CONTEXT, {"shelf": "B5"})


def many(tracer: Tracer) -> None:
    with tracer.start_as_current_span("many") as span:
        for number in range(200):
            span.set_attribute(f"key {number}", number)
            span.add_event(f"event {number}")


def seen(spans: list[Any]) -> list[object]:
    """All that is exported of spans, but for ids, times and lines of code."""
    names = {span.context.span_id: span.name for span in spans}
    found = []
    for span in spans:
        told = json.loads(span.to_json())
        for event in told["events"]:
            del event["timestamp"]
            event["attributes"].pop("exception.stacktrace", None)
        del told["context"], told["start_time"], told["end_time"], told["resource"]
        told["parent_id"] = span.parent and names.get(span.parent.span_id)
        dropped = (span.dropped_attributes, span.dropped_events, span.dropped_links)
        scope = span.instrumentation_scope
        found.append((told, dropped, span.context.trace_flags, scope.name, scope.version))
    return found


def ours(sampler: Sampler) -> tuple[_Tracers, list[Any]]:
    settings = resolve_settings(Options(), {})
    provider, taken = _Tracers(settings.resource, settings), []
    provider.spans.put = taken.append
    provider.set_sampling(sampler, RandomIds())
    return provider, taken


@pytest.mark.parametrize("sampler", [DEFAULT_ON, ALWAYS_ON, ALWAYS_OFF])
@pytest.mark.parametrize("work", [plain, everything, linked, failing, many])
def test_api_spans_export_the_same_data_as_sdk_spans(
    work: Callable[[Tracer], None], sampler: Sampler
) -> None:
    if sampler is ALWAYS_OFF and work is everything:
        return  # what it checks is not there
    exporter = InMemorySpanExporter()
    theirs = TracerProvider(sampler, shutdown_on_exit=False)
    theirs.add_span_processor(SimpleSpanProcessor(exporter))
    provider, taken = ours(sampler)

    for each in (theirs, provider):
        work(each.get_tracer("library", "1.0"))

    assert seen(taken) == seen(list(exporter.get_finished_spans()))


class AttributeSampler(Sampler):
    """Returns what it adds, and nothing else, as the SDK's samplers do."""

    def __init__(self, added: dict[str, str] | None) -> None:
        self.added = added

    def should_sample(self, *_args: Any, **_options: Any) -> SamplingResult:
        return SamplingResult(Decision.RECORD_AND_SAMPLE, self.added)

    def get_description(self) -> str:
        return "marking"


@pytest.mark.parametrize("added", [None, {"by": "rule 7"}])
def test_sampler_attributes_are_merged_with_the_spans(added: dict[str, str] | None) -> None:
    provider, taken = ours(AttributeSampler(added))
    provider.get_tracer("library").start_span("bake", attributes={"oven": "left"}).end()

    assert dict(taken[0].attributes) == {"oven": "left"} | (added or {})


@pytest.mark.parametrize(
    "sampler",
    [
        ParentBasedTraceIdRatio(0),
        ParentBasedTraceIdRatio(1),
        ParentBased(ALWAYS_ON, remote_parent_sampled=ALWAYS_OFF),
        ParentBased(ALWAYS_OFF, remote_parent_not_sampled=ALWAYS_ON),
        ParentBased(ALWAYS_ON, local_parent_sampled=ALWAYS_OFF),
        ParentBased(ALWAYS_OFF, local_parent_not_sampled=ALWAYS_ON),
        TraceIdRatioBased(0),
    ],
    ids=lambda sampler: sampler.get_description(),
)
def test_child_is_sampled_as_by_the_sdk(sampler: Sampler) -> None:
    def start_child(provider, parent):
        with use_span(NonRecordingSpan(parent)):
            child = provider.get_tracer("library").start_span("child")
        context = child.get_span_context()
        return child.is_recording(), context.trace_id, context.trace_flags, context.trace_state

    provider, _ = ours(sampler)
    sdk = TracerProvider(sampler, shutdown_on_exit=False)
    for is_remote, flags in product([False, True], [0, TraceFlags.SAMPLED]):
        parent = SpanContext(1, 2, is_remote, TraceFlags(flags), TraceState([("vendor", "1")]))
        assert start_child(provider, parent) == start_child(sdk, parent), parent


def test_existing_tracer_follows_a_new_sampler() -> None:
    provider, _ = ours(ParentBasedTraceIdRatio(1))
    tracer = provider.get_tracer("library")
    with tracer.start_as_current_span("parent"):
        assert tracer.start_span("before").is_recording()
        provider.set_sampling(ALWAYS_OFF, RandomIds())
        assert not tracer.start_span("after").is_recording()


def test_application_processors_receive_sdk_spans() -> None:
    provider, taken = ours(DEFAULT_ON)
    exporter = InMemorySpanExporter()
    tracer = provider.get_tracer("library")
    provider.add_span_processor(SimpleSpanProcessor(exporter))

    everything(tracer)

    assert seen(taken) == seen(list(exporter.get_finished_spans()))


@pytest.mark.medium
def test_operation_cache_is_bounded() -> None:
    provider, taken = ours(DEFAULT_ON)
    tracer = provider.get_tracer("library")
    for number in range(3000):
        tracer.start_span(f"order {number}").end()

    assert [span.name for span in taken] == [f"order {number}" for number in range(3000)]
    assert len(tracer._operations) <= 1024


@pytest.mark.parametrize("by", [-3600, 3600])
def test_span_duration_ignores_clock_adjustments(by: int) -> None:
    provider, taken = ours(DEFAULT_ON)
    with frozen_clock() as clock:
        span = provider.get_tracer("library").start_span("bake")
        clock.advance(2)
        clock._time_ns += by * 10**9
        span.end()

    assert taken[0].end_time - taken[0].start_time == 2 * 10**9


def test_api_spans_are_instances_of_the_sdk_span() -> None:
    provider, _ = ours(ALWAYS_ON)
    span = provider.get_tracer("orchard").start_span("press apples")
    assert isinstance(span, Span)
    assert "press apples" in str(span)


def test_attribute_set_after_the_end_logs_a_warning(caplog: pytest.LogCaptureFixture) -> None:
    provider, _ = ours(ALWAYS_ON)
    span = provider.get_tracer("orchard").start_span("press apples")
    span.end()
    span.set_attribute("apples", 12)
    assert caplog.messages == ["Span 'press apples' has already ended; dropping attribute 'apples'"]


def test_unreadable_attribute_does_not_affect_the_others(caplog: pytest.LogCaptureFixture) -> None:
    class Broken:
        def __str__(self) -> str:
            raise ValueError("no text")

    provider, taken = ours(ALWAYS_ON)
    given: Any = {"apples": 12, "press": Broken()}
    tracer = provider.get_tracer("orchard")
    with tracer.start_as_current_span("press apples", attributes=given) as span:
        span.add_event("pressed", given)
        span.add_link(REMOTE, given)
        span.record_exception(KeyError("pear"), given)
    (exported,) = taken
    (link,) = exported.links
    told = [exported.attributes, link.attributes, *(each.attributes for each in exported.events)]
    assert [(each["apples"], "press" in each) for each in told] == [(12, False)] * 4
    assert "Dropping attribute 'press': reading its value raised an exception" in caplog.messages


@pytest.mark.parametrize("signal", ["traces", "metrics", "logs"])
def test_provider_flush_and_shutdown_flush_the_bridge(
    signal: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The bridge gets what the processors leave of the timeout, so no time may pass.
    monkeypatch.setattr(
        "heliograph.otel._auto_instrumentation.providers.time", Mock(monotonic=lambda: 0.0)
    )
    settings = resolve_settings(Options(), {})
    provider: Any = {"traces": _Tracers, "logs": _LoggerProvider}.get(
        signal, lambda made, _: Meters(made)
    )(settings.resource, settings)
    asked: list[float] = []
    flushes = {"traces": "spans", "logs": "records"}.get(signal)
    of = provider if flushes is None else getattr(provider, flushes)
    of.flush = lambda timeout: bool(asked.append(timeout)) or len(asked) < 3

    assert provider.force_flush() is True
    provider.shutdown()
    assert asked == [30 if flushes else 10, 10.0]
    assert provider.force_flush(500) is False, "the collector has not taken all"
    assert asked[2:] == [0.5]


@pytest.mark.parametrize("signal", ["traces", "logs"])
def test_application_processors_are_flushed_while_the_collector_is_down(signal: str) -> None:
    def time_out(timeout: float) -> bool:
        time.sleep(timeout)
        return False

    settings = resolve_settings(Options(), {})
    processor = Mock()
    provider: Any
    if signal == "traces":
        provider = _Tracers(settings.resource, settings)
        provider.spans.flush = time_out
        provider.add_span_processor(processor)
    else:
        provider = _LoggerProvider(settings.resource, settings)
        provider.records.flush = time_out
        provider.add_log_record_processor(processor)

    assert provider.force_flush(500) is False
    processor.force_flush.assert_called_once()
