# SPDX-License-Identifier: Apache-2.0
"""The memoizing decoder for membership frames."""

from __future__ import annotations

import random
from functools import partial

import pytest

from heliograph.erlang._limits import Limits
from heliograph.partisan._protocol import NodeCore, ProtocolConfig
from heliograph.partisan._protocol.membership import MembershipState, OrSet
from heliograph.partisan._transport import membership_frames
from heliograph.partisan._transport.membership_frames import FRAMES, membership
from heliograph.partisan.errors import StateError
from heliograph.partisan.wire import Atom, ChannelSpec, ListenAddr, NodeSpec, decode, encode
from heliograph.partisan.wire._messages import UNDEFINED, Gossip, State, parse

ACTOR = b"a" * 20


def spec(number: int, host: str = "h") -> NodeSpec:
    name = Atom(f"n{number}@{host}")
    return NodeSpec(name, (ListenAddr("127.0.0.1", number),), (ChannelSpec(UNDEFINED),))


def members(count: int, **tokens: bool) -> OrSet:
    marks = {token.encode(): active for token, active in tokens.items()}
    return OrSet({spec(number): {b"t": True, **marks} for number in range(1, count + 1)})


@pytest.mark.parametrize("member_set", [OrSet(), members(1), members(30, gone=False)])
def test_cached_decoder_returns_the_encoded_state(member_set: OrSet) -> None:
    state = MembershipState(ACTOR, member_set)
    for message in (State(UNDEFINED, state.term()), Gossip(spec(9), state.term())):
        frame = encode(message.term())
        decoded_message = membership(frame)

        assert frame.startswith(FRAMES)
        if member_set:
            assert isinstance(decoded_message, State | Gossip)
            assert decoded_message.state == MembershipState.parse(message.state) == state
        else:
            assert decoded_message is None  # an empty list has a different encoding


def test_cached_entry_is_not_decoded_again(monkeypatch: pytest.MonkeyPatch) -> None:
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

    assert [membership(frame) for frame in frames] == [None] * len(frames)
    decoded_message = parse(decode(frames[-1]))
    assert isinstance(decoded_message, State)
    assert odd in MembershipState.parse(decoded_message.state).members


@pytest.mark.security
def test_limit_on_elements_applies_to_the_whole_set(monkeypatch: pytest.MonkeyPatch) -> None:
    limits = Limits(elements=200)
    monkeypatch.setattr(membership_frames, "DEFAULT_LIMITS", limits)
    monkeypatch.setattr(membership_frames, "decode", partial(decode, limits=limits))

    def frame(count: int) -> bytes:
        state = MembershipState(ACTOR, members(count, limited=False))
        return encode(State(UNDEFINED, state.term()).term())

    assert membership(frame(3)) is not None
    assert membership(frame(30)) is None


def test_cache_stays_within_its_limits() -> None:
    cache = membership_frames._Cache(len, max_bytes=10, max_keys=3)

    def keys_after(*lookups: bytes) -> list[bytes]:
        assert [cache[key] for key in lookups] == [len(key) for key in lookups]
        return list(cache)

    assert keys_after(b"12345", b"abcde", b"12345") == [b"12345", b"abcde"]
    assert keys_after(b"x", b"y", b"z") == [b"x", b"y", b"z"]
    assert keys_after(b"fourth") == [b"fourth"]
    assert keys_after(b"larger than the cache") == [b"larger than the cache"]
    assert keys_after(b"x") == [b"x"]


def test_size_limits_apply_to_an_already_parsed_state() -> None:
    config = ProtocolConfig(max_members=2, max_tokens=2)
    parse_state = NodeCore(spec(1), config=config, random=random.Random(0))._parse_state

    assert parse_state(MembershipState(ACTOR, members(2, gone=False))).members == members(
        2, gone=False
    )
    for large in (members(3), members(1, gone=False, left=False)):
        with pytest.raises(StateError):
            parse_state(MembershipState(ACTOR, large))
