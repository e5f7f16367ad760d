# SPDX-License-Identifier: Apache-2.0
"""Runs scenarios: builds an overlay, injects failures, broadcasts and measures the results.

A run depends only on its scenario. The overlay is built once, and each failure level starts from
a fresh copy of its views with a separate random number generator.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from random import Random
from statistics import fmean
from typing import Any, Final, NamedTuple

from heliograph.partisan import overlay as on
from heliograph.partisan._protocol.overlay.hyparview import HyParView
from heliograph.partisan._protocol.overlay.scamp import ScampV1, ScampV2
from heliograph.partisan._protocol.overlay.settings import HyParViewConfig
from heliograph.partisan._protocol.overlay.xbot import XBotConfig
from heliograph.partisan._protocol.plumtree import PlumtreeConfig
from heliograph.partisan.overlay import Overlay
from heliograph.partisan.simulator._graphs import components, figures
from heliograph.partisan.simulator._places import Places
from heliograph.partisan.simulator._scale import Cluster, Node, Spread, collector_off
from heliograph.partisan.simulator.scenario import Scenario
from heliograph.partisan.wire import NodeSpec

_EARLY_BROADCASTS: Final = 10  # broadcasts after a failure that are reported separately
_PROGRESS_INTERVAL: Final = 250  # joins between progress reports
_PLUMTREE_HISTORY_SIZE: Final = 16  # small, because older messages never matter
_SECOND: Final = 1_000_000_000
_LINK_SAMPLES: Final = 10  # number of measurements in a `links` scenario
_SCAMP_INTERVAL_MS: Final = 10_000  # SCAMP's ping interval
_SCAMP: Final[dict[str, type[ScampV1 | ScampV2]]] = {"scamp_v1": ScampV1, "scamp_v2": ScampV2}

Progress = Callable[[str, int, int], None]
"""Called with the current phase, the number of completed steps and the total."""


@dataclass(frozen=True, slots=True)
class Result:
    """The result of a scenario.

    Attributes:
        scenario: The scenario that was simulated.
        columns: The column names.
        rows: The measurements.
        events: Number of simulated events: deliveries, detected failures and timers.
    """

    scenario: Scenario
    columns: tuple[str, ...]
    rows: tuple[tuple[Any, ...], ...]
    events: int


class _Views(NamedTuple):
    """A snapshot of one node's views."""

    spec: NodeSpec
    active: tuple[NodeSpec, ...]
    passive: tuple[NodeSpec, ...]
    acquaintances: tuple[NodeSpec, ...]


def run(scenario: Scenario, progress: Progress | None = None) -> Result:
    """Run a scenario and return its result.

    Args:
        scenario: The scenario to simulate.
        progress: An optional progress callback.
    """
    with collector_off():
        return _RUNNERS[scenario.kind](scenario, progress or _ignore_progress)


def _ignore_progress(message: str, done: int, total: int) -> None:
    pass


# --- clusters ---


def _rng_for(scenario: Scenario, *labels: object) -> Random:
    """Return a generator for one part of a run. String seeds are stable across machines."""
    return random.Random("/".join(map(str, (scenario.seed, *labels))))  # noqa: S311 - not cryptographic


def _config(scenario: Scenario) -> HyParViewConfig:
    settings = scenario.overlay
    return HyParViewConfig(
        active=settings.active,
        passive=settings.passive,
        active_walk=settings.active_walk,
        passive_walk=settings.passive_walk,
        shuffle_active=settings.shuffle_active,
        shuffle_passive=settings.shuffle_passive,
        max_rejections=settings.max_rejections,
        check_interval=_SECOND if settings.check_neighbors else None,
        sweep_passive_view=settings.sweep_passive_view,
        max_evicted_peers=settings.max_evicted_peers,
        xbot=XBotConfig(unbiased=settings.unbiased) if settings.xbot else None,
    )


def _tree_config(scenario: Scenario) -> PlumtreeConfig | None:
    settings = scenario.tree
    if settings.kind == "flood":
        return None
    return PlumtreeConfig(
        shared=settings.shared,
        threshold=settings.threshold or None,
        cache_messages=_PLUMTREE_HISTORY_SIZE,
        max_announcements=256,
    )


def _new_cluster(scenario: Scenario, rng: Random) -> Cluster:
    return Cluster(
        random=rng,
        latency=scenario.latency,
        detection="reset" if scenario.detection == "reset" else "send",
        keep_alive=scenario.keep_alive,
        exchanged=scenario.tree.exchange_size,
    )


class _OverlaySnapshot(NamedTuple):
    """A snapshot of a stabilized overlay, and the traffic that it took to build."""

    views: tuple[_Views, ...]
    sent: dict[str, tuple[int, int]]
    events: int


