# SPDX-License-Identifier: Apache-2.0
"""Draw the active and passive views and a broadcast tree of 16 simulated nodes as SVG."""

from __future__ import annotations

import math
import random

from heliograph.partisan import overlay as on
from heliograph.partisan._protocol.overlay.hyparview import HyParView
from heliograph.partisan._protocol.overlay.settings import HyParViewConfig
from heliograph.partisan._protocol.plumtree import Plumtree, PlumtreeConfig
from heliograph.partisan.simulator._scale import Cluster, Node
from heliograph.partisan.wire import Atom, NodeSpec

__all__ = ["picture"]

NODES = 16
SIZE, RADIUS = 340, 120
FONT = 'font-family="sans-serif" font-size="12"'
BLUE, RED, GRAY = "#2563eb", "#dc2626", "#9ca3af"


def picture() -> str:
    """Return the SVG, with the membership views on the left and the broadcast tree on the right."""
    cluster = _build_cluster()
    for _ in range(2):  # the first broadcast floods the overlay and builds the tree
        cluster.broadcast(cluster.nodes[0], NODES)
    return "\n".join(
        [
            f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {2 * SIZE} {SIZE + 30}" {FONT}>',
            "<title>An overlay of sixteen nodes and its broadcast tree</title>",
            f'<rect width="{2 * SIZE}" height="{SIZE + 30}" fill="#fff"/>',
            *_views(cluster.nodes),
            *_tree(cluster.nodes),
            "</svg>",
            "",
        ]
    )


def _build_cluster() -> Cluster:
    rng = random.Random(8)
    cluster = Cluster(random=rng)
    config = HyParViewConfig(active=3, passive=4)

    def overlay(spec: NodeSpec) -> HyParView:
        return HyParView(spec, random=rng, config=config)

    for number in range(NODES):
        node = cluster.add(overlay, PlumtreeConfig())
        if number:
            cluster.tell(node, on.Join(cluster.nodes[0].spec))
            cluster.settle()
    for _ in range(5):
        cluster.cycle()
    return cluster


def _position(number: int, panel: int) -> tuple[float, float]:
    angle = 2 * math.pi * number / NODES - math.pi / 2
    x = SIZE / 2 + panel * SIZE + RADIUS * math.cos(angle)
    return round(x, 1), round(SIZE / 2 + RADIUS * math.sin(angle), 1)


def _line(one: int, other: int, panel: int, style: str) -> str:
    (x, y), (to_x, to_y) = _position(one, panel), _position(other, panel)
    return f'<path d="M{x} {y}L{to_x} {to_y}" fill="none" {style}/>'


def _nodes(panel: int, highlighted: int, caption: str) -> list[str]:
    parts = []
    for number in range(NODES):
        x, y = _position(number, panel)
        color = RED if number == highlighted else "#111827"
        parts += [
            f'<circle cx="{x}" cy="{y}" r="11" fill="{color}"/>',
            f'<text x="{x}" y="{y + 4}" text-anchor="middle" fill="#fff">{number}</text>',
        ]
    middle = SIZE / 2 + panel * SIZE
    return [*parts, f'<text x="{middle}" y="{SIZE + 12}" text-anchor="middle">{caption}</text>']


def _indexes_by_name(nodes: list[Node]) -> dict[Atom, int]:
    return {node.name: at for at, node in enumerate(nodes)}


def _views(nodes: list[Node]) -> list[str]:
    numbers = _indexes_by_name(nodes)
    chosen = 5
    parts = [
        _line(at, numbers[other], 0, f'stroke="{GRAY}"')
        for at, node in enumerate(nodes)
        for other in node.overlay.neighbors
        if at < numbers[other]
    ]
    overlay = nodes[chosen].overlay
    assert isinstance(overlay, HyParView)
    passive = f'stroke="{RED}" stroke-dasharray="4 4"'
    active = f'stroke="{RED}" stroke-width="3"'
    parts += [_line(chosen, numbers[other], 0, passive) for other in overlay.passive]
    parts += [_line(chosen, numbers[other], 0, active) for other in overlay.neighbors]
    return [*parts, *_nodes(0, chosen, "active view of node 5; dashed: passive view")]


def _tree(nodes: list[Node]) -> list[str]:
    numbers = _indexes_by_name(nodes)
    root = nodes[0].name
    eager: list[tuple[int, int]] = []
    lazy: list[tuple[int, int]] = []
    for at, node in enumerate(nodes):
        tree = node.tree
        assert isinstance(tree, Plumtree)
        for other in tree.neighbors:
            if at < numbers[other]:
                target = eager if other in tree.eager(root) else lazy
                target.append((at, numbers[other]))
    lines = [_line(one, other, 1, f'stroke="{GRAY}" stroke-dasharray="4 4"') for one, other in lazy]
    lines += [_line(one, other, 1, f'stroke="{BLUE}" stroke-width="3"') for one, other in eager]
    return [*lines, *_nodes(1, 0, "broadcast tree of node 0; dashed: lazy links")]
