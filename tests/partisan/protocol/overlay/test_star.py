# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

from typing import Literal

import pytest

from heliograph.partisan import overlay as on
from heliograph.partisan._protocol.overlay.star import ClientServer, Static
from heliograph.partisan.overlay import Custom, Overlay
from heliograph.partisan.wire import Atom, TermMap, decode, encode
from heliograph.partisan.wire._messages import Message, Ping
from tests.partisan.protocol.overlay.support import neighbor_changes, node_spec, sent_messages
from tests.partisan.protocol.support import SECOND_NS

ME = node_spec(0)
CLIENT, SERVER = Atom("client"), Atom("server")


def star(tag: Literal["client", "server"], *, introduce: bool = True) -> ClientServer:
    return ClientServer(ME, tag, introduce=introduce)


def test_static_overlay_connects_at_startup_and_retries_missing_nodes() -> None:
    static = Static(ME, [ME, node_spec(1), node_spec(2)])

    started = static.handle(on.Start(), 0)
    met = static.handle(on.Met(node_spec(1).name), 0)
    again = static.handle(on.Fired("retry"), SECOND_NS)

    assert started == [
        on.SetTimer("retry", 10 * SECOND_NS),
        on.Connect((node_spec(1), node_spec(2))),
    ]
    assert neighbor_changes(met) == [(node_spec(1).name, "up")]
    assert static.handle(on.Met(node_spec(1).name), 0) == []
    assert again == [on.SetTimer("retry", 11 * SECOND_NS), on.Connect((node_spec(2),))]


def test_static_overlay_redials_a_lost_neighbor() -> None:
    static = Static(ME, [node_spec(1)])
    static.handle(on.Met(node_spec(1).name), 0)

    assert neighbor_changes(static.handle(on.Lost(node_spec(1).name, "closed"), 0)) == [
        (node_spec(1).name, "closed")
    ]
    assert static.handle(on.Lost(node_spec(1).name, "closed"), 0) == []
    assert static.handle(on.Fired("retry"), 0)[1:] == [on.Connect((node_spec(1),))]


def test_static_overlay_ignores_unlisted_nodes() -> None:
    static = Static(ME, [node_spec(1)])

    assert static.handle(on.Met(node_spec(9).name), 0) == []
    assert static.handle(on.Received(node_spec(9).name, Ping(Atom("n"), 1, 2)), 0) == []
    assert static.handle(on.Fired("other"), 0) == []


@pytest.mark.parametrize(
    "overlay", [Static(ME), ClientServer(ME, "server")], ids=["static", "star"]
)
def test_join_and_leave_change_the_targets(overlay: Overlay) -> None:
    assert overlay.handle(on.Join(ME), 0) == []
    assert overlay.handle(on.Join(node_spec(1)), 0) == [on.Connect((node_spec(1),))]
    overlay.handle(on.Met(node_spec(1).name, SERVER), 0)
    assert overlay.handle(on.Start(), 0) == [on.SetTimer("retry", 10 * SECOND_NS)]

    effects = overlay.handle(on.Leave(node_spec(1)), 0)

    assert neighbor_changes(effects) == [(node_spec(1).name, "leave")]
    assert on.Hangup(node_spec(1).name, "leave") in effects
    assert overlay.handle(on.Leave(), 0) == [on.CancelTimer("retry"), on.Left()]


def test_leaving_node_disconnects_all_peers() -> None:
    static = Static(ME, [node_spec(1), node_spec(2)])
    static.handle(on.Met(node_spec(1).name), 0)

    effects = static.handle(on.Leave(ME), 0)

    assert neighbor_changes(effects) == [(node_spec(1).name, "leave")]
    assert [effect.peer for effect in effects if isinstance(effect, on.Hangup)] == [
        node_spec(1).name,
        node_spec(2).name,
    ]


def test_client_adds_its_server_and_introduces_itself() -> None:
    client = star("client")
    client.handle(on.Join(node_spec(1)), 0)

    effects = client.handle(on.Met(node_spec(1).name, SERVER), 0)

    assert neighbor_changes(effects) == [(node_spec(1).name, "up")]
    assert effects[-1] == on.Send((node_spec(1),), Custom((CLIENT, ME.term())))
    assert client.handle(on.Met(node_spec(1).name), 0) == []


def test_client_repeats_its_introduction_when_it_reconnects_to_a_neighbor() -> None:
    client = star("client")
    client.handle(on.Join(node_spec(1)), 0)
    client.handle(on.Met(node_spec(1).name, SERVER), 0)

    effects = client.handle(on.Met(node_spec(1).name, SERVER), 0)

    assert effects == [on.Send((node_spec(1),), Custom((CLIENT, ME.term())))]


