# SPDX-License-Identifier: Apache-2.0
"""Whole traces arrive at the collector, or nothing of them."""

from __future__ import annotations

import contextvars
import random
from contextlib import contextmanager

import pytest
from opentelemetry import context as otel_context
from opentelemetry.sdk.trace import ReadableSpan
from opentelemetry.sdk.trace.id_generator import RandomIdGenerator
from opentelemetry.sdk.trace.sampling import (
    ALWAYS_ON,
    Decision,
    ParentBased,
    ParentBasedTraceIdRatio,
    SamplingResult,
    TraceIdRatioBased,
)
from opentelemetry.trace import SpanContext, TraceFlags, TraceState

from heliograph.otel import TailSampling
from heliograph.otel.recording import tail_sampling
from tests.support.bakery import bakery_catalog
from tests.support.exporting import exporting
from tests.support.scripted_collector import serve_otlp_http


@pytest.fixture(autouse=True)
def restore_context():
    """Keep a span that a test leaves open from becoming the parent of later tests' spans."""
    token = otel_context.attach(otel_context.get_current())
    yield
    otel_context.detach(token)


class Ids(RandomIdGenerator):
    """The same ids each time."""

    def __init__(self):
        self._chance = random.Random(7)

    def generate_span_id(self):
        return self._chance.getrandbits(64)

    def generate_trace_id(self):
        return self._chance.getrandbits(128)


@contextmanager
def bridged(**options):
    """Yield a dispatcher, and a list that holds its exported spans after the block."""
    spans = []
    options |= {"signals": ["traces"], "id_generator": Ids()}
    with serve_otlp_http() as receiver, exporting(receiver, bakery_catalog(), **options) as app:
        yield app.telemetry, spans
    spans += receiver.accepted("traces")


def bake(telemetry, *, fails=False):
    try:
        with telemetry.span("bakery.bake"), telemetry.span("bakery.knead"):
            if fails:
                raise ValueError("no flour")
    except ValueError:
        pass


def test_failed_traces_are_whole_and_of_the_rest_a_share_that_says_so():
    with bridged(tail_sampling=TailSampling(sample_ratio=0.25)) as (telemetry, found):
        for number in range(400):
            bake(telemetry, fails=number % 100 == 0)
    states = [span.trace_state for span in found]
    assert states.count("ot=th:0") == 2 * 4
    rest = states.count("ot=th:c")
    assert rest == len(found) - 8
    assert 2 * 70 < rest < 2 * 130
    assert len({span.trace_id for span in found}) * 2 == len(found)


@pytest.mark.medium
def test_slow_traces_are_kept():
    with bridged(tail_sampling=TailSampling(sample_ratio=0, slow=0)) as (telemetry, found):
        bake(telemetry)
    assert len(found) == 2
    with bridged(tail_sampling=TailSampling(sample_ratio=0, slow=600)) as (telemetry, found):
        bake(telemetry)
    assert found == []


@pytest.mark.medium
def test_span_buffer_is_bounded_and_released_at_shutdown(monkeypatch):
    monkeypatch.setattr(tail_sampling, "_MAX_BUFFERED_SPANS", 10)
    monkeypatch.setattr(tail_sampling, "_MAX_TRACKED_TRACES", 5)
    with bridged(tail_sampling=TailSampling(sample_ratio=1)) as (telemetry, found):
        for _ in range(20):
            bake(telemetry)
        with telemetry.span("bakery.bake"):
            for _ in range(25):
                with telemetry.span("bakery.knead"):
                    pass
    assert len(found) == 2 * 20 + 26
    # The process ends while an operation is under way.
    with bridged(tail_sampling=TailSampling(sample_ratio=1)) as (telemetry, found):
        telemetry.span("bakery.bake").__enter__()
        with telemetry.span("bakery.knead"):
            pass
    assert {span.name for span in found} == {"bake bread", "bakery.knead"}


def test_failure_after_the_request_exports_the_whole_trace():
    def request(telemetry, *, fails):
        with telemetry.span("bakery.bake"):
            task = contextvars.copy_context()
        task.run(bake, telemetry)
        task.run(bake, telemetry, fails=fails)
        task.run(bake, telemetry)

    with bridged(tail_sampling=TailSampling(sample_ratio=0)) as (telemetry, found):
        request(telemetry, fails=False)
        assert not found
        request(telemetry, fails=True)
    assert len(found) == 7
    assert len({span.trace_id for span in found}) == 1
    # Three spans came too late to count for others, too: their trace was not chosen at first.
    assert sorted(span.trace_state for span in found) == [""] * 3 + ["ot=th:0"] * 4


def test_unsampled_traces_are_evicted_first(monkeypatch):
    monkeypatch.setattr(tail_sampling, "_MAX_BUFFERED_SPANS", 10)
    rule = TailSampling(sample_ratio=0)
    with bridged(tail_sampling=rule) as (telemetry, found), telemetry.span("bakery.bake"):
        for _ in range(20):
            contextvars.Context().run(bake, telemetry)
        bake(telemetry, fails=True)
    assert len(found) == 3
    assert len({span.trace_id for span in found}) == 1


