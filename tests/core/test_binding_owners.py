# SPDX-License-Identifier: Apache-2.0
"""A `bind` call without `with` needs a block or scope that ends it, or else `keep`."""

from __future__ import annotations

import _thread
import asyncio
import contextvars
import inspect
import logging
from collections.abc import Callable, Generator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager
from typing import Any

import anyio
import pytest

import heliograph
from heliograph import bind, bound
from heliograph._core import context
from heliograph._core.context import Scope, bound_as_baggage
from tests.support.exporting import run_script
from tests.support.waiting import wait_until

Block = Callable[[], AbstractContextManager[Any]]


def extract() -> AbstractContextManager[None]:
    return heliograph.Propagator().extract({})


in_either_block = pytest.mark.parametrize("block", [bind, extract])


class PooledScope(Scope):
    """The scope of a message whose span goes to a pool once its block has exited."""

    is_handed_over = False

    def on_handover(self) -> None:
        self.is_handed_over = True

    def is_dispatched(self) -> bool:
        return self.is_handed_over


@pytest.mark.security
def test_bind_without_an_owner_binds_nothing_and_logs_its_call_site_once(caplog) -> None:
    for tenant in "acme", "ajax":
        bind(tenant=tenant, user=7, step=None)
        assert bound() == {}

    [record] = caplog.records
    file, line = record.getMessage().split(": ")[0].rsplit(":", 1)
    assert (record.name, record.levelname, file) == ("heliograph", "ERROR", __file__)
    assert "bind(tenant=tenant" in inspect.findsource(extract)[0][int(line) - 1]
    assert "did not bind tenant, user," in record.getMessage()
    assert "keep()" in record.getMessage()
    assert "acme" not in record.getMessage()


def test_each_call_site_is_reported(caplog) -> None:
    bind(tenant="acme")
    bind(tenant="acme")

    assert len(caplog.records) == 2


def test_reported_call_sites_are_limited(monkeypatch, caplog) -> None:
    monkeypatch.setattr(context, "_MAX_REPORTED_CALL_SITES", 3)

    for number in range(10):
        exec(compile("bind(tenant='acme')", f"job{number}.py", "exec"), {"bind": bind})

    assert len(caplog.records) == 10
    assert len(context._reported_call_sites) <= 3


def test_stored_binding_is_reported_with_the_site_of_its_call(caplog) -> None:
    unused = eval(compile("bind(tenant='acme')", "setup.py", "eval"), {"bind": bind})
    del unused

    [message] = caplog.messages
    assert message.startswith("setup.py:1: ")


@pytest.mark.medium
def test_binding_in_a_global_variable_is_reported_at_exit() -> None:
    stderr = run_script("import heliograph; token = heliograph.bind(region='north')").stderr

    assert "did not bind region" in stderr
    assert "Traceback" not in stderr


def test_report_during_finalization_goes_to_stderr(monkeypatch, capsys, caplog) -> None:
    with monkeypatch.context() as patch:
        patch.setattr("sys.is_finalizing", lambda: True)
        bind(region="north")

    assert "did not bind region" in capsys.readouterr().err
    assert caplog.records == []


def test_bind_without_a_python_caller_is_reported(caplog) -> None:
    _thread.start_new_thread(bind, ({"tenant": "acme"},))

    wait_until(lambda: "did not bind tenant" in caplog.text)


@pytest.mark.security
def test_bind_without_an_owner_unbinds_an_older_or_received_value(monkeypatch) -> None:
    monkeypatch.setattr(context, "baggage_sources", [lambda: {"user": "forged"}])
    bind(tenant="default", region="north").keep()

    bind(tenant="acme", user="ada", baggage=True)

    assert bound() == {"region": "north"}
    assert bound_as_baggage() == {"user": None}


def test_blocks_keep_and_unbinding_log_nothing(caplog) -> None:
    bind(region="north", tenant="default").keep()
    with bind(tenant="acme"):
        bind(user=7)
        assert bound() == {"region": "north", "tenant": "acme", "user": 7}
    assert bound() == {"region": "north", "tenant": "default"}
    bind(tenant=None)
    bind()

    assert bound() == {"region": "north"}
    assert caplog.records == []


def test_binding_that_is_entered_later_only_applies_in_its_block(caplog) -> None:
    bind(tenant="default").keep()
    first, second = bind(tenant="acme"), bind(user=7)
    assert bound() == {}

    with first, second:
        assert bound() == {"tenant": "acme", "user": 7}
    del first, second

    assert bound() == {"tenant": "default"}
    assert caplog.records == []


@in_either_block
def test_kept_field_ends_with_an_enclosing_block(block: Block) -> None:
    with block():
        bind(tenant="acme").keep()
        assert bound() == {"tenant": "acme"}

    assert bound() == {}


def test_field_that_is_kept_after_an_inherited_block_outlasts_later_blocks() -> None:
    with bind():
        bind(worker="unknown")
        task = contextvars.copy_context()

    def work() -> None:
        bind(worker=1).keep()
        assert bound() == {"worker": 1}
        with bind():
            assert bound() == {"worker": 1}

    task.run(work)


