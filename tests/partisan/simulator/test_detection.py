# SPDX-License-Identifier: Apache-2.0
"""The failure detector distinguishes slow nodes from crashed ones in a simulated full mesh."""

from __future__ import annotations

import random

import pytest

from heliograph.partisan._protocol import MEMBERSHIP, NodeCore, ProtocolConfig, inputs
from heliograph.partisan._protocol.failure_detection import DetectionConfig
from heliograph.partisan.simulator._network import SECOND, Network, NetworkConditions
from heliograph.partisan.wire import Atom, ChannelSpec, ListenAddr, NodeSpec
from heliograph.partisan.wire._messages import UNDEFINED

IDLE_TIMEOUT_NS = 2 * SECOND
PING_TIMEOUT_NS = SECOND
MIN_SUSPICION_NS = 4 * SECOND
NAMES = [Atom(f"n{number}@127.0.0.1") for number in range(1, 7)]
SLOW = NAMES[2]


def start_cluster(seed: int, *, detection: bool = True, names: list[Atom] = NAMES) -> Network:
    """Return a fully connected cluster."""
    config = ProtocolConfig(
        idle_timeout=IDLE_TIMEOUT_NS,
        ping_timeout=PING_TIMEOUT_NS,
        ping_attempts=2,
        gossip_interval=600 * SECOND,
        detection=DetectionConfig(suspicion=MIN_SUSPICION_NS) if detection else None,
    )
    network = Network(seed, NetworkConditions(half_open=1.0), config)
    for port, name in enumerate(names, 10_001):
        channels = (ChannelSpec(UNDEFINED), ChannelSpec(MEMBERSHIP))
        network.start(NodeSpec(name, (ListenAddr("127.0.0.1", port),), channels))
        if name != names[0]:
            network.tell(name, inputs.Join(names[0], (ListenAddr("127.0.0.1", 10_001),)))
    network.run(30 * SECOND)
    assert all(
        core(network, name).peers[other].up for name in names for other in names if other != name
    )
    return network


def core(network: Network, name: Atom) -> NodeCore:
    node_core = network.nodes[name].core
    assert node_core is not None
    return node_core


def disconnected_pairs(network: Network) -> list[tuple[Atom, Atom]]:
    """Return each node with each peer that it is not connected to."""
    return [
        (name, peer.name)
        for name, node in network.nodes.items()
        if node.core is not None
        for peer in node.core.peers.values()
        if not peer.connected
    ]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_slow_node_does_not_declare_healthy_peers_down(seed: int) -> None:
    network = start_cluster(seed)
    network.nodes[SLOW].lag = 3 * SECOND  # three times the ping timeout

    detecting = core(network, SLOW).detecting
    assert detecting is not None
    worst = 0
    for _ in range(60):
        network.run(SECOND)
        worst = max(worst, detecting.detector.health.score)
        assert disconnected_pairs(network) == []

    slow = network.nodes[SLOW]
    assert slow.suspected
    assert {judged.outcome for _, judged in slow.judged} == {"alive"}
    assert worst > 1
    # The slow node is not declared down either, because its late responses still arrive.
    assert not any(
        judged.outcome == "down" for node in network.nodes.values() for _, judged in node.judged
    )


@pytest.mark.thorough
def test_slow_node_loses_its_peers_without_the_failure_detector() -> None:
    network = start_cluster(1, detection=False)
    network.nodes[SLOW].lag = 3 * SECOND

    lost = []
    for _ in range(60):
        network.run(SECOND)
        lost += disconnected_pairs(network)

    assert SLOW in {name for name, _ in lost}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_intermittently_stalled_node_declares_no_peer_down(seed: int) -> None:
    network = start_cluster(seed)
    rng = random.Random(seed)

    for _ in range(20):
        network.stall(SLOW, rng.randint(1, 4 * SECOND))
        network.run(rng.randint(1, 6 * SECOND))

    assert [judged for _, judged in network.nodes[SLOW].judged if judged.outcome == "down"] == []


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_all_peers_declare_a_crashed_node_down_in_bounded_time(seed: int) -> None:
    network = start_cluster(seed)
    network.crash(SLOW)
    crashed_at = network.now

    # The bound covers the idle timeout with jitter, the ping timeout, the minimum suspicion and a
    # round trip. A missed ping can double the ping timeout and the suspicion.
    bound = (
        IDLE_TIMEOUT_NS + IDLE_TIMEOUT_NS // 4 + 2 * PING_TIMEOUT_NS + 2 * MIN_SUSPICION_NS + SECOND
    )
    network.run(bound)

    for name in NAMES:
        if name != SLOW:
            [(decided_at, judged)] = network.nodes[name].judged
            assert (judged.peer, judged.outcome) == (SLOW, "down")
            assert judged.confirmations == 3
            assert decided_at - crashed_at <= bound
            assert not core(network, name).peers[SLOW].connected


def test_only_survivor_decides_without_confirmations() -> None:
    network = start_cluster(1, names=NAMES[:2])
    network.crash(NAMES[1])
    network.run(IDLE_TIMEOUT_NS + IDLE_TIMEOUT_NS // 4 + 2 * PING_TIMEOUT_NS + 2 * MIN_SUSPICION_NS)

    [(_, judged)] = network.nodes[NAMES[0]].judged
    assert (judged.outcome, judged.confirmations) == ("down", 0)


@pytest.mark.thorough
def test_suspicion_ends_as_gone_when_the_connections_close() -> None:
    network = start_cluster(1)
    network.stall(SLOW, 600 * SECOND)
    network.run(IDLE_TIMEOUT_NS + IDLE_TIMEOUT_NS // 4 + PING_TIMEOUT_NS + PING_TIMEOUT_NS // 2)
    assert network.nodes[NAMES[0]].suspected
    network.conditions = NetworkConditions(half_open=0.0)
    network.crash(SLOW)  # its host closes the connections

    network.run(60 * SECOND)

    outcomes = {judged.outcome for _, judged in network.nodes[NAMES[0]].judged}
    assert outcomes == {"gone"}


@pytest.mark.slow
def test_partitioned_peers_are_down_until_the_partition_heals() -> None:
    network = start_cluster(1)
    network.partition(NAMES[:3], NAMES[3:])
    network.run(120 * SECOND)
    assert len(disconnected_pairs(network)) == 18
    network.heal()
    network.run(60 * SECOND)

    assert disconnected_pairs(network) == []


@pytest.mark.slow
def test_same_seed_produces_the_same_run() -> None:
    digests = set()
    for _ in range(2):
        network = start_cluster(7)
        network.nodes[SLOW].lag = 3 * SECOND
        network.run(60 * SECOND)
        digests.add(network.digest())

    assert len(digests) == 1
