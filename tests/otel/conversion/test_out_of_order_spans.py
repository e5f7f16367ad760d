# SPDX-License-Identifier: Apache-2.0
"""Any number of spans can end out of order or on another thread."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context

import pytest
from opentelemetry import trace

from tests.support.exporting import exporting

CATALOG = """
catalog: job
version: 1.0.0
brief: Jobs
spans:
  job.run: {brief: A job}
  job.step: {brief: A step}
"""
# Each such span used to add two frames to the lookup of the current span.
ROUNDS = 700


def end_out_of_order(telemetry):
    @telemetry.traced("job.step")
    def rows():
        yield from range(3)

    for _ in range(ROUNDS // 2):
        list(zip(rows(), rows(), strict=True))


def end_on_another_thread(telemetry):
    with ThreadPoolExecutor(1) as callbacks:
        for _ in range(ROUNDS):
            step = telemetry.span("job.step")
            step.__enter__()
            callbacks.submit(step.__exit__, None, None, None).result()


@pytest.mark.medium
@pytest.mark.parametrize("run_steps", [end_out_of_order, end_on_another_thread])
def test_spans_that_end_elsewhere_are_all_exported_in_their_trace(collector, run_steps):
    def run_job(telemetry):
        with telemetry.span("job.run"):
            job_context = trace.get_current_span().get_span_context()
            for _ in range(2):
                run_steps(telemetry)
            assert trace.get_current_span().get_span_context() == job_context

    with exporting(collector, CATALOG, signals=["traces"], queue_size=10_000) as app:
        copy_context().run(run_job, app.telemetry)

    steps = [span for span in collector.spans if span.name == "job.step"]
    assert len(steps) == 2 * ROUNDS
    assert {step.trace_id for step in steps} == {collector.span("job.run").trace_id}
