# SPDX-License-Identifier: Apache-2.0
"""A decorator's span stays the parent of work that continues later or in another context."""

from __future__ import annotations

import asyncio
import functools
from contextvars import copy_context

import pytest

from tests.support.exporting import exporting

CATALOG = """
catalog: job
version: 1.0.0
brief: Jobs
spans:
  job.run: {brief: A job}
  job.part: {brief: A part}
  job.step: {brief: A step}
  job.other: {brief: Unrelated work}
"""


@pytest.fixture
def app(collector):
    with exporting(collector, CATALOG, signals=["traces"]) as app:
        yield app


def parents(app, collector):
    """Return the name of each span with its parent's, in the order in which they ended."""
    app.bridge.flush()
    names = {span.span_id: span.name for span in collector.spans}
    return [(span.name, names.get(span.parent_id)) for span in collector.spans]


def run_span(app, name):
    with app.telemetry.span(name):
        pass


STREAMED = [
    ("job.step", "job.run"),
    ("job.step", "job.part"),
    ("job.part", "job.run"),
    ("job.step", "job.run"),
    ("job.run", None),
]


def test_generator_keeps_its_children_if_each_step_has_a_new_context(app, collector):
    @app.telemetry.traced("job.run")
    def stream():
        yield run_span(app, "job.step")
        with app.telemetry.span("job.part"):
            yield
            yield run_span(app, "job.step")
        yield run_span(app, "job.step")

    chunks = stream()
    contexts = [copy_context() for _ in range(5)]
    for context in contexts:
        context.run(next, chunks, None)
    for context in contexts:
        context.run(run_span, app, "job.other")

    assert parents(app, collector) == STREAMED + 5 * [("job.other", None)]


def test_async_generator_keeps_its_children_if_each_step_is_a_task(app, collector):
    @app.telemetry.traced("job.run")
    async def stream():
        yield run_span(app, "job.step")
        with app.telemetry.span("job.part"):
            yield
            yield run_span(app, "job.step")
        yield run_span(app, "job.step")

    async def main():
        chunks = stream()
        for _ in range(5):
            await asyncio.ensure_future(anext(chunks, None))

    asyncio.run(main())

    assert parents(app, collector) == STREAMED


@pytest.mark.parametrize("in_tasks", [False, True])
def test_span_above_a_wrapper_is_only_current_in_its_coroutine(app, collector, in_tasks):
    async def work():
        await asyncio.sleep(0)
        run_span(app, "job.step")

    @app.telemetry.traced("job.part")
    @functools.wraps(work)
    def start():
        return work()

    async def main():
        with app.telemetry.span("job.run"):
            pending = [start(), start()]
            run_span(app, "job.other")
            if in_tasks:
                await asyncio.gather(*pending)
            else:
                for coroutine in reversed(pending):
                    await coroutine
            run_span(app, "job.other")

    asyncio.run(main())

    assert parents(app, collector) == [
        ("job.other", "job.run"),
        *2 * [("job.step", "job.part"), ("job.part", "job.run")],
        ("job.other", "job.run"),
        ("job.run", None),
    ]