def bind_tenant(tenant: str | None) -> Mapping[str, Any]:
    if tenant is not None:
        bind(tenant=tenant)
    return bound()


@pytest.mark.security
def test_pool_thread_does_not_carry_a_field_to_its_next_job() -> None:
    with bind(), ThreadPoolExecutor(1) as pool:
        assert list(pool.map(bind_tenant, ["acme", None])) == [{}, {}]
        in_block = pool.submit(contextvars.copy_context().run, bind_tenant, "acme")
        assert in_block.result() == {"tenant": "acme"}
        assert pool.submit(bind_tenant, None).result() == {}


def test_task_is_not_an_owner(caplog) -> None:
    async def handle() -> Mapping[str, Any]:
        return bind_tenant("acme")

    assert asyncio.run(handle()) == {}
    assert "did not bind tenant" in caplog.text


@pytest.mark.security
def test_inherited_block_or_scope_that_has_ended_is_not_an_owner(caplog) -> None:
    with bind(worker=1):
        request = Scope()
        task = contextvars.copy_context()
        request.end()

    assert task.run(bind_tenant, "acme") == {"worker": 1}
    assert "did not bind tenant" in caplog.text


@pytest.mark.security
def test_extract_block_ends_its_fields_inside_another_block() -> None:
    with bind(worker=1):
        for tenant, expected in ("acme", {"tenant": "acme"}), (None, {}):
            with extract():
                assert bind_tenant(tenant) == {"worker": 1, **expected}


@pytest.mark.security
@in_either_block
def test_closed_generator_does_not_leave_fields_without_an_owner(block: Block) -> None:
    def messages() -> Generator[None]:
        with block():
            yield

    for _ in messages():
        assert bind_tenant("acme") == {"tenant": "acme"}
        break

    assert bound() == {}


@pytest.mark.security
@pytest.mark.parametrize("block", [bind, extract, lambda: bind(request_id=1)])
def test_next_request_replaces_an_inherited_block_that_has_ended(block: Block) -> None:
    with bind(worker=1), block():
        bind(tenant="acme")
        with bind(user="ada"):
            connection = contextvars.copy_context()

    def handle_next_request() -> set[str]:
        with block():
            return bound().keys() - {"request_id"}

    assert connection.run(handle_next_request) == {"worker"}


def test_task_that_outlives_a_block_keeps_its_fields_in_a_block_with_other_names() -> None:
    with bind():
        bind(tenant="acme")
        task = contextvars.copy_context()

    def work() -> Mapping[str, Any]:
        with bind(job="mail"):
            return bound()

    assert task.run(work) == {"tenant": "acme", "job": "mail"}


def test_extract_block_leaves_open_blocks_and_drops_finished_ones() -> None:
    with extract():
        bind(tenant="acme")
        block = bind(step="pack").__enter__()
        scope = Scope()
        bind(order=17)
        contextvars.copy_context().run(scope.end)

    assert bound() == {"step": "pack"}
    block.__exit__()
    assert bound() == {}


def test_scope_that_outlives_an_extract_block_still_owns_its_fields() -> None:
    with extract():
        message = Scope()
        bind(tenant="acme")
    bind(order=17)

    assert bound() == {"tenant": "acme", "order": 17}
    message.end()
    assert bound() == {}


def test_scope_that_goes_to_a_pool_takes_its_fields_along() -> None:
    with extract():
        PooledScope()
        bind(tenant="acme")
    assert bound() == {}

    with extract():
        assert context._top.get().scope is None


def test_extract_block_that_an_enclosing_block_has_removed_restores_nothing() -> None:
    block = extract()
    with bind(tenant="acme"), bind():
        block.__enter__()
    block.__exit__(None, None, None)

    assert bound() == {}


def test_error_is_logged_although_the_logger_is_disabled(monkeypatch, caplog) -> None:
    monkeypatch.setattr(logging.getLogger("heliograph"), "disabled", True)

    bind(tenant="acme")

    assert "did not bind tenant" in caplog.text


def dependency() -> Generator[None]:
    with bind(tenant="acme"):
        yield


async def run_steps_in_threads(steps: Generator[None]) -> None:
    """Run each step in its own copy of the context, as FastAPI does."""
    await anyio.to_thread.run_sync(next, steps)
    await anyio.to_thread.run_sync(next, steps, None)


def test_block_of_a_synchronous_dependency_is_reported_once(caplog) -> None:
    for _ in range(2):
        anyio.run(run_steps_in_threads, dependency())

    [message] = caplog.messages
    assert message.startswith(f"{__file__}:{dependency.__code__.co_firstlineno + 1}: ")
    assert "async def" in message


def test_block_that_a_decorated_generator_carries_is_not_reported(caplog) -> None:
    bind()  # generators only carry the fields once `bind` is in use

    anyio.run(run_steps_in_threads, heliograph.span("shop.report")(dependency)())

    assert caplog.records == []


def test_block_that_ends_in_another_task_is_not_reported(caplog) -> None:
    steps = dependency()
    contextvars.copy_context().run(next, steps)
    next(steps, None)

    assert caplog.records == []