def _build(scenario: Scenario, progress: Progress) -> _OverlaySnapshot:
    """Join nodes one by one through the first node, then let the overlay stabilize.

    The last result is cached, so consecutive scenarios with the same overlay only build it once.
    """
    overlay = replace(scenario.overlay, contacts=0)  # contacts don't affect the build
    key = (scenario.nodes, scenario.seed, scenario.stabilization_cycles, scenario.latency, overlay)
    snapshot = _SNAPSHOT_CACHE.get(key)
    if snapshot is None:
        snapshot = _build_uncached(scenario, progress)
        _SNAPSHOT_CACHE.clear()
        _SNAPSHOT_CACHE[key] = snapshot
    return snapshot


_SNAPSHOT_CACHE: Final[dict[object, _OverlaySnapshot]] = {}


def _build_uncached(scenario: Scenario, progress: Progress) -> _OverlaySnapshot:
    cluster = _build_joined_cluster(scenario, _rng_for(scenario, "build"), None, progress)
    views = []
    for node in cluster.nodes:
        overlay = node.overlay
        assert isinstance(overlay, HyParView)
        views.append(
            _Views(
                spec=node.spec,
                active=tuple(overlay.neighbors.values()),
                passive=tuple(overlay.passive.values()),
                acquaintances=tuple(overlay.acquaintances),
            )
        )
    snapshot = _OverlaySnapshot(tuple(views), cluster.sent(), cluster.events)
    cluster.close()
    return snapshot


def _build_joined_cluster(
    scenario: Scenario, rng: Random, trees: PlumtreeConfig | None, progress: Progress
) -> Cluster:
    """Return a cluster whose nodes have joined one by one and settled."""
    cluster = _new_cluster(scenario, rng)
    make = _overlay_factory(scenario, rng)
    for number in range(scenario.nodes):
        node = cluster.add(make, trees)
        if number:
            cluster.tell(node, on.Join(cluster.nodes[0].spec))
            cluster.settle()
        if number % _PROGRESS_INTERVAL == 0:
            progress("join", number, scenario.nodes)
    progress("join", scenario.nodes, scenario.nodes)
    for cycle in range(scenario.stabilization_cycles):
        _run_cycle(scenario, cluster, cycle)
        progress("settle", cycle + 1, scenario.stabilization_cycles)
    return cluster


def _overlay_factory(scenario: Scenario, rng: Random) -> Callable[[NodeSpec], Overlay]:
    """Return an overlay factory for nodes with empty views."""
    kind = _SCAMP.get(scenario.overlay.kind)
    if kind is not None:
        return lambda spec: kind(spec, random=rng)
    config = _config(scenario)
    places = Places(scenario.seed)
    return lambda spec: HyParView(
        spec, random=rng, config=config, distance=places.distance_from(spec)
    )


def _restore_cluster(scenario: Scenario, views: Sequence[_Views], rng: Random) -> Cluster:
    """Return a new cluster initialized from a snapshot of views."""
    cluster = _new_cluster(scenario, rng)
    config = _config(scenario)
    trees = _tree_config(scenario)
    places = Places(scenario.seed)
    seeds = [view.spec for view in views[: scenario.overlay.contacts]]
    for spec, active, passive, acquaintances in views:
        overlay = HyParView(
            spec,
            random=rng,
            config=config,
            neighbors=active,
            passive=passive,
            acquaintances=acquaintances,
            seeds=seeds,
            distance=places.distance_from(spec),
        )
        cluster.add(lambda _, overlay=overlay: overlay, trees, spec=spec)  # type: ignore[misc]  # a lambda
    return cluster


def _build_graph(nodes: Sequence[Node]) -> list[list[int]]:
    """Return the subgraph of the overlay induced by `nodes`, renumbered from 0."""
    indexes = {node.name: index for index, node in enumerate(nodes)}
    return [[indexes[name] for name in node.overlay.neighbors if name in indexes] for node in nodes]


def _graph_of(views: Sequence[_Views]) -> list[list[int]]:
    indexes = {view.spec.name: index for index, view in enumerate(views)}
    return [[indexes[spec.name] for spec in view.active] for view in views]


def _run_broadcasts(
    scenario: Scenario, cluster: Cluster, rng: Random, count: int, interval: int | None
) -> Iterator[Spread]:
    live_nodes = cluster.living
    sender = live_nodes[0]
    for _ in range(count):
        if scenario.senders == "random":
            sender = live_nodes[int(rng.random() * len(live_nodes))]
        yield cluster.broadcast(sender, len(live_nodes), interval)


def _warm_up(scenario: Scenario, cluster: Cluster, rng: Random) -> None:
    """Send unmeasured broadcasts, so that the tree has formed before nodes fail."""
    for _ in _run_broadcasts(scenario, cluster, rng, scenario.warm_up, None):
        pass


# --- kinds of scenarios ---