def test_introductions_can_be_disabled() -> None:
    client = star("client", introduce=False)
    client.handle(on.Join(node_spec(1)), 0)

    assert sent_messages(client.handle(on.Met(node_spec(1).name, SERVER), 0)) == []


def test_client_disconnects_from_another_client() -> None:
    client = star("client")
    client.handle(on.Join(node_spec(1)), 0)

    effects = client.handle(on.Met(node_spec(1).name, CLIENT), 0)

    assert effects == [on.Hangup(node_spec(1).name, "leave")]
    assert client.handle(on.Met(node_spec(1).name, CLIENT), 0) == []


def test_server_connects_back_after_an_introduction() -> None:
    server = star("server")

    dialed = server.handle(on.Received(node_spec(1).name, Custom((CLIENT, node_spec(1).term()))), 0)
    met = server.handle(on.Met(node_spec(1).name, CLIENT), 0)

    assert dialed == [on.Connect((node_spec(1),))]
    assert neighbor_changes(met) == [(node_spec(1).name, "up")]
    assert sent_messages(met) == []


@pytest.mark.parametrize(
    ("tag", "sender", "message"),
    [
        ("client", 1, Custom((CLIENT, node_spec(1).term()))),
        ("server", 2, Custom((CLIENT, node_spec(1).term()))),
        ("server", None, Custom((CLIENT, node_spec(1).term()))),
        ("server", 1, Custom((CLIENT, 7))),
        ("server", 1, Custom(7)),
        ("server", 1, Ping(Atom("n"), 1, 2)),
    ],
    ids=["to a client", "forged", "unknown", "invalid spec", "not a tuple", "not custom"],
)
def test_invalid_introduction_is_ignored(
    tag: Literal["client", "server"], sender: int | None, message: Message
) -> None:
    peer = None if sender is None else node_spec(sender).name

    assert star(tag).handle(on.Received(peer, message), 0) == []


def test_server_redials_a_lost_client() -> None:
    server = star("server")
    server.handle(on.Join(node_spec(1)), 0)
    server.handle(on.Met(node_spec(1).name, CLIENT), 0)

    assert neighbor_changes(server.handle(on.Lost(node_spec(1).name), 0)) == [
        (node_spec(1).name, "failure")
    ]
    assert server.handle(on.Fired("other"), 0) == []
    assert server.handle(on.Fired("retry"), 0)[1:] == [on.Connect((node_spec(1),))]


def test_state_has_the_erlang_format() -> None:
    client = star("client")
    client.handle(on.Join(node_spec(1)), 0)
    client.handle(on.Met(node_spec(1).name, SERVER), 0)

    state = decode(encode(client.state()))

    assert isinstance(state, TermMap)
    assert [*state] == [ME.term(), node_spec(1).term()]
    assert client.tag == "client"


def test_server_stops_dialing_a_client_that_stays_unreachable() -> None:
    server = star("server")
    server.handle(on.Join(node_spec(1)), 0)
    server.handle(on.Received(node_spec(2).name, Custom((CLIENT, node_spec(2).term()))), 0)

    retries = [server.handle(on.Fired("retry"), 0)[1:] for _ in range(31)]

    assert retries[29] == [on.Connect((node_spec(1), node_spec(2)))]
    assert retries[30] == [on.Connect((node_spec(1),))]


def test_server_keeps_a_connected_client_indefinitely() -> None:
    server = star("server")
    server.handle(on.Received(node_spec(2).name, Custom((CLIENT, node_spec(2).term()))), 0)
    server.handle(on.Met(node_spec(2).name, CLIENT), 0)
    for _ in range(100):
        server.handle(on.Fired("retry"), 0)

    server.handle(on.Lost(node_spec(2).name), 0)

    assert server.handle(on.Fired("retry"), 0)[1:] == [on.Connect((node_spec(2),))]


def test_server_keeps_dialing_a_node_that_it_has_joined_after_an_introduction() -> None:
    server = star("server")
    introduction = on.Received(node_spec(1).name, Custom((CLIENT, node_spec(1).term())))
    server.handle(introduction, 0)
    server.handle(on.Join(node_spec(1)), 0)
    server.handle(introduction, 0)

    retries = [server.handle(on.Fired("retry"), 0)[1:] for _ in range(100)]

    assert retries[-1] == [on.Connect((node_spec(1),))]
