# SPDX-License-Identifier: Apache-2.0
"""Metrics that a real node aggregates, even if few or none of its events reach the observer."""

from __future__ import annotations

import signal
from functools import partial
from pathlib import Path

import anyio
import pytest

from heliograph import Telemetry, metrics, otel
from heliograph._util.components import used_components
from heliograph.beam import Progress
from heliograph.beam import _node_metrics as node_metrics
from heliograph.catalog import load
from heliograph.testing import capture
from tests.beam.recordings import replay
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import async_wait_until

pytestmark = pytest.mark.anyio

SALES_CATALOG = Path(__file__).parent / "sales.yaml"


def collect_values(aggregate: metrics.Aggregate, **options) -> dict[str, dict[str, object]]:
    """Return each metric's values by tags: a number, or a histogram's statistics and buckets."""
    return {
        metric.name: {
            "/".join(map(str, point.attributes.values())): (
                point.value
                if isinstance(point, metrics.NumberPoint)
                else (point.count, point.sum, point.min, point.max, point.counts)
            )
            for point in metric.points
        }
        for metric in aggregate.collect(**options)
    }


def attach_aggregate(telemetry: Telemetry) -> metrics.Aggregate:
    aggregate = metrics.Aggregate(metrics.from_catalog(load(SALES_CATALOG)), telemetry=telemetry)
    aggregate.attach()
    return aggregate


@pytest.mark.medium
async def test_node_aggregates_the_metrics_of_a_component_that_is_not_imported(
    shop, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)  # this project lists the built-in catalogs as its own
    used_components.discard("modboss")  # observing the node adds it again
    async with shop.connect() as node:
        with otel.configure("none", telemetry=node.telemetry) as bridge:
            async with node.events("modboss", credit=0) as observation:
                await anyio.to_thread.run_sync(replay, shop, "modboss")
            durations = collect_values(bridge.aggregate)["modboss.read.duration"]

    assert observation.counts["executed"] == 0
    assert sum(count for count, *_ in durations.values()) == 13


async def test_metrics_include_dropped_events(shop) -> None:
    async with shop.connect() as node:
        aggregate = attach_aggregate(node.telemetry)
        async with node.events([SALES_CATALOG], credit=0) as observation:
            # The stop event doesn't have to repeat the start event's metadata.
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
    values = collect_values(aggregate)
    assert values.pop("sales.sizes") == {
        "": (3000, 1501500, 1, 1000, (15, 15, 270, 2700)),
    }
    assert values.pop("sales.duration") == {
        "tea/left": (900, 450, 0.001, 0.999, (9, 81, 810)),
        "tea/left/timeout": (100, 50.5, 0.01, 1, (1, 9, 90)),
        "Rum/left": (900, 450, 0.001, 0.999, (9, 81, 810)),
        "Rum/left/timeout": (100, 50.5, 0.01, 1, (1, 9, 90)),
        "left": (900, 450, 0.001, 0.999, (9, 81, 810)),
        "left/timeout": (100, 50.5, 0.01, 1, (1, 9, 90)),
    }
    count, total, minimum, maximum, buckets = values.pop("sales.spread")[""]
    assert (count, total, minimum, maximum) == (3000, 1501500, 1, 1000)
    assert sum(buckets) == 3000
    assert values == {
        "sales.items": {"tea": 1000, "Rum": 1000, "": 1000},
        "sales.teas": {"": 1000},
        "sales.others": {"": 2000},
        "sales.pieces": {"tea": 500500, "Rum": 500500, "": 500500},
        "sales.revenue": {"": pytest.approx(150150)},
        "sales.price": {"": 100.0},
    }


@pytest.mark.medium
async def test_next_observer_continues_the_cumulative_totals(shop) -> None:
    item = "telemetry:execute([sales, item], #{pieces => 1, price => 0.5}, #{item => tea})"

    async def observe() -> metrics.Aggregate:
        async with shop.connect() as node:
            aggregate = attach_aggregate(node.telemetry)
            async with node.events([SALES_CATALOG]):
                shop.evaluate(item)
        return aggregate

    first = await observe()
    shop.evaluate(item)
    second = await observe()

    assert collect_values(first)["sales.items"] == {"tea": 1}
    assert collect_values(second)["sales.items"] == {"tea": 3}
    [one] = [entry for entry in first.collect() if entry.name == "sales.items"]
    [other] = [entry for entry in second.collect() if entry.name == "sales.items"]
    assert one.points[0].start_time == other.points[0].start_time