def _build_result(scenario: Scenario, rows: Sequence[dict[str, Any]], events: int) -> Result:
    return Result(scenario, tuple(rows[0]), tuple([tuple(row.values()) for row in rows]), events)


def _measure_broadcasts(scenario: Scenario, progress: Progress) -> Result:
    snapshot = _build(scenario, progress)
    rng = _rng_for(scenario, "broadcast")
    cluster = _restore_cluster(scenario, snapshot.views, rng)
    rows = []
    total = scenario.warm_up + scenario.broadcasts
    for index, spread in enumerate(_run_broadcasts(scenario, cluster, rng, total, None)):
        progress("broadcast", index + 1, total)
        rows.append(
            {
                "broadcast": index + 1,
                "reliability": _round(spread.reliability),
                "rmr": _round(spread.redundancy),
                "last_hop": spread.hops,
                "control": spread.control,
                "control_bytes": spread.control_bytes,
            }
        )
    return _build_result(scenario, rows, snapshot.events + cluster.events)


def _measure_degrees(scenario: Scenario, progress: Progress) -> Result:
    rows = []
    events = 0
    for number in range(scenario.seeds):
        progress("seeds", number, scenario.seeds)
        seed = scenario.seed + number
        snapshot = _build(replace(scenario, seed=seed), _ignore_progress)
        graph = _graph_of(snapshot.views)
        full = sum(len(view) == scenario.overlay.active for view in graph)
        edges = {(node, other) for node, view in enumerate(graph) for other in view}
        rows.append(
            {
                "seed": seed,
                "full": _round(full / len(graph)),
                "least": min(map(len, graph)),
                "components": len(components(graph)),
                "asymmetric": sum((other, node) not in edges for node, other in edges),
            }
        )
        events += snapshot.events
    progress("seeds", scenario.seeds, scenario.seeds)
    return _build_result(scenario, rows, events)


def _measure_failures(scenario: Scenario, progress: Progress) -> Result:
    scamp = scenario.overlay.kind in _SCAMP
    views, _, events = _OverlaySnapshot((), {}, 0) if scamp else _build(scenario, progress)
    rows = []
    for done, level in enumerate(scenario.levels):
        progress("levels", done, len(scenario.levels))
        rng = _rng_for(scenario, "level", level)
        cluster = (
            _build_joined_cluster(scenario, rng, _tree_config(scenario), _ignore_progress)
            if scamp
            else _restore_cluster(scenario, views, rng)
        )
        _warm_up(scenario, cluster, rng)
        _fail(cluster, level, scenario.overlay.contacts, rng)
        connected_fraction = components(_build_graph(cluster.living))[0] / len(cluster.living)
        cut_off = _count_partitioned(cluster.living)
        interval = scenario.interval
        spreads = list(_run_broadcasts(scenario, cluster, rng, scenario.broadcasts, interval))
        late_spreads = spreads[_EARLY_BROADCASTS:] or spreads
        cluster.settle()
        for number in range(scenario.cycles):
            _run_cycle(scenario, cluster, number)
        healed = list(_run_broadcasts(scenario, cluster, rng, _EARLY_BROADCASTS, interval))
        rows.append(
            {
                "failed_percent": level,
                "living": len(cluster.living),
                "unrepaired": _round(connected_fraction),
                "cut_off": cut_off,
                "first": _round(spreads[0].reliability),
                "first_ten": _round(
                    fmean(spread.reliability for spread in spreads[:_EARLY_BROADCASTS])
                ),
                "later": _round(fmean(spread.reliability for spread in late_spreads)),
                "rmr": _round(fmean(spread.redundancy for spread in late_spreads)),
                "last_hop": _round(fmean(spread.hops for spread in late_spreads), 1),
                "control": round(fmean(spread.control for spread in late_spreads)),
                "control_bytes": round(fmean(spread.control_bytes for spread in late_spreads)),
                "after_cycles": _round(fmean(spread.reliability for spread in healed)),
            }
        )
        events += cluster.events
        cluster.close()
    progress("levels", len(scenario.levels), len(scenario.levels))
    return _build_result(scenario, rows, events)


def _measure_healing(scenario: Scenario, progress: Progress) -> Result:
    views, _, events = _build(scenario, progress)
    rows = []
    for done, level in enumerate(scenario.levels):
        progress("levels", done, len(scenario.levels))
        rng = _rng_for(scenario, "healing", level)
        cluster = _restore_cluster(scenario, views, rng)
        _warm_up(scenario, cluster, rng)
        _fail(cluster, level, scenario.overlay.contacts, rng)
        cut_off = _count_partitioned(cluster.living)
        reached = []
        healed: int | None = None
        for cycle in range(scenario.cycles + 1):
            if cycle:
                _run_cycle(scenario, cluster, cycle - 1)
            spread = next(_run_broadcasts(scenario, cluster, rng, 1, scenario.interval))
            reached.append(_round(spread.reliability))
            if spread.reliability == 1:
                healed = cycle
                break
        rows.append(
            {
                "failed_percent": level,
                "living": len(cluster.living),
                "cut_off": cut_off,
                "cycles": healed,
                "reliability_by_cycle": " ".join(map(str, reached)),
            }
        )
        events += cluster.events
        cluster.close()
    progress("levels", len(scenario.levels), len(scenario.levels))
    return _build_result(scenario, rows, events)


