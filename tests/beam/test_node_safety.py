# SPDX-License-Identifier: Apache-2.0
"""The observed node is unaffected by a slow, stalled or killed observer, and losses are counted."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
from pathlib import Path

import anyio
import pytest

from heliograph.beam import ObservedError, ObserveError, Progress, UnreachableError
from heliograph.beam import _relay as relay
from heliograph.beam._distribution import distribution_connection
from heliograph.testing import capture
from tests.beam.erlang_nodes import AWAIT_HANDLER_REMOVAL, SHOP_CATALOG
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import async_wait_until

pytestmark = pytest.mark.anyio

# Counts the attachments of the handlers that forward events, including those to the marker event.
COUNT_HANDLERS = "length([Relay || #{config := {_, _, Relay, _}} <- telemetry:list_handlers([])])"

OBSERVER_SCRIPT = f"""
import sys, anyio
from heliograph import beam

async def main():
    async with beam.connect(sys.argv[1], cookie_file=sys.argv[2], epmd_port=int(sys.argv[3])) as node:
        async with node.events([{str(SHOP_CATALOG)!r}]):
            print("observing", flush=True)
            await anyio.sleep_forever()

anyio.run(main)
"""


@pytest.fixture
def observer(shop):
    """Another process that observes the node."""
    command = [
        sys.executable,
        "-c",
        OBSERVER_SCRIPT,
        shop.name,
        str(shop.cookie_file),
        str(shop.epmd_port),
    ]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout.readline() == "observing\n"
            yield process
        finally:
            process.kill()
            assert shop.evaluate(AWAIT_HANDLER_REMOVAL) == "gone"


async def test_handlers_and_relays_are_removed_after_the_block(shop) -> None:
    relays = """
        length([P || P <- processes(), {_, {M, _, _}} <- [process_info(P, current_function)],
                lists:prefix("heliograph", atom_to_list(M))])
    """
    async with shop.connect() as node:
        async with node.events([SHOP_CATALOG]), node.events([SHOP_CATALOG], "shop.order.*"):
            assert int(shop.evaluate(COUNT_HANDLERS)) == 10
            await async_wait_until(lambda: shop.evaluate(relays) == "2")
        assert int(shop.evaluate(COUNT_HANDLERS)) == 0
        # A relay confirms that it has stopped just before it exits.
        await async_wait_until(lambda: shop.evaluate(relays) == "0")


@pytest.mark.medium
def test_handlers_are_detached_when_the_observer_is_killed(shop, observer) -> None:
    assert int(shop.evaluate(COUNT_HANDLERS)) == 8

    observer.kill()

    assert shop.evaluate(AWAIT_HANDLER_REMOVAL) == "gone"


@pytest.mark.thorough
def test_stalled_observer_neither_blocks_processes_nor_grows_memory(shop, observer) -> None:
    observer.send_signal(signal.SIGSTOP)

    seen = shop.evaluate("""
        [#{id := {heliograph, Relay}} | _] = telemetry:list_handlers([]),
        Memory = fun() -> [garbage_collect(P) || P <- processes()], erlang:memory(total) end,
        Run = fun() ->
            Self = self(), Before = Memory(),
            Pids = [spawn(fun() ->
                [telemetry:execute([shop, order, placed], #{total => N}, #{item => binary:copy(<<"x">>, 2000)})
                 || N <- lists:seq(1, 20000)], Self ! {done, self()} end) || _ <- [1, 2, 3, 4]],
            Timer = erlang:start_timer(60000, Self, suspended),
            [receive {done, P} -> ok; {timeout, Timer, Reason} -> exit(Reason) end || P <- Pids],
            erlang:cancel_timer(Timer),
            (fun Wait(N) -> case {process_info(Relay, message_queue_len), Memory() - Before} of
                {{_, 0}, More} when More < 1 bsl 20 -> bounded;
                Seen when N =:= 0 -> Seen;
                _ -> timer:sleep(5), Wait(N - 1) end end)(4000) end,
        Run()
    """)

    assert seen == "bounded"


@pytest.mark.medium
async def test_large_value_uses_bounded_work_and_memory(shop, tmp_path: Path) -> None:
    catalog = tmp_path / "any.yaml"
    catalog.write_text(
        "{catalog: any, version: 1.0.0, brief: Any, fields: {a: {type: any, brief: A}, text: {type: string, brief: T}},"
        " events: {any.event: {brief: An event, metadata: [a, text]}}}"
    )
    async with shop.connect() as node, node.events([catalog], sensitive=True):
        # Reductions measure a process's work independently of the machine's load.
        work, memory = json.loads(
            await anyio.to_thread.run_sync(
                shop.evaluate,
                """
                [#{id := {heliograph, Relay}}] = telemetry:list_handlers([any, event]),
                Work = fun() -> element(2, process_info(self(), reductions)) end,
                Rows = lists:duplicate(1000000, $a), Before = Work(),
                [telemetry:execute([any, event], #{}, #{a => {ok, #{rows => Rows}}, text => Rows}) || _ <- lists:seq(1, 500)],
                Done = Work(),
                [telemetry:execute([any, event], #{}, #{a => binary:part(binary:copy(<<N>>, 1000000), 1, 90)})
                 || N <- lists:seq(1, 200)],
                Held = element(2, process_info(Relay, binary)),
                [(Done - Before) div 500, element(2, process_info(Relay, memory)) + lists:sum([Size || {_, Size, _} <- Held])]
                """,
            )
        )

    assert work < 10_000
    assert memory < 8 << 20


@pytest.mark.medium
async def test_removed_handlers_are_reattached_and_the_gap_is_reported(shop) -> None:
    async with shop.connect() as node, node.events([SHOP_CATALOG]) as observation:
        with capture(telemetry=node.telemetry) as events:
            assert observation.unseen is None
            # Simulate a restart of `telemetry` while the application keeps emitting events.
            shop.evaluate("""
                ets:delete_all_objects(telemetry),
                register(customer, spawn(fun Run() ->
                    telemetry:execute([shop, order, placed], #{total => 1}, #{}), timer:sleep(5), Run() end))
            """)
            await events.until("shop.order.placed", timeout=WAIT_TIMEOUT_S)
            seen = await events.until("beam.node.unseen", timeout=WAIT_TIMEOUT_S)
            shop.evaluate("exit(whereis(customer), kill)")

    since, until = observation.unseen
    assert until - since == seen.measurements["duration"]
    assert 0 < until - since < 120e9


@pytest.mark.medium
async def test_standby_yields_to_an_exporter_whose_handlers_are_detached(shop) -> None:
    shop.evaluate("register(heliograph_exporter, spawn(fun() -> receive stop -> ok end end))")
    try:
        async with shop.connect() as node:
            with pytest.raises(ObservedError, match="is observed by another exporter"):
                async with node.events([SHOP_CATALOG], progress=Progress(), standby=True):
                    pass
    finally:
        shop.evaluate("heliograph_exporter ! stop")


@pytest.mark.medium
async def test_events_beyond_the_credit_are_dropped_and_reported(shop) -> None:
    async with shop.connect() as node, node.events([SHOP_CATALOG], credit=10) as observation:
        with capture(telemetry=node.telemetry) as events:
            # This call blocks the event loop, so no credit is granted in the meantime.
            shop.evaluate("""
                [telemetry:execute([shop, order, placed], #{total => N}, #{}) || N <- lists:seq(1, 1000)]
            """)
            await events.until("beam.events.dropped", timeout=WAIT_TIMEOUT_S)
            # The drops may be reported before the events that had credit, so it may not be back yet.
            await anyio.to_thread.run_sync(
                shop.evaluate,
                """
                [#{config := {_, Credit, _, _}}] = telemetry:list_handlers([shop, order, placed]),
                (fun Wait() -> atomics:get(Credit, 1) > 0 orelse (timer:sleep(5) =:= ok andalso Wait()) end)(),
                telemetry:execute([shop, order, placed], #{total => 0}, #{})
                """,
            )
            await events.until("shop.order.placed", {"total": 0}, timeout=WAIT_TIMEOUT_S)

    assert observation.counts.total() == 1001


@pytest.mark.medium
async def test_events_captured_before_the_stop_are_delivered(shop) -> None:
    async with shop.connect() as node:
        async with node.events([SHOP_CATALOG]) as observation:
            with capture(telemetry=node.telemetry) as events:
                # The process counts the events after which a handler is still attached.
                shop.evaluate("""
                    register(customer, spawn(fun() -> (fun Run(N) ->
                        telemetry:execute([shop, order, placed], #{total => N}, #{}),
                        case telemetry:list_handlers([]) of
                            [] -> receive {count, From} -> From ! {counted, N} end;
                            _ -> Run(N + 1) end end)(0) end))
                """)
                await events.until("shop.order.placed", count=3, timeout=WAIT_TIMEOUT_S)
        taken = int(shop.evaluate("customer ! {count, self()}, receive {counted, N} -> N end"))

    assert taken <= observation.counts.total() <= taken + 1


async def test_killed_relay_raises_observe_error_and_its_handler_is_detached(
    shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The connection closes before the cleanup call returns, so that call always times out.
    monkeypatch.setattr(relay, "_STOP_TIMEOUT_S", 2.0)
    with pytest.raises(ObserveError, match="exited"):  # noqa: PT012
        async with shop.connect() as node, node.events([SHOP_CATALOG]):
            shop.evaluate("""
                [#{id := {heliograph, Relay}} | _] = telemetry:list_handlers([]), exit(Relay, kill)
            """)
            await anyio.sleep_forever()

    assert shop.evaluate(AWAIT_HANDLER_REMOVAL) == "gone"


@pytest.mark.medium
async def test_killed_node_raises_unreachable_error_promptly(start_node) -> None:
    shop = start_node()
    with pytest.raises(UnreachableError, match="closed the connection"):  # noqa: PT012
        async with shop.connect() as node, node.events([SHOP_CATALOG]):
            shop.kill()
            killed = anyio.current_time()
            await anyio.sleep_forever()

    # The error must not wait for the call timeout of 120 s, because the node may be back sooner.
    assert anyio.current_time() - killed < 60


@pytest.mark.slow
async def test_idle_connection_stays_open(start_node, monkeypatch: pytest.MonkeyPatch) -> None:
    """A node disconnects a peer that hasn't responded to four ticks."""
    quiet, ticks = start_node("", "-kernel", "net_ticktime", "2"), []
    handle_frame = distribution_connection.Link._handle_frame

    async def spy(link: distribution_connection.Link, payload: bytes) -> None:
        await handle_frame(link, payload)
        if not payload:
            ticks.append(payload)

    monkeypatch.setattr(distribution_connection.Link, "_handle_frame", spy)
    async with quiet.connect() as node, node.events([SHOP_CATALOG]):
        await async_wait_until(lambda: len(ticks) >= 6)
        assert quiet.evaluate("length(nodes(hidden))") == "1"


async def test_idle_timeout_follows_the_nodes_tick_time(
    shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    links = []
    adjust_idle_timeout = distribution_connection.Link.adjust_idle_timeout

    async def spy(link: distribution_connection.Link) -> None:
        await adjust_idle_timeout(link)
        links.append((link._idle_timeout_s, link._read_scope.deadline - anyio.current_time()))

    monkeypatch.setattr(distribution_connection.Link, "adjust_idle_timeout", spy)
    monkeypatch.setattr(distribution_connection, "_MIN_IDLE_TIMEOUT_S", 30.0)
    async with shop.connect():
        pass
    # The timeout is 1.5 times the default `net_ticktime` of 60 seconds.
    [(idle_timeout_s, remaining_s)] = links
    assert idle_timeout_s == 90
    assert remaining_s > 30


async def test_calls_and_pings_to_the_observer_do_not_hang(shop) -> None:
    """A failed ping closes the connection, whereas an ignored one would never return."""

    async def evaluate(expressions: str) -> str:
        return await anyio.to_thread.run_sync(shop.evaluate, expressions)

    with pytest.raises(UnreachableError):  # noqa: PT012 - the block causes the disconnect
        async with shop.connect():
            response = await evaluate(
                "[Us] = nodes(hidden), catch erpc:call(Us, os, getpid, [], 5000)"
            )
            assert response.startswith("{'EXIT',{{erpc,notsup}")
            await evaluate("[Us] = nodes(hidden), net_adm:ping(Us)")
            await anyio.sleep_forever()


@pytest.mark.medium
async def test_reconnecting_does_not_leak_atoms(shop) -> None:
    """A leak would raise the count with every connection.

    A few increases are normal: the node loads code on first use, and it creates a second name for
    the observer if it hasn't yet released that of the previous connection.
    """
    atom_counts = []
    for _ in range(10):
        async with shop.connect() as node, node.events([SHOP_CATALOG]):
            atom_counts.append(int(shop.evaluate("erlang:system_info(atom_count)")))

    assert len(set(atom_counts)) <= 5, atom_counts


@pytest.mark.medium
async def test_unhandled_events_of_a_killed_observer_are_reported_to_the_next(
    shop, observer
) -> None:
    """The stalled observer has credit for 1,000 events, and the node drops the rest."""
    async with shop.connect() as node, node.events([SHOP_CATALOG]):
        pass  # resets the missed count that other tests have left
    observer.send_signal(signal.SIGSTOP)
    shop.evaluate(
        "[telemetry:execute([shop, order, placed], #{total => N}, #{}) || N <- lists:seq(1, 1500)]"
    )
    observer.kill()
    assert shop.evaluate(AWAIT_HANDLER_REMOVAL) == "gone"

    async with shop.connect() as node:
        with capture(telemetry=node.telemetry) as events:
            async with node.events([SHOP_CATALOG]), node.events([SHOP_CATALOG]):
                pass

    assert 1000 <= events.one("beam.events.missed").measurements["events"] <= 1500


@pytest.mark.medium
async def test_unexported_events_are_reported_to_the_next_process_only(shop) -> None:
    """A process that has only lost its connection still exports what it has handled."""
    disconnect = """
        [#{config := {_, Credit, _, _}} | _] = telemetry:list_handlers([]),
        (fun Wait(N) -> case atomics:get(Credit, 2) of 3 -> cut; _ when N > 0 ->
            timer:sleep(5), Wait(N - 1) end end)(4000),
        [erlang:disconnect_node(Node) || Node <- nodes(hidden)]
    """

    async def observe(progress: Progress, orders: str) -> int:
        with pytest.raises(UnreachableError):  # noqa: PT012
            async with shop.connect() as node:
                with capture(telemetry=node.telemetry) as events:
                    async with node.events([SHOP_CATALOG], progress=progress):
                        shop.evaluate(orders)
                        await anyio.to_thread.run_sync(shop.evaluate, disconnect)
                        await anyio.sleep_forever()
        assert shop.evaluate(AWAIT_HANDLER_REMOVAL) == "gone"
        missed = [event for event in events if event.event == "beam.events.missed"]
        return sum(event.measurements["events"] for event in missed)

    async with shop.connect() as node, node.events([SHOP_CATALOG]):
        pass  # resets the missed count that other tests have left
    exporter, next_process = Progress(), Progress()
    exporter.exported = next_process.exported = lambda: 0

    order = "[telemetry:execute([shop, order, placed], #{total => N}, #{}) || N <- [1, 2, 3]]"
    assert await observe(exporter, order) == 0
    assert await observe(exporter, "ok") == 0
    assert await observe(next_process, "ok") == 3
    async with shop.connect() as node, node.events([SHOP_CATALOG]):
        pass
