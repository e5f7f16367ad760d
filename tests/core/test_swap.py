# SPDX-License-Identifier: Apache-2.0
"""A swap replaces many handlers and observers without a gap or an overlap."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor


def test_changes_take_effect_together_at_the_commit(telemetry):
    calls = []
    telemetry.attach("old", "shop.sold", lambda *_: calls.append("old handler"))
    observation = telemetry.observe(lambda *_: calls.append("old observer"))

    telemetry._router.begin_swap()
    telemetry.attach("new", "shop.sold", lambda *_: calls.append("new handler"))
    telemetry.observe(lambda *_: calls.append("new observer"))
    telemetry.detach("old")
    observation.close()
    telemetry.event("shop.sold").execute({})
    telemetry._router.commit_swap()
    telemetry.event("shop.sold").execute({})

    assert calls == ["old handler", "old observer", "new handler", "new observer"]
    assert [handler.handler_id for handler in telemetry.list_handlers()] == ["new"]


def test_changes_of_other_threads_are_not_deferred(telemetry):
    calls = []
    telemetry._router.begin_swap()
    with ThreadPoolExecutor(1) as pool:
        pool.submit(telemetry.attach, "other", "shop.sold", lambda *_: calls.append(1)).result()
    telemetry.execute("shop.sold")

    assert calls == [1]


def test_swapped_handler_finishes_its_batch(telemetry):
    calls = []

    def swap_out(*_):
        if not calls:
            telemetry._router.begin_swap()
            telemetry.detach("old")
            telemetry._router.commit_swap()
        calls.append(1)

    telemetry.attach("old", "shop.sold", swap_out)
    telemetry.event("shop.sold").execute_many([({}, {})] * 3)
    telemetry.execute("shop.sold")

    assert len(calls) == 3
