# SPDX-License-Identifier: Apache-2.0
"""The context implementation that avoids "Failed to detach context" errors."""

from __future__ import annotations

import gc
import weakref
from contextvars import copy_context
from threading import Thread

import pytest
from opentelemetry.context.context import Context

from heliograph._otel_context import SafeContext
from tests.support.exporting import run_script

A, B = Context({"is": "a"}), Context({"is": "b"})


def test_attached_context_is_current_until_detached():
    context = SafeContext()
    assert context.get_current() == {}
    first = context.attach(A)
    second = context.attach(B)
    assert context.get_current() is B

    context.detach(second)
    assert context.get_current() is A
    with pytest.raises(RuntimeError):
        context.detach(second)
    context.detach(first)
    assert context.get_current() == {}


@pytest.mark.parametrize("under", [None, A])
def test_context_detached_elsewhere_ends_everywhere(under):
    context = SafeContext()
    if under is not None:
        context.attach(under)
    token = context.attach(B)
    elsewhere = copy_context()

    elsewhere.run(context.detach, token)

    assert context.get_current() == (under or {})
    assert elsewhere.run(context.get_current) == (under or {})


@pytest.mark.medium
def test_contexts_detached_elsewhere_do_not_accumulate():
    context = SafeContext()
    context.attach(A)
    references = []
    for _ in range(5):
        attached = Context()
        references.append(weakref.ref(attached))
        copy_context().run(context.detach, context.attach(attached))
    gc.collect()

    assert context.get_current() is A
    assert [reference() for reference in references[:-1]] == [None] * 4


def test_copied_context_is_unaffected_by_a_later_detach():
    """A task that outlives the request it was started in stays its child."""
    context = SafeContext()
    token = context.attach(A)
    background = copy_context()
    context.detach(token)

    assert context.get_current() == {}
    assert background.run(context.get_current) is A


def test_safe_context_has_the_interface_of_a_context_variable():
    """OpenTelemetry accesses the context variable through a token's `var`."""
    context = SafeContext()
    token = context.set(A)
    assert context.get() is A

    context.reset(token)

    assert context.get() == {}


def test_context_may_be_detached_on_another_thread():
    context = SafeContext()
    token = context.attach(A)
    thread = Thread(target=context.detach, args=[token])
    thread.start()
    thread.join()

    assert context.get_current() == {}


# Each of these abandons a generator in a way that is known to log the error.
LEFT_EARLY = """
import asyncio, gc, logging, sys, threading
from contextlib import suppress
import heliograph
from heliograph import otel
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider

class Raise(logging.Handler):
    def emit(self, record):
        print(record.getMessage(), flush=True)
logging.getLogger("opentelemetry.context").addHandler(Raise())
tracer = TracerProvider().get_tracer("test")
otel.instrument("modboss", tracer_provider=TracerProvider(), signals=["traces"])

def spans(kind):
    if kind == "theirs":
        return tracer.start_as_current_span("inner")
    return heliograph.span("modboss.read", {"schema": "pump", "names": ["a"]})

async def numbers(kind):
    with spans(kind):
        for number in range(3):
            yield number

def plain_numbers(kind):
    with spans(kind):
        yield 1

async def closed_by_another_task(kind):
    left = numbers(kind)
    await anext(left)
    await asyncio.create_task(left.aclose())

async def forgotten(kind):
    async for _ in numbers(kind):
        break
    gc.collect()
    await asyncio.sleep(0)
    await asyncio.sleep(0)

async def cancelled(kind):
    async def consume():
        async for _ in numbers(kind):
            await asyncio.Event().wait()
    task = asyncio.create_task(consume())
    await asyncio.sleep(0)
    task.cancel()
    with suppress(asyncio.CancelledError):
        await task

async def collected_by_a_thread(kind):
    kept = [plain_numbers(kind)]
    next(kept[0])
    thread = threading.Thread(target=kept.clear)
    thread.start()
    thread.join()

async def main():
    for kind in ("theirs", "ours"):
        for leave in (closed_by_another_task, forgotten, cancelled, collected_by_a_thread):
            with tracer.start_as_current_span("outer") as outer:
                await leave(kind)
                current = trace.get_current_span().get_span_context()
                if current != outer.get_span_context():
                    print(kind, leave.__name__, "another span is current", flush=True)
asyncio.run(main())
"""


@pytest.mark.thorough
def test_abandoned_generators_log_no_error_and_leave_no_current_span():
    ended = run_script(LEFT_EARLY, OTEL_PYTHON_CONTEXT="heliograph", PYTHONWARNINGS="ignore")

    assert ended.stdout == ""