@pytest.mark.medium
def test_sampling_rate_holds_behind_a_sampler_without_threshold():
    sampler = ParentBasedTraceIdRatio(0.1)
    rule = TailSampling(sample_ratio=0.5)
    with bridged(tail_sampling=rule, sampler=sampler) as (telemetry, found):
        for _ in range(2000):
            bake(telemetry)
        bake(telemetry, fails=True)
    assert 2 * 70 < len(found) < 2 * 130
    assert {span.trace_state for span in found} == {""}


@pytest.mark.medium
@pytest.mark.parametrize(
    ("sent", "exported"),
    [
        ("ot=th:8", "ot=th:c"),
        ("ot=rv:{random};th:8,shop=1", "ot=th:c;rv:{random},shop=1"),
        ("ot=rv:{random},shop=1", "ot=rv:{random},shop=1"),
        ("ot=th:0", "ot=th:8"),
        ("ot=th:wrong", ""),
        ("", ""),
    ],
)
def test_a_trace_stands_for_as_many_as_its_sender_and_its_own_share_say(sent, exported):
    chance = random.Random(3)
    states = set()
    with bridged(tail_sampling=TailSampling(sample_ratio=0.5)) as (telemetry, found):
        for _ in range(400):
            # What the sender's sampler has let through is in the upper half.
            given = f"{chance.getrandbits(55) | 1 << 55:014x}"
            own = given if "{" not in sent else f"{chance.getrandbits(56):014x}"
            headers = {
                "traceparent": f"00-{chance.getrandbits(72):018x}{own}-{1:016x}-01",
                "tracestate": sent.format(random=given),
            }
            states.add(exported.format(random=given))
            with telemetry.propagator.extract(headers):
                bake(telemetry)
    assert 2 * 150 < len(found) < 2 * 250 or sent == "ot=th:0"
    assert {span.trace_state for span in found} <= states


def test_a_sender_that_breaks_its_own_threshold_is_not_counted():
    headers = {"traceparent": f"00-{1:032x}-{1:016x}-01", "tracestate": "ot=th:8"}
    rule = TailSampling(sample_ratio=0.5)
    with bridged(tail_sampling=rule) as (telemetry, found), telemetry.propagator.extract(headers):
        bake(telemetry, fails=True)
    assert [span.trace_state for span in found] == ["", ""]


@pytest.mark.medium
def test_the_next_service_chooses_the_same_traces():
    headers = []
    rule = TailSampling(sample_ratio=0.25)
    with bridged(tail_sampling=rule) as (telemetry, first):
        for _ in range(200):
            with telemetry.span("bakery.bake"):
                headers.append({})
                telemetry.propagator.inject(headers[-1])
    with bridged(tail_sampling=rule) as (telemetry, second):
        for each in headers:
            with telemetry.propagator.extract(each):
                bake(telemetry)
    assert {span.trace_id for span in first} == {span.trace_id for span in second}
    assert {span.trace_state for span in second} == {"ot=th:c"}


def test_threshold_is_reported_where_the_sampler_allows():
    parent = SpanContext(1, 1, True, TraceFlags(1), TraceState([("ot", "th:4")]))
    nothing = SpanContext(0, 0, False)

    def threshold(sampler, parent, state=None):
        result = SamplingResult(Decision.RECORD_AND_SAMPLE, trace_state=state)
        return tail_sampling._threshold_of(sampler, parent, result)

    assert threshold(ALWAYS_ON, parent) == 0
    assert threshold(TraceIdRatioBased(1), nothing) == 0
    assert threshold(TraceIdRatioBased(0.5), nothing) is None
    assert threshold(TraceIdRatioBased(0.5), parent, parent.trace_state) is None
    assert threshold(ParentBased(TraceIdRatioBased(0.5)), parent, parent.trace_state) == 4 << 52
    other = ParentBased(ALWAYS_ON, remote_parent_sampled=TraceIdRatioBased(0.5))
    assert threshold(other, parent, parent.trace_state) is None

    class Consistent(TraceIdRatioBased):
        """Writes its threshold, as the specification's newer samplers do."""

    assert threshold(Consistent(0.5), nothing, TraceState([("ot", "th:8")])) == 8 << 52


@pytest.mark.parametrize(
    ("name", "value"), [("sample_ratio", 1.5), ("sample_ratio", -1), ("slow", -1.0)]
)
def test_wrong_numbers_are_named(name, value):
    with pytest.raises(ValueError, match=f"TailSampling: {name} must be .*, got {value}"):
        TailSampling(**{name: value})


def test_renamed_sdk_context_attribute_is_logged_once(caplog):
    original = SpanContext(1, 1, False, TraceFlags(1), TraceState())

    class RenamedSpan(ReadableSpan):
        context = original

    tail_sampling._warn_threshold_unsupported.cache_clear()
    span = ReadableSpan("current SDK", original)
    tail_sampling._set_threshold(span, 1 << 55)
    assert span.context.trace_state["ot"] == "th:8"
    assert caplog.messages == []

    for _ in range(2):
        tail_sampling._set_threshold(RenamedSpan("future SDK"), 1 << 55)
    (message,) = caplog.messages
    assert "has no ReadableSpan._context" in message
