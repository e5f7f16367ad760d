# SPDX-License-Identifier: Apache-2.0
"""Tests of the custom overlay in examples/cluster/ring.py."""

from __future__ import annotations

import importlib.util
import random
from pathlib import Path
from types import ModuleType

import pytest

from heliograph.partisan import overlay as on
from heliograph.partisan.overlay import Custom
from heliograph.partisan.wire import Atom, Term, decode, encode
from heliograph.partisan.wire._messages import parse
from tests.partisan.protocol.overlay.support import OverlayNetwork, node_spec
from tests.support.processes import run_python

RING = Path(__file__).parents[4] / "examples" / "cluster" / "ring.py"


@pytest.fixture(scope="module")
def ring() -> ModuleType:
    module_spec = importlib.util.spec_from_file_location("ring", RING)
    assert module_spec is not None
    assert module_spec.loader is not None
    module = importlib.util.module_from_spec(module_spec)
    module_spec.loader.exec_module(module)
    return module


@pytest.mark.thorough
def test_example_prints_a_closed_ring() -> None:
    output = run_python(RING)

    lines = [line.split(" is followed by ") for line in output.splitlines()]
    follows = {name: followers.split(", ")[0] for name, followers in lines}
    walked = [lines[0][0]]
    while follows[walked[-1]] not in walked:
        walked.append(follows[walked[-1]])
    assert len(walked) == len(follows) == 5


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_every_node_is_connected_to_its_two_successors(ring: ModuleType, seed: int) -> None:
    network = OverlayNetwork(lambda spec, rng: ring.Ring(spec), seed)
    specs = [network.add(number) for number in range(20)]
    for peer in specs[1:]:
        network.handle(peer.name, on.Join(specs[0]))
    for peer in random.Random(seed).sample(specs, 5):
        network.kill(peer.name)
    network.fire("gossip")

    order = sorted(network.views(), key=ring.position)
    for index, name in enumerate(order):
        after = [order[(index + step) % len(order)] for step in (1, 2)]
        assert list(network.nodes[name].neighbors) == after


def test_ring_messages_round_trip_and_invalid_ones_are_harmless(ring: ModuleType) -> None:
    node = ring.Ring(node_spec(0))
    (sent, *_) = node.handle(on.Join(node_spec(1)), 0)

    over_the_wire = parse(decode(encode(sent.message.term())))
    assert ring.Ring(node_spec(1)).handle(on.Received(node_spec(0).name, over_the_wire), 0)
    invalid_contents: list[Term] = [7, (Atom("known"), [7]), (Atom("known"), [{}] * 1_001)]
    for content in invalid_contents:
        assert node.handle(on.Received(node_spec(1).name, Custom(content)), 0) == []
    assert node.state()[0] == "ring"
    assert node.handle(on.Start(), 0)
    assert node.handle(on.Leave(), 0) == []
