# SPDX-License-Identifier: Apache-2.0
"""The work that the tombstones of a full mesh's former members cause, and their limit."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import anyio
import pytest

from heliograph.partisan import ProtocolConfig, StateError
from heliograph.partisan._protocol.membership import MAX_ENTRIES, MembershipState, OrSet
from heliograph.partisan._transport import membership_frames
from heliograph.partisan._transport.framing import build_frame
from heliograph.partisan._transport.statefile import StateFile
from heliograph.partisan.wire import Atom, ChannelSpec, ListenAddr, NodeSpec, Term, encode
from heliograph.partisan.wire._messages import UNDEFINED, Gossip, State
from heliograph.testing import capture
from tests.support.cluster import FAST_TIMERS, Cluster, make_node, wait_until_connected
from tests.support.virtual_time import virtual_time
from tests.support.waiting import async_wait_until

GOSSIP_INTERVAL_S = ProtocolConfig().gossip_interval / 1e9


def former_specs(count: int, *, channels: int = 3, prefix: str = "former") -> list[NodeSpec]:
    addresses = (ListenAddr("127.0.0.1", 9),)
    channel_specs = tuple(ChannelSpec(Atom(f"channel_{number}")) for number in range(channels))
    names = [Atom(f"{prefix}-{number:05}@127.0.0.1") for number in range(count)]
    return [NodeSpec(name, addresses, channel_specs) for name in names]


def tombstones(count: int, *, channels: int = 3) -> OrSet:
    return OrSet({spec: {bytes(20): False} for spec in former_specs(count, channels=channels)})


def state_of(members: OrSet) -> Term:
    return MembershipState(bytes(20), members).term()


@pytest.fixture
def parsed_names(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Start with empty caches, and record the name of each spec that any decoder parses."""
    for attribute in ("_heads", "_sets", "_entries"):
        cache = getattr(membership_frames, attribute)
        empty = type(cache)(cache._parse, cache._max_bytes, cache._max_keys)
        monkeypatch.setattr(membership_frames, attribute, empty)
    names: list[str] = []
    parse = NodeSpec.parse

    def parse_and_record(term: Term) -> NodeSpec:
        spec = parse(term)
        names.append(spec.name)
        return spec

    monkeypatch.setattr(NodeSpec, "parse", parse_and_record)
    return names


@pytest.mark.parametrize(
    ("count", "channels"),
    [
        pytest.param(2, 40, id="large entries"),
        pytest.param(1_000, 3, id="large frame", marks=pytest.mark.slow),
    ],
)
@virtual_time
async def test_former_members_are_only_decoded_once(count, channels, tmp_path, parsed_names):
    file = tmp_path / "state"
    file.write_bytes(encode(state_of(tombstones(count, channels=channels))))
    async with Cluster(protocol=ProtocolConfig()) as nodes:
        hub = await nodes.start("hub", state=file)
        await nodes.start("steady", join=hub)
        await wait_until_connected(nodes)
        parsed_names.clear()

        worker = await nodes.start("worker", join=hub)
        await wait_until_connected(nodes)
        await worker.leave()
        await nodes.stop(worker)
        await wait_until_connected(nodes)
        await anyio.sleep(3 * GOSSIP_INTERVAL_S)  # on virtual time

    assert "worker@127.0.0.1" in parsed_names
    assert sum(name.startswith("former") for name in parsed_names) == 0


@pytest.mark.slow
def test_two_clusters_at_the_limit_only_decode_their_new_entries(parsed_names):
    def decode_members(entries: list[Term]) -> OrSet:
        state = (Atom("full_v1"), bytes(20), (Atom("state_orset"), entries))
        return membership_frames.membership(encode(State(UNDEFINED, state).term())).state.members

    clusters = [
        [(spec.term(), [(bytes(20), False)]) for spec in former_specs(MAX_ENTRIES, prefix=prefix)]
        for prefix in ("east", "west")
    ]
    for entries in clusters:
        decode_members(entries[:-1])
    parsed_names.clear()

    first_round = [decode_members(entries) for entries in clusters]

    assert parsed_names == ["east-09999@127.0.0.1", "west-09999@127.0.0.1"]
    for entries, members in zip(clusters, first_round, strict=True):
        assert len(members) == MAX_ENTRIES
        assert decode_members(entries) is members


@pytest.mark.security
@virtual_time
async def test_gossip_from_an_unidentified_peer_is_not_cached(parsed_names):
    [sender] = former_specs(1)
    frame = build_frame(encode(Gossip(sender, state_of(tombstones(2))).term()))
    async with make_node("a") as node:
        host, _, port = node.listen_addrs[0].partition(":")
        async with await anyio.connect_tcp(host, int(port)) as stream:
            await stream.send(frame)
            await async_wait_until(lambda: sender.name in parsed_names)

    assert not membership_frames._entries


@pytest.mark.thorough
def test_state_file_may_be_as_large_as_a_frame(tmp_path: Path):
    (spec, tokens), *_ = tombstones(1).entries()
    padded = replace(spec, extra=((Atom("padding"), bytes(20 * 1024 * 1024)),))
    state = state_of(OrSet({padded: tokens}))
    file = tmp_path / "state"
    file.write_bytes(encode(state))

    assert StateFile(file).load() == state


@virtual_time
async def test_state_file_beyond_the_configured_limit_is_named_in_the_error(tmp_path: Path):
    file = tmp_path / "state"
    file.write_bytes(encode(state_of(tombstones(6))))

    with pytest.raises(StateError, match=f"{file}.*5 entries"):
        async with make_node("a", state=file, protocol=ProtocolConfig(max_members=5)):
            pass


@pytest.mark.slow
@virtual_time
async def test_raised_limit_applies_to_the_state_file(tmp_path: Path):
    file = tmp_path / "state"
    file.write_bytes(encode(state_of(tombstones(MAX_ENTRIES + 1, channels=0))))

    async with make_node(
        "a", state=file, protocol=ProtocolConfig(max_members=2 * MAX_ENTRIES)
    ) as node:
        assert [member.state for member in node.members()] == ["self"]


@pytest.mark.medium
@virtual_time
async def test_full_membership_rejects_the_gossip_of_a_node_with_a_higher_limit(tmp_path: Path):
    file = tmp_path / "state"
    file.write_bytes(encode(state_of(tombstones(3))))
    async with Cluster(protocol=replace(FAST_TIMERS, max_members=5)) as nodes:
        hub = await nodes.start("hub", state=file)
        steady = await nodes.start("steady", join=hub)

        with capture("partisan.protocol.dropped") as dropped:
            await nodes.start("late", join=hub, protocol=FAST_TIMERS)
            await async_wait_until(lambda: len(dropped) > 0)

        await wait_until_connected([hub, steady])
