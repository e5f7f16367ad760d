# SPDX-License-Identifier: Apache-2.0
"""Failure detection in overlays, where the neighbors of a suspect serve as witnesses.

`python -m tests.partisan.simulator.test_suspicions` prints the detection times with and
without witnesses, for more seeds.
"""

from __future__ import annotations

import random
import sys
from collections.abc import Callable
from dataclasses import dataclass, field
from statistics import fmean

import pytest

from heliograph.partisan._protocol import MEMBERSHIP, ProtocolConfig, inputs
from heliograph.partisan._protocol.failure_detection import DetectionConfig
from heliograph.partisan._protocol.overlay.hyparview import HyParView
from heliograph.partisan._protocol.overlay.scamp import ScampV2
from heliograph.partisan._protocol.overlay.star import ClientServer, Static
from heliograph.partisan._protocol.overlay_core import Footing, OverlayCore
from heliograph.partisan.faults import Fault, Faults
from heliograph.partisan.overlay import Overlay
from heliograph.partisan.simulator._network import SECOND, Network, NetworkConditions
from heliograph.partisan.wire import Atom, ChannelSpec, ListenAddr, NodeSpec
from heliograph.partisan.wire._messages import UNDEFINED

pytestmark = pytest.mark.slow

IDLE_TIMEOUT_NS = 2 * SECOND
PING_TIMEOUT_NS = SECOND
MIN_SUSPICION_NS = 4 * SECOND
WITH_WITNESSES = DetectionConfig(suspicion=MIN_SUSPICION_NS)
SHORT_TIMEOUT = DetectionConfig(suspicion=MIN_SUSPICION_NS, witnesses=0)
"""No witnesses, and the minimum suspicion timeout."""
LONG_TIMEOUT = DetectionConfig(suspicion=6 * MIN_SUSPICION_NS, witnesses=0)
"""No witnesses, and the timeout of a suspicion that no witness confirms."""
NODE_COUNT = 16
SPECS = [
    NodeSpec(
        Atom(f"n{number}@127.0.0.1"),
        (ListenAddr("127.0.0.1", 10_000 + number),),
        (ChannelSpec(UNDEFINED), ChannelSpec(MEMBERSHIP)),
    )
    for number in range(NODE_COUNT)
]
NAMES = [spec.name for spec in SPECS]
SERVER_COUNT = 3
SUSPECT = NAMES[7]


def hyparview(footing: Footing) -> Overlay:
    return HyParView(footing.spec, random=footing.random, epoch=footing.epoch)


def scamp(footing: Footing) -> Overlay:
    return ScampV2(footing.spec, random=footing.random, actor=footing.actor)


def star(footing: Footing) -> Overlay:
    return ClientServer(
        footing.spec, "server" if NAMES.index(footing.spec.name) < SERVER_COUNT else "client"
    )


def static(footing: Footing) -> Overlay:
    """Return a ring in which each node has two neighbors on either side."""
    index = NAMES.index(footing.spec.name)
    return Static(footing.spec, [SPECS[(index + offset) % NODE_COUNT] for offset in (-2, -1, 1, 2)])


OVERLAYS: dict[str, Callable[[Footing], Overlay]] = {
    "hyparview": hyparview,
    "scamp": scamp,
    "star": star,
    "static": static,
}


