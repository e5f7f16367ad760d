# SPDX-License-Identifier: Apache-2.0
"""Graph metrics: degree distribution, connected components, clustering and path lengths."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from random import Random

Graph = Sequence[Sequence[int]]
"""An adjacency list: the neighbor indexes of each node."""


@dataclass(frozen=True, slots=True)
class Figures:
    """The metrics of a graph."""

    degrees: dict[int, int]
    """Number of nodes by out-degree."""
    in_degrees: dict[int, int]
    """Number of nodes by in-degree."""
    asymmetric: int
    """Number of edges that have no reverse edge."""
    components: int
    """Number of weakly connected components."""
    clustering: float
    """The average clustering coefficient."""
    path: float
    """The average shortest path length, in hops."""
    diameter: int
    """The longest shortest path from any sampled source, in hops."""


def figures(graph: Graph, sources: int, random: Random) -> Figures:
    """Compute the metrics of a graph.

    Args:
        graph: The adjacency list.
        sources: Number of nodes from which path lengths are measured.
        random: Samples those nodes.
    """
    neighbor_sets = [frozenset(view) for view in graph]
    in_degree: Counter[int] = Counter([neighbor for view in graph for neighbor in view])
    lengths: Counter[int] = Counter()
    for source in random.sample(range(len(graph)), min(sources, len(graph))):
        lengths.update(_distances(graph, source))
    paths = sum(lengths.values()) - lengths[0]
    return Figures(
        degrees=_sort_by_key(Counter([len(view) for view in graph])),
        in_degrees=_sort_by_key(Counter([in_degree[node] for node in range(len(graph))])),
        asymmetric=sum(
            node not in neighbor_sets[other] for node, view in enumerate(graph) for other in view
        ),
        components=len(components(graph)),
        clustering=sum(_clustering(neighbor_sets, view) for view in graph) / len(graph),
        path=sum(hops * count for hops, count in lengths.items()) / paths if paths else 0.0,
        diameter=max(lengths, default=0),
    )


def components(graph: Graph) -> list[int]:
    """Return the sizes of the weakly connected components, largest first."""
    undirected: list[list[int]] = [[*view] for view in graph]
    for node, view in enumerate(graph):
        for other in view:
            undirected[other].append(node)
    sizes = []
    seen = bytearray(len(graph))
    for start in range(len(graph)):
        if seen[start]:
            continue
        seen[start] = 1
        component = [start]
        for node in component:
            for other in undirected[node]:
                if not seen[other]:
                    seen[other] = 1
                    component.append(other)
        sizes.append(len(component))
    return sorted(sizes, reverse=True)


def _distances(graph: Graph, source: int) -> list[int]:
    """Return the hop count from `source` to each reachable node."""
    hops = {source: 0}
    reached = [source]
    for node in reached:
        for other in graph[node]:
            if other not in hops:
                hops[other] = hops[node] + 1
                reached.append(other)
    return list(hops.values())


def _clustering(neighbor_sets: Sequence[frozenset[int]], view: Sequence[int]) -> float:
    if len(view) < 2:
        return 0.0
    linked = sum(
        other in neighbor_sets[neighbor] for neighbor in view for other in view if neighbor != other
    )
    return linked / (len(view) * (len(view) - 1))


def _sort_by_key(counts: Counter[int]) -> dict[int, int]:
    return dict(sorted(counts.items()))
