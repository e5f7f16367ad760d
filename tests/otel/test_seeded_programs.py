# SPDX-License-Identifier: Apache-2.0
"""Telemetry neither depends on the `random` module's generator nor advances it."""

from __future__ import annotations

import sys
from itertools import count

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace.sampling import TraceIdRatioBased

from heliograph._util.randomness import rng
from heliograph.otel._recording import ids
from heliograph.otel._settings.backoff import Backoff
from tests.support.exporting import exporting, run_script
from tests.support.seeds import global_random_untouched, seeded

TRAINING = """
catalog: training
version: 1.0.0
brief: Training a model
spans:
  training.epoch: {brief: An epoch}
  training.step: {brief: A step}
  training.import: {brief: An earlier run}
metrics:
  training.steps: {instrument: counter, event: training.step.stop, brief: Steps}
  training.step.duration:
    instrument: histogram
    event: training.step.stop
    measurement: duration
    brief: Time
"""


def train(telemetry, steps=1):
    with telemetry.span("training.epoch"):
        for _ in range(steps):
            with telemetry.span("training.step"):
                pass


@pytest.mark.parametrize(
    "histograms", ["explicit_bucket_histogram", "base2_exponential_bucket_histogram"]
)
def test_ids_and_exemplars_do_not_use_the_global_generator(collector, monkeypatch, histograms):
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_METRICS_DEFAULT_HISTOGRAM_AGGREGATION", histograms)
    with global_random_untouched(), exporting(collector, TRAINING) as app:
        train(app.telemetry, steps=50)

    assert len({span.span_id for span in collector.spans}) == 51


def test_backoff_does_not_use_the_global_generator():
    with global_random_untouched():
        assert len({Backoff().after(1) for _ in range(3)}) == 3


def test_copies_of_a_memory_snapshot_have_different_ids(collector):
    with exporting(collector, TRAINING) as app:
        for _ in range(5):
            with seeded():
                train(app.telemetry)
                with app.telemetry.span("training.import").at(10**18, 10**18 + 1):
                    pass

    assert len({span.trace_id for span in collector.spans}) == 10
    live_spans = [span for span in collector.spans if span.name != "training.import"]
    assert len({span.span_id for span in live_spans}) == 10


def test_copies_of_a_memory_snapshot_sample_independently(monkeypatch):
    monkeypatch.setattr(ids, "time_ns", count(1_800_000_000 * 10**9, 1_000).__next__)
    sampler = TraceIdRatioBased(0.25)
    sampled = 0
    for _ in range(200):
        with seeded():
            trace_id = ids.RandomIds().generate_trace_id()
        assert trace.SpanContext(trace_id, 1, is_remote=False).is_valid
        sampled += sampler.should_sample(None, trace_id, "step").decision.is_sampled()

    assert 30 <= sampled <= 70


def test_ids_are_valid_if_the_clock_cancels_the_random_bits(monkeypatch):
    monkeypatch.setattr(ids, "time_ns", lambda: 0)
    monkeypatch.setattr(rng, "getrandbits", lambda _: 0)

    assert ids.RandomIds().generate_span_id() != trace.INVALID_SPAN_ID
    assert ids.RandomIds().generate_trace_id() != trace.INVALID_TRACE_ID


@pytest.mark.thorough
def test_libraries_in_a_seeded_program_have_unique_ids(collector):
    script = """
import random
from heliograph import otel
from opentelemetry import metrics, trace

otel.configure(auto_instrument=True, disabled_hooks=["instrumentations"], exit_timeout=60)
steps = metrics.get_meter("library").create_counter("steps")
for _ in range(5):
    random.seed(42)
    state = random.getstate()
    with trace.get_tracer("library").start_as_current_span("step"):
        steps.add(1)
    assert random.getstate() == state
"""
    run_script(script, export_to=collector)

    assert len({span.trace_id for span in collector.spans}) == 5
    assert len({span.span_id for span in collector.spans}) == 5


@pytest.mark.thorough
@pytest.mark.skipif(sys.platform == "win32", reason="Windows can't fork")
@pytest.mark.parametrize("fork", ["os.fork", "ctypes.PyDLL(None).fork"])
def test_forked_child_reseeds_the_generator(fork):
    script = f"""
import ctypes, os
from heliograph.otel._recording import ids

ids.time_ns = lambda: 0
child = {fork}()
os.write(1, b"%d\\n" % ids.RandomIds().generate_span_id())
if child == 0:
    os._exit(0)
os.waitpid(child, 0)
"""
    assert len(set(run_script(script).stdout.split())) == 2
