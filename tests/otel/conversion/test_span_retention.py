# SPDX-License-Identifier: Apache-2.0
"""A span that has ended doesn't keep earlier spans alive."""

from __future__ import annotations

import contextvars
import gc
import weakref

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace.sampling import ALWAYS_OFF, ALWAYS_ON


@pytest.mark.medium
@pytest.mark.parametrize("sampler", [ALWAYS_ON, ALWAYS_OFF], ids=["sampled", "unsampled"])
def test_callback_that_reschedules_itself_does_not_retain_its_spans(create_harness, sampler):
    harness = create_harness(sampler=sampler)
    references = []

    def poll():
        with harness.telemetry.span("bakery.knead"):
            references.append(weakref.ref(trace.get_current_span()))
            return contextvars.copy_context()  # as `loop.call_later` does

    context = contextvars.Context()
    for _ in range(20):
        context = context.run(poll)
    spans = harness.spans()
    assert [span.parent for span in spans[1:]] == [span.context for span in spans[:-1]]

    harness._own_spans.clear()
    gc.collect()
    assert sum(reference() is not None for reference in references) == 1
