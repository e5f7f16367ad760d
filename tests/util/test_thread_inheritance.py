# SPDX-License-Identifier: Apache-2.0
"""With `thread_inherit_context`, a pool's job never gets another request's fields or span."""

from __future__ import annotations

import contextvars
from threading import Thread
from types import SimpleNamespace

import pytest

from heliograph import bind, bound
from heliograph._core import context
from heliograph._util import thread_inheritance
from tests.support.exporting import run_script

POOL = """
from concurrent.futures import ThreadPoolExecutor
from opentelemetry import trace
import heliograph
from heliograph import otel

def job():
    return dict(heliograph.bound()), trace.get_current_span().get_span_context().is_valid

otel.configure("none", baggage=["user"], signals=["traces"])
with ThreadPoolExecutor(1) as pool:
    with (
        heliograph.propagator().extract({"baggage": "user=ada"}),
        heliograph.bind(tenant="acme"),
        heliograph.span("shop.checkout"),
    ):
        assert job() == ({"tenant": "acme", "user": "ada"}, True)
        pool.submit(job).result()
    assert pool.submit(job).result() == ({}, False)
"""


@pytest.mark.security
@pytest.mark.thorough
def test_pool_does_not_keep_the_request_that_started_its_thread():
    run_script(POOL, PYTHON_THREAD_INHERIT_CONTEXT="1")


def test_thread_inherits_only_other_variables_unless_it_is_given_a_context(monkeypatch):
    inheriting = SimpleNamespace(flags=SimpleNamespace(thread_inherit_context=1))
    monkeypatch.setattr(thread_inheritance, "sys", inheriting)
    monkeypatch.setattr(thread_inheritance, "_initial_values", {})
    monkeypatch.setattr(Thread, "start", Thread.start)  # restores it afterward
    with monkeypatch.context() as patch:
        patch.setattr(context, "sys", inheriting)
        context.ever_bound.set()
        context.ever_bound.set()
    locale = contextvars.ContextVar("locale")
    seen = []

    with locale.set("nl"), bind(tenant="acme"):
        for given in None, contextvars.copy_context():
            thread = Thread(target=lambda: seen.append((locale.get(), bound())), context=given)
            thread.start()
            thread.join()

    assert seen == [("nl", {}), ("nl", {"tenant": "acme"})]
