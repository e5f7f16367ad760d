# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

import random

import pytest

from heliograph.partisan.errors import StateError
from heliograph.partisan.protocol import NodeCore, ProtocolConfig
from heliograph.partisan.protocol.membership import MembershipState, OrSet
from heliograph.partisan.transport import membership_frames
from heliograph.partisan.transport.membership_frames import FRAMES, membership
from heliograph.partisan.wire import Atom, ChannelSpec, ListenAddr, NodeSpec, decode, encode
from heliograph.partisan.wire.messages import UNDEFINED, Gossip, State, parse

ACTOR = b"a" * 20


def spec(number: int, host: str = "h") -> NodeSpec:
    name = Atom(f"n{number}@{host}")
    return NodeSpec(name, (ListenAddr("127.0.0.1", number),), (ChannelSpec(UNDEFINED),))


def members(count: int, **tokens: bool) -> OrSet:
    marks = {each.encode(): active for each, active in tokens.items()}
    return OrSet({spec(number): {b"t": True, **marks} for number in range(1, count + 1)})


@pytest.mark.parametrize("known", [OrSet(), members(1), members(30, gone=False)])
def test_a_frame_is_read_as_if_it_was_decoded(known: OrSet) -> None:
    state = MembershipState(ACTOR, known)
    for message in (State(UNDEFINED, state.term()), Gossip(spec(9), state.term())):
        frame = encode(message.term())
        found = membership(frame)

        assert frame.startswith(FRAMES)
        if known:
            assert isinstance(found, State | Gossip)
            assert found.state == MembershipState.parse(message.state) == state
        else:
            assert found is None  # an empty list is written in another way


def test_an_entry_that_came_before_is_not_decoded_again(monkeypatch: pytest.MonkeyPatch) -> None:
    decoded = []

    def counted(data: bytes) -> object:
        decoded.append(data)
        return decode(data)

    monkeypatch.setattr(membership_frames, "decode", counted)
    for count in (20, 21):
        decoded.clear()
        membership(encode(State(UNDEFINED, MembershipState(ACTOR, members(count)).term()).term()))

    assert len(decoded) == 1  # the new entry


def test_foreign_encoding_falls_back_to_the_regular_decoder() -> None:
    state = MembershipState(ACTOR, members(3)).term()
    frame = encode(State(UNDEFINED, state).term())
    odd = spec(7, "h\x02t\0\0\0")  # a name that looks like the beginning of an entry
    twice = (state[0], ACTOR, (Atom("state_orset"), 2 * state[2][1]))
    frames = [
        frame[:-1],
        frame + b"j",
        frame.replace(b"full_v1", b"full_v2"),
        frame.replace(b"l\0\0\0\x03", b"l\0\0\0\x04"),
        encode(State(UNDEFINED, twice).term()),
        encode(State(UNDEFINED, MembershipState(ACTOR, OrSet({odd: {b"t": True}})).term()).term()),
    ]

    assert [membership(each) for each in frames] == [None] * len(frames)
    found = parse(decode(frames[-1]))
    assert isinstance(found, State)
    assert odd in MembershipState.parse(found.state).members


def test_a_state_that_was_read_already_has_the_same_bounds() -> None:
    config = ProtocolConfig(members=2, tokens=2)
    read = NodeCore(spec(1), config=config, random=random.Random(0))._parse_state

    assert read(MembershipState(ACTOR, members(2, gone=False))).members == members(2, gone=False)
    for large in (members(3), members(1, gone=False, left=False)):
        with pytest.raises(StateError):
            read(MembershipState(ACTOR, large))
