# SPDX-License-Identifier: Apache-2.0
"""Metrics that a real node counts, while few or none of its events arrive here."""

from __future__ import annotations

import signal
from functools import partial
from pathlib import Path

import anyio
import pytest

from heliograph import Telemetry, metrics
from heliograph.beam import Progress, node_metrics
from heliograph.catalog import load
from heliograph.testing import capture
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import async_wait_until

pytestmark = pytest.mark.anyio

SALES = Path(__file__).parent / "sales.yaml"


def collected(aggregate: metrics.Aggregate, **given) -> dict[str, dict[str, object]]:
    """The values of each metric by its tags: counts and totals, or what a histogram has."""
    return {
        metric.name: {
            "/".join(map(str, point.attributes.values())): (
                point.value
                if isinstance(point, metrics.NumberPoint)
                else (point.count, point.sum, point.min, point.max, point.counts)
            )
            for point in metric.points
        }
        for metric in aggregate.collect(**given)
    }


def counting(telemetry: Telemetry) -> metrics.Aggregate:
    aggregate = metrics.Aggregate(metrics.from_catalog(load(SALES)), telemetry=telemetry)
    aggregate.attach()
    return aggregate


async def test_the_node_counts_what_finds_no_room(shop) -> None:
    async with shop.connect() as node:
        aggregate = counting(node.telemetry)
        async with node.events([SALES], credit=0) as observation:
            # The end of a sale need not repeat what its start has said.
            await anyio.to_thread.run_sync(
                shop.evaluate,
                """
                Sale = fun(Item, N) ->
                    telemetry:execute([sales, sale, start], #{}, #{item => Item, till => left}),
                    telemetry:execute([sales, sale, stop], #{duration => N * 1000000},
                        #{result => case N rem 10 of 0 -> {error, timeout}; _ -> {ok, N} end}),
                    telemetry:execute([sales, item], #{pieces => N, price => N / 10, late => nil}, #{item => Item}) end,
                [Sale(Item, N) || N <- lists:seq(1, 1000), Item <- [<<"tea">>, 'Elixir.Rum', nil]]
                """,
            )

    assert observation.counts["executed"] == 0
    found = collected(aggregate)
    assert found.pop("sales.sizes") == {
        "": (3000, 1501500, 1, 1000, (15, 15, 270, 2700)),
    }
    assert found.pop("sales.duration") == {
        "tea/left": (900, 450, 0.001, 0.999, (9, 81, 810)),
        "tea/left/timeout": (100, 50.5, 0.01, 1, (1, 9, 90)),
        "Rum/left": (900, 450, 0.001, 0.999, (9, 81, 810)),
        "Rum/left/timeout": (100, 50.5, 0.01, 1, (1, 9, 90)),
        "left": (900, 450, 0.001, 0.999, (9, 81, 810)),
        "left/timeout": (100, 50.5, 0.01, 1, (1, 9, 90)),
    }
    count, total, least, greatest, buckets = found.pop("sales.spread")[""]
    assert (count, total, least, greatest) == (3000, 1501500, 1, 1000)
    assert sum(buckets) == 3000
    assert found == {
        "sales.items": {"tea": 1000, "Rum": 1000, "": 1000},
        "sales.teas": {"": 1000},
        "sales.others": {"": 2000},
        "sales.pieces": {"tea": 500500, "Rum": 500500, "": 500500},
        "sales.revenue": {"": pytest.approx(150150)},
        "sales.price": {"": 100.0},
    }


async def test_the_next_observer_has_the_counts_of_the_time_between(shop) -> None:
    item = "telemetry:execute([sales, item], #{pieces => 1, price => 0.5}, #{item => tea})"

    async def observe() -> metrics.Aggregate:
        async with shop.connect() as node:
            aggregate = counting(node.telemetry)
            async with node.events([SALES]):
                shop.evaluate(item)
        return aggregate

    first = await observe()
    shop.evaluate(item)
    second = await observe()

    assert collected(first)["sales.items"] == {"tea": 1}
    assert collected(second)["sales.items"] == {"tea": 3}
    [one] = [each for each in first.collect() if each.name == "sales.items"]
    [other] = [each for each in second.collect() if each.name == "sales.items"]
    assert one.points[0].start_time == other.points[0].start_time


async def test_a_lost_connection_counts_nothing_twice(shop) -> None:
    telemetry = Telemetry()
    aggregate = counting(telemetry)
    for _ in range(2):
        async with shop.connect(telemetry=telemetry) as node, node.events([SALES]):
            shop.evaluate("telemetry:execute([sales, item], #{pieces => 1}, #{item => tea})")

    assert collected(aggregate)["sales.items"] == {"tea": 2}