@pytest.mark.medium
async def test_reconnecting_does_not_count_events_twice(shop) -> None:
    telemetry = Telemetry()
    aggregate = attach_aggregate(telemetry)
    for _ in range(2):
        async with shop.connect(telemetry=telemetry) as node, node.events([SALES_CATALOG]):
            shop.evaluate("telemetry:execute([sales, item], #{pieces => 1}, #{item => tea})")

    assert collect_values(aggregate)["sales.items"] == {"tea": 2}


@pytest.mark.medium
async def test_final_counts_are_pushed_when_telemetry_stops(start_node, monkeypatch) -> None:
    """A node stops its applications first when it shuts down, and may exit before the next poll."""
    monkeypatch.setattr(node_metrics, "_MIN_POLL_INTERVAL_S", 1000.0)
    monkeypatch.setattr(node_metrics, "_MAX_POLL_INTERVAL_S", 1000.0)
    beam = start_node()
    async with beam.connect() as node:
        aggregate = attach_aggregate(node.telemetry)
        async with node.events([SALES_CATALOG]):
            beam.evaluate("""
                telemetry:execute([sales, item], #{pieces => 1}, #{item => tea}),
                exit(whereis(telemetry_handler_table), kill)
            """)
            await async_wait_until(
                lambda: collect_values(aggregate).get("sales.items") == {"tea": 1}
            )


@pytest.mark.medium
async def test_final_totals_are_exported_after_a_node_restart(start_node) -> None:
    telemetry = Telemetry()
    aggregate = attach_aggregate(telemetry)
    for items in (3, 1):
        beam = start_node("restarted")
        async with beam.connect(telemetry=telemetry) as node, node.events([SALES_CATALOG]):
            item = "telemetry:execute([sales, item], #{pieces => 1}, #{item => tea})"
            beam.evaluate(f"[{item} || _ <- lists:seq(1, {items})]")
        beam.kill()

    ended = {entry.name: entry.points for entry in aggregate.ended()}
    assert [entry.value for entry in ended["sales.items"]] == [3]
    assert collect_values(aggregate)["sales.items"] == {"tea": 1}


@pytest.mark.medium
async def test_nodes_that_share_a_dispatcher_are_aggregated_together(shop, start_node) -> None:
    telemetry = Telemetry()
    aggregate = attach_aggregate(telemetry)
    other = start_node()
    async with (
        shop.connect(telemetry=telemetry) as one,
        other.connect(telemetry=telemetry) as two,
        one.events([SALES_CATALOG]),
        two.events([SALES_CATALOG]),
    ):
        with capture(telemetry=telemetry) as events:
            for entry in (shop, other):
                entry.evaluate("telemetry:execute([sales, item], #{pieces => 1}, #{item => tea})")
            await events.until("sales.item", count=2, timeout=WAIT_TIMEOUT_S)

    assert collect_values(aggregate)["sales.items"] == {"tea": 2}


@pytest.mark.medium
async def test_deltas_are_exported_once_across_exporters(shop) -> None:
    item = "telemetry:execute([sales, item], #{pieces => 1, price => 0.5}, #{item => tea})"
    values = []
    for _ in range(2):  # simulates two consecutive exporter processes
        progress = Progress()
        progress.differences = True
        async with shop.connect() as node:
            aggregate = attach_aggregate(node.telemetry)
            async with node.events([SALES_CATALOG], progress=progress):
                shop.evaluate(item)
                exported = await async_wait_until(
                    partial(collect_values, aggregate, temporality="delta")
                )
                values.append(exported["sales.items"])
        shop.evaluate(item)

    assert values == [{"tea": 1}, {"tea": 2}]


@pytest.mark.medium
async def test_polling_resumes_after_a_node_stalls(start_node, monkeypatch) -> None:
    # This makes a stall of 0.1 s count like one of several hours.
    monkeypatch.setattr(node_metrics, "_INTERVAL_PER_FETCH_TIME", 1e5)
    monkeypatch.setattr(node_metrics, "_MAX_POLL_INTERVAL_S", 0.01)
    beam = start_node()
    async with beam.connect() as node:
        aggregate = attach_aggregate(node.telemetry)
        async with node.events([SALES_CATALOG]):
            beam.process.send_signal(signal.SIGSTOP)
            await anyio.sleep(0.1)
            beam.process.send_signal(signal.SIGCONT)
            for number in (1, 2):
                beam.evaluate("telemetry:execute([sales, item], #{pieces => 1}, #{item => tea})")
                await async_wait_until(
                    lambda n=number: collect_values(aggregate).get("sales.items") == {"tea": n}
                )


