# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

import gc
import random

import pytest

from heliograph.partisan import overlay as on
from heliograph.partisan._protocol.overlay.hyparview import HyParView
from heliograph.partisan._protocol.plumtree import Plumtree, PlumtreeConfig
from heliograph.partisan.simulator._scale import Cluster, Detection, collector_off, spec_of
from heliograph.partisan.wire import NodeSpec, encode
from heliograph.partisan.wire._messages import Disconnection, IHave, Neighbor

pytestmark = pytest.mark.slow

TREE = PlumtreeConfig(shared=True, cache_messages=16)


def build_cluster(
    count: int = 60,
    *,
    seed: int = 1,
    tree: PlumtreeConfig | None = TREE,
    latency: tuple[int, int] = (10, 10),
    detection: Detection = "send",
    keep_alive: int = 0,
) -> Cluster:
    cluster = Cluster(
        random=random.Random(seed), latency=latency, detection=detection, keep_alive=keep_alive
    )

    def overlay(spec: NodeSpec) -> HyParView:
        return HyParView(spec, random=cluster.random)

    for number in range(count):
        node = cluster.add(overlay, tree)
        if number:
            cluster.tell(node, on.Join(cluster.nodes[0].spec))
            cluster.settle()
    for _ in range(3):
        cluster.cycle()
    return cluster


def test_second_broadcast_sends_one_payload_per_node() -> None:
    cluster = build_cluster()

    first = cluster.broadcast(cluster.nodes[3], 60)
    second = cluster.broadcast(cluster.nodes[3], 60)

    assert (first.reliability, second.reliability) == (1.0, 1.0)
    assert first.redundancy > 1.5
    assert second.payloads == 59
    assert second.redundancy == 0
    assert second.control > 0
    assert second.control_bytes > 100 * second.control
    assert 2 <= second.hops <= 20


def test_late_delivery_does_not_count_for_the_next_broadcast() -> None:
    cluster = build_cluster(10)
    first = cluster.broadcast(cluster.nodes[0], 10, 5)
    cluster.broadcast(cluster.nodes[0], 10)

    assert first.reached == 1
    assert all(cluster.nodes[index].tree.neighbors for index in range(10))


def test_flooding_sends_redundant_payloads_and_no_control_messages() -> None:
    cluster = build_cluster(tree=None)

    spreads = [cluster.broadcast(node, 60) for node in cluster.nodes[:2]]

    assert [spread.reliability for spread in spreads] == [1.0, 1.0]
    assert all(2 < spread.redundancy < 3.1 for spread in spreads)
    assert all(spread.control == 0 for spread in spreads)


@pytest.mark.parametrize("detection", ["send", "reset"])
def test_broadcasts_reach_the_survivors_of_a_mass_failure(detection: Detection) -> None:
    cluster = build_cluster(100, detection=detection, keep_alive=5_000)
    for node in cluster.nodes[:3]:
        cluster.broadcast(node, 100)
    cluster.fail(cluster.random.sample(cluster.nodes, 60))
    living = cluster.living

    spreads = [cluster.broadcast(cluster.random.choice(living), 40, 2_500) for _ in range(8)]

    assert spreads[-1].reliability == 1.0
    assert all(spread.reached <= 40 for spread in spreads)
    cluster.settle()
    dead = {node.name for node in cluster.nodes if not node.alive}
    assert all(not dead & node.overlay.neighbors.keys() for node in living)


def test_failures_are_only_detected_by_sending_without_keep_alives() -> None:
    cluster = build_cluster(10)
    node = cluster.nodes[1]
    cluster.fail([other for other in cluster.nodes if other is not node])

    cluster.settle()

    assert node.overlay.neighbors
    spread = cluster.broadcast(node, 1)
    assert (spread.reached, spread.redundancy) == (1, 0.0)
    assert not node.overlay.neighbors


def test_broadcasts_are_reliable_with_variable_latency() -> None:
    cluster = build_cluster(40, latency=(1, 50))

    spreads = [cluster.broadcast(node, 40) for node in cluster.nodes[:3]]

    assert [spread.reliability for spread in spreads] == [1.0] * 3


def test_events_beyond_the_timing_wheel_fire() -> None:
    cluster = build_cluster(20, tree=PlumtreeConfig(lazy_tick=5_000_000_000))
    cluster.broadcast(cluster.nodes[0], 20)
    before = cluster.now

    cluster.broadcast(cluster.nodes[0], 20)

    assert cluster.now - before >= 5_000
    assert all(
        isinstance(node.tree, Plumtree) and not node.tree.outstanding for node in cluster.nodes
    )


def test_cluster_settles_when_failed_nodes_have_pending_timers() -> None:
    cluster = build_cluster(20)
    for _ in range(2):
        cluster.broadcast(cluster.nodes[0], 20)
    cluster.broadcast(cluster.nodes[0], 20, 100)
    cluster.fail(cluster.nodes)

    cluster.settle()

    assert not cluster.living


def test_same_seed_produces_the_same_run() -> None:
    runs = []
    for _ in range(2):
        cluster = build_cluster(30, seed=7, latency=(5, 15))
        spreads = [cluster.broadcast(node, 30) for node in cluster.nodes[:3]]
        runs.append((spreads, cluster.events, cluster.now, cluster.sent()))

    assert runs[0] == runs[1]


def test_sent_messages_are_counted_with_their_wire_size() -> None:
    cluster = build_cluster(30)
    cluster.broadcast(cluster.nodes[0], 30)
    cluster.broadcast(cluster.nodes[0], 30)

    sent = cluster.sent()

    assert list(sent) == sorted(sent)
    count, size = sent["Neighbor"]
    message = Neighbor(spec_of(1), cluster.nodes[0].spec.name, Disconnection(1, 0), spec_of(2))
    assert abs(size / count - len(encode(message.term()))) < 40
    count, size = sent["IHave"]
    name = cluster.nodes[0].name
    lazy = IHave(1_000, name, 1, name, name)
    assert abs(size / count - len(encode(lazy.term()))) < 40


@pytest.mark.parametrize("enabled", [True, False])
def test_garbage_collector_state_is_restored(enabled: bool) -> None:
    was_enabled = gc.isenabled()
    (gc.enable if enabled else gc.disable)()
    try:
        with collector_off():
            assert not gc.isenabled()
        assert gc.isenabled() is enabled
    finally:
        (gc.enable if was_enabled else gc.disable)()