def start_cluster(kind: str, seed: int, detection: DetectionConfig = WITH_WITNESSES) -> Network:
    """Return a settled cluster with the given kind of overlay."""
    config = ProtocolConfig(
        idle_timeout=IDLE_TIMEOUT_NS,
        ping_timeout=PING_TIMEOUT_NS,
        ping_attempts=2,
        detection=detection,
    )
    network = Network(seed, NetworkConditions(half_open=1.0), config, OVERLAYS[kind])
    for index, spec in enumerate(SPECS):
        network.start(spec)
        for contact in SPECS[: min(index, SERVER_COUNT if kind == "star" else 1)]:
            if kind != "static":
                network.tell(spec.name, inputs.Join(contact.name, contact.listen_addrs))
        network.run(SECOND // 10)
    if kind == "star":  # connect the servers to each other
        for spec in SPECS[:SERVER_COUNT]:
            for other in SPECS[:SERVER_COUNT]:
                network.tell(spec.name, inputs.Join(other.name, other.listen_addrs))
    network.run(30 * SECOND)
    for node in network.nodes.values():
        node.suspected.clear()
        node.judged.clear()
    return network


def core(network: Network, name: Atom) -> OverlayCore:
    node_core = network.nodes[name].core
    assert isinstance(node_core, OverlayCore)
    return node_core


def holders(network: Network, name: Atom) -> list[Atom]:
    """Return the live nodes that have `name` as a neighbor."""
    return [
        holder
        for holder, node in network.nodes.items()
        if holder != name and node.core is not None and node.core.is_member(name)
    ]


@dataclass
class Detections:
    """Each neighbor's time to declare a crashed node down, and its number of confirmations."""

    delays_s: list[float] = field(default_factory=list)
    confirmations: list[int] = field(default_factory=list)


def measure_crash(
    kind: str, seed: int, detection: DetectionConfig, *, victim: Atom = SUSPECT
) -> Detections:
    """Crash a node without closing its connections, and measure the detection."""
    network = start_cluster(kind, seed, detection)
    neighbors = holders(network, victim)
    assert neighbors
    network.crash(victim)
    crashed_at = network.now
    network.run(45 * SECOND)
    detections = Detections()
    for name in neighbors:
        decided_at, judged = next(
            (decided_at, decision)
            for decided_at, decision in network.nodes[name].judged
            if (decision.peer, decision.outcome) == (victim, "down")
        )
        detections.delays_s.append((decided_at - crashed_at) / SECOND)
        detections.confirmations.append(judged.confirmations)
        assert not core(network, name).is_member(victim)
    return detections


def measure_lossy_link(kind: str, seed: int, detection: DetectionConfig) -> tuple[int, int]:
    """Drop all frames from a node to one of its neighbors for 14 s.

    Returns:
        How often the neighbor suspected the node, and how often it wrongly declared it down.
    """
    network = start_cluster(kind, seed, detection)
    observer = holders(network, SUSPECT)[0]
    network.harm(Faults([Fault("drop", end=14.0, between=((SUSPECT,), (observer,)))], seed=seed))
    network.run(60 * SECOND)
    node = network.nodes[observer]
    downs = [
        decision
        for _, decision in node.judged
        if (decision.peer, decision.outcome) == (SUSPECT, "down")
    ]
    return sum(peer == SUSPECT for _, peer in node.suspected), len(downs)


# -- Crashed nodes ---------------------------------------------------------------------------------


@pytest.mark.parametrize("kind", OVERLAYS)
def test_confirmations_speed_up_the_detection_of_a_crash(kind: str) -> None:
    confirmed = measure_crash(kind, 1, WITH_WITNESSES)
    alone = measure_crash(kind, 1, LONG_TIMEOUT)

    assert max(confirmed.delays_s) < min(alone.delays_s)
    assert max(confirmed.confirmations) >= 2
    assert set(alone.confirmations) == {0}


def test_clients_detect_a_crashed_server() -> None:
    detections = measure_crash("star", 1, WITH_WITNESSES, victim=NAMES[0])

    assert len(detections.delays_s) == NODE_COUNT - 1
    assert set(detections.confirmations) <= {2, 3}  # from other servers and clients


def test_suspect_without_witnesses_gets_the_minimum_timeout() -> None:
    network = start_cluster("star", 1)
    for server in NAMES[1:SERVER_COUNT]:
        network.tell(SUSPECT, inputs.Leave(server))
        network.tell(server, inputs.Leave(SUSPECT))
    network.run(60 * SECOND)
    assert holders(network, SUSPECT) == [NAMES[0]]
    network.crash(SUSPECT)
    network.run(30 * SECOND)

    judged = next(
        decision for _, decision in network.nodes[NAMES[0]].judged if decision.peer == SUSPECT
    )
    assert (judged.outcome, judged.confirmations) == ("down", 0)
    assert judged.duration <= 2 * MIN_SUSPICION_NS


# -- Slow nodes ------------------------------------------------------------------------------------


@pytest.mark.parametrize("kind", OVERLAYS)
def test_slow_node_causes_no_false_positives(kind: str) -> None:
    network = start_cluster(kind, 1)
    network.nodes[SUSPECT].lag = 3 * SECOND  # three times the ping timeout
    network.run(60 * SECOND)

    assert network.nodes[SUSPECT].suspected
    outcomes = {judged.outcome for node in network.nodes.values() for _, judged in node.judged}
    # The outcome is "gone" if a temporary connection to a witness closes during a suspicion.
    assert "alive" in outcomes
    assert outcomes <= {"alive", "gone"}
    assert len(holders(network, SUSPECT)) >= 2


@pytest.mark.parametrize("kind", ["hyparview", "star"])
def test_witness_that_reaches_the_suspect_delays_the_decision(kind: str) -> None:
    suspicions, downs = measure_lossy_link(kind, 1, WITH_WITNESSES)
    _, hasty = measure_lossy_link(kind, 1, SHORT_TIMEOUT)

    assert suspicions
    assert downs == 0
    assert hasty


def test_intermittently_stalled_node_declares_no_peer_down() -> None:
    network = start_cluster("hyparview", 2)
    rng = random.Random(2)
    for _ in range(10):
        network.stall(SUSPECT, rng.randint(1, 4 * SECOND))
        network.run(rng.randint(1, 6 * SECOND))

    assert [judged for _, judged in network.nodes[SUSPECT].judged if judged.outcome == "down"] == []


def test_same_seed_produces_the_same_run() -> None:
    digests = set()
    for _ in range(2):
        network = start_cluster("hyparview", 3)
        network.crash(SUSPECT)
        network.run(30 * SECOND)
        digests.add(network.digest())

    assert len(digests) == 1


def main(seeds: int) -> None:
    for kind in OVERLAYS:
        for label, detection in (
            ("with", WITH_WITNESSES),
            ("hasty", SHORT_TIMEOUT),
            ("patient", LONG_TIMEOUT),
        ):
            detections = [measure_crash(kind, seed, detection) for seed in range(seeds)]
            delays_s = [delay for run in detections for delay in run.delays_s]
            last = fmean(max(run.delays_s) for run in detections)
            confirmations = fmean(count for run in detections for count in run.confirmations)
            suspicions, downs = map(
                sum,
                zip(
                    *[measure_lossy_link(kind, seed, detection) for seed in range(seeds)],
                    strict=True,
                ),
            )
            print(
                f"{kind:10} {label:8} dead after {fmean(delays_s):5.1f} s, the last {last:5.1f} s, "
                f"{confirmations:.1f} confirmations; bad link: {suspicions} suspicions, "
                f"{downs} declared down wrongly",
                flush=True,
            )


if __name__ == "__main__":
    main(int(sys.argv[1]) if len(sys.argv) > 1 else 10)
