# SPDX-License-Identifier: Apache-2.0
"""Arbitrary messages in any order raise no exception and exceed no size limit."""

from __future__ import annotations

import random
from dataclasses import fields
from typing import Any, cast

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from heliograph.partisan import overlay as on
from heliograph.partisan._protocol.overlay.hyparview import HyParView
from heliograph.partisan._protocol.overlay.scamp import ScampConfig, ScampV1, ScampV2
from heliograph.partisan._protocol.overlay.settings import HyParViewConfig
from heliograph.partisan._protocol.overlay.star import ClientServer, Static
from heliograph.partisan._protocol.overlay.xbot import XBotConfig
from heliograph.partisan._protocol.plumtree import Plumtree, PlumtreeConfig
from heliograph.partisan.wire import Atom
from heliograph.partisan.wire import _messages as messages
from heliograph.partisan.wire._messages import Disconnection, Message
from tests.partisan.protocol.overlay.support import node_spec
from tests.support.message_cache import MessageCache

ME = node_spec(0)
PEERS = [node_spec(number) for number in range(12)]
MODULE = Atom("module")

peers = st.sampled_from(PEERS)
numbers = st.integers(-2, 8) | st.sampled_from([-(1 << 70), 64, 65, 1 << 40, 1 << 70])
VALUES: dict[str, st.SearchStrategy[Any]] = {
    "Atom": st.sampled_from([spec.name for spec in PEERS] + [MODULE, Atom("high"), Atom("low")]),
    "int": numbers,
    "NodeSpec": peers,
    "NodeSpec | None": peers | st.none(),
    "tuple[NodeSpec, ...]": st.lists(peers, max_size=20).map(tuple)
    | st.just((node_spec(3),) * 5_000)
    | st.just(tuple(node_spec(number) for number in range(100, 160))),
    "Disconnection": st.builds(Disconnection, numbers, numbers),
    "Term": st.sampled_from([1, b"x", True, False, Atom("undefined"), (), [1]]),
}
KINDS = [
    getattr(messages, name)
    for name in [
        "Join",
        "ForwardJoin",
        "Neighbor",
        "NeighborRequest",
        "NeighborAccepted",
        "NeighborRejected",
        "NeighborRejectedPlainly",
        "Disconnect",
        "Shuffle",
        "ShuffleReply",
        "Optimization",
        "OptimizationReply",
        "Replace",
        "ReplaceReply",
        "Switch",
        "SwitchReply",
        "ForwardSubscription",
        "KeepSubscription",
        "ScampPing",
        "RemoveSubscription",
        "ReplaceSubscription",
        "BootstrapRemoveSubscription",
        "Broadcast",
        "Prune",
        "IHave",
        "IgnoredIHave",
        "Graft",
    ]
]
message: st.SearchStrategy[Message] = st.one_of(
    [
        st.builds(kind, *[VALUES[str(field.type)] for field in fields(cast("Any", kind))])
        for kind in KINDS
    ]
)
events = st.one_of(
    st.builds(on.Received, st.none() | VALUES["Atom"], message),
    st.builds(on.Received, st.none(), message),
    st.builds(on.Lost, VALUES["Atom"], st.sampled_from(["failure", "closed"])),
    st.builds(on.Fired, st.sampled_from(["shuffle", "promotion", "probe", "xbot", "periodic"])),
    st.builds(on.Join, peers),
    st.just(on.Leave()),
)


def assert_consistent_view(overlay: on.Overlay, inputs: list[on.Input], max_neighbors: int) -> None:
    neighbors: set[Atom] = set()
    for index, event in enumerate(inputs):
        for effect in overlay.handle(event, index * 100_000_000):
            if isinstance(effect, on.NeighborUp):
                assert effect.spec.name not in neighbors
                neighbors.add(effect.spec.name)
            elif isinstance(effect, on.NeighborDown):
                neighbors.remove(effect.spec.name)
    assert neighbors == set(overlay.neighbors)
    assert len(neighbors) <= max_neighbors
    assert ME.name not in neighbors


@pytest.mark.thorough
@settings(max_examples=150, deadline=None)
@given(st.lists(events, max_size=40), st.integers(0, 99))
def test_hyparview_stays_consistent_on_arbitrary_input(inputs: list[on.Input], seed: int) -> None:
    config = HyParViewConfig(
        active=3, passive=6, xbot=XBotConfig(), max_disconnect_ids=8, max_failed_peers=4
    )
    overlay = HyParView(
        ME,
        random=random.Random(seed),
        config=config,
        distance=lambda spec: len(spec.name) % 3,
    )

    assert_consistent_view(overlay, inputs, 3)

    assert len(overlay.passive) <= 6
    assert not overlay.passive.keys() & {*overlay.neighbors, ME.name}


@pytest.mark.medium
@settings(max_examples=60, deadline=None)
@given(st.lists(events, max_size=40), st.integers(0, 99))
def test_scamp_and_fixed_topologies_stay_consistent_on_arbitrary_input(
    inputs: list[on.Input], seed: int
) -> None:
    for kind in (ScampV1, ScampV2):
        scamp = kind(ME, random=random.Random(seed), config=ScampConfig(max_view_size=5))
        assert_consistent_view(scamp, inputs, 12)
    assert_consistent_view(Static(ME, PEERS), inputs, 12)
    assert_consistent_view(ClientServer(ME, "server"), inputs, 12)


@pytest.mark.thorough
@settings(max_examples=150, deadline=None)
@given(st.lists(st.tuples(st.none() | VALUES["Atom"], message), max_size=60), st.booleans())
def test_plumtree_stays_bounded_on_arbitrary_messages(
    received: list[tuple[Atom | None, Message]], has_few_neighbors: bool
) -> None:
    delivered: list[object] = []
    ids = iter(range(10_000))
    cache = MessageCache(delivered.append, lambda: next(ids), limit=8)
    config = PlumtreeConfig(max_trees=3, max_announcements=4, cache_messages=4)
    tree = Plumtree(ME.name, {MODULE: cache}, random=random.Random(1), config=config)
    for spec in PEERS[: 4 if has_few_neighbors else 12]:
        tree.neighbor_up(spec.name, 0)
    for index, (peer, incoming) in enumerate(received):
        tree.received(peer, incoming, index)
        tree.lazy_tick(index)
    for spec in PEERS:
        tree.neighbor_down(spec.name)

    assert len(tree.roots) <= 3
    assert tree.outstanding == 0
    assert len(cache) <= 8
