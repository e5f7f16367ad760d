# SPDX-License-Identifier: Apache-2.0
"""Unsampled spans skip attribute extraction, without changing what a sampler decides."""

from __future__ import annotations

import gc
import weakref

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace.sampling import (
    ALWAYS_OFF,
    ALWAYS_ON,
    DEFAULT_OFF,
    ParentBased,
    ParentBasedTraceIdRatio,
    TraceIdRatioBased,
)

from heliograph.otel._conversion.metrics import sampled_span
from heliograph.otel._recording.tail_sampling import TailSampler, TailSampling
from tests.otel.bridge_harness import BridgeHarness

BAKE = "bakery.bake"


class CountingMetadata(dict):
    """Metadata that counts how often its `oven` is read."""

    reads = 0

    def get(self, key, default=None):
        self.reads += key == "oven"
        return super().get(key, default)


class RyeSampler(TraceIdRatioBased):
    """A subclass of an SDK sampler that only samples spans in the rye oven."""

    def __init__(self):
        super().__init__(1)

    def should_sample(self, parent_context, trace_id, name, kind=None, attributes=None, links=None):
        delegate = ALWAYS_ON if attributes.get("bakery.oven") == "rye" else ALWAYS_OFF
        return delegate.should_sample(parent_context, trace_id, name, kind, attributes, links)


def with_tail_sampling(sampler):
    return TailSampler(sampler, lambda _span: None, TailSampling(sample_ratio=1))


@pytest.mark.parametrize(
    "sampler",
    [ALWAYS_OFF, DEFAULT_OFF, ParentBasedTraceIdRatio(0), with_tail_sampling(DEFAULT_OFF)],
)
def test_unsampled_span_does_not_read_its_fields(sampler):
    harness = BridgeHarness("own", sampler=sampler)
    metadata = CountingMetadata(oven="left", telemetry_span_context=1)

    harness.telemetry.execute(f"{BAKE}.start", {}, metadata)
    exemplar = sampled_span()()
    harness.telemetry.execute(f"{BAKE}.stop", {"duration": 1}, metadata)

    assert metadata.reads == 0
    assert exemplar is None
    assert not harness.span_bridge.counts


@pytest.mark.parametrize("pipeline", ["own", "given"])
@pytest.mark.parametrize(
    ("sampler", "expected"),
    [
        (ParentBasedTraceIdRatio(1), ["rye", "wheat"]),
        (RyeSampler(), ["rye"]),
        (ParentBased(RyeSampler()), []),
        (ParentBased(ALWAYS_OFF, local_parent_not_sampled=RyeSampler()), ["rye"]),
        (ParentBased(ALWAYS_ON, local_parent_sampled=ALWAYS_OFF), ["wheat"]),
        (with_tail_sampling(RyeSampler()), ["rye"]),
    ],
)
def test_nested_spans_are_sampled_as_by_the_sdk(pipeline, sampler, expected):
    harness = BridgeHarness(pipeline, sampler=sampler)

    with harness.telemetry.span(BAKE, {"oven": "wheat"}):
        outer = trace.get_current_span().get_span_context()
        with harness.telemetry.span(BAKE, {"oven": "rye"}):
            pass

    spans = {span.attributes["bakery.oven"]: span for span in harness.spans()}
    assert list(spans) == expected
    if "rye" in spans:
        assert spans["rye"].parent == outer


def test_unsampled_span_that_ends_out_of_order_is_not_a_parent():
    telemetry = BridgeHarness("own", sampler=DEFAULT_OFF).telemetry

    for suffix, context in ("start", 1), ("start", 2), ("stop", 1), ("stop", 2):
        telemetry.execute(f"{BAKE}.{suffix}", {"duration": 1}, {"telemetry_span_context": context})

    assert not trace.get_current_span().get_span_context().is_valid


def test_unsampled_span_is_freed_without_the_garbage_collector():
    harness = BridgeHarness("own", sampler=DEFAULT_OFF)
    gc.disable()
    try:
        with harness.telemetry.span(BAKE):
            span = weakref.ref(trace.get_current_span())
        assert span() is None
    finally:
        gc.enable()