@pytest.mark.medium
async def test_series_beyond_the_cardinality_limit_merge_into_the_overflow(shop) -> None:
    async with shop.connect() as node:
        orders = metrics.counter("orders", event="sales.item", tags=["item"], cardinality_limit=2)
        with metrics.Aggregate([orders], telemetry=node.telemetry) as aggregate:
            async with node.events([SALES_CATALOG], credit=0):
                shop.evaluate("""
                    [telemetry:execute([sales, item], #{}, #{item => integer_to_binary(N rem 5)}) || N <- lists:seq(1, 100)]
                """)
            [values] = collect_values(aggregate).values()

    assert sorted(values.values()) == [20, 20, 60]
    assert values["True"] == 60


@pytest.mark.medium
async def test_observers_with_different_tags_keep_their_own_start_metadata(shop) -> None:
    by_item = metrics.counter("sales", event="sales.sale.stop", tags=["item"])
    by_till = metrics.counter("sales", event="sales.sale.stop", tags=["till"])
    async with shop.connect() as first, shop.connect() as second:
        with (
            metrics.Aggregate([by_item], telemetry=first.telemetry) as items,
            metrics.Aggregate([by_till], telemetry=second.telemetry) as tills,
        ):
            async with first.events(SALES_CATALOG), second.events(SALES_CATALOG):
                shop.evaluate("""
                    telemetry:execute([sales, sale, start], #{}, #{item => tea, till => left}),
                    telemetry:execute([sales, sale, stop], #{duration => 1}, #{})
                """)

            assert collect_values(items) == {"sales": {"tea": 1}}
            assert collect_values(tills) == {"sales": {"left": 1}}


@pytest.mark.parametrize(
    ("end", "metadata", "tags"),
    [
        ("exception", '#{kind => throw, reason => <<"no class">>}', "tea/_OTHER"),
        ("exception", "#{}", "tea/_OTHER"),
        ("stop", "#{result => {error, charge, declined, #{}}}", "tea/charge"),
        ("stop", "#{item => nil}", "tea"),
    ],
)
async def test_span_is_counted_with_the_tags_of_its_emitted_event(
    shop, end: str, metadata: str, tags: str
) -> None:
    async with shop.connect() as node:
        aggregate = attach_aggregate(node.telemetry)
        async with node.events([SALES_CATALOG]):
            shop.evaluate(f"""
                telemetry:execute([sales, sale, start], #{{}}, #{{item => tea}}),
                telemetry:execute([sales, sale, {end}], #{{duration => 1}}, {metadata})
            """)

    assert list(collect_values(aggregate)["sales.duration"]) == [tags]


@pytest.mark.medium
async def test_fractions_of_a_coarser_unit_are_counted(shop, tmp_path: Path) -> None:
    catalog = tmp_path / "cache.yaml"
    catalog.write_text("""
        catalog: cache
        version: 1.0.0
        brief: A cache
        fields: {latency: {type: int, unit: ns, brief: Lookup time, erlang: {unit: ms}}}
        events: {cache.hit: {brief: A key was found, measurements: [latency]}}
        metrics:
          cache.latency: {brief: Lookup time, instrument: histogram, event: cache.hit, measurement: latency, buckets: [100000, 1000000]}
    """)
    async with shop.connect() as node:
        definitions = metrics.from_catalog(load(catalog))
        with metrics.Aggregate(definitions, telemetry=node.telemetry) as aggregate:
            async with node.events(catalog):
                shop.evaluate(
                    "[telemetry:execute([cache, hit], #{latency => Ms}, #{}) || Ms <- [0.1, 0.3, 1, 1.4]]"
                )

            histogram = collect_values(aggregate)["cache.latency"][""]

    assert histogram == (4, 2_800_000, 100_000, 1_400_000, (1, 2, 1))


@pytest.mark.medium
async def test_deltas_that_are_flushed_at_shutdown_are_not_exported_again(shop) -> None:
    exported = []
    for _ in range(2):  # simulates two consecutive exporter processes
        progress = Progress()
        progress.differences = True
        async with shop.connect() as node:
            aggregate = attach_aggregate(node.telemetry)
            async with node.events([SALES_CATALOG], progress=progress):
                shop.evaluate("telemetry:execute([sales, item], #{}, #{item => tea})")
        exported.append(collect_values(aggregate, temporality="delta")["sales.items"])

    assert exported == [{"tea": 1}, {"tea": 1}]
