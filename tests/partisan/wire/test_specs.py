# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

from typing import Any

import pytest

from heliograph.erlang._terms import same
from heliograph.partisan.wire import Atom, ChannelSpec, ListenAddr, NodeSpec, Term

IP, PORT = Atom("ip"), Atom("port")
PARALLELISM, MONOTONIC, COMPRESSION = Atom("parallelism"), Atom("monotonic"), Atom("compression")


def spec_term(**changes: Term) -> Term:
    channels = {Atom("data"): {PARALLELISM: 4, COMPRESSION: 9, Atom("color"): Atom("red")}}
    term: dict[Term, Term] = {
        Atom("channels"): channels,
        Atom("listen_addrs"): [{IP: (127, 0, 0, 1), PORT: 10200}],
        Atom("name"): Atom("n1@127.0.0.1"),
    }
    return term | {Atom(key): value for key, value in changes.items()}


def test_spec_round_trips_with_unknown_keys() -> None:
    term = spec_term(weight=[1])

    spec = NodeSpec.parse(term)

    assert spec.name == "n1@127.0.0.1"
    assert spec.listen_addrs == (ListenAddr("127.0.0.1", 10200),)
    data = ChannelSpec(Atom("data"), 4, None, 9, ((Atom("color"), Atom("red")),))
    assert spec.channels == (data,)
    assert spec.channel("data") is spec.channels[0]
    assert spec.channel("bulk") is None
    assert spec.extra == ((Atom("weight"), [1]),)
    assert same(spec.term(), term)


def test_specs_are_equal_only_if_their_terms_are_identical() -> None:
    spec = NodeSpec.parse(spec_term())

    assert spec == NodeSpec.parse(spec_term())
    assert hash(spec) == hash(NodeSpec.parse(spec_term()))
    assert spec != NodeSpec.parse(spec_term(weight=1))
    assert spec != spec.term()
    channels = [
        {Atom("data"): {COMPRESSION: compression}} for compression in (True, 1)
    ]  # equal in Python
    assert NodeSpec.parse(spec_term(channels=channels[0])) != NodeSpec.parse(
        spec_term(channels=channels[1])
    )


def test_channels_are_sorted_by_name() -> None:
    names = [Atom("undefined"), Atom("bulk"), Atom("data")]
    spec = NodeSpec(Atom("n"), (), tuple(map(ChannelSpec, names)))

    assert [channel.name for channel in spec.channels] == ["bulk", "data", "undefined"]


def test_channel_term_omits_options_that_are_none() -> None:
    assert ChannelSpec(Atom("a")).term() == {
        PARALLELISM: 1, MONOTONIC: False, COMPRESSION: False,
    }  # fmt: skip
    bare = ChannelSpec(Atom("a"), None, None, None)
    assert bare.term() == {}
    assert ChannelSpec.parse(Atom("a"), {}) == bare


def test_listen_address_supports_ipv4_and_ipv6() -> None:
    ipv6 = ListenAddr("0:0::1", 10200)

    assert str(ipv6) == "[::1]:10200"
    assert ipv6.term() == {IP: (0, 0, 0, 0, 0, 0, 0, 1), PORT: 10200}
    assert ListenAddr.parse(ipv6.term()) == ipv6
    assert str(ListenAddr("127.0.0.1", 10200)) == "127.0.0.1:10200"


@pytest.mark.parametrize(
    "term",
    [
        1,
        {},
        {IP: (127, 0, 0, 1)},
        {IP: (127, 0, 0, 1), PORT: 1, Atom("more"): 1},
        {IP: (127, 0, 0), PORT: 1},
        {IP: (127, 0, 0, 256), PORT: 1},
        {IP: (127, 0, 0, -1), PORT: 1},
        {IP: (127, 0, 0, True), PORT: 1},
        {IP: (0, 0, 0, 0, 0, 0, 0, 65536), PORT: 1},
        {IP: (127, 0, 0, 1), PORT: 0},
        {IP: (127, 0, 0, 1), PORT: 65536},
        {IP: (127, 0, 0, 1), PORT: True},
        {IP: [127, 0, 0, 1], PORT: 1},
    ],
    ids=str,
)
def test_invalid_address_is_rejected(term: Term) -> None:
    with pytest.raises(ValueError, match=r"address|port"):
        ListenAddr.parse(term)
    with pytest.raises(ValueError, match=r"address|port"):
        NodeSpec.parse(spec_term(listen_addrs=[term]))


@pytest.mark.parametrize(
    "options",
    [
        [],
        {PARALLELISM: 0},
        {PARALLELISM: True},
        {PARALLELISM: Atom("many")},
        {MONOTONIC: 1},
        {COMPRESSION: Atom("high")},
        {COMPRESSION: 1.5},
    ],
    ids=str,
)
def test_invalid_channel_is_rejected(options: Any) -> None:
    with pytest.raises(ValueError, match="channel"):
        NodeSpec.parse(spec_term(channels={Atom("data"): options}))


def test_channel_name_must_be_an_atom() -> None:
    with pytest.raises(ValueError, match="a channel must be an atom"):
        NodeSpec.parse(spec_term(channels={b"data": {}}))


@pytest.mark.parametrize(
    "term",
    [
        1,
        {},
        spec_term(name=b"n1"),
        spec_term(name=True),
        spec_term(listen_addrs={}),
        spec_term(channels=[]),
    ],
    ids=map(str, range(6)),
)
def test_invalid_spec_is_rejected(term: Term) -> None:
    with pytest.raises(ValueError, match="must be a map with name, addresses"):
        NodeSpec.parse(term)