def _graph_metrics(scenario: Scenario, progress: Progress) -> Result:
    snapshot = _build(scenario, progress)
    rng = _rng_for(scenario, "sources")
    measured = figures(_graph_of(snapshot.views), scenario.sources, rng)
    rows: list[tuple[Any, ...]] = [
        ("clustering", _round(measured.clustering, 5)),
        ("average_path", _round(measured.path, 2)),
        ("longest_path", measured.diameter),
        ("components", measured.components),
        ("asymmetric", measured.asymmetric),
    ]
    rows += [(f"in_degree_{degree}", count) for degree, count in measured.in_degrees.items()]
    for kind, (messages, size) in snapshot.sent.items():
        rows += [(f"sent_{kind}", messages), (f"bytes_{kind}", size)]
    return Result(scenario, ("figure", "value"), tuple(rows), snapshot.events)


def _measure_links(scenario: Scenario, progress: Progress) -> Result:
    # X-BOT is disabled until the overlay has stabilized.
    snapshot = _build(replace(scenario, overlay=replace(scenario.overlay, xbot=False)), progress)
    rng = _rng_for(scenario, "links")
    cluster = _restore_cluster(scenario, snapshot.views, rng)
    places = Places(scenario.seed)
    sample_interval = max(1, scenario.cycles // _LINK_SAMPLES)
    rows = []
    for cycle in range(scenario.cycles + 1):
        if cycle:
            _run_cycle(scenario, cluster, cycle - 1)
        if cycle % sample_interval == 0 or cycle == scenario.cycles:
            graph = _build_graph(cluster.nodes)
            measured = figures(graph, scenario.sources, rng)
            lengths = [
                places.distance(node.spec, other)
                for node in cluster.nodes
                for other in node.overlay.neighbors.values()
            ]
            rows.append(
                {
                    "cycle": cycle,
                    "link_length": _round(fmean(lengths)),
                    "clustering": _round(measured.clustering, 5),
                    "average_path": _round(measured.path, 2),
                    "longest_path": measured.diameter,
                    "full": _round(measured.degrees.get(scenario.overlay.active, 0) / len(graph)),
                    "components": measured.components,
                    "asymmetric": measured.asymmetric,
                }
            )
        progress("links", cycle, scenario.cycles)
    return _build_result(scenario, rows, snapshot.events + cluster.events)


def _fail(cluster: Cluster, level: int, spared: int, rng: Random) -> None:
    """Crash `level` percent of the nodes, but not the first `spared`, and never all of them."""
    count = round(len(cluster.nodes) * level / 100)
    candidates = cluster.nodes[spared:]
    max_count = len(candidates) if spared else len(candidates) - 1
    cluster.fail(rng.sample(candidates, min(count, max_count)))


def _run_cycle(scenario: Scenario, cluster: Cluster, number: int) -> None:
    """Run a membership cycle. Every third one also probes, matching the default intervals."""
    if scenario.overlay.kind in _SCAMP:
        cluster.cycle(("periodic",))
        cluster.run(_SCAMP_INTERVAL_MS)
        return
    should_probe = number % 3 == 2
    timers = ["shuffle", "promotion"]
    if should_probe and scenario.overlay.probes:
        timers.append("probe")
    if should_probe and scenario.overlay.xbot:
        timers.append("xbot")
    cluster.cycle(timers)


def _count_partitioned(live_nodes: Sequence[Node]) -> int:
    """Return the number of live nodes outside the largest component, counting both views."""
    indexes = {node.name: index for index, node in enumerate(live_nodes)}
    graph = []
    for node in live_nodes:
        overlay = node.overlay
        peers = [*overlay.neighbors]
        if isinstance(overlay, HyParView):
            peers += overlay.passive
        graph.append([indexes[name] for name in peers if name in indexes])
    return len(live_nodes) - components(graph)[0]


def _round(value: float, digits: int = 4) -> float:
    return round(value, digits)


_RUNNERS: Final[dict[str, Callable[[Scenario, Progress], Result]]] = {
    "broadcast": _measure_broadcasts,
    "degree": _measure_degrees,
    "failures": _measure_failures,
    "healing": _measure_healing,
    "graph": _graph_metrics,
    "links": _measure_links,
}