async def test_the_last_counts_come_when_telemetry_ends(start_node, monkeypatch) -> None:
    """A node that is stopped ends its applications first; it may be gone before the next fetch."""
    monkeypatch.setattr(node_metrics, "_MIN_POLL_INTERVAL_S", 1000.0)
    monkeypatch.setattr(node_metrics, "_MAX_POLL_INTERVAL_S", 1000.0)
    beam = start_node()
    async with beam.connect() as node:
        aggregate = counting(node.telemetry)
        async with node.events([SALES]):
            beam.evaluate("""
                telemetry:execute([sales, item], #{pieces => 1}, #{item => tea}),
                exit(whereis(telemetry_handler_table), kill)
            """)
            await async_wait_until(lambda: collected(aggregate).get("sales.items") == {"tea": 1})


@pytest.mark.medium
async def test_the_totals_of_a_node_that_was_restarted_are_still_exported(start_node) -> None:
    telemetry = Telemetry()
    aggregate = counting(telemetry)
    for items in (3, 1):
        beam = start_node("restarted")
        async with beam.connect(telemetry=telemetry) as node, node.events([SALES]):
            item = "telemetry:execute([sales, item], #{pieces => 1}, #{item => tea})"
            beam.evaluate(f"[{item} || _ <- lists:seq(1, {items})]")
        beam.kill()

    ended = {each.name: each.points for each in aggregate.ended()}
    assert [each.value for each in ended["sales.items"]] == [3]
    assert collected(aggregate)["sales.items"] == {"tea": 1}


async def test_nodes_that_share_a_dispatcher_are_counted_together(shop, start_node) -> None:
    telemetry = Telemetry()
    aggregate = counting(telemetry)
    other = start_node()
    async with (
        shop.connect(telemetry=telemetry) as one,
        other.connect(telemetry=telemetry) as two,
        one.events([SALES]),
        two.events([SALES]),
    ):
        with capture(telemetry=telemetry) as events:
            for each in (shop, other):
                each.evaluate("telemetry:execute([sales, item], #{pieces => 1}, #{item => tea})")
            await events.until("sales.item", count=2, timeout=WAIT_TIMEOUT_S)

    assert collected(aggregate)["sales.items"] == {"tea": 2}


async def test_differences_are_exported_once(shop) -> None:
    item = "telemetry:execute([sales, item], #{pieces => 1, price => 0.5}, #{item => tea})"
    found = []
    for _ in range(2):  # as two processes
        progress = Progress()
        progress.differences = True
        async with shop.connect() as node:
            aggregate = counting(node.telemetry)
            async with node.events([SALES], progress=progress):
                shop.evaluate(item)
                exported = await async_wait_until(
                    partial(collected, aggregate, temporality="delta")
                )
                found.append(exported["sales.items"])
        shop.evaluate(item)

    assert found == [{"tea": 1}, {"tea": 2}]


async def test_the_counts_come_on_after_a_node_stood_still(start_node, monkeypatch) -> None:
    # As if the node had stood still for hours, and not for a tenth of a second.
    monkeypatch.setattr(node_metrics, "_INTERVAL_PER_FETCH_TIME", 1e5)
    monkeypatch.setattr(node_metrics, "_MAX_POLL_INTERVAL_S", 0.01)
    beam = start_node()
    async with beam.connect() as node:
        aggregate = counting(node.telemetry)
        async with node.events([SALES]):
            beam.process.send_signal(signal.SIGSTOP)
            await anyio.sleep(0.1)
            beam.process.send_signal(signal.SIGCONT)
            for number in (1, 2):
                beam.evaluate("telemetry:execute([sales, item], #{pieces => 1}, #{item => tea})")
                await async_wait_until(
                    lambda n=number: collected(aggregate).get("sales.items") == {"tea": n}
                )


@pytest.mark.medium
async def test_series_beyond_the_limit_are_one(shop) -> None:
    async with shop.connect() as node:
        orders = metrics.counter("orders", event="sales.item", tags=["item"], cardinality_limit=2)
        with metrics.Aggregate([orders], telemetry=node.telemetry) as aggregate:
            async with node.events([SALES], credit=0):
                shop.evaluate("""
                    [telemetry:execute([sales, item], #{}, #{item => integer_to_binary(N rem 5)}) || N <- lists:seq(1, 100)]
                """)
            [found] = collected(aggregate).values()

    assert sorted(found.values()) == [20, 20, 60]
    assert found["True"] == 60
