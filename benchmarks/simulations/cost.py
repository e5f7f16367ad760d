# SPDX-License-Identifier: Apache-2.0
"""Compare the simulator's time per event in a large cluster with that in a small one.

Clusters of 10,000 and 1,000 nodes run HyParView and Plumtree. In each round, both run broadcasts
and membership cycles, in alternating order and with garbage collection disabled. The small cluster
repeats this ten times, so that both do a similar amount of work. The result is the wall-clock time
divided by the number of simulated events, so a ratio of 1 means that the simulator scales linearly.
"""

from __future__ import annotations

import random
from itertools import pairwise
from typing import TYPE_CHECKING, Final

from benchmarks.harness import Row, compared, run
from heliograph.partisan import overlay as on
from heliograph.partisan._protocol.overlay.hyparview import HyParView
from heliograph.partisan._protocol.plumtree import PlumtreeConfig
from heliograph.partisan.simulator._scale import Cluster, collector_off

if TYPE_CHECKING:
    from collections.abc import Iterator

    from benchmarks.harness import Effort
    from heliograph.partisan.wire import NodeSpec

__all__ = ["rows"]

THRESHOLD: Final = 2.1
_MAX_ROUNDS: Final = 11  # a round takes about a second
_WARMUP_CYCLES: Final = 2


def rows(effort: Effort, sizes: tuple[int, ...] = (10_000, 1_000)) -> Iterator[Row]:
    """Measure the time per event for each cluster size.

    Args:
        effort: How long to measure.
        sizes: The numbers of nodes. Each size is compared with the next.
    """
    with collector_off():
        clusters = [_build_cluster(size) for size in sizes]
        taken: list[list[float]] = [[] for _ in sizes]
        for number in range(min(effort.rounds, _MAX_ROUNDS)):
            for offset in range(len(sizes)):
                turn = (number + offset) % len(sizes)
                taken[turn].append(_time_per_event(clusters[turn], max(sizes) // sizes[turn]))
    for (size, ours), (other, theirs) in pairwise(zip(sizes, taken, strict=True)):
        case = f"time per simulated event, {size:,} nodes"
        yield compared(case, ours, f"{other:,} nodes", theirs, THRESHOLD)


def _build_cluster(size: int) -> Cluster:
    rng = random.Random(size)
    cluster = Cluster(random=rng)

    def overlay(spec: NodeSpec) -> HyParView:
        return HyParView(spec, random=rng)

    tree = PlumtreeConfig(shared=True, cache_messages=16, max_announcements=256)
    for number in range(size):
        node = cluster.add(overlay, tree)
        if number:
            cluster.tell(node, on.Join(cluster.nodes[0].spec))
            cluster.settle()
    for _ in range(_WARMUP_CYCLES):
        cluster.cycle()
    return cluster


def _time_per_event(cluster: Cluster, times: int) -> float:
    """Run `times` broadcasts and membership cycles, and return the nanoseconds per event."""
    before = cluster.events

    def work(count: int) -> None:
        for _ in range(count):
            cluster.broadcast(cluster.random.choice(cluster.nodes), len(cluster.nodes))
            cluster.cycle()

    return run(work, times) / (cluster.events - before)
